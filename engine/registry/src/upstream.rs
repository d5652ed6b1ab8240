//! Read access to other registries, for a registry that caches their images.

use std::sync::Arc;

use shoal_image::Digest;
use shoal_image::content::{ContentPin, ContentStore};
use shoal_image::oci::Descriptor;
use shoal_proto::error::Failure;

use crate::auth::{Auth, Tokens};
use crate::client::Repository;
use crate::endpoint::endpoints;
use crate::error::RegistryError;
use crate::helper;
use crate::options::RegistryOptions;
use crate::receive::fetch;

/// Number of attempts while the other registry is busy. Clients of the cache wait for the answer.
const ATTEMPTS: usize = 2;

/// A repository of another registry.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Origin {
    /// Name of the registry in references, such as `docker.io`.
    pub registry: String,
    /// Name of the repository without the registry, such as `library/busybox`.
    pub path: String,
}

/// A manifest or an index of another registry.
#[derive(Debug, Clone)]
pub struct UpstreamManifest {
    /// Media type; empty if the registry has announced none.
    pub media_type: String,
    pub bytes: Vec<u8>,
}

/// Client of other registries.
#[derive(Debug)]
pub struct Upstreams {
    options: RegistryOptions,
    tokens: Arc<Tokens>,
}

impl Upstreams {
    pub fn new(options: RegistryOptions) -> Self {
        Self {
            options,
            tokens: Arc::default(),
        }
    }

    async fn repository(&self, origin: &Origin) -> Result<Arc<Repository>, Failure> {
        let endpoints = endpoints(&self.options, &origin.registry, false).await?;
        let endpoint = endpoints.into_iter().next_back();
        let endpoint = endpoint.ok_or_else(|| Failure::not_found("no registry to ask"))?;
        let account = helper::ask(&self.options, &origin.registry).await;
        let account = account.map_err(Failure::unavailable)?;
        let auth = Auth::new(Arc::clone(&self.tokens), account);
        Ok(Arc::new(Repository::new(
            endpoint,
            &origin.path,
            auth,
            ATTEMPTS,
        )))
    }

    /// Returns the digest of a tag; `None` if the registry does not tell it.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached or refuses the request.
    pub async fn digest(&self, origin: &Origin, tag: &str) -> Result<Option<Digest>, Failure> {
        let digest = self.repository(origin).await?.manifest_digest(tag).await;
        digest.map_err(RegistryError::into_failure)
    }

    /// Returns a manifest. `name` is a tag or a digest.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached, refuses the request, or sends other bytes than the
    /// digest says.
    pub async fn manifest(&self, origin: &Origin, name: &str) -> Result<UpstreamManifest, Failure> {
        let expected = name.parse().ok();
        let repository = self.repository(origin).await?;
        let manifest = repository.manifest(name, expected.as_ref()).await;
        let manifest = manifest.map_err(RegistryError::into_failure)?;
        Ok(UpstreamManifest {
            media_type: manifest.media_type,
            bytes: manifest.bytes,
        })
    }

    /// Returns the descriptors of the manifests that refer to `subject`; `None` if the registry lacks this API.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached or refuses the request.
    pub async fn referrers(
        &self,
        origin: &Origin,
        subject: &Digest,
    ) -> Result<Option<Vec<serde_json::Value>>, Failure> {
        let listed = self.repository(origin).await?.referrers(subject).await;
        listed.map_err(RegistryError::into_failure)
    }

    /// Returns the size of a blob in bytes.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached or does not have the blob.
    pub async fn blob_size(&self, origin: &Origin, digest: &Digest) -> Result<u64, Failure> {
        let repository = self.repository(origin).await?;
        let size = repository.blob_size(digest).await;
        size.map_err(RegistryError::into_failure)
    }

    /// Loads a blob into a content store. Others can read it while it arrives.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached, or sends other bytes than the digest says.
    pub async fn load(
        &self,
        origin: &Origin,
        digest: Digest,
        size: u64,
        content: Arc<ContentStore>,
    ) -> Result<ContentPin, Failure> {
        let repository = self.repository(origin).await?;
        let descriptor = Descriptor::new("", digest, size);
        let attempts = self.options.max_attempts;
        fetch([repository].into(), descriptor, attempts, &content).await
    }
}
