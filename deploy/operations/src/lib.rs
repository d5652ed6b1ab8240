//! The work of a daemon that needs both its engine and its manager, and is no task. The API translates requests to it.
//!
//! Each part takes the handles that it needs, and starts no loop itself: `deploy/src/daemon/operations.rs` does.
//!
//! ## Where to begin
//! - A request goes to the leader: `admission.rs`.
//! - A duty of the leader reaches nodes and servers: `outside.rs`.
//! - A user asks where a package or a vulnerability runs: `exposure.rs` and `engine/builder/src/software.rs`.
//! - A user signs an image, or checks its signature: `signatures.rs` and `engine/registry/src/signatures.rs`.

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
