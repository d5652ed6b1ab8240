//! Chooses the few nodes that each node probes through its tunnel.
//!
//! ## Design notes
//! A probe needs a handshake, which WireGuard repeats every two minutes. So the nodes form a ring in the order of their
//! ids, and each probes only its neighbours. A node that joins changes the records of its neighbours only.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::assignment::AssignmentItem;
use shoal_proto::id::NodeId;
use shoal_proto::level::Feature;
use shoal_proto::network::encryption::{Coverage, Neighbour, TunnelRecord};
use shoal_proto::object::Node;

use super::{coverage, settings};
use crate::network::hosts::{answers_probes, data_address, report};
use crate::store::Store;

/// Number of neighbours on each side. Up to nine nodes all probe each other.
const REACH: usize = 4;
/// The same in a trial, which happens once.
const TRIAL_REACH: usize = 32;

/// Returns whether a node understands a [`TunnelRecord`], and has a host that could open a tunnel.
pub(crate) fn takes_part(node: &Node) -> bool {
    node.supports(Feature::Encryption) && report(node).is_some()
}

/// Returns the record of one node; `None` if the node needs none.
pub(crate) fn record(store: &Store, id: NodeId) -> Option<AssignmentItem> {
    let state = coverage(store);
    let node = store.node(id);
    let node = node.filter(|node| state.needs_tunnels() && takes_part(node))?;
    Some(AssignmentItem::Tunnel(Arc::new(TunnelRecord {
        spec: settings(store).tunnel,
        end: node.tunnel,
        neighbours: neighbours(store, id),
        is_trial: state == Coverage::Trial,
    })))
}

/// Returns the records that differ between two versions of the store, in which the `touched` nodes have changed.
pub(crate) fn changed(
    old: &Store,
    new: &Store,
    touched: &BTreeSet<NodeId>,
) -> Vec<(NodeId, Option<AssignmentItem>)> {
    let shared = |store: &Store| (coverage(store), settings(store).tunnel);
    let is_part = |store: &Store, id| store.node(id).is_some_and(|node| takes_part(node));
    let mut nodes = match shared(old) == shared(new) {
        true => touched.clone(),
        false => new.nodes().map(|node| node.id).collect(),
    };
    nodes.retain(|id| is_part(old, *id) || is_part(new, *id));
    for id in nodes.clone() {
        nodes.extend(neighbours(old, id).into_keys());
        nodes.extend(neighbours(new, id).into_keys());
    }

    let records = nodes.into_iter().map(|id| (id, record(new, id)));
    records
        .filter(|(id, changed)| *changed != record(old, *id))
        .collect()
}

/// Only nodes with an end of the tunnel have neighbours, and are neighbours.
pub(super) fn neighbours(store: &Store, id: NodeId) -> BTreeMap<NodeId, Neighbour> {
    let reach = match coverage(store) {
        _ if store.node(id).and_then(|node| member(node)).is_none() => 0,
        Coverage::Chosen | Coverage::Wanted => 0,
        Coverage::Trial => TRIAL_REACH,
        Coverage::All => REACH,
    };
    let others = || store.nodes_around(id).filter_map(|node| member(node));
    let earlier = others().rev().take(reach);
    others().take(reach).chain(earlier).collect()
}

fn member(node: &Node) -> Option<(NodeId, Neighbour)> {
    let neighbour = Neighbour {
        end: node.tunnel.filter(|_| takes_part(node))?,
        addr: data_address(node)?,
        answers_probes: answers_probes(node),
    };
    Some((node.id, neighbour))
}
