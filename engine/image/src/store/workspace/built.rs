//! Adds images whose layers are in the store already.

use std::sync::Arc;

use serde_json::{Map, Value, json};
use shoal_proto::error::Failure;

use super::assemble::{Annotations, Attestation, Packing, assemble};
use super::pin;
use crate::content::ContentPin;
use crate::digest::Digest;
use crate::failure::invalid;
use crate::oci::Descriptor;
use crate::oci::document::Document;
use crate::oci::platform::Platform;
use crate::reference::Reference;
use crate::store::inner::{Inner, NewImage};
use crate::store::packed::PackedImage;

/// An image that a build has made for one platform.
#[derive(Debug, Clone, Default)]
pub struct BuiltImage {
    /// Configuration of the image as JSON. The store adds the list of layers to it.
    pub config: Map<String, Value>,
    /// Layers of the image, starting with the lowest. The caller must hold a pin of each.
    pub layers: Vec<Digest>,
    /// Annotations of the manifest.
    pub annotations: Annotations,
    /// Annotations of the manifest's entry in an index.
    pub descriptor_annotations: Annotations,
    pub attestations: Vec<Attestation>,
    /// Names of the image in its attestations: package URLs.
    pub subjects: Vec<String>,
}

impl BuiltImage {
    /// Adds the list of layers to the configuration.
    pub(crate) fn finish(self) -> Result<Complete, Failure> {
        let mut config = self.config;
        config.insert(
            "rootfs".to_owned(),
            json!({ "type": "layers", "diff_ids": self.layers }),
        );
        let config = serde_json::to_vec(&config).map_err(|error| Failure::internal(&error))?;
        Ok(Complete {
            id: Digest::of(&config),
            document: Document::parse(&config).map_err(invalid)?,
            config,
            annotations: self.annotations,
            descriptor_annotations: self.descriptor_annotations,
            attestations: self.attestations,
            subjects: self.subjects,
        })
    }
}

/// A built image with its complete configuration.
#[derive(Clone)]
pub(crate) struct Complete {
    pub(crate) id: Digest,
    pub(crate) config: Vec<u8>,
    pub(crate) document: Document,
    pub(super) annotations: Annotations,
    pub(super) descriptor_annotations: Annotations,
    pub(super) attestations: Vec<Attestation>,
    pub(super) subjects: Vec<String>,
}

/// What the store says of a built image.
#[derive(Debug, Clone)]
pub struct AddedImage {
    /// ID of the image, or of its variant for this host.
    pub id: Digest,
    /// Manifest, or the index of several platforms; `None` if the image was not packed.
    pub manifest: Option<Descriptor>,
}

pub(crate) fn add(
    inner: &Arc<Inner>,
    images: Vec<BuiltImage>,
    names: Vec<Reference>,
    packing: Option<&Packing>,
) -> Result<(AddedImage, Option<PackedImage>), Failure> {
    let images = images.into_iter().map(BuiltImage::finish);
    let images = images.collect::<Result<Vec<_>, _>>()?;
    let plain = Packing::default();
    let packing = packing.or((images.len() > 1).then_some(&plain));

    // The variant for this host gets the names. The others count as its parents, so they are deleted with it, and
    // not as images that nobody needs. Each build replaces these links, which rules out circles.
    let host = Platform::host();
    let mut ordered: Vec<_> = images.iter().collect();
    ordered.sort_by_key(|image| (host.preference(&image.document.platform()), image.id));
    ordered.dedup_by_key(|image| image.id);
    let Some((own, others)) = ordered.split_last() else {
        return Err(Failure::invalid("the build has no result"));
    };
    let id = own.id;
    let mut new = Vec::new();
    let mut parent = None;
    for image in others {
        new.push(unnamed(inner, image, parent.replace(image.id))?);
    }
    let mut named = NewImage {
        names: names.clone(),
        is_built: true,
        ..unnamed(inner, own, parent)?
    };

    // The images enter the catalog together with their names, so a prune never sees them without.
    let (mut manifest, mut content) = (None, None);
    if let Some(packing) = packing {
        let name = names
            .first()
            .map_or_else(|| id.short(), Reference::familiar);
        let assembled = assemble(inner, &inner.catalog.load_full(), &name, &images, packing)?;
        let top = assembled.top.clone();
        let by_digest = packing.repositories.iter().cloned();
        named
            .names
            .extend(by_digest.map(|name| name.repository().with_digest(top.digest)));
        named.target = Some(top.digest);
        let parts = assembled.pins.iter().map(ContentPin::digest);
        named.packed = parts.filter_map(|part| inner.content.pin(&part)).collect();
        content = Some(PackedImage::new(inner, id, assembled)?);
        manifest = Some(top);
    }
    new.push(named);
    let added = inner.add(new, inner.options.clock.now())?;

    let image = added.last().map(AsRef::as_ref);
    for name in &names {
        inner.event("tag", image, &name.familiar());
    }
    inner.event("create", image, &id.to_string());
    Ok((AddedImage { id, manifest }, content))
}

fn unnamed(
    inner: &Arc<Inner>,
    image: &Complete,
    parent: Option<Digest>,
) -> Result<NewImage, Failure> {
    let pins = pin(inner, image.document.layers())?;
    Ok(NewImage {
        parent,
        ..NewImage::new(image.config.clone(), image.document.clone(), pins)
    })
}
