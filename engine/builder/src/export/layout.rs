//! Exports of images into a folder of the client (`tar=false`). The client adds the index of the folder.

use std::sync::Arc;

use bytes::Bytes;
use futures::{StreamExt, stream};
use shoal_image::store::packed::PackedImage;

use crate::session::{ClientStore, Session};
use crate::{BuildError, Services};

/// Name under which clients offer the folder.
const STORE: &str = "export";

/// Sends all parts of an image. The manifests come last, so that a folder with a manifest has its layers, too.
pub(super) async fn send(
    services: &Services,
    session: &Arc<Session>,
    image: &PackedImage,
) -> Result<(), BuildError> {
    let store = ClientStore::new(session, STORE);
    for blob in &image.blobs {
        let (_, content) = services.images.packed_bytes(&blob.descriptor.digest)?;
        store.write(&blob.descriptor, content).await?;
    }
    for (descriptor, bytes) in &image.manifests {
        let content = stream::iter([Ok(Bytes::copy_from_slice(bytes))]);
        store.write(descriptor, content.boxed()).await?;
    }
    Ok(())
}
