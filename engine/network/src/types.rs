//! Types in the interface of [`NetworkController`](crate::NetworkController).

pub(crate) mod endpoint_addresses;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};
use shoal_kit::clock::{Clock, SystemClock};
use shoal_kit::entropy::Entropy;
pub use shoal_proto::assignment::cluster_network::ClusterNetwork;
use shoal_proto::assignment::cluster_network::Published;
use shoal_proto::id::{NetworkId, NodeId, ServiceId, TaskId};
use shoal_proto::network::bandwidth::Bandwidth;
use shoal_proto::network::encryption::TunnelRecord;
use shoal_proto::spec::Protocol;

use shoal_host::options::LocalNetworkOptions;
use shoal_host::remap::IdMap;

use self::endpoint_addresses::EndpointAddresses;

/// Configuration of a [`NetworkController`](crate::NetworkController).
#[derive(Debug, Clone)]
pub struct NetworkOptions {
    /// Directory for data that survives a restart of the machine. Local networks are stored in
    /// `<data_root>/network`.
    pub data_root: PathBuf,
    /// Directory for data that is lost when the machine restarts: bound namespaces in `netns/`, and
    /// records of sandboxes in `network/`.
    pub exec_root: PathBuf,
    /// Address and subnet of the default bridge (`--bip`). `None` selects the first free address
    /// pool, beginning with 172.17.0.0/16.
    pub bip: Option<Ipv4Net>,
    /// Mapping of user and group ids for sandboxes with [`SandboxUser::Own`].
    pub id_map: Option<IdMap>,
    /// Other settings of local networks.
    ///
    /// The default bridge is named `shoal0`. If `exec_root` is not `/run/shoal`, the name is `sh_`
    /// and a suffix that distinguishes the daemon.
    pub local: LocalNetworkOptions,
    /// Name servers that answer queries for names outside Shoal. An empty list selects the name
    /// servers in `resolv_conf`.
    pub dns: Vec<IpAddr>,
    /// Path of the host's resolver configuration.
    pub resolv_conf: PathBuf,
    /// Path of the network namespace that the daemon treats as the host's. `None` selects the
    /// daemon's own namespace. Tests set a path to run several hosts in one process.
    pub host_netns: Option<PathBuf>,
    /// Program of the companion process. The default is the current program.
    pub program: PathBuf,
    /// Interval at which the kernel's state is compared with the wanted state.
    pub resync: Duration,
    pub clock: Arc<dyn Clock>,
    /// Source of random ids and of random choices.
    pub entropy: Entropy,
}

impl NetworkOptions {
    /// Returns the default options for a daemon with the given directories.
    pub fn new(data_root: impl Into<PathBuf>, exec_root: impl Into<PathBuf>) -> Self {
        Self {
            data_root: data_root.into(),
            exec_root: exec_root.into(),
            bip: None,
            id_map: None,
            local: LocalNetworkOptions::default(),
            dns: Vec::new(),
            resolv_conf: PathBuf::from("/etc/resolv.conf"),
            host_netns: None,
            program: PathBuf::from("/proc/self/exe"),
            resync: Duration::from_secs(2),
            clock: Arc::new(SystemClock),
            entropy: Entropy::from_system(),
        }
    }
}

/// Network namespace of a container.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sandbox {
    pub id: String,
    /// Path at which the network namespace is bound. The runtime opens the path for `setns`, or
    /// writes the path into the OCI specification.
    pub path: PathBuf,
    /// Path of the user namespace that owns the network namespace. `None` means the host's user
    /// namespace.
    pub user: Option<PathBuf>,
}

/// Selects the user namespace that owns a sandbox's network namespace.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum SandboxUser {
    /// The host's user namespace.
    #[default]
    Host,
    /// A new user namespace with the ids of [`NetworkOptions::id_map`].
    Own,
    /// The existing user namespace that is bound to this path.
    Of(PathBuf),
}

/// Settings of a container for all of its networks.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SandboxOptions {
    /// Name of the container without the leading slash. `network inspect` shows the name, and
    /// user-defined networks resolve it.
    pub name: String,
    /// Name servers (`--dns`). An empty list selects the name servers of the host.
    pub dns: Vec<String>,
    /// Search domains (`--dns-search`). An empty list selects the search domains of the host. A
    /// single `.` disables search domains.
    pub dns_search: Vec<String>,
    /// Resolver options (`--dns-option`).
    pub dns_options: Vec<String>,
    /// Aliases that only this container resolves (`--link`), in lower case, each with the name of
    /// the linked container.
    pub links: BTreeMap<String, String>,
    /// Whether the container may create links, such as the tunnel of a VPN. These links have IPv6.
    pub creates_links: bool,
    /// Limit for the traffic on all networks together. `None` means that the sandbox has never had one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bandwidth: Option<Bandwidth>,
    /// Whether the container switches IPv6 off. It then gets no IPv6 addresses on local networks.
    pub without_ipv6: bool,
    /// Whether the container runs a task of the cluster.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_task: bool,
}

