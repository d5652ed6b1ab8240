//! Opens the store, and decides what stays of the files that it finds.
//!
//! Only what is certainly unused, or was never safely on disk, is deleted. An image stays if its configuration
//! is damaged (see `stand_in.rs`), and if the catalog is missing or older than the image.

pub(crate) mod reserve;

use std::cell::RefCell;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};
use shoal_proto::error::Failure;
use shoal_proto::time::Timestamp;

use super::inner::Inner;
use super::signatures::SignatureFiles;
use super::stand_in::Spared;
use crate::catalog::{Catalog, ImageEntry};
use crate::content::ContentStore;
use crate::digest::Digest;
use crate::failure::{failed, invalid};
use crate::layer::stream::Limits;
use crate::layer::{LayerPin, LayerStore};
use crate::oci::document::{Document, LONGEST_DOCUMENT, Outline};
use crate::snapshot::{SnapshotDriver, Snapshots};
use crate::types::ImageStoreOptions;

/// Opens the store. The layers `kept` stay, even if nothing uses them.
pub(crate) fn open(
    options: ImageStoreOptions,
    limits: Limits,
    driver: Option<SnapshotDriver>,
    kept: &BTreeSet<Digest>,
) -> Result<Arc<Inner>, Failure> {
    // Opening the store creates files, also on a full disk.
    if let Ok(root) = crate::folders::open_or_make(&options.root) {
        reserve::release(&root);
    }
    let layers = LayerStore::open(&options.root, limits)?;
    let content = ContentStore::open(layers.root(), limits)
        .map_err(|error| failed("cannot open the content of images", &error))?;
    let files = Files {
        content: &content,
        layers: &layers,
        lost: RefCell::default(),
    };
    let mut catalog = files.read_catalog().map_err(|error| {
        let root = options.root.display();
        failed(
            &format!("cannot read the catalog of images in {root}"),
            &error,
        )
    })?;
    catalog.read_manifests(&content);
    if catalog.is_outdated(layers.root()) {
        files.add_unlisted(&mut catalog);
    }

    // Add references to the layers of all images and containers first, because `collect`
    // deletes all layers without references.
    for image in catalog.images.values() {
        layers
            .pin_all(&image.record.layers)
            .into_iter()
            .for_each(LayerPin::keep);
    }
    let snapshots = Snapshots::open(&options.root, Arc::clone(&layers), driver)?;
    let kept = kept.iter().filter_map(|layer| layers.pin(layer)).collect();
    let spared = Spared::new(&catalog, &layers);
    layers.collect();
    content.keep_only(catalog.settle(true));
    let signatures = SignatureFiles::open(&options.root)
        .map_err(|error| failed("cannot open the signatures of images", &error))?;
    let protected = super::protected::read(layers.root());

    let inner = Arc::new(Inner {
        options,
        content,
        layers,
        snapshots,
        signatures,
        catalog: ArcSwap::from_pointee(catalog),
        writer: Mutex::default(),
        keep_packed: AtomicBool::new(true),
        syncing: AtomicBool::new(false),
        kept: Mutex::new(kept),
        protected: ArcSwap::from_pointee(protected),
        users: RwLock::default(),
        observer: RwLock::default(),
        spared,
    });
    inner.sync_later();
    Ok(inner)
}

/// Reads the configuration of an image.
pub(crate) fn read_document(content: &ContentStore, image: &Digest) -> Result<Document, Failure> {
    Document::parse(&content.read(image)?).map_err(invalid)
}

/// The files of a store that is being opened.
struct Files<'a> {
    content: &'a ContentStore,
    layers: &'a LayerStore,
    /// Layers and contents that were not on disk yet when the machine stopped.
    lost: RefCell<BTreeSet<Digest>>,
}

impl Files<'_> {
    fn read_catalog(&self) -> io::Result<Catalog> {
        let salvage = || {
            let images = self.complete_images(&BTreeSet::new());
            if !images.is_empty() {
                tracing::warn!(
                    images = images.len(),
                    "the catalog of images is missing: keeping the images without names"
                );
            }
            images.into_iter().map(|(id, _)| id).collect()
        };
        let check = |digest: &Digest| {
            let is_layer = self.layers.check(digest);
            if !self.content.check(digest) && !is_layer {
                self.lost.borrow_mut().insert(*digest);
            }
        };
        let document = |id: &Digest, outline: &Outline| self.document(id, outline);
        Catalog::read(self.layers.root(), salvage, check, document)
    }

    /// Returns the configuration of an image, or its stand-in. Returns `None` if a power failure has removed a
    /// part of the image.
    fn document(&self, image: &Digest, outline: &Outline) -> Option<Document> {
        let lost = self.lost.borrow();
        let read = read_document(self.content, image);
        let layers = read.as_ref().map(Document::layers).unwrap_or_default();
        if lost.contains(image) || layers.iter().any(|layer| lost.contains(layer)) {
            tracing::error!(%image, "dropping an image that was not on disk yet when the machine stopped");
            return None;
        }
        Some(read.unwrap_or_else(|failure| {
            tracing::error!(%image, %failure, "the configuration of an image is damaged: run 'shoal image verify'");
            // A pull would take the damaged file for the configuration.
            self.content.check(image);
            outline.document()
        }))
    }

    /// Returns the images whose configuration and layers the store has, except for the contents `known`.
    fn complete_images(&self, known: &BTreeSet<Digest>) -> Vec<(Digest, Document)> {
        let contents = self.content.sizes().into_iter();
        let unknown =
            contents.filter(|(id, size)| *size <= LONGEST_DOCUMENT && !known.contains(id));
        let images =
            unknown.filter_map(|(id, _)| Some((id, read_document(self.content, &id).ok()?)));
        let has_layer = |layer: &Digest| self.layers.record(layer).is_some();
        images
            .filter(|(_, document)| document.layers().iter().all(has_layer))
            .collect()
    }

    /// Adds the complete images that the catalog does not list, because somebody has restored an older one.
    fn add_unlisted(&self, catalog: &mut Catalog) {
        let unlisted = self.complete_images(&catalog.content());
        if unlisted.is_empty() {
            return;
        }
        let listed = catalog
            .images
            .values()
            .flat_map(|image| &image.record.layers);
        let mut trusted: BTreeSet<Digest> = listed.copied().collect();
        // The image may also be one whose line in the log a power failure has removed.
        let mut is_whole = |layer: &Digest| {
            trusted.contains(layer)
                || self.layers.write_tar(layer, &mut io::sink()).is_ok() && trusted.insert(*layer)
        };
        for (id, document) in unlisted {
            if document.layers().iter().all(&mut is_whole) {
                tracing::warn!(image = %id, "the catalog of images lacks an image: keeping it without a name");
                catalog
                    .unsynced
                    .extend(document.layers().iter().copied().chain([id]));
                let entry = ImageEntry::new(id, document, None, Timestamp::ZERO);
                catalog.images.insert(id, Arc::new(entry));
                catalog.postpone(None);
            }
        }
    }
}
