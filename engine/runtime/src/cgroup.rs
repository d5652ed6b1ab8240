//! Cgroups of containers on hosts with cgroup v1, v2 or both (hybrid): creation, resource limits,
//! statistics and freezing.
//!
//! ## Design notes
//! - Cgroup paths are always absolute from the root of a hierarchy
//!   (`/sys/fs/cgroup/memory/shoal/<id>`). The cgroup of the daemon itself does not matter.
//! - Each limit becomes a list of settings (a file name and a value). Creation and update write the
//!   same list, and tests compare the list without touching the kernel.

pub mod bounds;
pub mod create;
pub mod device_filter;
pub mod limits;
pub mod settings;
pub mod tree;

pub use settings::update;
pub use tree::{Cgroup, OomKills};
