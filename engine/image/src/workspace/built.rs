//! Adds images whose layers are in the store already.

use std::sync::Arc;

use serde_json::{Map, Value, json};
use shoal_proto::error::Failure;

use super::assemble::{Annotations, Assembled, Attestation, Packing, assemble};
use super::pin;
use crate::catalog::Catalog;
use crate::content::ContentPin;
use crate::digest::Digest;
use crate::document::Document;
use crate::failure::invalid;
use crate::inner::{Inner, NewImage, Source};
use crate::oci::Descriptor;
use crate::packed::{PackedImage, collect};
use crate::platform::Platform;
use crate::reference::Reference;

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
    let _arrivals = Vec::from_iter(images.iter().map(|image| inner.arriving.begin(image.id)));
    let plain = Packing::default();
    let packing = packing.or((images.len() > 1).then_some(&plain));

    // The variant for this host gets the names. The others count as its parents, so they are deleted with it, and
    // not as images that nobody needs. The order is the same for all builds, which rules out circles.
    let host = Platform::host();
    let mut ordered: Vec<_> = images.iter().collect();
    ordered.sort_by_key(|image| (host.fits(&image.document.platform()), image.id));
    ordered.dedup_by_key(|image| image.id);
    let mut last = None;
    for image in ordered {
        let names = if packing.is_some() {
            Vec::new()
        } else {
            names.clone()
        };
        add_one(inner, image, last, names)?;
        last = Some(image.id);
    }
    let id = last.ok_or_else(|| Failure::invalid("the build has no result"))?;
    let packed = packing.map(|packing| pack(inner, &id, &images, packing, &names));
    let (manifest, content) = packed.transpose()?.unzip();
    let catalog = inner.catalog.load();
    let image = catalog.images.get(&id).map(AsRef::as_ref);
    for name in &names {
        inner.event("tag", image, &name.familiar());
    }
    inner.event("create", image, &id.to_string());
    Ok((AddedImage { id, manifest }, content))
}

fn add_one(
    inner: &Arc<Inner>,
    image: &Complete,
    parent: Option<Digest>,
    names: Vec<Reference>,
) -> Result<(), Failure> {
    let new = NewImage {
        pins: pin(inner, image.document.layers())?,
        document: image.document.clone(),
        config: image.config.clone(),
        parent,
        names,
        target: None,
        source: Source::Here,
        packed: Vec::new(),
    };
    inner.add(vec![new], inner.options.clock.now()).map(drop)
}

/// Packs images for registries, and names the manifest, or the index if there are several.
fn pack(
    inner: &Arc<Inner>,
    id: &Digest,
    images: &[Complete],
    packing: &Packing,
    names: &[Reference],
) -> Result<(Descriptor, PackedImage), Failure> {
    let name = names
        .first()
        .map_or_else(|| id.short(), Reference::familiar);
    let catalog = inner.catalog.load_full();
    let Assembled {
        top,
        documents,
        pins,
        ..
    } = assemble(inner, &catalog, &name, images, packing)?;
    // Another build may take the names at once, and the content would be deleted with them.
    let mut own = Catalog::clone(&catalog);
    for (document, _) in &documents {
        own.manifests.read(&inner.content, &document.digest);
    }
    let content = collect(inner, &own, id, &[top.digest])?;
    inner.change(|catalog| {
        if !catalog.images.contains_key(id) {
            return Err(Failure::conflict(format!(
                "the image {name} was removed while its layers were packed"
            )));
        }
        for (document, _) in &documents {
            catalog.manifests.read(&inner.content, &document.digest);
        }
        catalog.unsynced.extend(pins.iter().map(ContentPin::digest));
        for name in names {
            catalog.name(name.clone(), *id, Some(top.digest));
            catalog.note_given(name.clone(), inner.options.clock.now());
        }
        for repository in &packing.repositories {
            let name = repository.clone().repository().with_digest(top.digest);
            catalog.name(name, *id, None);
        }
        Ok(())
    })?;
    inner.sync_later();
    Ok((top, content))
}
