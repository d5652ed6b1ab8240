//! Signatures in registries, where cosign stores them.
//!
//! ## Design notes
//! - A pull from a registry asks for no signatures, which would cost each unsigned image three requests. Other nodes
//!   announce theirs in a header, so there the question is free.
//! - Registries cannot change a tag conditionally. Two machines that add to one list at the same moment can lose an
//!   entry, as with cosign.

mod read;
mod write;

use std::sync::Arc;

use shoal_image::Digest;
use shoal_image::oci::Descriptor;
use shoal_image::reference::Reference;
use shoal_proto::error::Failure;
use shoal_signature::Signature;

use crate::credentials::Credentials;
use crate::operation::Operation;
use crate::registry::Registry;

pub(crate) use write::publish;

/// Media type of the layers under [`signature_tag`].
const CLAIM_TYPE: &str = "application/vnd.dev.cosign.simplesigning.v1+json";
/// Annotation of such a layer with the signature of its blob.
const SIGNATURE: &str = "dev.cosignproject.cosign/signature";

fn signature_tag(image: &Digest) -> String {
    format!("{}.sig", referrers_tag(image))
}

/// Returns the tag of the index that replaces the referrers API in registries without it.
fn referrers_tag(image: &Digest) -> String {
    format!("sha256-{}", image.hex())
}

impl Registry {
    /// Adds the signatures of a digest to `found`, from the mirrors and then from the registry, until they are enough.
    ///
    /// # Errors
    /// Fails if the signatures are not enough, and the registry may have more than it has sent.
    pub async fn find_signatures(
        &self,
        name: &Reference,
        digest: &Digest,
        credentials: Credentials,
        found: &mut Vec<Signature>,
        is_enough: &(dyn Fn(&[Signature]) -> bool + Sync),
    ) -> Result<(), Failure> {
        let operation = Operation::brief(Arc::clone(&self.0), name, credentials).await?;
        let mut outcome = Ok(());
        for repository in &operation.repositories {
            outcome = read::collect(repository, digest, found).await;
            if is_enough(found) {
                return Ok(());
            }
        }
        outcome.map_err(|error| operation.explain(error.into_failure()))
    }

    /// Adds signatures to those that a repository has for the manifest or index `subject`.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached or refuses a request.
    pub async fn publish_signatures(
        &self,
        name: &Reference,
        subject: &Descriptor,
        credentials: Credentials,
        signatures: &[Signature],
    ) -> Result<(), Failure> {
        let shared = Arc::clone(&self.0);
        let operation =
            Operation::new(shared, name.domain(), name.path(), credentials, false).await?;
        let published = publish(&operation, subject, signatures).await;
        published.map_err(|error| operation.explain(error.into_failure()))
    }
}
