//! Asks what a name of an image means now, without a pull.

use std::sync::Arc;
use std::time::Duration;

use shoal_image::Digest;
use shoal_image::oci::document::Document;
use shoal_image::oci::{Descriptor, Node, is_image, media_type_of};
use shoal_image::reference::Reference;
use shoal_proto::error::{Failure, chain};
use tokio::time::timeout;

use crate::client::Repository;
use crate::credentials::Credentials;
use crate::find::refusal;
use crate::operation::Operation;
use crate::pull::parse;
use crate::registry::{Distribution, Shared};

/// Time that a mirror has to tell a digest. A task waits for the answer, and the registry needs time, too.
const HASTY: Duration = Duration::from_secs(2);
/// Time that a mirror has to describe an image. `service create` waits for the answer.
const MIRROR_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the first answer that a mirror gives within `limit`.
async fn ask_mirrors<'a, T, F: Future<Output = Result<T, String>>>(
    operation: &'a Operation,
    limit: Duration,
    ask: impl Fn(&'a Repository) -> F,
) -> Option<T> {
    for mirror in operation
        .mirrors()
        .iter()
        .filter(|mirror| !mirror.endpoint().is_for_digests)
    {
        let answer = timeout(limit, ask(mirror)).await;
        match answer.unwrap_or_else(|_| Err(format!("no answer within {limit:?}"))) {
            Ok(found) => return Some(found),
            Err(reason) => {
                let mirror = mirror.endpoint().host();
                tracing::info!(mirror, reason, "a mirror does not describe an image");
            }
        }
    }

    None
}

/// Asks the registry, after its mirrors, for the digest that the tag of an image has now.
pub(crate) async fn digest_of(
    shared: Arc<Shared>,
    name: &str,
    credentials: Credentials,
) -> Result<Option<Digest>, Failure> {
    let reference = &parse(name, "")?.or_latest();
    let (domain, path) = (reference.domain(), reference.path());
    let operation = Operation::new(shared, domain, path, credentials, true).await?;
    let tag = reference.tag().unwrap_or("latest");
    let mirrored = ask_mirrors(&operation, HASTY, |mirror| async move {
        let digest = mirror.manifest_digest(tag).await;
        let digest = digest.map_err(|error| error.to_string())?;
        digest.ok_or_else(|| format!("no digest for {reference}"))
    });
    if let Some(digest) = mirrored.await {
        return Ok(Some(digest));
    }

    let digest = operation.repository()?.manifest_digest(tag).await;
    digest.map_err(|error| refusal(reference, Some(error)))
}

/// Asks for the digest and the platforms of an image, without a pull.
pub(crate) async fn distribution(
    shared: Arc<Shared>,
    name: &str,
    credentials: Credentials,
    with_mirrors: bool,
) -> Result<Distribution, Failure> {
    let reference = &parse(name, "")?.for_lookup();
    let operation = if with_mirrors {
        Operation::brief(shared, reference, credentials).await?
    } else {
        Operation::new(
            shared,
            reference.domain(),
            reference.path(),
            credentials,
            false,
        )
        .await?
    };
    let mirrored = ask_mirrors(&operation, MIRROR_TIMEOUT, |mirror| async move {
        let found = describe(mirror, reference).await;
        found.map_err(|failure| failure.message)
    });
    match mirrored.await {
        Some(found) => Ok(found),
        None => describe(operation.repository()?, reference).await,
    }
}

async fn describe(repository: &Repository, reference: &Reference) -> Result<Distribution, Failure> {
    let name = match (reference.digest(), reference.tag()) {
        (Some(digest), _) => digest.to_string(),
        (None, tag) => tag.unwrap_or("latest").to_owned(),
    };
    let manifest = repository
        .manifest(&name, reference.digest())
        .await
        .map_err(|error| refusal(reference, Some(error)))?;
    let node = Node::parse(&manifest.bytes, &manifest.media_type)
        .map_err(|error| Failure::invalid(chain(&error)))?;
    let platforms = match node {
        Node::Index(children) => {
            let children = children.into_iter().filter(|child| !child.is_attestation());
            children.filter_map(|child| child.platform).collect()
        }
        Node::Manifest { config, layers } if is_image(&config, &layers) => {
            let bytes = repository.small_blob(&config).await?;
            let document =
                Document::parse(&bytes).map_err(|error| Failure::invalid(chain(&error)))?;
            vec![document.platform()]
        }
        Node::Manifest { .. } => Vec::new(),
    };
    let media_type =
        media_type_of(&manifest.bytes).map_err(|error| Failure::invalid(chain(&error)))?;
    let size = manifest.bytes.len() as u64;
    Ok(Distribution {
        descriptor: Descriptor::new(&media_type, manifest.digest, size),
        platforms,
        manifest: manifest.bytes,
    })
}
