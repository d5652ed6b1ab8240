//! A project on one machine: the API's requests for its containers, networks and volumes, and the
//! steps from the existing containers to the wanted ones.
//!
//! ## Design notes
//! - Nothing is stored but the labels of the daemon's objects. Names and labels are those of
//!   `docker compose`, so each program continues the projects of the other.
//! - A container is current if its label has the hash of the request that would create it now. The
//!   hash covers the ids of the image, the networks and the joined containers, so one comparison
//!   finds every reason for a replacement. Docker hashes its internal types instead, and the first
//!   `up` after a change of the program replaces the containers.
//! - Networks and volumes do not get Docker's label for the hash. For a value other than its own,
//!   `docker compose up` offers to delete the volume, and `--yes` accepts the offer.

mod container;
mod files;
mod host;
mod json;
pub mod label;
mod mounts;
mod networking;
mod plan;
mod readiness;
pub mod resource;
mod target;
mod template;
#[cfg(test)]
mod tests;

pub use container::{Container, services_of};
pub use files::{InlineFile, inline_files, own_files};
pub use mounts::inherit_volumes;
pub use plan::{Plan, Recreate, Step, plan};
pub use readiness::Goal;
pub use target::TARGET;
pub use template::{Surroundings, Template, variables};
