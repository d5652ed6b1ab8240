//! Mounts overlay file systems, volumes and bind mounts.
//!
//! A detached mount is attached to no directory. It is reachable only through its file descriptor,
//! and disappears when the descriptor is closed.

use std::ffi::CString;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{CWD, Mode, OFlags};
use rustix::io::Errno;
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, MountFlags, MountPropagationFlags, MoveMountFlags,
    OpenTreeFlags, UnmountFlags, fsconfig_create, fsconfig_set_flag, fsconfig_set_string, fsmount,
    fsopen, mount, mount_bind_recursive, mount_change, move_mount, open_tree, unmount,
};

use crate::fs::handle_path;
use crate::user_namespace::UserNamespace;

/// Longest value of one option that `fsconfig(2)` accepts, in bytes.
const LONGEST_VALUE: usize = 255;

/// Settings of an overlay file system.
#[derive(Debug, Clone, Default)]
pub struct Overlay<'a> {
    /// Directory that contains the lower directories.
    pub layers: PathBuf,
    /// Names of the lower directories in `layers`, beginning with the top layer.
    pub lower: Vec<String>,
    /// Upper directory and work directory. `None` makes the file system read-only.
    pub upper: Option<(PathBuf, PathBuf)>,
    /// Whether the kernel skips all syncs of the upper directory.
    pub volatile: bool,
    /// User namespace that maps the owners of files in the lower directories. Files in the upper
    /// directory are not mapped.
    pub lower_ids: Option<&'a UserNamespace>,
}

