//! Allocates the IPv6 subnets of networks. The addresses in them need no allocation (see
//! [`shoal_proto::network::subnets`]).

use std::collections::BTreeSet;

use ipnet::Ipv6Net;
use shoal_proto::network::subnets::overlap;
use shoal_proto::object::Network;

use crate::store::Store;

/// Returns the IPv6 subnet that a network has or requests.
fn subnet_of(network: &Network) -> Option<Ipv6Net> {
    let allocated = network.allocation.as_ref().and_then(|one| one.ipv6_subnet);
    allocated.or(network.spec.ipv6_subnet)
}

/// Returns the networks whose IPv6 subnets overlap with `subnet`.
pub(crate) fn overlapping_ipv6(store: &Store, subnet: Ipv6Net) -> impl Iterator<Item = &Network> {
    let overlaps =
        move |other: &&Network| subnet_of(other).is_some_and(|other| overlap(&other, &subnet));
    store.networks().map(AsRef::as_ref).filter(overlaps)
}

/// Returns the IPv6 subnet for a new network: the requested one, or a /64 of the cluster's unique local
/// addresses (RFC 4193). The search begins at the network's VXLAN identifier, so a released subnet rests.
pub(super) fn allocate(store: &Store, network: &Network, vni: u32) -> Result<Ipv6Net, String> {
    if let Some(subnet) = network.spec.ipv6_subnet {
        return match overlapping_ipv6(store, subnet).find(|other| other.id != network.id) {
            None => Ok(subnet.trunc()),
            Some(other) => Err(format!(
                "subnet {subnet} overlaps with network {}",
                other.spec.name
            )),
        };
    }

    // The id of the cluster is random, so the prefixes of two clusters differ.
    let global_id = store.cluster().map_or(0, |cluster| cluster.id.bits()) & ((1 << 40) - 1);
    let prefix = (0xfd << 120) | (global_id << 80);
    let taken: BTreeSet<Ipv6Net> = store.networks().filter_map(|one| subnet_of(one)).collect();
    (0..=u32::from(u16::MAX))
        .map(|step| u128::from((vni + step) & 0xffff))
        .map(|number| Ipv6Net::new_assert((prefix | (number << 64)).into(), 64))
        .find(|subnet| !taken.iter().any(|other| overlap(other, subnet)))
        .ok_or_else(|| "the cluster has no free IPv6 subnet: name one with --subnet".to_owned())
}
