//! Finds the troubles of nodes that are ready nevertheless. The detail of each has the fault and its cure.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::id::NodeId;
use shoal_proto::object::Node;
use shoal_proto::object::ailment::Ailments;
use shoal_proto::object::host_network::{HostNetwork, PathFault};

use super::{Kind, Trouble, nodes};
use crate::network::encryption;
use crate::network::hosts::{answers_probes, data_address, report};
use crate::scheduler::bytes;
use crate::store::Store;

/// The node goes by its id, because only a look at all nodes tells whether its name is unique.
pub fn of(store: &Store, node: &Node) -> Vec<Trouble> {
    of_named(store, node, &node.id.to_string())
}

/// The last report of an absent node does not count.
pub(super) fn of_named(store: &Store, node: &Node, name: &str) -> Vec<Trouble> {
    let mut host = Host {
        store,
        node,
        name,
        found: Vec::new(),
    };
    if node.status.is_suspect() {
        host.add(
            Kind::NodeSilent,
            format!("suspect: {}", node.status.message),
        );
    }
    if node.status.is_responsive() {
        host.check_machine(node.ailments().unwrap_or(&Ailments::default()));
    }
    if let Some(network) = report(node).filter(|_| answers_probes(node)) {
        host.check_network(network);
    }
    host.check_mesh();
    host.found
}

pub fn unwritable(node: &Node, name: &str, error: &str) -> Trouble {
    let detail = format!("{error}; the node takes no new tasks: repair the disk");
    nodes::about(node, name, Kind::Unwritable).with_detail(detail)
}

struct Host<'a> {
    store: &'a Store,
    node: &'a Node,
    name: &'a str,
    found: Vec<Trouble>,
}

impl Host<'_> {
    fn add(&mut self, kind: Kind, detail: impl Into<String>) {
        let trouble = nodes::about(self.node, self.name, kind);
        self.found.push(trouble.with_detail(detail));
    }

    fn check_machine(&mut self, ailments: &Ailments) {
        if let Some(addr) = self.node.status.twin {
            let detail = format!(
                "the machine at {addr} has the same identity, and gets no tasks: turn it off"
            );
            self.add(Kind::Twin, detail);
        }
        if self.node.is_unwritable() {
            let error = &ailments.write_error;
            self.found.push(unwritable(self.node, self.name, error));
        }
        if self.node.has_disk_pressure() {
            self.add(Kind::Disk, describe_pressure(ailments));
        }
        for error in ailments.access_errors.values() {
            self.add(Kind::AccessClosed, error);
        }
        if ailments.lacks_memory {
            let detail = "the kernel has killed a process within the last hour, because the node had no memory \
                          left: set reservations and limits, or add memory";
            self.add(Kind::NodeMemory, detail);
        }
        if ailments.lacks_processes {
            let detail = "few further processes can start: give the service that has the most a --limit-pids";
            self.add(Kind::Processes, detail);
        }
    }

    fn check_network(&mut self, network: &HostNetwork) {
        if !network.proxy_error.is_empty() {
            let detail = format!("the node cannot serve routes: {}", network.proxy_error);
            self.add(Kind::RoutesUnserved, detail);
        }
        if !network.exemption.is_empty() {
            self.add(Kind::PortsExempt, &network.exemption);
        }

        // Lists ask about thousands of nodes, and nearly all of them have no fault.
        if !network.faulty_paths.is_empty() || !network.faulty_tunnels.is_empty() {
            let tunnel_port = encryption::settings(self.store).tunnel.port;
            self.check_paths(&network.faulty_paths, self.store.data_path_port());
            if !encryption::is_only_tried(self.store) {
                self.check_paths(&network.faulty_tunnels, tunnel_port);
            }
            self.check_families(network);
        }
        if !network.tunnel_error.is_empty() && !encryption::is_only_tried(self.store) {
            self.add(Kind::Encryption, &network.tunnel_error);
        }
        self.check_ports(network);
    }

    fn check_paths(&mut self, faults: &BTreeMap<NodeId, PathFault>, port: u16) {
        let mut peers: BTreeMap<PathFault, Vec<String>> = BTreeMap::new();
        for (id, fault) in faults {
            let peer = self.store.node(*id);
            if peer.is_some_and(|peer| answers_probes(peer) && !mix_families(self.node, peer)) {
                let names = peers.entry(*fault).or_default();
                names.push(self.store.node_name(*id));
            }
        }

        for (fault, names) in peers {
            let kind = match fault {
                PathFault::Blocked => Kind::PathBlocked,
                PathFault::Narrow { .. } => Kind::PathNarrow,
            };
            self.add(kind, fault.explain(&names.join(", "), port));
        }
    }

    /// Explains the faulty paths that no firewall rule could mend.
    fn check_families(&mut self, network: &HostNetwork) {
        let faulty = network.faulty_paths.keys();
        let faulty = BTreeSet::from_iter(faulty.chain(network.faulty_tunnels.keys()));
        let peers = faulty.into_iter().filter_map(|id| self.store.node(*id));
        let others = peers.filter(|peer| mix_families(self.node, peer));
        let names = Vec::from_iter(others.map(|peer| self.store.node_name(peer.id)));
        if !names.is_empty() {
            let detail = format!(
                "overlay traffic with {} is lost, because one side uses IPv4 and the other IPv6: join all \
                 nodes with a --data-path-addr of one family",
                names.join(", ")
            );
            self.add(Kind::PathFamily, detail);
        }
    }

    fn check_ports(&mut self, network: &HostNetwork) {
        for (protocol, port) in &network.taken_ports {
            let owner = self.store.port_owner(*protocol, *port);
            let Some(service) = owner.and_then(|id| self.store.service(id)) else {
                continue;
            };
            let detail = format!(
                "port {port}/{} of service {} is in use on this node, and stays with its program: stop \
                 the program, or publish another port",
                protocol.into_str(),
                service.spec.name
            );
            self.found.push(Trouble {
                service: Some(service.id),
                ..nodes::about(self.node, self.name, Kind::PortTaken).with_detail(detail)
            });
        }
    }

    fn check_mesh(&mut self) {
        let node = self.node;
        if node.description.is_none() || !node.status.is_responsive() {
            return;
        }

        let reported = node.reported_key();
        if reported.is_some() && reported != node.tunnel.map(|end| end.key) {
            let detail = "this node reports the encryption key of another node: run `swarm update --rotate-encryption-keys`";
            self.add(Kind::Encryption, detail);
        }
    }
}

fn describe_pressure(ailments: &Ailments) -> String {
    if ailments.lacks_inodes {
        return "the disk has few inodes left, so the node takes no new tasks: remove small files"
            .to_owned();
    }

    let fact = "the disk is nearly full, so the node takes no new tasks: free some space";
    let users = ailments
        .disk_users
        .iter()
        .map(|(name, size)| format!("{name} {}", bytes(i64::try_from(*size).unwrap_or(i64::MAX))));
    match Vec::from_iter(users).join(", ") {
        users if users.is_empty() => fact.to_owned(),
        users => format!("{fact} (largest: {users})"),
    }
}

/// Returns whether one of the nodes sends overlay traffic with IPv4, and the other with IPv6.
fn mix_families(node: &Node, peer: &Node) -> bool {
    let addresses = data_address(node).zip(data_address(peer));
    addresses.is_some_and(|(own, other)| own.is_ipv4() != other.is_ipv4())
}
