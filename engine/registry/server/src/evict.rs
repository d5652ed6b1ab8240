//! Chooses the copies of other registries' images that go when the quota is used up: those that clients have
//! not asked for the longest.
//!
//! The times are only in memory, so that a pull writes nothing. After a restart, all copies count as old.

use std::collections::{BTreeSet, HashMap, HashSet};

use parking_lot::Mutex;
use shoal_image::Digest;

use crate::index::Index;

/// Seconds for which a copy stays after a client has asked for it. The client may still pull its layers.
const IN_USE: u64 = 600;

/// Seconds since the epoch at which a client last asked for a manifest, by repository and digest.
#[derive(Debug, Default)]
pub(crate) struct Uses(Mutex<HashMap<(String, Digest), u64>>);

impl Uses {
    pub(crate) fn note(&self, repository: &str, manifest: Digest, now: u64) {
        self.0.lock().insert((repository.to_owned(), manifest), now);
    }

    /// Removes the oldest eighth of the manifests that are not in use, so that the search pays off. Returns
    /// false if there are none. Blocks the calling thread.
    pub(crate) fn evict(&self, index: &Index, now: u64) -> Result<bool, redb::Error> {
        let mut stored = HashSet::new();
        for repository in index.repositories("", usize::MAX, |_| true)?.names {
            let manifests = index.manifests(&repository)?.into_keys();
            stored.extend(manifests.map(|manifest| (repository.clone(), manifest)));
        }
        let mut unused: Vec<_> = {
            let mut times = self.0.lock();
            times.retain(|key, at| stored.contains(key) || *at + IN_USE > now);
            let with_time = |key| (times.get(&key).copied().unwrap_or(0), key);
            stored.into_iter().map(with_time).collect()
        };
        unused.retain(|(at, _)| at + IN_USE <= now);
        unused.sort_unstable();
        unused.truncate(unused.len().div_ceil(8));

        let mut chosen: HashMap<String, BTreeSet<Digest>> = HashMap::new();
        for (_, (repository, manifest)) in unused {
            chosen.entry(repository).or_default().insert(manifest);
        }
        for (repository, manifests) in &chosen {
            index.remove_manifests(repository, manifests)?;
        }
        Ok(!chosen.is_empty())
    }
}
