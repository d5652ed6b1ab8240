//! Decides whether a task may return to volumes that are moving, or have to.

use std::sync::Arc;

use shoal_proto::object::{MovePhase, MoveProgress, Task, Usage, Volume};
use shoal_proto::time::Timestamp;

use crate::slot::outgoing;
use crate::store::Store;
use crate::store::constraint::all_match;
use crate::volumes::Reason;
use crate::volumes::moves::{
    describe, holds_tasks, is_drained, is_time_up, keeps_volumes, setback,
};

pub(super) enum Verdict {
    /// The task waits for this reason, whatever its affinity is.
    Wait(String),
    /// The drain and the constraints do not keep the task from its volumes, but another obstacle may.
    Return(Option<Reason>),
}

/// Returns `None` if moves have no say in the placement of a task. `obstacle` keeps it from its volumes.
pub(super) fn judge(
    store: &Store,
    task: &Task,
    obstacle: Option<&Reason>,
    now: Timestamp,
) -> Option<Verdict> {
    let service = store
        .service(task.service_id)
        .filter(|_| store.may_be_tied(task))?;
    let ties = store.ties(task);
    let volumes = &ties.volumes[..];
    if let Some(volume) = volumes
        .iter()
        .find(|volume| is_closing(volume, service.spec.mode.is_job()))
    {
        return Some(Verdict::Wait(describe(store, volume)));
    }

    let first = volumes.first()?;
    let node = store.node(first.node)?;
    let obstacle = obstacle?;
    let has_to_move = match obstacle {
        Reason::NodeDrained => true,
        Reason::Constraints => !all_match(&service.spec.task.placement.constraints, node),
        _ => false,
    };
    if !has_to_move || !holds_tasks(store, volumes, ties.affinity, ties.is_one_of_several) {
        return None;
    }
    if keeps_volumes(store, node.id) {
        return Some(Verdict::Wait(
            "the node is drained, and keeps its volumes; make the node active".to_owned(),
        ));
    }

    let other = Reason::of_absence(store, node.id)
        .or_else(|| volumes.iter().find_map(|volume| Reason::of_copy(volume)));
    // A failed move must not leave the tasks down that it has stopped.
    let is_down = || {
        let mut slot = store.tasks_of_slot(task.service_id, task.slot);
        !slot.any(|other| other.is_serving())
    };
    let is_allowed = all_match(&task.spec.placement.constraints, node)
        || setback(first).is_some_and(|last| last.stops > 0) && is_down();
    if other.is_some() || is_allowed && may_go_back(store, task, volumes, now) {
        return Some(Verdict::Return(other));
    }
    Some(Verdict::Wait(format!(
        "{obstacle}, and {}",
        describe(store, first)
    )))
}

/// A move waits for running jobs, so new ones have to wait earlier than other tasks.
fn is_closing(volume: &Volume, is_job: bool) -> bool {
    volume.moving.as_ref().is_some_and(|moving| {
        moving.phase > MovePhase::Copying || is_job && moving.progress > MoveProgress::Begun
    })
}

/// A drained node keeps services running whose data is still there, but starts none that were stopped.
fn may_go_back(store: &Store, task: &Task, volumes: &[&Arc<Volume>], now: Timestamp) -> bool {
    let node = volumes[0].node;
    let mut users = volumes
        .iter()
        .flat_map(|volume| store.slots_of_volume(volume));
    let was_to_leave = task.by_move.is_some() && outgoing(store, task).is_some();
    !was_to_leave
        && !is_time_up(store, node, now)
        && volumes.iter().all(|volume| volume.node == node)
        && (!is_drained(store, node) || users.any(|(_, user)| user.usage == Usage::Using))
}
