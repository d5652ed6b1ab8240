//! Computes the tunnel that the encrypted networks of this node need.
//!
//! ## Design notes
//! The VXLAN device of an encrypted network has its socket in the tunnel's transit namespace, whose only link is the
//! tunnel. So no packet of such a network can leave or enter in clear, whatever fails.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine_sys::netlink::NetlinkSocket;
use shoal_proto::error::Failure;
use shoal_proto::network::encryption::{TunnelEnd, TunnelSpec};
use shoal_proto::object::host_network::{
    ETHERNET_MTU, SMALLEST_PATH_MTU, VXLAN_BYTES, overlay_overhead,
};

use super::plan::network_mtu;
use super::tunnel::{Desired, Peer};
use crate::error::{NetworkError, Result};
use crate::state::core::Core;
use crate::types::ClusterNetworkState;

/// Returns `None` if the node needs no tunnel, or if the managers have not announced its key yet.
pub(crate) fn desired_tunnel(state: &ClusterNetworkState, underlay_mtu: u32) -> Option<Desired> {
    let mut tunnel = with_neighbours(state, underlay_mtu);
    for network in state.networks.values() {
        let (Some(spec), Some(own)) = (network.record.tunnel, network.peers.get(&state.node_id))
        else {
            continue;
        };
        let tunnel = tunnel.get_or_insert_with(|| without_peers(state, spec, own.end));

        let mtu = network_mtu(&network.record, state.data_path_addr, underlay_mtu);
        tunnel.mtu = tunnel.mtu.max(mtu + VXLAN_BYTES);
        for other in network.peers.values().filter(|one| one.node != own.node) {
            let peer = Peer {
                endpoint: (other.node_addr, spec.port).into(),
                address: other.end.address,
            };
            let is_new = tunnel.peers.insert(other.end.key, peer).is_none();
            // No peer can begin a handshake with a node behind NAT.
            if is_new && network.record.ingress && !tunnel.keepalive {
                tunnel.quiet.insert(other.end.key);
            } else if !network.record.ingress {
                tunnel.quiet.remove(&other.end.key);
            }
        }
    }
    tunnel
}

fn without_peers(state: &ClusterNetworkState, spec: TunnelSpec, own: TunnelEnd) -> Desired {
    Desired {
        port: spec.port,
        address: own.address,
        mtu: 0,
        // A gateway forgets a mapping that is idle.
        keepalive: state.data_path_addr.is_unspecified(),
        key: own.key,
        peers: BTreeMap::new(),
        quiet: BTreeSet::new(),
    }
}

/// Returns the tunnel that the probes of the neighbours need.
fn with_neighbours(state: &ClusterNetworkState, underlay_mtu: u32) -> Option<Desired> {
    let record = state.tunnel.as_ref()?;
    let mut tunnel = without_peers(state, record.spec, record.end?);
    let overhead = overlay_overhead(state.data_path_addr, true);
    tunnel.mtu = neighbour_probe_bytes(state, underlay_mtu) - overhead + VXLAN_BYTES;
    for neighbour in record.neighbours.values() {
        let peer = Peer {
            endpoint: (neighbour.addr, record.spec.port).into(),
            address: neighbour.end.address,
        };
        tunnel.peers.insert(neighbour.end.key, peer);
    }
    Some(tunnel)
}

/// Returns the size on the underlay of the probes for neighbours. In a trial, these are as large as the packets of the
/// node's networks. Otherwise only the port is in question.
pub(crate) fn neighbour_probe_bytes(state: &ClusterNetworkState, underlay_mtu: u32) -> u32 {
    if !state.tunnel.as_ref().is_some_and(|record| record.is_trial) {
        return SMALLEST_PATH_MTU;
    }

    let local = state.data_path_addr;
    let records = state.networks.values().map(|network| &network.record);
    let sizes = records.filter(|one| one.driver == "overlay").map(|one| {
        network_mtu(one, local, underlay_mtu) + overlay_overhead(local, one.tunnel.is_some())
    });
    let largest = sizes.max().unwrap_or(underlay_mtu.min(ETHERNET_MTU));
    largest.max(SMALLEST_PATH_MTU)
}

/// Returns the error for work that needs the tunnel's namespace while there is none.
pub(crate) fn no_tunnel() -> NetworkError {
    Failure::unavailable("the tunnel for encrypted networks is not ready on this node").into()
}

