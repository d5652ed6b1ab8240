//! Carries out the leader's records for this node's volumes, and reports the copies.
//!
//! ```text
//!  worker --records--> keeper: plan, apply --view--> gate (tasks), permit (peers), report (managers)
//!                        |          \
//!                    VolumeDisk <-- pulls
//! ```
//!
//! ## Design notes
//! The disk keeps the effects of records: marks, closed copies and needed names. A restarted agent changes none of
//! them, starts no task and serves no peer before a manager has sent the records again.
//!
//! A closed copy without a record stays closed, because another copy may be newer. The leader decides after the next
//! report. The engine opens it when the node leaves the cluster.

mod disk;
pub(crate) mod gate;
pub(crate) mod keeper;
pub(crate) mod permit;
mod plan;
mod pulls;
pub(crate) mod report;
pub(crate) mod state;
#[cfg(test)]
pub(crate) mod tests;

pub use disk::{Pass, VolumeDisk};
pub use permit::ReadPermit;
pub use tonic::async_trait;
