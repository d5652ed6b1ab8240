//! Reads, stores and deletes manifests and indexes.

use std::collections::BTreeMap;
use std::io::Write;

use http::header::{CONTENT_LENGTH, CONTENT_TYPE, ETAG, HeaderName, LOCATION};
use http::{Response, StatusCode};
use http_body_util::{BodyExt, Limited};
use serde::Deserialize;
use serde_json::Value;
use shoal_image::Digest;
use shoal_image::content::ContentError;
use shoal_image::oci::{
    DOCKER_INDEX, DOCKER_MANIFEST, Descriptor, INDEX, MANIFEST, Node, media_type_of,
};
use shoal_proto::error::chain;

use crate::collect;
use crate::digest::AnyDigest;
use crate::index::Record;
use crate::reply::{DIGEST, Refusal, Reply, empty, full, set};
use crate::route::Name;
use crate::server::{Call, Shared, blocking};

/// Maximum size of a manifest in bytes, as in other registries.
const LONGEST: usize = 4 << 20;

/// Header that confirms that the registry knows the subject of a manifest.
const SUBJECT: HeaderName = HeaderName::from_static("oci-subject");

fn unknown(name: &Name) -> Refusal {
    Refusal::missing("MANIFEST_UNKNOWN", format!("manifest unknown: {name}"))
}

/// Returns the digest of a manifest and what the registry knows of it.
pub(crate) fn find(
    shared: &Shared,
    repository: &str,
    name: &Name,
) -> Result<(Digest, Record), Refusal> {
    let digest = match name {
        Name::Digest(digest) => shared.index.resolve(repository, digest)?,
        Name::Tag(tag) => shared.index.tag(repository, tag)?,
    };
    let digest = digest.ok_or_else(|| unknown(name))?;
    let record = shared.index.manifest(repository, &digest)?;
    Ok((digest, record.ok_or_else(|| unknown(name))?))
}

pub(crate) async fn get(call: Call, name: Name) -> Result<Reply, Refusal> {
    blocking(move || {
        let (digest, record) = find(&call.shared, &call.repository, &name)?;
        let bytes = call.shared.content.read(&digest).map_err(|failure| {
            tracing::error!(error = failure.message, "cannot read a manifest");
            let status = StatusCode::INTERNAL_SERVER_ERROR;
            Refusal::new(status, "UNKNOWN", "the manifest is damaged: push it again")
        })?;
        let digest = name.digest_or(digest);
        let mut reply = Response::new(full(bytes));
        set(&mut reply, CONTENT_TYPE, &record.media_type);
        set(&mut reply, CONTENT_LENGTH, &record.size.to_string());
        set(&mut reply, DIGEST, &digest.to_string());
        set(&mut reply, ETAG, &format!("\"{digest}\""));
        Ok(reply)
    })
    .await
}

/// The fields of a manifest that only registries need.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct Extra {
    artifact_type: Option<String>,
    subject: Option<Descriptor>,
    annotations: Option<BTreeMap<String, String>>,
    layers: Option<Vec<Layer>>,
}

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct Layer {
    digest: Option<Digest>,
    /// Servers that have the layer, which then need not be in the registry.
    urls: Option<Vec<String>>,
}

