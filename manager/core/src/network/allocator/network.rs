//! Allocates subnets and VXLAN identifiers for networks, and addresses on the routing mesh for
//! nodes.

use std::collections::BTreeMap;

use shoal_proto::id::{NetworkId, NodeId};
use shoal_proto::network::subnets::Subnet;
use shoal_proto::object::{Network, NetworkAllocation};
use shoal_proto::spec::IpamConfig;

use super::{FIRST_VNI, LAST_VNI, allocate_address, find_subnet, ipv6, is_managed, overlapping};
use crate::network::hosts;
use crate::store::Store;
use crate::store::change::{Change, Expect, NodePatch};
use crate::store::draft::Draft;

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
                draft.put_network(allocated);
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
        path_mtu: Some(hosts::path_mtu(store)),
        reclaimed: BTreeMap::new(),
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

fn find_vni(store: &Store) -> Option<u32> {
    let start = store.vni_cursor().saturating_add(1).max(FIRST_VNI);
    (start..=LAST_VNI)
        .chain(FIRST_VNI..start.min(LAST_VNI + 1))
        .find(|vni| store.vni_owner(*vni).is_none())
}

/// Allocates an address on the routing mesh for each node as soon as a service has a port or a route there. Releases the
/// address when the mesh is removed.
pub(crate) fn allocate_nodes(draft: &mut Draft<'_>, nodes: &[NodeId], reclaim: super::Reclaim) {
    let is_needed = draft.store.is_mesh_needed();
    for id in nodes {
        let Some(node) = draft.store.node(*id) else {
            continue;
        };

        let mesh = draft.store.ingress_network();
        let mesh = mesh.filter(|mesh| !mesh.pending_delete);
        let address = match (mesh, node.ingress_address) {
            (Some(mesh), None) if is_needed && mesh.allocation.is_some() => {
                let mesh = mesh.id;
                match allocate_address(draft, mesh) {
                    Ok(addr) => Some(addr.addr()),
                    Err(reason) => {
                        reclaim(draft, mesh);
                        let reason = format!("node {id} is not on the routing mesh: {reason}");
                        return draft.wait(None, None, reason);
                    }
                }
            }
            (None, Some(_)) => None,
            _ => continue,
        };

        let patch = NodePatch {
            ingress_address: Some(address),
            ..NodePatch::default()
        };
        draft.push(Change::Node {
            id: *id,
            patch: Box::new(patch),
            expect: Expect::Any,
        });
    }
}
