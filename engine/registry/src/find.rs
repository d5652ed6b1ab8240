//! Finds out what the servers of a registry have for a reference, and selects the image for the wanted
//! platform.

use shoal_image::layer::stream::Limits;
use shoal_image::oci::document::Document;
use shoal_image::oci::platform::Platform;
use shoal_image::oci::{Descriptor, Node, is_image};
use shoal_image::reference::Reference;
use shoal_image::{Digest, ImageStore};
use shoal_proto::error::{Failure, chain};
use shoal_signature::Signature;

use crate::client::{Manifest, Repository};
use crate::error::RegistryError;
use crate::layers::Sources;
use crate::operation::Operation;
use crate::peers::offers::Contents;

/// Maximum nesting depth of indexes.
const DEEPEST: usize = 4;

/// Result of resolving a reference in a registry.
pub(crate) enum Resolution {
    /// This node already has the image. The digest is that of its manifest or index.
    Current(Digest),
    New(Box<New>),
    /// The registry cannot be reached, and the image comes from no registry. Has the error of the
    /// request.
    Own(Failure),
}

/// An image to download.
pub(crate) struct New {
    /// Manifest or index that the registry has for the reference.
    pub(crate) target: Manifest,
    /// Documents between `target` and the manifest for the wanted platform, with that manifest.
    pub(crate) manifests: Vec<Manifest>,
    pub(crate) config: Vec<u8>,
    /// Packed layers with the digests of their uncompressed archives, starting with the lowest.
    pub(crate) layers: Vec<(Descriptor, Digest)>,
    pub(crate) sources: Sources,
    /// Signatures of `target` that another node has sent.
    pub(crate) signatures: Vec<Signature>,
}

/// Returns the error of a pull for the user, with the words of dockerd.
pub(crate) fn refusal(reference: &Reference, error: Option<RegistryError>) -> Failure {
    let Some(error) = error else {
        return Failure::not_found("no registry to ask");
    };
    let text = error.to_string();
    match error.status().map(|status| status.as_u16()) {
        Some(401 | 403) => Failure::not_found(format!(
            "pull access denied for {}, repository does not exist or may require 'docker login': \
             {text}",
            reference.familiar_name()
        )),
        Some(404) if text.contains("name unknown") => Failure::not_found(format!(
            "repository {} not found: {text}",
            reference.familiar_name()
        )),
        Some(404) => Failure::not_found(format!(
            "manifest for {} not found: {text}",
            reference.familiar()
        )),
        _ => error.into_failure(),
    }
}

impl New {
    /// Returns what other nodes can get from this one while the image arrives.
    pub(crate) fn contents(&self) -> Contents {
        let documents = self.manifests.iter().chain([&self.target]);
        Contents {
            documents: documents.cloned().collect(),
            configs: vec![(Digest::of(&self.config), self.config.clone())],
            blobs: self.layers.iter().map(|(layer, _)| layer.clone()).collect(),
            signatures: self.signatures.clone(),
        }
    }
}

/// Asks the registry, after its mirrors, for an image.
pub(crate) async fn find(
    operation: &Operation,
    reference: &Reference,
    platform: &Platform,
) -> Result<Resolution, Failure> {
    let images = &operation.shared.images;
    let known = reference.clone().for_lookup();
    // A digest names the same content for ever, so there is nothing to ask.
    if let Some(digest) = reference.digest()
        && images.is_current(&known, digest, platform)
    {
        return Ok(Resolution::Current(*digest));
    }

    let mut last = None;
    for (position, _) in operation.resolvers(reference) {
        match find_at(operation, position, &known, platform).await {
            Ok(found) => return Ok(found),
            Err(RegistryError::Content(failure))
                if position + 1 == operation.repositories.len() =>
            {
                return Err(failure);
            }
            Err(error) => {
                let host = operation.repositories[position].endpoint().host();
                tracing::info!(registry = host, %error, "cannot pull {reference}");
                last = Some(error);
            }
        }
    }
    // An image that was built or loaded here may be in no registry.
    let is_silent = last.as_ref().is_some_and(RegistryError::is_silence);
    let failure = operation.explain(refusal(reference, last));
    if is_silent && images.is_own(&known) && is_usable(images, &known, platform) {
        return Ok(Resolution::Own(failure));
    }
    Err(failure)
}

/// Returns whether this node has an image for the platform, with all its layers.
fn is_usable(images: &ImageStore, reference: &Reference, platform: &Platform) -> bool {
    let image = images.resolve_for(&reference.to_string(), platform);
    image.is_ok_and(|image| {
        image
            .layers
            .iter()
            .all(|layer| images.layers().is_intact(layer))
    })
}