impl Overlay<'_> {
    /// Creates the overlay as a detached mount.
    pub fn open(&self) -> io::Result<OwnedFd> {
        match self.open_by_layer() {
            // Linux before 6.5 does not support the option `lowerdir+`. All layers are then passed
            // in one string.
            Err(error)
                if error.raw_os_error() == Some(Errno::INVAL.raw_os_error())
                    && self.lower_ids.is_none() =>
            {
                self.open_by_string()
            }

            other => other,
        }
    }

    fn open_by_layer(&self) -> io::Result<OwnedFd> {
        let context = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
        // The mount options contain paths that refer to these file descriptors. The descriptors
        // must therefore stay open until the mount exists.
        let mut handles = Vec::new();
        fsconfig_set_string(&context, "source", "overlay")?;
        let layers = short_path(&self.layers, LONGEST_VALUE - 64, &mut handles)?;
        for name in &self.lower {
            match self.lower_ids {
                None => fsconfig_set_string(&context, "lowerdir+", layers.join(name))?,
                Some(user) => {
                    let mapped = clone_mapped(&layers.join(name), user)?;
                    fsconfig_set_string(&context, "lowerdir+", handle_path(mapped.as_fd()))?;
                    handles.push(mapped);
                }
            }
        }

        if let Some((upper, work)) = &self.upper {
            fsconfig_set_string(
                &context,
                "upperdir",
                short_path(upper, LONGEST_VALUE, &mut handles)?,
            )?;

            fsconfig_set_string(
                &context,
                "workdir",
                short_path(work, LONGEST_VALUE, &mut handles)?,
            )?;

            if self.volatile {
                fsconfig_set_flag(&context, "volatile")?;
            }
        }

        for &(name, value) in self.switches() {
            // Kernels that do not have the feature reject the option. The error is ignored, because
            // the feature is then disabled anyway.
            let _ = fsconfig_set_string(&context, name, value);
        }

        fsconfig_create(&context)?;
        Ok(fsmount(
            &context,
            FsMountFlags::FSMOUNT_CLOEXEC,
            MountAttrFlags::empty(),
        )?)
    }

    /// Returns options that disable some features of overlayfs. With these features, the upper
    /// directory could only be read together with its lower directories.
    fn switches(&self) -> &'static [(&'static str, &'static str)] {
        if self.upper.is_some() {
            &[
                ("redirect_dir", "off"),
                ("index", "off"),
                ("metacopy", "off"),
                ("xino", "off"),
            ]
        } else {
            &[]
        }
    }

    /// Passes all layers in one string. The kernel accepts at most one page, so the string contains
    /// short paths through `/proc/self/fd`.
    fn open_by_string(&self) -> io::Result<OwnedFd> {
        let context = fsopen("overlay", FsOpenFlags::FSOPEN_CLOEXEC)?;
        let mut handles = Vec::new();
        fsconfig_set_string(&context, "source", "overlay")?;
        let layers = short_path(&self.layers, 0, &mut handles)?;
        let lower: Vec<String> = self
            .lower
            .iter()
            .map(|name| layers.join(name).display().to_string())
            .collect();

        let lower = lower.join(":");
        if lower.len() > LONGEST_VALUE {
            return self.open_by_page();
        }

        fsconfig_set_string(&context, "lowerdir", lower.as_str())?;
        if let Some((upper, work)) = &self.upper {
            fsconfig_set_string(&context, "upperdir", short_path(upper, 0, &mut handles)?)?;
            fsconfig_set_string(&context, "workdir", short_path(work, 0, &mut handles)?)?;
            if self.volatile {
                fsconfig_set_flag(&context, "volatile")?;
            }
        }

        fsconfig_create(&context)?;
        Ok(fsmount(
            &context,
            FsMountFlags::FSMOUNT_CLOEXEC,
            MountAttrFlags::empty(),
        )?)
    }

    /// Creates the overlay with `mount(2)`, which accepts up to one page of options but cannot create a
    /// detached mount. A thread therefore mounts the overlay in a mount namespace of its own, which ends
    /// with the thread, and returns a detached copy.
    fn open_by_page(&self) -> io::Result<OwnedFd> {
        let mount = || {
            crate::namespace::new_mount_namespace()?;
            crate::namespace::isolate_mounts(Path::new("/"), false)?;
            // The thread has a working directory of its own now, so the layers need only their names.
            rustix::process::chdir(&self.layers)?;
            let mut options = format!("lowerdir={}", self.lower.join(":"));
            let mut handles = Vec::new();
            if let Some((upper, work)) = &self.upper {
                let upper = short_path(upper, 0, &mut handles)?;
                let work = short_path(work, 0, &mut handles)?;
                options.push_str(&format!(
                    ",upperdir={},workdir={}",
                    upper.display(),
                    work.display()
                ));
                if self.volatile {
                    options.push_str(",volatile");
                }
            }
            if options.len() >= 4096 {
                return Err(io::Error::new(
                    io::ErrorKind::ArgumentListTooLong,
                    "the image has too many layers for this kernel: Linux 6.5 or later is needed",
                ));
            }
            let data = CString::new(options)?;
            let flags = MountFlags::empty();
            mount(
                "overlay",
                &self.layers,
                "overlay",
                flags,
                Some(data.as_c_str()),
            )?;
            let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
            Ok(open_tree(CWD, &self.layers, flags)?)
        };
        std::thread::scope(|scope| {
            let mounted = scope.spawn(mount).join();
            mounted.unwrap_or_else(|_| Err(io::Error::other("the thread that mounts has ended")))
        })
    }
}

/// Returns the path itself, or a short path through a new file descriptor if the path has more than
/// `longest` bytes.
fn short_path(path: &Path, longest: usize, handles: &mut Vec<OwnedFd>) -> io::Result<PathBuf> {
    if path.as_os_str().len() <= longest {
        return Ok(path.to_owned());
    }

    let handle = rustix::fs::open(
        path,
        OFlags::PATH | OFlags::DIRECTORY | OFlags::CLOEXEC,
        Mode::empty(),
    )?;

    let short = handle_path(handle.as_fd());
    handles.push(handle);
    Ok(short)
}

/// Attaches a detached mount to the directory or file `target`.
pub fn attach(tree: impl AsFd, target: &Path) -> io::Result<()> {
    Ok(move_mount(
        tree,
        "",
        CWD,
        target,
        MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH,
    )?)
}