/// Reads a manifest. `announced` is its media type in the request; empty if there is none.
pub(crate) fn read(bytes: &[u8], announced: &str) -> Result<Record, Refusal> {
    let invalid = |reason: String| Refusal::invalid("MANIFEST_INVALID", reason);
    let node = Node::parse(bytes, announced).map_err(|error| invalid(chain(&error)))?;
    let own = media_type_of(bytes).map_err(|error| invalid(chain(&error)))?;
    let extra: Extra = serde_json::from_slice(bytes).map_err(|error| invalid(chain(&error)))?;
    let mut record = Record {
        media_type: if announced.is_empty() {
            own
        } else {
            announced.to_owned()
        },
        size: bytes.len() as u64,
        artifact_type: extra.artifact_type.unwrap_or_default(),
        annotations: extra.annotations.unwrap_or_default(),
        subject: extra.subject.map(|subject| subject.digest),
        ..Record::default()
    };
    match node {
        // Caches of builds are indexes that list layers.
        Node::Index(children) => {
            let is_manifest = |child: &&Descriptor| {
                child.media_type.is_empty()
                    || [MANIFEST, INDEX, DOCKER_MANIFEST, DOCKER_INDEX]
                        .contains(&child.media_type.as_str())
            };
            let (manifests, blobs): (Vec<_>, Vec<_>) = children.iter().partition(is_manifest);
            record.manifests = manifests.iter().map(|child| child.digest).collect();
            record.blobs = blobs.iter().map(|child| child.digest).collect();
        }
        Node::Manifest { config, layers } => {
            if record.artifact_type.is_empty() {
                record.artifact_type.clone_from(&config.media_type);
            }
            let has_urls =
                |layer: &&Layer| layer.urls.as_ref().is_some_and(|urls| !urls.is_empty());
            let elsewhere = extra.layers.iter().flatten().filter(has_urls);
            record.elsewhere = elsewhere.filter_map(|layer| layer.digest).collect();
            let blobs = layers.iter().chain([&config]).map(|blob| blob.digest);
            record.blobs = blobs.collect();
        }
    }
    Ok(record)
}

/// Reads a manifest whose descriptors may have SHA-512 digests. Also returns its subject as the client has named it.
fn read_pushed(
    shared: &Shared,
    repository: &str,
    bytes: &[u8],
    announced: &str,
) -> Result<(Record, Option<AnyDigest>), Refusal> {
    let mut document: Value = serde_json::from_slice(bytes)
        .map_err(|error| Refusal::invalid("MANIFEST_INVALID", chain(&error)))?;
    let digest_in = |descriptor: &Value| AnyDigest::deserialize(&descriptor["digest"]).ok();
    let subject = digest_in(&document["subject"]);

    let mut has_aliases = false;
    for (field, value) in document.as_object_mut().into_iter().flatten() {
        let descriptors = match (field.as_str(), value) {
            ("layers" | "manifests", Value::Array(list)) => list.as_mut_slice(),
            ("config" | "subject", one) => std::slice::from_mut(one),
            _ => continue,
        };
        for descriptor in descriptors {
            let Some(alias) = digest_in(descriptor).filter(AnyDigest::is_alias) else {
                continue;
            };
            let stored = match shared.index.resolve(repository, &alias)? {
                _ if field == "subject" => alias.key(),
                Some(stored) => stored,
                None if descriptor["urls"][0].is_string() => alias.key(),
                None => {
                    let text = format!("content unknown to registry: {alias}");
                    return Err(Refusal::invalid("MANIFEST_BLOB_UNKNOWN", text));
                }
            };
            descriptor["digest"] = stored.to_string().into();
            has_aliases = true;
        }
    }

    let resolved = has_aliases.then(|| document.to_string().into_bytes());
    let mut record = read(resolved.as_deref().unwrap_or(bytes), announced)?;
    record.size = bytes.len() as u64;
    Ok((record, subject))
}

