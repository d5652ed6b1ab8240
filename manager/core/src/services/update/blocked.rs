//! Recognises an update whose new tasks find no node.

use std::sync::Arc;

use shoal_proto::object::{Service, Task};
use shoal_proto::task_state::TaskState;

use super::is_running;
use crate::scheduler::awaited_writer;
use crate::slot::restart::may_run;
use crate::slot::{is_placed, is_runnable, is_unplaced, outgoing};
use crate::store::Store;
use crate::volumes::moves::awaits_move;

/// Returns whether a task of an update has found no node or address. The waits for a moving volume and for a
/// stopping writer do not count, because they end by themselves.
pub(crate) fn is_blocked(store: &Store, task: &Task) -> bool {
    task.by_update
        && is_unplaced(task)
        && !awaits_move(store, task)
        && awaited_writer(store, task).is_none()
}

/// Returns a task at which an update will wait until a person changes something. Its error has the cause.
pub(crate) fn blocked_task<'a>(store: &'a Store, service: &Service) -> Option<&'a Arc<Task>> {
    // With the failure action "continue", the task outlasts its update.
    let is_due =
        |task: &Task| is_running(service) || task.by_update && outgoing(store, task).is_some();
    let mut hindered = store.hindered_tasks(service.id);
    let task = hindered.find(|task| is_due(task) && is_blocked(store, task))?;

    // The replacement of another slot may still make room.
    let is_changing = |other: &Arc<Task>| {
        let is_starting = other.by_update && other.status.state < TaskState::Running;
        is_placed(other) && may_run(store, other) && (is_starting || !is_runnable(other))
    };
    (!store.tasks_of_service(service.id).any(is_changing)).then_some(task)
}
