//! Makes a server prove that it has the layers which only sent images have on this node.
//!
//! A pull skips the layers that the node has. A deployer could use this to read a layer of another stack, with a
//! registry of its own and a manifest that names the layer's digest.

use shoal_image::digest::Hasher;
use shoal_image::oci::Descriptor;
use shoal_image::reference::Reference;
use shoal_image::store::sent;
use shoal_image::{Digest, ImageStore};
use shoal_proto::error::Failure;
use tokio::time::timeout;

use crate::client::{READ_TIMEOUT, Repository};
use crate::error::RegistryError;

/// Fails unless the server sends each such layer of an image. `layers` are the packed and the unpacked forms.
pub(crate) async fn demand(
    images: &ImageStore,
    repository: &Repository,
    reference: &Reference,
    layers: &[(Descriptor, Digest)],
) -> Result<(), RegistryError> {
    // Only nodes have such a name, and the manager that received the image has checked its layers.
    if sent::is_sent(reference) {
        return Ok(());
    }

    let private = images.sent_only_layers();
    for (packed, unpacked) in layers {
        if private.contains(unpacked) {
            read_and_discard(repository, packed).await?;
        }
    }
    Ok(())
}

async fn read_and_discard(
    repository: &Repository,
    layer: &Descriptor,
) -> Result<(), RegistryError> {
    let host = repository.endpoint().host();
    let (mut response, _) = repository.blob(&layer.digest, 0, layer.size).await?;

    let mut hasher = Hasher::new();
    let mut received_bytes = 0;
    while received_bytes < layer.size {
        let chunk = timeout(READ_TIMEOUT, response.chunk())
            .await
            .map_err(|_| RegistryError::Silent(host.clone()))?
            .map_err(|error| RegistryError::unreachable(&host, error))?;
        let Some(chunk) = chunk else {
            break;
        };
        hasher.update(&chunk);
        received_bytes += chunk.len() as u64;
    }

    if hasher.finish() != layer.digest {
        let text = format!("verification failed for digest {}", layer.digest);
        return Err(Failure::invalid(text).into());
    }
    Ok(())
}
