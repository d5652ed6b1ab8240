//! The results of earlier steps, by what the steps did with which files.
//!
//! [`Cache`] finds results by their keys, which `cache/key.rs` computes. [`journal`] stores the [`record`]s on
//! the disk.
//!
//! ## Design notes
//! - A result consists of layers of the image store. The cache holds a pin for each of them. The image store
//!   deletes unpinned layers when it is opened, and therefore gets the list [`kept_layers`] first.
//! - A deleted result leaves a record without layers as long as there are later results that were made from
//!   it. The record tells the builder that these results exist, so that it looks for them before it runs the
//!   deleted step again.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::path::Path;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use shoal_engine_sys::fs::Directory;
use shoal_image::layer::{LayerPin, LayerStore};
use shoal_image::{Digest, ImageStore};
use shoal_kit::clock::Clock;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::time::Timestamp;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

use crate::{BuilderOptions, Tree};

pub mod collect;
pub mod filter;
mod journal;
pub(crate) mod key;
pub mod prune;
mod record;
mod usage;

use collect::CacheRules;
use journal::{Change, Journal, Records};
use record::Record;
pub use record::{Description, RecordId};
pub use usage::Usage;

/// Name of the cache's folder in the folder of the builder.
const FOLDER: &str = "cache";

/// Time between a new result and the sync of its files.
const SYNC_DELAY: Duration = Duration::from_secs(5);

/// Minimum time between two notes that a result was used.
const USE_PRECISION: Duration = Duration::from_secs(60);

/// Files of all outputs of a step.
pub(crate) type Outputs = Arc<[Tree]>;

/// Result of a step.
#[derive(Debug, Clone)]
pub(crate) struct StepResult {
    /// `None` if the cache does not keep the result.
    pub(crate) id: Option<RecordId>,
    pub(crate) outputs: Outputs,
}

/// A result to keep.
#[derive(Debug)]
pub(crate) struct NewResult {
    pub(crate) keys: Vec<Digest>,
    /// Keys of the result in the cache elsewhere from which it comes.
    pub(crate) foreign_keys: Vec<Digest>,
    /// Digest of what the step does; `None` for sources.
    pub(crate) operation: Option<Digest>,
    /// Definitions of the step's inputs.
    pub(crate) inputs: Vec<Digest>,
    /// Results from which the step has made this one.
    pub(crate) sources: Vec<(Option<RecordId>, Tree)>,
    pub(crate) outputs: Outputs,
    pub(crate) description: Description,
    /// Text that [`Cache::find_noted`] returns with the result.
    pub(crate) note: String,
}

#[derive(Debug)]
struct State {
    records: Records,
    outputs: HashMap<RecordId, Outputs>,
    keys: HashMap<Digest, RecordId>,
    /// What the steps of all results did. Deleted results may still count.
    operations: HashSet<Digest>,
    /// Number of records for each definition of their inputs.
    followed: HashMap<Digest, usize>,
    journal: Journal,
    is_sync_planned: bool,
    rules: CacheRules,
    /// Number of results since the start, which makes their names unique.
    count: u64,
}

/// The cache of the builder. It survives restarts. Clones are cheap and share everything.
#[derive(Debug, Clone)]
pub struct Cache(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    layers: Arc<LayerStore>,
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
    /// Tells the collector that there is something new.
    changed: Arc<Notify>,
    collector: OnceLock<AbortOnDropHandle<()>>,
}

impl Drop for Inner {
    /// Leaves the layers to the next daemon. The store would delete them with their last pins.
    fn drop(&mut self) {
        let state = self.state.get_mut();
        let layers = state.records.values().flat_map(Record::layers);
        layers
            .filter_map(|layer| self.layers.pin(layer))
            .for_each(LayerPin::keep);
    }
}

/// Returns the layers that the cache needs. `root` is the folder of the builder.
///
/// # Errors
/// Fails if the records cannot be read.
pub fn kept_layers(root: &Path) -> Result<BTreeSet<Digest>, Failure> {
    let records = journal::read(&root.join(FOLDER)).map_err(|error| unreadable(&error))?;
    Ok(records.values().flat_map(Record::layers).copied().collect())
}

