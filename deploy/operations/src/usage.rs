//! The resource usage of tasks, services and nodes.
//!
//! ## Design notes
//! Usage never goes through raft. Each node measures its own, and a manager asks the nodes when a client asks.
//! Each file has both sides of one question. A node that does not answer costs only its own figures.

mod history;
pub mod nodes;
mod rates;
pub mod requests;
pub mod services;
pub mod tasks;
