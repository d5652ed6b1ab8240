//! Finds the nodes that are lost, and gives the troubles of all nodes their words.

use std::collections::BTreeMap;

use shoal_proto::id::NodeId;
use shoal_proto::object::{Node, NodeState};
use shoal_proto::spec::Availability;

use super::{Kind, Trouble, hosts, is_name};
use crate::report::doctor;
use crate::report::health::ManagerFault;
use crate::store::Store;

pub(super) type Voter = (NodeId, Option<ManagerFault>);

pub(super) fn all(store: &Store, voters: &[Voter]) -> Vec<Trouble> {
    let mut namesakes = BTreeMap::<_, usize>::new();
    for node in store.nodes() {
        *namesakes.entry(store.node_name(node.id)).or_default() += 1;
    }

    let mut all = Vec::new();
    for node in store.nodes() {
        let voter = voters.iter().find(|(id, _)| *id == node.id);
        let fault = voter.and_then(|(_, fault)| *fault);
        if is_away_on_purpose(node, fault) {
            continue;
        }

        // A node chooses its own name, and commands have to accept the name for this node alone.
        let name = Some(store.node_name(node.id));
        let name = name.filter(|name| is_name(name) && namesakes[name] == 1);
        let name = name.unwrap_or_else(|| node.id.to_string());
        all.extend(hosts::of_named(store, node, &name));
        all.extend(loss(node, fault).map(|(kind, _)| about(node, &name, kind)));
    }
    all
}

/// A drain before a shutdown is the usual way of maintenance.
fn is_away_on_purpose(node: &Node, fault: Option<ManagerFault>) -> bool {
    let is_spare = node.spec.availability == Availability::Drain && node.manager.is_none();
    match node.status.state {
        NodeState::Down => is_spare && fault.is_none(),
        state => state == NodeState::Disconnected,
    }
}

/// Returns the way in which the cluster has lost a node, with the reason.
pub(in crate::report) fn loss(
    node: &Node,
    fault: Option<ManagerFault>,
) -> Option<(Kind, &'static str)> {
    if is_away_on_purpose(node, fault) {
        return None;
    }
    if node.status.state == NodeState::Down {
        return Some((Kind::NodeDown, "the node sends no heartbeats"));
    }
    Some(match fault? {
        ManagerFault::Unreachable => (
            Kind::Unreachable,
            "the other managers cannot reach this manager",
        ),
        ManagerFault::Diverged => (
            Kind::Diverged,
            "this manager has another state than the leader",
        ),
    })
}

pub(super) fn about(node: &Node, name: &str, kind: Kind) -> Trouble {
    let with =
        |fact: &str, next: &str| Trouble::new(kind, name, format!("node {name} {fact}"), next);
    let lost = |fact: &str| {
        let demotion = match node.manager {
            Some(_) => format!("shoal node demote {name} && "),
            None => String::new(),
        };
        let removal = format!("if it is gone for good: {demotion}shoal node rm {name}");
        with(
            fact,
            &format!("systemctl restart shoal # on {name}; {removal}"),
        )
    };

    match kind {
        Kind::NodeDown => lost("is down"),
        Kind::NodeSilent => lost("does not answer"),
        Kind::Unreachable => lost("is a manager that the others cannot reach"),
        Kind::Diverged => with(
            "is a manager with another state than the leader",
            doctor::COMMAND,
        ),
        Kind::Twin => with(
            "has a twin: a second machine uses its identity",
            "systemctl disable --now shoal # on the second machine",
        ),
        Kind::Unwritable => with("cannot write to its disk", &format!("dmesg # on {name}")),
        Kind::NodeMemory => with("has run out of memory", &format!("shoal stats # on {name}")),
        Kind::Processes => with("is short of processes", &format!("shoal stats # on {name}")),
        Kind::PortsExempt => with(
            "has published ports that bypass its firewall",
            &format!("shoal system obey-firewall --dry-run # on {name}"),
        ),
        Kind::Disk => with(
            "is short of disk space",
            &format!("shoal system df # on {name}"),
        ),
        _ => with("has a fault in its network", doctor::COMMAND)
            .with_cure(format!("shoal node inspect --pretty {name}")),
    }
}
