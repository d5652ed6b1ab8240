//! Loads the packed layers of images again that this node does not keep.

use std::sync::Arc;

use futures::future::join_all;
use shoal_image::content::ContentPin;
use shoal_image::oci::Descriptor;
use shoal_image::oci::platform::Platform;
use shoal_proto::error::Failure;

use crate::credentials::Credentials;
use crate::operation::Operation;
use crate::receive::fetch;
use crate::registry::Shared;

/// A packed layer that is on the disk for as long as this value exists.
#[derive(Debug)]
pub struct Restored(Option<ContentPin>);

impl Drop for Restored {
    fn drop(&mut self) {
        if let Some(layer) = self.0.take() {
            layer.discard();
        }
    }
}

/// Loads the missing packed layers of images for `docker save`. If no registry sends a layer, the
/// archive gets the image with unpacked layers.
pub(crate) async fn restore_images(
    shared: &Arc<Shared>,
    names: &[String],
    platform: Option<&Platform>,
    credentials: &Credentials,
) -> Vec<Restored> {
    let layers = shared.images.dropped(names, platform);
    let loaded = layers
        .iter()
        .map(|layer| restore(shared, layer, credentials, None));
    let loaded = join_all(loaded).await.into_iter();
    loaded
        .filter_map(|restored| {
            restored
                .inspect_err(|failure| tracing::warn!(%failure, "saving unpacked layers"))
                .ok()
        })
        .collect()
}

/// Loads a packed layer from a registry that has it. Credentials without an address belong to the
/// registry `owner`.
pub(crate) async fn restore(
    shared: &Arc<Shared>,
    layer: &Descriptor,
    credentials: &Credentials,
    owner: Option<&str>,
) -> Result<Restored, Failure> {
    let digest = layer.digest;
    let mut failure = Failure::not_found(format!("no registry has the layer {digest}"));
    for source in shared.images.sources_of(&digest) {
        let domain = source.domain();
        let credentials = if credentials.serveraddress.is_empty() && owner != Some(domain) {
            Credentials::default()
        } else {
            credentials.clone()
        };
        let operation =
            Operation::new(Arc::clone(shared), domain, source.path(), credentials, true).await;
        match operation {
            Ok(operation) => match load(&operation, layer).await {
                Ok(restored) => return Ok(restored),
                Err(error) => failure = operation.explain(error),
            },
            Err(error) => failure = error,
        }
    }
    let message = format!(
        "cannot load the packed layer {} again: {}",
        digest.short(),
        failure.message
    );
    Err(Failure { message, ..failure })
}

async fn load(operation: &Operation, layer: &Descriptor) -> Result<Restored, Failure> {
    let _permit = operation.downloads.permits.acquire().await;
    let content = operation.shared.images.content();
    if let Some(pin) = content.pin(&layer.digest) {
        return Ok(Restored(Some(pin)));
    }
    let attempts = operation.downloads.attempts;
    let loaded = fetch(operation.from(0), layer.clone(), attempts, content).await;
    Ok(Restored(Some(loaded?)))
}
