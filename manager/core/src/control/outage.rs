//! Limits the rate at which silent nodes are declared down.
//!
//! ## Design notes
//! If many nodes fall silent together, the fault more likely lies with the managers or their network, and the tasks
//! still run. Replacing all of them would overload the remaining nodes. The rate follows from the times in the
//! store, so it holds for all managers together, and through a change of the leader.
//!
//! If no worker answers at all, the first node that goes down and the first that returns note the time. The tasks of
//! silent nodes then stay on standby for a while.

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
    responsive_workers: usize,
    suspect_workers: usize,
    /// Number of workers that are down because they are silent.
    lost_workers: usize,
    /// Number of those that went down within `MEMORY`.
    just_lost_workers: usize,
}

impl Outage {
    pub fn observe(store: &Store, now: Timestamp) -> Self {
        let mut outage = Self::default();
        for node in store.nodes() {
            let status = &node.status;
            let is_lost = status.silent && status.state == NodeState::Down;
            let age = now.since(status.since);
            outage.responsive += usize::from(status.is_responsive());
            outage.silent += usize::from(status.is_suspect() || is_lost && age < MEMORY);
            outage.just_down += usize::from(is_lost && age < STEP);
            if node.manager.is_none() {
                outage.responsive_workers += usize::from(status.is_responsive());
                outage.suspect_workers += usize::from(status.is_suspect());
                outage.lost_workers += usize::from(is_lost);
                outage.just_lost_workers += usize::from(is_lost && age < MEMORY);
            }
        }
        outage
    }

    /// Returns whether the managers hear none of their workers. The silence of a single one points to that worker.
    pub(super) const fn is_total(&self) -> bool {
        self.responsive_workers == 0 && self.suspect_workers + self.lost_workers > 1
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

        if self.is_total() && self.suspect_workers > 1 && self.just_lost_workers == 0 {
            status.cut_off_at = now;
        }

        self.just_down += 1;
        status.state = NodeState::Down;
        status.since = now;
        status.session_manager = None;
        status.restarting = false;
    }
}