async fn find_at(
    operation: &Operation,
    position: usize,
    reference: &Reference,
    platform: &Platform,
) -> Result<Resolution, RegistryError> {
    let repository = &operation.repositories[position];
    let mut digest = reference.digest().copied();
    let name = match (&digest, reference.tag()) {
        (Some(digest), _) => digest.to_string(),
        (None, tag) => tag.unwrap_or("latest").to_owned(),
    };
    if digest.is_none() {
        // Docker Hub counts only requests for the manifest itself as pulls. A registry that refuses
        // this request explains the reason in its answer to the next one.
        digest = match repository.manifest_digest(&name).await {
            Ok(digest) => digest,
            // Some proxies cannot pass `HEAD` on.
            Err(error) if matches!(error.status().map(u16::from), Some(500 | 501)) => None,
            Err(error) if error.status().is_some() && !error.is_temporary() => None,
            Err(error) => return Err(error),
        };
    }
    let images = &operation.shared.images;
    if let Some(digest) = digest
        && images.is_current(reference, &digest, platform)
    {
        return Ok(Resolution::Current(digest));
    }

    let name = digest.map_or(name, |digest| digest.to_string());
    let target = repository.manifest(&name, digest.as_ref()).await?;
    if images.is_current(reference, &target.digest, platform) {
        return Ok(Resolution::Current(target.digest));
    }
    let (manifests, config, layers) = choose(repository, &target, platform).await?;
    let (config, layers) = describe(
        repository,
        reference,
        &config,
        &layers,
        images.layers().limits(),
    )
    .await?;
    let signatures = if target.is_signed {
        repository.signatures(&target.digest).await?
    } else {
        Vec::new()
    };
    Ok(Resolution::New(Box::new(New {
        target,
        manifests,
        config,
        layers,
        sources: operation.from(position),
        signatures,
    })))
}

/// Returns the configuration and the layers for the wanted platform, with the manifests that lead to
/// them.
async fn choose(
    repository: &Repository,
    target: &Manifest,
    platform: &Platform,
) -> Result<(Vec<Manifest>, Descriptor, Vec<Descriptor>), RegistryError> {
    let mut manifests = Vec::new();
    let mut manifest = target.clone();
    for _ in 0..DEEPEST {
        let node = Node::parse(&manifest.bytes, &manifest.media_type)
            .map_err(|error| Failure::invalid(chain(&error)))?;
        match node {
            Node::Manifest { config, layers } => return Ok((manifests, config, layers)),
            Node::Index(children) => {
                let child = best(&children, platform).ok_or_else(|| {
                    Failure::not_found(format!(
                        "no matching manifest for {platform} in the manifest list entries"
                    ))
                })?;
                let name = child.digest.to_string();
                manifest = repository.manifest(&name, Some(&child.digest)).await?;
                manifests.push(manifest.clone());
            }
        }
    }
    Err(Failure::invalid("the index contains too many other indexes").into())
}

/// Selects the image for a platform from an index. If there are several, selects the one for the newest
/// variant of the processor that the platform supports.
pub fn best<'a>(children: &'a [Descriptor], platform: &Platform) -> Option<&'a Descriptor> {
    let images = || children.iter().filter(|child| !child.is_attestation());
    let runnable = |child: &&Descriptor| {
        child
            .platform
            .clone()
            .filter(|actual| platform.runs(actual))
    };
    platform.best(images(), runnable).or_else(|| {
        let only = images().next()?;
        (images().count() == 1 && only.platform.is_none()).then_some(only)
    })
}

/// Downloads the configuration of an image. Returns it with the image's layers.
async fn describe(
    repository: &Repository,
    reference: &Reference,
    config: &Descriptor,
    layers: &[Descriptor],
    limits: &Limits,
) -> Result<(Vec<u8>, Vec<(Descriptor, Digest)>), RegistryError> {
    if !is_image(config, layers) {
        let text = format!(
            "{} is not a container image, but an artifact of the type {:?}",
            reference.familiar(),
            config.media_type
        );
        return Err(Failure::invalid(text).into());
    }
    let bytes = repository.small_blob(config).await.map_err(|error| {
        // The registry has sent the manifest, so the login is right. A proxy or the store of blobs refuses.
        if error.status().is_some_and(|status| status.as_u16() == 403) {
            Failure::unavailable(format!("error pulling image configuration: {error}")).into()
        } else {
            error
        }
    })?;
    let document = Document::parse(&bytes).map_err(|error| Failure::invalid(chain(&error)))?;
    let unpacked = document.layers();
    if unpacked.len() > limits.layers {
        return Err(Failure::invalid("max depth exceeded").into());
    }
    if unpacked.len() != layers.len() {
        let text = format!(
            "invalid manifest: it has {} layers, but the configuration has {}",
            layers.len(),
            unpacked.len()
        );
        return Err(Failure::invalid(text).into());
    }
    let layers = layers.iter().cloned().zip(unpacked.iter().copied());
    Ok((bytes, layers.collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_image_for_the_platform_is_chosen() {
        let child = |platform: &str| Descriptor {
            platform: (!platform.is_empty()).then(|| Platform::parse(platform)),
            ..Descriptor::new("", Digest::of(platform.as_bytes()), 1)
        };
        let children = [
            "unknown/unknown",
            "linux/arm/v6",
            "linux/arm/v7",
            "linux/amd64",
        ]
        .map(child);
        let chosen = |platform: &str| {
            let best = best(&children, &Platform::parse(platform));
            best.and_then(|child| child.platform.as_ref().map(ToString::to_string))
        };
        assert_eq!(chosen("linux/amd64").as_deref(), Some("linux/amd64"));
        assert_eq!(chosen("linux/arm/v7").as_deref(), Some("linux/arm/v7"));
        assert_eq!(chosen("linux/s390x"), None);
        assert!(best(&[child("")], &Platform::host()).is_some());
    }
}