/// Creates a detached copy of a mount. The root of the copy is the open file or directory `handle`.
pub fn clone_tree(handle: impl AsFd) -> io::Result<OwnedFd> {
    let flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_EMPTY_PATH;
    Ok(open_tree(handle, "", flags)?)
}

/// Creates a detached mount of a directory that shows the owners of its files as mapped by the user
/// namespace `user`. Fails with `EINVAL` if the file system does not support mapped ids.
pub fn clone_mapped(path: &Path, user: &UserNamespace) -> io::Result<OwnedFd> {
    let mount = open_tree(
        CWD,
        path,
        OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC,
    )?;

    crate::namespace::map_ids(&mount, user)?;
    Ok(mount)
}

/// Creates a bind mount of a directory or file, with all mounts below it.
pub fn bind(source: &Path, target: &Path) -> io::Result<()> {
    Ok(mount_bind_recursive(source, target)?)
}

/// Unmounts `target`. Processes with open files can continue to use the mount. Does nothing if
/// `target` is not a mount point.
pub fn detach(target: &Path) -> io::Result<()> {
    match unmount(target, UnmountFlags::DETACH | UnmountFlags::NOFOLLOW) {
        Ok(()) | Err(Errno::INVAL | Errno::NOENT) => Ok(()),
        Err(error) => Err(error.into()),
    }
}

/// Unmounts `target` like [`detach`]. If it is a bind mount, the mounts below its source stay. The kernel would
/// otherwise unmount them together with their copies.
pub fn detach_alone(target: &Path) -> io::Result<()> {
    if is_mountpoint(target).unwrap_or(false) {
        let slave = MountPropagationFlags::DOWNSTREAM | MountPropagationFlags::REC;
        mount_change(target, slave)?;
    }
    detach(target)
}

/// Returns whether `target` is a mount point. Compares its mount id with that of the parent
/// directory, which also detects bind mounts of the same file system.
pub fn is_mountpoint(target: &Path) -> io::Result<bool> {
    use rustix::fs::{AtFlags, StatxFlags, statx};

    let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT;
    let here = statx(CWD, target, flags, StatxFlags::MNT_ID)?;
    let around = statx(
        CWD,
        target.parent().unwrap_or(Path::new("/")),
        flags,
        StatxFlags::MNT_ID,
    )?;

    Ok(here.stx_mnt_id != around.stx_mnt_id)
}

/// Mount options that are not specific to a file system.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Options {
    flags: MountFlags,
    bind: bool,
    propagation: MountPropagationFlags,
}

/// Splits a list of options in the format of `mount -o`. Returns the general mount options, and the
/// text of the options that only the file system understands.
pub fn parse_options(text: &str) -> (Options, String) {
    let mut options = Options {
        flags: MountFlags::empty(),
        bind: false,
        propagation: MountPropagationFlags::empty(),
    };

    let mut rest = Vec::new();
    for word in text.split(',').filter(|word| !word.is_empty()) {
        let flag = match word {
            "ro" => MountFlags::RDONLY,
            "noexec" => MountFlags::NOEXEC,
            "nosuid" => MountFlags::NOSUID,
            "nodev" => MountFlags::NODEV,
            "sync" => MountFlags::SYNCHRONOUS,
            "dirsync" => MountFlags::DIRSYNC,
            "noatime" => MountFlags::NOATIME,
            "nodiratime" => MountFlags::NODIRATIME,
            "relatime" => MountFlags::RELATIME,
            "strictatime" => MountFlags::STRICTATIME,
            "bind" => {
                options.bind = true;
                MountFlags::empty()
            }
            "rbind" => {
                options.bind = true;
                MountFlags::REC
            }
            "rw" | "exec" | "suid" | "dev" | "async" | "atime" | "diratime" | "norelatime"
            | "nostrictatime" | "defaults" => {
                continue;
            }
            other => {
                match propagation(other) {
                    Some(kind) => options.propagation = kind,
                    None => rest.push(other),
                }
                continue;
            }
        };

        options.flags |= flag;
    }

    (options, rest.join(","))
}

