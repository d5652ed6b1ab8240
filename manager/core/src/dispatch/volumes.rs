//! Finds the records of volumes that differ between two versions of the store.

use std::collections::BTreeSet;

use shoal_proto::id::{NodeId, VolumeId};
use shoal_proto::object::Service;
use shoal_proto::volume::VolumeRecord;

use super::touched::Touched;
use crate::store::{Store, nodes_of};
use crate::volumes::{census, record};

/// Returns the changed records with their nodes. `None` deletes a record.
pub(super) fn changed(
    old: &Store,
    new: &Store,
    touched: &Touched<'_>,
) -> Vec<(NodeId, VolumeId, Option<VolumeRecord>)> {
    let mut ids = touched.volumes.clone();
    for node in &touched.nodes {
        ids.extend(new.volumes_involving(*node).map(|volume| volume.id));
    }
    for id in &touched.services {
        for service in [old, new]
            .into_iter()
            .filter_map(|store| store.service(*id))
        {
            add_needed(old, new, service, &mut ids);
        }
    }
    let limit = |store: &Store| store.cluster()?.spec.volume_bytes_per_second;
    if limit(old) != limit(new) {
        ids.extend(new.volumes_moving().map(|volume| volume.id));
    }
    if census::round(old) != census::round(new) {
        ids.extend(new.volumes().map(|volume| volume.id));
    }

    let mut changed = Vec::new();
    for id in ids {
        let states = [old, new].into_iter().filter_map(|store| store.volume(id));
        for node in BTreeSet::from_iter(states.flat_map(|volume| nodes_of(volume))) {
            let [before, after] = [old, new].map(|store| record(store, store.volume(id)?, node));
            if before != after {
                changed.push((node, id, after));
            }
        }
    }
    changed
}

/// Adds the volumes that a changed service may have begun or ceased to need.
fn add_needed(old: &Store, new: &Store, service: &Service, ids: &mut BTreeSet<VolumeId>) {
    let name = &service.spec.name;
    let is_stopped = |store: &Store| Some(store.service_by_name(name)?.spec.mode.is_stopped());
    if is_stopped(old) != is_stopped(new) {
        ids.extend(new.volumes_of_service(name).map(|volume| volume.id));
    }
    for mount in &service.spec.task.container.mounts {
        let is_mounted = |store: &Store| store.services_mounting(&mount.source).next().is_some();
        if is_mounted(old) != is_mounted(new) {
            ids.extend(new.volumes_named(&mount.source).map(|volume| volume.id));
        }
    }
}
