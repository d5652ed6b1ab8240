//! The causes of a task's trouble on which planners act. The texts of a status are only for users.

use serde::{Deserialize, Serialize};

use crate::object::{TaskState, TaskStatus};

/// Error of a task whose container has failed its health check.
pub const UNHEALTHY: &str = "task: unhealthy container";
/// Message of a task that had to leave its node.
pub const EVICTED: &str = "stopped by the constraint enforcer";
/// Beginning of the error of a task whose node could not get the image. These are dockerd's words.
const NO_IMAGE: &str = "No such image";

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Cause {
    /// The container has failed its health check.
    Unhealthy,
    /// Neither a registry nor another node has sent the image.
    MissingImage,
    /// The node no longer satisfies the task's constraints or reservations.
    Evicted,
    /// The kernel has killed the container for lack of memory.
    OutOfMemory,
    /// A network of the task is full, cannot grow, and has no task that is stopping.
    NoAddress,
}

/// Time for which a task may have [`Cause::NoAddress`] before its deployment fails.
pub const ADDRESS_PATIENCE: std::time::Duration = std::time::Duration::from_secs(5);

impl TaskStatus {
    /// Returns the cause of the task's trouble. Statuses that were stored below level 3 have only texts, which are
    /// translated here.
    pub fn cause(&self) -> Option<Cause> {
        if self.cause.is_some() {
            self.cause
        } else if self.error == UNHEALTHY {
            Some(Cause::Unhealthy)
        } else if self.state == TaskState::Rejected && self.error.starts_with(NO_IMAGE) {
            Some(Cause::MissingImage)
        } else {
            (self.message == EVICTED).then_some(Cause::Evicted)
        }
    }

    /// Returns whether the task can answer requests. An unhealthy task runs until its node has stopped it.
    pub fn can_serve(&self) -> bool {
        self.state == TaskState::Running
            && !self.is_out_of_service
            && self.cause() != Some(Cause::Unhealthy)
    }

    /// Returns whether the task was rejected because its node could not get the image.
    pub fn lacks_image(&self) -> bool {
        self.cause() == Some(Cause::MissingImage)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_count_only_without_a_stored_cause() {
        let mut status = TaskStatus {
            state: TaskState::Rejected,
            error: "No such image: web:2".into(),
            ..TaskStatus::default()
        };
        assert_eq!(status.cause(), Some(Cause::MissingImage));
        status.state = TaskState::Failed;
        assert_eq!(status.cause(), None);
        status.error = UNHEALTHY.into();
        assert_eq!(status.cause(), Some(Cause::Unhealthy));
        status.cause = Some(Cause::Evicted);
        assert_eq!(status.cause(), Some(Cause::Evicted));
    }
}
