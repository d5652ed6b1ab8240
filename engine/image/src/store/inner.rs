//! The state that all clones of `ImageStore` share, and the method `change` through which every
//! change of the catalog goes.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use parking_lot::{Mutex, RwLock};
use shoal_engine_sys::fs::Directory;
use shoal_proto::error::Failure;
use shoal_proto::time::Timestamp;

use super::open::reserve;
use super::signatures::SignatureFiles;
use super::stand_in::{self, Spared};
use crate::catalog::{Catalog, ImageEntry};
use crate::content::{ContentPin, ContentStore};
use crate::digest::Digest;
use crate::failure::failed;
use crate::layer::{LayerPin, LayerStore};
use crate::oci::document::Document;
use crate::reference::Reference;
use crate::snapshot::Snapshots;
use crate::types::{ImageEvent, ImageObserver, ImageStoreOptions, ImageUser, ImageUsers};

pub(crate) struct Inner {
    pub(crate) options: ImageStoreOptions,
    pub(crate) content: Arc<ContentStore>,
    pub(crate) layers: Arc<LayerStore>,
    pub(crate) snapshots: Snapshots,
    pub(crate) signatures: SignatureFiles,
    pub(crate) catalog: ArcSwap<Catalog>,
    /// Lock that is held while the catalog is changed, so that changes do not overwrite each other.
    pub(crate) writer: Mutex<()>,
    /// Whether the store keeps packed layers that a registry has.
    pub(crate) keep_packed: AtomicBool,
    /// Whether a thread that syncs the file system is running.
    pub(crate) syncing: AtomicBool,
    /// Layers that nothing needs but what the caller of `open_keeping` knows.
    pub(crate) kept: Mutex<Vec<LayerPin>>,
    pub(crate) users: RwLock<Option<Arc<dyn ImageUsers>>>,
    pub(crate) observer: RwLock<Option<Arc<dyn ImageObserver>>>,
    pub(crate) spared: Spared,
    /// Names of the images that a prune leaves.
    pub(crate) protected: ArcSwap<Vec<String>>,
}

impl Inner {
    fn root(&self) -> &Directory {
        self.layers.root()
    }

    pub(crate) fn users(&self, image: &Digest) -> Vec<ImageUser> {
        let users = self.users.read();
        users
            .as_ref()
            .map(|users| users.users(image))
            .unwrap_or_default()
    }

    pub(crate) fn event(&self, action: &'static str, image: Option<&ImageEntry>, name: &str) {
        if let Some(image) = image {
            let mut attributes = image.record.config.labels.clone().unwrap_or_default();
            attributes.insert("name".to_owned(), name.to_owned());
            self.tell(ImageEvent {
                action,
                id: image.id().to_string(),
                attributes,
            });
        }
    }

    /// Sends an event to the observer, if one is set.
    pub(crate) fn tell(&self, event: ImageEvent) {
        let observer = self.observer.read().as_ref().map(Arc::clone);
        if let Some(observer) = observer {
            observer.image_event(event);
        }
    }

    /// Changes the catalog on disk first, and then in memory for all readers. If `change` or
    /// writing to the disk fails, the catalog is unchanged.
    pub(crate) fn change<T>(
        &self,
        change: impl FnOnce(&mut Catalog) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        self.change_with(change, |catalog, only_grown| {
            let is_added = only_grown.is_some_and(|before| catalog.append(before, self.root()));
            if is_added {
                Ok(())
            } else {
                self.write(catalog)
            }
        })
    }

    /// Writes the whole catalog to the disk.
    fn write(&self, catalog: &mut Catalog) -> Result<(), Failure> {
        reserve::with_space(self.root(), || catalog.write(self.root()))
            .map_err(|error| failed("cannot write the catalog of images", &error))?;
        reserve::fill(self.root(), catalog.log.catalog_bytes());
        Ok(())
    }

    /// Changes the catalog in memory, and on disk a moment later. Writing to the disk can take long while
    /// an image is being synced. Only changes that may be lost in a power failure may use this function.
    pub(crate) fn change_soon<T>(
        self: &Arc<Self>,
        change: impl FnOnce(&mut Catalog) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let result = self.change_with(change, |catalog, before| {
            catalog.postpone(before);
            Ok(())
        })?;
        self.sync_later();
        Ok(result)
    }

