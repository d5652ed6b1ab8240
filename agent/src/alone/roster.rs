//! The state of each task as its actor knows it. The assignments lack it, because managers send no status back.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use shoal_proto::id::TaskId;
use shoal_proto::time::Timestamp;
use tokio::time::Instant;

use super::report::{Basis, LoneState, LoneTask};

/// The facts about a task that has run here, and may be started again.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Run {
    /// Time on the node's clock from which the task is known to have run.
    pub(crate) since: Timestamp,
    /// See `TaskStatus::first_run`.
    pub(crate) first_run: Duration,
    pub(crate) listens: bool,
    /// See `Controller::shares_data`. After a boot, a network file system may not be mounted yet.
    pub(crate) shares_data: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Standing {
    pub(crate) state: LoneState,
    pub(crate) restarts: u32,
    /// `None` if the node must not start the task again.
    pub(crate) run: Option<Run>,
}

impl Standing {
    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.state, LoneState::Down(_))
    }
}

#[derive(Debug)]
pub(crate) struct Roster {
    pub(crate) tasks: BTreeMap<TaskId, Standing>,
    /// The stored tasks that have got no actor at the boot.
    pub(crate) others: Vec<LoneTask>,
    pub(crate) basis: Basis,
    /// End of the last session, or else the start of the agent.
    pub(crate) since: (Timestamp, Instant),
}

impl Roster {
    pub(crate) fn new(now: Timestamp) -> Self {
        Self {
            tasks: BTreeMap::new(),
            others: Vec::new(),
            basis: Basis::Nothing(
                "it is still waiting for a manager, and leaves its containers as they are"
                    .to_owned(),
            ),
            since: (now, Instant::now()),
        }
    }

    pub(crate) fn has_assignments(&self) -> bool {
        !matches!(self.basis, Basis::Nothing(_))
    }

    pub(crate) fn may_restart(&self, task: TaskId) -> bool {
        self.tasks.get(&task).is_some_and(|one| one.run.is_some())
    }
}
