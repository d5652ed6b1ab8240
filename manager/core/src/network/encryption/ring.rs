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
    // A ring takes time for each node of the cluster.
    store.node(id).filter(|node| takes_part(node))?;
    Ring::of(store).record(id)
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
    if nodes.is_empty() {
        return Vec::new();
    }

    let before = Ring::of(old);
    let after = Ring::of(new);
    for id in nodes.clone() {
        nodes.extend(before.neighbours(id).into_keys());
        nodes.extend(after.neighbours(id).into_keys());
    }

    let records = nodes.into_iter().map(|id| (id, after.record(id)));
    records
        .filter(|(id, record)| *record != before.record(*id))
        .collect()
}

pub(super) struct Ring<'a> {
    store: &'a Store,
    /// The nodes that have an end of the tunnel, ordered by id.
    members: Vec<(NodeId, Neighbour)>,
}

impl<'a> Ring<'a> {
    pub(super) fn of(store: &'a Store) -> Self {
        let is_needed = coverage(store).needs_tunnels();
        let nodes = store.nodes().take_while(|_| is_needed);
        let mut members = Vec::from_iter(nodes.filter_map(|node| member(node)));
        members.sort_unstable_by_key(|(id, _)| *id);
        Self { store, members }
    }

    pub(super) fn neighbours(&self, id: NodeId) -> BTreeMap<NodeId, Neighbour> {
        let Ok(own) = self.members.binary_search_by_key(&id, |(id, _)| *id) else {
            return BTreeMap::new();
        };

        let count = self.members.len();
        let reach = match coverage(self.store) {
            Coverage::Trial => TRIAL_REACH,
            _ => REACH,
        };
        let steps = 1..=reach.min(count - 1);
        let places = steps.flat_map(|step| [own + step, own + count - step]);
        places.map(|at| self.members[at % count]).collect()
    }

    fn record(&self, id: NodeId) -> Option<AssignmentItem> {
        let state = coverage(self.store);
        let node = self.store.node(id);
        let node = node.filter(|node| state.needs_tunnels() && takes_part(node))?;
        Some(AssignmentItem::Tunnel(Arc::new(TunnelRecord {
            spec: settings(self.store).tunnel,
            end: node.tunnel,
            neighbours: self.neighbours(id),
            is_trial: state == Coverage::Trial,
        })))
    }
}

fn member(node: &Node) -> Option<(NodeId, Neighbour)> {
    let neighbour = Neighbour {
        end: node.tunnel.filter(|_| takes_part(node))?,
        addr: data_address(node)?,
        answers_probes: answers_probes(node),
    };
    Some((node.id, neighbour))
}
