//! Images whose configuration was missing or damaged when the store was opened.
//!
//! Such an image keeps its names, and [`Spared`] keeps its layers. A stand-in without layers takes the place of its
//! configuration, so the image can be listed and removed. Nothing can be made from it until a pull, a load, a build
//! or the user brings the configuration back.

use std::collections::{BTreeMap, HashMap};
use std::sync::Arc;

use parking_lot::Mutex;
use shoal_proto::error::{Failure, chain};

use super::inner::Inner;
use super::open::read_document;
use crate::catalog::{Catalog, ImageEntry};
use crate::digest::Digest;
use crate::layer::{LayerPin, LayerStore};

/// The layers that stay for each image with a stand-in.
#[derive(Default)]
pub(crate) struct Spared(Mutex<BTreeMap<Digest, Vec<Digest>>>);

impl Spared {
    /// Adds references to the layers. All other users of layers must have added theirs.
    pub(crate) fn new(catalog: &Catalog, store: &Arc<LayerStore>) -> Self {
        let outlines = catalog
            .images
            .values()
            .filter_map(|image| Some((image.id(), &image.document.stand_in.as_ref()?.layers)));
        let (known, unknown): (Vec<_>, Vec<_>) = outlines.partition(|(_, layers)| layers.is_some());
        if known.is_empty() && unknown.is_empty() {
            return Self::default();
        }
        let mut by_short: HashMap<String, Vec<Digest>> = HashMap::new();
        for layer in store.all() {
            by_short
                .entry(layer.digest.short())
                .or_default()
                .push(layer.digest);
        }
        let mut spared: BTreeMap<Digest, Vec<Digest>> = BTreeMap::new();
        for (id, shorts) in known {
            let layers = shorts
                .iter()
                .flatten()
                .filter_map(|short| by_short.get(short));
            spared.insert(id, layers.flatten().copied().collect());
        }
        if !unknown.is_empty() {
            // Without an outline, each unused layer may belong to the image, or be what a power failure has left.
            let unused = by_short
                .values()
                .flatten()
                .filter(|layer| store.count(layer) == 0);
            let whole = Vec::from_iter(unused.filter(|layer| store.check(layer)).copied());
            spared.extend(unknown.into_iter().map(|(id, _)| (id, whole.clone())));
        }
        let pins = spared
            .values()
            .flatten()
            .filter_map(|layer| store.pin(layer));
        pins.for_each(LayerPin::keep);
        Self(Mutex::new(spared))
    }

    /// Gives up the layers that stay for an image. Blocks the calling thread.
    pub(crate) fn release(&self, image: &Digest, store: &LayerStore) {
        let layers = self.0.lock().remove(image);
        for layer in layers.into_iter().flatten() {
            if let Err(error) = store.release(&layer) {
                tracing::warn!(%layer, "cannot remove an unused layer: {}", chain(&error));
            }
        }
    }
}

/// Fails if an image has a stand-in. The error says "not found", because clients then pull the image.
pub(crate) fn refuse(image: &ImageEntry, name: &str) -> Result<(), Failure> {
    if !image.is_stand_in() {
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
pub(crate) fn replace(inner: &Inner, id: &Digest) -> Result<(), Failure> {
    let stand_in = |catalog: &Catalog| {
        catalog
            .images
            .get(id)
            .filter(|image| image.is_stand_in())
            .cloned()
    };
    if stand_in(&inner.catalog.load()).is_none() {
        return Ok(());
    }
    let document = read_document(&inner.content, id)?;
    let pins = inner.layers.pin_all(document.layers());
    let is_replaced = inner.change(|catalog| {
        let Some(old) = stand_in(catalog) else {
            return Ok(false);
        };
        let entry = ImageEntry {
            last_used: old.last_used,
            is_for_tasks: old.is_for_tasks,
            is_built: old.is_built,
            deployed_in: old.deployed_in,
            ..ImageEntry::new(*id, document, old.parent, old.last_tag)
        };
        catalog.images.insert(*id, Arc::new(entry));
        // The user may also have put manifests and packed layers back.
        inner.content.find_new_files()?;
        catalog.read_manifests(&inner.content);
        Ok(true)
    })?;
    if is_replaced {
        pins.into_iter().for_each(LayerPin::keep);
        inner.spared.release(id, &inner.layers);
    }
    Ok(())
}
