//! Finds the fewest moves that spread the tasks of a service evenly.
//!
//! ## Design notes
//! The nodes form the same tree as for a placement. A task goes from the fullest branch to the emptiest one, if they
//! differ by at least two. Only branches that are even among each other are looked into. Each move lowers the sum of
//! the squared counts at its level, and changes no level above, so the moves come to an end.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::id::NodeId;
use shoal_proto::object::{Node, Service, Task};
use shoal_proto::time::Timestamp;

use super::node::{Candidate, Cluster, Needs};
use super::spread_value;
use crate::cluster::privileges;
use crate::slot::{Freshness, Source};
use crate::store::Store;

/// Returns at most `count` of the `movable` tasks, each with the node to which it should go.
pub(crate) fn balance<'a>(
    store: &Store,
    service: &Arc<Service>,
    movable: &[&'a Arc<Task>],
    count: usize,
    now: Timestamp,
) -> Vec<(&'a Arc<Task>, NodeId)> {
    // While an update is paused, the tasks have several specs, which may fit different nodes.
    let mut freshness = Freshness::new(service);
    let mut groups: BTreeMap<u64, Vec<&Arc<Task>>> = BTreeMap::new();
    for task in movable {
        let version = version_of_successor(store, service, &mut freshness, task);
        groups.entry(version).or_default().push(*task);
    }

    let mut cluster = Cluster::observe(store);
    for (version, tasks) in groups {
        let Some(needs) = needs_of_successor(store, service, tasks[0], version) else {
            continue;
        };
        cluster.enter_group(store, service.id, version, now);
        let mut balancer = Balancer::new(&mut cluster, needs, &tasks);
        let spread = &service.spec.task.placement.spread;
        let batch = Vec::from_iter((0..count).map_while(|_| balancer.next_move(spread)));
        if !batch.is_empty() {
            return batch;
        }
    }
    Vec::new()
}

/// The answer to the search for another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Vacancy {
    On(NodeId),
    /// No node fits, but those without the image may try again at this time.
    NotBefore(Timestamp),
    None,
}

/// Returns the best of `nodes` for the successor of a task whose node has all tasks of the service.
pub(crate) fn vacancy<'a>(
    store: &Store,
    service: &Arc<Service>,
    task: &Task,
    nodes: impl Iterator<Item = &'a Arc<Node>>,
    now: Timestamp,
) -> Vacancy {
    let version = version_of_successor(store, service, &mut Freshness::new(service), task);
    let needs = needs_of_successor(store, service, task, version);
    let Some((needs, source)) = needs.zip(store.node_of(task)) else {
        return Vacancy::None;
    };

    // Most such services are pinned to their node, and the constraints cost less than the view of a node.
    let constraints = needs.constraints.as_deref().unwrap_or_default();
    let others = nodes
        .filter(|node| node.id != source.id && constraints.iter().all(|one| one.matches(node)));
    let mut cluster = Cluster::of(store, others);
    cluster.enter_group(store, service.id, version, now);

    let order = |one: &&Candidate| {
        let spread = service.spec.task.placement.spread.iter();
        let shared =
            spread.map(|label| spread_value(label, &one.node) == spread_value(label, source));
        (one.has_failures(), Vec::from_iter(shared), one.rank())
    };
    let fits = |one: &&Candidate| one.suits(&needs) && one.has_room(&needs);
    match cluster.nodes.iter().filter(fits).min_by_key(order) {
        Some(best) => Vacancy::On(best.node.id),
        None => cluster
            .image_retry
            .map_or(Vacancy::None, Vacancy::NotBefore),
    }
}

fn version_of_successor(
    store: &Store,
    service: &Service,
    freshness: &mut Freshness,
    task: &Task,
) -> u64 {
    match Source::like(store, freshness, task) {
        Source::Task(_) => task.spec_version,
        _ => service.spec_version,
    }
}

