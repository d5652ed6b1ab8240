//! Slots: the tasks in each slot of a service, and the creation of new ones.
//!
//! For the loss of a node, begin with `slot/returning.rs`. On the node, `deploy/executor/src/task/predecessors.rs`
//! keeps a task from running on the same data as the one that it replaces.

pub(crate) mod crashes;
pub(crate) mod direction;
pub mod drain;
mod eligible;
pub(crate) mod enforcer;
mod freshness;
mod origin;
pub(crate) mod reaper;
pub(crate) mod restart;
pub(crate) mod restraint;
pub(crate) mod returning;
mod slots;
mod source;
mod view;
pub(crate) mod wait;

use std::sync::Arc;

use shoal_proto::object::{Service, Slot, Task, TaskState};
use shoal_proto::spec::PortConfig;
use shoal_proto::time::Timestamp;

use self::direction::makes_first_tasks;
use self::restart::{in_the_way, should_restart};
use crate::network::allocator;
use crate::store::change::NewTask;
use crate::store::draft::Draft;
use crate::store::plan::SlotKey;
use crate::store::{Store, host_ports};

pub(crate) use crate::store::change::Source;
pub(crate) use eligible::{Eligible, runs_somewhere};
pub(crate) use freshness::Freshness;
pub use freshness::is_up_to_date;
pub(crate) use origin::Origin;
pub(crate) use slots::Slots;
pub(crate) use source::has_taken_over;
pub(crate) use view::{Lineage, Purpose, SlotView};

/// Returns all tasks of one slot, terminated ones included.
pub(crate) fn tasks_in(store: &Store, key: SlotKey) -> Vec<Arc<Task>> {
    match key.slot {
        Slot::OnNode(node) => store
            .tasks_of_service_on(key.service, node)
            .cloned()
            .collect(),
        Slot::Numbered(number) => store.tasks_of_slot(key.service, number).cloned().collect(),
    }
}

pub(crate) fn newest(slot: &[Arc<Task>]) -> Option<&Arc<Task>> {
    slot.iter()
        .max_by_key(|task| (task.meta.created_at, task.meta.version, task.id))
}

/// Returns the slot's last task on a node with disk pressure. This task entitles the slot to stay there.
pub(crate) fn last_on_full_disk<'a>(store: &Store, slot: &'a [Arc<Task>]) -> Option<&'a Arc<Task>> {
    slot.iter()
        .filter(|task| task.is_placed() && task.desired_state != TaskState::Remove)
        .filter(|task| {
            task.node_id
                .is_some_and(|node| store.has_disk_pressure(node))
        })
        .max_by_key(|task| (task.meta.created_at, task.id))
}

/// Returns the task that has to stop before the prepared `task` starts. It may itself wait for a restart.
pub(crate) fn predecessor<'a>(store: &'a Store, task: &Task) -> Option<&'a Arc<Task>> {
    let is_before = |other: &Task| {
        other.desired_state == TaskState::Running
            || task.by_update && other.spec_version < task.spec_version
    };
    (task.desired_state == TaskState::Ready)
        .then(|| find_beside(store, task, |other| other.is_placed() && is_before(other)))?
}

/// Returns the running task that `task` will replace, in either order of an update.
pub(crate) fn outgoing<'a>(store: &'a Store, task: &Task) -> Option<&'a Arc<Task>> {
    find_beside(store, task, |other| {
        other.desired_state == TaskState::Running
    })
}

/// Searches the other living tasks in the slot of `task`.
fn find_beside<'a>(
    store: &'a Store,
    task: &Task,
    select: impl Fn(&Task) -> bool,
) -> Option<&'a Arc<Task>> {
    let is_wanted = |other: &&Arc<Task>| other.id != task.id && other.is_alive() && select(other);
    match task.slot() {
        Slot::OnNode(node) => store
            .tasks_of_service_on(task.service_id, node)
            .find(is_wanted),
        Slot::Numbered(number) => store.tasks_of_slot(task.service_id, number).find(is_wanted),
    }
}

/// Returns whether `task` holds one of these ports on its node.
pub(crate) fn holds_host_port(task: &Task, ports: &[PortConfig]) -> bool {
    host_ports(&task.ports).any(|held| host_ports(ports).any(|port| port == held))
}

/// Returns the last task of a finished slot: no task is runnable, and the restart policy demands no replacement. A slot
/// that is being removed does not count.
pub(crate) fn finished(slot: &[Arc<Task>], now: Timestamp) -> Option<&Arc<Task>> {
    if slot.iter().any(|task| task.is_runnable()) {
        return None;
    }

    newest(slot)
        .filter(|task| task.desired_state != TaskState::Remove && !should_restart(task, now))
}

/// Returns whether the slot needs no further task.
pub(crate) fn is_filled(slot: &[Arc<Task>], now: Timestamp) -> bool {
    slot.iter().any(|task| task.is_runnable()) || finished(slot, now).is_some()
}

/// Creates a task in the slot `key`, whose present tasks are `slot`. While one of them is still
/// stopping or on standby, the new task is only prepared, not started.
pub(crate) fn fill(
    draft: &mut Draft<'_>,
    service: &Service,
    key: SlotKey,
    slot: &[Arc<Task>],
    desired: TaskState,
    origin: Origin,
) {
    let held = in_the_way(&draft.store, slot).next().is_some()
        || slot.iter().any(|task| task.is_on_standby);
    let id = draft.task_id();

    let mut task = NewTask {
        id,
        service_id: service.id,
        slot: key.slot.number(),
        node_id: key.slot.node(),
        spec_version: service.spec_version,
        desired_state: if held { TaskState::Ready } else { desired },
        status: allocator::first_status(draft, service),
        ..NewTask::default()
    };
    origin.mark(&mut task);
    task.by_update |=
        matches!(origin, Origin::EmptySlot(Source::Current)) && makes_first_tasks(service);
    draft.new_task(task);
}
