//! Accesses files below an open directory.
//!
//! ## Design notes
//! Image layers, volumes and the root file systems of containers contain files of untrusted users,
//! who can change the files at any time. A path from the host's root could therefore lead anywhere.
//! Instead, a [`Directory`] holds a file descriptor:
//! - Paths are resolved by `openat2` with `RESOLVE_IN_ROOT` and `RESOLVE_NO_MAGICLINKS`. Absolute
//!   links and `..` cannot lead out of the directory.
//! - Functions that create or remove files take a single name and never follow links.

use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::ffi::{OsStrExt, OsStringExt};
use std::path::{Component, Path, PathBuf};

use rustix::fs::{
    AtFlags, Dir, FileType, Gid, Mode, OFlags, ResolveFlags, Stat, StatxAttributes, StatxFlags,
    Timespec, Timestamps, Uid,
};
use rustix::io::Errno;

mod copy;
mod file;
mod remove;

pub use copy::copy_content;
pub use file::{
    DEEPEST, attribute, attributes, begin_sync, check_depth, clean_path, create_private_dir,
    drop_cached, free_bytes, handle_path, if_present, ignore_missing, is_missing, just_made,
    link_text, metadata, real_path, remove_attribute, remove_default_acl, reopen, replace_file,
    set_attribute, set_handle_mode, set_handle_owner, set_mode, set_owner, set_times,
    sync_filesystem,
};
pub use remove::remove_tree;

/// Device numbers that mark a deletion where the file system refuses whiteouts, as overlayfs itself
/// does. No device has these numbers.
pub const SUBSTITUTE_WHITEOUT: (u32, u32) = (0, 255);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum FileKind {
    File,
    Directory,
    Link,
    CharacterDevice,
    BlockDevice,
    Fifo,
    Socket,
}

impl FileKind {
    fn from_type(kind: FileType) -> Option<Self> {
        match kind {
            FileType::RegularFile => Some(Self::File),
            FileType::Directory => Some(Self::Directory),
            FileType::Symlink => Some(Self::Link),
            FileType::CharacterDevice => Some(Self::CharacterDevice),
            FileType::BlockDevice => Some(Self::BlockDevice),
            FileType::Fifo => Some(Self::Fifo),
            FileType::Socket => Some(Self::Socket),
            FileType::Unknown => None,
        }
    }

    fn as_type(self) -> FileType {
        match self {
            Self::File => FileType::RegularFile,
            Self::Directory => FileType::Directory,
            Self::Link => FileType::Symlink,
            Self::CharacterDevice => FileType::CharacterDevice,
            Self::BlockDevice => FileType::BlockDevice,
            Self::Fifo => FileType::Fifo,
            Self::Socket => FileType::Socket,
        }
    }
}

/// Metadata of a file. For a symbolic link, this is the metadata of the link itself.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Metadata {
    pub kind: FileKind,
    /// Permission bits, including the setuid, setgid and sticky bits.
    pub mode: u32,
    /// User id of the owner.
    pub uid: u32,
    /// Group id of the file.
    pub gid: u32,
    /// Size in bytes.
    pub size: u64,
    /// Disk usage in blocks of 512 bytes.
    pub blocks: u64,
    /// Time of the last change of the contents: seconds since 1970, and nanoseconds.
    pub modified: (i64, u32),
    /// Time of the last change of the contents or the metadata. Programs cannot set this time.
    pub changed: (i64, u32),
    /// Device number of the file system.
    pub device: u64,
    /// Inode number, which is unique within the file system.
    pub inode: u64,
    /// Number of hard links.
    pub links: u64,
    /// Major and minor device number, if the file is a device.
    pub special: (u32, u32),
}

