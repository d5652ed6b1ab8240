//! [`Usage`], an entry of the lists that `docker buildx du` and `docker system df` show.

use std::collections::{BTreeMap, BTreeSet};

use shoal_buildkit::control::UsageRecord;
use shoal_image::Digest;
use shoal_proto::time::Timestamp;

use super::record::Record;
use super::{Cache, Outputs, RecordId};
use crate::Tree;
use crate::progress::timestamp;

/// A result of a step, a kept folder of a client, or a cache mount.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Usage {
    pub id: String,
    /// Entries on whose layers this one lies. They can only be deleted after it.
    pub parents: Vec<String>,
    /// `regular`, `source.local`, `source.git.checkout` or `exec.cachemount`.
    pub kind: String,
    pub description: String,
    pub bytes: u64,
    pub created: Timestamp,
    pub last_used: Timestamp,
    /// Number of builds that have used the entry.
    pub uses: u64,
    /// Whether a running build needs the entry.
    pub is_in_use: bool,
    /// Whether images have the same layers, so that a deletion frees no space.
    pub is_shared: bool,
    /// Whether builds change the files.
    pub is_mutable: bool,
}

impl From<Usage> for UsageRecord {
    fn from(usage: Usage) -> Self {
        Self {
            id: usage.id,
            mutable: usage.is_mutable,
            in_use: usage.is_in_use,
            size: i64::try_from(usage.bytes).unwrap_or(i64::MAX),
            parent: usage.parents.first().cloned().unwrap_or_default(),
            created_at: Some(timestamp(usage.created)),
            last_used_at: Some(timestamp(usage.last_used)),
            usage_count: i64::try_from(usage.uses).unwrap_or(i64::MAX),
            description: usage.description,
            record_type: usage.kind,
            shared: usage.is_shared,
            parents: usage.parents,
        }
    }
}

impl Cache {
    /// Lists the results of steps. `images` are the layers that images need.
    pub(super) fn list(&self, images: &BTreeSet<Digest>) -> Vec<Usage> {
        let state = self.state();
        let kept = state.records.values().filter_map(|record| {
            let outputs = state.outputs.get(&record.id)?;
            Some(describe(record, outputs, images))
        });
        kept.collect()
    }

    /// Returns the size in bytes of the layers that only the cache has. `images` are the layers that images need.
    pub fn own_bytes(&self, images: &BTreeSet<Digest>) -> u64 {
        let state = self.state();
        let trees = state.outputs.values().flat_map(|outputs| outputs.iter());
        let pins = trees.flat_map(|tree| match tree {
            Tree::Layers(pins) => pins.iter(),
            Tree::Folder(_) => [].iter(),
        });
        let layers = pins.map(|pin| (pin.record().digest, pin.record().bytes));
        let own: BTreeMap<_, _> = layers
            .filter(|(layer, _)| !images.contains(layer))
            .collect();
        own.values().sum()
    }

    /// Deletes a result. Returns false if it does not exist, or if a build uses it. Blocks the calling thread.
    pub(super) fn remove(&self, id: &str) -> bool {
        let id = RecordId(id.to_owned());
        let outputs = {
            let mut state = self.state();
            let used = state.outputs.get(&id).map(is_used);
            if used != Some(false) {
                return false;
            }
            state.delete(&id)
        };
        // This deletes the layers that nothing else needs.
        drop(outputs);
        true
    }
}

/// Returns whether a build has a copy of a result.
fn is_used(outputs: &Outputs) -> bool {
    Outputs::strong_count(outputs) > 1
}

fn describe(record: &Record, outputs: &Outputs, images: &BTreeSet<Digest>) -> Usage {
    let tops = outputs.iter().filter_map(Tree::layers);
    let mut tops = tops.filter_map(|layers| layers.last().copied());
    Usage {
        id: record.id.0.clone(),
        parents: record.parents.iter().map(|id| id.0.clone()).collect(),
        kind: record.description.kind.clone(),
        description: record.description.text.clone(),
        bytes: record.bytes,
        created: record.created,
        last_used: record.last_used,
        uses: record.uses,
        is_in_use: is_used(outputs),
        is_shared: tops.any(|layer| images.contains(&layer)),
        is_mutable: false,
    }
}
