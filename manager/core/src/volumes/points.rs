//! Replaces the current copy of a volume by a standby copy or a restored backup.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::id::{NodeId, VolumeId};
use shoal_proto::object::{Node, OtherCopy, Standing, Usage, Volume};
use shoal_proto::time::Timestamp;
use shoal_proto::volume::{Origin, Storage};

use super::decide::{check_at_rest, stop};
use super::promoted;
use crate::store::Store;
use crate::store::change::Change;
use crate::store::constraint::all_match;

/// Returns a volume and all that slots connect with it on its node, ordered by name.
pub fn together(store: &Store, volume: &Arc<Volume>) -> Vec<Arc<Volume>> {
    let mut group = BTreeMap::from([(volume.name.as_str(), volume)]);
    let mut waiting = vec![volume];
    let mut slots = BTreeSet::new();
    while let Some(next) = waiting.pop() {
        for (_, user) in store.slots_of_volume(next) {
            if user.slot == 0 || !slots.insert((&user.service, user.slot)) {
                continue;
            }
            for other in store.volumes_of_slot(&user.service, user.slot) {
                let usage = other.usage(&user.service, user.slot);
                let is_used = matches!(usage, Some(Usage::Using | Usage::Vacated(_)));
                let is_member =
                    is_used && other.node == volume.node && other.storage != Storage::Shared;
                if is_member && group.insert(&other.name, other).is_none() {
                    waiting.push(other);
                }
            }
        }
    }
    group.into_values().cloned().collect()
}

/// Fails with the reason if the volumes, or their tasks, could not come to a node.
pub(crate) fn suits(store: &Store, volumes: &[Arc<Volume>], node: &Node) -> Result<(), String> {
    for volume in volumes {
        has_place(store, volume, node.id)?;
        let known = store.slots_of_volume(volume).map(|(service, _)| service);
        // A volume that is restored after its removal has no users yet.
        let coming = store
            .services_mounting(&volume.name)
            .filter(|_| volume.users.is_empty());
        let mut users = known.chain(coming).map(|service| &service.spec);
        if let Some(spec) = users.find(|spec| !all_match(&spec.task.placement.constraints, node)) {
            let node = store.node_name(node.id);
            return Err(format!(
                "{node} does not match the constraints of {}",
                spec.name
            ));
        }
    }
    Ok(())
}

/// Fails with the reason if a volume cannot have its name on a node.
pub(crate) fn has_place(store: &Store, volume: &Volume, node: NodeId) -> Result<(), String> {
    let name = &volume.name;
    if !store.knows_volumes_of(node) {
        return Err(format!(
            "{} has a release before 0.4",
            store.node_name(node)
        ));
    }
    if volume.node != node && !store.has_place_for(name, node) {
        return Err(format!(
            "{} has another volume named {name}",
            store.node_name(node)
        ));
    }
    if volume.is_of_plugin || volume.storage != Storage::Folder {
        return Err(format!("the volume {name} has a plugin or options"));
    }
    Ok(())
}

/// Returns the newest time at which a reachable standby has all these volumes, and that node.
pub fn newest_standby(
    store: &Store,
    group: &[Arc<Volume>],
    only: Option<NodeId>,
) -> Option<(Timestamp, NodeId)> {
    let has = |volume: &Volume, node: NodeId, at: &Timestamp| {
        let mut standbys = volume.standbys.iter();
        standbys.any(|one| one.node == node && one.points.contains(at))
            && has_place(store, volume, node).is_ok()
    };
    let is_reachable = |node| {
        store
            .node(node)
            .is_some_and(|one| one.status.is_responsive())
    };
    let standbys = group.first()?.standbys.iter();
    standbys
        .filter(|one| only.is_none_or(|only| only == one.node) && is_reachable(one.node))
        .flat_map(|one| one.points.iter().map(|at| (*at, one.node)))
        .filter(|(at, node)| group.iter().all(|volume| has(volume, *node, at)))
        .max_by_key(|(at, node)| (store.takes_tasks(*node), *at))
}

pub(crate) fn promote(
    store: &Store,
    id: VolumeId,
    node: NodeId,
    at: Timestamp,
    now: Timestamp,
) -> Result<Vec<Change>, Failure> {
    let unknown = || Failure::not_found(format!("volume {id} not found"));
    let volume = store.volume(id).ok_or_else(unknown)?;
    let group = together(store, volume);
    // A newer copy loses fewer writes than the user has accepted.
    match newest_standby(store, &group, Some(node)) {
        Some((newest, _)) if newest >= at => switch(store, &group, node, newest, now),
        _ => Err(Failure::conflict(format!(
            "{} has no such standby copy of the volume {} any more",
            store.node_name(node),
            volume.name
        ))),
    }
}

pub(crate) fn restore(
    store: &Store,
    volumes: &BTreeMap<VolumeId, String>,
    node: NodeId,
    at: Timestamp,
    now: Timestamp,
) -> Result<Vec<Change>, Failure> {
    let mut known = Vec::new();
    let mut changes = Vec::new();
    for (id, name) in volumes {
        match store.volume(*id) {
            Some(volume) => known.push(Arc::clone(volume)),
            None if store.volumes_named(name).next().is_some() => {
                return Err(Failure::conflict(format!(
                    "a volume named {name} has appeared during the restore: run the command again"
                )));
            }
            None => changes.push(Change::create(Volume {
                id: *id,
                name: name.clone(),
                node,
                epoch: 1,
                origin: Origin::Point { at },
                ..Volume::default()
            })),
        }
    }
    changes.extend(switch(store, &known, node, at, now)?);
    Ok(changes)
}

/// Names the new copies, and then stops the tasks. Their successors wait until the node has opened these copies.
pub(crate) fn switch(
    store: &Store,
    volumes: &[Arc<Volume>],
    node: NodeId,
    at: Timestamp,
    now: Timestamp,
) -> Result<Vec<Change>, Failure> {
    let mut changes = Vec::new();
    let mut tasks = BTreeMap::new();
    for volume in volumes {
        check_at_rest(volume)?;
        has_place(store, volume, node).map_err(Failure::conflict)?;
        tasks.extend(store.tasks_of_volume(volume).map(|task| (task.id, task)));

        let copy = OtherCopy {
            node,
            epoch: volume.epoch,
            is_source: false,
        };
        let mut next = promoted(store, volume, copy, false);
        next.origin = Origin::Point { at };
        next.replaced_in = next.epoch;
        next.replaced_at = now;
        next.copies.retain(|other| other.node != node);
        if next.standing != Standing::Chosen {
            next.standing = Standing::Ordinary;
        }
        changes.push(Change::update(next));
    }
    changes.extend(tasks.into_values().map(|task| stop(task)));
    Ok(changes)
}
