//! The data that a manager sends to a node: a set of items with keys, sent completely at first and
//! then as differences.
//!
//! The set contains the tasks and attachments of the node, and only those secrets, configs and
//! network records that they use. A new item replaces the item with the same key. An agent that
//! missed a difference requests the complete set again.

pub mod cluster_network;
pub mod compact;
pub mod parts;
pub mod sparse;

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use ipnet::{Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

use crate::id::{
    AttachmentId, CertificateId, ConfigId, NetworkId, NodeId, SecretId, ServiceId, TaskId, VolumeId,
};
use crate::network::encryption::{PeerRecord, TunnelRecord, TunnelSpec};
use crate::network::route::{CertificateRecord, ProxyRecord, RouteRecord};
use crate::network::subnets::{Subnet, Subnets};
use crate::object::{Attachment, Config, Secret, Task};
use crate::spec::{EndpointMode, PortConfig};
use crate::volume::VolumeRecord;

/// The key of an item.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum AssignmentKey {
    Secret(SecretId),
    Config(ConfigId),
    /// The routing mesh, or a network of a task or attached container on this node.
    Network(NetworkId),
    /// An address on a network of this node. The owner of the address can be on any node.
    Endpoint(NetworkId, EndpointOwner),
    /// The name and virtual IP address of a service on a network of this node.
    Service(NetworkId, ServiceId),
    /// A node on an encrypted network of this node.
    Peer(NetworkId, NodeId),
    /// The ports that a service publishes on every node.
    Published(ServiceId),
    Task(TaskId),
    /// The connection of a plain container on this node to a network.
    Attachment(AttachmentId),
    Volume(VolumeId),
    Proxy,
    Route(ServiceId),
    Certificate(CertificateId),
    Tunnel,
}

/// The owner of an address on a network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum EndpointOwner {
    Task(TaskId),
    /// A node on the routing mesh.
    Node(NodeId),
    /// A plain container.
    Attachment(AttachmentId),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum AssignmentItem {
    /// A secret with its contents.
    Secret(Arc<Secret>),
    /// A config with its contents.
    Config(Arc<Config>),
    Network(NetworkRecord),
    Endpoint(EndpointRecord),
    Service(ServiceRecord),
    Peer(PeerRecord),
    Published(PublishedRecord),
    /// A task to run or to stop, depending on its desired state.
    Task(Arc<Task>),
    /// The connection of a plain container on this node to a network.
    Attachment(Arc<Attachment>),
    Volume(VolumeRecord),
    Proxy(Arc<ProxyRecord>),
    Route(Arc<RouteRecord>),
    Certificate(Arc<CertificateRecord>),
    Tunnel(Arc<TunnelRecord>),
}

impl AssignmentItem {
    pub fn key(&self) -> AssignmentKey {
        match self {
            Self::Secret(secret) => AssignmentKey::Secret(secret.id),
            Self::Config(config) => AssignmentKey::Config(config.id),
            Self::Network(network) => AssignmentKey::Network(network.id),
            Self::Endpoint(endpoint) => AssignmentKey::Endpoint(endpoint.network, endpoint.owner),
            Self::Service(service) => AssignmentKey::Service(service.network, service.service),
            Self::Peer(peer) => AssignmentKey::Peer(peer.network, peer.node),
            Self::Published(published) => AssignmentKey::Published(published.service),
            Self::Task(task) => AssignmentKey::Task(task.id),
            Self::Attachment(attachment) => AssignmentKey::Attachment(attachment.id),
            Self::Volume(record) => AssignmentKey::Volume(record.mark.id),
            Self::Tunnel(_) => AssignmentKey::Tunnel,
            Self::Proxy(_) => AssignmentKey::Proxy,
            Self::Route(record) => AssignmentKey::Route(record.service),
            Self::Certificate(record) => {
                AssignmentKey::Certificate(CertificateId::of(&record.host))
            }
        }
    }
}

/// The part of a network that nodes need.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NetworkRecord {
    pub id: NetworkId,
    /// Name for display and DNS.
    pub name: String,
    /// `overlay`, `macvlan`, `host` or `bridge`.
    pub driver: String,
    /// The spec from which the node creates its own instance. `None` for overlay and predefined networks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node_local: Option<Box<crate::spec::NetworkSpec>>,
    /// First IPv4 subnet; `None` for predefined networks.
    pub subnet: Option<Ipv4Net>,
    pub gateway: Option<Ipv4Addr>,
    /// IPv4 subnets after the first one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub further_subnets: Vec<Subnet>,
    /// `None` if the network has only IPv4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ipv6_subnet: Option<Ipv6Net>,
    /// VXLAN network identifier; 0 for predefined networks.
    pub vni: u32,
    /// MTU of the containers' interfaces; 0 selects the MTU of the underlay minus the overhead.
    pub mtu: u32,
    /// Upper limit for the MTU of the underlay, in bytes; `None` if only the node's link limits it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path_mtu: Option<u32>,
    /// The tunnel that carries the network; `None` if the network is not encrypted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tunnel: Option<TunnelSpec>,
    /// Whether the network is internal: containers cannot reach addresses outside the cluster
    /// through it.
    pub internal: bool,
    /// Whether this is the routing mesh.
    pub ingress: bool,
    /// Whether plain containers can attach to the network.
    pub attachable: bool,
    /// Address of this node on the routing mesh; `None` for other networks.
    pub node_address: Option<Ipv4Addr>,
    /// Lost nodes on which a container may still use an address that the cluster has taken back.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_owners: Vec<FormerOwner>,
}

