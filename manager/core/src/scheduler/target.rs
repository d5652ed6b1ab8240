//! Selects one node for all slots that move with their volumes.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::object::Task;
use shoal_proto::time::Timestamp;

use super::explain::explain_node;
use super::node::{Cluster, Needs};
use super::tree::Tree;
use crate::store::Store;

/// The task that a slot will have after a move.
pub(crate) struct Arrival {
    pub(crate) task: Arc<Task>,
    /// Whether the slot has no task now, so that it needs a suitable node, but no room.
    pub(crate) is_idle: bool,
}

/// Room on nodes that no other task gets during a move.
#[derive(Default)]
pub(crate) struct Reservations(Vec<(NodeId, Arc<Task>)>);

impl Reservations {
    pub(super) fn subtract_from(&self, mut cluster: Cluster) -> Cluster {
        for (node, task) in &self.0 {
            if let Some(index) = cluster.index_of(*node) {
                cluster.take(index, &Needs::of(task));
            }
        }
        cluster
    }
}

/// The nodes, without the room that moves have reserved.
pub(crate) struct Targets<'a> {
    store: &'a Store,
    now: Timestamp,
    cluster: Cluster,
    /// The indexes of the nodes with a reservation for each service.
    expected: BTreeMap<ServiceId, Vec<usize>>,
    pub(crate) reservations: Reservations,
}

impl<'a> Targets<'a> {
    pub(crate) fn observe(store: &'a Store, now: Timestamp) -> Self {
        Self {
            store,
            now,
            cluster: Cluster::observe(store),
            expected: BTreeMap::new(),
            reservations: Reservations::default(),
        }
    }

    pub(crate) fn reserve(&mut self, node: NodeId, arrivals: &[Arrival]) {
        let Some(index) = self.cluster.index_of(node) else {
            return;
        };
        for Arrival { task, .. } in arrivals.iter().filter(|arrival| !arrival.is_idle) {
            self.cluster.take(index, &Needs::of(task));
            self.expected
                .entry(task.service_id)
                .or_default()
                .push(index);
            self.reservations.0.push((node, Arc::clone(task)));
        }
    }

    /// Returns the best of `nodes` that fits all arrivals, or the reason why none does. Nodes in `tried` come last.
    pub(crate) fn choose(
        &mut self,
        arrivals: &[Arrival],
        nodes: &[NodeId],
        tried: &[NodeId],
    ) -> Result<NodeId, String> {
        let mut fitting = Vec::from_iter(nodes.iter().filter_map(|id| self.cluster.index_of(*id)));
        let mut sum = Needs::default();
        for slots in arrivals.chunk_by(|a, b| a.task.service_id == b.task.service_id) {
            self.enter(&slots[0].task);
            let mut siblings = 0;
            for arrival in slots {
                let needs = self.needs(arrival, &mut sum, siblings);
                self.narrow(&mut fitting, &arrival.task, &needs)?;
                siblings += u64::from(!arrival.is_idle);
            }
        }

        let id_of = |index: usize| self.cluster.nodes[index].node.id;
        let last_try = |index: &usize| tried.iter().rposition(|id| *id == id_of(*index));
        let oldest = fitting.iter().map(last_try).min().flatten();
        fitting.retain(|index| last_try(index) == oldest);

        let spread = arrivals
            .last()
            .map_or(&[][..], |last| &last.task.spec.placement.spread);
        let best =
            Tree::below(&self.cluster, fitting, spread).take(&self.cluster, &Needs::default());
        best.map(id_of)
            .ok_or_else(|| "no other node is ready and active".to_owned())
    }

    fn enter(&mut self, task: &Task) {
        self.cluster
            .enter_group(self.store, task.service_id, task.spec_version, self.now);
        for index in self.expected.get(&task.service_id).into_iter().flatten() {
            self.cluster.count_for_service(*index);
        }
    }

    /// Returns the needs of an arrival together with the `sum` of the earlier ones, of which `siblings` are of its service.
    fn needs(&self, arrival: &Arrival, sum: &mut Needs, siblings: u64) -> Needs {
        let mut own = Needs::of(&arrival.task);
        if arrival.is_idle {
            own.host_ports.clear();
            own.max_replicas = 0;
        } else {
            sum.nano_cpus = sum.nano_cpus.saturating_add(own.nano_cpus);
            sum.memory_bytes = sum.memory_bytes.saturating_add(own.memory_bytes);
            for (kind, amount) in &own.generic {
                let total = sum.generic.entry(kind.clone()).or_default();
                *total = total.saturating_add(*amount);
            }
            own.max_replicas -= siblings.min(own.max_replicas.saturating_sub(1));
        }
        Needs {
            nano_cpus: sum.nano_cpus,
            memory_bytes: sum.memory_bytes,
            generic: sum.generic.clone(),
            ..own
        }
    }

    fn narrow(&self, fitting: &mut Vec<usize>, task: &Task, needs: &Needs) -> Result<(), String> {
        let candidates = fitting.iter().map(|index| &self.cluster.nodes[*index]);
        let closest = candidates.min_by_key(|candidate| !candidate.suits(needs));
        fitting.retain(|index| self.cluster.accepts(*index, needs));
        let Some(closest) = closest.filter(|_| fitting.is_empty()) else {
            return Ok(());
        };

        let node = self.store.node_name(closest.node.id);
        let reason = explain_node(closest, needs).unwrap_or_default();
        Err(format!(
            "{} does not fit on {node}: {reason}",
            task.service_name
        ))
    }
}
