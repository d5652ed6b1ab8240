//! Replaces the tasks of slots in an update.
//!
//! ## Design notes
//! The new task of a slot is created beside the old one, which stops only after the scheduler has found a node for
//! its successor. That may be the old task's own node, whose resources the successor then takes over. So an update
//! that fits nowhere stops nothing.
//!
//! As long as no node has prepared a container with a new image, the old task also stays until its successor is
//! prepared. An image that cannot be pulled therefore stops nothing, either.
//!
//! A start-first update does the same if both tasks need one host port. The new task then starts at once on another
//! node, or after the old one on its node.

use std::sync::Arc;

use shoal_proto::cause::Cause;
use shoal_proto::id::{ServiceId, TaskId};
use shoal_proto::level::Feature;
use shoal_proto::object::{Service, Task};
use shoal_proto::spec::UpdateOrder;
use shoal_proto::task_state::TaskState;
use shoal_proto::time::Timestamp;

use super::is_running;
use crate::network::allocator::{Shortage, uses_ingress};
use crate::scheduler;
use crate::slot::direction::order;
use crate::slot::{
    Freshness, Origin, fill, holds_host_port, is_alive, is_placed, is_runnable, is_serving,
    is_successor, is_unplaced, predecessor, tasks_in,
};
use crate::store::Store;
use crate::store::draft::Draft;
use crate::store::plan::{Due, SlotKey};

/// Creates a task with the new spec in a slot. All other tasks stop, except the one that has to stay until its
/// successor can take over.
pub(crate) fn replace(draft: &mut Draft<'_>, service: &Service, key: SlotKey, order: UpdateOrder) {
    let store = &draft.store;
    let slot = tasks_in(store, key);
    // A leader of an older release would start the new task beside the old one.
    let prepares = store.allows(Feature::PreparedUpdates);
    let may_stay = |task: &&Arc<Task>| match is_serving(task) {
        true => prepares || order == UpdateOrder::StartFirst,
        false => store.allows(Feature::BlockedUpdates) && is_alive(task) && is_placed(task),
    };
    let kept = slot.iter().filter(may_stay).min_by_key(|task| {
        let age = (task.spec_version, task.meta.created_at, task.id);
        (!is_serving(task), age)
    });

    for task in slot
        .iter()
        .filter(|task| is_runnable(task) && kept.is_none_or(|kept| kept.id != task.id))
    {
        draft.set_desired(task, TaskState::Shutdown);
    }

    let follows = kept.is_some_and(|old| {
        order == UpdateOrder::StopFirst
            || !is_serving(old)
            || prepares && holds_host_port(old, &service.endpoint.ports)
    });
    let desired = match follows {
        true => TaskState::Ready,
        false => TaskState::Running,
    };
    let slot = tasks_in(&draft.store, key);
    fill(draft, service, key, &slot, desired, Origin::Update);
}

/// Returns the first attempts of these services' updates that wait for a node, and will start after an old task.
pub(crate) fn successors(store: &Store, services: &[ServiceId]) -> Vec<TaskId> {
    let updated = services
        .iter()
        .filter(|id| store.service(**id).is_some_and(|one| is_running(one)));
    updated
        .flat_map(|id| store.tasks_unassigned_of(*id))
        .filter_map(|(_, _, id)| store.task(id))
        .filter(|task| is_successor(task) && task.restart.attempts == 0)
        .map(|task| task.id)
        .collect()
}

/// Stops the old tasks of those [`successors`] that have just got a node, unless their preparation has to be awaited.
pub(crate) fn make_way(draft: &mut Draft<'_>, successors: &[TaskId]) {
    let store = &draft.store;
    let tasks = successors.iter().filter_map(|id| store.task(*id));
    let placed = Vec::from_iter(tasks.filter(|task| is_placed(task)));

    let mut leaving = Vec::new();
    for tasks in placed.chunk_by(|one, other| one.service_id == other.service_id) {
        let Some(service) = store.service(tasks[0].service_id) else {
            continue;
        };
        let is_due = order(service) == UpdateOrder::StopFirst && is_image_proven(store, service);
        for task in tasks {
            if let Some(old) = predecessor(store, task)
                && task.spec_version == service.spec_version
                && (!is_serving(old) || is_due && store.tie_of(old).is_none())
            {
                leaving.push(Arc::clone(old));
            }
        }
    }

    for old in leaving {
        draft.set_desired(&old, TaskState::Shutdown);
    }
}

