//! Finds results of steps in the caches that a client has named.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::future::{join_all, try_join_all};
use parking_lot::Mutex;
use shoal_image::layer::LayerPin;
use shoal_image::oci::Descriptor;
use shoal_image::tar::write::END;
use shoal_image::{Digest, ImageStore};
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::time::Timestamp;
use shoal_registry::remote::LayerProgress;
use tokio::sync::OnceCell;

use super::assemble;
use super::format::{CachedLayer, CachedStep, EMPTY_LAYER};
use super::options::CacheSource;
use crate::content_provider::ContentProvider;
use crate::tree::blocking;
use crate::{BuildError, Job, Services, Tree};

/// The caches that a build reads. They are loaded when the first step has no result on this node.
#[derive(Debug, Default)]
pub struct ImportedCaches {
    imports: Mutex<Vec<Arc<Import>>>,
    /// Whether the build also writes caches.
    has_exports: bool,
}

#[derive(Debug)]
struct Import {
    source: CacheSource,
    lists: OnceCell<Vec<Arc<List>>>,
}

/// The results of one list.
#[derive(Debug)]
pub(crate) struct List {
    pub(super) provider: ContentProvider,
    steps: Vec<Arc<CachedStep>>,
    /// Positions of the steps by all of their keys.
    keys: HashMap<Digest, usize>,
    /// Definitions of steps that lead to results.
    followed: HashSet<Digest>,
    /// Packed layers by the digests of their uncompressed archives.
    pub(super) packed: HashMap<Digest, Descriptor>,
    /// Whether a layer could not be loaded. The other results may be lost, too.
    is_lost: AtomicBool,
    /// Whether the reason was more than a missing layer. Each further load could then take all attempts of a download.
    is_broken: AtomicBool,
}

/// A result in a cache. Its files need not be on this node.
#[derive(Debug, Clone)]
pub(crate) struct Hit {
    pub(crate) step: Arc<CachedStep>,
    pub(super) list: Arc<List>,
}

impl ImportedCaches {
    /// `has_exports` tells whether the build also writes caches.
    pub(crate) fn new(sources: Vec<CacheSource>, has_exports: bool) -> Self {
        let caches = Self {
            has_exports,
            ..Self::default()
        };
        caches.add(sources);
        caches
    }

    /// Adds caches. Clients name the same ones several times.
    pub(crate) fn add(&self, sources: Vec<CacheSource>) {
        let mut imports = self.imports.lock();
        for source in sources {
            if imports.iter().all(|import| import.source != source) {
                imports.push(Arc::new(Import {
                    source,
                    lists: OnceCell::new(),
                }));
            }
        }
    }

    pub(crate) fn has_imports(&self) -> bool {
        !self.imports.lock().is_empty()
    }

    /// Returns whether the build reads or writes caches outside of this node.
    pub(crate) fn are_used(&self) -> bool {
        self.has_exports || self.has_imports()
    }

    /// Returns the first result that has one of the keys.
    pub(crate) async fn find(
        &self,
        services: &Services,
        job: &Job,
        keys: &[Digest],
    ) -> Option<Hit> {
        let imports = self.imports.lock().clone();
        let loading = imports.iter().map(|import| async move {
            let load = || assemble::load(services, job, &import.source);
            import.lists.get_or_init(load).await.clone()
        });
        let lists = join_all(loading).await;
        lists.iter().flatten().find_map(|list| list.find(keys))
    }

    /// Returns whether a cache has results that were made from a step with this definition. Lists that no step
    /// has needed do not count.
    pub(crate) fn is_followed(&self, definition: &Digest) -> bool {
        let imports = self.imports.lock();
        let mut lists = imports
            .iter()
            .filter_map(|import| import.lists.get())
            .flatten();
        lists.any(|list| !list.is_lost() && list.followed.contains(definition))
    }
}