impl Core {
    /// Runs `work` with a netlink socket in the namespace from which a VXLAN device sends.
    pub(crate) fn with_home(
        &self,
        is_encrypted: bool,
        work: impl FnOnce(&mut NetlinkSocket) -> Result<()>,
    ) -> Result<()> {
        if !is_encrypted {
            return work(&mut self.host.route.lock());
        }
        self.tunnel
            .with_transit(|transit| work(&mut transit.route))
            .ok_or_else(no_tunnel)?
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::sync::Arc;

    use shoal_proto::assignment::{EndpointOwner, EndpointRecord, NetworkRecord};
    use shoal_proto::id::{NetworkId, NodeId};
    use shoal_proto::network::encryption::{Neighbour, PeerRecord, TunnelRecord};

    use super::super::plan::desired_device;
    use super::*;
    use crate::overlay::derived::{Derived, Viewpoint};
    use crate::types::ClusterNetwork;

    const NETWORK: NetworkId = NetworkId::from_bits(9);

    /// Returns the state of node 1. The nodes 1 to 3 have endpoints, and those in `keyed` have keys.
    fn state(underlay: &str, keyed: &[u8]) -> ClusterNetworkState {
        let node = |number: u8| NodeId::from_bits(number.into());
        let endpoint = |number: u8| EndpointRecord {
            network: NETWORK,
            owner: EndpointOwner::Node(node(number)),
            addr: [10, 0, 0, number].into(),
            node: node(number),
            node_addr: Some([192, 0, 2, number].into()),
            answers_probes: true,
            service: None,
            name: String::new(),
            aliases: Vec::new(),
            serving: false,
            lost: false,
            listed_early: false,
            former_ports: Vec::new(),
        };
        let peer = |number: &u8| PeerRecord {
            network: NETWORK,
            node: node(*number),
            node_addr: [192, 0, 2, *number].into(),
            end: TunnelEnd {
                key: [*number; 32],
                address: [100, 64, 0, *number].into(),
            },
        };
        let record = NetworkRecord {
            id: NETWORK,
            name: "closed".to_owned(),
            driver: "overlay".to_owned(),
            subnet: "10.0.0.0/24".parse().ok(),
            gateway: None,
            node_local: None,
            further_subnets: Vec::new(),
            ipv6_subnet: None,
            vni: 4097,
            mtu: 0,
            path_mtu: None,
            tunnel: Some(TunnelSpec::default()),
            internal: false,
            ingress: false,
            attachable: false,
            node_address: None,
            former_owners: Vec::new(),
        };
        let network = ClusterNetwork {
            peers: keyed.iter().map(peer).map(|one| (one.node, one)).collect(),
            ..ClusterNetwork::new(record, (1..=3).map(endpoint))
        };
        ClusterNetworkState {
            node_id: node(1),
            data_path_addr: underlay.parse().unwrap(),
            data_path_port: 4789,
            networks: [(NETWORK, network)].into(),
            published: Default::default(),
            tunnel: None,
        }
    }

    fn forwarding(state: &ClusterNetworkState) -> Vec<IpAddr> {
        let network = &state.networks[&NETWORK];
        assert!(desired_device(state, &network.record, 1500).is_encrypted);
        let mut derived = Derived::default();
        derived.follow(
            network,
            Viewpoint {
                node: state.node_id,
                ..Viewpoint::default()
            },
        );
        derived
            .tables
            .forwarding
            .into_iter()
            .map(|(_, node)| node)
            .collect()
    }

    #[test]
    fn a_node_without_a_key_is_left_out_and_never_reached_in_clear() {
        let state = state("192.0.2.1", &[1, 2]);
        assert_eq!(forwarding(&state), [IpAddr::from([100, 64, 0, 2])]);

        let tunnel = desired_tunnel(&state, 1500).unwrap();
        assert_eq!((tunnel.key, tunnel.peers.len()), ([1; 32], 1));
        assert_eq!(
            tunnel.peers[&[2; 32]].endpoint.to_string(),
            "192.0.2.2:7946"
        );
    }

    /// Makes node 2 the only neighbour.
    fn with_record(mut state: ClusterNetworkState, is_trial: bool) -> ClusterNetworkState {
        let peer = |number| state.networks[&NETWORK].peers[&NodeId::from_bits(number)];
        let neighbour = Neighbour {
            addr: peer(2).node_addr,
            end: peer(2).end,
            answers_probes: true,
        };
        let record = TunnelRecord {
            spec: TunnelSpec::default(),
            end: Some(peer(1).end),
            neighbours: [(peer(2).node, neighbour)].into(),
            is_trial,
        };
        state.tunnel = Some(Arc::new(record));
        state
    }

    #[test]
    fn on_the_mesh_only_neighbours_are_greeted() {
        let mut state = with_record(state("192.0.2.1", &[1, 2, 3]), false);
        assert!(desired_tunnel(&state, 1500).unwrap().quiet.is_empty());

        state.networks.get_mut(&NETWORK).unwrap().record.ingress = true;
        let tunnel = desired_tunnel(&state, 1500).unwrap();
        assert_eq!(tunnel.peers.len(), 2);
        assert_eq!(tunnel.quiet, BTreeSet::from([[3; 32]]));
    }

    #[test]
    fn a_trial_opens_a_tunnel_of_full_size_beside_plain_networks() {
        let mut state = with_record(state("192.0.2.1", &[1, 2, 3]), true);
        state.networks.get_mut(&NETWORK).unwrap().record.tunnel = None;

        assert_eq!(neighbour_probe_bytes(&state, 1500), 1500);
        let tunnel = desired_tunnel(&state, 1500).unwrap();
        assert_eq!((tunnel.mtu, tunnel.peers.len()), (1440, 1));
    }

    #[test]
    fn nothing_is_sent_before_the_own_key_is_announced() {
        let state = state("192.0.2.1", &[2, 3]);
        assert!(desired_tunnel(&state, 1500).is_none());
        assert!(forwarding(&state).is_empty());
    }

    #[test]
    fn the_mtu_and_the_keepalive_follow_the_underlay() {
        for (underlay, inner, outer, keepalive) in [
            ("192.0.2.1", 1390, 1440, false),
            ("2001:db8::1", 1370, 1420, false),
            ("0.0.0.0", 1390, 1440, true),
        ] {
            let state = state(underlay, &[1]);
            let tunnel = desired_tunnel(&state, 1500).unwrap();
            assert_eq!((tunnel.mtu, tunnel.keepalive), (outer, keepalive));
            assert_eq!(
                desired_device(&state, &state.networks[&NETWORK].record, 1500).mtu,
                inner
            );
        }
    }
}
