//! Networks, and the connections of plain containers to them.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use ipnet::{Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

use super::Meta;
use crate::id::{AttachmentId, NetworkId, NodeId, TaskId};
use crate::network::subnets::{Subnet, Subnets};
use crate::spec::NetworkSpec;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct Network {
    pub id: NetworkId,
    pub meta: Meta,
    pub spec: NetworkSpec,
    /// Subnet and VXLAN identifier. `None` until they are allocated; always `None` for the
    /// predefined networks `host` and `bridge`.
    pub allocation: Option<NetworkAllocation>,
    /// Whether this is a predefined network (`host` or `bridge`), which cannot be removed.
    pub predefined: bool,
    /// Whether the removal was requested. The name can be used again at once; the network is
    /// deleted after its last task has stopped.
    pub pending_delete: bool,
}

impl Network {
    /// Returns `None` until the subnets are allocated.
    pub fn subnets(&self) -> Option<Subnets<'_>> {
        let allocation = self.allocation.as_ref()?;
        Some(Subnets {
            first: Subnet {
                subnet: allocation.subnet,
                gateway: allocation.gateway,
            },
            further: &allocation.further_subnets,
            ipv6: allocation.ipv6_subnet,
        })
    }
}

/// The values that the allocator assigned to a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkAllocation {
    pub subnet: Ipv4Net,
    pub gateway: Ipv4Addr,
    /// IPv4 subnets after the first one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub further_subnets: Vec<Subnet>,
    /// `None` if the network has only IPv4.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub ipv6_subnet: Option<Ipv6Net>,
    /// VXLAN network identifier, 4096 or larger.
    pub vni: u32,
    /// MTU in bytes that the paths between the nodes carried when the network was created. `None` if the
    /// cluster had older releases then: each node follows its own link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path_mtu: Option<u32>,
    /// Tasks that may still run on lost nodes, each with the address that was taken back from it.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reclaimed: BTreeMap<NodeId, Vec<(TaskId, Ipv4Addr)>>,
}

/// The connection of a plain container, which is not a task, to an attachable network. The node of
/// the container requests and releases the connection.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct Attachment {
    pub id: AttachmentId,
    pub meta: Meta,
    /// Node of the container.
    pub node_id: NodeId,
    pub network: NetworkId,
    /// Id of the container. A container has at most one attachment to a network.
    pub container_id: String,
    /// Name of the container, which other containers on the network can resolve.
    pub name: String,
    /// Additional DNS names on this network.
    pub aliases: Vec<String>,
    /// Address with the prefix length of the subnet; `0.0.0.0/0` if the node assigns the address.
    pub addr: Ipv4Net,
}

impl Attachment {
    /// Returns whether the managers have assigned the address, and not the node of the container.
    pub fn has_address(&self) -> bool {
        !self.addr.addr().is_unspecified()
    }
}
