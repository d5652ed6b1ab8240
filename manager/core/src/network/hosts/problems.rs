//! Describes the problems of a node for users.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::host_network::{HostNetwork, PathFault};
use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::object::Node;

use super::{answers_probes, data_address, report};
use crate::network::encryption;
use crate::store::Store;

/// A fault of a node that is ready nevertheless.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Problem {
    /// Name for scripts: `suspect`, `disk`, `blocked`, `family`, `mtu`, `port`, `mesh`, `routes` or `encryption`.
    pub kind: &'static str,
    /// The fault and its cure.
    pub message: String,
    /// The affected service; `None` if the problem is not that of a single service.
    pub service: Option<ServiceId>,
}

/// Returns the present problems of a node. The last report of an absent node does not count.
pub fn problems(store: &Store, node: &Node) -> Vec<Problem> {
    let mut problems = Vec::new();
    if node.status.is_suspect() {
        problems.push(Problem {
            kind: "suspect",
            message: format!("suspect: {}", node.status.message),
            service: None,
        });
    }
    let is_full = node.description.iter().any(|own| own.has_disk_pressure);
    if node.status.is_responsive() && is_full {
        problems.push(Problem {
            kind: "disk",
            message: "the disk is nearly full, so the node takes no new tasks: free some space"
                .to_owned(),
            service: None,
        });
    }
    if let Some(host) = report(node).filter(|host| !host.proxy_error.is_empty())
        && answers_probes(node)
    {
        problems.push(Problem {
            kind: "routes",
            message: format!("the node cannot serve routes: {}", host.proxy_error),
            service: None,
        });
    }
    if let Some(host) = report(node).filter(|host| has_faults(host) && answers_probes(node)) {
        let tunnel_port = encryption::settings(store).tunnel.port;
        problems.extend(of_paths(
            store,
            node,
            &host.faulty_paths,
            store.data_path_port(),
        ));
        problems.extend(of_paths(store, node, &host.faulty_tunnels, tunnel_port));
        problems.extend(of_families(store, node, host));
        problems.extend(of_ports(store, host));
    }
    if store
        .ingress_network()
        .is_some_and(|mesh| crate::network::old::is_too_old_for(mesh, node))
    {
        problems.push(Problem {
            kind: "mesh",
            message: "the routing mesh has several subnets, so this node serves no published \
                      ports: upgrade the node"
                .to_owned(),
            service: None,
        });
    }

    problems.extend(of_encryption(store, node));
    problems
}

/// Lists ask about thousands of nodes, and nearly all of them have no fault.
fn has_faults(host: &HostNetwork) -> bool {
    !(host.faulty_paths.is_empty() && host.faulty_tunnels.is_empty() && host.taken_ports.is_empty())
}

fn of_encryption(store: &Store, node: &Node) -> Option<Problem> {
    if node.description.is_none() || !node.status.is_responsive() {
        return None;
    }

    let mesh = store.ingress_network();
    let reported = node.reported_key();
    let message = if mesh.is_some_and(|mesh| !crate::network::old::admits(store, mesh.id, node.id))
    {
        "the release on this node is too old for the encrypted routing mesh: upgrade the node"
    } else if reported.is_some() && reported != node.tunnel.map(|end| end.key) {
        "this node reports the encryption key of another node: run `swarm update --rotate-encryption-keys`"
    } else {
        return None;
    };
    Some(Problem {
        kind: "encryption",
        message: message.to_owned(),
        service: None,
    })
}

/// Returns whether one of the nodes sends overlay traffic with IPv4, and the other with IPv6.
fn mix_families(node: &Node, peer: &Node) -> bool {
    let addresses = data_address(node).zip(data_address(peer));
    addresses.is_some_and(|(own, other)| own.is_ipv4() != other.is_ipv4())
}

/// Explains the faulty paths that no firewall rule could mend.
fn of_families(store: &Store, node: &Node, host: &HostNetwork) -> Option<Problem> {
    let faulty = BTreeSet::from_iter(host.faulty_paths.keys().chain(host.faulty_tunnels.keys()));
    let peers = faulty.into_iter().filter_map(|id| store.node(*id));
    let others = peers.filter(|peer| mix_families(node, peer));
    let names: Vec<_> = others.map(|peer| store.node_name(peer.id)).collect();
    (!names.is_empty()).then(|| Problem {
        kind: "family",
        message: format!(
            "overlay traffic with {} is lost, because one side uses IPv4 and the other IPv6: join all \
             nodes with a --data-path-addr of one family",
            names.join(", ")
        ),
        service: None,
    })
}

fn of_paths(
    store: &Store,
    node: &Node,
    faults: &BTreeMap<NodeId, PathFault>,
    port: u16,
) -> impl Iterator<Item = Problem> {
    let mut peers: BTreeMap<PathFault, Vec<String>> = BTreeMap::new();
    for (peer, fault) in faults {
        if store
            .node(*peer)
            .is_some_and(|peer| answers_probes(peer) && !mix_families(node, peer))
        {
            peers
                .entry(*fault)
                .or_default()
                .push(store.node_name(*peer));
        }
    }

    peers.into_iter().map(move |(fault, names)| Problem {
        kind: match fault {
            PathFault::Blocked => "blocked",
            PathFault::Narrow { .. } => "mtu",
        },
        message: fault.explain(&names.join(", "), port),
        service: None,
    })
}

fn of_ports(store: &Store, host: &HostNetwork) -> impl Iterator<Item = Problem> {
    host.taken_ports.iter().filter_map(|(protocol, port)| {
        let service = store.service(store.port_owner(*protocol, *port)?)?;
        let message = format!(
            "port {port}/{} of service {} is in use on this node, and stays with its program: stop \
             the program, or publish another port",
            protocol.as_str(),
            service.spec.name
        );
        Some(Problem {
            kind: "port",
            message,
            service: Some(service.id),
        })
    })
}
