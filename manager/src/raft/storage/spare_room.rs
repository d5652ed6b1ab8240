//! A database file that owns more disk space than it uses.
//!
//! A container's log can fill the disk. To remove its service, the manager must still be able to store a few changes.
//! A separate file that is deleted at that time would not help, because the container takes the free space at once.

use std::fs::File;
use std::io;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, Ordering};

use redb::backends::FileBackend;
use redb::{BackendError, DatabaseError, StorageBackend};
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

/// Limits for the bytes that are allocated beyond the end of the file. Between them, the room is as large as the file,
/// because redb doubles the file and may write to its very end.
const MIN_SPARE_BYTES: u64 = 4 << 20;
const MAX_SPARE_BYTES: u64 = 64 << 20;

#[derive(Debug)]
pub(crate) struct RoomyFile {
    backend: FileBackend,
    file: File,
    /// Whether the disk had no space for the last allocation. The next sync tries again.
    lacks_room: AtomicBool,
}

impl RoomyFile {
    pub(crate) fn new(file: File) -> Result<Self, DatabaseError> {
        let backend = FileBackend::new(file.try_clone()?)?;
        let this = Self {
            backend,
            file,
            lacks_room: AtomicBool::new(false),
        };
        this.allocate(this.len()?);
        Ok(this)
    }

    /// Allocates the holes of a file of `len` bytes and the spare room behind it. The log also works without them,
    /// so a full disk or a file system that cannot allocate is no error.
    fn allocate(&self, len: u64) {
        let spare = len.clamp(MIN_SPARE_BYTES, MAX_SPARE_BYTES);
        let result = fallocate(&self.file, FallocateFlags::KEEP_SIZE, 0, len + spare);
        let is_full = matches!(result, Err(Errno::NOSPC | Errno::DQUOT));
        self.lacks_room.store(is_full, Ordering::Relaxed);
    }
}

impl StorageBackend for RoomyFile {
    fn set_len(&self, len: u64) -> io::Result<()> {
        self.backend.set_len(len)?;
        self.allocate(len);
        Ok(())
    }

    fn len(&self) -> io::Result<u64> {
        self.backend.len()
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.backend.read(offset, out)
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.backend.write(offset, data)
    }

    fn sync_data(&self) -> io::Result<()> {
        if self.lacks_room.load(Ordering::Relaxed) {
            self.allocate(self.len()?);
        }
        self.backend.sync_data()
    }

    fn close(&self) -> io::Result<()> {
        self.backend.close()
    }

    fn try_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.try_lock_range(start, end)
    }

    fn try_lock_shared_range(
        &self,
        start: Bound<u64>,
        end: Bound<u64>,
    ) -> Result<bool, BackendError> {
        self.backend.try_lock_shared_range(start, end)
    }

    fn lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.lock_range(start, end)
    }

    fn lock_shared_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.lock_shared_range(start, end)
    }

    fn unlock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<(), BackendError> {
        self.backend.unlock_range(start, end)
    }

    fn query_lock_range(&self, start: Bound<u64>, end: Bound<u64>) -> Result<bool, BackendError> {
        self.backend.query_lock_range(start, end)
    }
}

#[cfg(test)]
mod tests {
    use crate::raft::storage::database::system_disk;

    #[test]
    fn an_open_log_is_locked() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        let first = system_disk().open_database(&path).unwrap();
        let second = system_disk().open_database(&path);
        assert!(matches!(
            second,
            Err(redb::DatabaseError::DatabaseAlreadyOpen)
        ));
        drop(first);
        system_disk().open_database(&path).unwrap();
    }
}
