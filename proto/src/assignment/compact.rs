//! The form in which the contents of networks travel to nodes.
//!
//! ## Design notes
//! Each node on a network knows all its endpoints, so a manager sends no data more often: in a cluster with 1,000
//! nodes, each task causes 1,000 records. A row takes about two bytes, and loses nothing:
//!
//! - A node or a service is named once in a session. Rows refer to its position in a [`Dictionary`].
//! - Rows are ordered by address, and store differences, which DEFLATE shortens.
//! - The ids of tasks [follow each other](crate::id::TaskSeries), and the short id of a container follows from that of
//!   its task. Other ids are written in full.
//!
//! All nodes on a network get the same parts in the same order, so they share one dictionary and the bytes of each part.
//! A part says how many entries the dictionary keeps. The manager can therefore begin a new one at any time.

pub(crate) mod columns;
mod read;
#[cfg(test)]
mod tests;
mod write;

use std::net::IpAddr;

pub use columns::{Part, UnpackError};
pub use read::Reader;
pub use write::Dictionary;

use crate::id::{NodeId, ServiceId};

/// The short id of the container is that which follows from the task's id. The other flags are those of
/// [`columns`].
const USUAL_CONTAINER: u8 = 32;
/// The row is that of a node on the routing mesh.
const OF_NODE: u8 = 64;

/// The first byte of a part, which an encoded `CompactPart` follows.
const PLAIN: u8 = 0;
const DEFLATED: u8 = 1;

/// A node with the address for its overlay frames.
type NodeEntry = (NodeId, Option<IpAddr>);
/// A service with its name. The name is empty if no row needs it.
type ServiceEntry = (ServiceId, String);
