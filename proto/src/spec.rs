//! Specs: the desired state of cluster objects, as users define it. The actual state is in
//! [`crate::object`].
//!
//! A missing value always selects the default; each type documents the meaning of `None` and of
//! empty lists. Durations are `std::time::Duration`, sizes are in bytes, and CPU time is in
//! billionths of a core, as in the Engine API.

pub mod autoscale;
mod backup;
mod cluster;
mod container;
pub mod dashboard;
mod host;
mod image_policy;
mod network;
mod node;
mod node_local;
mod port_scope;
mod schedule;
mod service;
mod volume;
pub mod vulnerability;

pub use backup::*;
pub use cluster::*;
pub use container::*;
pub use host::*;
pub use image_policy::*;
pub use network::*;
pub use node::*;
pub use node_local::*;
pub use port_scope::PortScope;
pub use schedule::*;
pub use service::*;
pub use volume::*;

use std::collections::BTreeMap;

/// Labels of an object, ordered so that equal specs have equal encodings.
pub type Labels = BTreeMap<String, String>;
