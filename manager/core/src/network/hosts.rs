//! Conclusions from the reports of nodes about the networks of their hosts.

use std::collections::{BTreeMap, BTreeSet};

use ipnet::Ipv4Net;
use shoal_proto::object::host_network::{
    ETHERNET_MTU, HostNetwork, IMAGE_PORT, PathFault, SMALLEST_PATH_MTU,
};
use shoal_proto::object::{Node, NodeState};
use shoal_proto::spec::Protocol;

use crate::network::encryption;
use crate::store::Store;

pub(crate) fn report(node: &Node) -> Option<&HostNetwork> {
    node.description.as_ref()?.host_network.as_deref()
}

/// Returns the address to which other nodes send overlay frames for `node`.
pub(crate) fn data_address(node: &Node) -> Option<std::net::IpAddr> {
    node.description
        .as_ref()
        .and_then(|description| description.data_path_addr)
        .or(node.status.addr)
}

/// Returns whether a missing answer of the node to a probe means that the data path is faulty.
pub(crate) fn answers_probes(node: &Node) -> bool {
    node.status.is_responsive() && !node.status.restarting && node.description.is_some()
}

/// Returns the networks that the hosts use: their bridges, their contacts, and those of their routes that count.
pub(crate) fn subnets(store: &Store, counts: impl Fn(&Ipv4Net) -> bool) -> Vec<Ipv4Net> {
    let mut distinct = BTreeSet::new();
    for host in store.nodes().filter_map(|node| report(node)) {
        distinct.extend(host.subnets.iter().copied().filter(&counts));
        distinct.extend(host.contacted.iter().flatten());
    }
    distinct.into_iter().collect()
}

/// Returns whether the stored report of a node was made below level 4, which drops its contacts.
pub(crate) fn lacks_contacts(node: &Node) -> bool {
    report(node).is_some_and(|host| host.contacted.is_none())
}

/// Describes a network of a host that this subnet would hide from containers.
pub fn hidden_network(store: &Store, subnet: Ipv4Net) -> Option<String> {
    let overlaps = |other: &&Ipv4Net| shoal_proto::network::subnets::overlap(*other, &subnet);
    let (node, used) = store.nodes().find_map(|node| {
        let host = report(node)?;
        Some((
            node.id,
            host.subnets
                .iter()
                .chain(host.contacted.iter().flatten())
                .find(overlaps)?,
        ))
    })?;
    Some(format!(
        "subnet {subnet} overlaps the network {used} of node {}, so containers cannot reach machines in this subnet",
        store.node_name(node)
    ))
}

/// Returns a warning if an overlay network with this subnet hides machines from its containers.
pub fn overlap_warning(store: &Store, subnet: Ipv4Net) -> Option<String> {
    let hidden = hidden_network(store, subnet)?;
    Some(format!(
        "{hidden}: if they have to, create the network again with another --subnet"
    ))
}

/// Returns the MTU in bytes that the paths between the nodes carry, as far as the nodes know. A larger MTU
/// than Ethernet's on the hosts says nothing about the routers between them.
pub(crate) fn path_mtu(store: &Store) -> u32 {
    let ready = store
        .nodes()
        .filter(|node| node.status.state == NodeState::Ready);

    let mut smallest = ETHERNET_MTU;
    for host in ready.filter_map(|node| report(node)) {
        let faults = host
            .faulty_paths
            .values()
            .chain(host.faulty_tunnels.values());
        let measured = faults.filter_map(|fault| match fault {
            PathFault::Narrow { mtu } => Some(*mtu),
            PathFault::Blocked => None,
        });
        smallest = measured.chain(host.mtu).fold(smallest, u32::min);
    }
    smallest.max(SMALLEST_PATH_MTU)
}

/// Returns the ports that the cluster itself needs, each with its purpose. A worker needs its cluster port
/// after a promotion.
pub(crate) fn cluster_ports(store: &Store) -> BTreeMap<(Protocol, u16), &'static str> {
    let mut ports = BTreeMap::from([
        (
            (Protocol::Udp, store.data_path_port()),
            "the data path port of the cluster's overlay networks",
        ),
        (
            (Protocol::Tcp, IMAGE_PORT),
            "the port on which the cluster's nodes exchange images",
        ),
    ]);
    if encryption::is_in_use(store) {
        let port = encryption::settings(store).tunnel.port;
        ports.insert(
            (Protocol::Udp, port),
            "the port of the cluster's encrypted networks",
        );
    }
    if let Some(port) = store.cluster().and_then(|one| one.spec.access.users_port) {
        ports.insert((Protocol::Tcp, port), "the port of the cluster's users");
    }
    for node in store.nodes() {
        let advertised = node.manager.as_ref().map(|member| member.addr.port());
        let listening = report(node).map(|host| host.cluster_port);
        for port in advertised.into_iter().chain(listening) {
            ports.insert((Protocol::Tcp, port), "the port of the cluster's managers");
        }
    }
    ports
}