    /// Changes the catalog. `store` also gets the catalog before if the new one only has more images or
    /// names.
    fn change_with<T>(
        &self,
        change: impl FnOnce(&mut Catalog) -> Result<T, Failure>,
        store: impl FnOnce(&mut Catalog, Option<&Catalog>) -> Result<(), Failure>,
    ) -> Result<T, Failure> {
        let _writer = self.writer.lock();
        let before = self.catalog.load_full();
        let mut catalog = Catalog::clone(&before);
        let result = change(&mut catalog)?;
        let keep_packed = self.keep_packed.load(Ordering::Relaxed);
        // Looking through all images would take the longer, the more there are.
        let growth = catalog.growth_since(&before).filter(|_| keep_packed);
        // After an error, the disk may have the old or the new catalog. So the next change writes all of it.
        let distrust_disk = |_: &Failure| {
            self.catalog.store(Arc::new(Catalog {
                is_stored: false,
                base: None,
                ..Catalog::clone(&before)
            }));
        };
        if let Some(needed) = growth {
            store(&mut catalog, Some(&*before)).inspect_err(distrust_disk)?;
            self.catalog.store(Arc::new(catalog));
            self.content.keep_more(needed);
            return Ok(result);
        }

        let needed = catalog.settle(keep_packed);
        store(&mut catalog, None).inspect_err(distrust_disk)?;
        let catalog = Arc::new(catalog);
        self.catalog.store(Arc::clone(&catalog));
        if !keep_packed {
            self.content.discard(&catalog.dropped);
        }
        self.content.keep_only(needed);
        self.signatures.keep_only(&catalog.manifests);
        Ok(result)
    }

    /// Writes the whole catalog to the disk, unless it is there and the log is empty.
    pub(crate) fn write_whole(&self) -> Result<(), Failure> {
        let catalog = self.catalog.load();
        if catalog.is_stored && catalog.log.is_empty() {
            return Ok(());
        }
        self.change_with(|_| Ok(()), |catalog, _| self.write(catalog))
    }

    /// Writes changes of the catalog that are only in memory yet.
    pub(crate) fn flush(&self) -> Result<(), Failure> {
        if self.catalog.load().is_stored {
            return Ok(());
        }
        self.change(|_| Ok(()))
    }

    /// Adds images and their names in one change of the catalog. Only images that are new to the
    /// catalog add references to their layers.
    pub(crate) fn add(
        self: &Arc<Self>,
        images: Vec<NewImage>,
        now: Timestamp,
    ) -> Result<Vec<Arc<ImageEntry>>, Failure> {
        // Until the catalog names the configurations, these pins protect them.
        let mut configs = Vec::with_capacity(images.len());
        for image in &images {
            let config = self.content.put(&image.config)?;
            stand_in::replace(self, &config.digest())?;
            configs.push(config);
        }
        let is_repeated = self.has_all(&images, &configs);
        let mut packed = Vec::new();
        let add = |catalog: &mut Catalog| {
            let mut added = Vec::new();
            let mut kept = Vec::new();
            for (image, config) in images.into_iter().zip(&configs) {
                let id = config.digest();
                let entry = match catalog.images.get(&id) {
                    Some(existing) => Arc::new(image.repeating(existing, catalog, now)),
                    None => {
                        let layers = image.document.layers().iter().copied();
                        catalog.unsynced.extend(layers.chain([id]));
                        kept.extend(image.pins);
                        let tagged = if image.names.is_empty() {
                            Timestamp::ZERO
                        } else {
                            now
                        };
                        Arc::new(ImageEntry {
                            last_used: now,
                            is_for_tasks: image.is_for_tasks,
                            is_built: image.is_built,
                            ..ImageEntry::new(id, image.document, image.parent, tagged)
                        })
                    }
                };
                catalog.images.insert(id, Arc::clone(&entry));
                if let Some(target) = image.target {
                    if image.source == Source::Registry {
                        catalog.origins.insert(target);
                    }
                    catalog.manifests.read(&self.content, &target);
                    catalog
                        .unsynced
                        .extend(image.packed.iter().map(ContentPin::digest));
                    packed.extend(image.packed);
                }
                for name in image.names {
                    catalog.name(name.clone(), id, image.target);
                    if image.source != Source::Peer {
                        catalog.note_given(name, now);
                    }
                }
                added.push(entry);
            }
            Ok((added, kept))
        };
        // Only the time of the name is new, and may be lost.
        let (added, pins) = if is_repeated {
            self.change_soon(add)?
        } else {
            self.change(add)?
        };

        pins.into_iter().for_each(LayerPin::keep);
        self.sync_later();
        Ok(added)
    }

