//! The states of a task, with the order and numbers of Swarm.

use serde::{Deserialize, Serialize};
use strum::{EnumIter, EnumString, IntoStaticStr};

/// The actual or desired state of a task. States are ordered, and a task never moves backwards.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
#[repr(u16)]
#[derive(strum::Display, EnumIter, EnumString, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
#[strum(parse_err_ty = UnknownTaskState, parse_err_fn = unknown)]
pub enum TaskState {
    /// The task was created.
    #[default]
    New = 0,
    /// The task has its addresses and waits for a node.
    Pending = 64,
    /// The task has a node.
    Assigned = 192,
    /// The agent of the node received the task.
    Accepted = 256,
    /// The agent prepares the image, networks and mounts.
    Preparing = 320,
    /// The task is prepared. It waits in this state while its desired state is `Ready`.
    Ready = 384,
    /// The container is starting or not healthy yet.
    Starting = 448,
    /// The container is running and, if it has a health check, healthy.
    Running = 512,
    /// The container exited with code 0.
    Complete = 576,
    /// The container was stopped on request.
    Shutdown = 640,
    /// The container failed after its start.
    Failed = 704,
    /// The container could not be started.
    Rejected = 768,
    /// A desired state only: the task has to be stopped and then deleted.
    Remove = 800,
    /// The node has been unreachable for so long that the state of the container is unknown.
    Orphaned = 832,
}

impl TaskState {
    /// Returns whether the task has terminated, for any reason.
    pub fn is_terminal(self) -> bool {
        self > Self::Running
    }
}

/// The text is not the name of a task state.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown task state {text:?}")]
pub struct UnknownTaskState {
    pub text: String,
}

fn unknown(text: &str) -> UnknownTaskState {
    UnknownTaskState {
        text: text.chars().take(80).collect(),
    }
}

#[cfg(test)]
mod tests {
    use strum::IntoEnumIterator;

    use super::*;

    #[test]
    fn states_are_in_order_and_have_distinct_names() {
        assert!(TaskState::iter().is_sorted());
        for state in TaskState::iter() {
            assert_eq!(state.into_str().parse(), Ok(state));
        }

        assert!("allocated".parse::<TaskState>().is_err());
    }

    #[test]
    fn only_states_after_running_are_terminal() {
        assert!(!TaskState::Running.is_terminal());
        assert!(TaskState::Complete.is_terminal());
        assert!(TaskState::Orphaned.is_terminal());
    }
}
