//! Limits the rate at which silent nodes are declared down.
//!
//! ## Design notes
//! If many nodes fall silent together, the fault more likely lies with the managers or their network, and the tasks
//! still run. Replacing all of them would overload the remaining nodes. The rate follows from the times in the
//! store, so it holds for all managers together, and through a change of the leader.

use std::time::Duration;

use shoal_proto::object::{NodeState, NodeStatus};
use shoal_proto::time::Timestamp;

use crate::store::Store;

/// An outage is wide if it has at least so many nodes, and more than `WIDE_PERCENT` of the cluster.
const WIDE_NODES: usize = 3;
const WIDE_PERCENT: usize = 20;
/// In a wide outage, this share of the cluster goes down in each `STEP`, but at least one node.
const STEP_PERCENT: usize = 5;
const STEP: Duration = Duration::from_secs(10);
/// Time for which a node that went down counts as a part of the outage.
const MEMORY: Duration = Duration::from_secs(300);

/// The silent nodes of a cluster.
#[derive(Debug, Default)]
pub struct Outage {
    responsive: usize,
    /// Number of nodes that are suspect, or went down within `MEMORY`.
    silent: usize,
    /// Number of nodes that went down within `STEP`.
    just_down: usize,
}

impl Outage {
    pub fn observe(store: &Store, now: Timestamp) -> Self {
        let mut outage = Self::default();
        for status in store.nodes().map(|node| &node.status) {
            let is_lost = status.silent && status.state == NodeState::Down;
            let age = now.since(status.since);
            outage.responsive += usize::from(status.is_responsive());
            outage.silent += usize::from(status.is_suspect() || is_lost && age < MEMORY);
            outage.just_down += usize::from(is_lost && age < STEP);
        }
        outage
    }

    fn percent(&self, percent: usize) -> usize {
        (self.responsive + self.silent) * percent / 100
    }

    fn nodes_per_step(&self) -> usize {
        self.percent(STEP_PERCENT).max(1)
    }

    /// Returns why the rate is limited; `None` if it is not.
    pub fn explanation(&self) -> Option<String> {
        let is_wide = self.silent >= WIDE_NODES && self.silent > self.percent(WIDE_PERCENT);
        is_wide.then(|| {
            format!(
                "many nodes fell silent together, so the fault may lie with the managers or their \
                 network: they declare only {} of these nodes down every {} s",
                self.nodes_per_step(),
                STEP.as_secs()
            )
        })
    }

    /// Declares an overdue node down, or notes in its status why it stays suspect.
    pub(super) fn judge(&mut self, status: &mut NodeStatus, now: Timestamp) {
        if self.just_down >= self.nodes_per_step()
            && let Some(explanation) = self.explanation()
        {
            status.message = explanation;
            return;
        }

        self.just_down += 1;
        status.state = NodeState::Down;
        status.since = now;
        status.session_manager = None;
        status.restarting = false;
    }
}
