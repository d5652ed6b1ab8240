//! Reads and writes the metadata of one file.

use std::ffi::OsStr;
use std::io;
use std::os::fd::{AsFd, BorrowedFd};
use std::path::PathBuf;

use rustix::fs::{
    self, AtFlags, FileType, Statx, StatxFlags, StatxTimestamp, Timespec, Timestamps, XattrFlags,
};
use rustix::io::Errno;
use shoal_engine_sys::fs::{Directory, handle_path, set_handle_mode, set_mode, set_owner};

use crate::error::shown;
use crate::message::{Attribute, Entry, Stamp, Time};

/// Limit for all attributes of a file, which must fit into a frame.
const MAX_ATTRIBUTE_BYTES: usize = 1 << 20;

/// Prefixes of the attributes that belong to a machine or a file system. XFS repeats its ACLs under the last one.
const LOCAL_ATTRIBUTES: [&[u8]; 4] = [
    b"security.selinux",
    b"security.evm",
    b"btrfs.",
    b"trusted.SGI_ACL_",
];

#[derive(Clone, Copy)]
pub(crate) enum Inode<'a> {
    Open(BorrowedFd<'a>),
    /// A name in a folder. A link is not followed.
    Named(&'a Directory, &'a OsStr),
}

impl Inode<'_> {
    pub(crate) fn status(self) -> io::Result<Statx> {
        let flags = AtFlags::SYMLINK_NOFOLLOW | AtFlags::NO_AUTOMOUNT;
        let fields = StatxFlags::BASIC_STATS;
        Ok(match self {
            Self::Open(file) => fs::statx(file, c"", AtFlags::EMPTY_PATH, fields),
            Self::Named(folder, name) => fs::statx(folder, name, flags, fields),
        }?)
    }

    pub(crate) fn stamp(self) -> io::Result<Stamp> {
        Ok(Stamp::from(&self.status()?))
    }

    pub(crate) fn attributes(self) -> io::Result<Vec<Attribute>> {
        if matches!(self, Self::Named(folder, name) if !folder.may_have_attributes(name)) {
            return Ok(Vec::new());
        }

        let list = sized(|buffer| match self {
            Self::Open(file) => fs::flistxattr(file, buffer),
            Self::Named(folder, name) => fs::llistxattr(path_of(folder, name), buffer),
        })?;

        let mut attributes = Vec::new();
        let mut total_bytes = 0;
        for key in list.iter().flat_map(|list| list.split(|byte| *byte == 0)) {
            if key.is_empty() || is_local(key) {
                continue;
            }
            let value = sized(|buffer| match self {
                Self::Open(file) => fs::fgetxattr(file, key, buffer),
                Self::Named(folder, name) => fs::lgetxattr(path_of(folder, name), key, buffer),
            })?;
            let Some(value) = value else { continue };

            total_bytes += value.len();
            if total_bytes > MAX_ATTRIBUTE_BYTES {
                return Err(io::Error::other("its attributes exceed 1 MiB: remove some"));
            }
            attributes.push(Attribute {
                name: key.to_vec(),
                value,
            });
        }

        attributes.sort_by(|one, other| one.name.cmp(&other.name));
        Ok(attributes)
    }

    /// Gives the file the entry's metadata, and returns its new stamp. The content must be complete, and the order
    /// matters: writes and `chown` clear the setuid bit and the capabilities.
    pub(crate) fn apply(self, entry: &Entry) -> io::Result<Stamp> {
        let wanted = &entry.metadata;
        let before = self.status()?;
        if (before.stx_uid, before.stx_gid) != (wanted.uid, wanted.gid) {
            match self {
                Self::Open(file) => set_owner(file, wanted.uid, wanted.gid),
                Self::Named(folder, name) => folder.set_owner(name, wanted.uid, wanted.gid),
            }?;
        }

        let has_mode = u32::from(before.stx_mode) == wanted.mode && wanted.mode & 0o6000 == 0;
        if !has_mode && entry.kind() != FileType::Symlink {
            match self {
                Self::Open(file) => set_mode(file, wanted.mode),
                Self::Named(folder, name) => set_handle_mode(folder.open_name(name)?, wanted.mode),
            }?;
        }

        self.set_attributes(&wanted.attributes)?;

        let times = Timestamps {
            last_access: entry.accessed.into(),
            last_modification: wanted.modified.into(),
        };
        match self {
            Self::Open(file) => fs::futimens(file, &times),
            Self::Named(folder, name) => {
                fs::utimensat(folder, name, &times, AtFlags::SYMLINK_NOFOLLOW)
            }
        }?;

        // The kernel rounds times in silence. The digest would reveal that only after the tasks have stopped.
        let after = self.status()?;
        if Time::from(after.stx_mtime) != wanted.modified {
            return Err(io::Error::other(
                "the target's file system cannot store its modification time: set another one with touch",
            ));
        }
        Ok(Stamp::from(&after))
    }

    fn set_attributes(self, wanted: &[Attribute]) -> io::Result<()> {
        // Even a new file can have attributes: it inherits the default ACL of its folder.
        let present = self.attributes()?;
        if present == wanted {
            return Ok(());
        }

        for Attribute { name: key, .. } in present {
            match self {
                Self::Open(file) => fs::fremovexattr(file, key),
                Self::Named(folder, name) => fs::lremovexattr(path_of(folder, name), key),
            }?;
        }
        for Attribute { name: key, value } in wanted {
            let flags = XattrFlags::empty();
            let result = match self {
                Self::Open(file) => fs::fsetxattr(file, &key[..], value, flags),
                Self::Named(folder, name) => {
                    fs::lsetxattr(path_of(folder, name), &key[..], value, flags)
                }
            };
            if let Err(error) = result {
                return Err(io::Error::other(format!(
                    "the target's file system refuses the attribute {:?} of {} bytes: {error}; remove the \
                     attribute, or choose another target",
                    shown(key),
                    value.len(),
                )));
            }
        }
        Ok(())
    }
}

pub(crate) fn is_local(attribute: &[u8]) -> bool {
    LOCAL_ATTRIBUTES
        .iter()
        .any(|prefix| attribute.starts_with(prefix))
}

/// Before Linux 6.13, the calls for attributes take no handle of a folder.
fn path_of(folder: &Directory, name: &OsStr) -> PathBuf {
    handle_path(folder.as_fd()).join(name)
}

/// Reads an attribute or their list. Returns `None` if there is none.
fn sized(read: impl Fn(&mut [u8]) -> Result<usize, Errno>) -> io::Result<Option<Vec<u8>>> {
    let with = |buffer: &mut [u8]| read(buffer).map(|length| buffer[..length].to_vec());
    let result = match with(&mut [0; 256]) {
        Err(Errno::RANGE) => with(&mut vec![0; 64 << 10]),
        other => other,
    };
    match result {
        Err(Errno::NODATA | Errno::NOTSUP) => Ok(None),
        other => Ok(Some(other?)),
    }
}

impl From<&Statx> for Stamp {
    fn from(status: &Statx) -> Self {
        Self {
            device: fs::makedev(status.stx_dev_major, status.stx_dev_minor),
            inode: status.stx_ino,
            size: status.stx_size,
            changed: status.stx_ctime.into(),
        }
    }
}

impl From<StatxTimestamp> for Time {
    fn from(time: StatxTimestamp) -> Self {
        Self {
            seconds: time.tv_sec,
            nanos: time.tv_nsec,
        }
    }
}

impl From<Time> for Timespec {
    fn from(time: Time) -> Self {
        Self {
            tv_sec: time.seconds,
            tv_nsec: time.nanos.into(),
        }
    }
}
