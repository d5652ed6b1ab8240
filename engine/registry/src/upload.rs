//! Uploads a configuration or a layer.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use futures::StreamExt;
use reqwest::{Body, Url};
use shoal_image::Digest;
use shoal_image::reference::Reference;
use shoal_image::store::packed::PackedBlob;
use tokio::time::Instant;

use crate::client::{Repository, Upload, pause_after};
use crate::credentials::Credentials;
use crate::error::RegistryError;
use crate::progress::Bar;
use crate::registry::Shared;
use crate::restore::restore;

/// Time after which an upload without progress is given up.
const STALLED: Duration = Duration::from_secs(60);

/// Returns the time that a registry may take to store a blob after it has received it.
fn storing(size: u64) -> Duration {
    STALLED + Duration::from_secs(size >> 22)
}

/// Time between two looks at the progress of an upload.
const LOOK: Duration = Duration::from_millis(100);

/// A configuration or a layer to upload.
pub(crate) struct BlobUpload<'a> {
    pub(crate) shared: &'a Arc<Shared>,
    pub(crate) repository: &'a Repository,
    pub(crate) tag: &'a Reference,
    pub(crate) credentials: &'a Credentials,
    pub(crate) blob: &'a PackedBlob,
    pub(crate) bar: Bar,
}

impl BlobUpload<'_> {
    fn status(&self, status: &str) {
        if !self.blob.short.is_empty() {
            self.bar.status(status);
        }
    }

    /// Uploads the blob, unless the registry has it or can take it from another repository.
    pub(crate) async fn run(mut self, attempts: usize) -> Result<(), RegistryError> {
        let digest = self.blob.descriptor.digest;
        if self.repository.has_blob(&digest).await? {
            self.status("Layer already exists");
            return Ok(());
        }

        let others = self
            .shared
            .images
            .repositories_with(self.tag.domain(), &digest);
        let mut mount = others.into_iter().find(|other| other != self.tag.path());
        let mut failures = 0;
        loop {
            let error = match self.attempt(&digest, mount.as_deref()).await {
                Ok(()) => return Ok(()),
                Err(error) => error,
            };
            // The user may have no right to read the other repository.
            if mount.take().is_some() && error.status().is_some() {
                continue;
            }
            failures += 1;
            if failures >= attempts || !error.is_temporary() {
                return Err(error);
            }
            tracing::info!(%digest, %error, "repeating an upload");
            tokio::time::sleep(pause_after(&error, failures)).await;
        }
    }

    async fn attempt(&mut self, digest: &Digest, mount: Option<&str>) -> Result<(), RegistryError> {
        match self.repository.begin_upload(digest, mount).await? {
            Upload::Mounted => {
                self.status(&format!("Mounted from {}", mount.unwrap_or_default()));
                Ok(())
            }
            Upload::At(place) => {
                self.upload(&place, digest).await?;
                self.status("Pushed");
                Ok(())
            }
        }
    }

    async fn upload(&mut self, place: &Url, digest: &Digest) -> Result<(), RegistryError> {
        let images = &self.shared.images;
        let _restored = if images.has(digest) {
            None
        } else {
            let owner = Some(self.tag.domain());
            let layer = &self.blob.descriptor;
            let restored = restore(self.shared, layer, self.credentials, owner).await;
            Some(restored.map_err(RegistryError::Lost)?)
        };
        let sent = Arc::new(AtomicU64::new(0));
        let size = images.packed_size(digest)?;
        let body = || {
            sent.store(0, Ordering::Relaxed);
            let sent = Arc::clone(&sent);
            let (_, bytes) = images.packed_bytes(digest)?;
            Ok(Body::wrap_stream(bytes.inspect(move |chunk| {
                let length = chunk.as_ref().map_or(0, bytes::Bytes::len);
                sent.fetch_add(length as u64, Ordering::Relaxed);
            })))
        };
        let host = self.repository.endpoint().host();
        let is_shown = !self.blob.short.is_empty();
        let bar = &mut self.bar;
        let upload = self.repository.upload(place, digest, size, &body);
        watched(upload, &sent, size, &host, |current| {
            if is_shown {
                bar.show("Pushing", current, size);
            }
        })
        .await
    }
}

/// Waits for an upload of `size` bytes to `host`, and gives it up if it makes no progress. `sent` is the
/// number of bytes that have left this node, which `report` gets regularly.
pub(crate) async fn watched(
    upload: impl Future<Output = Result<(), RegistryError>>,
    sent: &AtomicU64,
    size: u64,
    host: &str,
    mut report: impl FnMut(u64),
) -> Result<(), RegistryError> {
    tokio::pin!(upload);
    let mut before = 0;
    let mut moved = Instant::now();
    loop {
        tokio::select! {
            result = &mut upload => return result,
            () = tokio::time::sleep(LOOK) => {}
        }
        let current = sent.load(Ordering::Relaxed);
        if current != before {
            before = current;
            moved = Instant::now();
        }
        let time_limit = if current >= size {
            storing(size)
        } else {
            STALLED
        };
        if moved.elapsed() > time_limit {
            return Err(RegistryError::Silent(host.to_owned()));
        }
        report(current);
    }
}
