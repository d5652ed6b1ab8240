//! Lines in a bounded number of files: `NAME.log` has the newest ones, then come `NAME.log.1` and so on.

use std::fs::{DirBuilder, File, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, FileExt as _, OpenOptionsExt as _};
use std::path::PathBuf;

pub(super) const FILE_COUNT: usize = 8;

#[derive(Debug)]
pub(super) struct Files {
    pub(super) folder: PathBuf,
    pub(super) name: &'static str,
    pub(super) file_limit_bytes: u64,
}

impl Files {
    /// Appends whole lines, which must fit into one file. Appends nothing if it fails.
    pub(super) fn append(&self, lines: &[u8]) -> io::Result<()> {
        let mut file = self.open_newest()?;
        if file.metadata()?.len() + lines.len() as u64 >= self.file_limit_bytes {
            self.rotate()?;
            file = self.open_newest()?;
        }

        // A crash may have cut the last line short, which must not spoil the next one.
        let length = file.metadata()?.len();
        let mut last = *b"\n";
        if length > 0 {
            file.read_exact_at(&mut last, length - 1)?;
        }
        if last != *b"\n" {
            file.write_all(b"\n")?;
        }

        // A full disk may take some of the lines, which the next attempt would repeat.
        file.write_all(lines).or_else(|error| {
            file.set_len(length)?;
            Err(error)
        })
    }

    /// Opens the files, the newest one first. Later lines and rotations do not change their contents.
    pub(super) fn snapshot(&self) -> io::Result<Vec<io::Take<File>>> {
        let mut files = Vec::new();
        for age in 0..FILE_COUNT {
            if let Some(file) = if_present(File::open(self.path(age)))? {
                let length = file.metadata()?.len().min(self.file_limit_bytes);
                files.push(io::Read::take(file, length));
            }
        }
        Ok(files)
    }

    fn path(&self, age: usize) -> PathBuf {
        self.folder.join(match age {
            0 => format!("{}.log", self.name),
            _ => format!("{}.log.{age}", self.name),
        })
    }

    fn open_newest(&self) -> io::Result<File> {
        let mut folder = DirBuilder::new();
        folder.recursive(true).mode(0o700).create(&self.folder)?;

        let mut options = OpenOptions::new();
        options.read(true).append(true).create(true).mode(0o600);
        options.open(self.path(0))
    }

    fn rotate(&self) -> io::Result<()> {
        for age in (1..FILE_COUNT).rev() {
            if_present(std::fs::rename(self.path(age - 1), self.path(age)))?;
        }
        Ok(())
    }
}

fn if_present<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}
