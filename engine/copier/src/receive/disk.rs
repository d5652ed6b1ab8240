//! Protects the other users of the target's disk, such as raft's log: a reserve stays free, and few pages are dirty.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use shoal_engine_sys::fs::{Directory, sync_filesystem};

use crate::blocks::PAGE_BYTES;
use crate::error::{Context, Error};

const MIB: u64 = 1 << 20;
/// The reserve is a twentieth of the inodes, up to this limit.
const MAX_RESERVE_INODES: u64 = 50_000;
/// An inode with its name.
const INODE_BYTES: usize = 512;
/// Others write to the disk, too, so the free space is read again after so many bytes.
const CHECK_BYTES: u64 = 4 * MIB;
/// A flush begins after so many bytes, and the one before must have ended by then.
const FLUSH_BYTES: u64 = 64 * MIB;

/// The part of a disk that a copy leaves free.
#[derive(Debug, Clone, Copy)]
pub enum Reserve {
    /// For data that a task is going to use.
    Small,
    /// For a spare copy, which has to leave room for the growth of the volumes.
    Large,
}

impl Reserve {
    fn of(self, disk_bytes: u64) -> u64 {
        match self {
            Self::Small => (disk_bytes / 20).min(2048 * MIB),
            Self::Large => (disk_bytes / 10).min(10_240 * MIB),
        }
    }
}

/// Fails unless so many bytes fit into the folder, beside the reserve. Returns the number that would fit.
pub fn require_room(folder: &Path, bytes: u64, reserve: Reserve) -> Result<u64, Error> {
    Disk::open(folder, reserve)?.require(bytes, 1)
}

pub(super) struct Disk {
    /// Is opened before the first write, so a flush reports every failed write.
    folder: Arc<Directory>,
    reserve: Reserve,
    allowed_bytes: u64,
    dirty_bytes: u64,
    running_flush: Option<JoinHandle<std::io::Result<()>>>,
}

impl Disk {
    pub(super) fn open(path: &Path, reserve: Reserve) -> Result<Self, Error> {
        let folder = Directory::open(path).cannot("open", path.as_os_str().as_bytes())?;
        Ok(Self {
            folder: Arc::new(folder),
            reserve,
            allowed_bytes: 0,
            dirty_bytes: 0,
            running_flush: None,
        })
    }

    /// Fails unless so much fits above the reserve. Returns the free bytes above the reserve.
    pub(super) fn require(&self, bytes: u64, inodes: u64) -> Result<u64, Error> {
        let status = rustix::fs::fstatvfs(&self.folder).cannot("examine", b"")?;

        let reserve = (status.f_files / 20).min(MAX_RESERVE_INODES);
        // Btrfs has no fixed number of inodes, and reports none.
        if status.f_files > 0 && inodes > status.f_favail.saturating_sub(reserve) {
            return Err(Error::Space {
                unit: "inodes",
                needed: inodes,
                free: status.f_favail,
                reserve,
            });
        }

        let free = status.f_bavail.saturating_mul(status.f_frsize);
        let reserve = self
            .reserve
            .of(status.f_blocks.saturating_mul(status.f_frsize));
        let usable = free.saturating_sub(reserve);
        if bytes > usable {
            return Err(Error::Space {
                unit: "MiB",
                needed: bytes.div_ceil(MIB),
                free: free / MIB,
                reserve: reserve.div_ceil(MIB),
            });
        }
        Ok(usable)
    }

    /// Must precede each write. The sizes in the list may be outdated or false.
    pub(super) fn charge(&mut self, bytes: usize) -> Result<(), Error> {
        self.charge_shared(bytes, bytes.next_multiple_of(PAGE_BYTES))
    }

    /// As [`Self::charge`], for metadata. It may take a block of its own, but mostly shares its page with others.
    pub(super) fn charge_inode(&mut self, bytes: usize) -> Result<(), Error> {
        self.charge_shared(bytes, bytes + INODE_BYTES)
    }

    fn charge_shared(&mut self, bytes: usize, dirty_bytes: usize) -> Result<(), Error> {
        let bytes = bytes.next_multiple_of(PAGE_BYTES) as u64;
        if bytes > self.allowed_bytes {
            // Some file systems release the space of removed files only with a flush.
            let usable = self.require(bytes, 1).or_else(|_| {
                self.flush()?;
                self.require(bytes, 1)
            })?;
            self.allowed_bytes = usable.min(CHECK_BYTES);
        }
        self.allowed_bytes = self.allowed_bytes.saturating_sub(bytes);

        self.dirty_bytes += dirty_bytes as u64;
        if self.dirty_bytes >= FLUSH_BYTES {
            self.await_flush()?;
            self.dirty_bytes = 0;
            let folder = self.folder.clone();
            let thread = std::thread::Builder::new().spawn(|| sync_filesystem(folder));
            self.running_flush = Some(thread.map_err(Error::Flush)?);
        }
        Ok(())
    }

    /// Flushes the whole file system, which includes the writes of an interrupted pass.
    pub(super) fn flush(&mut self) -> Result<(), Error> {
        sync_filesystem(&self.folder).map_err(Error::Flush)?;
        self.await_flush()
    }

    fn await_flush(&mut self) -> Result<(), Error> {
        match self.running_flush.take().map(JoinHandle::join) {
            Some(Ok(result)) => result.map_err(Error::Flush),
            Some(Err(panic)) => std::panic::resume_unwind(panic),
            None => Ok(()),
        }
    }
}
