//! Images that builds use as a base. The node gets their layers, but does not list the images.

use std::sync::Arc;

use futures::future::try_join_all;
use shoal_image::Digest;
use shoal_image::layer::LayerPin;
use shoal_image::oci::Descriptor;
use shoal_image::oci::platform::Platform;
use shoal_image::reference::Reference;
use shoal_proto::error::Failure;

use crate::credentials::Credentials;
use crate::find::{New, Resolution, find};
use crate::layers::{Sources, Stage};
use crate::operation::Operation;
use crate::registry::Shared;

/// An image to find.
#[derive(Debug, Clone, Default)]
pub struct FindRequest {
    /// Name of the image. Without a tag or digest, `latest` is meant.
    pub name: String,
    /// Missing fields are those of this host.
    pub platform: Platform,
    pub credentials: Credentials,
}

/// Where an image is.
#[derive(Debug)]
pub enum Located {
    /// This node has the image that the registry has under this name.
    Current,
    Remote(Arc<RemoteImage>),
}

/// An image that a registry has.
pub struct RemoteImage {
    operation: Operation,
    new: New,
}

impl std::fmt::Debug for RemoteImage {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RemoteImage")
            .field("digest", &self.new.target.digest)
            .finish_non_exhaustive()
    }
}

/// Progress of one layer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct LayerProgress {
    /// Digest of the packed layer.
    pub layer: Digest,
    pub current: u64,
    pub total: u64,
    pub is_unpacking: bool,
    pub is_done: bool,
}

pub(crate) async fn locate(shared: Arc<Shared>, request: FindRequest) -> Result<Located, Failure> {
    let reference = Reference::parse(&request.name)
        .map_err(|error| Failure::invalid(format!("{:?}: {error}", request.name)))?;
    let (domain, path) = (reference.domain(), reference.path());
    let operation = Operation::new(shared, domain, path, request.credentials, true).await?;
    let platform = request.platform.or_host();
    Ok(match find(&operation, &reference, &platform).await? {
        Resolution::Current(_) => Located::Current,
        // A build asks about an image of this node only with `--pull`, which promises the newest
        // one.
        Resolution::Own(failure) => return Err(failure),
        Resolution::New(new) => Located::Remote(Arc::new(RemoteImage {
            operation,
            new: *new,
        })),
    })
}

impl RemoteImage {
    /// Returns the digest of the manifest or index that the registry has for the name.
    pub fn digest(&self) -> Digest {
        self.new.target.digest
    }

    /// Returns the configuration of the image for the wanted platform.
    pub fn config(&self) -> &[u8] {
        &self.new.config
    }

    /// Returns the digests of the unpacked layers, starting with the lowest.
    pub fn layers(&self) -> Vec<Digest> {
        self.new.layers.iter().map(|(_, layer)| *layer).collect()
    }

    /// Downloads and unpacks the layers that this node does not have.
    ///
    /// # Errors
    /// Fails if no server sends a layer, its content is wrong, or the disk cannot be written.
    pub async fn fetch(
        &self,
        report: &(dyn Fn(LayerProgress) + Send + Sync),
    ) -> Result<Vec<LayerPin>, Failure> {
        let fetched = self.new.layers.iter().map(|(descriptor, unpacked)| {
            let sources = &self.new.sources;
            fetch_layer(&self.operation, sources, descriptor, unpacked, report)
        });
        try_join_all(fetched).await
    }
}

/// Downloads and unpacks a layer, unless this node has it.
///
/// # Errors
/// Fails if no server sends the layer, its content is wrong, or the disk cannot be written.
pub(crate) async fn fetch_layer(
    operation: &Operation,
    sources: &Sources,
    descriptor: &Descriptor,
    unpacked: &Digest,
    report: &(dyn Fn(LayerProgress) + Send + Sync),
) -> Result<LayerPin, Failure> {
    let shared = &operation.shared;
    if let Some(pin) = shared.images.layers().pin_intact(unpacked) {
        return Ok(pin);
    }
    let mut progress = LayerProgress {
        layer: descriptor.digest,
        current: 0,
        total: descriptor.size,
        is_unpacking: false,
        is_done: false,
    };
    let on_stage = |stage: &Stage| {
        match stage {
            Stage::Downloading { current, .. } => progress.current = *current,
            Stage::Extracting => {
                progress.current = progress.total;
                // Displays show the end of a step only after that of all its parts.
                if !progress.is_unpacking {
                    report(LayerProgress {
                        is_done: true,
                        ..progress
                    });
                }
                progress.is_unpacking = true;
            }
            Stage::Done => progress.is_done = true,
            Stage::Waiting | Stage::Verifying | Stage::Failed(_) => {}
        }
        report(progress);
    };
    let transfer = &operation.downloads;
    let layer = shared
        .layers
        .fetch(sources, descriptor, unpacked, transfer, on_stage)
        .await?;
    let gone = || Failure::unavailable("a layer was removed while the build loaded it");
    layer.take().0.ok_or_else(gone)
}