/// Returns `None` if the scheduler would refuse the new task, so that the same move would be chosen again.
fn needs_of_successor(
    store: &Store,
    service: &Service,
    task: &Task,
    version: u64,
) -> Option<Needs> {
    let mut successor = task.clone();
    if version == service.spec_version {
        successor.spec = Arc::clone(&service.spec.task);
        successor.ports.clone_from(&service.endpoint.ports);
    }
    privileges::check_task(&successor.spec, store).ok()?;
    Some(Needs::of(&successor))
}

/// Nodes are named by their index in the cluster.
struct Balancer<'c, 'a> {
    cluster: &'c mut Cluster,
    needs: Needs,
    /// The tasks that may leave each node. A paused or silent node keeps its tasks.
    movable: Vec<Vec<&'a Arc<Task>>>,
    /// Whether each node could take tasks if it had room.
    suits: Vec<bool>,
}

/// The summary of a node, or of all nodes with the same values for some preferences.
struct Branch {
    tasks: u32,
    /// The best node to take a task from; `None` if no task may leave.
    source: Option<usize>,
    /// The best node to give a task to; `None` if no node has room.
    target: Option<usize>,
    /// The source and the target of the best move within the branch; `None` if the branch is even.
    best_move: Option<(usize, usize)>,
}

impl<'c, 'a> Balancer<'c, 'a> {
    fn new(cluster: &'c mut Cluster, needs: Needs, tasks: &[&'a Arc<Task>]) -> Self {
        let mut movable = vec![Vec::new(); cluster.nodes.len()];
        for task in tasks {
            let index = task.node_id.and_then(|id| cluster.index_of(id));
            if let Some(index) = index.filter(|index| cluster.nodes[*index].ready) {
                movable[index].push(*task);
            }
        }
        let suits = cluster
            .nodes
            .iter()
            .map(|node| node.suits(&needs))
            .collect();
        Self {
            cluster,
            needs,
            movable,
            suits,
        }
    }

    fn next_move(&mut self, spread: &[String]) -> Option<(&'a Arc<Task>, NodeId)> {
        let all = Vec::from_iter(0..self.cluster.nodes.len());
        let (source, target) = self.branch(&all, spread).best_move?;
        let task = self.movable[source].pop()?;
        self.cluster.leave(task.node_id?, false);
        Some((task, self.cluster.take(target, &self.needs)))
    }

    fn branch(&self, members: &[usize], spread: &[String]) -> Branch {
        let Some((descriptor, rest)) = spread.split_first() else {
            return self.join(&Vec::from_iter(
                members.iter().map(|index| self.leaf(*index)),
            ));
        };
        let mut by_value: BTreeMap<&str, Vec<usize>> = BTreeMap::new();
        for index in members {
            let value = spread_value(descriptor, &self.cluster.nodes[*index].node);
            by_value.entry(value).or_default().push(*index);
        }
        self.join(&Vec::from_iter(
            by_value.values().map(|part| self.branch(part, rest)),
        ))
    }

    fn leaf(&self, index: usize) -> Branch {
        let node = &self.cluster.nodes[index];
        Branch {
            tasks: node.staying(),
            source: (!self.movable[index].is_empty()).then_some(index),
            target: (self.suits[index] && node.has_room(&self.needs)).then_some(index),
            best_move: None,
        }
    }

    fn join(&self, parts: &[Branch]) -> Branch {
        let load = |(tasks, index): &(u32, usize)| (*tasks, self.cluster.nodes[*index].rank());
        let sources = parts
            .iter()
            .filter_map(|part| Some((part.tasks, part.source?)));
        let targets = parts
            .iter()
            .filter_map(|part| Some((part.tasks, part.target?)));
        let fullest = sources.max_by_key(load);
        let emptiest = targets.min_by_key(load);
        let best_move = match fullest.zip(emptiest) {
            Some(((most, source), (fewest, target))) if most >= fewest + 2 => {
                Some((source, target))
            }
            _ => parts.iter().find_map(|part| part.best_move),
        };
        Branch {
            tasks: parts.iter().map(|part| part.tasks).sum(),
            source: fullest.map(|(_, index)| index),
            target: emptiest.map(|(_, index)| index),
            best_move,
        }
    }
}