impl Metadata {
    #[expect(
        clippy::unnecessary_cast,
        reason = "the types of these fields differ between architectures"
    )]
    fn from_stat(stat: &Stat) -> Self {
        Self {
            kind: FileKind::from_type(FileType::from_raw_mode(stat.st_mode))
                .unwrap_or(FileKind::File),
            mode: stat.st_mode & 0o7777,
            uid: stat.st_uid,
            gid: stat.st_gid,
            size: u64::try_from(stat.st_size).unwrap_or(0),
            blocks: u64::try_from(stat.st_blocks).unwrap_or(0),
            modified: (
                stat.st_mtime as i64,
                u32::try_from(stat.st_mtime_nsec).unwrap_or(0),
            ),
            changed: (
                stat.st_ctime as i64,
                u32::try_from(stat.st_ctime_nsec).unwrap_or(0),
            ),
            device: stat.st_dev as u64,
            inode: stat.st_ino as u64,
            links: stat.st_nlink as u64,
            special: (
                rustix::fs::major(stat.st_rdev),
                rustix::fs::minor(stat.st_rdev),
            ),
        }
    }

    /// Returns whether the file marks a name as deleted: an overlayfs whiteout, or a
    /// [`SUBSTITUTE_WHITEOUT`].
    pub fn is_whiteout(&self) -> bool {
        self.kind == FileKind::CharacterDevice
            && matches!(self.special, (0, 0) | SUBSTITUTE_WHITEOUT)
    }

    pub fn is_dir(&self) -> bool {
        self.kind == FileKind::Directory
    }
}

/// An entry of a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Entry {
    /// File name, never `.` or `..`.
    pub name: OsString,
    pub inode: u64,
}

/// An open directory.
#[derive(Debug)]
pub struct Directory(OwnedFd);

impl AsFd for Directory {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl From<Directory> for OwnedFd {
    fn from(directory: Directory) -> Self {
        directory.0
    }
}

impl From<OwnedFd> for Directory {
    /// `fd` must be a directory that was opened for reading.
    fn from(fd: OwnedFd) -> Self {
        Self(fd)
    }
}

/// Checks that `name` is a single file name: not empty, not `.` or `..`, and without a slash or NUL
/// byte.
fn one_name(name: &OsStr) -> io::Result<&OsStr> {
    let bytes = name.as_bytes();
    if bytes.is_empty()
        || bytes == b"."
        || bytes == b".."
        || bytes.contains(&b'/')
        || bytes.contains(&0)
    {
        return Err(io::Error::new(
            io::ErrorKind::InvalidInput,
            format!("{} is not a single file name", name.display()),
        ));
    }

    Ok(name)
}

fn timestamps((seconds, nanos): (i64, u32)) -> Timestamps {
    let time = Timespec {
        tv_sec: seconds,
        tv_nsec: nanos.into(),
    };

    Timestamps {
        last_access: time,
        last_modification: time,
    }
}

/// File system type of procfs, as returned by `statfs(2)`.
pub const PROC_MAGIC: rustix::fs::FsWord = 0x9fa0;

/// Maximum number of symbolic links in one path. Go's `filepath.EvalSymlinks` has the same limit.
const MAX_LINKS: u32 = 255;

/// Handling of symbolic links in procfs. Some of these links lead to a different file than the path
/// that `readlink` returns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProcLinks {
    /// Follows the link by its text, like any other link.
    AsText,
    /// Fails with `ELOOP`.
    Refused,
}

/// Returns the names and `..` components of a path in reverse order.
fn parts_reversed(path: &Path) -> Vec<OsString> {
    let wanted = path
        .components()
        .filter(|part| matches!(part, Component::Normal(_) | Component::ParentDir));
    wanted
        .rev()
        .map(|part| part.as_os_str().to_owned())
        .collect()
}

/// Opens a path below `root`. Absolute links and `..` cannot lead out of `root`.
fn resolve(root: BorrowedFd<'_>, path: &Path, flags: OFlags) -> io::Result<OwnedFd> {
    let path = if path.as_os_str().is_empty() {
        Path::new(".")
    } else {
        path
    };

    let how = ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS;
    // Try again after `EAGAIN`. The kernel returns this error if a file was renamed during the
    // call, because `..` might then have led out of `root`.
    for _ in 0..127 {
        match rustix::fs::openat2(root, path, flags | OFlags::CLOEXEC, Mode::empty(), how) {
            Err(Errno::AGAIN | Errno::INTR) => {}
            other => return Ok(other?),
        }
    }

    Err(Errno::AGAIN.into())
}