/// A container on a lost node whose packets must be dropped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct FormerOwner {
    pub task: TaskId,
    pub addr: Ipv4Addr,
    pub node: NodeId,
    /// Source of the node's VXLAN packets. On an encrypted network, this is its address inside the tunnel.
    pub sender: IpAddr,
}

impl NetworkRecord {
    /// Returns `None` for networks without addresses of the cluster.
    pub fn subnets(&self) -> Option<Subnets<'_>> {
        let subnet = self.subnet?;
        let gateway = self.gateway.unwrap_or(subnet.network());
        Some(Subnets {
            first: Subnet { subnet, gateway },
            further: &self.further_subnets,
            ipv6: self.ipv6_subnet,
        })
    }

    /// Returns the IPv6 address that belongs to an IPv4 address of a task, container, service or node.
    pub fn ipv6_of(&self, addr: Ipv4Addr) -> Option<Ipv6Addr> {
        Some(self.subnets()?.ipv6_of(addr)?.addr())
    }
}

/// An address on a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointRecord {
    pub network: NetworkId,
    pub owner: EndpointOwner,
    /// The IP address. The MAC address consists of 02:42 and the four bytes of the IP address.
    pub addr: Ipv4Addr,
    /// Node of the owner.
    pub node: NodeId,
    /// Address to which overlay frames for this node are sent; `None` until the node has reported
    /// it.
    pub node_addr: Option<IpAddr>,
    /// Whether the node's daemon runs and has a release that answers probes of the data path.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub answers_probes: bool,
    /// Service of the task; `None` for nodes and attached containers.
    pub service: Option<ServiceId>,
    /// DNS name: `<service>.<slot>.<task id>` for a task, the container's name for an attached
    /// container, and empty for a node.
    pub name: String,
    /// Additional DNS names: the aliases of an attached container, or the short id and the host name
    /// of a started task's container.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
    /// Whether the endpoint receives traffic: the task is running and is not being stopped.
    pub serving: bool,
    /// Whether `tasks.<service>` names the task although it is not healthy yet.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub listed_early: bool,
    /// Whether the managers have given up the task because its node is down. Its connections are reset.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub lost: bool,
    /// Ports of the routing mesh for which this task has another target or another `keeps_client_address` than
    /// its service has now. This happens only during an update.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_ports: Vec<PortConfig>,
}

impl EndpointRecord {
    /// Returns an endpoint without names that receives no traffic, on a node whose address is not known.
    pub const fn new(
        network: NetworkId,
        owner: EndpointOwner,
        addr: Ipv4Addr,
        node: NodeId,
    ) -> Self {
        Self {
            network,
            owner,
            addr,
            node,
            node_addr: None,
            answers_probes: false,
            service: None,
            name: String::new(),
            aliases: Vec::new(),
            serving: false,
            listed_early: false,
            lost: false,
            former_ports: Vec::new(),
        }
    }
}

/// A service on a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ServiceRecord {
    pub network: NetworkId,
    pub service: ServiceId,
    /// Name of the service. It resolves to the virtual IP address or, in DNS round-robin mode, to
    /// the addresses of all tasks.
    pub name: String,
    /// Additional names on this network.
    pub aliases: Vec<String>,
    pub mode: EndpointMode,
    /// Virtual IP address; `None` in DNS round-robin mode.
    pub virtual_ip: Option<Ipv4Addr>,
}

/// The ports of a service on the routing mesh. Their traffic goes to the service's endpoints on the
/// routing mesh.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PublishedRecord {
    pub service: ServiceId,
    /// Ports published in ingress mode on all addresses.
    pub ports: Vec<PortConfig>,
    /// Ports published in ingress mode on some addresses.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub scoped_ports: Vec<PortConfig>,
}

/// A complete set of items, or a difference from the previous message.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AssignmentSet {
    /// Whether this set is complete and replaces all known items.
    pub complete: bool,
    /// Number of this message in its session, from 1 without gaps.
    pub sequence: u64,
    /// Version of the store that the set describes. It never decreases, even if another manager
    /// sends the set; 0 means unknown.
    pub version: u64,
    /// Items to add or replace.
    pub put: Vec<AssignmentItem>,
    /// Keys of the items to delete.
    pub remove: Vec<AssignmentKey>,
}
