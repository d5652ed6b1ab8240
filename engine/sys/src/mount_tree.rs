//! Private trees of mounts, which only the holder of a file descriptor can access.
//!
//! ## Design notes
//! A short-lived thread assembles the tree in a new mount namespace. The namespace continues to
//! exist as long as the [`MountTree`]. The kernel resolves all paths below the file descriptor of
//! the root, so that neither mounts nor links can lead out of the tree.

#![expect(
    unsafe_code,
    reason = "the kernel's calls for a thread's own namespaces have no safe wrappers"
)]

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::path::{Path, PathBuf};

use rustix::fs::{AtFlags, CWD, Mode, OFlags, ResolveFlags, Statx, StatxFlags, statx};
use rustix::io::Errno;
use rustix::mount::{
    MountPropagationFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags, mount_change, move_mount,
    open_tree, unmount,
};
use rustix::process::{fchdir, pivot_root};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};

use crate::fs::Directory;
use crate::namespace::MountChange;

/// A mount to attach to the tree.
#[derive(Debug)]
pub struct Part {
    /// A detached mount.
    pub mount: OwnedFd,
    /// Path below the root of the tree. Links in the path cannot lead out of the root.
    pub destination: PathBuf,
}

/// A root file system with other mounts attached to it.
#[derive(Debug)]
pub struct MountTree {
    root: Directory,
    bare: OwnedFd,
    /// Keeps the mount namespace and its mounts alive.
    _namespace: OwnedFd,
}

impl MountTree {
    /// Attaches the mounts in `parts` to the root file system `root`.
    ///
    /// `root` is a detached mount. `place` is an empty directory of the host. In the new mount
    /// namespace, `root` is attached to this directory. Missing mount points of `parts` are created
    /// as directories or files, for the user and the group in `owner`.
    pub fn build(
        root: OwnedFd,
        place: &Path,
        parts: Vec<Part>,
        owner: Option<(u32, u32)>,
    ) -> io::Result<Self> {
        let place = place.to_owned();
        on_own_thread(move || {
            // SAFETY: only the mount namespace of this thread changes. Memory and file descriptors
            // are not affected.
            unsafe { unshare_unsafe(UnshareFlags::NEWNS) }?;
            mount_change(
                "/",
                MountPropagationFlags::PRIVATE | MountPropagationFlags::REC,
            )?;

            let namespace = OFlags::RDONLY | OFlags::CLOEXEC;
            let namespace = rustix::fs::open("/proc/thread-self/ns/mnt", namespace, Mode::empty())?;
            move_mount(
                &root,
                "",
                CWD,
                &place,
                MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH,
            )?;

            let directory = rustix::fs::openat(&root, ".", directory_flags(), Mode::empty())?;
            leave_host(&directory)?;
            let directory = Directory::from(directory);
            let bare = clone_mount(directory.as_fd(), false)?;
            for part in parts {
                attach(&directory, &part, owner)?;
            }

            Ok(Self {
                root: directory,
                bare,
                _namespace: namespace,
            })
        })
    }

    /// Returns the root directory of the tree. Paths below it must be resolved with the functions
    /// of [`Directory`].
    pub fn root(&self) -> &Directory {
        &self.root
    }

    /// Returns the root directory of the root file system alone, without the mounts that
    /// [`Self::build`] attached to it. Files that these mounts hide in the tree are visible in this
    /// directory.
    pub fn bare(&self) -> io::Result<Directory> {
        Directory::of(&self.bare)
    }
}

/// Makes a directory the root of the mount namespace, and removes the host's mounts from the
/// namespace. The tree would otherwise keep the host's file systems in use.
fn leave_host(directory: &OwnedFd) -> io::Result<()> {
    fchdir(directory)?;
    match pivot_root(".", ".") {
        // `pivot_root` is not possible on a host whose root is its initial ramdisk. The host's
        // mounts then remain in the namespace.
        Err(Errno::INVAL) => Ok(()),
        Err(error) => Err(error.into()),
        Ok(()) => Ok(unmount(".", UnmountFlags::DETACH)?),
    }
}

fn directory_flags() -> OFlags {
    OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC
}

