//! Brings a slot back when a person starts the container of a task that was stopped from outside, as backup tools do.
//!
//! ## Design notes
//! The task itself stays ended, because its addresses may have new owners. The request only marks it, and the
//! orchestrator fills the slot as after any other stop.

use shoal_proto::error::Failure;
use shoal_proto::id::{NodeId, TaskId};
use shoal_proto::object::{Halt, Task, TaskState};

use crate::slot::{newest, tasks_in};
use crate::store::Store;
use crate::store::change::Change;
use crate::store::plan::SlotKey;

/// Fails with `Unavailable` until the task's end is stored and planned, because a start can follow its stop at once.
pub(super) fn slot(store: &Store, node: NodeId, id: TaskId) -> Result<Vec<Change>, Failure> {
    let refuse = |reason: &str| {
        Failure::conflict(format!("cannot start the container of task {id}: {reason}"))
    };
    let Some(task) = store.task(id).filter(|task| task.node_id == Some(node)) else {
        return Err(refuse("its slot has another task, or was removed"));
    };
    if let Some(reason) = obstacle(store, task) {
        return Err(refuse(&reason));
    }
    if task.is_runnable() || !task.status.state.is_terminal() {
        return Err(Failure::unavailable("the task has not ended yet"));
    }
    if task.status.halt.is_none() {
        return Err(refuse(&format!(
            "it had ended before the stop; `shoal service update --force {}` replaces it",
            task.service_name
        )));
    }

    let mut resumed = Task::clone(task);
    resumed.status.halt = Some(Halt::Resumed);
    Ok(vec![Change::update(resumed)])
}

/// Returns why the slot of a task must not get a new one.
fn obstacle(store: &Store, task: &Task) -> Option<String> {
    let name = &task.service_name;
    let service = store.service(task.service_id);
    let is_kept = task.desired_state != TaskState::Remove;
    let Some(service) = service.filter(|service| is_kept && !service.pending_delete) else {
        return Some("its slot was removed".to_owned());
    };
    if service.spec.mode.is_job() {
        return Some(format!(
            "it belongs to a job; use `shoal service run {name}`"
        ));
    }

    let slot = tasks_in(store, SlotKey::of(task));
    let is_last = newest(&slot).is_some_and(|last| last.id == task.id);
    if !is_last
        || slot
            .iter()
            .any(|one| one.id != task.id && one.is_runnable())
    {
        return Some(format!(
            "its slot has another task; see `shoal service ps {name}`"
        ));
    }

    // The slot of a global service is bound to its node, and so are its volumes.
    let successor = Task {
        node_id: task.slot().node(),
        ..task.clone()
    };
    let volumes = store.ties(&successor).volumes;
    let moved = volumes.iter().find(|one| Some(one.node) != task.node_id)?;
    Some(format!(
        "the current copy of volume {} is on node {}; `shoal service update --force {name}` starts a task there",
        moved.name,
        store.node_name(moved.node)
    ))
}
