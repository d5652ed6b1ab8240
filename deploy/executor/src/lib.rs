//! Does a node's work for the cluster: it implements the agent's `Executor` with the engine.
//!
//! Begin with [`start_agent`], which starts every loop of this crate that needs a cluster.

mod checkup;
mod executor;
mod image_port;
mod images;
mod lifecycle;
mod logs;
mod network;
mod storage;
mod task;

pub use checkup::Findings;
pub use executor::Servers;
pub use images::pulls::HelperLogins;
pub use images::tags::EngineTags;
pub use lifecycle::{remove_tasks, start_agent};
pub use logs::keep_sweeping_logs;
pub use storage::disk::MinFree;
