//! The state of a node that works without a manager, for `info`, `problems` and `doctor`.

use shoal_proto::time::Timestamp;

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
