//! Contents of registries that are no images, such as caches of builds.

use std::sync::Arc;

use shoal_image::Digest;
use shoal_image::layer::LayerPin;
use shoal_image::oci::Descriptor;
use shoal_image::reference::Reference;
use shoal_image::store::packed::PackedBlob;
use shoal_proto::error::Failure;

use crate::client::Manifest;
use crate::credentials::Credentials;
use crate::error::RegistryError;
use crate::find::refusal;
use crate::layers::Sources;
use crate::operation::Operation;
use crate::progress::{Bar, Reporter};
use crate::registry::Shared;
use crate::remote::{LayerProgress, fetch_layer};
use crate::upload::BlobUpload;

/// A manifest or an index of a registry, and the contents of its repository.
pub struct Artifact {
    operation: Operation,
    sources: Sources,
    manifest: Manifest,
}

impl std::fmt::Debug for Artifact {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Artifact")
            .field("digest", &self.manifest.digest)
            .finish_non_exhaustive()
    }
}

pub(crate) async fn find(
    shared: Arc<Shared>,
    name: &Reference,
    credentials: Credentials,
    is_insecure: bool,
) -> Result<Artifact, Failure> {
    let operation = Operation::new_insecure(shared, name, credentials, true, is_insecure).await?;
    let wanted = name.digest().map(Digest::to_string);
    let wanted = wanted.as_deref().or(name.tag()).unwrap_or("latest");
    let mut last = None;
    for (position, repository) in Vec::from_iter(
        operation
            .resolvers(name)
            .map(|(at, one)| (at, Arc::clone(one))),
    ) {
        match repository.manifest(wanted, name.digest()).await {
            Ok(manifest) => {
                return Ok(Artifact {
                    sources: operation.from(position),
                    manifest,
                    operation,
                });
            }
            Err(error) => last = Some(error),
        }
    }
    Err(operation.explain(refusal(name, last)))
}

impl Artifact {
    /// Returns the media type that the registry has announced, and the bytes of the manifest or index.
    pub fn manifest(&self) -> (&str, &[u8]) {
        (&self.manifest.media_type, &self.manifest.bytes)
    }

    /// Downloads another manifest of the repository.
    ///
    /// # Errors
    /// Fails if the registry does not send it, or sends other bytes than expected.
    pub async fn other_manifest(&self, descriptor: &Descriptor) -> Result<Vec<u8>, Failure> {
        let repository = self.sources.first();
        let repository = repository.ok_or_else(|| Failure::not_found("no registry to ask"))?;
        let digest = &descriptor.digest;
        let manifest = repository.manifest(&digest.to_string(), Some(digest)).await;
        Ok(manifest.map_err(RegistryError::into_failure)?.bytes)
    }

    /// Downloads a small content, such as a configuration.
    ///
    /// # Errors
    /// Fails if the registry does not send it, or sends other bytes than expected.
    pub async fn blob(&self, descriptor: &Descriptor) -> Result<Vec<u8>, Failure> {
        let repository = self.sources.first();
        let repository = repository.ok_or_else(|| Failure::not_found("no registry to ask"))?;
        let blob = repository.small_blob(descriptor).await;
        blob.map_err(RegistryError::into_failure)
    }

    /// Downloads and unpacks a layer, unless this node has it. `unpacked` is the digest of its uncompressed
    /// archive.
    ///
    /// # Errors
    /// Fails if the registry does not send the layer, its content is wrong, or the disk cannot be written.
    pub async fn layer(
        &self,
        descriptor: &Descriptor,
        unpacked: &Digest,
        report: &(dyn Fn(LayerProgress) + Send + Sync),
    ) -> Result<LayerPin, Failure> {
        fetch_layer(&self.operation, &self.sources, descriptor, unpacked, report).await
    }
}

/// A repository that receives contents.
pub struct ArtifactUpload {
    operation: Operation,
    name: Reference,
    credentials: Credentials,
}

impl std::fmt::Debug for ArtifactUpload {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ArtifactUpload")
            .field("name", &self.name)
            .finish_non_exhaustive()
    }
}

pub(crate) async fn upload(
    shared: Arc<Shared>,
    name: Reference,
    credentials: Credentials,
    is_insecure: bool,
) -> Result<ArtifactUpload, Failure> {
    let login = credentials.clone();
    Ok(ArtifactUpload {
        operation: Operation::new_insecure(shared, &name, login, false, is_insecure).await?,
        name,
        credentials,
    })
}

impl ArtifactUpload {
    /// Returns whether the repository has a content.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached.
    pub async fn has(&self, digest: &Digest) -> Result<bool, Failure> {
        let found = self.operation.repository()?.has_blob(digest).await;
        found.map_err(|error| self.operation.explain(error.into_failure()))
    }

    /// Uploads a content of this node's image store, unless the repository has it.
    ///
    /// # Errors
    /// Fails if this node does not have the content, or the registry refuses it.
    pub async fn blob(&self, descriptor: &Descriptor) -> Result<(), Failure> {
        let transfer = &self.operation.uploads;
        let _permit = transfer.permits.acquire().await;
        let blob = PackedBlob {
            descriptor: descriptor.clone(),
            short: String::new(),
        };
        let upload = BlobUpload {
            shared: &self.operation.shared,
            repository: self.operation.repository()?,
            tag: &self.name,
            credentials: &self.credentials,
            bar: Bar::new(&Reporter::silent(), ""),
            blob: &blob,
        };
        let sent = upload.run(transfer.attempts).await;
        sent.map_err(|error| self.operation.explain(error.into_failure()))
    }

    /// Stores a manifest or an index under the name of this upload.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached or refuses the manifest.
    pub async fn finish(&self, media_type: &str, manifest: &[u8]) -> Result<(), Failure> {
        let repository = self.operation.repository()?;
        let tag = self.name.tag().unwrap_or("latest");
        let stored = repository.put_manifest(tag, media_type, manifest).await;
        stored.map_err(|error| self.operation.explain(error.into_failure()))
    }
}