fn propagation(word: &str) -> Option<MountPropagationFlags> {
    let (kind, depth) = match word.strip_prefix('r') {
        Some(kind) => (kind, MountPropagationFlags::REC),
        None => (word, MountPropagationFlags::empty()),
    };
    let kind = match kind {
        "private" => MountPropagationFlags::PRIVATE,
        "slave" => MountPropagationFlags::DOWNSTREAM,
        "shared" => MountPropagationFlags::SHARED,
        _ => return None,
    };
    Some(kind | depth)
}

impl Options {
    /// Returns whether the options request a bind mount.
    pub fn is_bind(&self) -> bool {
        self.bind
    }
}

/// Mounts a file system with the user's options.
pub fn mount_with(
    kind: &str,
    source: &str,
    target: &Path,
    options: &Options,
    data: &str,
) -> io::Result<()> {
    attach_with(kind, source, target, options, data)?;
    if !options.propagation.is_empty()
        && let Err(error) = mount_change(target, options.propagation)
    {
        let _ = detach_alone(target);
        return Err(error.into());
    }
    Ok(())
}

fn attach_with(
    kind: &str,
    source: &str,
    target: &Path,
    options: &Options,
    data: &str,
) -> io::Result<()> {
    if options.bind {
        // As in dockerd, a word such as `rslave` makes the mount recursive, too.
        let recursive = options.flags.contains(MountFlags::REC)
            || options.propagation.contains(MountPropagationFlags::REC);
        if recursive {
            mount_bind_recursive(source, target)?;
        } else {
            rustix::mount::mount_bind(source, target)?;
        }

        let rest = options.flags - MountFlags::REC;
        if !rest.is_empty() {
            // The kernel ignores these flags when it creates a bind mount. Set them by a second
            // call.
            let again = rustix::mount::mount_remount(target, MountFlags::BIND | rest, c"");
            if let Err(error) = again {
                let _ = detach_alone(target);
                return Err(error.into());
            }
        }

        return Ok(());
    }

    let data = CString::new(data)?;
    Ok(mount(
        source,
        target,
        kind,
        options.flags,
        Some(data.as_c_str()),
    )?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn as_root_many_layers_are_mounted_on_old_kernels() {
        let host = tempfile::tempdir().expect("folder");
        let names: Vec<_> = (0..40).map(|number| format!("layer-{number}")).collect();
        for name in &names {
            std::fs::create_dir(host.path().join(name)).expect("folder");
            std::fs::write(host.path().join(name).join(name), name).expect("file");
        }
        for path in ["upper", "work"] {
            std::fs::create_dir(host.path().join(path)).expect("folder");
        }
        let upper = (host.path().join("upper"), host.path().join("work"));
        for upper in [None, Some(upper)] {
            let overlay = Overlay {
                layers: host.path().to_owned(),
                lower: names.clone(),
                upper,
                ..Overlay::default()
            };
            let mount = overlay.open_by_string().expect("mount");
            let files = std::fs::read_dir(handle_path(mount.as_fd())).expect("files");
            assert_eq!(files.count(), names.len());
            // Nobody else sees the mount.
            assert!(host.path().join("upper").exists());
        }
    }

    #[test]
    fn options_are_split() {
        let (options, data) = parse_options("size=10m,ro,uid=1000,noexec,defaults");
        assert_eq!(data, "size=10m,uid=1000");
        assert_eq!(options.flags, MountFlags::RDONLY | MountFlags::NOEXEC);
        assert!(!options.is_bind());
        assert!(parse_options("bind").0.is_bind());
        let (options, data) = parse_options("rprivate,size=1m");
        assert_eq!(
            options.propagation,
            MountPropagationFlags::PRIVATE | MountPropagationFlags::REC
        );
        assert_eq!(data, "size=1m");
    }
}
