//! Protects the other users of the target's disk, such as raft's log: a reserve stays free, and few pages are dirty.

use std::os::unix::ffi::OsStrExt;
use std::path::Path;
use std::sync::Arc;
use std::thread::JoinHandle;

use shoal_engine_sys::fs::{Directory, sync_filesystem};

use crate::blocks::PAGE_BYTES;
use crate::error::{Context, Error};

const MIB: u64 = 1 << 20;
/// The reserve is a twentieth of the disk, up to these limits.
const MAX_RESERVE_BYTES: u64 = 2048 * MIB;
const MAX_RESERVE_INODES: u64 = 50_000;
/// Others write to the disk, too, so the free space is read again after so many bytes.
const CHECK_BYTES: u64 = 4 * MIB;
/// A flush begins after so many bytes, and the one before must have ended by then.
const FLUSH_BYTES: u64 = 64 * MIB;

pub(super) struct Disk {
    /// Is opened before the first write, so a flush reports every failed write.
    folder: Arc<Directory>,
    allowed_bytes: u64,
    dirty_bytes: u64,
    running_flush: Option<JoinHandle<std::io::Result<()>>>,
}

impl Disk {
    pub(super) fn open(path: &Path) -> Result<Self, Error> {
        let folder = Directory::open(path).cannot("open", path.as_os_str().as_bytes())?;
        Ok(Self {
            folder: Arc::new(folder),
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
        let reserve = (status.f_blocks.saturating_mul(status.f_frsize) / 20).min(MAX_RESERVE_BYTES);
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

        self.dirty_bytes += bytes;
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
