//! An update that fits on no node stops no task.

use std::sync::Arc;

use shoal_manager_core::store::change::Object;
use shoal_manager_core::store::{Event, Store};
use shoal_proto::object::{NodeState, Task, TaskState};
use shoal_proto::spec::Availability;

use super::drains::stopped;
use super::volumes::PLAN_AGE;
use crate::checks::Violation;
use crate::workload::misfits::is_misfit;

/// Follows the changes of one history.
#[derive(Debug, Default)]
pub(super) struct Misfits {
    /// Version of the last check; `None` before the first one.
    seen: Option<u64>,
}

impl Misfits {
    pub(super) fn check(&mut self, store: &Store) -> Result<(), Violation> {
        let seen = self.seen.replace(store.version());
        let events = seen.and_then(|seen| store.changes_since(seen));
        let mut tasks = events.into_iter().flatten().filter_map(stopped);
        match tasks.find(|task| is_victim(store, task) && !has_changed(store, task)) {
            Some(task) => Err(Violation::new(
                "misfits",
                format!(
                    "{} was stopped for a spec that fits nowhere",
                    store.place(task)
                ),
            )),
            None => Ok(()),
        }
    }
}

/// Returns whether a stopped task was the last one of its slot that can run, and its node could have kept it.
fn is_victim(store: &Store, task: &Task) -> bool {
    let node = task.node_id.and_then(|id| store.node(id));
    let (Some(service), Some(node)) = (store.service(task.service_id), node) else {
        return false;
    };
    let takes_over = |other: &Arc<Task>| {
        other.slot() == task.slot()
            && other.desired_state <= TaskState::Running
            && !is_misfit(&other.spec)
    };
    // A volume moves only while its tasks are stopped.
    let ties = store.ties(task);
    let is_moving = ties.volumes.iter().any(|volume| volume.moving.is_some());

    is_misfit(&service.spec.task)
        && !service.pending_delete
        && node.status.state == NodeState::Ready
        && node.spec.availability != Availability::Drain
        && !is_moving
        && !store.tasks_of_service(service.id).any(takes_over)
}

/// Returns whether the plan that stopped `task` may have seen it or its node in another state.
fn has_changed(store: &Store, task: &Task) -> bool {
    let is_change = |event: &Event| match &event.before {
        Some(Object::Node(old)) => {
            Some(old.id) == task.node_id
                && (old.status.state != NodeState::Ready
                    || old.spec.availability == Availability::Drain)
        }
        Some(Object::Service(old)) if old.id == task.service_id => {
            // The update itself is no excuse, but a plan for the spec before may arrive after it.
            let is_later = |new: &Object| matches!(new, Object::Service(new) if new.spec_version != old.spec_version);
            old.spec_version != task.spec_version && event.after.as_ref().is_some_and(is_later)
        }
        _ => false,
    };
    let recent = store.changes_since(task.meta.version.saturating_sub(PLAN_AGE));
    recent.is_none_or(|events| events.into_iter().any(is_change))
}
