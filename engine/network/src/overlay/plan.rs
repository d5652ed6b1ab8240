//! Plans the changes that make the kernel's overlay networks match the cluster's store.
//!
//! Each overlay network of this node has a network namespace with a bridge and a VXLAN device. Two
//! kernel tables of the VXLAN device lead to the endpoints on other nodes:
//! - the neighbour table maps an endpoint's IP address to its MAC address;
//! - the forwarding table maps an endpoint's MAC address to the underlay address of its node.
//!
//! The controller repeats three steps. [`derived`](super::derived) computes the wanted state of each network
//! from the store. [`Overlay::observe`](super::device::Overlay::observe) reads the current state from
//! the kernel. [`plan`] compares the two and returns the list of [`Action`]s that remove the
//! differences.
//!
//! ## Design notes
//! - This module is pure: it calls neither the kernel nor the clock. The tests therefore apply
//!   plans to a model of the kernel.
//! - The tables are persistent maps. If the observed ones are an earlier copy of the wanted ones, a plan takes time
//!   only for their differences.
//! - A plan may be interrupted after any action. The next plan starts from the state that the
//!   kernel then has, and leads to the same result. A property test checks this.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use imbl::ordset::DiffItem;
use imbl::{OrdMap, OrdSet};
use shoal_engine_sys::netlink::link::Mac;
use shoal_proto::assignment::cluster_network::changes;
use shoal_proto::assignment::{EndpointRecord, NetworkRecord};
use shoal_proto::id::{NetworkId, NodeId};
use shoal_proto::network::subnets::SMALLEST_IPV6_MTU;
use shoal_proto::object::host_network::overlay_overhead;

use crate::addresses::mac_of;
use crate::types::{ClusterNetwork, ClusterNetworkState};

/// Smallest MTU that IPv4 allows (RFC 791), in bytes.
const MIN_MTU: u32 = 68;

/// Settings of a network's VXLAN device. The kernel cannot change them on an existing device, so a
/// difference in any field replaces the device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Device {
    /// VXLAN network identifier.
    pub vni: u32,
    /// UDP port that carries the VXLAN packets.
    pub port: u16,
    /// Underlay address of this node. If it is unspecified, the route to each node decides.
    pub local: IpAddr,
    /// Whether the device sends through the tunnel. The addresses of the nodes are then those inside the tunnel.
    pub is_encrypted: bool,
    /// Largest IP packet that the network carries, in bytes.
    pub mtu: u32,
}

/// Wanted state of one network.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Desired {
    pub device: Device,
    pub tables: Tables,
}

/// Current state of one network in the kernel.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Observed {
    /// The VXLAN device, or `None` if the network's namespace has none.
    pub device: Option<Device>,
    pub tables: Tables,
}

/// The entries of a VXLAN device for the endpoints on other nodes.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Tables {
    /// An endpoint's MAC address, and the underlay address of its node. The kernel allows several nodes for one MAC
    /// address.
    pub forwarding: OrdSet<(Mac, IpAddr)>,
    /// An endpoint's IP address and its MAC address. The device answers ARP and neighbour solicitations from this table.
    pub neighbours: OrdMap<IpAddr, Mac>,
}

impl Tables {
    /// Adds an endpoint, whose node has the underlay address `node`.
    pub fn insert(&mut self, addr: Ipv4Addr, ipv6: Option<Ipv6Addr>, node: IpAddr) {
        self.forwarding.insert((mac_of(addr), node));
        self.neighbours.insert(addr.into(), mac_of(addr));
        self.neighbours
            .extend(ipv6.map(|ipv6| (IpAddr::from(ipv6), mac_of(addr))));
    }

    pub fn remove(&mut self, addr: Ipv4Addr, ipv6: Option<Ipv6Addr>, node: IpAddr) {
        self.forwarding.remove(&(mac_of(addr), node));
        self.neighbours.remove(&IpAddr::V4(addr));
        if let Some(ipv6) = ipv6 {
            self.neighbours.remove(&IpAddr::V6(ipv6));
        }
    }
}

