//! The managers of a context that each command may use.

/// The part of the system that a command concerns.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scope {
    /// Every manager with a leader gives the same result.
    Cluster,
    /// As `Cluster`, but a manager without a leader has an answer, too, so no leader is awaited.
    Report,
    /// Concerns the containers or images of one machine, or a task on any node. Uses the first
    /// manager if its daemon answers at all, and otherwise another one.
    Engine,
    /// Would do harm on another machine, and so uses only the first manager.
    FirstManager,
}

impl Scope {
    pub(crate) const fn concerns_cluster(self) -> bool {
        matches!(self, Self::Cluster | Self::Report)
    }
}