fn unreadable(error: &std::io::Error) -> Failure {
    let text = format!("cannot read the records of the build cache: {error}");
    Failure::new(ErrorKind::Internal, text)
}

impl Cache {
    /// Opens the cache. Results whose layers are missing do not count.
    ///
    /// # Errors
    /// Fails if the disk cannot be read or written.
    pub fn open(options: &BuilderOptions, images: &ImageStore) -> Result<Self, Failure> {
        let open = |path: &Path| -> std::io::Result<(Journal, Records)> {
            let directory: Directory = shoal_image::folders::open_or_make(path)?;
            Journal::open(directory)
        };
        let (journal, records) =
            open(&options.root.join(FOLDER)).map_err(|error| unreadable(&error))?;
        let mut state = State {
            records: Records::new(),
            outputs: HashMap::new(),
            keys: HashMap::new(),
            operations: HashSet::new(),
            followed: HashMap::new(),
            journal,
            is_sync_planned: false,
            rules: CacheRules::default(),
            count: 0,
        };
        // The newest result counts if several have the same key.
        let mut records: Vec<_> = records.into_values().collect();
        records.sort_by_key(|record| record.created);
        for record in records {
            // Steps are also found behind results that were deleted.
            let outputs = pin(images.layers(), &record);
            if outputs.is_none() && record.outputs.is_some() {
                state.journal.note(&Change::Remove { id: record.id });
            } else {
                state.insert(record, outputs);
            }
        }
        let cache = Self(Arc::new(Inner {
            layers: Arc::clone(images.layers()),
            clock: Arc::clone(&options.clock),
            state: Mutex::new(state),
            changed: Arc::default(),
            collector: OnceLock::new(),
        }));
        // The cache has pins of its own now.
        images.release_kept();
        Ok(cache)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.state.lock()
    }

    /// Returns the result with a key, and notes its use. Results with damaged layers do not count.
    pub(crate) fn find(&self, key: &Digest) -> Option<StepResult> {
        let mut state = self.state();
        let id = state.keys.get(key)?.clone();
        let outputs = state.outputs.get(&id)?.clone();
        let layers = outputs.iter().filter_map(Tree::layers).flatten();
        if !layers
            .into_iter()
            .all(|layer| self.0.layers.is_intact(&layer))
        {
            return None;
        }
        state.note_use(&id, self.0.clock.now());
        Some(StepResult {
            id: Some(id),
            outputs,
        })
    }

    /// Returns the result with a key like [`Self::find`], and its note.
    pub(crate) fn find_noted(&self, key: &Digest) -> Option<(StepResult, String)> {
        let found = self.find(key)?;
        let note = self.state().records.get(found.id.as_ref()?)?.note.clone();
        Some((found, note))
    }

    /// Keeps a result, which may replace others with the same keys.
    pub(crate) fn add(&self, new: NewResult) -> StepResult {
        let layers: Option<Vec<_>> = new.outputs.iter().map(Tree::layers).collect();
        let (Some(layers), Some(key)) = (layers, new.keys.first()) else {
            return StepResult {
                id: None,
                outputs: new.outputs,
            };
        };
        let now = self.0.clock.now();
        let mut state = self.state();
        state.count += 1;
        let below = lower(&new.sources, &layers);
        let record = Record {
            id: RecordId::new(key, now, state.count),
            parents: below.iter().filter_map(|(id, _)| id.clone()).collect(),
            bytes: own_bytes(&new.outputs, &below),
            keys: new.keys,
            foreign_keys: new.foreign_keys,
            operation: new.operation,
            inputs: new.inputs,
            outputs: Some(layers),
            times: new.outputs.iter().flat_map(Tree::times).collect(),
            description: new.description,
            note: new.note,
            created: now,
            last_used: now,
            noted: now,
            uses: 1,
        };
        let id = record.id.clone();
        let keys = record.keys.iter();
        let replaced: BTreeSet<_> = keys
            .filter_map(|key| state.keys.get(key).cloned())
            .collect();
        state.journal.note(&Change::Add(Box::new(record.clone())));
        state.insert(record, Some(Arc::clone(&new.outputs)));
        let lost = replaced.iter().filter_map(|id| state.delete_if_lost(id));
        drop_later(lost.collect());
        self.sync_later(&mut state);
        self.0.changed.notify_one();
        StepResult {
            id: Some(id),
            outputs: new.outputs,
        }
    }