fn attach(root: &Directory, part: &Part, owner: Option<(u32, u32)>) -> io::Result<()> {
    let is_directory = crate::fs::metadata(&part.mount)?.is_dir();
    let target = match root.open_any(&part.destination, true) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            make_target(root, &part.destination, is_directory, owner)?
        }
        found => found?,
    };
    if crate::fs::metadata(&target)?.is_dir() != is_directory {
        let (now, before) = match is_directory {
            true => ("folder", "file"),
            false => ("file", "folder"),
        };
        let place = part.destination.display();
        let text = format!(
            "the source of the mount at {place} is a {now}, but its mount point is a {before}"
        );
        return Err(io::Error::new(io::ErrorKind::InvalidInput, text));
    }

    let empty = MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH | MoveMountFlags::MOVE_MOUNT_T_EMPTY_PATH;
    Ok(move_mount(&part.mount, "", &target, "", empty)?)
}

fn make_target(
    root: &Directory,
    path: &Path,
    is_directory: bool,
    owner: Option<(u32, u32)>,
) -> io::Result<OwnedFd> {
    if is_directory {
        return Ok(root.make_path_for(path, 0o755, owner)?.into());
    }

    let parent = root.make_path_for(path.parent().unwrap_or(Path::new("")), 0o755, owner)?;
    let name = path.file_name().ok_or(io::ErrorKind::InvalidInput)?;
    let file = parent.create_file(name, 0o755)?;
    owner.map_or(Ok(()), |(uid, gid)| crate::fs::set_owner(&file, uid, gid))?;
    Ok(file.into())
}

/// Mounts that were copied from another mount namespace.
#[derive(Debug)]
pub struct ClonedMounts {
    /// Detached copy of the root mount, without the mounts below it.
    pub root: OwnedFd,
    /// Detached copies of the mounts at the requested paths, each with all mounts below it; `None`
    /// for paths that do not exist.
    pub parts: Vec<Option<OwnedFd>>,
}

/// Copies the root mount and the mounts at the `wanted` paths from another mount namespace. Paths
/// are resolved in the root of that namespace.
///
/// Fails if the namespace has the same root directory as the caller.
pub fn copy_from(namespace: OwnedFd, wanted: Vec<PathBuf>) -> io::Result<ClonedMounts> {
    let own = statx(CWD, "/", AtFlags::empty(), StatxFlags::BASIC_STATS)?;
    on_own_thread(move || {
        let root = enter(&namespace)?;
        let there = statx(&root, "", AtFlags::EMPTY_PATH, StatxFlags::BASIC_STATS)?;
        let identity =
            |status: &Statx| (status.stx_dev_major, status.stx_dev_minor, status.stx_ino);
        if identity(&own) == identity(&there) {
            return Err(io::Error::other(
                "the other mount namespace has the same root directory",
            ));
        }

        let parts = wanted
            .iter()
            .map(|path| copy_part(root.as_fd(), path))
            .collect::<io::Result<_>>()?;

        Ok(ClonedMounts {
            root: clone_mount(root.as_fd(), false)?,
            parts,
        })
    })
}

/// Opens the root of another mount namespace. `/proc/PID/root` shows less if the process has called `chroot`.
pub fn root_of(namespace: OwnedFd) -> io::Result<Directory> {
    on_own_thread(move || enter(&namespace).map(Directory::from))
}

/// Replaces the socket that is mounted at `destination` in another mount namespace by the caller's socket `source`.
/// Does nothing if `destination` is that socket already, or is no socket.
pub fn replace_socket(
    namespace: OwnedFd,
    source: &Path,
    destination: PathBuf,
    writable: bool,
) -> io::Result<()> {
    let socket = rustix::fs::open(source, OFlags::PATH | OFlags::CLOEXEC, Mode::empty())?;
    let wanted = crate::fs::metadata(&socket)?;
    let mount = clone_mount(socket.as_fd(), false)?;
    if !writable {
        let read_only = MountChange {
            set: libc::MOUNT_ATTR_RDONLY,
            ..MountChange::default()
        };
        read_only.apply(&mount)?;
    }

    let descriptors = rustix::fs::open("/proc/self/fd", directory_flags(), Mode::empty())?;
    on_own_thread(move || {
        let root = Directory::from(enter(&namespace)?);
        let old = root.open_any(&destination, true)?;
        let found = crate::fs::metadata(&old)?;
        if found.kind != crate::fs::FileKind::Socket
            || (found.device, found.inode) == (wanted.device, wanted.inode)
        {
            return Ok(());
        }

        // The kernel mounts nothing on a deleted file, so the old mount goes first. It is named by its descriptor,
        // because the processes of the namespace can change the path.
        fchdir(&descriptors)?;
        unmount(old.as_raw_fd().to_string(), UnmountFlags::DETACH)?;
        attach(&root, &Part { mount, destination }, None)
    })
}

