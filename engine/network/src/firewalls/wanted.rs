//! Computes the values that the firewalls need from the networks of this node.

use ipnet::Ipv4Net;
use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::nft::foreign::Links;

use crate::addresses::v4_net;
use crate::host::Host;
use crate::mesh;
use crate::state::State;

/// Returns the links whose packets have to pass the firewalls. Where the daemon writes no rules for an IP version,
/// those of the administrator are the only guard, and must stay in force.
pub(crate) fn passing_links(host: &Host, state: &State) -> Links {
    let bridges = state
        .bridges()
        .map(|(_, bridge)| (bridge.link.clone(), bridge.layout.has(IpVersion::V6)));
    let mesh = has_mesh(state).then(|| {
        (
            mesh::ingress_link(host),
            !mesh::subnets(host, state, IpVersion::V6).is_empty(),
        )
    });

    let [guards_ipv4, guards_ipv6] = IpVersion::BOTH.map(|version| host.writes_rules(version));
    let mut links = Links::default();
    for (link, has_ipv6) in bridges.chain(mesh) {
        if guards_ipv4 {
            links.ipv4.insert(link.clone());
        }
        if guards_ipv6 && has_ipv6 {
            links.ipv6.insert(link.clone());
        }
        if guards_ipv4 && (guards_ipv6 || !has_ipv6) {
            links.both.insert(link);
        }
    }
    links
}

/// Returns the link and the subnet of each bridge; `None` if the node has no routing mesh.
pub(crate) fn bridges_beside_mesh(state: &State) -> Option<Vec<(String, Ipv4Net)>> {
    let bridges = state.bridges().filter_map(|(_, bridge)| {
        Some((bridge.link.clone(), bridge.layout.nets().find_map(v4_net)?))
    });
    has_mesh(state).then(|| bridges.collect())
}

fn has_mesh(state: &State) -> bool {
    let mut networks = state.cluster.iter().flat_map(|one| one.networks.values());
    networks.any(|network| network.record.ingress)
}
