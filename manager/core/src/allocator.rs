//! Allocates everything that must be unique: subnets, VXLAN identifiers, virtual IP addresses,
//! published ports and task addresses.
//!
//! ## Design notes
//! The allocator keeps no state of its own. The store derives from its objects which values are in
//! use, and refuses to use one twice. So no value can leak, and a new leader knows all of them.
//!
//! Searches go round-robin, so a released value is reused as late as possible. By then, caches that
//! assign the value to its old owner have expired. The address of a task is released when the agent
//! reports the end of the task, or when the node is known to be lost. A task that was only told to
//! stop keeps its address.

mod former;
mod ipv6;
mod network;
mod service;
mod task;

use std::net::Ipv4Addr;

use shoal_proto::object::Network;
use shoal_proto::spec::{PortConfig, PublishMode};
use shoal_proto::subnets::Subnets;

use crate::store::Store;

pub(crate) use former::{former_networks, has_former_networks};
pub(crate) use ipv6::overlapping_ipv6;
pub(crate) use network::{
    allocate_networks, allocate_nodes, find_subnet, mesh_subnet, overlapping,
};
pub(crate) use service::{allocate_service, has_former_address, incomplete_reason};
pub(crate) use task::{allocate_tasks, first_status};

/// First VXLAN identifier, as in Swarm.
pub(crate) const FIRST_VNI: u32 = 4_096;
/// Last VXLAN identifier. The identifiers have 24 bits.
pub(crate) const LAST_VNI: u32 = (1 << 24) - 1;

/// Returns whether the allocator assigns a subnet to the network. The predefined networks, which
/// exist on every node, need none.
pub(crate) fn is_managed(network: &Network) -> bool {
    !network.predefined && network.spec.driver == "overlay"
}

/// Returns whether a port is published on the routing mesh.
pub(crate) fn uses_ingress(ports: &[PortConfig]) -> bool {
    ports.iter().any(|port| port.mode == PublishMode::Ingress)
}

/// Returns for each subnet the first and the last address that can be allocated.
fn usable_ranges(network: &Network, subnets: Subnets<'_>) -> Vec<(Ipv4Addr, Ipv4Addr)> {
    let mut ranges = Vec::new();
    for (index, one) in subnets.ipv4().enumerate() {
        let mut first = u32::from(one.subnet.network()) + 1;
        let mut last = u32::from(one.subnet.broadcast()).saturating_sub(1);
        if let Some(range) = network.spec.ipam.get(index).and_then(|ipam| ipam.range) {
            first = first.max(range.network().into());
            last = last.min(range.broadcast().into());
        }
        ranges.push((first.into(), last.into()));
    }

    ranges
}

/// Lists the IPv4 subnets for a message.
pub(crate) fn list_subnets(subnets: Subnets<'_>) -> String {
    let texts: Vec<_> = subnets.ipv4().map(|one| one.subnet.to_string()).collect();
    texts.join(", ")
}

/// Returns a free address of a network, or the reason why none is available. The address must be
/// free in `base`, which is the current state, and in `store`, which includes the planned changes.
pub(crate) fn free_address(
    base: &Store,
    store: &Store,
    network: &Network,
) -> Result<Ipv4Addr, String> {
    let name = &network.spec.name;
    let Some(subnets) = network.subnets() else {
        return Err(format!(
            "network {name} has no subnet: the address pools have no free one"
        ));
    };
    let ranges = usable_ranges(network, subnets);
    let free = match store.addresses(network.id) {
        Some(space) => space.next_free(base.addresses(network.id), &ranges),
        None => ranges.first().map(|(first, _)| *first),
    };
    free.ok_or_else(|| {
        let subnets = list_subnets(subnets);
        format!("network {name} has no free address left in {subnets}")
    })
}
