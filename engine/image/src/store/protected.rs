//! Remembers the images that prunes leave after a start, because a prune may come before any manager answers.

use std::ffi::OsStr;
use std::io;
use std::path::Path;
use std::sync::Arc;

use shoal_engine_sys::fs::{Directory, replace_file};
use shoal_kit::blocking;
use shoal_proto::error::{Failure, chain};

use super::ImageStore;
use crate::failure::failed;

const FILE: &str = "protected.json";

/// Returns the stored names. A damaged file must not keep the daemon from starting.
pub(super) fn read(root: &Directory) -> Vec<String> {
    match read_file(root) {
        Ok(names) => names,
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(error) => {
            let error = chain(&error);
            tracing::warn!(error, "cannot read which images the cluster needs");
            Vec::new()
        }
    }
}

fn read_file(root: &Directory) -> io::Result<Vec<String>> {
    let file = root.open_file(Path::new(FILE))?;
    serde_json::from_reader(io::BufReader::new(file)).map_err(io::Error::other)
}

fn write_file(root: &Directory, names: &[String]) -> io::Result<()> {
    let json = serde_json::to_vec(names).map_err(io::Error::other)?;
    replace_file(root, OsStr::new(FILE), &json, 0o600)
}

impl ImageStore {
    /// Stores the names of the images that prunes leave from the next start until [`Self::protect`] is called.
    ///
    /// # Errors
    /// Fails if the disk cannot be written.
    pub async fn protect_after_start(&self, names: Vec<String>) -> Result<(), Failure> {
        let inner = Arc::clone(self.inner());
        blocking::try_run(move || {
            write_file(inner.layers.root(), &names)
                .map_err(|error| failed("cannot store which images the cluster needs", &error))
        })
        .await
    }
}
