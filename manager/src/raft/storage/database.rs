//! Opens the database of the log.

use std::fs::File;
use std::io;
use std::path::Path;
use std::sync::Arc;

use redb::{Builder, Database, DatabaseError, StorageBackend};
use rustix::fs::{Advice, fadvise};

use super::spare_room::RoomyFile;

/// Opens files, and creates missing ones. Tests simulate a disk by a function that returns a file.
pub trait Disk: Send + Sync {
    fn open_database(&self, path: &Path) -> Result<Database, DatabaseError>;
}

impl<F, B> Disk for F
where
    F: Fn(&Path) -> Result<B, DatabaseError> + Send + Sync,
    B: StorageBackend,
{
    fn open_database(&self, path: &Path) -> Result<Database, DatabaseError> {
        builder().create_with_backend(self(path)?)
    }
}

/// Returns the settings of the database.
fn builder() -> Builder {
    let mut builder = Database::builder();
    // Without the check, a damaged page would show only when another manager needs it, or as a panic.
    builder
        .set_cache_size(2 << 20)
        .set_check_integrity_on_open(true);
    builder
}

struct SystemDisk;

impl Disk for SystemDisk {
    fn open_database(&self, path: &Path) -> Result<Database, DatabaseError> {
        builder().create_with_backend(RoomyFile::new(open(path)?)?)
    }
}

pub fn system_disk() -> Arc<dyn Disk> {
    Arc::new(SystemDisk)
}

fn open(path: &Path) -> io::Result<File> {
    drop_cached_pages(path)?;
    let mut options = File::options();
    options.read(true).write(true).create(true).open(path)
}

/// Creates the empty log of a new member in its directory.
pub(crate) fn create(directory: &Path, disk: &Arc<dyn Disk>) -> io::Result<()> {
    disk.open_database(&directory.join("log"))
        .map_err(io_error)?;
    // A power cut could otherwise lose the name of the new file.
    File::open(directory)?.sync_all()
}

/// Returns whether the log of a member is missing or empty. The member must not continue with a new one,
/// because it would vote although it has forgotten its votes and entries.
pub(crate) fn is_lost(path: &Path) -> bool {
    match path.metadata() {
        Ok(file) => file.len() == 0,
        Err(error) => error.kind() == io::ErrorKind::NotFound,
    }
}

/// Makes the next reads come from the disk. After a failed sync, Linux keeps pages in its cache that it
/// never writes. New entries would build on these pages, and the next power cut would destroy the log.
fn drop_cached_pages(path: &Path) -> io::Result<()> {
    match File::open(path) {
        Ok(file) => Ok(fadvise(&file, 0, None, Advice::DontNeed)?),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) => Err(error),
    }
}

/// Converts an error of redb. Its kind tells a full disk from a damaged file (`InvalidData`).
pub(crate) fn io_error(error: impl Into<redb::Error>) -> io::Error {
    match error.into() {
        redb::Error::Io(error) => error,
        damage @ (redb::Error::Corrupted(_) | redb::Error::UpgradeRequired(_)) => {
            io::Error::new(io::ErrorKind::InvalidData, damage)
        }
        other => io::Error::other(other),
    }
}
