//! The files of the audit log. The API makes the entries.
//!
//! Each daemon keeps the requests that it has received in files of its own. Through raft, a flood of refusals would
//! slow down the cluster, and nothing could be recorded without a leader or on a worker.

mod files;
mod log;
mod selection;

pub use log::AuditLog;
pub use selection::Selection;
