//! Functions for open files.
//!
//! Some of them take a file descriptor that was opened with `O_PATH`. Such a descriptor identifies
//! a file but gives no access to its contents.

use std::ffi::{OsStr, OsString};
use std::fs::{DirBuilder, File};
use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::os::unix::fs::DirBuilderExt;
use std::path::{Component, Path, PathBuf};

use rustix::fs::{AtFlags, Gid, Mode, OFlags, Uid, XattrFlags};
use rustix::io::Errno;

use super::{Directory, FileKind, Metadata, timestamps};

/// Returns the metadata of an open file.
pub fn metadata(file: impl AsFd) -> io::Result<Metadata> {
    Ok(Metadata::from_stat(&rustix::fs::fstat(file)?))
}

/// Opens a regular file for reading, given its `O_PATH` file descriptor.
pub fn reopen(handle: impl AsFd) -> io::Result<File> {
    let path = handle_path(handle.as_fd());
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NOCTTY | OFlags::NONBLOCK;
    Ok(rustix::fs::open(path, flags, Mode::empty())?.into())
}

/// Returns the text of a symbolic link, given its `O_PATH` file descriptor.
pub fn link_text(handle: impl AsFd) -> io::Result<OsString> {
    Ok(OsString::from_vec(
        rustix::fs::readlinkat(handle, "", Vec::new())?.into_bytes(),
    ))
}

/// Returns the path `/proc/self/fd/<n>`, through which this process can access an open file. The
/// path is valid while the file descriptor is open.
pub fn handle_path(handle: BorrowedFd<'_>) -> PathBuf {
    PathBuf::from(format!("/proc/self/fd/{}", handle.as_raw_fd()))
}

/// Returns the current path of an open file.
pub fn real_path(handle: impl AsFd) -> io::Result<PathBuf> {
    let text = rustix::fs::readlink(handle_path(handle.as_fd()), Vec::new())?;
    Ok(PathBuf::from(OsString::from_vec(text.into_bytes())))
}

/// Sets the owner and group of an open file.
pub fn set_owner(file: impl AsFd, uid: u32, gid: u32) -> io::Result<()> {
    Ok(rustix::fs::fchown(
        file,
        Some(Uid::from_raw(uid)),
        Some(Gid::from_raw(gid)),
    )?)
}

/// Sets the permission bits of an open file.
pub fn set_mode(file: impl AsFd, mode: u32) -> io::Result<()> {
    Ok(rustix::fs::fchmod(file, Mode::from_raw_mode(mode))?)
}

/// Sets the owner and group of a file, given its `O_PATH` file descriptor.
pub fn set_handle_owner(handle: impl AsFd, uid: u32, gid: u32) -> io::Result<()> {
    let uid = Some(Uid::from_raw(uid));
    let gid = Some(Gid::from_raw(gid));
    Ok(rustix::fs::chownat(
        handle,
        "",
        uid,
        gid,
        AtFlags::EMPTY_PATH,
    )?)
}

/// Sets the permission bits of a file, given its `O_PATH` file descriptor. The file must not be a
/// symbolic link.
pub fn set_handle_mode(handle: impl AsFd, mode: u32) -> io::Result<()> {
    Ok(rustix::fs::chmod(
        handle_path(handle.as_fd()),
        Mode::from_raw_mode(mode),
    )?)
}

/// Opens with `O_PATH` a file that the caller has just created.
///
/// If other users can write to the directory, one of them may have replaced the file in the
/// meantime. This function then fails, so that the caller does not change a file of another user.
pub fn just_made(
    parent: &Directory,
    name: &OsStr,
    kind: FileKind,
    device: (u32, u32),
) -> io::Result<OwnedFd> {
    let handle = parent.open_name(name)?;
    let made = metadata(&handle)?;
    if (made.kind, made.special, made.links) != (kind, device, 1) {
        return Err(io::Error::other(
            "another process has replaced the new file",
        ));
    }

    Ok(handle)
}

/// Sets the access and modification time of an open file.
pub fn set_times(file: impl AsFd, modified: (i64, u32)) -> io::Result<()> {
    Ok(rustix::fs::futimens(file, &timestamps(modified))?)
}

/// Sets an extended attribute of an open file. Returns false if the file system does not support
/// extended attributes.
pub fn set_attribute(file: impl AsFd, name: &OsStr, value: &[u8]) -> io::Result<bool> {
    match rustix::fs::fsetxattr(file, name, value, XattrFlags::empty()) {
        Ok(()) => Ok(true),
        Err(Errno::NOTSUP) => Ok(false),
        Err(error) => Err(error.into()),
    }
}

/// Removes an extended attribute of an open file.
pub fn remove_attribute(file: impl AsFd, name: &OsStr) -> io::Result<()> {
    Ok(rustix::fs::fremovexattr(file, name)?)
}

/// Removes the default ACL of a directory, if there is one. New files below the directory would
/// inherit that ACL, and their modes would ignore the umask.
pub fn remove_default_acl(directory: impl AsFd) -> io::Result<()> {
    let name = OsStr::new("system.posix_acl_default");
    // Some file systems without ACLs refuse even the question.
    match attribute(&directory, name) {
        Ok(Some(_)) => remove_attribute(&directory, name),
        Ok(None) | Err(_) => Ok(()),
    }
}

