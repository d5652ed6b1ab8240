//! Adds signatures to a repository, and keeps those of others.

use std::sync::atomic::AtomicU64;

use http::StatusCode;
use reqwest::Body;
use serde_json::{Value, json};
use shoal_image::Digest;
use shoal_image::oci::{CONFIG, Descriptor, INDEX, MANIFEST};
use shoal_signature::{BUNDLE_TYPE, PREDICATE_TYPE, Signature};

use super::read::{collect, entries_of_tag, listed_by_api};
use super::{CLAIM_TYPE, SIGNATURE, referrers_tag, signature_tag};
use crate::client::{Repository, Upload};
use crate::error::RegistryError;
use crate::operation::Operation;
use crate::upload::watched;

const EMPTY_TYPE: &str = "application/vnd.oci.empty.v1+json";

/// Stores the signatures of `subject` that the registry lacks.
pub(crate) async fn publish(
    operation: &Operation,
    subject: &Descriptor,
    signatures: &[Signature],
) -> Result<(), RegistryError> {
    let repository = operation.repository()?;
    let mut present = Vec::new();
    match collect(repository, &subject.digest, &mut present).await {
        // A forbidden list stops only the signatures of its form, which read it again.
        Err(error) if error.status() == Some(StatusCode::FORBIDDEN) => {}
        collected => collected?,
    }

    for new in signatures {
        if present.contains(new) {
            continue;
        }

        let _alone = operation.shared.signing.lock().await;
        match new {
            Signature::Bundle { blob } => add_bundle(repository, subject, blob).await?,
            Signature::Tag { blob, signature } => {
                add_layer(repository, &subject.digest, blob, signature).await?;
            }
        }
    }
    Ok(())
}

async fn add_bundle(
    repository: &Repository,
    subject: &Descriptor,
    blob: &str,
) -> Result<(), RegistryError> {
    let config = put_blob(repository, EMPTY_TYPE, "{}").await?;
    let layer = put_blob(repository, BUNDLE_TYPE, blob).await?;
    let annotations = json!({
        "dev.sigstore.bundle.content": "dsse-envelope",
        "dev.sigstore.bundle.predicateType": PREDICATE_TYPE,
    });
    let manifest = json!({
        "artifactType": BUNDLE_TYPE,
        "config": config,
        "layers": [layer],
        "subject": Descriptor::new(&subject.media_type, subject.digest, subject.size),
        "annotations": annotations,
    });
    let mut entry = put_document(repository, None, MANIFEST, manifest).await?;
    if listed_by_api(repository, &subject.digest).await?.is_some() {
        return Ok(());
    }

    entry["artifactType"] = BUNDLE_TYPE.into();
    entry["annotations"] = annotations;
    let tag = referrers_tag(&subject.digest);
    let mut manifests = entries_of_tag(repository, &tag).await?.manifests;
    manifests.retain(|listed| *listed != entry);
    manifests.push(entry);
    put_document(
        repository,
        Some(tag),
        INDEX,
        json!({ "manifests": manifests }),
    )
    .await?;
    Ok(())
}

async fn add_layer(
    repository: &Repository,
    image: &Digest,
    blob: &str,
    signature: &str,
) -> Result<(), RegistryError> {
    let mut layer = put_blob(repository, CLAIM_TYPE, blob).await?;
    layer["annotations"] = json!({ SIGNATURE: signature });
    let tag = signature_tag(image);
    let mut layers = entries_of_tag(repository, &tag).await?.layers;
    layers.retain(|listed| *listed != layer);
    layers.push(layer);

    let digests = Vec::from_iter(layers.iter().map(|layer| &layer["digest"]));
    let config = json!({
        "architecture": "",
        "os": "",
        "config": {},
        "rootfs": { "type": "layers", "diff_ids": digests },
    });
    let config = put_blob(repository, CONFIG, &config.to_string()).await?;

    let manifest = json!({ "config": config, "layers": layers });
    put_document(repository, Some(tag), MANIFEST, manifest).await?;
    Ok(())
}

/// Stores a manifest or an index under a tag, or else under its digest. Returns its descriptor.
async fn put_document(
    repository: &Repository,
    tag: Option<String>,
    media_type: &str,
    mut document: Value,
) -> Result<Value, RegistryError> {
    document["schemaVersion"] = 2.into();
    document["mediaType"] = media_type.into();
    let bytes = document.to_string().into_bytes();
    let digest = Digest::of(&bytes);

    let name = tag.unwrap_or_else(|| digest.to_string());
    repository.put_manifest(&name, media_type, &bytes).await?;
    Ok(json!(Descriptor::new(
        media_type,
        digest,
        bytes.len() as u64
    )))
}

/// Stores a blob, and returns its descriptor.
async fn put_blob(
    repository: &Repository,
    media_type: &str,
    text: &str,
) -> Result<Value, RegistryError> {
    let digest = Digest::of(text.as_bytes());
    let size = text.len() as u64;
    if let Upload::At(place) = repository.begin_upload(&digest, None).await? {
        let body = || Ok(Body::from(text.to_owned()));
        let upload = repository.upload(&place, &digest, size, &body);
        let host = repository.endpoint().host();
        watched(upload, &AtomicU64::new(size), size, &host, drop).await?;
    }
    Ok(json!(Descriptor::new(media_type, digest, size)))
}