/// Moves the calling thread into a mount namespace for good, and opens the root of the namespace.
fn enter(namespace: &OwnedFd) -> io::Result<OwnedFd> {
    // SAFETY: this thread stops sharing its root and working directory with other threads,
    // which the kernel requires before a mount namespace is joined. Memory and file descriptors
    // are not affected.
    unsafe { unshare_unsafe(UnshareFlags::FS) }?;
    move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))?;
    Ok(rustix::fs::open("/", directory_flags(), Mode::empty())?)
}

/// Copies the mount at `path` from another mount namespace, with all mounts below it. Returns
/// `None` if the path does not exist.
///
/// The calling process must have a single thread. The process enters the other namespace and then
/// returns to its own mount namespace. Afterwards, the root directory and the working directory of
/// the process are the root of its own mount namespace.
pub fn copy_one_from(namespace: BorrowedFd<'_>, path: &Path) -> io::Result<Option<OwnedFd>> {
    let own = rustix::fs::open(
        "/proc/self/ns/mnt",
        OFlags::RDONLY | OFlags::CLOEXEC,
        Mode::empty(),
    )?;

    move_into_link_name_space(namespace, Some(LinkNameSpaceType::Mount))?;
    let found = rustix::fs::open("/", directory_flags(), Mode::empty())
        .map_err(io::Error::from)
        .and_then(|root| copy_part(root.as_fd(), path));
    move_into_link_name_space(own.as_fd(), Some(LinkNameSpaceType::Mount))?;
    found
}

fn copy_part(root: BorrowedFd<'_>, path: &Path) -> io::Result<Option<OwnedFd>> {
    let relative = path.strip_prefix("/").unwrap_or(path);
    let how = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    for _ in 0..127 {
        let opened = rustix::fs::openat2(
            root,
            relative,
            OFlags::PATH | OFlags::CLOEXEC,
            Mode::empty(),
            how,
        );

        match opened {
            // The kernel gives up if a file is renamed while it resolves the path. Try again.
            Err(Errno::AGAIN | Errno::INTR) => {}
            Err(Errno::NOENT | Errno::NOTDIR) => return Ok(None),
            found => return clone_mount(found?.as_fd(), true).map(Some),
        }
    }

    Err(Errno::AGAIN.into())
}

/// Creates a detached copy of the mount that contains the open file or directory `handle`. The copy
/// begins at `handle`. With `recursive`, it includes the mounts below `handle`. Later mounts of the
/// host do not appear in the copy.
pub fn clone_mount(handle: BorrowedFd<'_>, recursive: bool) -> io::Result<OwnedFd> {
    let mut flags = OpenTreeFlags::OPEN_TREE_CLONE
        | OpenTreeFlags::OPEN_TREE_CLOEXEC
        | OpenTreeFlags::AT_EMPTY_PATH;
    if recursive {
        flags |= OpenTreeFlags::AT_RECURSIVE;
    }

    let tree = open_tree(handle, "", flags)?;
    MountChange {
        propagation: libc::MS_PRIVATE,
        recursive,
        ..MountChange::default()
    }
    .apply(&tree)?;
    Ok(tree)
}

/// Returns whether the file or directory at the root of a detached mount was deleted or replaced. The kernel
/// refuses to attach such a mount.
pub fn is_deleted(mount: BorrowedFd<'_>) -> bool {
    let path = std::fs::read_link(format!("/proc/self/fd/{}", mount.as_raw_fd()));
    path.is_ok_and(|path| path.as_os_str().as_encoded_bytes().ends_with(b" (deleted)"))
}

/// Runs `work` on a new thread. The thread's changes of its namespaces end with the thread.
fn on_own_thread<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    let thread = std::thread::Builder::new()
        .name("mount-tree".to_owned())
        .spawn(work)?;
    thread.join().unwrap_or_else(|_| {
        Err(io::Error::other(
            "the thread that assembles the mounts panicked",
        ))
    })
}
