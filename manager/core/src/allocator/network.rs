//! Allocates subnets and VXLAN identifiers for networks, and addresses on the routing mesh for
//! nodes.

use std::collections::BTreeMap;

use ipnet::Ipv4Net;
use shoal_proto::id::{NetworkId, NodeId};
use shoal_proto::object::{Network, NetworkAllocation};
use shoal_proto::spec::{AddressPools, IpamConfig};
use shoal_proto::subnets::{Subnet, Subnets};

use super::{FIRST_VNI, LAST_VNI, free_address, ipv6, is_managed};
use crate::change::{Change, Expect, NodePatch};
use crate::draft::Draft;
use crate::hosts;
use crate::store::Store;

/// Allocates a subnet and a VXLAN identifier for each of the given networks that has none.
pub(crate) fn allocate_networks(draft: &mut Draft<'_>, networks: &[NetworkId]) {
    for id in networks {
        let Some(network) = draft.store.network(*id).cloned() else {
            continue;
        };
        if network.allocation.is_some() || network.pending_delete || !is_managed(&network) {
            continue;
        }

        match allocate(&draft.store, &network) {
            Ok(allocation) => {
                let mut allocated = Network::clone(&network);
                allocated.allocation = Some(allocation);
                draft.push(Change::update(allocated));
            }
            Err(reason) => {
                let name = &network.spec.name;
                draft.wait(None, None, format!("network {name}: {reason}"));
            }
        }
    }
}

fn allocate(store: &Store, network: &Network) -> Result<NetworkAllocation, String> {
    let requested = network.spec.ipam.iter();
    let mut subnets = requested.map(|ipam| allocate_subnet(store, network.id, ipam));
    let automatic = || allocate_subnet(store, network.id, &IpamConfig::default());
    let first = subnets.next().unwrap_or_else(automatic)?;
    let vni = find_vni(store).ok_or("all VXLAN identifiers are in use")?;
    let ipv6_subnet = network
        .spec
        .ipv6
        .then(|| ipv6::allocate(store, network, vni));
    Ok(NetworkAllocation {
        subnet: first.subnet,
        gateway: first.gateway,
        further_subnets: subnets.collect::<Result<_, _>>()?,
        ipv6_subnet: ipv6_subnet.transpose()?,
        vni,
        path_mtu: hosts::path_mtu(store),
    })
}

fn allocate_subnet(store: &Store, network: NetworkId, ipam: &IpamConfig) -> Result<Subnet, String> {
    let subnet = match ipam.subnet {
        Some(subnet) => match overlapping(store, subnet).find(|other| other.id != network) {
            None => subnet.trunc(),
            Some(other) => {
                let other = &other.spec.name;
                return Err(format!("subnet {subnet} overlaps with network {other}"));
            }
        },
        None => find_subnet(store)?,
    };
    let first_host = (u32::from(subnet.network()) + 1).into();
    let gateway = ipam.gateway.unwrap_or(first_host);
    Ok(Subnet { subnet, gateway })
}

fn allocated_subnets(network: &Network) -> impl Iterator<Item = Ipv4Net> {
    let subnets = network.subnets().into_iter().flat_map(Subnets::ipv4);
    subnets.map(|one| one.subnet)
}

/// Returns the networks whose subnets overlap with `subnet`.
pub(crate) fn overlapping(store: &Store, subnet: Ipv4Net) -> impl Iterator<Item = &Network> {
    let overlaps = move |other: &&Network| {
        let asked = other.spec.ipam.iter().filter_map(|ipam| ipam.subnet);
        allocated_subnets(other).chain(asked).any(|other| {
            other.network() <= subnet.broadcast() && subnet.network() <= other.broadcast()
        })
    };
    store.networks().map(AsRef::as_ref).filter(overlaps)
}

/// Returns the next free subnet of the cluster's address pools, if possible one that hides no network of a host.
pub(crate) fn find_subnet(store: &Store) -> Result<Ipv4Net, String> {
    let pools = store
        .cluster()
        .map_or_else(AddressPools::default, |cluster| cluster.pools.clone());
    let search = |avoided: &[(u32, u32)]| next_subnet(store, &pools, avoided);
    avoiding(&hosts::subnets(store), search).ok_or_else(|| {
        let list: Vec<String> = pools.pools.iter().map(ToString::to_string).collect();
        format!(
            "the address pools have no free subnet of size /{} ({})",
            pools.subnet_size,
            list.join(", ")
        )
    })
}

/// Searches outside of the `routed` networks. While that fails, ignores the widest of them: a route such as
/// 10.0.0.0/8 covers a whole pool, but few of its addresses are in use.
fn avoiding<T>(routed: &[Ipv4Net], search: impl Fn(&[(u32, u32)]) -> Option<T>) -> Option<T> {
    let mut routed = routed.to_vec();
    loop {
        let avoided: Vec<_> = Ipv4Net::aggregate(&routed).iter().map(bounds).collect();
        if let Some(found) = search(&avoided) {
            return Some(found);
        }

        let widest = routed.iter().map(Ipv4Net::prefix_len).min()?;
        routed.retain(|network| network.prefix_len() > widest);
    }
}

fn bounds(network: &Ipv4Net) -> (u32, u32) {
    (network.network().into(), network.broadcast().into())
}

