//! Networks that the cluster defines and each node implements alone: macvlan networks and bridges with the
//! scope `swarm`. The managers allocate nothing for them.

use std::collections::BTreeMap;
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

/// Drivers of such networks.
pub const NODE_LOCAL_DRIVERS: [&str; 2] = ["bridge", "macvlan"];

/// The settings from which each node creates its own instance of a network.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeLocalSpec {
    /// Name of the config-only network from which each node takes subnets and driver options; empty if all
    /// nodes take those of the spec.
    pub config_from: String,
    /// Subnets of each instance. If empty, each node selects one from its own address pools.
    pub pools: Vec<NodeLocalPool>,
    /// Whether containers get only IPv6 addresses.
    pub lacks_ipv4: bool,
}

/// A subnet that exists once on each node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeLocalPool {
    pub subnet: IpNet,
    /// Part of the subnet from which containers get addresses; `None` selects the whole subnet.
    pub range: Option<IpNet>,
    /// `None` selects the first address.
    pub gateway: Option<IpAddr>,
    /// Addresses that containers never get, each with a name that the user chose.
    pub reserved: BTreeMap<String, IpAddr>,
}
