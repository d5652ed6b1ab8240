//! Finds free subnets in the address pools of the cluster.

use std::collections::BTreeMap;

use ipnet::Ipv4Net;
use shoal_proto::network::subnets::Subnets;
use shoal_proto::object::Network;
use shoal_proto::spec::AddressPools;

use crate::network::hosts;
use crate::store::Store;

pub(crate) fn allocated_subnets(network: &Network) -> impl Iterator<Item = Ipv4Net> {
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

pub(super) fn pools(store: &Store) -> AddressPools {
    let cluster = store.cluster();
    cluster.map_or_else(AddressPools::default, |cluster| cluster.pools.clone())
}

/// Returns the largest free subnet of `pools` with at least this prefix length. It hides no machine that a host is
/// known to reach: unlike a new network, a running one has clients that would lose their servers.
pub(super) fn further_subnet(
    store: &Store,
    mut pools: AddressPools,
    shortest: u8,
) -> Option<Ipv4Net> {
    // A route such as 10.0.0.0/8 tells nothing about the machines behind it.
    let known = hosts::subnets(store, |route| {
        !pools.pools.iter().any(|pool| route.contains(pool))
    });
    let avoided = Vec::from_iter(Ipv4Net::aggregate(&known).iter().map(bounds));

    (shortest..=shortest.max(pools.subnet_size)).find_map(|length| {
        pools.subnet_size = length;
        next_subnet(store, &pools, &avoided)
    })
}

/// Returns the next free subnet of the cluster's address pools, if possible one that hides no network of a host.
pub(crate) fn find_subnet(store: &Store) -> Result<Ipv4Net, String> {
    let pools = pools(store);
    let search = |avoided: &[(u32, u32)]| next_subnet(store, &pools, avoided);
    avoiding(&hosts::subnets(store, |_| true), search).ok_or_else(|| {
        let has_exclusions = store
            .cluster()
            .is_some_and(|one| !one.spec.excluded_subnets.is_empty());
        let remark = if has_exclusions {
            " outside of --exclude-subnets"
        } else {
            ""
        };
        let list: Vec<String> = pools.pools.iter().map(ToString::to_string).collect();
        format!(
            "the address pools have no free subnet of size /{} ({}){remark}",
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
    let excluded = store
        .cluster()
        .into_iter()
        .flat_map(|one| &one.spec.excluded_subnets);
    let mut asked: Vec<(u32, u32)> = store
        .networks()
        .filter(|network| network.allocation.is_none())
        .flat_map(|network| network.spec.ipam.iter().filter_map(|ipam| ipam.subnet))
        .chain(excluded.copied())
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
