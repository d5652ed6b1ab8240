//! Mounts root file systems for the daemon, and selects the snapshot driver.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::path::Path;

use shoal_engine_sys::fs::{self, Directory};
use shoal_engine_sys::mount::Overlay;
use shoal_engine_sys::user_namespace::UserNamespace;

use super::SnapshotDriver;
use crate::folders::remove_leftover;
use crate::layer::LayerStore;

/// The root directory of a stopped container, or of some layers. The file system is unmounted when this
/// value is dropped.
pub struct MountedRoot {
    root: Directory,
    /// File descriptor of the mount. Closing it removes the mount.
    _mount: Option<OwnedFd>,
    /// Whatever keeps the files on the disk.
    guards: Vec<Box<dyn Send + Sync>>,
}

impl std::fmt::Debug for MountedRoot {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_tuple("MountedRoot").field(&self.root).finish()
    }
}

impl MountedRoot {
    /// Opens the root directory of a mount that is not attached to a path. If `tree` is `None`, opens
    /// the directory `path`.
    pub(crate) fn new(tree: Option<OwnedFd>, path: &Path) -> io::Result<Self> {
        let root = match &tree {
            Some(tree) => Directory::open(&fs::handle_path(tree.as_fd()))?,
            None => Directory::open(path)?,
        };
        Ok(Self {
            root,
            _mount: tree,
            guards: Vec::new(),
        })
    }

    /// Drops `guard` together with this value.
    #[must_use]
    pub(crate) fn with(mut self, guard: impl Send + Sync + 'static) -> Self {
        self.guards.push(Box::new(guard));
        self
    }

    pub fn directory(&self) -> &Directory {
        &self.root
    }
}

impl AsFd for MountedRoot {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.root.as_fd()
    }
}

impl From<MountedRoot> for Directory {
    /// Returns the open directory, which keeps the file system in use after the mount is removed.
    fn from(mounted: MountedRoot) -> Self {
        mounted.root
    }
}

/// Tests whether an overlayfs mount on this file system works and is writable. The outer result
/// reports errors of the preparation, and the inner result those of overlayfs.
pub(super) fn try_overlay(
    path: &Path,
    root: &Directory,
    user: Option<&UserNamespace>,
) -> io::Result<io::Result<()>> {
    let name = OsStr::new(".probe");
    remove_leftover(root, name);
    for part in ["lower", "upper", "work"] {
        root.make_path(&Path::new(".probe").join(part), 0o700)?;
    }

    let probe = path.join(".probe");
    let overlay = Overlay {
        layers: probe.clone(),
        lower: vec!["lower".to_owned()],
        upper: Some((probe.join("upper"), probe.join("work"))),
        lower_ids: user,
        ..Overlay::default()
    };

    let works = overlay.open().and_then(|tree| {
        let mounted = MountedRoot::new(Some(tree), Path::new(""))?;
        mounted.directory().make_dir(OsStr::new("made"), 0o700)
    });

    remove_leftover(root, name);
    Ok(works)
}

/// Selects overlayfs if it works on this file system, and full copies otherwise.
pub(super) fn probe(
    path: &Path,
    root: &Directory,
    layers: &LayerStore,
) -> io::Result<SnapshotDriver> {
    // The data root may have been moved here from a file system without overlayfs.
    if layers.all().iter().any(|layer| layer.needs_copies()) {
        tracing::warn!(
            path = %path.display(),
            "images were unpacked where overlayfs does not work, so each container gets a copy of its \
             image: after a move of the data root, run 'shoal image verify' and restart the daemon"
        );
        return Ok(SnapshotDriver::Copy);
    }
    Ok(match try_overlay(path, root, None)? {
        Ok(()) => SnapshotDriver::Overlay,
        // A full disk says nothing about its file system, and copies would fill it even more.
        Err(error) if error.kind() == io::ErrorKind::StorageFull => SnapshotDriver::Overlay,
        Err(error) => {
            tracing::warn!(
                %error,
                path = %path.display(),
                "overlayfs does not work in this directory: each container gets a copy of its image"
            );
            SnapshotDriver::Copy
        }
    })
}

#[cfg(test)]
mod tests {
    use rustix::mount::{
        FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen,
    };
    use shoal_engine_sys::user_namespace::Maps;

    use super::*;

    /// Returns a new file system that is not attached to a path.
    fn file_system(kind: &str) -> OwnedFd {
        let context = fsopen(kind, FsOpenFlags::FSOPEN_CLOEXEC).unwrap();
        fsconfig_create(&context).unwrap();
        fsmount(
            &context,
            FsMountFlags::FSMOUNT_CLOEXEC,
            MountAttrFlags::empty(),
        )
        .unwrap()
    }

    #[test]
    fn as_root_mapped_overlays_are_tried_where_they_are_to_be() {
        let user = UserNamespace::create(Maps {
            uids: "0 300000 1000\n",
            gids: "0 400000 1000\n",
        })
        .unwrap();
        let attempt = |kind: &str| {
            let mount = file_system(kind);
            let path = fs::handle_path(mount.as_fd());
            let root = Directory::open(&path).unwrap();
            let works = try_overlay(&path, &root, Some(&user)).unwrap();
            assert!(
                root.entries().unwrap().is_empty(),
                "{kind}: something is left"
            );
            works
        };
        attempt("tmpfs").unwrap();
        attempt("ramfs").unwrap_err();
    }
}
