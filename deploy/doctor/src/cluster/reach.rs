//! The TCP ports that can be reached from outside each node, and the input that a node has to admit.
//!
//! ## Design notes
//! A firewall that rejects a connection looks like a port without a listener, so both count as closed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use shoal_proto::id::NodeId;
use shoal_proto::network::route::{HTTP_PORT, HTTPS_PORT};
use shoal_proto::object::host_network::IMAGE_PORT;

use super::{Cluster, FailedDial, Node, Outcome};
use crate::check::{PORTS_NOT_CHECKED, ROUTES_CLOSED};
use crate::finding::{Finding, Object, Port};
use crate::firewall::Opening;

/// Ports of services that are dialled on one node. They all fit into one URL.
pub const MAX_SERVICE_PORTS: usize = 256;
/// Nodes that dial each image port. A small cluster tries all pairs, and a large one has a linear cost.
const NEIGHBOURS: usize = 4;

/// Returns the nodes to ask, each with the addresses that it has to dial: those of the other managers, the image ports
/// of its next nodes in a ring, and the ports of routes and services on the first of these.
pub fn plan_dials(cluster: &Cluster) -> Vec<(NodeId, Vec<SocketAddr>)> {
    let asked = asked(cluster);
    let nodes = cluster.nodes.iter();
    let mut managers = Vec::from_iter(nodes.filter_map(|(id, node)| Some((*id, node.manager?))));
    // Each node would wait in vain for a manager that is known to be away.
    managers.retain(|(id, _)| !cluster.has_leader || !cluster.nodes[id].is_silent());

    let mut plan = Vec::new();
    for (index, (id, _)) in asked.iter().enumerate() {
        let others = managers.iter().filter(|(other, _)| other != id);
        let mut targets = Vec::from_iter(others.map(|(_, manager)| manager.addr));
        for distance in 1..asked.len().min(NEIGHBOURS + 1) {
            let (_, next) = asked[(index + distance) % asked.len()];
            targets.extend(next.at(IMAGE_PORT));
            if distance == 1 {
                targets.extend(next.public_ports().into_iter().map(|(addr, _)| addr));
            }
        }
        plan.push((*id, targets));
    }
    plan
}

/// Returns the ports of a node that no other node can dial. It has to do so from a network namespace of its own.
pub fn plan_own_dials(cluster: &Cluster) -> Vec<SocketAddr> {
    let asked = asked(cluster);
    let [(_, node)] = asked.as_slice() else {
        return Vec::new();
    };
    let addrs = node.ports().into_iter().map(|(addr, _)| addr);
    addrs
        .filter(|addr| Some(addr.ip()) == node.addr && !addr.ip().is_loopback())
        .collect()
}

fn asked(cluster: &Cluster) -> Vec<(NodeId, &Node)> {
    let nodes = cluster.nodes.iter().map(|(id, node)| (*id, node));
    nodes
        .filter(|(_, node)| matches!(node.outcome, Outcome::Pending))
        .collect()
}

impl Node {
    fn at(&self, port: u16) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.addr?, port))
    }

    /// Returns the ports of routes and services, each with its owner.
    fn public_ports(&self) -> Vec<(SocketAddr, String)> {
        let mut ports = Vec::new();
        if self.serves_routes {
            ports.extend([HTTP_PORT, HTTPS_PORT].map(|port| (port, "routes".to_owned())));
        }
        for (port, service) in &self.published {
            ports.push((*port, format!("service {service}")));
        }
        ports
            .into_iter()
            .filter_map(|(port, owner)| Some((self.at(port)?, owner)))
            .collect()
    }

    fn ports(&self) -> Vec<(SocketAddr, String)> {
        let own = [self.manager.map(|one| one.addr), self.at(IMAGE_PORT)];
        let mut ports = self.public_ports();
        ports.extend(
            own.into_iter()
                .flatten()
                .map(|addr| (addr, "cluster".to_owned())),
        );
        ports
    }
}

