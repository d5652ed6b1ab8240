//! Images whose configuration was missing or damaged when the store was opened.
//!
//! Such an image keeps its names and its layers. A stand-in takes the place of its configuration, so the image can
//! be listed and removed. Nothing can be made from it until a pull, a load, a build or the user brings the
//! configuration back.

use std::sync::Arc;

use shoal_proto::error::Failure;

use crate::catalog::{ImageEntry, Outline};
use crate::digest::Digest;
use crate::document::{Document, RootFs};
use crate::inner::Inner;
use crate::layer::{LayerPin, LayerStore};
use crate::open::read_document;
use crate::platform::Platform;

/// Returns the stand-in for the configuration of an image.
pub(super) fn document(outline: &Outline, store: &LayerStore) -> Document {
    // Older versions of Shoal did not note the layers, so each one may belong to the image.
    let all = || store.all().iter().map(|layer| layer.digest).collect();
    let platform = outline
        .platform
        .as_deref()
        .map_or_else(Platform::host, Platform::parse);
    Document {
        architecture: platform.architecture,
        variant: platform.variant,
        os: platform.os,
        comment: "the configuration is damaged: run 'shoal image verify'".to_owned(),
        rootfs: Some(RootFs {
            kind: "layers".to_owned(),
            diff_ids: outline.layers.clone().unwrap_or_else(all),
        }),
        is_stand_in: true,
        ..Document::default()
    }
}

/// Fails if an image has a stand-in. The error says "not found", because clients then pull the image.
pub(super) fn refuse(image: &ImageEntry, name: &str) -> Result<(), Failure> {
    if !image.document.is_stand_in {
        return Ok(());
    }
    Err(Failure::not_found(format!(
        "No such image: {name}: its configuration {} is damaged: repair the image with 'shoal image verify \
         {name}', or pull, load or build it again",
        image.id().short()
    )))
}

/// Replaces the stand-in of an image, if it has one, by the configuration on disk.
///
/// # Errors
/// Fails if the configuration is still damaged, or the disk cannot be written.
pub(super) fn replace(inner: &Inner, id: &Digest) -> Result<(), Failure> {
    let is_stand_in = |image: &&Arc<ImageEntry>| image.document.is_stand_in;
    if inner
        .catalog
        .load()
        .images
        .get(id)
        .filter(is_stand_in)
        .is_none()
    {
        return Ok(());
    }
    let document = read_document(&inner.content, id)?;
    // The store does not know a file that the user has put back.
    let _config = inner.content.put(&inner.content.read(id)?)?;
    let pins = inner.layers.pin_all(document.layers());
    let replaced = inner.change(|catalog| {
        let Some(old) = catalog.images.get(id).filter(is_stand_in).cloned() else {
            return Ok(None);
        };
        let entry = ImageEntry {
            last_used: old.last_used,
            ..ImageEntry::new(*id, document, old.parent, old.last_tag)
        };
        catalog.images.insert(*id, Arc::new(entry));
        catalog.read_manifests(&inner.content);
        Ok(Some(old))
    })?;
    if let Some(old) = replaced {
        pins.into_iter().for_each(LayerPin::keep);
        for layer in &old.record.layers {
            inner.layers.release(layer)?;
        }
    }
    Ok(())
}
