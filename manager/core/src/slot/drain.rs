//! Decides how long tasks may stay on a drained node.
//!
//! ## Design notes
//! Until the deadline, a running task of a replicated service stays, and `rollout` moves it. Afterwards it counts
//! as lost, like the task of a failed node. Global services often serve the other tasks of their node, for example
//! by shipping logs, so their tasks stay until the others have ended. The task of a job would lose its work by
//! a move, so it may finish until the deadline.
//!
//! A task that moves with its volumes is left to `mover`. Only a deadline that a user has set stops it earlier.

mod progress;

use std::sync::Arc;

use shoal_proto::flaw::Flaw;
use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::object::rollout::Drain;
use shoal_proto::object::{Task, TaskState};
use shoal_proto::spec::{Availability, UpdateOrder};
use shoal_proto::time::Timestamp;

use crate::slot::direction::move_order;
use crate::slot::restart::{STOP_TIMEOUT, grace, is_gone, should_restart};
use crate::store::Store;
use crate::store::draft::Draft;
use crate::store::plan::Due;
use crate::volumes::moves::{is_time_up, keeps_volumes, stands_aside, stays_with_data};
pub use progress::{Step, awaited_volumes, progress};

/// Returns whether the node of `task` is unreachable or removed, or is drained and gives the task no more time.
pub(crate) fn is_lost(store: &Store, task: &Task, now: Timestamp) -> bool {
    let Some(id) = task.node_id else { return false };
    let node = store.node(id).map(Arc::as_ref);
    let is_drained = node.is_some_and(|node| node.spec.availability == Availability::Drain);
    is_gone(node) && !Flaw::LostTasks.is_planted() || is_drained && !may_stay(store, task, now)
}

/// Returns the drain of a node that is still reachable.
pub(crate) fn of_node(store: &Store, id: NodeId) -> Option<Drain> {
    let node = store.node(id)?;
    node.drain
        .filter(|_| !is_gone(Some(node)) && !Flaw::HastyDrain.is_planted())
}

/// Returns whether the node of `task` is drained, and lets the task run on for now.
pub(crate) fn may_stay(store: &Store, task: &Task, now: Timestamp) -> bool {
    let spec = store.service(task.service_id).map(|service| &service.spec);
    let is_job = spec.is_some_and(|spec| spec.mode.is_job());
    if let Some(node) = task.node_id
        && stays_with_data(store, task)
        && !(keeps_volumes(store, node) && is_job)
    {
        return !is_time_up(store, node, now);
    }

    let drain = task.node_id.and_then(|id| of_node(store, id));
    let drain = drain.filter(|_| !stands_aside(store, task));
    if let Some(drain) = drain.filter(|_| is_job) {
        return task.desired_state == TaskState::Running && now < drain.end();
    }
    let Some(drain) = drain.filter(|_| task.is_serving()) else {
        return false;
    };
    if let Some(node) = task.slot().node() {
        return last_stop(store, node, drain).is_some_and(|end| now < end)
            || waits_for_moves(store, node, now);
    }

    // An operator who drains all nodes shuts the cluster down. Only start-first asks for a wait even then.
    let service = store.service(task.service_id);
    let starts_first =
        service.is_some_and(|service| move_order(store, service) == UpdateOrder::StartFirst);
    now < drain.end() && should_restart(task, now) && (starts_first || !is_total(store))
}

/// Returns whether tasks stay on a node for their volumes, or may return there.
fn waits_for_moves(store: &Store, node: NodeId, now: Timestamp) -> bool {
    !is_time_up(store, node, now)
        && (present(store, node).any(|task| stays_with_data(store, task))
            || store.volumes_on(node).any(|volume| volume.moving.is_some()))
}

/// Returns whether all nodes are drained.
pub(crate) fn is_total(store: &Store) -> bool {
    store
        .nodes()
        .all(|node| node.spec.availability == Availability::Drain)
}

/// Returns the tasks that a node has received, and whose end it has not reported.
fn present(store: &Store, node: NodeId) -> impl Iterator<Item = &Arc<Task>> {
    store.tasks_of_node(node).filter(|task| task.is_on_node())
}

/// Returns the time by which the replicated tasks and the jobs of a node must have ended; `None` if they all have.
fn last_stop(store: &Store, node: NodeId, drain: Drain) -> Option<Timestamp> {
    let first = present(store, node).filter(|task| {
        let service = store.service(task.service_id);
        task.slot().node().is_none() || service.is_some_and(|service| service.spec.mode.is_job())
    });
    let longest = first
        .map(|task| grace(task).saturating_add(task.stop_delay()))
        .max()?;
    Some(drain.end().after(longest).after(STOP_TIMEOUT))
}

/// Returns the task of a slot that has to move off a drained node, without volumes.
pub(crate) fn leaving<'a>(store: &Store, slot: &'a [Arc<Task>]) -> Option<&'a Arc<Task>> {
    slot.iter()
        .filter(|task| task.is_serving() && task.slot().node().is_none())
        .filter(|task| task.node_id.and_then(|id| of_node(store, id)).is_some())
        .find(|task| !stays_with_data(store, task))
}

/// Sets the timer of a drained node, and returns the services that have to move tasks off it.
pub(crate) fn watch(draft: &mut Draft<'_>, node: NodeId) -> Vec<ServiceId> {
    let Some(drain) = of_node(&draft.store, node) else {
        return Vec::new();
    };
    if let Some(last) = last_stop(&draft.store, node, drain)
        && let Some(next) = [drain.end(), last].into_iter().find(|at| *at > draft.now)
    {
        draft.wake(Due::Node(node), next);
    }

    present(&draft.store, node)
        .filter(|task| task.is_serving() && task.slot().node().is_none())
        .map(|task| task.service_id)
        .collect()
}
