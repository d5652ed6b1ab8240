//! The work of a daemon that needs both its engine and its manager, and is no task. The API translates requests to it.
//!
//! Each part takes the handles that it needs, and starts no loop itself: `deploy/src/daemon/operations.rs` does.

// An optimised build computes the layouts of deeply nested futures.
#![recursion_limit = "256"]

pub mod admission;
pub mod advisories;
pub mod audit;
pub mod backups;
pub mod certificates;
pub mod events;
pub mod exposure;
pub mod outside;
pub mod policy;
pub mod problems;
pub mod remote;
pub mod requests;
pub mod rights;
pub mod signatures;
pub mod tags;
pub mod tasks;
pub mod usage;
pub mod volumes;
