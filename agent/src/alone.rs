//! Keeps the node's tasks running while it has no manager.

mod report;

pub use report::{AloneReport, Basis, LoneState, LoneTask};

impl crate::AgentHandle {
    /// Returns `None` while the node has a session, or has only just lost it.
    pub fn alone(&self) -> Option<AloneReport> {
        None
    }
}
