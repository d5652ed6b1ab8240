//! The problems of managers, nodes, networks, certificates and receivers.

use std::cell::LazyCell;
use std::collections::BTreeMap;

use shoal_proto::id::NodeId;
use shoal_proto::object::{Network, Node};
use shoal_proto::problem::{Kind, Problem};
use shoal_proto::receiver::Receiver;
use shoal_proto::time::Timestamp;

use super::{Outside, is_name, risk};
use crate::network::allocator::Shortage;
use crate::network::certificates::{State, Status};
use crate::report::health::{Condition, ManagerFault, NodeHealth};
use crate::store::Store;

/// A single failed attempt is no problem of a receiver.
const FAILED_ATTEMPTS: u32 = 2;

type Voter = (NodeId, Option<ManagerFault>);

pub(super) fn problems(store: &Store, outside: &Outside, now: Timestamp) -> Vec<Problem> {
    let voters = outside.voters.as_deref();
    let mut all = Vec::from_iter(voters.map_or_else(|| Some(no_leader()), of_majority));
    all.extend(of_nodes(store, voters.unwrap_or_default()));
    all.extend(store.networks().filter_map(|one| of_network(store, one)));
    let hosts = outside.certificates.iter();
    all.extend(hosts.filter_map(|(host, status)| of_host(host, status, now)));
    all.extend(store.receivers().filter_map(|one| of_receiver(one)));
    all
}

fn no_leader() -> Problem {
    let summary = "the cluster has no leader, so it repairs nothing and sends no messages";
    Problem {
        is_bad: true,
        detail: "start the missing managers; other problems may be out of date".to_owned(),
        ..risk(Kind::NoLeader, "", summary.to_owned(), "shoal doctor")
    }
}

/// A cluster that has all its managers is as the user wants, however few they are.
fn of_majority(voters: &[Voter]) -> Option<Problem> {
    let all = voters.len();
    let well = voters.iter().filter(|(_, fault)| fault.is_none()).count();
    let summary = format!("{well} of {all} managers work, and a further loss stops the cluster");
    (well < all && well <= all / 2 + 1).then(|| risk(Kind::Majority, "", summary, "shoal node ls"))
}

fn of_nodes(store: &Store, voters: &[Voter]) -> Vec<Problem> {
    let namesakes = LazyCell::new(|| {
        let mut counts = BTreeMap::<_, usize>::new();
        for node in store.nodes() {
            *counts.entry(store.node_name(node.id)).or_default() += 1;
        }
        counts
    });

    let mut all = Vec::new();
    for node in store.nodes() {
        let voter = voters.iter().find(|(id, _)| *id == node.id);
        let health = NodeHealth::of_machine(store, node, voter.and_then(|(_, fault)| *fault));
        if health.health.condition.needs_a_person() {
            // A node chooses its own name, and commands have to accept the name for this node alone.
            let name = Some(store.node_name(node.id));
            let name = name.filter(|name| is_name(name) && namesakes[name] == 1);
            let name = name.unwrap_or_else(|| node.id.to_string());
            all.extend(of_node(node, &name, health));
        }
    }
    all
}

fn of_node(node: &Node, name: &str, rated: NodeHealth) -> Vec<Problem> {
    let about =
        |kind, fact: &str, next: &str| risk(kind, name, format!("node {name} {fact}"), next);
    let lost = |fact: &str| {
        let demotion = match node.manager {
            Some(_) => format!("shoal node demote {name} && "),
            None => String::new(),
        };
        let removal = format!("if it is gone for good: {demotion}shoal node rm {name}");
        let next = format!("systemctl restart shoal # on {name}; {removal}");
        about(Kind::NodeLost, fact, &next)
    };

    let mut all = Vec::new();
    for fault in rated.problems {
        all.push(Problem {
            detail: fault.message,
            ..match fault.kind {
                "suspect" => lost("does not answer"),
                "disk" => about(
                    Kind::Disk,
                    "is short of disk space",
                    &format!("shoal system df # on {name}"),
                ),
                _ => about(
                    Kind::NodeFault,
                    "has a fault in its network",
                    "shoal doctor",
                ),
            }
        });
    }

    let worst = match rated.health.condition {
        Condition::Down => lost("is down"),
        Condition::Unreachable => lost("is a manager that the others cannot reach"),
        Condition::Diverged => about(
            Kind::Diverged,
            "is a manager with another state than the leader",
            "shoal doctor",
        ),
        _ => return all,
    };
    all.push(Problem {
        is_bad: true,
        ..worst
    });
    all
}

fn of_network(store: &Store, network: &Network) -> Option<Problem> {
    let found = Shortage::of(store, network)?;
    let name = &network.spec.name;
    let (used, usable) = (found.used, found.usable);
    let summary = format!("network {name} uses {used} of {usable} addresses, and does not grow");
    Some(Problem {
        is_bad: used >= usable,
        detail: found.reason,
        ..risk(Kind::Network, name, summary, found.command)
    })
}

fn of_host(host: &str, status: &Status, now: Timestamp) -> Option<Problem> {
    let is_ending = status.state == State::Own && !status.message.is_empty();
    if !status.state.needs_a_person() && !is_ending {
        return None;
    }

    let is_valid = now < status.not_after;
    let summary = match is_valid {
        true => format!(
            "the certificate of {host} was not renewed, and ends at {}",
            status.not_after
        ),
        false => format!("{host} has no valid certificate"),
    };
    Some(Problem {
        is_bad: !is_valid,
        detail: status.message.clone(),
        ..risk(Kind::Certificate, host, summary, "shoal route ls")
    })
}

/// The reason may name the receiver's host, which only admins may see.
fn of_receiver(receiver: &Receiver) -> Option<Problem> {
    let name = &receiver.name;
    let summary = format!("the receiver {name} cannot be told");
    (receiver.outage.as_ref()?.attempts >= FAILED_ATTEMPTS)
        .then(|| risk(Kind::Receiver, name, summary, "shoal notify ls"))
}
