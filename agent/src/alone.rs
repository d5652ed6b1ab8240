//! Keeps the node's tasks running while it has no manager.
//!
//! ```text
//!  task actors --> roster --> recorder --> folder --> boot --> worker
//!                    |
//!                  report
//! ```
//!
//! ## Design notes
//! A node that boots alone does only what it would do if it had been cut off and never rebooted, and less where data
//! is at stake. Its actors restart tasks in place ([`crate::life`]), and a boot merely gives them stored assignments.
//! The first complete set of a manager replaces these, as it replaces any others.
//!
//! The stored assignments lag, so they permit nothing. A task also needs a marker, and its actor removes the marker
//! as soon as it is told to stop, and before it reports an end. The address of such a task may have a new owner.
//!
//! The records of volumes are not stored, because an outdated one could open a closed copy.

pub(crate) mod boot;
mod folder;
pub(crate) mod recorder;
mod report;
pub(crate) mod roster;

use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;

use tokio::time::Instant;

pub use report::{AloneReport, Basis, LoneState, LoneTask};

/// Name of the folder with the stored assignments, in the folder of the cluster.
pub const FOLDER: &str = "assignments";

/// The place at which a node stores its assignments.
#[derive(Clone)]
pub struct Storage {
    pub folder: PathBuf,
    /// The time at which the node began to start. Its manager may have waited for a leader before the agent starts.
    pub started: Instant,
    /// Returns the address that the node advertises, and whether the host has its addresses at the moment.
    pub address: Arc<dyn Fn() -> (IpAddr, bool) + Send + Sync>,
}

/// What the cluster lets this node do without a session.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Autonomy {
    pub restarts: bool,
    pub boots: bool,
    pub stores_secrets: bool,
}

impl std::fmt::Debug for Storage {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.folder.fmt(formatter)
    }
}
