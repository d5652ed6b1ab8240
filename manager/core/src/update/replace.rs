//! Replaces the tasks of slots in an update.
//!
//! ## Design notes
//! As long as no node has prepared a container with a new image, a stop-first update keeps the old task of
//! a slot. It only prepares the new task, and stops the old one when the new one is ready. An image that
//! cannot be pulled therefore stops nothing.
//!
//! A start-first update does the same if both tasks need one host port. The new task then starts at once on another
//! node, or after the old one on its node.

use std::sync::Arc;

use shoal_proto::id::NodeId;
use shoal_proto::level::Feature;
use shoal_proto::object::{Service, Task};
use shoal_proto::spec::UpdateOrder;
use shoal_proto::task_state::TaskState;
use shoal_proto::time::Timestamp;

use crate::constraint::platform_fits;
use crate::direction::order;
use crate::draft::Draft;
use crate::plan::{Due, SlotKey};
use crate::slot::{
    Freshness, Origin, fill, holds_host_port, is_alive, is_runnable, is_serving, tasks_in,
};

/// Returns whether a node has been able to prepare a container with the service's image.
pub(crate) fn is_image_proven(service: &Service, tasks: &[Arc<Task>]) -> bool {
    let image = &service.spec.task.container.image;
    tasks.iter().any(|task| {
        let is_prepared = (TaskState::Ready..=TaskState::Running).contains(&task.status.state);
        // Nodes may have deleted the image of an older version.
        let has_run =
            task.running_since != Timestamp::ZERO && task.spec_version == service.spec_version;
        (is_prepared || has_run) && task.spec.container.image == *image
    })
}

/// Returns whether nodes have tried to get the service's image, and none has succeeded.
fn is_image_missing(draft: &Draft<'_>, service: &Service) -> bool {
    let tasks: Vec<_> = draft.store.tasks_of_service(service.id).cloned().collect();
    let mut current = tasks
        .iter()
        .filter(|task| task.spec_version == service.spec_version);
    current.any(|task| task.status.lacks_image()) && !is_image_proven(service, &tasks)
}

/// Lets the new task of a slot take over from the old one that a stop-first update has kept: stops the old
/// task if the new one is prepared, or waits for the resources of the old one. Returns whether the new
/// task has to wait longer. `is_missing` remembers for all slots whether the image is missing.
pub(crate) fn keeps_old_task(
    draft: &mut Draft<'_>,
    service: &Arc<Service>,
    slot: &[Arc<Task>],
    is_missing: &mut Option<bool>,
) -> bool {
    // A task without a node may be from before the order was changed from start-first.
    let is_waiting = |task: &Arc<Task>| {
        let has_no_node = task.status.state < TaskState::Assigned;
        is_alive(task) && (task.desired_state == TaskState::Ready || has_no_node)
    };
    if slot.len() < 2
        || !slot.iter().any(is_waiting)
        || service.update_status.is_none()
        || order(service) == UpdateOrder::StartFirst && !has_takeover(slot)
    {
        return false;
    }
    let (old, new) = Freshness::new(service).split(&draft.store, slot, is_alive);
    if !old.iter().any(|task| is_serving(task)) {
        return false;
    }

    // If the stop would make room at a home, the scheduler has placed the new task there already.
    let needs_room = |task: &&Arc<Task>| {
        task.status.state < TaskState::Assigned
            && !task.status.error.is_empty()
            && draft.store.tie_of(task).is_none()
    };
    let is_prepared = new.iter().any(|task| task.status.state >= TaskState::Ready);
    let can_go_on = is_prepared
        || order(service) == UpdateOrder::StopFirst
            && new.iter().any(needs_room)
            && old
                .iter()
                .any(|task| has_platform(draft, service, task.node_id))
            && !*is_missing.get_or_insert_with(|| is_image_missing(draft, service));
    // A restart delay keeps the new task from starting.
    let start = new.iter().map(|task| task.not_before).max();
    let start = start.unwrap_or(Timestamp::ZERO);
    if !can_go_on || start > draft.now {
        if let Some(task) = new.first().filter(|_| start > draft.now) {
            draft.wake(Due::Slot(SlotKey::of(task)), start);
        }
        return true;
    }
    for task in old {
        draft.set_desired(task, TaskState::Shutdown);
    }
    false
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

/// Returns whether the service's image is for the platform of a node. Otherwise a stop there makes no room.
pub(super) fn has_platform(draft: &Draft<'_>, service: &Service, node: Option<NodeId>) -> bool {
    let node = node.and_then(|id| draft.store.node(id));
    node.is_none_or(|node| platform_fits(&service.spec.task.placement.platforms, node))
}

/// Creates a task with the new spec in a slot. All other tasks stop, except the oldest running one if
/// it has to serve until the new one is running (start-first) or prepared (stop-first with an image that
/// is not proven).
pub(crate) fn replace(
    draft: &mut Draft<'_>,
    service: &Service,
    key: SlotKey,
    order: UpdateOrder,
    is_proven: bool,
) {
    let slot = tasks_in(&draft.store, key);
    let serving = slot.iter().filter(|task| is_serving(task));
    // What other nodes have proven does not hold for a node of another platform.
    let fits = |task: &Arc<Task>| has_platform(draft, service, task.node_id);
    // A leader of release 485eb5d would start a prepared task while the old one is still running.
    let is_proven =
        !draft.store.allows(Feature::PreparedUpdates) || is_proven && serving.clone().all(fits);
    // The new task of a slot with a home has only one node, which may have no room for it.
    let has_home = serving
        .clone()
        .any(|task| draft.store.tie_of(task).is_some());
    let kept = match order {
        UpdateOrder::StopFirst if is_proven && !has_home => None,
        UpdateOrder::StopFirst | UpdateOrder::StartFirst => {
            serving.min_by_key(|task| (task.spec_version, task.meta.created_at, task.id))
        }
    };
    for task in slot
        .iter()
        .filter(|task| is_runnable(task) && kept.is_none_or(|kept| kept.id != task.id))
    {
        draft.set_desired(task, TaskState::Shutdown);
    }

    let shares_port = draft.store.allows(Feature::PreparedUpdates)
        && kept.is_some_and(|old| holds_host_port(old, &service.endpoint.ports));
    let slot = tasks_in(&draft.store, key);
    let desired = match order {
        UpdateOrder::StartFirst if shares_port => TaskState::Ready,
        UpdateOrder::StopFirst if kept.is_some() => TaskState::Ready,
        UpdateOrder::StopFirst | UpdateOrder::StartFirst => TaskState::Running,
    };
    fill(draft, service, key, &slot, desired, Origin::Update);
}
