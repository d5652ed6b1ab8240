//! Log drivers of containers: they write a container's stdout and stderr to log files or send them
//! to log services. The drivers run in the shim, so that logs have no gap while the daemon is
//! stopped.

pub mod file;
pub mod fluentd;
pub mod gelf;
pub mod journald;
pub mod json_file;
pub mod lines;
pub mod local;
pub(crate) mod log;
mod losses;
pub mod remote;
pub mod syslog;
mod writer;

pub use file::packed_identity;
pub(crate) use log::Log;
