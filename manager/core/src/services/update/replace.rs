//! Replaces the tasks of slots in an update.
//!
//! ## Design notes
//! The new task of a slot is created beside the old one, and `orchestrator/step.rs` decides when that one stops. The
//! scheduler may choose the old task's own node, whose resources the successor then takes over.
//!
//! If both tasks of a start-first update need one host port, the new task is only prepared, too. It then starts at once
//! on another node, or after the old one on its node.

use std::sync::Arc;

use shoal_proto::id::{ServiceId, TaskId};
use shoal_proto::object::cause::Cause;
use shoal_proto::object::{Service, Task, TaskState};
use shoal_proto::spec::UpdateOrder;
use shoal_proto::time::Timestamp;

use super::is_running;
use crate::network::allocator::{Shortage, uses_ingress};
use crate::scheduler;
use crate::slot::wait::is_unplaced;
use crate::slot::{Origin, fill, holds_host_port, predecessor, tasks_in};
use crate::store::Store;
use crate::store::draft::Draft;
use crate::store::plan::SlotKey;

/// Creates a task with the new spec in a slot. All other tasks stop, except the one that has to stay until its
/// successor can take over.
pub(crate) fn replace(draft: &mut Draft<'_>, service: &Service, key: SlotKey, order: UpdateOrder) {
    let store = &draft.store;
    let slot = tasks_in(store, key);
    let may_stay = |task: &&Arc<Task>| task.is_serving() || task.is_alive() && task.is_placed();
    let kept = slot.iter().filter(may_stay).min_by_key(|task| {
        let age = (task.spec_version, task.meta.created_at, task.id);
        (!task.is_serving(), age)
    });

    for task in slot
        .iter()
        .filter(|task| task.is_runnable() && kept.is_none_or(|kept| kept.id != task.id))
    {
        draft.set_desired(task, TaskState::Shutdown);
    }

    let follows = kept.is_some_and(|old| {
        order == UpdateOrder::StopFirst
            || !old.is_serving()
            || holds_host_port(old, &service.endpoint.ports)
    });
    let desired = match follows {
        true => TaskState::Ready,
        false => TaskState::Running,
    };
    let slot = tasks_in(&draft.store, key);
    fill(draft, service, key, &slot, desired, Origin::Update);
}

/// Returns the tasks of these services' updates that wait for a node, and will start after an old task.
pub(crate) fn successors(store: &Store, services: &[ServiceId]) -> Vec<TaskId> {
    let updated = services
        .iter()
        .filter(|id| store.service(**id).is_some_and(|one| is_running(one)));
    updated
        .flat_map(|id| store.tasks_unassigned_of(*id))
        .filter_map(|(_, _, id)| store.task(id))
        .filter(|task| task.by_update && task.desired_state == TaskState::Ready)
        .map(|task| task.id)
        .collect()
}

/// Returns whether a node has been able to prepare a container with the service's image.
pub(crate) fn is_image_proven(store: &Store, service: &Service) -> bool {
    let image = &service.spec.task.container.image;
    store.tasks_of_service(service.id).any(|task| {
        let is_prepared = (TaskState::Ready..=TaskState::Running).contains(&task.status.state);
        // Nodes may have deleted the image of an older version.
        let has_run =
            task.running_since != Timestamp::ZERO && task.spec_version == service.spec_version;
        (is_prepared || has_run) && task.spec.container.image == *image
    })
}

/// Returns whether a task waits for an address that its predecessor holds, and would get a node after that.
pub(crate) fn lacks_only_address(store: &Store, task: &Task, now: Timestamp) -> bool {
    let lacks_address = task.status.cause() == Some(Cause::NoAddress);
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
