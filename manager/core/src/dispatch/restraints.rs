//! Finds the tasks whose restraint differs between two versions of the store.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::id::{NodeId, VolumeId};
use shoal_proto::object::Task;

use super::touched::Touched;
use crate::slot::restraint::{Terms, of_volume, restraint};
use crate::store::Store;

/// Returns both versions of each such task. Visits the tasks of a service or a node only if a fact about it has
/// changed on which restraints depend.
pub(super) fn changed<'a>(
    old: &'a Store,
    new: &'a Store,
    touched: &Touched<'_>,
) -> Vec<[&'a Arc<Task>; 2]> {
    let mut services = touched.services.clone();
    if old.default_volume_affinity() != new.default_volume_affinity() {
        services.extend(new.services().map(|service| service.id));
    }

    let mut tasks = Vec::new();
    let mut volumes = touched.volumes.clone();
    for id in services {
        let specs = [old, new].map(|store| Some((store, &store.service(id)?.spec)));
        let [before, after] = specs.map(|found| found.map(|(store, spec)| Terms::of(store, spec)));
        if before == after {
            continue;
        }
        // All tasks of a new service are sent anyway.
        if before.is_some() {
            tasks.extend(new.tasks_of_service(id));
        }
        // Other services may share the volumes for which this one wants standby copies.
        for (store, spec) in specs.into_iter().flatten() {
            volumes.extend(store.volumes_of_service(&spec.name).map(|volume| volume.id));
        }
    }

    // The name of a volume may contain that of its node.
    let mut nodes = touched.nodes.clone();
    nodes.retain(|id| {
        let [before, after] =
            [old, new].map(|store| Some(&store.node(*id)?.description.as_ref()?.hostname));
        before != after
    });
    nodes.extend(nodes_of_changed(old, new, volumes));
    for node in nodes {
        let own = new.tasks_of_node(node);
        tasks.extend(own.filter(|task| task.spec.container.has_local_volumes()));
    }

    let both = tasks
        .into_iter()
        .filter_map(|task| Some([old.task(task.id)?, task]));
    both.filter(|[before, after]| restraint(old, before) != restraint(new, after))
        .collect()
}

/// Returns the nodes that have gained or lost one of the volumes, or on which its obstacle has changed.
fn nodes_of_changed(old: &Store, new: &Store, volumes: BTreeSet<VolumeId>) -> Vec<NodeId> {
    let mut nodes = Vec::new();
    for id in volumes {
        let [before, after] = [old, new].map(|store| {
            let volume = store.volume(id)?;
            Some((volume.node, &volume.name, of_volume(store, volume)))
        });
        if before != after {
            nodes.extend(before.into_iter().chain(after).map(|(node, ..)| node));
        }
    }
    nodes
}
