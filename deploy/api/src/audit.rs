//! The audit log: who has changed or entered what, and the refusals.
//!
//! ## Design notes
//! - Each daemon keeps the requests that it has received in files of its own. Through raft, a flood of refusals would
//!   slow down the cluster, and nothing could be recorded without a leader or on a worker.
//! - The server begins a [`Record`] where it checks the rights, so no route can forget it.
//! - An entry holds names, and no other part of a request. The messages of errors may quote a body, so only those of
//!   refusals are kept.

mod files;
mod log;
mod record;
pub(crate) mod routes;
mod selection;
mod target;

pub(crate) use log::AuditLog;
pub(crate) use record::{Auditor, Record};
pub(crate) use target::Target;
