//! The digests of the latest states. Two managers are seldom at the same entry, so one has to look back.

use std::collections::VecDeque;

use parking_lot::Mutex;
use shoal_proto::level::OLDEST_LEVEL;

use crate::raft::state::State;

/// More entries than the log keeps with default settings.
const CAPACITY: usize = 16_384;

/// Indexes with their digests, in ascending order.
#[derive(Debug, Default)]
pub(crate) struct Digests(Mutex<VecDeque<(u64, u64)>>);

impl Digests {
    pub(crate) fn note(&self, state: &State) {
        // Stores of an old level may differ until the entry that raises it.
        if let Some(id) = state.applied
            && state.store.level() >= OLDEST_LEVEL
        {
            // Entries of different leaders differ, even if they change nothing.
            self.push(
                id.index,
                state.store.digest() ^ id.committed_leader_id().term,
            );
        }
    }

    fn push(&self, index: u64, digest: u64) {
        let mut known = self.0.lock();
        // A restarted core applies its entries again.
        if known.back().is_some_and(|(last, _)| *last >= index) {
            return;
        }

        if known.len() == CAPACITY {
            known.pop_front();
        }
        known.push_back((index, digest));
    }

    /// Returns `None` if the entry is too old, too new, or was skipped by a snapshot.
    pub(crate) fn at(&self, index: u64) -> Option<u64> {
        let known = self.0.lock();
        let position = known.binary_search_by_key(&index, |(at, _)| *at).ok()?;
        Some(known[position].1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_latest_applied_entries_have_a_digest() {
        let digests = Digests::default();
        for index in (1..20_000).chain([30_000, 5]) {
            digests.push(index, index + 1);
        }
        let found = [5, 10_000, 25_000, 30_000].map(|index| digests.at(index));
        assert_eq!(found, [None, Some(10_001), None, Some(30_001)]);
    }
}