    /// Deletes all results. Blocks the calling thread.
    pub(crate) fn clear(&self) {
        let mut state = self.state();
        let ids: Vec<_> = state.records.keys().cloned().collect();
        for id in &ids {
            state.forget(id);
        }
        let outputs = std::mem::take(&mut state.outputs);
        drop(state);
        self.sync();
        if !outputs.is_empty() {
            tracing::warn!(
                results = outputs.len(),
                "emptying the build cache, because a layer was damaged"
            );
        }
    }

    /// Lets a known result also be found under another key.
    pub(crate) fn add_key(&self, key: Digest, found: &StepResult) {
        let Some(id) = &found.id else { return };
        let mut state = self.state();
        if state.keys.get(&key) == Some(id) {
            return;
        }
        let Some(record) = state.records.get_mut(id) else {
            return;
        };
        if let Some(lost) = record.add_key(key) {
            state.forget_key(&lost, id);
        }
        state.keys.insert(key, id.clone());
        let id = id.clone();
        state.journal.note(&Change::AddKey { id, key });
    }

    /// Returns the keys of a result for a cache elsewhere.
    pub(crate) fn exported_keys(&self, id: &RecordId) -> Vec<Digest> {
        let state = self.state();
        let record = state.records.get(id);
        record.map_or_else(Vec::new, |record| record.exported_keys().to_vec())
    }

    /// Returns whether the cache may have results of steps that did the same.
    pub(crate) fn knows(&self, operation: &Digest) -> bool {
        self.state().operations.contains(operation)
    }

    /// Returns whether the cache has results that were made from a step with this definition.
    pub(crate) fn is_followed(&self, definition: &Digest) -> bool {
        self.state().followed.contains_key(definition)
    }

    /// Syncs the disk in a few seconds, so that later results of the same build need no sync of their own.
    fn sync_later(&self, state: &mut State) {
        let Ok(runtime) = Handle::try_current() else {
            return;
        };
        if std::mem::replace(&mut state.is_sync_planned, true) {
            return;
        }
        let cache = self.clone();
        runtime.spawn(async move {
            tokio::time::sleep(SYNC_DELAY).await;
            // The runtime waits for blocking tasks when it ends, so none is lost.
            drop(tokio::task::spawn_blocking(move || cache.sync()));
        });
    }

    /// Writes all results to the disk. Blocks the calling thread.
    fn sync(&self) {
        let unsynced = {
            let mut state = self.state();
            state.is_sync_planned = false;
            state.journal.unsynced()
        };
        if let Err(error) = self.0.layers.sync() {
            tracing::warn!(%error, "cannot sync the build cache");
            return;
        }
        let mut state = self.state();
        let state = &mut *state;
        state.journal.set_synced(unsynced, &state.records);
    }
}

impl State {
    fn insert(&mut self, record: Record, outputs: Option<Outputs>) {
        let id = record.id.clone();
        for key in &record.keys {
            self.keys.insert(*key, id.clone());
        }
        self.operations.extend(record.operation);
        for input in &record.inputs {
            *self.followed.entry(*input).or_default() += 1;
        }
        if let Some(outputs) = outputs {
            self.outputs.insert(id.clone(), outputs);
        }
        self.records.insert(id, record);
    }

    /// Removes a key, unless it belongs to a newer record by now.
    fn forget_key(&mut self, key: &Digest, id: &RecordId) {
        if self.keys.get(key) == Some(id) {
            self.keys.remove(key);
        }
    }

    /// Deletes a result that no key leads to any more.
    fn delete_if_lost(&mut self, id: &RecordId) -> Option<Outputs> {
        let mut keys = self.records.get(id)?.keys.iter();
        let is_found = keys.any(|key| self.keys.get(key) == Some(id));
        if is_found { None } else { self.delete(id) }
    }

