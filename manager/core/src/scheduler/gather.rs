//! Prefers some nodes for tasks that have volumes, but are tied to none. No task waits for such a node.

use std::sync::Arc;

use shoal_proto::id::NodeId;
use shoal_proto::object::{Standing, Task, Volume};
use shoal_proto::spec::{ServiceSpec, VolumeAffinity};
use shoal_proto::volume::{Origin, Storage};

use super::assign;
use super::node::{Cluster, Needs};
use super::tree::Tree;
use crate::store::Store;
use crate::store::constraint::parse_all;
use crate::store::draft::Draft;
use crate::volumes::sharers::{connected, shared_names};

/// The preferences of one group of tasks.
pub(super) struct Gathering {
    /// The best node comes last.
    nodes: Vec<NodeId>,
    /// For tasks that use one volume: the group's needs, with the constraints of all sharers.
    common: Option<Needs>,
}

impl Gathering {
    pub(super) fn of(store: &Store, task: &Task) -> Option<Self> {
        if store.affinity_of_task(task) == VolumeAffinity::None {
            return None;
        }
        let spec = &store.service(task.service_id)?.spec;
        if !spec.is_single() && shared_names(store, spec).next().is_none() {
            return Some(Self {
                nodes: spare_nodes(store, task),
                common: None,
            });
        }

        let sharers = connected(store, spec);
        let others = sharers.iter().skip(1).map(|other| &other.task);
        let constraints = others
            .chain([&task.spec])
            .flat_map(|one| one.placement.constraints.clone());
        let common = Needs {
            constraints: parse_all(&Vec::from_iter(constraints)).ok(),
            ..Needs::of(task)
        };
        Some(Self {
            nodes: nodes_of_sharers(store, &sharers),
            common: Some(common),
        })
    }

    /// Places a task on a preferred node. Returns false if none can take it.
    pub(super) fn place(
        &mut self,
        draft: &mut Draft<'_>,
        cluster: &mut Cluster,
        needs: &Needs,
        task: &Task,
    ) -> bool {
        let mut found = std::iter::from_fn(|| self.nodes.pop())
            .filter_map(|node| cluster.index_of(node))
            .find(|index| cluster.accepts(*index, needs) && !cluster.nodes[*index].has_failures());
        // The first task of a job gets its node here in any case, so that the others come to its volume.
        if let Some(common) = self.common.take() {
            let best = |needs| {
                Tree::grow(cluster, needs, &task.spec.placement.spread).take(cluster, needs)
            };
            found = found.or_else(|| best(&common)).or_else(|| best(needs));
        }
        if let Some(index) = found {
            assign(draft, task, cluster.take(index, needs));
        }
        found.is_some()
    }
}

/// Returns the nodes with volumes of services that will share the task's node. A volume that was made for a task that
/// never started counts, too, because a user may have filled it since.
fn nodes_of_sharers(store: &Store, sharers: &[&ServiceSpec]) -> Vec<NodeId> {
    let names = sharers.iter().flat_map(|spec| shared_names(store, spec));
    let counts = |volume: &&Arc<Volume>| {
        let exists = volume.origin != Origin::New || !volume.users.is_empty();
        exists
            && volume.storage != Storage::Shared
            && volume.standing != Standing::Forgotten
            && !volume.is_left()
    };
    let mut volumes = Vec::from_iter(
        names
            .flat_map(|name| store.volumes_named(name))
            .filter(counts),
    );
    volumes.sort_by_key(|volume| !volume.users.is_empty());
    volumes.into_iter().map(|volume| volume.node).collect()
}

/// Returns the nodes with the volumes of a removed service, whose place a renamed service with several replicas takes.
fn spare_nodes(store: &Store, task: &Task) -> Vec<NodeId> {
    let is_spare = |volume: &&Arc<Volume>| {
        !volume.users.is_empty()
            && !volume.is_left()
            && !volume.is_missing
            && volume.storage != Storage::Shared
            && store.slots_of_volume(volume).next().is_none()
    };
    let mounts = task.spec.container.local_volumes();
    let spare = mounts
        .flat_map(|mount| store.volumes_named(&mount.source))
        .filter(is_spare);
    let mut nodes = Vec::from_iter(spare.map(|volume| volume.node));
    nodes.sort_unstable();
    nodes.dedup();
    nodes
}
