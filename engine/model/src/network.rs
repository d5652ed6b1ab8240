//! Requests about networks and the replies to them.

mod node_local;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::container::EndpointSettings;
use super::{model, null_as_default};

model! {
    /// A request to create a network.
    pub struct NetworkCreate {
        pub name: String,
        /// Accepted and ignored: the engine always refuses a duplicate name.
        pub check_duplicate: bool,
        /// Network driver. An empty value selects `bridge`.
        pub driver: String,
        /// Scope of the network: `local` or `swarm`. If empty, the driver decides.
        pub scope: String,
        /// Whether the network has IPv4 addresses; null means yes.
        #[serde(rename = "EnableIPv4", skip_serializing_if = "Option::is_none")]
        pub enable_ipv4: Option<bool>,
        /// Whether the network has IPv6 addresses.
        #[serde(rename = "EnableIPv6")]
        pub enable_ipv6: Option<bool>,
        /// Subnets and gateways. If absent, the engine chooses a subnet and a gateway.
        #[serde(rename = "IPAM")]
        pub ipam: Option<Ipam>,
        /// Whether containers on the network can reach only each other.
        pub internal: bool,
        /// Whether `docker run` can connect containers to this cluster network.
        pub attachable: bool,
        /// Whether the network is the ingress network, which carries the routing mesh.
        pub ingress: bool,
        /// Whether the network only stores a configuration that other networks copy.
        pub config_only: bool,
        /// Network whose stored configuration this network copies.
        pub config_from: Option<ConfigReference>,
        /// Options for the network driver.
        pub options: Option<BTreeMap<String, String>>,
        pub labels: Option<BTreeMap<String, String>>,
    }
}

impl NetworkCreate {
    /// Returns the name of the config-only network whose settings the network copies.
    pub fn config_name(&self) -> Option<&str> {
        let name = self.config_from.as_ref()?.network.as_str();
        (!name.is_empty()).then_some(name)
    }
}

model! {
    /// Reference to a network that only stores a configuration for other networks.
    pub struct ConfigReference {
        /// Name of the network; empty if there is none.
        pub network: String,
    }
}

model! {
    /// IP address management (IPAM) of a network.
    pub struct Ipam {
        /// Name of the IPAM driver; always `default`.
        pub driver: String,
        /// Options for the IPAM driver.
        pub options: Option<BTreeMap<String, String>>,
        pub config: Option<Vec<IpamPool>>,
    }
}

model! {
    /// A subnet of a network.
    #[serde_with::apply(String => #[serde(skip_serializing_if = "String::is_empty")])]
    pub struct IpamPool {
        /// Subnet in CIDR notation.
        pub subnet: String,
        /// Part of the subnet from which containers get their addresses, in CIDR notation.
        #[serde(rename = "IPRange")]
        pub ip_range: String,
        pub gateway: String,
        /// Addresses that containers never get. The keys are names that the user chose.
        #[serde(rename = "AuxiliaryAddresses", skip_serializing_if = "Option::is_none")]
        pub auxiliary_addresses: Option<BTreeMap<String, String>>,
    }
}

/// Reply to [`NetworkCreate`].
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkCreateResponse {
    pub id: String,
    /// Message about requested settings that the engine ignored.
    pub warning: String,
}

model! {
    /// Full description of a network.
    pub struct NetworkInspect {
        pub name: String,
        /// Network ID: 64 hexadecimal digits, or 25 base-36 digits for a cluster network.
        pub id: String,
        /// Creation time in RFC 3339 format.
        pub created: String,
        /// Scope of the network: `local` or `swarm`.
        pub scope: String,
        /// Network driver: `bridge`, `host`, `macvlan`, `null` or `overlay`.
        pub driver: String,
        #[serde(rename = "EnableIPv4")]
        pub enable_ipv4: bool,
        #[serde(rename = "EnableIPv6")]
        pub enable_ipv6: bool,
        /// Subnets and gateways.
        #[serde(rename = "IPAM")]
        pub ipam: Ipam,
        /// Whether containers on the network can reach only each other.
        pub internal: bool,
        /// Whether `docker run` can connect containers to this cluster network.
        pub attachable: bool,
        /// Whether the network is the ingress network, which carries the routing mesh.
        pub ingress: bool,
        /// Network from which this network copied its configuration.
        pub config_from: ConfigReference,
        /// Whether the network only stores a configuration that other networks copy.
        pub config_only: bool,
        /// Connected containers by container ID.
        pub containers: BTreeMap<String, NetworkContainer>,
        /// Options for the network driver.
        pub options: BTreeMap<String, String>,
        pub labels: BTreeMap<String, String>,
        /// Nodes with containers on the network; only for overlay networks.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub peers: Option<Vec<NetworkPeer>>,
    }
}

model! {
    /// The endpoint of a container on a network.
    pub struct NetworkContainer {
        pub name: String,
        #[serde(rename = "EndpointID")]
        pub endpoint_id: String,
        pub mac_address: String,
        /// Address in CIDR notation.
        #[serde(rename = "IPv4Address")]
        pub ipv4_address: String,
        /// Address with its prefix length; empty on a network without IPv6.
        #[serde(rename = "IPv6Address")]
        pub ipv6_address: String,
    }
}

model! {
    /// A node with containers on an overlay network.
    pub struct NetworkPeer {
        /// Node ID.
        pub name: String,
        /// Address from which the node sends the packets of the network.
        #[serde(rename = "IP")]
        pub ip: String,
    }
}

model! {
    /// A request to connect a container to a network.
    pub struct NetworkConnect {
        /// Container name or ID.
        pub container: String,
        /// Requested addresses and DNS names.
        pub endpoint_config: Option<EndpointSettings>,
    }
}

model! {
    /// A request to disconnect a container from a network.
    pub struct NetworkDisconnect {
        /// Container name or ID.
        pub container: String,
        /// Whether to disconnect the container even if it is not running.
        pub force: bool,
    }
}

/// Result of removing unused networks.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworksPruneReport {
    /// Names of the removed networks; null if no network was removed.
    #[serde(deserialize_with = "null_as_default")]
    pub networks_deleted: Option<Vec<String>>,
}