/// One change of the kernel's state.
///
/// The caller applies the actions of a plan in order and continues after a failed action. The next
/// plan repeats the changes that failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Action {
    /// Removes the network's namespace with its bridge and VXLAN device.
    RemoveNetwork(NetworkId),
    /// Removes a VXLAN device that has wrong settings. The kernel then also removes the forwarding
    /// and neighbour tables of the device.
    RemoveDevice(NetworkId),
    /// Removes the forwarding entry that sends frames for the MAC address to the node with the
    /// given underlay address.
    RemoveForwarding(NetworkId, Mac, IpAddr),
    /// Removes the neighbour entry of the given IP address.
    RemoveNeighbour(NetworkId, IpAddr),
    /// Creates the network's namespace and bridge. The bridge gets the MTU of the device.
    CreateNetwork(NetworkId, Device),
    /// Creates the VXLAN device and attaches it to the bridge.
    CreateDevice(NetworkId, Device),
    /// Sends frames for the MAC address only to the node with the given underlay address.
    PutForwarding(NetworkId, Mac, IpAddr),
    /// Maps the IP address to the MAC address, and replaces an existing entry.
    PutNeighbour(NetworkId, IpAddr, Mac),
}

impl Desired {
    /// Returns the state that the kernel must have to match this wanted state.
    pub fn as_observed(&self) -> Observed {
        Observed {
            device: Some(self.device),
            tables: self.tables.clone(),
        }
    }
}

impl Action {
    /// Returns the id of the network that the action changes.
    pub fn network(&self) -> NetworkId {
        match self {
            Self::RemoveNetwork(id)
            | Self::RemoveDevice(id)
            | Self::RemoveForwarding(id, ..)
            | Self::RemoveNeighbour(id, ..)
            | Self::CreateNetwork(id, ..)
            | Self::CreateDevice(id, ..)
            | Self::PutForwarding(id, ..)
            | Self::PutNeighbour(id, ..) => *id,
        }
    }
}

/// Computes the wanted VXLAN device of a network on this node.
///
/// `underlay_mtu` is the MTU, in bytes, of the link that carries the VXLAN packets.
pub fn desired_device(
    state: &ClusterNetworkState,
    record: &NetworkRecord,
    underlay_mtu: u32,
) -> Device {
    let is_encrypted = record.tunnel.is_some();
    Device {
        vni: record.vni,
        port: state.data_path_port,
        local: match is_encrypted {
            true => Ipv4Addr::UNSPECIFIED.into(),
            false => state.data_path_addr,
        },
        is_encrypted,
        mtu: network_mtu(record, state.data_path_addr, underlay_mtu),
    }
}

/// Returns the address to which the VXLAN packets for an endpoint go. Returns `None` while the endpoint's node
/// has no underlay address, or while one of both nodes lacks its key for an encrypted
/// network.
pub(crate) fn node_address(
    own: NodeId,
    network: &ClusterNetwork,
    endpoint: &EndpointRecord,
) -> Option<IpAddr> {
    if network.record.tunnel.is_none() {
        return endpoint.node_addr;
    }

    network.peers.get(&own)?;
    Some(network.peers.get(&endpoint.node)?.end.address.into())
}

/// Returns the MTU of a network's containers in bytes. Unless the user has set it, the largest packet fits into this
/// node's link and into the paths between the nodes.
pub(crate) fn network_mtu(record: &NetworkRecord, local: IpAddr, underlay_mtu: u32) -> u32 {
    let path_mtu = underlay_mtu.min(record.path_mtu.unwrap_or(u32::MAX));
    let mtu = match record.mtu {
        0 => path_mtu.saturating_sub(overlay_overhead(local, record.tunnel.is_some())),
        mtu => mtu,
    };
    // Below its minimum, the kernel would take the IPv6 addresses from running containers.
    mtu.max(record.ipv6_subnet.map_or(MIN_MTU, |_| SMALLEST_IPV6_MTU))
}

/// Returns the actions that lead from the observed to the desired state. All removals come first.
///
/// Networks that the store no longer contains are removed, except those `in_use` by a container.
pub fn plan(
    desired: &BTreeMap<NetworkId, Desired>,
    observed: &BTreeMap<NetworkId, Observed>,
    in_use: &BTreeSet<NetworkId>,
) -> Vec<Action> {
    let mut removals = Vec::new();
    let mut additions = Vec::new();

    for id in observed.keys() {
        if !desired.contains_key(id) && !in_use.contains(id) {
            removals.push(Action::RemoveNetwork(*id));
        }
    }

    let empty = Observed::default();
    for (id, wanted) in desired {
        let mut current = observed.get(id).unwrap_or(&empty);
        if !observed.contains_key(id) {
            additions.push(Action::CreateNetwork(*id, wanted.device));
        }

        if current.device != Some(wanted.device) {
            if current.device.is_some() {
                removals.push(Action::RemoveDevice(*id));
                // The kernel removes the device's tables together with the device. The plan
                // therefore continues with empty tables.
                current = &empty;
            }
            additions.push(Action::CreateDevice(*id, wanted.device));
        }

        plan_tables(
            *id,
            &wanted.tables,
            &current.tables,
            &mut removals,
            &mut additions,
        );
    }

    removals.append(&mut additions);
    removals
}

