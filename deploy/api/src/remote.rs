//! Requests from a manager to the engine of any node.
//!
//! ## Design notes
//! `ManagerHandle::connect_node` opens a byte stream, and `shoal_operations::remote` speaks HTTP on it. The node answers
//! with the API's own server and handlers, so tasks behave as local containers do. The manager checks the caller's
//! rights. The node serves only the table in [`routes`], which reaches no container outside of tasks.

mod admission;
mod evidence;
pub(crate) mod forward;
mod routes;
mod splice;
pub(crate) mod target;
mod task;

pub(crate) use routes::serve;
pub(crate) use task::container_of;
