//! Records when a node begins to take tasks, since when it is steady, and when its drain begins.

use shoal_proto::object::rollout::{Drain, Steady};
use shoal_proto::object::{Node, NodeState};
use shoal_proto::spec::Availability;
use shoal_proto::time::Timestamp;

use super::Store;

fn takes_tasks(node: &Node) -> bool {
    node.status.state == NodeState::Ready && node.spec.availability == Availability::Active
}

impl Store {
    /// Returns whether a task moves by default if all replicas of its service share a node. An upgrade starts no
    /// moves, so this holds only in clusters that were founded with the rule.
    pub(crate) fn separates_replicas(&self) -> bool {
        self.cluster()
            .is_some_and(|cluster| cluster.first_level >= 5)
    }

    fn steady(&self, now: Timestamp, before: Option<&Node>, after: &Node) -> Option<Steady> {
        let is_in_touch = !after.status.silent && !after.status.restarting;
        if !self.separates_replicas() || !takes_tasks(after) || !is_in_touch {
            return None;
        }

        let goes_on = |old: &&Node| {
            old.spec.labels == after.spec.labels
                && (!old.has_disk_pressure() || after.has_disk_pressure())
        };
        let begun = Steady {
            since: now,
            version: self.version,
        };
        let earlier = before.filter(goes_on).and_then(|old| old.steady);
        Some(earlier.unwrap_or(begun))
    }

    pub(super) fn track_availability(
        &self,
        now: Timestamp,
        before: Option<&Node>,
        after: &mut Node,
    ) {
        if !takes_tasks(after) {
            after.offered_in = None;
        } else if before.is_none_or(|old| !takes_tasks(old) || old.spec.labels != after.spec.labels)
        {
            after.offered_in = Some(self.version);
        }
        after.steady = self.steady(now, before, after);

        // An operator drains a silent node because it is lost, so its tasks get no time.
        let gets_time = after.status.is_responsive()
            && before.is_some_and(|old| old.spec.availability != Availability::Drain);
        if after.spec.availability != Availability::Drain {
            after.drain = None;
        } else if gets_time && after.drain.is_none() {
            after.drain = Some(self.new_drain(now));
        }
    }

    /// Returns a drain with the deadline of the cluster.
    pub(crate) fn new_drain(&self, now: Timestamp) -> Drain {
        let deadline = self
            .cluster()
            .and_then(|cluster| cluster.spec.drain_deadline);
        Drain {
            since: now,
            deadline: deadline.unwrap_or(Drain::DEFAULT_DEADLINE),
            is_deadline_set: deadline.is_some(),
            keeps_volumes: false,
        }
    }
}
