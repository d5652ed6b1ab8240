//! How a task has ended, and whether its program has worked before.

use std::time::Duration;

use shoal_proto::object::{Halt, Task, TaskState};
use shoal_proto::time::Timestamp;

/// The end of a task. Durations count from [`began`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Fate {
    /// The node could not create or start the container.
    NeverStarted,
    /// The machine has gone down, or has been out of reach for so long that the task is orphaned.
    Interrupted,
    /// The cluster has stopped the task, or a person has stopped it only for a while.
    Stopped,
    /// The program has exited with 0.
    Exited(Duration),
    /// The program has failed, or has become unhealthy.
    Crashed(Duration),
}

impl Fate {
    /// Returns `None` until the task has terminated.
    pub(crate) fn of(task: &Task) -> Option<Self> {
        let lasted = task.ended_at.since(began(task));
        Some(match task.status.state {
            state if !state.is_terminal() => return None,
            _ if task.status.halt == Some(Halt::Resumed) => Self::Stopped,
            _ if task.status.is_halted_cleanly() => Self::Exited(lasted),
            _ if task.status.is_interrupted => Self::Interrupted,
            TaskState::Orphaned => Self::Interrupted,
            TaskState::Rejected if task.running_since.is_zero() => Self::NeverStarted,
            TaskState::Complete => Self::Exited(lasted),
            TaskState::Failed | TaskState::Rejected => Self::Crashed(lasted),
            _ => Self::Stopped,
        })
    }
}

/// Returns when a task that has ended began to run. A short task may end before it is reported as running.
pub(crate) fn began(task: &Task) -> Timestamp {
    match task.running_since {
        Timestamp::ZERO => task.ended_at,
        since => since,
    }
}

/// Returns whether a task has terminated although the cluster did not stop it, and its machine kept running.
pub(crate) fn has_ended_by_itself(task: &Task) -> bool {
    !matches!(
        Fate::of(task),
        None | Some(Fate::Stopped | Fate::Interrupted)
    )
}

/// Returns whether the program has certainly worked. Only then does a slot give up its former volumes.
pub(super) fn has_run(task: &Task) -> bool {
    !task.running_since.is_zero() || task.status.state == TaskState::Complete
}

/// Returns whether a task that has just ended may have left data, which ties its slot to a new volume. A container that
/// failed to start has left none, so a broken node holds no slot.
pub(super) fn may_have_written(before: Option<&Task>, task: &Task) -> bool {
    let has_exited = task.status.exit_code().is_some();
    has_run(task)
        || before.is_some_and(|before| match task.status.state {
            TaskState::Rejected => false,
            TaskState::Failed => has_exited || task.status.is_interrupted,
            TaskState::Shutdown => has_exited || before.status.state >= TaskState::Starting,
            _ => true,
        })
}

/// Returns whether the program may have migrated its data, after which an older version could damage it. A doubt costs
/// only the way back, so every attempt to start counts.
pub(crate) fn may_have_run(task: &Task) -> bool {
    has_run(task)
        || task.status.exit_code().is_some()
        || matches!(task.status.state, TaskState::Starting | TaskState::Failed)
}
