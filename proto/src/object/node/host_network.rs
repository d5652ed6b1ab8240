//! Facts about the network of a node's host, which the node reports in its description.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::id::NodeId;
use crate::network::encryption::{PassedTrial, PublicKey};
use crate::spec::Protocol;

/// TCP port for images. Swarm uses it between all nodes, too, so firewalls already allow it.
pub const IMAGE_PORT: u16 = 7946;
/// MTU in bytes that a path between hosts is assumed to carry.
pub const ETHERNET_MTU: u32 = 1500;
/// Size in bytes of the packets that every IPv4 host accepts (RFC 791).
pub const SMALLEST_PATH_MTU: u32 = 576;
/// Bytes that VXLAN over IPv4 adds to a packet: 20 for IP, 8 for UDP, 8 for VXLAN and 14 for Ethernet.
pub const VXLAN_BYTES: u32 = 50;
/// Bytes that WireGuard over IPv4 adds to a packet: 20 for IP, 8 for UDP, 16 for its header and 16 for its tag.
const WIREGUARD_BYTES: u32 = 60;
/// Bytes by which the header of IPv6 is longer than that of IPv4.
const IPV6_BYTES: u32 = 20;

/// Returns the number of bytes that an overlay network adds to each packet of a node with this address.
pub const fn overlay_overhead(underlay: IpAddr, is_encrypted: bool) -> u32 {
    let tunnel = if is_encrypted { WIREGUARD_BYTES } else { 0 };
    let family = if underlay.is_ipv6() { IPV6_BYTES } else { 0 };
    VXLAN_BYTES + tunnel + family
}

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
    /// Further private networks: those of the host's bridges, and those with which it or its containers have had
    /// connections during the last day. `None` until the node has reported them at level 4.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub contacted: Option<Vec<Ipv4Net>>,
    /// Nodes that overlay traffic of this node does not reach, or not in full size.
    pub faulty_paths: BTreeMap<NodeId, PathFault>,
    /// Nodes that the traffic of encrypted networks does not reach, or not in full size.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub faulty_tunnels: BTreeMap<NodeId, PathFault>,
    /// The key for encrypted networks; `None` if the daemon has needed no tunnel.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tunnel_key: Option<PublicKey>,
    /// Ports of the routing mesh that the node leaves to their earlier user.
    pub taken_ports: BTreeSet<(Protocol, u16)>,
    /// The reason why the node does not serve its routes, as text for users; empty if it does.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub proxy_error: String,
    /// The reason why the node cannot open its tunnel, as text for users; empty if it can, or needs none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub tunnel_error: String,
    /// `None` outside a trial of the tunnels, and until the node has passed it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub passed_trial: Option<PassedTrial>,
    /// The published ports that bypass the host's firewall and their cure, as text for users; empty if there are none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub exemption: String,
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
    /// Describes the fault and its cure. `peers` names the nodes at the other end, and `port` carries the traffic.
    pub fn explain(self, peers: &str, port: u16) -> String {
        match self {
            Self::Blocked => format!(
                "overlay traffic with {peers} is blocked: allow UDP port {port} in both \
                 directions, or join with a reachable --advertise-addr"
            ),
            Self::Narrow { mtu } => format!(
                "large overlay packets to {peers} are lost: raise the MTU of the path, or create the \
                 networks again with --opt com.docker.network.driver.mtu={mtu}"
            ),
        }
    }
}
