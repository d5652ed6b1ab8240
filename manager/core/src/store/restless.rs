//! Finds the slots in which something has gone wrong lately, so that a look at a service need not read the others.

use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::object::{Slot, Task, TaskState};
use shoal_proto::time::Timestamp;

use super::Store;
use super::counts::{is_hindered, is_notable};

/// A slot with so many tasks always counts as restless. Otherwise each change would read a history without a limit.
const MANY: usize = 32;

/// The slots that have a notable task, each with the time since which it is calm.
#[derive(Debug, Clone, PartialEq, Default)]
pub(super) struct Restless {
    by_slot: OrdMap<(ServiceId, Slot), Timestamp>,
    by_time: OrdSet<(ServiceId, Timestamp, Slot)>,
}

impl Store {
    /// Returns the slots with a notable task, except those whose newest task has run undisturbed since before `time`.
    pub(crate) fn restless_slots(
        &self,
        service: ServiceId,
        time: Timestamp,
    ) -> impl Iterator<Item = Slot> {
        let first = (service, time, Slot::OnNode(NodeId::from_bits(0)));
        let last = (service, Timestamp::MAX, Slot::Numbered(u64::MAX));
        let entries = self.index.restless.by_time.range(first..=last);
        entries.map(|(_, _, slot)| *slot)
    }

    /// Updates the entry of a task's slot. The change of the task has to be in the store.
    pub(super) fn review_slot(&mut self, task: &Task) {
        let service = task.service_id;
        let slot = task.slot();
        let before = self.index.restless.by_slot.get(&(service, slot)).copied();
        if before.is_none() && !is_notable(task) {
            return;
        }

        let after = self.calm_since(service, slot);
        let restless = &mut self.index.restless;
        if let Some(time) = before.filter(|_| before != after) {
            restless.by_slot.remove(&(service, slot));
            restless.by_time.remove(&(service, time, slot));
        }
        if let Some(time) = after.filter(|_| before != after) {
            restless.by_slot.insert((service, slot), time);
            restless.by_time.insert((service, time, slot));
        }
    }

    /// Returns `None` if no task of the slot is notable, and the latest of all times if the slot is not calm.
    fn calm_since(&self, service: ServiceId, slot: Slot) -> Option<Timestamp> {
        let tasks: Vec<&Arc<Task>> = match slot {
            Slot::OnNode(node) => self.tasks_of_service_on(service, node).take(MANY).collect(),
            Slot::Numbered(number) => self.tasks_of_slot(service, number).take(MANY).collect(),
        };
        if tasks.len() == MANY {
            return Some(Timestamp::MAX);
        }
        tasks.iter().find(|task| is_notable(task))?;

        let age = |task: &Task| (task.meta.created_at, task.restart.attempts, task.id);
        let newest = tasks.iter().max_by_key(|task| age(task))?;
        let is_calm = newest.desired_state == TaskState::Running
            && newest.status.state == TaskState::Running
            && !tasks.iter().any(|task| is_hindered(task));
        let ends = tasks.iter().map(|task| task.ended_at);
        Some(match is_calm {
            true => ends.fold(newest.running_since, Timestamp::max),
            false => Timestamp::MAX,
        })
    }
}

/// Returns the index that follows from all tasks.
#[cfg(test)]
pub(super) fn rebuilt(store: &Store) -> Restless {
    let mut fresh = store.clone();
    fresh.index.restless = Restless::default();
    store.tasks().for_each(|task| fresh.review_slot(task));
    fresh.index.restless
}
