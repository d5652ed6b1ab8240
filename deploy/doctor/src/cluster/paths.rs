//! The checks of the paths between nodes.
//!
//! ## Design notes
//! TCP ports are dialled for each report. The kernel owns the UDP ports, and a probe of them needs a device. So their
//! state and the MTU come from the probes that the members of overlay networks send anyway.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use shoal_proto::id::NodeId;
use shoal_proto::object::host_network::{IMAGE_PORT, PathFault};
use shoal_proto::spec::Protocol;

use super::{Cluster, Node, Overlay};
use crate::blocked::Blocked;
use crate::check::{ADDRESS_FAMILY, ADDRESS_TAKEN, PATH_MTU, PATH_NOT_CHECKED, PLAIN_OVERLAY};
use crate::finding::{Finding, Object};
use crate::shell::stop_holder;

/// A published port makes all nodes join the routing mesh, even if its service has no task.
const START_PROBES: &str = "shoal service create --detach --name path-probe --replicas 0 \
                            --publish 9 --no-resolve-image localhost/none";
const JOIN_AGAIN: &str =
    "shoal swarm leave && shoal swarm join --data-path-addr ADDRESS --token TOKEN MANAGER";

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    let faults = faults(cluster);
    let mut findings = check_ports(cluster, &faults);
    findings.extend(faults.iter().filter_map(check_family));
    findings.extend(check_mtu(cluster, &faults));
    findings.extend(check_coverage(cluster));
    findings.extend(shared(cluster).filter_map(|overlay| check_encryption(cluster, overlay)));

    for (node, _) in cluster.answers() {
        for (protocol, port) in &node.network.taken_ports {
            let port = format!("{port}/{}", protocol.into_str());
            let detail = format!("a service publishes {port}");
            findings.push(ADDRESS_TAKEN.found(&node.object(), detail, stop_holder(&port)));
        }
    }
    findings
}

/// Returns one finding for each node with blocked ports. Both ends report a blocked UDP path, because a probe needs
/// both directions.
fn check_ports(cluster: &Cluster, faults: &[Fault<'_>]) -> Vec<Finding> {
    let mut owners = BTreeMap::new();
    for node in cluster.nodes.values() {
        owners.extend(node.manager.map(|manager| (manager.addr, node)));
    }
    for (node, _) in cluster.answers() {
        owners.extend(
            node.addr
                .map(|addr| (SocketAddr::new(addr, IMAGE_PORT), node)),
        );
    }

    let mut findings = Vec::new();
    let mut blocked = BTreeMap::<&str, Blocked>::new();
    for (sender, answer) in cluster.answers() {
        for dial in &answer.failed_dials {
            let Some(&owner) = owners.get(&dial.addr) else {
                continue;
            };
            if owner.is_silent() {
                let opening = Some(cluster.opening(owner));
                findings.push(dial.of_absent_manager(&owner.object(), opening, &answer.firewalls));
            } else {
                let paths = blocked.entry(owner.name.as_str()).or_default();
                paths.add(Protocol::Tcp, dial.addr.port(), &sender.name);
            }
        }
    }
    for fault in faults {
        let (sender, source) = fault.prober;
        let (owner, addr) = fault.peer;
        if fault.kind == PathFault::Blocked && source.is_ipv4() == addr.is_ipv4() {
            let paths = blocked.entry(owner.name.as_str()).or_default();
            paths.add(Protocol::Udp, fault.port, &sender.name);
            if fault.port != cluster.data_path_port {
                // Only its own node notices that a stateful firewall closes the tunnel's port.
                let paths = blocked.entry(sender.name.as_str()).or_default();
                paths.add(Protocol::Udp, fault.port, &owner.name);
            }
        }
    }

    for node in cluster.nodes.values() {
        if let Some(paths) = blocked.get(node.name.as_str()) {
            findings.push(paths.finding(&node.name, cluster.cure_for_ports(node)));
        }
    }
    findings
}

/// A node, with its address on a path.
type End<'a> = (&'a Node, IpAddr);

struct Fault<'a> {
    prober: End<'a>,
    peer: End<'a>,
    port: u16,
    kind: PathFault,
}

