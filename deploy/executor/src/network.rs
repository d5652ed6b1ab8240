//! The cluster's networks on this node.

pub(crate) mod attachments;
pub(crate) mod host_network;
pub(crate) mod probes;