impl List {
    pub(super) fn new(
        provider: ContentProvider,
        steps: Vec<CachedStep>,
        followed: HashSet<Digest>,
        packed: HashMap<Digest, Descriptor>,
    ) -> Self {
        let steps: Vec<_> = steps.into_iter().map(Arc::new).collect();
        let mut keys = HashMap::new();
        for (position, step) in steps.iter().enumerate() {
            for key in [&step.definition].into_iter().chain(&step.keys) {
                keys.insert(*key, position);
            }
        }
        Self {
            provider,
            keys,
            followed,
            steps,
            packed,
            is_lost: AtomicBool::new(false),
            is_broken: AtomicBool::new(false),
        }
    }

    pub(super) fn is_lost(&self) -> bool {
        self.is_lost.load(Ordering::Relaxed)
    }

    fn find(self: &Arc<Self>, keys: &[Digest]) -> Option<Hit> {
        let mut keys = keys.iter().filter(|_| !self.is_lost());
        let position = keys.find_map(|key| self.keys.get(key))?;
        Some(Hit {
            step: Arc::clone(self.steps.get(*position)?),
            list: Arc::clone(self),
        })
    }
}

impl Hit {
    /// Returns the keys of the result if it has this definition. An unchanged step passes them on as they are.
    pub(crate) fn keys_of(&self, definition: &Digest) -> Option<Vec<Digest>> {
        (self.step.definition == *definition).then(|| self.step.keys.clone())
    }

    /// Returns the digests of the result's layers, with the times of their steps.
    pub(crate) fn layers(&self) -> impl Iterator<Item = (Digest, Option<Timestamp>)> {
        self.step
            .layers
            .iter()
            .map(|layer| (layer.digest, layer.created))
    }

    /// Returns the result if this node has all of its layers.
    pub(crate) fn present(&self, images: &ImageStore) -> Option<Tree> {
        let pins = self.step.layers.iter().map(|layer| {
            let pin = images.layers().pin_intact(&layer.digest)?;
            Some(Arc::new(pin.dated(layer.created)))
        });
        pins.collect()
    }

    /// Loads the layers that this node does not have. After a failure, no step finds a result in the same list
    /// again. Steps that have found one still load it, unless the cache is out of order.
    ///
    /// # Errors
    /// Fails if a layer cannot be loaded.
    pub(crate) async fn fetch(
        &self,
        images: &ImageStore,
        report: &(dyn Fn(LayerProgress) + Send + Sync),
    ) -> Result<Tree, BuildError> {
        if self.list.is_broken.load(Ordering::Relaxed) {
            let lost = || Failure::unavailable("one of its layers could not be loaded").into();
            return self.present(images).ok_or_else(lost);
        }
        let layers = self.step.layers.iter();
        let layers = layers.map(|layer| self.list.layer(images, layer, report));
        let fetched = try_join_all(layers).await;
        if let Err(error) = &fetched {
            self.list.is_lost.store(true, Ordering::Relaxed);
            let is_broken = error.failure.kind != ErrorKind::NotFound;
            self.list.is_broken.fetch_or(is_broken, Ordering::Relaxed);
        }
        Ok(fetched?.into_iter().map(Arc::new).collect())
    }
}

impl List {
    /// Gets a layer, with what its archive does not tell.
    pub(super) async fn layer(
        &self,
        images: &ImageStore,
        layer: &CachedLayer,
        report: &(dyn Fn(LayerProgress) + Send + Sync),
    ) -> Result<LayerPin, BuildError> {
        let store = Arc::clone(images.layers());
        if let Some(pin) = store.pin_intact(&layer.digest) {
            return Ok(pin.dated(layer.created));
        }
        let pin = if layer.digest == *EMPTY_LAYER {
            let layers = Arc::clone(&store);
            let add = move || Ok(layers.add(&END[..], None).map_err(Failure::from)?);
            blocking(add).await?
        } else {
            let packed = self.packed.get(&layer.digest).ok_or_else(|| {
                BuildError::invalid(format!(
                    "the cache does not name the layer {}",
                    layer.digest
                ))
            })?;
            let provider = &self.provider;
            provider
                .layer(images, packed, &layer.digest, report)
                .await?
        };
        if layer.digest == *EMPTY_LAYER || layer.created.is_none() {
            return Ok(pin.dated(layer.created));
        }
        let created = layer.created;
        let describe = move || Ok(store.describe(pin, created).map_err(Failure::from)?);
        Ok(blocking(describe).await?.dated(created))
    }
}
