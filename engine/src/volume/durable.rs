//! The steps by which copies change on disk. Each one is atomic, and durable when it returns.

use std::ffi::OsStr;
use std::io;

use serde::Serialize;
use shoal_engine_sys::fs::{self, Directory};

#[cfg(test)]
use super::copies::tests::survive;
use super::{CLOSED, Inner, RECORD, Record};

pub(super) fn write(folder: &Directory, name: &str, value: &impl Serialize) -> io::Result<()> {
    #[cfg(test)]
    survive()?;
    fs::replace_file(folder, OsStr::new(name), &serde_json::to_vec(value)?, 0o600)
}

pub(super) fn sync(folder: &Directory) -> io::Result<()> {
    #[cfg(test)]
    survive()?;
    Ok(rustix::fs::fsync(folder)?)
}

impl Inner {
    /// Follows a link, which an administrator may have put in the folder's place.
    pub(super) fn open_folder(&self, folder: &str) -> io::Result<Directory> {
        Directory::open(&self.options.root.join(folder))
    }

    pub(super) fn write_record(&self, folder: &str, record: &Record) -> io::Result<()> {
        write(&self.open_folder(folder)?, RECORD, record)
    }

    pub(super) fn set_closed(&self, folder: &str, is_closed: bool) -> io::Result<()> {
        #[cfg(test)]
        survive()?;
        let folder = self.open_folder(folder)?;
        let name = OsStr::new(CLOSED);
        match (folder.stat(name)?, is_closed) {
            (None, true) => drop(folder.create_file(name, 0o600)?),
            (Some(_), false) => folder.remove_file(name)?,
            _ => {}
        }
        sync(&folder)
    }

    pub(super) fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let rename = |from: &str, to: &str| {
            #[cfg(test)]
            survive()?;
            self.root
                .rename(OsStr::new(from), &self.root, OsStr::new(to))
        };
        rename(from, to)?;
        // After an error, the caller keeps the old name in memory.
        sync(&self.root).or_else(|error| rename(to, from).and(Err(error)))
    }
}