/// Returns a free subnet outside of the `avoided` ranges. The search continues after the last allocated subnet
/// and wraps around.
fn next_subnet(store: &Store, pools: &AddressPools, avoided: &[(u32, u32)]) -> Option<Ipv4Net> {
    let taken: BTreeMap<u32, u32> = store
        .networks()
        .flat_map(|network| allocated_subnets(network))
        .map(|subnet| bounds(&subnet))
        .collect();
    let mut asked: Vec<(u32, u32)> = store
        .networks()
        .filter(|network| network.allocation.is_none())
        .flat_map(|network| network.spec.ipam.iter().filter_map(|ipam| ipam.subnet))
        .map(|subnet| bounds(&subnet))
        .chain(avoided.iter().copied())
        .collect();
    asked.sort_unstable();
    let size = u64::from(
        1u32.checked_shl(32 - u32::from(pools.subnet_size.clamp(1, 30)))
            .unwrap_or(u32::MAX),
    );
    let cursor = u64::from(store.subnet_cursor());

    // The first round searches after the cursor, the second one from the beginning.
    for round in 0..2 {
        for pool in &pools.pools {
            let first = u64::from(u32::from(pool.network()));
            let last = u64::from(u32::from(pool.broadcast()));
            let mut start = first;
            if round == 0 && cursor != 0 {
                if last <= cursor {
                    continue;
                }
                if cursor >= first {
                    start = cursor + size - (cursor - first) % size;
                }
            }
            if let Some(found) = first_gap(start, last, size, &taken, &asked) {
                return Ipv4Net::new(found.into(), pools.subnet_size.clamp(1, 30)).ok();
            }
        }
    }

    None
}

/// Returns the subnet for the routing mesh of a new cluster whose first host has routes to these networks.
/// Every host gets a route to the mesh, which would hide a network with the same addresses. `None` leaves the
/// choice to the allocator: the first subnet of the pools is suitable, or none is.
pub(crate) fn mesh_subnet(pools: &AddressPools, routed: &[Ipv4Net]) -> Option<Ipv4Net> {
    let length = pools.subnet_size.clamp(1, 30);
    let size = 1 << (32 - length);
    let found = avoiding(routed, |avoided| {
        pools.pools.iter().map(bounds).find_map(|(first, last)| {
            first_gap(first.into(), last.into(), size, &BTreeMap::new(), avoided)
        })
    })?;

    let subnet = Ipv4Net::new(found.into(), length).ok()?;
    (subnet.network() != pools.pools.first()?.network()).then_some(subnet)
}

fn first_gap(
    first: u64,
    last: u64,
    size: u64,
    taken: &BTreeMap<u32, u32>,
    asked: &[(u32, u32)],
) -> Option<u32> {
    let mut start = first;
    while start + size - 1 <= last {
        let end = start + size - 1;

        // Allocated subnets do not overlap each other, so the last one that starts before `end`
        // also ends last. Only this one has to be checked.
        let upper = u32::try_from(end).ok()?;
        let blocker = taken
            .range(..=upper)
            .next_back()
            .map(|(_, end)| u64::from(*end))
            .filter(|end| *end >= start);
        let blocker = blocker.or_else(|| {
            let hit = asked
                .iter()
                .find(|(from, to)| u64::from(*from) <= end && u64::from(*to) >= start);
            hit.map(|(_, to)| u64::from(*to))
        });
        match blocker {
            None => return u32::try_from(start).ok(),
            Some(until) => start += ((until - start) / size + 1) * size,
        }
    }

    None
}

fn find_vni(store: &Store) -> Option<u32> {
    let start = store.vni_cursor().saturating_add(1).max(FIRST_VNI);
    (start..=LAST_VNI)
        .chain(FIRST_VNI..start.min(LAST_VNI + 1))
        .find(|vni| store.vni_owner(*vni).is_none())
}

/// Allocates an address on the routing mesh for each node as soon as a service publishes a port
/// there. Releases the addresses when the mesh is removed.
pub(crate) fn allocate_nodes(draft: &mut Draft<'_>, nodes: &[NodeId]) {
    let ingress = draft
        .store
        .ingress_network()
        .filter(|network| !network.pending_delete)
        .cloned();
    let wanted =
        ingress.filter(|network| network.allocation.is_some() && draft.store.has_published_ports());
    let leaving = draft
        .store
        .ingress_network()
        .is_none_or(|network| network.pending_delete);
    for id in nodes {
        let Some(node) = draft.store.node(*id) else {
            continue;
        };
        let change = match (&wanted, node.ingress_address) {
            (Some(network), None) => match free_address(draft.base(), &draft.store, network) {
                Ok(addr) => Some(addr),
                Err(reason) => {
                    draft.wait(
                        None,
                        None,
                        format!("node {id} is not on the routing mesh: {reason}"),
                    );
                    return;
                }
            },
            (None, Some(_)) if leaving => None,
            _ => continue,
        };
        let patch = NodePatch {
            ingress_address: Some(change),
            ..NodePatch::default()
        };
        draft.push(Change::Node {
            id: *id,
            patch: Box::new(patch),
            expect: Expect::Any,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_mesh_avoids_the_networks_of_the_first_host() {
        for (routed, expected) in [
            ("", None),
            ("192.168.1.0/24 10.0.5.0/24", None),
            ("10.0.0.0/24 10.0.1.7/32", Some("10.0.2.0/24")),
            ("10.0.0.0/16", Some("10.1.0.0/24")),
            ("10.0.0.0/8", None),
            ("10.0.0.0/8 10.0.0.0/24", Some("10.0.1.0/24")),
        ] {
            let networks = routed.split_whitespace().map(|net| net.parse().unwrap());
            let found = mesh_subnet(&AddressPools::default(), &networks.collect::<Vec<_>>());
            assert_eq!(found, expected.map(|net| net.parse().unwrap()), "{routed}");
        }
    }
}