fn plan_tables(
    id: NetworkId,
    wanted: &Tables,
    current: &Tables,
    removals: &mut Vec<Action>,
    additions: &mut Vec<Action>,
) {
    for change in current.forwarding.diff(&wanted.forwarding) {
        match change {
            DiffItem::Remove((mac, node)) => {
                removals.push(Action::RemoveForwarding(id, *mac, *node))
            }
            DiffItem::Add((mac, node)) => additions.push(Action::PutForwarding(id, *mac, *node)),
        }
    }

    for (addr, _, mac) in changes(&current.neighbours, &wanted.neighbours) {
        match mac {
            None => removals.push(Action::RemoveNeighbour(id, *addr)),
            // An entry with a wrong MAC address needs no removal, because this replaces it.
            Some(mac) => additions.push(Action::PutNeighbour(id, *addr, *mac)),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// A model of the kernel: the state of each network that exists.
    type Networks = BTreeMap<NetworkId, Observed>;

    const NETWORK: NetworkId = NetworkId::from_bits(1);

    fn device(vni: u32) -> Device {
        Device {
            is_encrypted: false,
            vni,
            port: 4789,
            local: node(1),
            mtu: 1450,
        }
    }

    fn node(n: u8) -> IpAddr {
        IpAddr::V4(Ipv4Addr::new(192, 168, 0, n))
    }

    fn addr(n: u8) -> Ipv4Addr {
        Ipv4Addr::new(10, 0, 1, n)
    }

    fn with_endpoint(addr: Ipv4Addr, node: IpAddr) -> Desired {
        let mut tables = Tables::default();
        tables.insert(addr, None, node);
        Desired {
            device: device(4097),
            tables,
        }
    }

    fn apply_all(networks: &mut Networks, actions: impl IntoIterator<Item = Action>) {
        for action in actions {
            apply(networks, action);
        }
    }

    /// Applies an action to the model. Panics where the kernel would refuse the action.
    fn apply(networks: &mut Networks, action: Action) {
        match action {
            Action::RemoveNetwork(id) => {
                let removed = networks.remove(&id);
                assert!(removed.is_some(), "no such network");
            }
            Action::RemoveDevice(id) => {
                let network = existing(networks, id);
                assert!(network.device.is_some(), "no such device");
                *network = Observed::default();
            }
            Action::RemoveForwarding(id, mac, node) => {
                let removed = existing(networks, id)
                    .tables
                    .forwarding
                    .remove(&(mac, node));
                assert!(removed.is_some(), "no such forwarding entry");
            }
            Action::RemoveNeighbour(id, addr) => {
                let removed = existing(networks, id).tables.neighbours.remove(&addr);
                assert!(removed.is_some(), "no such neighbour entry");
            }
            Action::CreateNetwork(id, _) => {
                let replaced = networks.insert(id, Observed::default());
                assert!(replaced.is_none(), "network exists");
            }
            Action::CreateDevice(id, device) => {
                let replaced = existing(networks, id).device.replace(device);
                assert!(replaced.is_none(), "device exists");
            }
            Action::PutForwarding(id, mac, node) => {
                let network = existing(networks, id);
                assert!(network.device.is_some(), "entry without a device");
                network.tables.forwarding.insert((mac, node));
            }
            Action::PutNeighbour(id, addr, mac) => {
                let network = existing(networks, id);
                assert!(network.device.is_some(), "entry without a device");
                network.tables.neighbours.insert(addr, mac);
            }
        }
    }

    fn existing(networks: &mut Networks, id: NetworkId) -> &mut Observed {
        networks.get_mut(&id).expect("no such network")
    }

    #[test]
    fn a_network_that_matches_the_store_needs_no_action() {
        let wanted = with_endpoint(addr(5), node(2));
        let observed = [(NETWORK, wanted.as_observed())].into();

        let actions = plan(&[(NETWORK, wanted)].into(), &observed, &BTreeSet::new());

        assert_eq!(actions, []);
    }

    #[test]
    fn an_endpoint_that_moved_is_forwarded_to_its_new_node_only() {
        let moved = addr(5);
        let before = with_endpoint(moved, node(2));
        let after = with_endpoint(moved, node(3));

        let actions = plan(
            &[(NETWORK, after)].into(),
            &[(NETWORK, before.as_observed())].into(),
            &BTreeSet::new(),
        );

        let mac = mac_of(moved);
        let expected = [
            Action::RemoveForwarding(NETWORK, mac, node(2)),
            Action::PutForwarding(NETWORK, mac, node(3)),
        ];
        assert_eq!(actions, expected);
    }

    #[test]
    fn a_deleted_network_is_removed_once_no_container_uses_it() {
        let desired = BTreeMap::new();
        let observed = [(NETWORK, Observed::default())].into();

        let while_used = plan(&desired, &observed, &[NETWORK].into());
        let when_unused = plan(&desired, &observed, &BTreeSet::new());

        assert_eq!(while_used, []);
        assert_eq!(when_unused, [Action::RemoveNetwork(NETWORK)]);
    }

    /// Generates wanted states of up to three networks.
    fn any_desired() -> impl Strategy<Value = BTreeMap<NetworkId, Desired>> {
        let endpoint = (2u8..20).prop_map(addr);
        let endpoints = prop::collection::btree_map(endpoint, (1u8..6).prop_map(node), 0..12);
        let network =
            (any_device(), endpoints, any::<bool>()).prop_map(|(device, endpoints, is_dual)| {
                let mut tables = Tables::default();
                for (addr, node) in endpoints {
                    tables.insert(addr, is_dual.then(|| addr.to_ipv6_mapped()), node);
                }
                Desired { device, tables }
            });

        prop::collection::btree_map((1u128..5).prop_map(NetworkId::from_bits), network, 0..4)
    }

    /// Generates kernel states of up to four networks, with wrong, missing and superfluous entries.
    fn any_observed() -> impl Strategy<Value = Networks> {
        let mac = (2u8..20).prop_map(|n| mac_of(addr(n)));
        let forwarding = prop::collection::btree_set((mac.clone(), (1u8..6).prop_map(node)), 0..12);
        let neighbour = prop_oneof![
            (2u8..20).prop_map(|n| IpAddr::from(addr(n))),
            (2u8..20).prop_map(|n| IpAddr::from(addr(n).to_ipv6_mapped())),
        ];
        let neighbours = prop::collection::btree_map(neighbour, mac, 0..12);
        let with_device =
            (any_device(), forwarding, neighbours).prop_map(|(device, forwarding, neighbours)| {
                Observed {
                    device: Some(device),
                    tables: Tables {
                        forwarding: forwarding.into(),
                        neighbours: neighbours.into(),
                    },
                }
            });
        let network = prop_oneof![Just(Observed::default()), with_device];

        prop::collection::btree_map((1u128..6).prop_map(NetworkId::from_bits), network, 0..5)
    }

    fn any_device() -> impl Strategy<Value = Device> {
        (4096u32..4099).prop_map(device)
    }

    fn as_observed(desired: &BTreeMap<NetworkId, Desired>) -> Networks {
        desired
            .iter()
            .map(|(id, network)| (*id, network.as_observed()))
            .collect()
    }

    fn is_removal(action: &Action) -> bool {
        matches!(
            action,
            Action::RemoveNetwork(_)
                | Action::RemoveDevice(_)
                | Action::RemoveForwarding(..)
                | Action::RemoveNeighbour(..)
        )
    }

    proptest! {
        #[test]
        fn a_plan_leads_from_any_state_to_the_desired_one(
            desired in any_desired(),
            observed in any_observed(),
        ) {
            let mut networks = observed;

            let actions = plan(&desired, &networks, &BTreeSet::new());
            apply_all(&mut networks, actions);

            prop_assert_eq!(&networks, &as_observed(&desired));
            prop_assert_eq!(plan(&desired, &networks, &BTreeSet::new()), []);
        }

        #[test]
        fn the_next_plan_completes_an_interrupted_one(
            desired in any_desired(),
            observed in any_observed(),
            applied in 0usize..40,
        ) {
            let mut networks = observed;

            let interrupted = plan(&desired, &networks, &BTreeSet::new());
            apply_all(&mut networks, interrupted.into_iter().take(applied));
            let next = plan(&desired, &networks, &BTreeSet::new());
            apply_all(&mut networks, next);

            prop_assert_eq!(networks, as_observed(&desired));
        }

        #[test]
        fn removals_come_before_additions(
            desired in any_desired(),
            observed in any_observed(),
        ) {
            let actions = plan(&desired, &observed, &BTreeSet::new());

            prop_assert!(actions.is_sorted_by_key(|action| !is_removal(action)));
        }
    }
}
