//! Runs one task as a container.

pub(crate) mod container_spec;
pub(crate) mod host_ports;
pub(crate) mod open_requests;
pub(crate) mod predecessors;
pub(crate) mod whole_lines;
