//! Harness of the live tests and benchmarks: starts a lab of several hosts on this machine, runs
//! the docker CLI against each host, serves images, and waits for conditions with deadlines.

pub mod backups;
pub mod browser;
pub mod builds;
pub mod command;
pub mod follower;
pub mod image;
pub mod lab;
pub mod machines;
pub mod mounts;
pub mod postgres;
pub mod registry;
pub mod servers;
pub mod software;
pub mod users;
pub mod wait;

#[cfg(test)]
mod links;
#[cfg(test)]
mod manifests;
#[cfg(test)]
mod modules;
