//! A database file that owns more disk space than it uses.
//!
//! A container's log can fill the disk. To remove its service, the manager must still be able to store a few changes.
//! A separate file that is deleted at that time would not help, because the container takes the free space at once.

use std::fs::File;
use std::io;
use std::ops::Bound;

use redb::backends::FileBackend;
use redb::{BackendError, DatabaseError, StorageBackend};
use rustix::fs::{FallocateFlags, fallocate};

/// Bytes that are allocated beyond the end of the file.
const SPARE: u64 = 4 << 20;

#[derive(Debug)]
pub(super) struct RoomyFile {
    backend: FileBackend,
    file: File,
}

impl RoomyFile {
    pub(super) fn new(file: File) -> Result<Self, DatabaseError> {
        let backend = FileBackend::new(file.try_clone()?)?;
        let this = Self { backend, file };
        this.allocate(this.len()?);
        Ok(this)
    }

    /// Allocates the holes of a file of `len` bytes and the spare room behind it. The log also works without them,
    /// so a full disk or a file system that cannot allocate is no error.
    fn allocate(&self, len: u64) {
        if let Err(error) = fallocate(&self.file, FallocateFlags::KEEP_SIZE, 0, len + SPARE) {
            tracing::debug!(%error, "cannot reserve disk space for the raft log");
        }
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
    use crate::raft::database::open_file;

    #[test]
    fn an_open_log_is_locked() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("log");
        let first = open_file()(&path).unwrap();
        let second = open_file()(&path);
        assert!(matches!(
            second,
            Err(redb::DatabaseError::DatabaseAlreadyOpen)
        ));
        drop(first);
        open_file()(&path).unwrap();
    }
}