/// Returns the faults between nodes that answer. The silence of another node says nothing about the path.
fn faults(cluster: &Cluster) -> Vec<Fault<'_>> {
    let end = |id: &NodeId| {
        let node = cluster
            .nodes
            .get(id)
            .filter(|node| node.answer().is_some())?;
        Some((node, node.data_addr?))
    };

    let mut faults = Vec::new();
    for prober in cluster.nodes.keys().filter_map(end) {
        let network = &prober.0.network;
        for (reported, port) in [
            (&network.faulty_paths, cluster.data_path_port),
            (&network.faulty_tunnels, cluster.spec.encryption.tunnel.port),
        ] {
            for (id, &kind) in reported {
                faults.extend(end(id).map(|peer| Fault {
                    prober,
                    peer,
                    port,
                    kind,
                }));
            }
        }
    }
    faults
}

fn check_family(fault: &Fault<'_>) -> Option<Finding> {
    let (node, addr) = fault.prober;
    let (peer, peer_addr) = fault.peer;
    let detail = format!("{} uses IPv4", peer.name);
    (addr.is_ipv6() && peer_addr.is_ipv4())
        .then(|| ADDRESS_FAMILY.found(&node.object(), detail, JOIN_AGAIN))
}

/// Names all nodes with a larger link than the narrowest path, because a lowered link narrows the paths to it.
fn check_mtu(cluster: &Cluster, faults: &[Fault<'_>]) -> Vec<Finding> {
    let narrow = faults.iter().filter_map(|fault| match fault.kind {
        PathFault::Narrow { mtu } => Some((mtu, fault.prober, fault.peer)),
        PathFault::Blocked => None,
    });
    let Some((mtu, (from, from_addr), (to, to_addr))) = narrow.min_by_key(|(mtu, ..)| *mtu) else {
        return Vec::new();
    };

    let detail = format!(
        "the path from {} to {} carries {mtu} bytes",
        from.name, to.name
    );
    let mut findings = Vec::new();
    for (node, _) in cluster.answers() {
        if node.network.mtu.is_none_or(|link| link > mtu) {
            let other = if node.data_addr == Some(to_addr) {
                from_addr
            } else {
                to_addr
            };
            let cure =
                format!("ip link set $(ip route get {other} | grep -o 'dev [^ ]*') mtu {mtu}");
            findings.push(PATH_MTU.found(&node.object(), &detail, cure));
        }
    }
    findings
}

fn shared(cluster: &Cluster) -> impl Iterator<Item = &Overlay> {
    cluster
        .overlays
        .iter()
        .filter(|overlay| overlay.nodes.len() > 1)
}

fn check_coverage(cluster: &Cluster) -> Option<Finding> {
    let probing = BTreeSet::from_iter(shared(cluster).flat_map(|overlay| &overlay.nodes));
    let others = cluster.nodes.iter().filter(|(id, _)| !probing.contains(id));
    let unmeasured = others.filter(|(_, node)| node.answer().is_some()).count();
    let checked = cluster.answers().count();

    let detail = format!("{unmeasured} of {checked} nodes");
    (unmeasured > 0 && checked > 1)
        .then(|| PATH_NOT_CHECKED.found(&Object::cluster(), detail, START_PROBES))
}

fn check_encryption(cluster: &Cluster, overlay: &Overlay) -> Option<Finding> {
    if overlay.is_encrypted {
        return None;
    }

    let mut members = overlay.nodes.iter().filter_map(|id| cluster.nodes.get(id));
    let exposed = members.find(|node| node.data_addr.is_some_and(is_public))?;
    Some(PLAIN_OVERLAY.found(
        &Object::new("network", &overlay.name),
        format!(
            "node {} has the address {}",
            exposed.name, exposed.data_addr?
        ),
        "shoal swarm update --encrypt-networks",
    ))
}

fn is_public(addr: IpAddr) -> bool {
    match addr.to_canonical() {
        IpAddr::V4(addr) => {
            // VPNs use the shared range of RFC 6598, and test networks that of RFC 2544.
            let is_reserved = matches!(addr.octets(), [100, 64..=127, ..] | [198, 18 | 19, ..]);
            !(is_reserved || addr.is_private() || addr.is_loopback() || addr.is_link_local())
        }
        IpAddr::V6(addr) => {
            !(addr.is_unique_local() || addr.is_loopback() || addr.is_unicast_link_local())
        }
    }
}
