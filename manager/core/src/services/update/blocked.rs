//! Recognises an update whose new tasks find no node.

use std::sync::Arc;

use shoal_proto::object::{Service, Task, TaskState};

use super::is_running;
use crate::slot::outgoing;
use crate::slot::restart::may_run;
use crate::slot::wait::is_blocked;
use crate::store::Store;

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
        may_run(store, other) && (is_starting || !other.is_runnable())
    };
    (!store.tasks_of_service(service.id).any(is_changing)).then_some(task)
}