    /// Returns whether the catalog has all images under the same names already, as after an unchanged build.
    fn has_all(&self, images: &[NewImage], configs: &[ContentPin]) -> bool {
        let catalog = self.catalog.load();
        let mut images = images.iter().zip(configs);
        images.all(|(image, config)| {
            let id = config.digest();
            let mut names = image.names.iter();
            catalog.images.contains_key(&id)
                && image.packed.is_empty()
                && names.all(|name| {
                    catalog.references.get(name) == Some(&id)
                        && catalog.targets.get(name) == image.target.as_ref()
                })
        })
    }

    /// Starts a thread that syncs the file system, and then clears the catalog's list of unsynced
    /// layers and stores the catalog. Does nothing if such a thread is already running.
    pub(crate) fn sync_later(self: &Arc<Self>) {
        if self.catalog.load().is_synced() || self.syncing.swap(true, Ordering::AcqRel) {
            return;
        }
        let inner = Arc::clone(self);
        let spawned = std::thread::Builder::new()
            .name("image-sync".to_owned())
            .spawn(move || inner.sync_all());
        if let Err(error) = spawned {
            // Clear the flag, so that adding the next image tries to start the thread again.
            self.syncing.store(false, Ordering::Release);
            tracing::warn!(%error, "cannot start the thread that syncs images to disk");
        }
    }

    fn sync_all(&self) {
        loop {
            let unsynced = self.catalog.load().unsynced.clone();
            let synced = if unsynced.is_empty() {
                self.flush()
            } else {
                self.layers.sync().map_err(Failure::from).and_then(|()| {
                    self.change(|catalog| {
                        for digest in &unsynced {
                            catalog.unsynced.remove(digest);
                        }
                        Ok(())
                    })
                })
            };
            self.syncing.store(false, Ordering::Release);
            if let Err(failure) = synced {
                tracing::error!(%failure, "cannot sync images to disk");
                return;
            }
            // An image may have been added after this thread read the catalog and before it cleared
            // the flag `syncing`. No new thread was started for that image, so this thread
            // continues.
            if self.catalog.load().is_synced() || self.syncing.swap(true, Ordering::AcqRel) {
                return;
            }
        }
    }
}

/// An image that is about to be added to the catalog. `pins` keep its layers from being deleted.
pub(crate) struct NewImage {
    /// Configuration as JSON. Its digest is the ID of the image.
    pub(crate) config: Vec<u8>,
    pub(crate) document: Document,
    pub(crate) parent: Option<Digest>,
    pub(crate) pins: Vec<LayerPin>,
    pub(crate) names: Vec<Reference>,
    /// Original manifest or index of the image, if there is one.
    pub(crate) target: Option<Digest>,
    pub(crate) source: Source,
    pub(crate) is_for_tasks: bool,
    pub(crate) is_built: bool,
    /// Manifests and packed layers. The pins protect them until the catalog names them.
    pub(crate) packed: Vec<ContentPin>,
}

impl NewImage {
    /// Returns an image that was made on this node, without names, parent and manifest.
    pub(crate) fn new(config: Vec<u8>, document: Document, pins: Vec<LayerPin>) -> Self {
        Self {
            config,
            document,
            parent: None,
            pins,
            names: Vec::new(),
            target: None,
            source: Source::Here,
            is_for_tasks: false,
            is_built: false,
            packed: Vec::new(),
        }
    }

    /// Returns the entry for this image if the catalog has it already.
    fn repeating(&self, existing: &ImageEntry, catalog: &Catalog, now: Timestamp) -> ImageEntry {
        let mut entry = existing.clone();
        if self.source == Source::Here {
            entry.parent = catalog.made_from(existing).or(self.parent);
        }
        if !self.names.is_empty() {
            entry.last_tag = now;
        }
        if self.is_for_tasks {
            return entry;
        }

        entry.is_for_tasks = false;
        entry.is_built = self.is_built && (existing.is_built || existing.is_for_tasks);
        // An image that is sent again is about to be deployed, and has no user's tag that protects it until then.
        if !entry.is_built || self.names.iter().any(super::sent::is_sent) {
            entry.deployed_in = None;
        }
        entry
    }
}

/// Where a new image comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    /// It was built, loaded, imported or committed on this node.
    Here,
    /// A registry has it under the digest of its manifest or index.
    Registry,
    /// Another node has sent it.
    Peer,
}
