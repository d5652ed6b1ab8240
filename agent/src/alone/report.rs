//! The state of a node that works without a manager, for `info`, `problems` and `doctor`.

use std::time::Duration;

use shoal_proto::object::alone::Restraint;
use shoal_proto::time::Timestamp;

use crate::AgentHandle;

/// An election, or the restart of a manager, takes less.
const BRIEF_GAP: Duration = Duration::from_secs(10);

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AloneReport {
    /// End of the last session, or else the start of the agent.
    pub since: Timestamp,
    pub basis: Basis,
    /// The tasks that the node knows to be wanted, by name.
    pub tasks: Vec<LoneTask>,
}

/// The source of the assignments by which the node works.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Basis {
    /// The last session.
    Session,
    /// The node's disk. Without `has_keys`, the node lacks the keys of routes.
    Stored { has_keys: bool },
    /// The node has no assignments, and starts nothing. The text tells users why.
    Nothing(String),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LoneTask {
    pub name: String,
    pub state: LoneState,
    /// See `TaskStatus::restarts`.
    pub restarts: u32,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum LoneState {
    Running,
    /// The container waits for its start, or is not ready yet.
    Starting,
    /// The task stays down until a manager answers. The text tells users why.
    Down(String),
}

impl AgentHandle {
    /// Returns `None` while the node has a session, or has only just lost it.
    pub fn alone(&self) -> Option<AloneReport> {
        let has_no_session = {
            let session = self.session();
            let info = session.borrow();
            !info.connected && !info.is_removed
        };
        if !has_no_session || self.local.roster.lock().since.1.elapsed() < BRIEF_GAP {
            return None;
        }

        let assigned = Vec::from_iter(self.local.assignments.lock().tasks().cloned());
        let roster = self.local.roster.lock();
        let wanted = assigned.iter().filter(|task| task.is_alive());
        let mut tasks = roster.others.clone();
        tasks.extend(wanted.filter_map(|task| {
            let standing = roster.tasks.get(&task.id)?;
            let is_done = task.restraint == Some(Restraint::Job) && standing.has_ended();
            (!is_done).then(|| LoneTask {
                name: task.name(),
                state: standing.state.clone(),
                restarts: standing.restarts,
            })
        }));
        tasks.sort_by(|one, other| one.name.cmp(&other.name));
        Some(AloneReport {
            since: roster.since.0,
            basis: roster.basis.clone(),
            tasks,
        })
    }
}
