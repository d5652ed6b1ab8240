//! Facts about the network of a node's host, which the node reports in its description.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::spec::Protocol;

/// TCP port for images. Swarm uses it between all nodes, too, so firewalls already allow it.
pub const IMAGE_PORT: u16 = 7946;
/// MTU in bytes that a path between hosts is assumed to carry.
pub const ETHERNET_MTU: u32 = 1500;
/// Size in bytes of the packets that every IPv4 host accepts (RFC 791).
pub const SMALLEST_PATH_MTU: u32 = 576;

/// The node limits the length of each list, because every manager stores the lists of all nodes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HostNetwork {
    /// TCP port on which the node listens while it is a manager.
    pub cluster_port: u16,
    /// MTU in bytes of the link that carries overlay traffic; `None` if the node could not read it.
    pub mtu: Option<u32>,
    /// Networks to which the host has routes, apart from default routes and those of its containers.
    pub subnets: Vec<Ipv4Net>,
    /// Nodes that overlay traffic of this node does not reach, or not in full size.
    pub faulty_paths: BTreeMap<NodeId, PathFault>,
    /// Ports of the routing mesh that the node leaves to their earlier user.
    pub taken_ports: BTreeSet<(Protocol, u16)>,
}

/// A fault of the data path between two nodes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum PathFault {
    /// Packets are lost in at least one direction, whatever their size.
    Blocked,
    /// The path carries packets of `mtu` bytes, but not the largest ones of the overlay networks.
    Narrow { mtu: u32 },
}

impl PathFault {
    /// Describes the fault and its cure. `peers` names the nodes at the other end.
    pub fn explain(self, peers: &str, data_path_port: u16) -> String {
        match self {
            Self::Blocked => format!(
                "overlay traffic with {peers} is blocked: allow UDP port {data_path_port} in both \
                 directions, or join with a reachable --advertise-addr"
            ),
            Self::Narrow { mtu } => format!(
                "large overlay packets to {peers} are lost: raise the MTU of the path, or create the \
                 networks again with --opt com.docker.network.driver.mtu={mtu}"
            ),
        }
    }
}