    /// Deletes a result. Its record stays as long as there are results that were made from it. Returns the
    /// files, which the caller drops without the lock.
    fn delete(&mut self, id: &RecordId) -> Option<Outputs> {
        let outputs = self.outputs.remove(id);
        let mut unused = vec![id.clone()];
        while let Some(id) = unused.pop() {
            let Some(record) = self.records.get_mut(&id) else {
                continue;
            };
            if self.outputs.contains_key(&id) {
                continue;
            }
            // A newer result may have taken the keys over.
            let mut keys = record.keys.iter();
            let keys_lead_on =
                keys.any(|key| self.keys.get(key) == Some(&id) && self.followed.contains_key(key));
            if !keys_lead_on {
                unused.extend(self.forget(&id));
            } else if record.outputs.take().is_some() {
                let change = Change::Add(Box::new(record.clone()));
                self.journal.note(&change);
            }
        }
        outputs
    }

    /// Removes a record. Returns those that it has followed as the last one.
    fn forget(&mut self, id: &RecordId) -> Vec<RecordId> {
        let Some(record) = self.records.remove(id) else {
            return Vec::new();
        };
        for key in &record.keys {
            self.forget_key(key, id);
        }
        self.journal.note(&Change::Remove { id: id.clone() });
        let mut unfollowed = Vec::new();
        for input in &record.inputs {
            let count = self.followed.get_mut(input);
            if count.is_some_and(|count| {
                *count -= 1;
                *count == 0
            }) {
                self.followed.remove(input);
                unfollowed.extend(self.keys.get(input).cloned());
            }
        }
        unfollowed
    }

    fn note_use(&mut self, id: &RecordId, now: Timestamp) {
        let Some(record) = self.records.get_mut(id) else {
            return;
        };
        record.uses += 1;
        record.last_used = now;
        if now.since(record.noted) < USE_PRECISION {
            return;
        }
        record.noted = now;
        let (id, uses) = (id.clone(), record.uses);
        self.journal.note(&Change::Use { id, at: now, uses });
    }
}

/// Releases results on another thread, because this can delete many files.
fn drop_later(outputs: Vec<Outputs>) {
    if let Ok(runtime) = Handle::try_current()
        && !outputs.is_empty()
    {
        drop(runtime.spawn_blocking(move || drop(outputs)));
    }
}

/// Pins the layers of a record. Returns `None` if one is missing.
fn pin(layers: &Arc<LayerStore>, record: &Record) -> Option<Outputs> {
    let outputs = record.outputs.as_ref()?.iter();
    let mut times = record.times.iter().copied();
    let mut dated = |layer| {
        let pin = layers.pin(layer)?;
        let time = times.next().unwrap_or(pin.record().created);
        Some(Arc::new(pin.dated(time)))
    };
    outputs
        .map(|output| output.iter().map(&mut dated).collect::<Option<Tree>>())
        .collect()
}

/// Selects the sources whose layers a result contains.
fn lower<'a>(
    sources: &'a [(Option<RecordId>, Tree)],
    outputs: &[Vec<Digest>],
) -> Vec<&'a (Option<RecordId>, Tree)> {
    let is_below = |source: &&(Option<RecordId>, Tree)| {
        let layers = source.1.layers().unwrap_or_default();
        !layers.is_empty() && outputs.iter().any(|output| output.starts_with(&layers))
    };
    sources.iter().filter(is_below).collect()
}

/// Returns the size of the layers that a step has added to its sources.
fn own_bytes(outputs: &[Tree], below: &[&(Option<RecordId>, Tree)]) -> u64 {
    let below = below.iter().filter_map(|(_, tree)| tree.layers());
    let mut seen: BTreeSet<_> = below.flatten().collect();
    let pins = outputs.iter().flat_map(|output| match output {
        Tree::Layers(pins) => pins.iter(),
        Tree::Folder(_) => [].iter(),
    });
    let records = pins.map(|pin| pin.record());
    let own = records.filter(|layer| seen.insert(layer.digest));
    own.map(|layer| layer.bytes).sum()
}
