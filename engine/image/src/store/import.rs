//! Creates images from root file systems (`docker import`), and adds names to images (`docker
//! tag`).

use std::io::BufRead;
use std::sync::Arc;

use shoal_proto::error::Failure;

use super::commit::changes::apply_changes;
use super::inner::{Inner, NewImage};
use crate::catalog::ImageEntry;
use crate::digest::Digest;
use crate::failure::invalid;
use crate::oci::document::{Document, NewDocument};
use crate::oci::platform::Platform;
use crate::reference::Reference;
use crate::types::ImportRequest;
use shoal_model::ImageConfig;

/// Implements `docker import`.
pub(crate) fn import(
    inner: &Arc<Inner>,
    source: impl BufRead + Send,
    request: &ImportRequest,
) -> Result<Digest, Failure> {
    // Checks the request first, so that an invalid request fails before the archive is read.
    let name = new_name(
        &request.repository,
        &request.tag,
        "cannot import digest reference",
    )?;

    let mut config = ImageConfig::default();
    apply_changes(&mut config, &request.changes)?;

    let platform = match request.platform.trim() {
        "" => Platform::host(),
        text => Platform::parse_request(text)
            .map_err(Failure::invalid)?
            .or_host(),
    };
    let os = &platform.os;
    if os != "linux" {
        return Err(Failure::invalid(format!(
            "operating system {os:?} is not supported"
        )));
    }

    let layer = inner.layers.add(source, None)?;
    let created = inner.options.clock.now();
    let json = NewDocument {
        config: &config,
        architecture: &platform.architecture,
        variant: &platform.variant,
        os,
        created,
        comment: if request.message.is_empty() {
            "Imported from -"
        } else {
            &request.message
        },
        author: "",
        created_by: "",
        layers: &[layer.record().digest],
        base: None,
        container: None,
    }
    .to_json()
    .map_err(|error| Failure::internal(&error))?;

    let id = Digest::of(&json);
    let document = Document::parse(&json).map_err(invalid)?;
    let names = name.clone().into_iter().collect();
    let new = NewImage {
        names,
        ..NewImage::new(json, document, vec![layer])
    };
    let added = inner.add(vec![new], created)?;

    let image = added.first().map(AsRef::as_ref);
    if let Some(name) = name {
        inner.event("tag", image, &name.familiar());
    }

    inner.event("import", image, &id.to_string());
    Ok(id)
}

/// Parses the name of a new image. Returns `None` if `repository` is empty. Fails with the message
/// `no_digest` if the name contains a digest.
pub(crate) fn new_name(
    repository: &str,
    tag: &str,
    no_digest: &str,
) -> Result<Option<Reference>, Failure> {
    if repository.is_empty() {
        return Ok(None);
    }
    let name = Reference::parse(repository).map_err(invalid)?;
    if name.digest().is_some() {
        return Err(Failure::invalid(no_digest));
    }
    let name = if tag.is_empty() {
        name
    } else {
        name.with_tag(tag).map_err(invalid)?
    };
    check_tag(name.or_latest()).map(Some)
}

/// Refuses the name `sha256`: `sha256:<tag>` would look like a digest.
fn check_tag(name: Reference) -> Result<Reference, Failure> {
    if name.familiar_name() == "sha256" {
        return Err(Failure::invalid(
            "refusing to create an ambiguous tag using digest algorithm as name",
        ));
    }
    Ok(name)
}

/// Implements `docker tag`.
pub(crate) fn tag(inner: &Inner, source: &str, repository: &str, tag: &str) -> Result<(), Failure> {
    let name = Reference::parse(repository).map_err(invalid)?;
    if name.digest().is_some() {
        return Err(Failure::invalid(
            "refusing to create a tag with a digest reference",
        ));
    }

    let name = if tag.is_empty() {
        name
    } else {
        name.with_tag(tag).map_err(invalid)?
    };

    let name = check_tag(name.or_latest())?;
    let now = inner.options.clock.now();
    let image = inner.change(|catalog| {
        let image = Arc::clone(catalog.find(source)?);
        let image = Arc::new(ImageEntry {
            last_tag: now,
            is_for_tasks: false,
            ..ImageEntry::clone(&image)
        });
        catalog.images.insert(image.id(), Arc::clone(&image));
        let target = catalog.target_of(source, &image.id());
        catalog.name(name.clone(), image.id(), target);
        catalog.note_given(name.clone(), now);
        Ok(image)
    })?;

    inner.event("tag", Some(&image), &name.familiar());
    Ok(())
}
