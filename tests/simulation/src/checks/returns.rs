//! A returning node's task is stopped only if another has taken its slot, or the spec demands it. No task is resumed
//! after another has taken its slot.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_manager_core::store::Store;
use shoal_manager_core::store::change::Object;
use shoal_proto::id::TaskId;
use shoal_proto::object::{Node, NodeState, Service, Task, TaskState, UpdateState};
use shoal_proto::spec::{Availability, UpdateOrder};

use super::volumes::PLAN_AGE;
use crate::checks::Violation;

/// Follows the changes of one history.
#[derive(Debug, Default)]
pub(super) struct Returns {
    /// Version of the last check.
    seen: Option<u64>,
    /// The running tasks that became unwanted while their node was down, and have no other reason to stop.
    entitled: BTreeSet<TaskId>,
}

impl Returns {
    pub(super) fn check(&mut self, store: &Store) -> Result<(), Violation> {
        if self.seen >= Some(store.version()) {
            return Ok(());
        }
        store
            .tasks()
            .try_for_each(|task| check_standby(store, task))?;

        let seen = self.seen.replace(store.version());
        let Some(events) = seen.and_then(|seen| store.changes_since(seen)) else {
            self.entitled.clear();
            return Ok(());
        };
        for event in events {
            if let (Some(Object::Task(before)), Some(Object::Task(task))) =
                (&event.before, &event.after)
                && before.desired_state == TaskState::Running
                && task.status.can_serve()
                && task.desired_state == TaskState::Shutdown
                && node_of(store, task).is_some_and(|node| {
                    node.status.state == NodeState::Down && node.meta.version < task.meta.version
                })
            {
                self.entitled.insert(task.id);
            }
        }

        let since = seen.unwrap_or(0).saturating_sub(PLAN_AGE);
        self.entitled.retain(|id| {
            store
                .task(*id)
                .is_some_and(|task| is_entitled(store, task, since))
        });
        let is_back =
            |task: &Task| node_of(store, task).is_some_and(|node| node.status.is_responsive());
        let mut tasks = self.entitled.iter().filter_map(|id| store.task(*id));
        match tasks.find(|task| is_back(task) && !task.is_on_standby) {
            Some(task) => Err(violation(
                store,
                task,
                "has to stop after its node's return, but has no successor",
            )),
            None => Ok(()),
        }
    }
}

fn violation(store: &Store, task: &Task, text: &str) -> Violation {
    Violation::new("returns", format!("{} {text}", store.place(task)))
}

fn node_of<'a>(store: &'a Store, task: &Task) -> Option<&'a Arc<Node>> {
    store.node(task.node_id?)
}

fn takes_slot(other: &Task, task: &Task) -> bool {
    other.id != task.id
        && other.service_id == task.service_id
        && other.slot() == task.slot()
        && other.desired_state == TaskState::Running
}

/// Returns whether the updates or rollbacks of a task's service start first, or did so when the last plan was made.
fn starts_first(store: &Store, task: &Task) -> bool {
    let has_order = |service: &Arc<Service>| {
        let state = service.update_status.as_ref().map(|status| status.state);
        let config = match state {
            Some(UpdateState::RollbackStarted | UpdateState::RollbackPaused) => {
                &service.spec.rollback
            }
            _ => &service.spec.update,
        };
        service.id == task.service_id
            && config
                .as_ref()
                .is_some_and(|one| one.order == UpdateOrder::StartFirst)
    };
    let recent = store.changes_since(store.version().saturating_sub(PLAN_AGE));
    let mut earlier = recent.into_iter().flatten().map(|event| &event.before);
    store.service(task.service_id).is_some_and(has_order)
        || earlier.any(|old| matches!(old, Some(Object::Service(old)) if has_order(old)))
}

fn check_standby(store: &Store, task: &Task) -> Result<(), Violation> {
    let mut slot = store.tasks_of_slot(task.service_id, task.slot);
    // The new task of a start-first update is meant to run beside the old one, and takes no slot while it has no node.
    let waits =
        |other: &Task| other.by_update && other.node_id.is_none() && starts_first(store, task);
    let is_rival = |other: &&Arc<Task>| {
        takes_slot(other, task) && other.node_id != task.node_id && !waits(other)
    };
    if task.is_on_standby
        && let Some(other) = slot.find(is_rival)
    {
        let text = format!(
            "is on standby beside its successor, which is {}",
            other.status.state.into_str()
        );
        return Err(violation(store, task, &text));
    }
    Ok(())
}

/// Returns whether an unwanted task has no reason to stop. A plan may have seen any version from `since` on.
fn is_entitled(store: &Store, task: &Task, since: u64) -> bool {
    let is_drained = |node: &Node| node.spec.availability == Availability::Drain;
    let is_reason = |object: &Object| match object {
        Object::Task(other) => takes_slot(other, task),
        Object::Node(node) => Some(node.id) == task.node_id && is_drained(node),
        _ => false,
    };
    let had_reason = store
        .changes_since(since)
        .is_none_or(|events| events.iter().flat_map(|event| &event.before).any(is_reason));
    let service = store
        .service(task.service_id)
        .filter(|service| !service.spec.mode.is_job());
    let mut slot = store.tasks_of_slot(task.service_id, task.slot);

    task.desired_state == TaskState::Shutdown
        && task.status.can_serve()
        && service.is_some_and(|service| service.spec_version == task.spec_version)
        && node_of(store, task).is_some_and(|node| !is_drained(node))
        && !slot.any(|other| takes_slot(other, task))
        && !had_reason
}
