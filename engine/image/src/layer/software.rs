//! The list of a layer's software, which is kept in the layer's directory and therefore removed with it.

use std::ffi::OsStr;
use std::io::{self, Read, Write};

use super::LayerStore;
use crate::digest::Digest;

pub(super) const FILE: &str = "software.json";

impl LayerStore {
    /// # Errors
    /// Fails if no list is stored. A repair of the layer removes the list.
    pub fn read_software(&self, layer: &Digest) -> io::Result<Vec<u8>> {
        let directory = self.layers.enter(OsStr::new(&layer.hex()))?;
        let mut list = Vec::new();
        directory
            .open_regular(OsStr::new(FILE))?
            .read_to_end(&mut list)?;
        Ok(list)
    }

    /// Does not wait for the disk, so readers must expect an incomplete list.
    ///
    /// # Errors
    /// Fails if the disk cannot be written.
    pub fn write_software(&self, layer: &Digest, list: &[u8]) -> io::Result<()> {
        let directory = self.layers.enter(OsStr::new(&layer.hex()))?;
        directory.remove_tree(OsStr::new(FILE))?;
        directory
            .create_file(OsStr::new(FILE), 0o600)?
            .write_all(list)
    }
}
