//! The companion: a process that serves what containers need from the daemon all the time, and that
//! keeps running while the daemon restarts. It answers the containers' DNS queries, and holds the
//! host ports that they publish. Where the kernel has no WireGuard, it also encrypts their packets.
//!
//! The daemon starts `<program> companion --dir <exec-root>/network` when the first container needs
//! it, and sends it tables: the names of each network, and for each container the names that it can
//! resolve and the ports that lead to it. The companion goes on with the last tables until a daemon
//! sends newer ones.
//!
//! ## Design notes
//! - There is one companion for all containers of a daemon, not one process for each port.
//! - The daemon opens all sockets and passes them to the companion: the DNS sockets are opened in the
//!   network namespace of the container, and a port that is in use must fail the start of a container.
//! - Each table is sent whole, and only if it differs from the last one that the companion confirmed.
//!   The start of a container takes one message, whatever the number of its ports. After the
//!   companion has ended, or a new daemon has connected, all tables are sent again.
//! - A daemon with another program starts a new companion. It gets the sockets of the old one, so no
//!   query or connection is refused. The old one ends with its last open connection.
//! - The companion ends without a daemon, once none of its containers has a process and it encrypts
//!   nothing. A node without containers still passes connections of the routing mesh on.

mod client;
pub(crate) mod ports;
mod protocol;
mod relay;
mod server;
mod stray;
mod sync;
mod tunnel;

pub(crate) use client::Companion;
pub use server::main;
pub(crate) use sync::run;

/// Name under which the transit namespace is bound. No container has this id.
pub(crate) const TRANSIT_FILE: &str = "transit";
