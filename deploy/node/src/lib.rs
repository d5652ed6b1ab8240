//! A node's membership in a cluster: init, join, restart, recovery and leave. A member runs an agent
//! and, if its role demands it, a manager.
//!
//! The node sees its host and the engine only through [`machine::Machine`]. So the daemon and the
//! simulation run the same code.

pub mod address;
pub mod control;
pub mod machine;
mod member;
mod node;
mod node_file;
mod policy_file;

pub use node::{Node, NodeOptions};
pub use node_file::DATA_PATH_PORT;
