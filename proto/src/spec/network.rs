//! Specs of cluster networks, and of the connections between services and networks.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::{Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};
use strum::{EnumString, IntoStaticStr};

use super::{Labels, NodeLocalSpec, PortScope};
use crate::id::NetworkId;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkSpec {
    /// Unique name.
    pub name: String,
    pub labels: Labels,
    /// `overlay`, `macvlan` or `bridge`, or `host` for the predefined network.
    pub driver: String,
    /// Present if each node creates an instance of its own. `None` for overlay and predefined networks.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub node_local: Option<Box<NodeLocalSpec>>,
    /// Driver options. Supported are `com.docker.network.driver.mtu` and `encrypted`.
    pub driver_options: BTreeMap<String, String>,
    /// Whether the option for the MTU describes the path between the hosts, as in dockerd. In networks that
    /// older releases have created, it is the MTU of the containers. That stays, because running containers
    /// would lose their largest packets.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub mtu_is_of_path: bool,
    /// Whether the network is internal: containers cannot reach addresses outside the cluster
    /// through it.
    pub internal: bool,
    /// Whether plain containers can attach to the network.
    pub attachable: bool,
    /// Whether this is the routing mesh. A cluster has at most one.
    pub ingress: bool,
    /// Whether the endpoints have an IPv6 address beside their IPv4 address.
    pub ipv6: bool,
    /// Requested IPv6 subnet; `None` selects unique local addresses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ipv6_subnet: Option<Ipv6Net>,
    /// Requested IPv4 subnets. If empty, the network gets a subnet from the cluster's address pools.
    pub ipam: Vec<IpamConfig>,
}

impl NetworkSpec {
    pub fn has_encryption_option(&self) -> bool {
        let value = self.driver_options.get(crate::network::encryption::OPTION);
        value.is_some_and(|value| value != "false")
    }
}

/// One subnet requested by the user.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct IpamConfig {
    /// The subnet; `None` selects one from the address pools.
    pub subnet: Option<Ipv4Net>,
    /// Part of the subnet from which addresses are allocated; `None` selects the whole subnet.
    pub range: Option<Ipv4Net>,
    /// Gateway address; `None` selects the first address.
    pub gateway: Option<Ipv4Addr>,
    /// Addresses that are never allocated, each with a name that the user chose.
    pub reserved: BTreeMap<String, Ipv4Addr>,
}

/// A network that a service uses.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkAttachmentSpec {
    /// Id of the network. The control API converts names to ids before it stores a spec.
    pub target: NetworkId,
    /// Additional DNS names of the service on this network.
    pub aliases: Vec<String>,
    /// Driver options of the endpoint.
    pub driver_options: BTreeMap<String, String>,
}

/// Transport protocol of a published port.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
#[derive(EnumString, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Protocol {
    #[default]
    Tcp,
    Udp,
    Sctp,
}

/// The nodes on which a published port is reachable.
#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
#[derive(EnumString, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum PublishMode {
    /// All nodes, through the routing mesh.
    #[default]
    Ingress,
    /// Only the nodes that run a task of the service.
    Host,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PortConfig {
    /// Optional name of the port.
    pub name: String,
    pub protocol: Protocol,
    /// Port inside the container, 1 to 65535.
    pub target: u16,
    /// Port on the node. With 0, the allocator selects a port from 30000 to 32767 (ingress mode),
    /// or the node selects one (host mode).
    pub published: u16,
    pub mode: PublishMode,
    /// Whether the routing mesh shows the task the address of a client outside the node.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_client_address: bool,
    /// The addresses of a node on which the port is open. An empty list means all addresses.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub scopes: Vec<PortScope>,
}

/// The way in which clients reach the tasks of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(EnumString, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum EndpointMode {
    /// One virtual IP address for all tasks.
    #[default]
    Vip,
    /// The service name resolves to the addresses of the tasks.
    Dnsrr,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EndpointSpec {
    pub mode: EndpointMode,
    pub ports: Vec<PortConfig>,
}