/// Returns whether a node has been able to prepare a container with the service's image.
fn is_image_proven(store: &Store, service: &Service) -> bool {
    let image = &service.spec.task.container.image;
    store.tasks_of_service(service.id).any(|task| {
        let is_prepared = (TaskState::Ready..=TaskState::Running).contains(&task.status.state);
        // Nodes may have deleted the image of an older version.
        let has_run =
            task.running_since != Timestamp::ZERO && task.spec_version == service.spec_version;
        (is_prepared || has_run) && task.spec.container.image == *image
    })
}

/// Stops the old task of a slot if the new one can take over. Otherwise returns the tasks that must not start yet.
pub(crate) fn held_back(
    draft: &mut Draft<'_>,
    service: &Arc<Service>,
    slot: &[Arc<Task>],
) -> Vec<TaskId> {
    let is_waiting = |task: &Arc<Task>| {
        is_alive(task) && (task.desired_state == TaskState::Ready || !is_placed(task))
    };
    if slot.len() < 2 || !slot.iter().any(is_waiting) || service.update_status.is_none() {
        return Vec::new();
    }

    let (old, new) = Freshness::new(service).split(&draft.store, slot, is_alive);
    let serves = old.iter().any(|task| is_serving(task));
    let stops_first = order(service) == UpdateOrder::StopFirst;
    let may_overlap = !stops_first && serves && !has_takeover(slot);
    if may_overlap || old.is_empty() || !serves && !new.iter().any(|task| is_new_attempt(task)) {
        return Vec::new();
    }

    // After a change of the order from start-first, only a prepared task can take over the room of the old one.
    let is_stale =
        |task: &&&Arc<Task>| task.desired_state == TaskState::Running && !is_placed(task);
    if let Some(task) = new.iter().find(is_stale).filter(|_| stops_first) {
        draft.set_desired(task, TaskState::Shutdown);
    }

    let can_take_over = |task: &&Arc<Task>| {
        task.status.state >= TaskState::Ready
            || !serves && is_placed(task)
            || stops_first && lacks_only_address(&draft.store, task, draft.now)
    };
    // A restart delay keeps the new task from starting.
    let start = new.iter().map(|task| task.not_before).max();
    let start = start.unwrap_or(Timestamp::ZERO);
    if start <= draft.now && new.iter().any(can_take_over) {
        for task in old {
            draft.set_desired(task, TaskState::Shutdown);
        }
        return Vec::new();
    }

    if let Some(task) = new.first().filter(|_| start > draft.now) {
        draft.wake(Due::Slot(SlotKey::of(task)), start);
    }
    // An old task that is being restarted may start.
    let held = new.iter().chain(old.iter().filter(|_| serves));
    held.map(|task| task.id).collect()
}

fn is_new_attempt(task: &Task) -> bool {
    task.by_update && (task.desired_state == TaskState::Ready || !is_placed(task))
}

/// Returns whether a prepared task may have to take over a port of the running one.
fn has_takeover(slot: &[Arc<Task>]) -> bool {
    let is_prepared = |task: &&Arc<Task>| is_alive(task) && task.desired_state == TaskState::Ready;
    slot.iter().filter(is_prepared).any(|new| {
        slot.iter()
            .filter(|old| is_serving(old) && (new.node_id.is_none() || old.node_id == new.node_id))
            .any(|old| holds_host_port(old, &new.ports))
    })
}

/// Returns whether a task waits for an address that its predecessor holds, and would get a node after that.
fn lacks_only_address(store: &Store, task: &Task, now: Timestamp) -> bool {
    let lacks_address = task.status.cause() == Some(Cause::NoAddress)
        || !store.allows(Feature::Growth) && task.status.state == TaskState::New;
    let Some(old) = predecessor(store, task).filter(|_| lacks_address && is_unplaced(task)) else {
        return false;
    };

    let mesh = store
        .ingress_network()
        .filter(|_| uses_ingress(&task.ports));
    let networks = task.spec.networks.iter().map(|one| one.target);
    let is_full = |id| {
        let shortage = store.network(id).and_then(|one| Shortage::of(store, one));
        shortage.is_some_and(|shortage| shortage.used >= shortage.usable)
    };
    networks
        .chain(mesh.map(|mesh| mesh.id))
        .all(|id| old.networks.iter().any(|held| held.network == id) || !is_full(id))
        && store.tie_of(task).is_none()
        && scheduler::fits_after(store, task, old, now)
}