impl Directory {
    /// Opens a directory by its path on the host. Use this only for paths that no untrusted user
    /// can change.
    pub fn open(path: &Path) -> io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(Self(rustix::fs::open(path, flags, Mode::empty())?))
    }

    pub fn try_clone(&self) -> io::Result<Self> {
        Ok(Self(self.0.try_clone()?))
    }

    /// Opens a subdirectory by its path. Absolute links and `..` cannot lead out of this directory.
    pub fn open_dir(&self, path: &Path) -> io::Result<Self> {
        resolve(self.as_fd(), path, OFlags::RDONLY | OFlags::DIRECTORY).map(Self)
    }

    /// Opens a file of any kind with `O_PATH`, which gives no access to its contents. With
    /// `follow`, a link at the end of the path is followed.
    pub fn open_any(&self, path: &Path, follow: bool) -> io::Result<OwnedFd> {
        let link = if follow {
            OFlags::empty()
        } else {
            OFlags::NOFOLLOW
        };

        resolve(self.as_fd(), path, OFlags::PATH | link)
    }

    /// Opens the part of this directory that a mount selects, as [`Self::open_any`] does. Fails with `InvalidInput`
    /// if links lead back to this directory, because the mount would then show all other parts, too.
    pub fn open_subpath(&self, path: &Path) -> io::Result<OwnedFd> {
        let handle = self.open_any(path, true)?;
        let identity = |fd| rustix::fs::fstat(fd).map(|stat| (stat.st_dev, stat.st_ino));
        if path.file_name().is_some() && identity(handle.as_fd())? == identity(self.as_fd())? {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                "the subpath is a link to the root of its source: replace the link, or mount without a subpath",
            ));
        }
        Ok(handle)
    }

    /// Opens a regular file for reading. Fails for other kinds of files without opening them,
    /// because opening a device or pipe can have side effects.
    pub fn open_file(&self, path: &Path) -> io::Result<File> {
        let handle = self.open_any(path, true)?;
        if metadata(&handle)?.kind != FileKind::File {
            return Err(io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("{} is not a regular file", path.display()),
            ));
        }

        reopen(&handle)
    }

    /// Opens a file for reading that the caller knows to be a regular one. Needs a single system call. Fails if the
    /// name is a link.
    pub fn open_regular(&self, name: &OsStr) -> io::Result<File> {
        let flags = OFlags::RDONLY | OFlags::NOFOLLOW | OFlags::NONBLOCK | OFlags::CLOEXEC;
        Ok(rustix::fs::openat(self, one_name(name)?, flags, Mode::empty())?.into())
    }

    /// Opens the file with this name with `O_PATH`, which gives no access to its contents. Links
    /// are not followed.
    pub fn open_name(&self, name: &OsStr) -> io::Result<OwnedFd> {
        let flags = OFlags::PATH | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(rustix::fs::openat(
            self,
            one_name(name)?,
            flags,
            Mode::empty(),
        )?)
    }

    /// Opens a directory for reading, given its `O_PATH` file descriptor.
    pub fn of(handle: impl AsFd) -> io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::CLOEXEC;
        Ok(Self(rustix::fs::openat(handle, ".", flags, Mode::empty())?))
    }

    /// Opens the subdirectory with this name. Fails if the name is a symbolic link.
    pub fn enter(&self, name: &OsStr) -> io::Result<Self> {
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(Self(rustix::fs::openat(
            self,
            one_name(name)?,
            flags,
            Mode::empty(),
        )?))
    }

    /// Resolves all links of a path, and returns the resulting path relative to this directory.
    ///
    /// The target of a link does not have to exist. For example, an image without `/run` can
    /// contain the link `/etc/resolv.conf -> ../run/resolv.conf`. The result never leads out of
    /// this directory.
    ///
    /// The files can change right after this call. The caller must therefore open the result with
    /// the functions of [`Directory`].
    ///
    /// Fails with `ELOOP` for too many links, and for links that `procfs` refuses.
    pub fn settle(&self, path: &Path, procfs: ProcLinks) -> io::Result<PathBuf> {
        let mut left: Vec<OsString> = parts_reversed(path);
        let mut settled = PathBuf::new();
        let mut links = 0;
        while let Some(part) = left.pop() {
            if part == ".." {
                settled.pop();
                continue;
            }

            settled.push(&part);
            let link = match self.open_any(&settled, false) {
                Ok(found) if metadata(&found)?.kind == FileKind::Link => found,
                Ok(_) => continue,
                Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
                Err(error) => return Err(error),
            };

            links += 1;
            let is_refused = || match procfs {
                ProcLinks::AsText => Ok(false),
                ProcLinks::Refused => {
                    rustix::fs::fstatfs(&link).map(|system| system.f_type == PROC_MAGIC)
                }
            };

            if links > MAX_LINKS || is_refused()? {
                return Err(rustix::io::Errno::LOOP.into());
            }

            let target = PathBuf::from(link_text(&link)?);
            settled.pop();
            if target.is_absolute() {
                settled = PathBuf::new();
            }

            left.extend(parts_reversed(&target));
        }

        Ok(settled)
    }

    /// Creates the missing directories of a path and opens the last one. If the path contains a
    /// link whose target does not exist, the directories of the target are created too.
    pub fn make_place(&self, path: &Path, mode: u32) -> io::Result<Self> {
        match self.open_dir(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                self.make_path(&self.settle(path, ProcLinks::Refused)?, mode)
            }
            other => other,
        }
    }

    /// Creates the missing directories of a path and opens the last one. Fails if the path contains
    /// a file, or a link whose target does not exist.
    pub fn make_path(&self, path: &Path, mode: u32) -> io::Result<Self> {
        self.make_path_for(path, mode, None)
    }

    /// Works as [`Self::make_path`] does, and gives the new directories to `owner`, a user and a group.
    pub fn make_path_for(
        &self,
        path: &Path,
        mode: u32,
        owner: Option<(u32, u32)>,
    ) -> io::Result<Self> {
        match self.open_dir(path) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            other => return other,
        }

        let Some(name) = path.file_name() else {
            return self.open_dir(path);
        };

        let parent = self.make_path_for(path.parent().unwrap_or(Path::new("")), mode, owner)?;
        match parent.make_dir(name, mode) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                return parent.enter(name);
            }
            made => made?,
        }

        let made = parent.enter(name)?;
        if let Some((uid, gid)) = owner {
            // A container that can write to the parent must not get the files of somebody else.
            if !made.is_empty()? {
                return Err(io::Error::other(
                    "another process has replaced the new directory",
                ));
            }
            set_owner(&made, uid, gid)?;
        }
        Ok(made)
    }

    /// Creates a regular file and opens it for reading and writing. Fails if a file with this name
    /// exists.
    pub fn create_file(&self, name: &OsStr, mode: u32) -> io::Result<File> {
        let flags =
            OFlags::RDWR | OFlags::CREATE | OFlags::EXCL | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        Ok(rustix::fs::openat(self, one_name(name)?, flags, Mode::from_raw_mode(mode))?.into())
    }

    pub fn make_dir(&self, name: &OsStr, mode: u32) -> io::Result<()> {
        Ok(rustix::fs::mkdirat(
            self,
            one_name(name)?,
            Mode::from_raw_mode(mode),
        )?)
    }

    /// Creates a symbolic link with the target `text`. The target is not checked.
    pub fn make_link(&self, name: &OsStr, text: &OsStr) -> io::Result<()> {
        Ok(rustix::fs::symlinkat(text, self, one_name(name)?)?)
    }

    /// Creates a hard link. If the source is a symbolic link, the new name refers to the link
    /// itself and not to its target.
    pub fn make_hard_link(&self, name: &OsStr, from: &Self, from_name: &OsStr) -> io::Result<()> {
        Ok(rustix::fs::linkat(
            from,
            one_name(from_name)?,
            self,
            one_name(name)?,
            AtFlags::empty(),
        )?)
    }

    /// Creates a device, a named pipe or a socket.
    pub fn make_special(
        &self,
        name: &OsStr,
        kind: FileKind,
        mode: u32,
        (major, minor): (u32, u32),
    ) -> io::Result<()> {
        let device = rustix::fs::makedev(major, minor);
        Ok(rustix::fs::mknodat(
            self,
            one_name(name)?,
            kind.as_type(),
            Mode::from_raw_mode(mode),
            device,
        )?)
    }

    /// Removes a file that is not a directory.
    pub fn remove_file(&self, name: &OsStr) -> io::Result<()> {
        Ok(rustix::fs::unlinkat(
            self,
            one_name(name)?,
            AtFlags::empty(),
        )?)
    }

    pub fn remove_dir(&self, name: &OsStr) -> io::Result<()> {
        Ok(rustix::fs::unlinkat(
            self,
            one_name(name)?,
            AtFlags::REMOVEDIR,
        )?)
    }

    /// Renames a file, and replaces an existing file at the new name.
    pub fn rename(&self, name: &OsStr, to: &Self, to_name: &OsStr) -> io::Result<()> {
        Ok(rustix::fs::renameat(
            self,
            one_name(name)?,
            to,
            one_name(to_name)?,
        )?)
    }

    /// Returns false only if the file has no extended attributes. A link is not followed.
    ///
    /// The call came with Linux 6.13. Without it, only a slow path through `/proc` leads from a handle to the list.
    #[expect(unsafe_code, reason = "no library has this call yet")]
    pub fn may_have_attributes(&self, name: &OsStr) -> bool {
        const LISTXATTRAT: libc::c_long = 465;
        let list = |name: &std::ffi::CStr| {
            let folder = std::os::fd::AsRawFd::as_raw_fd(&self.as_fd());
            let no_buffer = std::ptr::null_mut::<u8>();
            // SAFETY: The name ends with a zero. With the size 0, the kernel writes nothing.
            Ok(unsafe {
                libc::syscall(
                    LISTXATTRAT,
                    folder,
                    name.as_ptr(),
                    libc::AT_SYMLINK_NOFOLLOW,
                    no_buffer,
                    0_usize,
                )
            })
        };
        rustix::path::Arg::into_with_c_str(name, list) != Ok(0)
    }

    /// Like [`Self::rename`], but fails with `AlreadyExists` instead of replacing a file.
    pub fn rename_new(&self, name: &OsStr, to: &Self, to_name: &OsStr) -> io::Result<()> {
        let (name, to_name) = (one_name(name)?, one_name(to_name)?);
        let flags = rustix::fs::RenameFlags::NOREPLACE;
        Ok(rustix::fs::renameat_with(self, name, to, to_name, flags)?)
    }

    /// Returns the metadata of the file with this name, or `None` if it does not exist. Links are
    /// not followed.
    pub fn stat(&self, name: &OsStr) -> io::Result<Option<Metadata>> {
        match rustix::fs::statat(self, one_name(name)?, AtFlags::SYMLINK_NOFOLLOW) {
            Ok(stat) => Ok(Some(Metadata::from_stat(&stat))),
            Err(Errno::NOENT) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }

    /// Returns whether a file system is mounted at this name.
    ///
    /// Check this before removing a name that can be a mount point in another mount namespace. The
    /// kernel does not refuse such a removal, and also removes the mount.
    pub fn is_mount_root(&self, name: &OsStr) -> io::Result<bool> {
        let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT;
        let status = rustix::fs::statx(self, one_name(name)?, flags, StatxFlags::empty())?;
        Ok(status.stx_attributes.contains(StatxAttributes::MOUNT_ROOT))
    }

    /// Returns the text of a symbolic link.
    pub fn read_link(&self, name: &OsStr) -> io::Result<OsString> {
        let text = rustix::fs::readlinkat(self, one_name(name)?, Vec::new())?;
        Ok(OsString::from_vec(text.into_bytes()))
    }

    /// Sets the owner and group of the file with this name. Links are not followed.
    pub fn set_owner(&self, name: &OsStr, uid: u32, gid: u32) -> io::Result<()> {
        let uid = Some(Uid::from_raw(uid));
        let gid = Some(Gid::from_raw(gid));
        Ok(rustix::fs::chownat(
            self,
            one_name(name)?,
            uid,
            gid,
            AtFlags::SYMLINK_NOFOLLOW,
        )?)
    }

    /// Sets the access and modification time of the file with this name. Links are not followed.
    pub fn set_times(&self, name: &OsStr, modified: (i64, u32)) -> io::Result<()> {
        Ok(rustix::fs::utimensat(
            self,
            one_name(name)?,
            &timestamps(modified),
            AtFlags::SYMLINK_NOFOLLOW,
        )?)
    }

    /// Returns all entries of the directory.
    pub fn entries(&self) -> io::Result<Vec<Entry>> {
        let mut entries = Vec::new();
        for entry in Dir::read_from(self)? {
            let entry = entry?;
            let name = entry.file_name().to_bytes();
            if name != b"." && name != b".." {
                entries.push(Entry {
                    name: OsStr::from_bytes(name).to_owned(),
                    inode: entry.ino(),
                });
            }
        }

        Ok(entries)
    }

    pub fn is_empty(&self) -> io::Result<bool> {
        for entry in Dir::read_from(self)? {
            let entry = entry?;
            if !matches!(entry.file_name().to_bytes(), b"." | b"..") {
                return Ok(false);
            }
        }

        Ok(true)
    }
}

#[cfg(test)]
mod tests;
