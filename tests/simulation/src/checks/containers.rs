//! The containers of a slot do not run beside each other for long.
//!
//! While a node is unreachable, its tasks run on, and others replace them. So this rule only counts nodes
//! whose agents have a session, and gives them time to stop a container.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use shoal_manager_core::store::Store;
use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::object::Task;

use crate::checks::{Violation, slots};

/// Time that the managers and agents have for stopping a replaced container.
const STOP_TIMEOUT: Duration = Duration::from_secs(90);

/// A slot of a replicated service, or the node's slot of a global one.
type Slot = (ServiceId, u64, Option<NodeId>);

/// The slots with too many running containers, each with the time when they were first seen.
#[derive(Debug, Default)]
pub(crate) struct Overlaps(BTreeMap<Slot, Duration>);

impl Overlaps {
    /// Forgets what was seen, because the managers could not act.
    pub(crate) fn excuse(&mut self) {
        self.0.clear();
    }

    /// Checks the running containers of the connected nodes. `now` is the time since the start of the run.
    pub(crate) fn check(
        &mut self,
        now: Duration,
        store: &Store,
        running: &[(NodeId, Arc<Task>)],
    ) -> Result<(), Violation> {
        let mut counts: BTreeMap<Slot, u32> = BTreeMap::new();
        let mut surges: BTreeMap<Slot, u32> = BTreeMap::new();
        for (node, task) in running {
            let node = Some(*node).filter(|_| task.slot == 0);
            let slot = (task.service_id, task.slot, node);
            *counts.entry(slot).or_default() += 1;
            let surge = surges.entry(slot).or_default();
            *surge = slots::surge_with(store, task).max(*surge);
        }

        counts.retain(|slot, count| *count > surges[slot]);
        self.0.retain(|slot, _| counts.contains_key(slot));
        for (slot, count) in counts {
            let since = *self.0.entry(slot).or_insert(now);
            if now.saturating_sub(since) > STOP_TIMEOUT {
                let (service, number, _) = slot;
                let name = store.service(service).map(|one| one.spec.name.clone());
                return Err(Violation::new(
                    "containers",
                    format!(
                        "{count} containers of slot {number} of service {name:?} run beside each \
                         other since {since:?}"
                    ),
                ));
            }
        }

        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::object::TaskState;

    use super::*;
    use crate::checks::unique::tests::task;

    #[test]
    fn a_lasting_overlap_is_found_and_a_short_one_is_not() {
        let running = |count: u128| -> Vec<(NodeId, Arc<Task>)> {
            (0..count)
                .map(|id| {
                    let task = task(id, 1, 1, TaskState::Running);
                    (NodeId::from_bits(id), Arc::new(task))
                })
                .collect()
        };
        let store = Store::new();
        let mut overlaps = Overlaps::default();
        let mut check = |seconds, count| {
            let now = Duration::from_secs(seconds);
            overlaps.check(now, &store, &running(count))
        };
        check(0, 2).unwrap();
        check(80, 2).unwrap();
        check(85, 1).unwrap();
        check(90, 2).unwrap();
        check(180, 2).unwrap();
        assert!(check(181, 2).is_err());
    }
}
