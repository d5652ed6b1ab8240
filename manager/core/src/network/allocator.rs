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
//! stop keeps its address. A full network first tries to grow ([`growth`]), and then takes addresses back from lost
//! nodes ([`reclaim`](crate::scheduler::reclaim)).

mod former;
mod growth;
mod ipv6;
mod network;
mod pool;
mod service;
mod task;

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use shoal_proto::id::NetworkId;
use shoal_proto::network::subnets::Subnets;
use shoal_proto::object::Network;
use shoal_proto::spec::{PortConfig, PublishMode, ServiceSpec};

use crate::store::Store;
use crate::store::draft::Draft;

pub(crate) use former::{former_networks, has_former_networks};
pub use growth::Shortage;
pub(crate) use growth::{check_addition, grown, with_subnet};
pub(crate) use ipv6::overlapping_ipv6;
pub(crate) use network::{allocate_networks, allocate_nodes};
pub(crate) use pool::{allocated_subnets, find_subnet, mesh_subnet, overlapping};
pub(crate) use service::{allocate_service, has_former_address};
pub(crate) use task::{allocate_tasks, first_status};

/// Takes addresses of a full network back, and returns whether it found any. That needs the planners which build on the
/// allocator, so their caller passes it in.
pub(crate) type Reclaim = fn(&mut Draft<'_>, NetworkId) -> bool;

/// Each container gets a route to each subnet of its networks.
pub(crate) const MAX_SUBNETS: usize = 64;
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

/// Returns whether the tasks of a service need an address on the routing mesh.
pub(crate) fn needs_mesh(spec: &ServiceSpec) -> bool {
    !spec.routes.is_empty() || uses_ingress(&spec.endpoint.ports)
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

/// Returns a free address of a network. The address must be free in `base`, which is the current state, and in
/// `store`, which includes the planned changes.
pub(crate) fn free_address(base: &Store, store: &Store, network: &Network) -> Option<Ipv4Addr> {
    let ranges = usable_ranges(network, network.subnets()?);
    match store.addresses(network.id) {
        Some(space) => space.next_free(base.addresses(network.id), &ranges),
        None => ranges.first().map(|(first, _)| *first),
    }
}

/// Returns a free address with its prefix length, or the reason why none is available. A full network grows if it can.
fn allocate_address(draft: &mut Draft<'_>, id: NetworkId) -> Result<Ipv4Net, String> {
    loop {
        let network = draft.store.network(id);
        let network = network.ok_or_else(|| format!("network {id} not found"))?;
        let free = free_address(draft.base(), &draft.store, network);
        if let Some(found) = free.and_then(|addr| network.subnets()?.with_prefix(addr)) {
            return Ok(found);
        }

        let revision = draft.revision();
        draft.put_network(grown(&draft.store, network)?);
        if draft.revision() == revision {
            return Err(format!("network {id} waits for a further subnet"));
        }
    }
}