/// Settings for the connection of a container to a local network.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EndpointOptions {
    /// Requested addresses. An IP version without one gets its former or the lowest free address.
    pub ips: Vec<IpAddr>,
    /// Addresses that the container has had before.
    pub former: Vec<IpAddr>,
    /// Addresses that other containers have had before. They are selected last but for `spared`.
    pub former_of_others: Vec<IpAddr>,
    /// Addresses that other containers will request when they start. They are selected only if no other
    /// address is free.
    pub spared: Vec<IpAddr>,
    /// Requested MAC address, such as `02:42:ac:11:00:02`. `None` selects an address that is
    /// derived from the IPv4 address.
    pub mac: Option<String>,
    /// Additional DNS names of the container on this network. Only user-defined networks resolve
    /// them.
    pub aliases: Vec<String>,
    /// Host name of the container, which is also a DNS name.
    pub hostname: String,
    /// Ports to publish on the host.
    pub ports: Vec<PortPublish>,
    /// Priority of the endpoint for the container's default route. The route uses the endpoint with
    /// the highest priority. Among endpoints with equal priority, it uses the one whose network
    /// name comes first in the alphabet.
    pub gateway_priority: i64,
    /// Name of the network interface in the container. `None` selects the next free `eth<n>`.
    pub interface: Option<String>,
    /// Additional link-local addresses (169.254.0.0/16, fe80::/64) of the interface.
    pub link_local: Vec<IpAddr>,
    /// Kernel settings of the interface: paths below `/proc/sys` and their values. `IFNAME` in a
    /// path is replaced with the name of the interface.
    pub sysctls: Vec<(String, String)>,
}

/// Request to publish a port of a container on the host.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PortPublish {
    /// Host address to publish on. `None` means the default address of the container's networks.
    pub host_ip: Option<IpAddr>,
    /// First host port. 0 selects a free port.
    pub host_port: u16,
    /// Last host port of the range from which a free port is selected. If equal to `host_port`,
    /// only that port is tried.
    pub host_port_end: u16,
    pub container_port: u16,
    pub protocol: Protocol,
}

impl PortPublish {
    /// Publishes `container_port` as `host_port` on all addresses of the host. A `host_port` of 0
    /// selects a free port.
    pub fn new(host_port: u16, container_port: u16, protocol: Protocol) -> Self {
        Self {
            host_ip: None,
            host_port,
            host_port_end: host_port,
            container_port,
            protocol,
        }
    }
}

impl From<&PublishedPort> for PortPublish {
    /// Asks for the same host port again.
    fn from(port: &PublishedPort) -> Self {
        Self {
            host_ip: Some(port.host_ip).filter(|_| !port.follows_network),
            ..Self::new(port.host_port, port.container_port, port.protocol)
        }
    }
}

/// Host port that is published for a container.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PublishedPort {
    /// Host address. `0.0.0.0` means all IPv4 addresses, `::` all IPv6 addresses.
    pub host_ip: IpAddr,
    pub host_port: u16,
    pub container_port: u16,
    pub protocol: Protocol,
    /// Whether the request named no address. The address then changes with the container's networks.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follows_network: bool,
    /// Whether clients connect to the container's own address, as in the gateway mode `routed`. The host port is then
    /// not reserved.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_routed: bool,
}

/// Connection between a container and a network.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndpointInfo {
    pub network_id: String,
    pub network_name: String,
    /// Id of this endpoint: 64 hexadecimal digits.
    pub endpoint_id: String,
    /// Name of the network interface in the container, such as `eth0`; empty on the networks `host`
    /// and `none`.
    pub interface: String,
    #[serde(flatten)]
    pub addresses: EndpointAddresses,
    /// MAC address, such as `02:42:ac:11:00:02`; empty on the networks `host` and `none`.
    pub mac: String,
    /// Additional DNS names that the user requested.
    pub aliases: Vec<String>,
    /// All DNS names of the container on this network.
    pub dns_names: Vec<String>,
    /// Ports that this endpoint publishes on the host.
    pub ports: Vec<PublishedPort>,
}

/// Settings for the connection of a container to an overlay network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct OverlayAttachment {
    /// The overlay network. An earlier call of `apply_cluster` must have announced it.
    pub network: NetworkId,
    /// IPv4 address that the cluster's allocator assigned to the container.
    pub addr: Ipv4Addr,
    /// The task that the container runs; `None` for a container that was started by hand on an
    /// attachable network.
    pub task: Option<TaskId>,
    /// The service that the task belongs to.
    pub service: Option<ServiceId>,
    /// Additional DNS names of the container.
    pub aliases: Vec<String>,
    /// Host name of the container. Containers on this node can resolve it.
    pub hostname: String,
    /// Name of the interface in the container; `None` selects the next free `ethN`.
    pub interface: Option<String>,
    /// Kernel settings of the interface, in the form of [`EndpointOptions::sysctls`].
    pub sysctls: Vec<(String, String)>,
    /// Whether the task needs a way back to outside clients. Only the routing mesh uses this.
    pub sees_clients: bool,
}

/// The cluster's overlay networks and published services, as far as this node needs them.
///
/// The value is always complete: each new state replaces the previous one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterNetworkState {
    /// Id of this node.
    pub node_id: NodeId,
    /// Address from which this node sends VXLAN packets. Behind NAT it is unspecified, and the route to each
    /// peer decides.
    pub data_path_addr: IpAddr,
    /// UDP port that carries the VXLAN packets, by default 4789.
    pub data_path_port: u16,
    /// Overlay networks that this node needs.
    pub networks: BTreeMap<NetworkId, ClusterNetwork>,
    /// Ports that services publish through the routing mesh.
    pub published: Published,
    /// `None` if only encrypted networks need the tunnel.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub tunnel: Option<Arc<TunnelRecord>>,
}

/// Result of comparing the kernel's state with the wanted state.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct NetworkStatus {
    /// Number of repairs since the daemon started. Only unexpected differences count, such as rules
    /// that another process removed.
    pub repaired: u64,
    /// Differences that could not be repaired, as messages for the user.
    pub problems: BTreeSet<String>,
}
