//! Finds members that answer the leader but do not store its entries.
//!
//! ## Design notes
//! A manager with a full disk starts its raft core again and again, and answers heartbeats in between. It cannot help
//! to commit a change, so nobody may stop or demote another manager because this one seems to be there.

use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;

use crate::raft::node::RaftNode;

/// The indexes that this manager had applied in the last seconds, the oldest first.
#[derive(Debug, Default)]
pub(super) struct DueEntries(Mutex<[u64; 4]>);

impl DueEntries {
    /// Records the applied index. Must be called about once a second.
    pub(super) fn note(&self, applied: u64) {
        let mut indexes = self.0.lock();
        indexes[0] = applied;
        indexes.rotate_left(1);
    }

    /// Returns the index that every member should have stored by now.
    fn index(&self) -> u64 {
        self.0.lock()[0]
    }
}

impl RaftNode {
    /// Returns whether this leader knows that a voter lacks an entry that was committed seconds ago.
    pub(crate) fn lags(&self, member: u64) -> bool {
        self.lacks(member, self.due.index())
    }

    /// Returns the index of the last entry that this manager has applied.
    pub(super) fn applied_index(&self) -> u64 {
        self.cell().load().applied.map_or(0, |id| id.index)
    }

    /// Returns whether this leader knows that a voter lacks the entry with this index.
    pub(super) fn lacks(&self, member: u64, index: u64) -> bool {
        let Ok(raft) = self.raft() else {
            return false;
        };
        if member == self.id() || !self.view.borrow().has_committed_vote(member) {
            return false;
        }
        let metrics = raft.metrics();
        let now = metrics.borrow_watched();
        let matched = now.replication.as_ref().and_then(|all| all.get(&member));
        matched.is_some_and(|matched| matched.map_or(0, |id| id.index) < index)
    }
}
