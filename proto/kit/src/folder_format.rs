//! The file `format`, which holds one format number for all files of a folder.
//!
//! ## Design notes
//! A program checks the number before it opens any other file of the folder, and raises the number before
//! it writes anything that a reader of the lower number would misread. A refusal therefore changes
//! nothing. With a number in each file, a program would find the newer file after it had changed others.

use std::io;
use std::path::{Path, PathBuf};

use parking_lot::Mutex;
use shoal_proto::error::{Failure, chain};
use shoal_proto::level::{NewerFormat, check_format};

use crate::identity::{IdentityError, write_private};

const NAME: &str = "format";
/// Format of a folder without the file.
const FIRST: u32 = 1;

/// Prevents that a slow writer replaces a higher number.
static RAISING: Mutex<()> = Mutex::new(());

#[derive(Debug, thiserror::Error)]
pub enum FormatError {
    #[error("cannot read the format number in {}", .0.display())]
    Read(PathBuf, #[source] io::Error),
    #[error("cannot open {} after a downgrade; the folder is unchanged", .0.display())]
    Newer(PathBuf, #[source] NewerFormat),
    #[error("cannot store the format number of a folder")]
    Write(#[source] IdentityError),
}

impl From<FormatError> for Failure {
    fn from(error: FormatError) -> Self {
        match error {
            FormatError::Newer(..) => Self::conflict(chain(&error)),
            FormatError::Read(..) | FormatError::Write(_) => Self::internal(&error),
        }
    }
}

/// Returns the number in the file; `None` if the file is missing.
fn stored(folder: &Path) -> Result<Option<u32>, FormatError> {
    let path = folder.join(NAME);
    let text = std::fs::read_to_string(&path);
    match text.and_then(|text| text.trim().parse().map_err(io::Error::other)) {
        Ok(format) => Ok(Some(format)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(FormatError::Read(path, error)),
    }
}

/// Returns the format of a folder, which need not exist.
pub fn read(folder: &Path) -> Result<u32, FormatError> {
    Ok(stored(folder)?.unwrap_or(FIRST))
}

/// Fails if the folder has a newer format than `known`.
pub fn check(folder: &Path, known: u32) -> Result<(), FormatError> {
    check_format(read(folder)?, known).map_err(|newer| FormatError::Newer(folder.to_owned(), newer))
}

/// Stores the format of an existing folder durably, unless the folder has a higher one.
pub fn raise(folder: &Path, format: u32) -> Result<(), FormatError> {
    let _alone = RAISING.lock();
    if stored(folder)? >= Some(format) {
        return Ok(());
    }

    match write_private(&folder.join(NAME), format!("{format}\n").as_bytes()) {
        // A missing file has the same meaning, and a daemon has to start on a full disk.
        Err(_) if format == FIRST => Ok(()),
        written => written.map_err(FormatError::Write),
    }
}

/// Prepares an existing folder for a program that writes `format` and reads no newer one.
pub fn open(folder: &Path, format: u32) -> Result<(), FormatError> {
    check(folder, format)?;
    raise(folder, format)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_format_only_rises_and_older_readers_are_refused() {
        let folder = tempfile::tempdir().unwrap();
        let folder = folder.path();
        assert_eq!(read(folder).unwrap(), FIRST);
        open(folder, 3).unwrap();
        raise(folder, 2).unwrap();

        let refusal = chain(&open(folder, 2).unwrap_err());
        assert!(refusal.contains("in format 3"), "{refusal}");
        assert_eq!(std::fs::read(folder.join(NAME)).unwrap(), b"3\n");
    }

    #[test]
    fn a_damaged_number_is_not_taken_for_the_first_format() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join(NAME), "").unwrap();
        assert!(matches!(open(folder.path(), 1), Err(FormatError::Read(..))));
    }
}
