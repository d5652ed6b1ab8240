//! The suitable nodes of a group, ordered by preference: a tree of label values with heaps of nodes
//! as leaves.

use std::cmp::Reverse;
use std::collections::binary_heap::PeekMut;
use std::collections::{BTreeMap, BinaryHeap};

use shoal_proto::object::Node;

use super::node::{Cluster, Needs, Rank};
use crate::store::constraint::label_after;

pub(super) enum Tree {
    Leaf(BinaryHeap<Reverse<(Rank, usize)>>),
    Branch {
        /// Number of the service's tasks below each branch, with the index of the branch. The next
        /// task goes to the branch with the fewest tasks.
        order: BinaryHeap<Reverse<(u64, usize)>>,
        branches: Vec<Tree>,
    },
}

impl Tree {
    /// Sorts the suitable nodes into a tree with one level for each spread descriptor.
    pub(super) fn grow(cluster: &Cluster, needs: &Needs, spread: &[String]) -> Self {
        let suitable = cluster
            .nodes
            .iter()
            .enumerate()
            .filter(|(_, candidate)| candidate.suits(needs));
        let members: Vec<usize> = suitable.map(|(index, _)| index).collect();
        Self::below(cluster, members, spread)
    }

    pub(super) fn below(cluster: &Cluster, members: Vec<usize>, spread: &[String]) -> Self {
        let Some((descriptor, rest)) = spread.split_first() else {
            let entry = |index: usize| {
                cluster
                    .nodes
                    .get(index)
                    .map(|candidate| Reverse((candidate.rank(), index)))
            };
            return Self::Leaf(members.into_iter().filter_map(entry).collect());
        };
        let mut by_value: BTreeMap<&str, (u64, Vec<usize>)> = BTreeMap::new();
        for index in members {
            let Some(candidate) = cluster.nodes.get(index) else {
                continue;
            };
            let (count, branch) = by_value
                .entry(spread_value(descriptor, &candidate.node))
                .or_default();
            *count += u64::from(candidate.staying());
            branch.push(index);
        }

        let mut order = BinaryHeap::with_capacity(by_value.len());
        let mut branches = Vec::with_capacity(by_value.len());
        for (count, branch) in by_value.into_values() {
            order.push(Reverse((count, branches.len())));
            branches.push(Self::below(cluster, branch, rest));
        }

        Self::Branch { order, branches }
    }

    /// Returns the best node with enough free resources. Updates the order of the nodes, because
    /// this node gets one more task.
    pub(super) fn take(&mut self, cluster: &Cluster, needs: &Needs) -> Option<usize> {
        match self {
            Self::Leaf(heap) => loop {
                let mut best = heap.peek_mut()?;
                let Reverse((rank, index)) = &mut *best;
                let found = *index;
                match cluster
                    .nodes
                    .get(found)
                    .filter(|candidate| candidate.has_room(needs))
                {
                    Some(_) => {
                        rank.add_task();
                        return Some(found);
                    }
                    None => {
                        PeekMut::pop(best);
                    }
                }
            },
            Self::Branch { order, branches } => loop {
                let mut best = order.peek_mut()?;
                let Reverse((count, branch)) = &mut *best;
                match branches
                    .get_mut(*branch)
                    .and_then(|branch| branch.take(cluster, needs))
                {
                    Some(found) => {
                        *count += 1;
                        return Some(found);
                    }
                    None => {
                        PeekMut::pop(best);
                    }
                }
            },
        }
    }
}

/// Returns whether tasks can be spread over the values of `descriptor`.
pub(crate) fn is_spread_descriptor(descriptor: &str) -> bool {
    label_of(descriptor).is_some() || descriptor.eq_ignore_ascii_case("node.hostname")
}

fn label_of(descriptor: &str) -> Option<(&str, bool)> {
    let of_node = label_after("node.labels.", descriptor).map(|name| (name, true));
    of_node.or_else(|| label_after("engine.labels.", descriptor).map(|name| (name, false)))
}

/// Returns the node's value for a descriptor. Nodes without the label form a branch with the empty
/// value.
pub(crate) fn spread_value<'a>(descriptor: &str, node: &'a Node) -> &'a str {
    let description = node.description.as_ref();
    match label_of(descriptor) {
        Some((name, true)) => node.spec.labels.get(name).map_or("", String::as_str),
        Some((name, false)) => description
            .and_then(|d| d.engine_labels.get(name))
            .map_or("", String::as_str),
        None if descriptor.eq_ignore_ascii_case("node.hostname") => {
            description.map_or("", |d| &d.hostname)
        }
        None => "",
    }
}
