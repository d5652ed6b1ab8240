//! The reason why an update has failed, as text for users.

use shoal_proto::object::{Task, TaskState};

use crate::store::Store;
use crate::store::fate::has_ended_by_itself;

/// Returns the reason why an update, a rollback or a rebalancing has failed because of `task`. Names the
/// task, its node and its error.
pub(crate) fn reason(store: &Store, task: &Task) -> String {
    format!(
        "failure or early termination of task {} ({}): {}",
        task.id,
        store.place(task),
        error(task)
    )
}

/// Returns the error of a task that has failed or is overdue.
pub(crate) fn error(task: &Task) -> String {
    let status = &task.status;
    match status.state {
        _ if !status.error.is_empty() => status.error.clone(),
        _ if status.restarts > 0 => {
            "the container failed while its node had no manager, and was restarted in place"
                .to_owned()
        }
        TaskState::Complete => "the container exited, but it has to keep running".to_owned(),
        _ if task.desired_state == TaskState::Shutdown && !has_ended_by_itself(task) => {
            "its node became unavailable before the task was known to run".to_owned()
        }
        state if state < TaskState::Starting => {
            format!("the task did not start in time and is still {state}")
        }
        state => format!("the task is {state}"),
    }
}