pub(crate) async fn put(call: Call, name: Name) -> Result<Reply, Refusal> {
    let announced = call.header(&CONTENT_TYPE);
    let announced = announced.split(';').next().unwrap_or_default().trim();
    // Some programs send a type that says nothing.
    let is_type = announced.starts_with("application/vnd.");
    let announced = if is_type { announced } else { "" }.to_owned();
    let Call {
        shared,
        repository,
        request,
        ..
    } = call;
    let body = Limited::new(request.into_body(), LONGEST).collect().await;
    let bytes = body.map_err(|error| {
        let text = format!("the manifest is too large or has not arrived: {error}");
        Refusal::invalid("MANIFEST_INVALID", text)
    })?;
    let bytes = bytes.to_bytes();
    blocking(move || {
        let stored = Digest::of(&bytes);
        let digest = name.digest_or(stored);
        digest.check(&stored, &*bytes)?;

        let (mut record, subject) = read_pushed(&shared, &repository, &bytes, &announced)?;
        let known = shared.index.manifest(&repository, &stored)?;
        record.alias = Some(digest)
            .filter(AnyDigest::is_alias)
            .or_else(|| known?.alias);
        keep(&shared, &repository, &name, &bytes, &record, |record| {
            check_content(&shared, &repository, record)
        })?;
        shared.index.add_name(&repository, &digest, &stored)?;

        let mut reply = empty(StatusCode::CREATED);
        let location = format!("/v2/{repository}/manifests/{digest}");
        set(&mut reply, LOCATION, &location);
        set(&mut reply, DIGEST, &digest.to_string());
        if let Some(subject) = subject {
            set(&mut reply, SUBJECT, &subject.to_string());
        }
        Ok(reply)
    })
    .await
}

/// Stores a manifest if `check` accepts it.
pub(crate) fn keep(
    shared: &Shared,
    repository: &str,
    name: &Name,
    bytes: &[u8],
    record: &Record,
    check: impl FnOnce(&Record) -> Result<(), Refusal>,
) -> Result<(), Refusal> {
    let mut space = shared.quota.begin();
    // A new tag for a stored manifest needs no space.
    if shared.content.size(&Digest::of(bytes)).is_none() {
        collect::cover(shared, &mut space, bytes.len() as u64)?;
    }
    let mut content = shared.content.create()?;
    content.write_all(bytes).map_err(ContentError::Io)?;
    content.sync()?;
    let pin = space.exchange(|| content.finish())?;
    shared.content.sync_names()?;
    // Nothing is deleted between the check and the entry in the database.
    let _together = shared.links.read();
    check(record)?;
    let tag = match name {
        Name::Tag(tag) => Some(tag.as_str()),
        Name::Digest(_) => None,
    };
    shared
        .index
        .add_manifest(repository, &pin.digest(), record, tag)?;
    pin.keep();
    Ok(())
}

/// Fails unless the repository has all content that a manifest names.
fn check_content(shared: &Shared, repository: &str, record: &Record) -> Result<(), Refusal> {
    let wanted = record.blobs.iter();
    for blob in wanted.filter(|blob| !record.elsewhere.contains(blob)) {
        if !shared.index.has_blob(repository, blob)? || shared.content.size(blob).is_none() {
            let text = format!("blob unknown to registry: {blob}");
            return Err(Refusal::invalid("MANIFEST_BLOB_UNKNOWN", text));
        }
    }
    for manifest in &record.manifests {
        if shared.index.manifest(repository, manifest)?.is_none() {
            let text = format!("manifest unknown to registry: {manifest}");
            return Err(Refusal::invalid("MANIFEST_BLOB_UNKNOWN", text));
        }
    }
    Ok(())
}

/// Deletes a tag, or a manifest with all its tags and with the parts that nothing else needs.
pub(crate) async fn delete(call: Call, name: Name) -> Result<Reply, Refusal> {
    blocking(move || {
        let index = &call.shared.index;
        let existed = match &name {
            Name::Tag(tag) => index.remove_tag(&call.repository, tag)?,
            Name::Digest(_) => {
                let (digest, _) = find(&call.shared, &call.repository, &name)?;
                let manifests = index.manifests(&call.repository)?;
                let tagged = index.tagged(&call.repository)?;
                let deleted = collect::with_parts(&manifests, &tagged, digest);
                index.remove_manifests(&call.repository, &deleted)? > 0
            }
        };
        if existed {
            call.shared.garbage.note();
            Ok(empty(StatusCode::ACCEPTED))
        } else {
            Err(unknown(&name))
        }
    })
    .await
}
