//! [`Scanner`], which lists the software in the results of builds and in images.
//!
//! ## Design notes
//! Each layer is read once, and its findings are stored with it. They do not say which files the layer deletes or
//! replaces, because that would take all its names. Instead, each finding is looked up in the image's layers.

use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shoal_engine_sys::fs::Directory;
use shoal_image::Digest;
use shoal_image::layer::LayerStore;
use shoal_image::snapshot::Origins;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_sbom::{Findings, Inventory};
use tokio::sync::Semaphore;

use crate::Tree;

mod walk;

/// Number of scans that hold a thread and an inventory at the same time.
const SCANS: usize = 4;

#[derive(Debug, Clone)]
pub struct Scanner {
    layers: Arc<LayerStore>,
    scans: Arc<Semaphore>,
    /// Held while files are read, so that no layer is read twice and only one scan unpacks archives.
    reading: Arc<Mutex<()>>,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    version: u32,
    findings: Findings,
}

impl Scanner {
    pub(crate) fn new(layers: Arc<LayerStore>) -> Self {
        Self {
            layers,
            scans: Arc::new(Semaphore::new(SCANS)),
            reading: Arc::default(),
        }
    }

    /// Lists the software in a tree, and converts the list on the same blocking thread. A scan that has begun goes on
    /// without its caller, so the next call finds the layers read.
    ///
    /// # Errors
    /// Fails if a layer is damaged, or the disk cannot be read.
    pub async fn scan<T: Send + 'static>(
        &self,
        tree: Tree,
        convert: impl FnOnce(Inventory) -> T + Send + 'static,
    ) -> Result<T, Failure> {
        let permit = Arc::clone(&self.scans).acquire_owned().await;
        let scanner = self.clone();
        let scan = tokio::task::spawn_blocking(move || {
            let _permit = permit;
            scanner.inventory(&tree).map(convert)
        });
        scan.await.map_err(|error| Failure::internal(&error))?
    }

    fn inventory(&self, tree: &Tree) -> Result<Inventory, Failure> {
        match tree {
            Tree::Layers(pins) => {
                let layers: Vec<_> = pins.iter().map(|pin| pin.record().digest).collect();
                self.merge(&layers)
            }
            Tree::Folder(folder) => {
                let _turn = self.reading.lock();
                let root = Directory::open(&folder.path).map_err(failed)?;
                Ok(walk::read(&root).map_err(failed)?.into())
            }
        }
    }

    fn merge(&self, layers: &[Digest]) -> Result<Inventory, Failure> {
        if let Some(layer) = layers.iter().find(|layer| !self.layers.is_intact(layer)) {
            return Err(Failure::conflict(format!(
                "the layer {layer} is damaged: pull or load the image again"
            )));
        }

        let mut origins = Origins::open(&self.layers, layers)?;
        let mut inventory = Inventory::default();
        for layer in layers {
            // A name that was not UTF-8 cannot be looked up. A deleted package is the smaller harm than a missed one.
            let is_visible = |path: &str| {
                Ok(path.contains(char::REPLACEMENT_CHARACTER)
                    || origins.is_from(Path::new(path), layer)?)
            };
            inventory
                .add(self.findings(layer)?, is_visible)
                .map_err(failed)?;
        }
        Ok(inventory)
    }

    fn findings(&self, layer: &Digest) -> Result<Findings, Failure> {
        if let Some(findings) = self.stored(layer) {
            return Ok(findings);
        }
        let _turn = self.reading.lock();
        if let Some(findings) = self.stored(layer) {
            return Ok(findings);
        }

        let stored = Stored {
            version: Findings::VERSION,
            findings: walk::read(&self.layers.open_files(layer)?).map_err(failed)?,
        };
        let json = serde_json::to_vec(&stored).map_err(|error| Failure::internal(&error))?;
        if let Err(error) = self.layers.write_software(layer, &json) {
            tracing::warn!(%layer, %error, "cannot store the list of the layer's software");
        }
        Ok(stored.findings)
    }

    /// Returns `None` if the findings are missing, incomplete or of another version.
    fn stored(&self, layer: &Digest) -> Option<Findings> {
        let json = self.layers.read_software(layer).ok()?;
        let stored: Stored = serde_json::from_slice(&json).ok()?;
        (stored.version == Findings::VERSION).then_some(stored.findings)
    }
}

fn failed(error: io::Error) -> Failure {
    Failure::new(
        ErrorKind::Internal,
        format!("cannot list the software: {error}"),
    )
}

#[cfg(test)]
mod tests;
