//! [`ContentProvider`], where the contents of a cache or of an image layout lie.

use std::sync::Arc;

use shoal_image::layer::LayerPin;
use shoal_image::oci::Descriptor;
use shoal_image::tar::bridge::Source;
use shoal_image::{Digest, ImageStore};
use shoal_proto::error::Failure;
use shoal_registry::Artifact;
use shoal_registry::remote::LayerProgress;

use crate::BuildError;
use crate::session::ClientStore;
use crate::tree::blocking;

#[derive(Debug, Clone)]
pub(crate) enum ContentProvider {
    Registry(Arc<Artifact>),
    Client(ClientStore),
    /// The images of this node, whose layers are unpacked.
    Here,
}

impl ContentProvider {
    /// Reads a manifest or an index.
    ///
    /// # Errors
    /// Fails if the content is missing or damaged.
    pub(crate) async fn manifest(&self, descriptor: &Descriptor) -> Result<Vec<u8>, BuildError> {
        match self {
            Self::Registry(artifact) => Ok(artifact.other_manifest(descriptor).await?),
            Self::Client(_) | Self::Here => self.blob(descriptor).await,
        }
    }

    /// Reads a small content, such as a configuration.
    ///
    /// # Errors
    /// Fails if the content is missing or damaged.
    pub(crate) async fn blob(&self, descriptor: &Descriptor) -> Result<Vec<u8>, BuildError> {
        match self {
            Self::Registry(artifact) => Ok(artifact.blob(descriptor).await?),
            Self::Client(store) => store.read(descriptor).await,
            Self::Here => Err(missing(&descriptor.digest)),
        }
    }

    /// Gets a layer, unless this node has it. `packed` names its archive, and `unpacked` is the digest of the
    /// uncompressed archive.
    ///
    /// # Errors
    /// Fails if the layer is missing or damaged, or the disk cannot be written.
    pub(crate) async fn layer(
        &self,
        images: &ImageStore,
        packed: &Descriptor,
        unpacked: &Digest,
        report: &(dyn Fn(LayerProgress) + Send + Sync),
    ) -> Result<LayerPin, BuildError> {
        if let Some(layer) = images.layers().pin_intact(unpacked) {
            return Ok(layer);
        }
        match self {
            Self::Registry(artifact) => Ok(artifact.layer(packed, unpacked, report).await?),
            Self::Client(store) => {
                let source = Source::new(store.stream(packed).await?);
                let layers = Arc::clone(images.layers());
                let unpacked = *unpacked;
                let add = move || Ok(layers.add(source, Some(unpacked)).map_err(Failure::from)?);
                blocking(add).await
            }
            Self::Here => Err(missing(unpacked)),
        }
    }
}

fn missing(digest: &Digest) -> BuildError {
    Failure::not_found(format!("this node has lost the content {digest}")).into()
}
