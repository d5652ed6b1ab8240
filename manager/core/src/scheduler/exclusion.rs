//! Names the nodes that each filter of the scheduler excludes.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::id::NodeId;
use shoal_proto::object::{Node, NodeState, Task};
use shoal_proto::spec::Availability;
use shoal_proto::time::Timestamp;

use super::bound_node;
use super::explain::{Count, Obstacle, bytes, cores, obstacle, sentence};
use super::node::{Cluster, Needs};
use crate::store::Store;

/// The nodes that fail the same filter first.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Exclusion {
    /// Name for scripts.
    pub filter: &'static str,
    pub message: String,
    /// Each node with its own figure or state, which may be empty. Nodes that lack the least come first.
    pub nodes: Vec<(NodeId, String)>,
}

/// Checks the nodes for waiting tasks that have the same spec. If all tasks are bound to nodes, only these count.
pub(crate) fn exclusions(store: &Store, tasks: &[Arc<Task>], now: Timestamp) -> Vec<Exclusion> {
    let Some(first) = tasks.first() else {
        return Vec::new();
    };
    let needs = Needs::of(first);
    let mut cluster = Cluster::observe(store);
    cluster.enter_group(store, first.service_id, first.spec_version, now);

    let bound: Option<BTreeSet<NodeId>> =
        tasks.iter().map(|task| bound_node(store, task)).collect();
    let mut groups: BTreeMap<Obstacle, Vec<(i64, &Node)>> = BTreeMap::new();
    for candidate in &cluster.nodes {
        if bound
            .as_ref()
            .is_none_or(|ids| ids.contains(&candidate.node.id))
            && let Some((obstacle, free)) = obstacle(candidate, &needs)
        {
            groups
                .entry(obstacle)
                .or_default()
                .push((free, &candidate.node));
        }
    }

    groups
        .into_iter()
        .map(|(obstacle, nodes)| describe(store, &needs, &obstacle, nodes))
        .collect()
}

fn describe(
    store: &Store,
    needs: &Needs,
    obstacle: &Obstacle,
    mut nodes: Vec<(i64, &Node)>,
) -> Exclusion {
    nodes.sort_by_cached_key(|(free, node)| (Reverse(*free), store.node_name(node.id)));
    let count = Count {
        nodes: nodes.len(),
        most_free: nodes.first().map_or(0, |(free, _)| *free),
    };

    Exclusion {
        filter: obstacle.into_str(),
        message: sentence(obstacle, &count, needs),
        nodes: nodes
            .into_iter()
            .map(|(free, node)| (node.id, detail(obstacle, node, free)))
            .collect(),
    }
}

fn detail(obstacle: &Obstacle, node: &Node, free: i64) -> String {
    match obstacle {
        Obstacle::NotAvailable => absence(node).to_owned(),
        Obstacle::Cpu => format!("{} free", cores(free)),
        Obstacle::Memory => format!("{} free", bytes(free)),
        Obstacle::Generic(_) => format!("{} free", free.max(0)),
        _ => String::new(),
    }
}

fn absence(node: &Node) -> &'static str {
    match (node.status.state, node.spec.availability) {
        (NodeState::Ready, Availability::Drain) => "drained",
        (NodeState::Ready, Availability::Pause) => "paused",
        (NodeState::Ready, Availability::Active) => "suspect",
        (state, _) => state.into_str(),
    }
}
