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
//! is at stake. Its actors restart tasks in place ([`crate::task::life`]), and a boot merely gives them stored
//! assignments. The first complete set of a manager replaces these, as it replaces any others.
//!
//! The stored assignments lag, so they permit nothing. A task also needs a marker, and its actor removes the marker
//! as soon as it is told to stop, and before it reports an end. The address of such a task may have a new owner.
//!
//! The records of volumes are not stored, because an outdated one could open a closed copy.

pub(crate) mod boot;
mod folder;
pub(crate) mod local;
pub(crate) mod recorder;
mod report;
pub(crate) mod roster;

pub use report::{AloneReport, Basis, LoneState, LoneTask};

/// Name of the folder with the stored assignments, in the folder of the cluster.
pub const FOLDER: &str = "assignments";
