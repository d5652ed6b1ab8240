//! The embedded DNS server of containers on user-defined and overlay networks.
//!
//! Each container has its own server. It listens in the container's network namespace at
//! 127.0.0.11, as in Docker.
//!
//! ## Design notes
//! - The servers run in the [companion](crate::companion), so that names resolve while the daemon
//!   restarts.
//! - The DNS names of a network are stored in a [`zone::Zone`]. All servers share the zones. A
//!   change of an endpoint replaces the whole zone.
//! - [`answer`] computes the answer to a query and performs no I/O. [`server`] owns the sockets.
//! - Queries for names outside Shoal are forwarded from the host's namespace to the host's
//!   name servers. They are not forwarded if the container is on internal networks only.

pub mod answer;
pub(crate) mod files;
pub mod forward;
pub mod server;
pub mod zone;
