//! The plans of the commands that set up, upgrade and remove machines, and import a swarm. This crate does no I/O.
//!
//! ## Design notes
//! - The client drives everything through the system's `ssh`. That still works when a daemon does not start, and the
//!   cluster gets no new way to run code as root.
//! - A plan is a function of the observed machines, and no client stores its progress. So a second run, from any
//!   client, completes an interrupted one.

pub mod add;
pub mod import;
pub mod layout;
pub mod probe;
pub mod release;
pub mod remove;
pub mod upgrade;
pub mod waiting;

pub use shoal_proto::spec::LOGIN_LABEL;

/// Returns the name by which users know a node.
pub fn name_of(node: &shoal_api_types::Node) -> &str {
    match node.description.hostname.as_str() {
        "" => &node.id,
        name => name,
    }
}

pub fn is_ready(node: &shoal_api_types::Node) -> bool {
    node.status.state == "ready"
}

/// Returns whether a node is a manager that has its vote and follows the leader.
pub fn is_reachable(node: &shoal_api_types::Node) -> bool {
    let status = node.manager_status.as_ref();
    status.is_some_and(|status| status.reachability == "reachable")
}

/// Returns whether a node is a manager, also if it is still becoming one or ceasing to be one.
pub fn is_manager(node: &shoal_api_types::Node) -> bool {
    node.spec.role == "manager" || node.manager_status.is_some()
}