/// Returns an extended attribute of an open file, or `None` if the file does not have it.
pub fn attribute(file: impl AsFd, name: &OsStr) -> io::Result<Option<Vec<u8>>> {
    let mut value = vec![0_u8; 256];
    loop {
        match rustix::fs::fgetxattr(&file, name, &mut value[..]) {
            Ok(length) => {
                value.truncate(length);
                return Ok(Some(value));
            }
            Err(Errno::NODATA | Errno::NOTSUP) => return Ok(None),
            Err(Errno::RANGE) if value.len() < 65536 => value.resize(65536, 0),
            Err(error) => return Err(error.into()),
        }
    }
}

/// Returns the names of the extended attributes of an open file.
pub fn attributes(file: impl AsFd) -> io::Result<Vec<OsString>> {
    let mut list = vec![0_u8; 1024];
    loop {
        match rustix::fs::flistxattr(&file, &mut list[..]) {
            Ok(length) => {
                list.truncate(length);
                break;
            }
            Err(Errno::NOTSUP) => return Ok(Vec::new()),
            Err(Errno::RANGE) if list.len() < 65536 => list.resize(65536, 0),
            Err(error) => return Err(error.into()),
        }
    }

    Ok(list
        .split(|byte| *byte == 0)
        .filter(|name| !name.is_empty())
        .map(|name| OsStr::from_bytes(name).to_owned())
        .collect())
}

/// Waits until all changes of the file system that contains `handle` are on disk. Also reports
/// errors of earlier writes.
pub fn sync_filesystem(handle: impl AsFd) -> io::Result<()> {
    Ok(rustix::fs::syncfs(handle)?)
}

/// Begins to write the changed part of a file to the disk, without waiting for the end. A later sync then
/// has less to do. The whole file counts if `length` is zero.
#[expect(unsafe_code, reason = "no library offers this call")]
pub fn begin_sync(file: impl AsFd, offset: u64, length: u64) {
    let [offset, length] = [offset, length].map(|value| i64::try_from(value).unwrap_or(i64::MAX));
    let file = file.as_fd().as_raw_fd();
    // SAFETY: the call only reads its arguments, and `file` is open. Its result does not matter, because
    // the later sync reports errors.
    unsafe { libc::sync_file_range(file, offset, length, libc::SYNC_FILE_RANGE_WRITE) };
}

/// Removes a part of a file from the page cache, except for changes that are not on disk yet. The whole file
/// counts if `length` is zero.
pub fn drop_cached(file: impl AsFd, offset: u64, length: u64) {
    // The result does not matter, because the kernel removes the pages when it needs the memory.
    let length = std::num::NonZeroU64::new(length);
    let _ = rustix::fs::fadvise(file, offset, length, rustix::fs::Advice::DontNeed);
}

/// Returns the free space that root can use and the total size, both in bytes, of the file system
/// that contains `handle`.
pub fn free_bytes(handle: impl AsFd) -> io::Result<(u64, u64)> {
    let status = rustix::fs::fstatvfs(handle)?;
    Ok((
        status.f_bfree.saturating_mul(status.f_frsize),
        status.f_blocks.saturating_mul(status.f_frsize),
    ))
}

/// Replaces the contents of a file atomically. Even after a power failure, the file has either the
/// old or the new contents.
pub fn replace_file(
    directory: &Directory,
    name: &OsStr,
    content: &[u8],
    mode: u32,
) -> io::Result<()> {
    use std::io::Write;

    let mut temporary = OsString::from(".new-");
    temporary.push(name);
    directory.remove_tree(&temporary)?;
    let mut file = directory.create_file(&temporary, mode)?;
    file.write_all(content)?;
    rustix::fs::fdatasync(&file)?;
    directory.rename(&temporary, directory, name)?;
    Ok(rustix::fs::fsync(directory)?)
}

/// Returns `None` if an operation has failed because its file does not exist.
pub fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

/// Treats a change of a file that does not exist, such as its removal, as a success.
pub fn ignore_missing(result: io::Result<()>) -> io::Result<()> {
    if_present(result).map(drop)
}

/// Returns whether a path has led nowhere: a part of it does not exist, or is no directory.
pub fn is_missing(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::NotFound | io::ErrorKind::NotADirectory
    )
}

/// Creates a directory and its missing parents, which only their owner can enter.
pub fn create_private_dir(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Makes a path absolute and removes `.`, `..`, double slashes and trailing slashes. Follows no links.
pub fn clean_path(path: &Path) -> PathBuf {
    let mut cleaned = PathBuf::from("/");
    for part in path.components() {
        match part {
            Component::Normal(name) => cleaned.push(name),
            Component::ParentDir => {
                cleaned.pop();
            }
            _ => {}
        }
    }
    cleaned
}

/// Maximum depth of a directory tree that is walked. Each level keeps file descriptors open.
pub const DEEPEST: usize = 250;

/// Fails if a walk has come deeper than [`DEEPEST`].
pub fn check_depth(depth: usize) -> io::Result<()> {
    if depth > DEEPEST {
        let text = format!("directories are nested more than {DEEPEST} levels deep");
        return Err(io::Error::other(text));
    }
    Ok(())
}
