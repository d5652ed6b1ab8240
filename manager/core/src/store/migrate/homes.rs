//! The home of a slot: the node on which it last ran with local volumes. From level 4, volumes replace the homes.
//!
//! ## Design notes
//! The tasks of a slot cannot tell its home, because the history is short and scaling deletes them. So the store
//! records the home while it applies the changes of tasks, and keeps it until the service is deleted.
//! A task that is placed elsewhere is marked, so no slot leaves its volumes unnoticed.

use std::sync::Arc;

use serde::{Deserialize, Serialize};
use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::object::{Slot, Task, TaskState};
use shoal_proto::spec::VolumeAffinity;

use super::since;
use crate::store::Store;
use crate::store::fate::has_run;

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::store) struct Home {
    pub(super) node: NodeId,
    /// Users need the name after the node was removed, too.
    pub(super) node_name: Arc<str>,
    /// Version of the store at which scaling removed the slot; `None` while the slot exists.
    pub(super) vacated: Option<u64>,
}

impl Store {
    /// Returns the home to which a task has to return, and how firmly; `None` if any node will do.
    fn home_of(&self, task: &Task) -> Option<(&Home, VolumeAffinity)> {
        let home = self.homes.get(&(task.service_id, task.slot))?;
        let affinity = self
            .service(task.service_id)?
            .spec
            .affinity_of(&task.spec.container);
        (affinity != VolumeAffinity::None).then_some((home, affinity))
    }

    /// Returns the homes of a service with the numbers of their slots.
    pub(super) fn homes_of_service(&self, id: ServiceId) -> impl Iterator<Item = (u64, &Home)> {
        let homes = self.homes.range((id, 0)..=(id, u64::MAX));
        homes.map(|((_, slot), home)| (*slot, home))
    }

    /// Updates the home for a changed task, and marks a task that is placed away from home.
    pub(in crate::store) fn track_home(&mut self, before: Option<&Task>, after: &mut Task) {
        if !after.spec.container.has_local_volumes() || self.level() < since::HOMES {
            return;
        }

        if let Some(node) = after.node_id
            && before.is_none_or(|old| old.node_id.is_none())
        {
            let left = self.home_of(after).filter(|(home, _)| home.node != node);
            after.data_left_on = left.map(|(home, _)| Arc::clone(&home.node_name));
        }

        // A replaced task on a node that was lost may report its start late. The slot has moved on by then.
        let key = (after.service_id, after.slot);
        let is_current =
            after.is_runnable() || after.is_on_standby || !self.homes.contains_key(&key);
        if is_current && has_run(after) && !before.is_some_and(has_run) {
            self.set_home(after);
        }
        if is_current
            && after.status.has_shared_volumes
            && self
                .homes
                .get(&key)
                .is_some_and(|home| Some(home.node) == after.node_id)
        {
            self.homes.remove(&key);
        }
        if after.desired_state == TaskState::Remove
            && before.is_some_and(|old| old.is_runnable())
            && let Some(home) = self.homes.get_mut(&key)
        {
            home.vacated = Some(self.version);
        }
    }

    fn set_home(&mut self, task: &Task) {
        if let (Slot::Numbered(slot), Some(node)) = (task.slot(), task.node_id) {
            let home = Home {
                node,
                node_name: self.node_name(node).into(),
                vacated: None,
            };
            self.homes.insert((task.service_id, slot), home);
        }
    }

    /// Takes the first homes from the tasks of a cluster whose level has just risen.
    pub(super) fn find_homes(&mut self) {
        let tasks = self
            .tasks()
            .filter(|task| has_run(task) && task.spec.container.has_local_volumes());
        let mut tasks: Vec<Arc<Task>> = tasks.cloned().collect();
        tasks.sort_by_key(|task| (task.is_runnable(), task.meta.created_at, task.id));
        for task in tasks {
            self.set_home(&task);
        }
    }

    pub(in crate::store) fn forget_homes(&mut self, id: ServiceId) {
        let slots: Vec<u64> = self.homes_of_service(id).map(|(slot, _)| slot).collect();
        for slot in slots {
            self.homes.remove(&(id, slot));
        }
    }
}
