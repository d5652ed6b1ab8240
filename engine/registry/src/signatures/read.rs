//! Reads the signatures of an image from a repository.

use futures::{StreamExt, stream};
use http::StatusCode;
use serde::Deserialize;
use serde_json::Value;
use shoal_image::Digest;
use shoal_image::oci::Descriptor;
use shoal_proto::error::Failure;
use shoal_signature::{BUNDLE_TYPE, MAX_SIGNATURE_BYTES, Signature};

use super::{CLAIM_TYPE, SIGNATURE, referrers_tag, signature_tag};
use crate::client::Repository;
use crate::error::{RegistryError, unless_missing};

/// Number of entries that are opened in each of the two lists, from the end, where new ones are added.
const MAX_ENTRIES: usize = 256;
const PARALLEL_REQUESTS: usize = 8;

/// The entries of a manifest or an index. They stay JSON, so that those of other signers are written back whole.
#[derive(Default, Deserialize)]
#[serde(default)]
pub(super) struct Entries {
    pub(super) layers: Vec<Value>,
    pub(super) manifests: Vec<Value>,
}

/// Returns the entries under a tag or digest; none if the repository lacks it.
async fn entries(repository: &Repository, name: &str) -> Result<Entries, RegistryError> {
    let Some(manifest) = unless_missing(repository.manifest(name, None).await)? else {
        return Ok(Entries::default());
    };
    shoal_model::go_json::from_slice(&manifest.bytes)
        .map_err(|error| Failure::invalid(format!("invalid manifest {name}: {error}")).into())
}

/// Returns the entries under a tag; none if the repository lacks it.
///
/// Artifactory answers 403 for a missing tag. A tag that exists must not pass for missing, because a signer would
/// replace its entries, so the list of tags decides.
pub(super) async fn entries_of_tag(
    repository: &Repository,
    tag: &str,
) -> Result<Entries, RegistryError> {
    let refusal = match entries(repository, tag).await {
        Err(error) if error.status() == Some(StatusCode::FORBIDDEN) => error,
        answer => return answer,
    };
    match repository.tags().await {
        Ok(tags) if !tags.iter().any(|listed| listed == tag) => Ok(Entries::default()),
        _ => Err(refusal),
    }
}

/// Adds the signatures of both forms to `found`. A failed request does not hide the results of the others: a cache
/// whose origin is down has only some answers.
pub(super) async fn collect(
    repository: &Repository,
    image: &Digest,
    found: &mut Vec<Signature>,
) -> Result<(), RegistryError> {
    let lists = tokio::join!(referrers(repository, image), tagged(repository, image));
    let mut outcome = Ok(());
    let mut listed = Vec::new();
    for list in <[_; 2]>::from(lists) {
        match list {
            Ok(list) => listed.extend(descriptors(&list)),
            Err(error) => outcome = Err(error),
        }
    }

    let requests = stream::iter(listed).map(|entry| open(repository, entry));
    let mut answers = requests.buffered(PARALLEL_REQUESTS);
    while let Some(answer) = answers.next().await {
        match answer {
            Ok(Some(new)) if new.is_about(&image.to_string()) && !found.contains(&new) => {
                found.push(new);
            }
            Ok(_) => {}
            Err(error) => outcome = Err(error),
        }
    }
    outcome
}

/// Returns the referrers; `None` if the tag replaces that API. Some registries and proxies answer each unknown path
/// with a web page, or with 403.
pub(super) async fn listed_by_api(
    repository: &Repository,
    image: &Digest,
) -> Result<Option<Vec<Value>>, RegistryError> {
    match repository.referrers(image).await {
        Err(RegistryError::WebPage(_)) => Ok(None),
        Err(error) if error.status() == Some(StatusCode::FORBIDDEN) => Ok(None),
        answer => answer,
    }
}

async fn referrers(repository: &Repository, image: &Digest) -> Result<Vec<Value>, RegistryError> {
    match listed_by_api(repository, image).await? {
        Some(listed) => Ok(listed),
        None => Ok(entries_of_tag(repository, &referrers_tag(image))
            .await?
            .manifests),
    }
}

async fn tagged(repository: &Repository, image: &Digest) -> Result<Vec<Value>, RegistryError> {
    Ok(entries_of_tag(repository, &signature_tag(image))
        .await?
        .layers)
}

fn descriptors(list: &[Value]) -> Vec<Descriptor> {
    let last = list.iter().skip(list.len().saturating_sub(MAX_ENTRIES));
    last.filter_map(|entry| Descriptor::deserialize(entry).ok())
        .collect()
}

/// Returns the signature behind an entry of either list; `None` if the entry is something else.
async fn open(
    repository: &Repository,
    entry: Descriptor,
) -> Result<Option<Signature>, RegistryError> {
    if entry.media_type == CLAIM_TYPE {
        let signature = entry.annotation(SIGNATURE).map(str::to_owned);
        let parts = text(repository, &entry).await?.zip(signature);
        return Ok(parts.map(|(blob, signature)| Signature::Tag { blob, signature }));
    }

    // cosign lists bundles with a wrong `artifactType`, so only the manifest tells what a referrer is.
    let manifest = entries(repository, &entry.digest.to_string()).await?;
    let blob = match descriptors(&manifest.layers).as_slice() {
        [layer] if layer.media_type == BUNDLE_TYPE => text(repository, layer).await?,
        _ => None,
    };
    Ok(blob.map(|blob| Signature::Bundle { blob }))
}

async fn text(
    repository: &Repository,
    layer: &Descriptor,
) -> Result<Option<String>, RegistryError> {
    if layer.size > MAX_SIGNATURE_BYTES as u64 {
        return Ok(None);
    }
    let bytes = unless_missing(repository.small_blob(layer).await)?;
    Ok(bytes.and_then(|bytes| String::from_utf8(bytes).ok()))
}
