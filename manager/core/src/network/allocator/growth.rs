//! Gives a full overlay network a further subnet.
//!
//! ## Design notes
//! All subnets of a network share one segment, so running containers only need a route to the new one. A subnet hides
//! the machines in it from the network's containers. So a network grows only when it is full, at most doubles, and
//! never grows by itself if a user has chosen its addresses.

use ipnet::Ipv4Net;
use shoal_proto::network::subnets::{Subnet, Subnets, longest_ipv6_prefix};
use shoal_proto::object::{Network, Node};

use super::{MAX_SUBNETS, is_managed, list_subnets, pool, usable_ranges};
use crate::network::hosts;
use crate::store::Store;

/// Share of the addresses, in percent, from which a network that cannot grow is worth a warning.
const NEARLY_FULL: u64 = 80;
/// Hosts know the routing mesh by aliases, which replace this many leading bits of its addresses.
const MESH_PREFIX: u8 = 8;

/// A network that is nearly full, and cannot grow by itself.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Shortage {
    pub used: u64,
    pub usable: u64,
    /// Why the network does not grow.
    pub reason: String,
    pub command: String,
}

impl Shortage {
    pub fn of(store: &Store, network: &Network) -> Option<Self> {
        let subnets = network.subnets().filter(|_| !network.pending_delete)?;
        let space = store.addresses(network.id)?;
        let mut used = 0;
        let mut usable = 0;
        for (first, last) in usable_ranges(network, subnets) {
            used += space.used_in(first, last);
            usable += u64::from(last.to_bits() + 1).saturating_sub(first.to_bits().into());
        }

        if used * 100 < usable * NEARLY_FULL {
            return None;
        }
        Some(Self {
            used,
            usable,
            reason: next_subnet(store, network, subnets).err()?,
            command: command(network),
        })
    }
}

fn command(network: &Network) -> String {
    format!(
        "shoal network update --subnet-add SUBNET {}",
        network.spec.name
    )
}

/// Returns a full network with a further subnet, or the message for those who wait for an address.
pub(crate) fn grown(store: &Store, network: &Network) -> Result<Network, String> {
    let name = &network.spec.name;
    let Some(subnets) = network.subnets() else {
        return Err(format!(
            "network {name} has no subnet: the address pools have no free one"
        ));
    };

    match next_subnet(store, network, subnets) {
        Ok(subnet) => Ok(with_subnet(network, subnet)),
        Err(reason) => Err(format!(
            "network {name} has no free address left in {}, and does not grow because {reason}: run `{}`",
            list_subnets(subnets),
            command(network)
        )),
    }
}

pub(crate) fn with_subnet(network: &Network, subnet: Ipv4Net) -> Network {
    let gateway = (subnet.network().to_bits() + 1).into();
    let mut network = network.clone();
    if let Some(allocation) = &mut network.allocation {
        allocation.further_subnets.push(Subnet { subnet, gateway });
    }
    network
}

fn next_subnet(store: &Store, network: &Network, subnets: Subnets<'_>) -> Result<Ipv4Net, String> {
    if !is_automatic(store, network) {
        return Err("its subnet was chosen by a user".to_owned());
    }
    // Right after the level has risen, a subnet would be chosen blindly.
    let is_awaited = |node: &&Node| node.status.is_responsive() && hosts::lacks_contacts(node);
    if let Some(node) = members(store, network).find(is_awaited) {
        return Err(format!(
            "node {} has not reported its connections yet",
            store.node_name(node.id)
        ));
    }

    let mut pools = pool::pools(store);
    if network.spec.ingress {
        let near = mesh_range(subnets);
        let inside = |pool: &Ipv4Net| match pool.contains(&near) {
            true => Some(near),
            false => near.contains(pool).then_some(*pool),
        };
        pools.pools = pools.pools.iter().filter_map(inside).collect();
    }

    let size: u64 = subnets
        .ipv4()
        .map(|one| 1 << (32 - one.subnet.prefix_len()))
        .sum();
    let shortest = 32 - size.ilog2() as u8;
    let subnet = pool::further_subnet(store, pools, shortest).ok_or(
        "the address pools have no subnet that is free, not excluded, and unused by the hosts",
    )?;
    check_fit(network, subnets, subnet).map(|()| subnet)
}

/// Returns whether Shoal has chosen the first subnet. The mesh that begins with its cluster has this choice in its spec.
fn is_automatic(store: &Store, network: &Network) -> bool {
    let founded = store.cluster().map(|cluster| cluster.meta.created_at);
    network.spec.ipam.iter().all(|ipam| ipam.subnet.is_none())
        || network.spec.ingress && founded == Some(network.meta.created_at)
}

/// Returns the reason why a network cannot get this subnet, apart from its overlap with others.
pub(crate) fn check_addition(network: &Network, subnet: Ipv4Net) -> Result<(), String> {
    let subnets = network.subnets().filter(|_| is_managed(network));
    let subnets = subnets.ok_or("it is no overlay network with a subnet")?;
    check_fit(network, subnets, subnet)
}

fn members<'a>(store: &'a Store, network: &'a Network) -> impl Iterator<Item = &'a Node> {
    let members = store.network_members(network.id);
    members.filter_map(|id| store.node(id)).map(AsRef::as_ref)
}

fn check_fit(network: &Network, subnets: Subnets<'_>, subnet: Ipv4Net) -> Result<(), String> {
    let all = subnets.ipv4().map(|one| one.subnet).chain([subnet]);
    let longest = longest_ipv6_prefix(all.clone());

    if all.count() > MAX_SUBNETS {
        Err(format!("a network can have at most {MAX_SUBNETS} subnets"))
    } else if let Some(ipv6) = subnets.ipv6.filter(|ipv6| ipv6.prefix_len() > longest) {
        Err(format!("its IPv6 subnet {ipv6} has too few addresses"))
    } else if network.spec.ingress && !mesh_range(subnets).contains(&subnet) {
        Err(format!(
            "all subnets of the routing mesh have to be in {}",
            mesh_range(subnets)
        ))
    } else {
        Ok(())
    }
}

fn mesh_range(subnets: Subnets<'_>) -> Ipv4Net {
    Ipv4Net::new_assert(subnets.first.subnet.network(), MESH_PREFIX).trunc()
}
