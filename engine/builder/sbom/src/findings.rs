//! [`Findings`], the software that the files of one layer name.

use std::collections::BTreeMap;
use std::io::{self, Read, Seek};

use serde::{Deserialize, Serialize};

use crate::Format;
use crate::limits::{Budget, FINDINGS_BYTES, reason};
use crate::read::{self, FileInventory};

/// The findings of a layer do not depend on other layers, so they can be stored with it. Paths are relative to the root.
#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Findings {
    pub(crate) files: BTreeMap<String, FileInventory>,
    /// Whether a limit has ended the reading.
    pub(crate) is_truncated: bool,
    #[serde(skip)]
    memory_bytes: usize,
    #[serde(skip)]
    budget: Budget,
}

impl Findings {
    /// Raise this number whenever a reader finds something else, so that stored findings are made again.
    pub const VERSION: u32 = 2;

    /// Adds the software that a file names, or the reason why the file is unreadable.
    ///
    /// # Errors
    /// Fails only with errors of the operating system.
    pub fn read(&mut self, path: &str, format: Format, file: impl Read + Seek) -> io::Result<()> {
        if self.is_truncated {
            return Ok(());
        }

        match read::read(path, format, file, &mut self.budget) {
            Ok(found) => self.insert(path.to_owned(), found),
            Err(error) => self.leave_out(path, &reason(error)?),
        }
        self.is_truncated |= self.budget.is_spent();
        Ok(())
    }

    /// Notes that a file or folder was not read.
    pub fn leave_out(&mut self, path: &str, reason: &str) {
        let found = FileInventory {
            unreadable: vec![format!("{path}: {reason}")],
            ..FileInventory::default()
        };
        self.insert(path.to_owned(), found);
    }

    /// Notes the owners of the files that were read. Call this last, for each file whose format
    /// [names owners](Format::names_owners).
    ///
    /// A package manager writes files and their list into the same layer. So a file that a later layer replaces has
    /// no owner, and neither has one whose list is unreadable.
    ///
    /// # Errors
    /// Fails only with errors of the operating system.
    pub fn read_owners(&mut self, path: &str, format: Format, file: impl Read) -> io::Result<()> {
        if self.budget.is_spent() {
            return Ok(());
        }
        let text = match self.budget.read_text(file) {
            Ok(text) => text,
            Err(error) => return reason(error).map(drop),
        };

        read::owners(path, format, &text, |owner, file| {
            // Packages name `/bin` and `/lib` even where these are links into `/usr`.
            let found = match self.files.get_mut(file) {
                None if !file.starts_with("usr/") => self.files.get_mut(&format!("usr/{file}")),
                found => found,
            };
            if let Some(found) = found {
                found.owner = Some(owner.to_owned());
            }
        });
        Ok(())
    }

    pub(crate) fn insert(&mut self, path: String, found: FileInventory) {
        if found == FileInventory::default() {
            return;
        }

        let memory_bytes = self.memory_bytes + path.len() + found.memory_bytes();
        if memory_bytes > FINDINGS_BYTES {
            self.is_truncated = true;
            return;
        }
        self.memory_bytes = memory_bytes;
        self.files.insert(path, found);
    }
}
