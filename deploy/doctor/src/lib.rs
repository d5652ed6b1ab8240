//! The checks of `shoal doctor`: facts go in, and findings come out. This crate does no I/O.
//!
//! `deploy/src/daemon/doctor.rs` and `deploy/api/src/doctor.rs` gather the facts.
//!
//! ## Design notes
//! - `check` is the table of all checks. A check has one message for all objects, so equal findings can be grouped.
//! - Each node checks its own [`host`] and sends findings, not facts. So a node can have checks that its manager
//!   does not know. The manager adds the checks that need the store or several nodes ([`cluster`]).
//! - The faults that the store shows arrive as findings, from the catalogue of troubles in `manager/core`.
//! - A fact that cannot be gathered is a finding, too, so that silence always means health.

pub mod alone;
mod blocked;
mod certificate;
mod check;
pub mod cluster;
mod finding;
pub mod firewall;
pub mod host;
pub mod knock;
mod shell;

pub use certificate::Validity;
pub use finding::{Finding, Object, Port, Report, Scope, Severity};
