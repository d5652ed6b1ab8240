//! The root file system of a container as a value that the engine sends to the shim, and the code
//! that mounts it.

use std::ffi::OsStr;
use std::io;
use std::os::fd::OwnedFd;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};
use shoal_engine_sys::fs::{Directory, ignore_missing};
use shoal_engine_sys::mount::{self, Overlay};
use shoal_engine_sys::user_namespace::UserNamespace;

use crate::remap::IdMap;

/// Description of a container's root file system. The engine sends it to the shim as JSON.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RootfsMount {
    /// Empty directory on which the root file system is mounted. For [`RootfsKind::Directory`], the
    /// directory that already contains the root file system.
    pub target: PathBuf,
    pub kind: RootfsKind,
}

/// Form in which the storage driver keeps a root file system.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "kebab-case")]
pub enum RootfsKind {
    /// An overlayfs mount of the image's layers and a writable layer.
    Overlay {
        /// Directory with a symbolic link to the files of each layer. The links have short names,
        /// because the kernel limits the length of mount options.
        layers: PathBuf,
        /// Names of the links in `layers` for the image's layers, starting with the uppermost
        /// layer.
        lower: Vec<String>,
        /// Directory of the writable layer.
        upper: PathBuf,
        /// Work directory of overlayfs.
        work: PathBuf,
        /// Whether overlayfs skips every sync to disk. True for containers whose files need not
        /// survive a crash of the host.
        volatile: bool,
        /// ID map of the container's user namespace. The files of the image's layers are mounted
        /// with mapped IDs. The files of the writable layer already have their host IDs on disk.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        id_map: Option<IdMap>,
    },
    /// A directory with a copy of all files of the image.
    Directory,
}

impl RootfsMount {
    /// Mounts the root file system without attaching it to a path. The kernel removes the mount
    /// when the returned file descriptor closes, unless `mount::attach` was called. Returns `None`
    /// for [`RootfsKind::Directory`], which needs no mount.
    ///
    /// A root file system with an `id_map` needs a user namespace with the same map. If the
    /// container has a user namespace, `user` must be that namespace.
    ///
    /// The function blocks and works without an async runtime, because the shim has none.
    pub fn open(&self, user: Option<&UserNamespace>) -> io::Result<Option<OwnedFd>> {
        let RootfsKind::Overlay {
            layers,
            lower,
            upper,
            work,
            volatile,
            id_map,
        } = &self.kind
        else {
            return Ok(None);
        };

        let lower_ids = match (id_map, user) {
            (None, _) => None,
            (Some(_), Some(user)) => Some(user),
            (Some(_), None) => {
                return Err(io::Error::other(
                    "layers with mapped ids need a user namespace, but the container has none",
                ));
            }
        };

        if *volatile {
            // Overlayfs marks the work directory of a volatile mount and refuses to mount it again,
            // so the directory is deleted first.
            ignore_missing(
                Directory::open(work).and_then(|work| work.remove_tree(OsStr::new("work"))),
            )?;
        }

        let overlay = Overlay {
            layers: layers.clone(),
            lower: lower.clone(),
            upper: Some((upper.clone(), work.clone())),
            volatile: *volatile,
            lower_ids,
        };

        overlay.open().map(Some)
    }

    /// Mounts the root file system at its target in the caller's mount namespace. See
    /// [`Self::open`].
    pub fn mount(&self, user: Option<&UserNamespace>) -> io::Result<()> {
        match self.open(user)? {
            Some(tree) => mount::attach(tree, &self.target),
            None => Ok(()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mapped_layers_need_the_namespace_that_maps_them() {
        let kind = RootfsKind::Overlay {
            layers: PathBuf::from("/nowhere"),
            lower: vec!["a".to_owned()],
            upper: PathBuf::from("/nowhere/upper"),
            work: PathBuf::from("/nowhere/work"),
            volatile: false,
            id_map: Some(IdMap {
                uids: Vec::new(),
                gids: Vec::new(),
            }),
        };
        let refused = RootfsMount {
            target: PathBuf::from("/nowhere/root"),
            kind,
        }
        .open(None)
        .unwrap_err();
        assert!(refused.to_string().contains("user namespace"), "{refused}");
    }
}
