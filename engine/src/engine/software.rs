//! The software in the images of this node.

use std::sync::Arc;

use shoal_build::software::Scanner;
use shoal_image::layer::{LayerError, LayerPin};
use shoal_proto::error::Failure;
use shoal_sbom::{DocumentInfo, Inventory, Software};

use super::Engine;

impl Engine {
    /// Lists the software in the image with this name, digest or id.
    ///
    /// # Errors
    /// Fails if this node does not have the image, or a layer is damaged.
    pub async fn software(&self, image: &str) -> Result<Arc<Software>, Failure> {
        self.software_of_layers(self.pin_layers(image)?).await
    }

    /// Lists the software in some layers, which start with the lowest.
    ///
    /// # Errors
    /// Fails if a layer is damaged.
    pub async fn software_of_layers(
        &self,
        layers: Vec<LayerPin>,
    ) -> Result<Arc<Software>, Failure> {
        let tree = layers.into_iter().map(Arc::new).collect();
        let list = |inventory: Inventory| Arc::new(inventory.software());
        self.scanner().scan(tree, list).await
    }

    /// Returns the SPDX document about an image.
    ///
    /// # Errors
    /// Fails as [`Self::software`] does.
    pub async fn software_document(&self, image: &str) -> Result<serde_json::Value, Failure> {
        let tree = self.pin_layers(image)?.into_iter().map(Arc::new).collect();
        let name = image.to_owned();
        let created = self.inner.now();
        let tool = concat!("shoal-", env!("CARGO_PKG_VERSION"));
        let describe = move |inventory: Inventory| {
            inventory.document(&DocumentInfo {
                name: &name,
                created,
                tool,
            })
        };
        self.scanner().scan(tree, describe).await
    }

    fn scanner(&self) -> &Scanner {
        &self.builder().services().scanner
    }

    fn pin_layers(&self, image: &str) -> Result<Vec<LayerPin>, Failure> {
        let record = self.images().resolve(image)?;
        let store = self.images().layers();
        let pins = record
            .layers
            .iter()
            .map(|layer| store.pin(layer).ok_or(LayerError::Missing(*layer)));
        Ok(pins.collect::<Result<_, _>>()?)
    }
}
