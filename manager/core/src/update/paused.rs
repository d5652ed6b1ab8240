//! Updates of global services while nodes are paused or away.
//!
//! ## Design notes
//! A paused node takes no new task, so an update leaves its slot alone, as in Swarm. When the node is active
//! again, it catches up in an update of its own.

use std::sync::Arc;

use shoal_proto::object::{Service, Task, UpdateStatus};
use shoal_proto::spec::Availability;
use shoal_proto::task_state::TaskState;
use shoal_proto::time::Timestamp;

use crate::plan::SlotKey;
use crate::slot::{Eligible, Slots, is_runnable};
use crate::store::Store;

/// Returns the slots that take part in an update. A slot on a paused node, or on one that the service has left,
/// does so only if it already has a task of this update. A new task would not start there.
pub(super) fn taking_part<'a>(
    store: &Store,
    service: &Service,
    slots: &'a Slots,
) -> Vec<(SlotKey, &'a [Arc<Task>])> {
    let is_paused = |key: &SlotKey| {
        let node = key.slot.node().and_then(|id| store.node(id));
        node.is_some_and(|node| node.spec.availability == Availability::Pause)
    };
    let is_placed = |task: &Arc<Task>| {
        task.status.state >= TaskState::Assigned && super::is_of_update(service, task)
    };
    let eligible = Eligible::new(service);
    let is_left = |key: &SlotKey, slot: &[Arc<Task>]| {
        key.slot
            .node()
            .is_some_and(|id| !eligible.keeps(store.node(id).map(Arc::as_ref)))
            && !slot.iter().any(|task| is_runnable(task))
    };
    let slots = slots.iter();
    slots
        .filter(|(key, slot)| !(is_paused(key) || is_left(key, slot)) || slot.iter().any(is_placed))
        .collect()
}

/// Returns whether the update only brings a spec to the last nodes that has run on others before. The failure
/// of such a node must not roll the others back.
pub(super) fn is_catching_up(service: &Service, status: &UpdateStatus, slots: &Slots) -> bool {
    let ran_before = |task: &Arc<Task>| {
        task.spec_version == service.spec_version
            && task.running_since != Timestamp::ZERO
            && task.running_since < status.started_at
    };
    service.spec.mode.is_global() && slots.tasks().iter().any(ran_before)
}