impl Cluster {
    /// Stores the outcome of a node that was asked to dial `targets`.
    pub fn record(&mut self, node: NodeId, targets: &[SocketAddr], outcome: Outcome) {
        if let Outcome::Answered(answer, _) = &outcome {
            self.record_dials(targets, &answer.failed_dials);
        }
        if let Some(node) = self.nodes.get_mut(&node) {
            node.outcome = outcome;
        }
    }

    pub fn record_dials(&mut self, targets: &[SocketAddr], failed: &[FailedDial]) {
        for target in targets {
            self.reached.entry(*target).or_insert(true);
        }
        self.reached
            .extend(failed.iter().map(|dial| (dial.addr, false)));
    }

    /// A worker gets the managers' port, too, because it may be promoted.
    pub(super) fn opening(&self, node: &Node) -> Opening {
        let addrs = self
            .nodes
            .values()
            .flat_map(|one| [one.addr, one.data_addr]);
        let managers = self.nodes.values().filter_map(|one| one.manager);
        let cluster_port = match (node.manager, node.network.cluster_port) {
            (Some(manager), _) => Some(manager.addr.port()),
            (None, 0) => managers.map(|one| one.addr.port()).min(),
            (None, port) => Some(port),
        };
        Opening {
            nodes: addrs.flatten().collect(),
            tcp: cluster_port.into_iter().chain([IMAGE_PORT]).collect(),
            udp: BTreeSet::from([self.data_path_port, self.spec.encryption.tunnel.port]),
            admits_visitors: node.serves_routes,
        }
    }

    pub(super) fn cure_for_ports(&self, node: &Node) -> String {
        let firewalls = node.answer().map_or(&[][..], |answer| &answer.firewalls);
        self.opening(node).command(firewalls)
    }
}

pub(super) fn check(cluster: &Cluster) -> Vec<Finding> {
    let mut findings = check_routes(cluster);
    if let Some(error) = &cluster.dial_error {
        findings.push(PORTS_NOT_CHECKED.found(&Object::cluster(), error, "shoal doctor"));
    }
    findings
}

/// One node that admits visitors suffices, because the others may be closed on purpose.
fn check_routes(cluster: &Cluster) -> Vec<Finding> {
    let mut routes = cluster.services.iter().flat_map(|one| &one.spec.routes);
    // A trusted proxy may end TLS, and use port 80 alone.
    let needs_tls =
        cluster.spec.routing.trusted_proxies.is_empty() && routes.any(|route| !route.is_plain);
    let is_closed = |node: &Node, port: u16| {
        node.at(port).and_then(|addr| cluster.reached.get(&addr)) == Some(&false)
    };
    let refuses =
        |node: &&Node| is_closed(node, HTTPS_PORT) && (needs_tls || is_closed(node, HTTP_PORT));

    let answering = cluster.answers().map(|(node, _)| node);
    let serving = Vec::from_iter(answering.filter(|node| node.serves_routes));
    if !serving.iter().all(refuses) {
        return Vec::new();
    }
    let finding =
        |node: &Node| ROUTES_CLOSED.found(&node.object(), "", cluster.cure_for_ports(node));
    serving.into_iter().map(finding).collect()
}

pub(super) fn ports(cluster: &Cluster) -> Vec<Port> {
    let mut ports = BTreeMap::new();
    let mut nodes = Vec::from_iter(cluster.nodes.values());
    nodes.sort_by(|one, other| one.name.cmp(&other.name));
    for node in nodes {
        for (addr, owner) in node.ports() {
            let Some(&is_open) = cluster.reached.get(&addr) else {
                continue;
            };
            let number = addr.port();
            let port = ports.entry((number, owner.clone())).or_insert(Port {
                number,
                owner,
                ..Port::default()
            });
            let names = if is_open {
                &mut port.open
            } else {
                &mut port.closed
            };
            names.push(node.name.clone());
        }
    }
    ports.into_values().collect()
}
