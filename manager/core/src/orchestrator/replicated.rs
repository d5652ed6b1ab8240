//! Replicated services: a fixed number of slots.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::id::NodeId;
use shoal_proto::object::{Service, Task};
use shoal_proto::task_state::TaskState;

use crate::draft::Draft;
use crate::plan::SlotKey;
use crate::restart::{has_ended_by_itself, should_restart};
use crate::slot::{Slots, fill, is_finished, is_runnable, newest};

/// Adds or removes slots until the service has `replicas` of them.
pub(crate) fn scale(draft: &mut Draft<'_>, service: &Service, slots: &Slots, replicas: u64) {
    let now = draft.now;
    let is_filled =
        |slot: &[Arc<Task>]| slot.iter().any(|task| is_runnable(task)) || is_finished(slot, now);
    let count = slots.iter().filter(|(_, slot)| is_filled(slot)).count() as u64;
    let mut missing = replicas.saturating_sub(count);
    let mut empty: BTreeMap<u64, &[Arc<Task>]> = BTreeMap::new();
    for (key, slot) in slots.iter().filter(|(_, slot)| !is_filled(slot)) {
        // A task that had to leave its node keeps its number, which may be in the names of its volumes.
        if missing > 0 && newest(slot).is_some_and(|task| was_sent_away(task)) {
            fill(draft, service, key, slot, TaskState::Running, false);
            missing -= 1;
        } else {
            empty.insert(key.slot, slot);
        }
    }

    let mut taken = slots.iter().map(|(key, _)| key.slot).peekable();
    let mut number = 0;
    while missing > 0 {
        number += 1;
        while taken.next_if(|slot| *slot < number).is_some() {}
        let known = empty.remove(&number);
        if known.is_some() || taken.peek() != Some(&number) {
            let key = SlotKey {
                service: service.id,
                slot: number,
                node: None,
            };
            fill(
                draft,
                service,
                key,
                known.unwrap_or_default(),
                TaskState::Running,
                false,
            );
            missing -= 1;
        }
    }

    // The service has enough filled slots. The other slots are not needed any more, so their old
    // tasks are deleted.
    for slot in empty.into_values() {
        remove(draft, slot, replicas);
    }

    if count > replicas {
        let filled: Vec<(SlotKey, &[Arc<Task>])> =
            slots.iter().filter(|(_, slot)| is_filled(slot)).collect();
        for (_, slot) in surplus(&filled, replicas) {
            remove(draft, slot, replicas);
        }
    }
}

fn was_sent_away(task: &Task) -> bool {
    task.desired_state == TaskState::Shutdown && !has_ended_by_itself(task)
}

/// Removes the tasks of a slot. People scale a service to 0 to stop its crashes, and then look for the cause. So
/// tasks that crashed stay while there are no replicas, unless they would make the slot count as finished.
fn remove(draft: &mut Draft<'_>, slot: &[Arc<Task>], replicas: u64) {
    for task in slot {
        let has_crashed =
            !is_runnable(task) && has_ended_by_itself(task) && should_restart(task, draft.now);
        if replicas > 0 || !has_crashed {
            draft.set_desired(task, TaskState::Remove);
        }
    }
}

/// Returns the slots to remove when a service is scaled down. Slots without a running task come
/// first, then slots on the nodes with the most tasks of the service.
fn surplus<'a>(
    filled: &[(SlotKey, &'a [Arc<Task>])],
    replicas: u64,
) -> Vec<(SlotKey, &'a [Arc<Task>])> {
    let mut on_node: BTreeMap<Option<NodeId>, u64> = BTreeMap::new();

    // All filled slots, sorted below so that the slots to keep come first. Slots with a running
    // task come before all others. Within each of these two groups, the first slot on each node
    // comes before the second slot on any node.
    let mut order: Vec<(bool, u64, SlotKey, &[Arc<Task>])> = Vec::with_capacity(filled.len());
    for running in [true, false] {
        for (key, slot) in filled {
            let runnable = slot.iter().filter(|task| is_runnable(task));
            let best = runnable.max_by_key(|task| task.status.state.min(TaskState::Running));
            let runs = best.is_some_and(|task| task.status.state == TaskState::Running);
            if runs != running {
                continue;
            }

            let rank = on_node
                .entry(best.and_then(|task| task.node_id))
                .or_default();
            order.push((!runs, *rank, *key, *slot));
            *rank += 1;
        }
    }

    order.sort_unstable_by_key(|(waits, rank, key, _)| (*waits, *rank, *key));
    let kept = usize::try_from(replicas).unwrap_or(usize::MAX);
    order
        .into_iter()
        .skip(kept)
        .map(|(_, _, key, slot)| (key, slot))
        .collect()
}
