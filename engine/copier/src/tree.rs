//! Reaches the files below a folder without following a link or crossing a mount.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;
use std::path::Path;

use rustix::fs::{Mode, OFlags, ResolveFlags};
use rustix::io::Errno;
use rustix::path::DecInt;
use shoal_engine_sys::fs::{Directory, FileKind, metadata};

use crate::error::{Context, Error};

pub(crate) const MAX_PATH_BYTES: usize = 64 << 10;
/// The kernel resolves only shorter paths in one call.
const PATH_MAX: usize = 4096;

const INSIDE: ResolveFlags = ResolveFlags::BENEATH
    .union(ResolveFlags::NO_SYMLINKS)
    .union(ResolveFlags::NO_XDEV);

pub(crate) struct Tree {
    pub(crate) root: Directory,
    descriptors: Directory,
    /// The folder of the last call, with its path. Its parents are closed, so depth costs no descriptors.
    current: Option<(Vec<u8>, Directory)>,
}

impl Tree {
    pub(crate) fn open(root: &Path) -> Result<Self, Error> {
        let open = |path: &Path| Directory::open(path).cannot("open", path.as_os_str().as_bytes());
        Ok(Self {
            root: open(root)?,
            descriptors: open(Path::new("/proc/self/fd"))?,
            current: None,
        })
    }

    pub(crate) fn folder(&mut self, path: &[u8]) -> io::Result<&Directory> {
        let current = match self.current.take() {
            Some(current) if current.0 == path => current,
            _ => (path.to_vec(), open_folder(&self.root, path)?),
        };
        Ok(&self.current.insert(current).1)
    }

    /// Returns the folder and the name of a file. The root has the name `.` in itself.
    pub(crate) fn locate<'a>(&mut self, path: &'a [u8]) -> io::Result<(&Directory, &'a OsStr)> {
        let (parent, name) = split(path);
        Ok((self.folder(parent)?, OsStr::from_bytes(name)))
    }

    /// Opens a regular file. Other kinds count as missing, and are not opened, because that could block or start a device.
    pub(crate) fn file(&mut self, path: &[u8], access: OFlags) -> io::Result<File> {
        let (folder, name) = self.locate(path)?;
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let handle = rustix::fs::openat2(folder, name, flags, Mode::empty(), INSIDE)?;
        if metadata(&handle)?.kind != FileKind::File {
            return Err(Errno::NOENT.into());
        }

        let number = DecInt::from_fd(&handle);
        open(
            &self.descriptors,
            number.as_bytes(),
            access,
            ResolveFlags::empty(),
        )
        .map(File::from)
    }
}

fn open_folder(start: &Directory, path: &[u8]) -> io::Result<Directory> {
    if let Some(head) = path.get(..PATH_MAX) {
        let slash = head.iter().rposition(|byte| *byte == b'/');
        let slash = slash.ok_or(Errno::NAMETOOLONG)?;
        return open_folder(&open_folder(start, &path[..slash])?, &path[slash + 1..]);
    }

    let path = if path.is_empty() { b"." } else { path };
    open(start, path, OFlags::DIRECTORY, INSIDE).map(Directory::from)
}

/// Spares the access time, where the process has the right to.
fn open(start: impl AsFd, path: &[u8], flags: OFlags, how: ResolveFlags) -> io::Result<OwnedFd> {
    let with =
        |flags| rustix::fs::openat2(&start, path, flags | OFlags::CLOEXEC, Mode::empty(), how);
    match with(flags | OFlags::NOATIME) {
        Err(Errno::PERM) => Ok(with(flags)?),
        other => Ok(other?),
    }
}

/// Returns `None` if the file, or a folder above it, was removed or has become another kind of file.
pub(crate) fn unless_gone<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result.as_ref().err().and_then(Errno::from_io_error) {
        Some(Errno::NOENT | Errno::NOTDIR | Errno::LOOP) => Ok(None),
        _ => result.map(Some),
    }
}

/// Returns the path of the parent, and the name.
pub(crate) fn split(path: &[u8]) -> (&[u8], &[u8]) {
    match path.iter().rposition(|byte| *byte == b'/') {
        Some(slash) => (&path[..slash], &path[slash + 1..]),
        None if path.is_empty() => (b"", b"."),
        None => (b"", path),
    }
}

fn names(path: &[u8]) -> impl Iterator<Item = &[u8]> {
    path.split(|byte| *byte == b'/')
}

/// Returns whether the path consists of plain names, and so lies below the root.
pub(crate) fn is_plain(path: &[u8]) -> bool {
    path.len() <= MAX_PATH_BYTES
        && !path.contains(&0)
        && names(path).all(|name| !matches!(name, b"" | b"." | b".."))
}

/// Returns whether `path` comes before `other` in a list.
pub(crate) fn precedes(path: &[u8], other: &[u8]) -> bool {
    path != other && names(path).lt(names(other))
}

pub(crate) fn is_below(path: &[u8], folder: &[u8]) -> bool {
    let rest = path.strip_prefix(folder).and_then(<[u8]>::first);
    rest.is_some_and(|next| *next == b'/' || folder.is_empty())
}
