//! Chooses the backup and the node for a restore.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::id::{NodeId, VolumeId};
use shoal_proto::object::{Node, Volume, VolumeUser};
use shoal_proto::time::Timestamp;

use super::retention::Snapshot;
use crate::store::Store;
use crate::volumes::points::{has_place, left_for, suits, together};

/// Returns the default backup for a restore of these volumes: the last one that was made, or the last one of the data
/// that their slots have left behind. A volume that the cluster does not know has the default id.
pub fn newest<'a>(
    store: &Store,
    all: impl Iterator<Item = &'a Snapshot>,
    volumes: &[Arc<Volume>],
    now: Timestamp,
) -> Option<&'a Snapshot> {
    let cluster = store.cluster()?.id.to_string();
    let lost = volumes.iter().flat_map(|volume| left_for(store, volume));
    let lost = BTreeSet::from_iter(lost.map(|volume| volume.id));

    // The backups of a namesake with users hold the data of another replica.
    let has = |snapshot: &Snapshot, volume: &Volume| {
        let is_free = |id: VolumeId| store.volume(id).is_none_or(|other| other.users.is_empty());
        snapshot.volumes.get(&volume.name).is_some_and(|id| {
            *id == volume.id
                || store.volume(volume.id).is_none()
                || lost.contains(id)
                || is_free(*id)
        })
    };
    let is_of_slot = |snapshot: &Snapshot| {
        let mut users = volumes.iter().flat_map(|volume| &volume.users);
        users.any(|user| is_of(snapshot, user))
            || volumes
                .iter()
                .any(|volume| snapshot.volumes.get(&volume.name) == Some(&volume.id))
    };

    all.filter(|one| !one.is_repaired && volumes.iter().all(|volume| has(one, volume)))
        .max_by_key(|one| {
            let is_own = one.cluster == cluster;
            let is_lost = one.volumes.values().any(|id| lost.contains(id));
            // The versions of other clusters do not compare.
            let order = (is_own.then(|| one.rank(now)), one.at <= now, one.at);
            (is_own, one.bytes > 0, is_lost, is_of_slot(one), order)
        })
}

/// Returns the volume that gets the data of a backup of `volume`. If no slot uses that any more, it is the namesake
/// that the slot of the backup has now.
pub fn present<'a>(
    store: &'a Store,
    volume: &'a Arc<Volume>,
    backup: &Snapshot,
) -> &'a Arc<Volume> {
    let is_heir = |other: &&Arc<Volume>| {
        let mut slots = store.slots_of_volume(other);
        slots.any(|(_, user)| is_of(backup, user))
    };
    let is_unused = store.slots_of_volume(volume).next().is_none();
    let heir = store.volumes_named(&volume.name).find(is_heir);
    heir.filter(|_| is_unused).unwrap_or(volume)
}

fn is_of(backup: &Snapshot, user: &VolumeUser) -> bool {
    *user.service == *backup.service && user.slot.to_string() == backup.part
}

/// Returns whether a later backup of the same slot has some of the volumes of `backup` under these names. It has left
/// out the others, which had become empty.
pub fn has_newer_part<'a>(
    mut all: impl Iterator<Item = &'a Snapshot>,
    backup: &Snapshot,
    volumes: &[Arc<Volume>],
) -> bool {
    let slot = |one: &Snapshot| (one.cluster.clone(), one.service.clone(), one.part.clone());
    all.any(|later| {
        let has = |one: &Arc<Volume>| later.volumes.get(&one.name) == backup.volumes.get(&one.name);
        let is_later = later.version > backup.version && !later.is_repaired;
        is_later
            && slot(later) == slot(backup)
            && volumes.iter().any(has)
            && !volumes.iter().all(has)
    })
}

/// Returns the node for restored volumes: their own, that of their tasks' other volumes, one with the name of their
/// lost node, or the one with the fewest volumes.
pub fn destination(store: &Store, volumes: &[Arc<Volume>]) -> Result<NodeId, Failure> {
    let first = &volumes[0];
    let group = together(store, first);
    let of_tasks = group
        .iter()
        .flat_map(|volume| store.slots_of_volume(volume));
    let others = of_tasks
        .filter(|(_, user)| user.slot != 0)
        .flat_map(|(service, user)| store.volumes_of_slot(&service.spec.name, user.slot));
    let beside = BTreeSet::from_iter(others.filter(|one| !one.is_left()).map(|one| one.node));

    let mut reasons = Vec::new();
    let mut fits = |node: &&Arc<Node>| {
        let is_home = node.id == first.node && node.status.is_responsive();
        is_home
            || store.takes_tasks(node.id)
                && suits(store, volumes, node)
                    .map_err(|reason| reasons.push(reason))
                    .is_ok()
    };
    let rank = |node: &&Arc<Node>| {
        let has_name = store.node_name(node.id) == *first.node_name;
        (
            node.id != first.node,
            !beside.contains(&node.id),
            !has_name,
            store.volumes_on(node.id).count(),
        )
    };
    let best = store.nodes().filter(&mut fits).min_by_key(rank);
    best.map(|node| node.id).ok_or_else(|| {
        let reason = reasons
            .pop()
            .unwrap_or_else(|| "no node is active".to_owned());
        Failure::conflict(format!(
            "no node can take the volume {}: {reason}",
            first.name
        ))
    })
}

/// Fails with the reason if the tasks could not use the restored volumes on a node.
pub fn check_destination(
    store: &Store,
    volumes: &[Arc<Volume>],
    node: NodeId,
) -> Result<(), String> {
    for volume in volumes {
        has_place(store, volume, node)?;
        let Some(other) = store.node(node).filter(|_| node != volume.node) else {
            continue;
        };
        suits(store, std::slice::from_ref(volume), other)?;

        let stays = |one: &Arc<Volume>| {
            store.has_current_copy(one) && volumes.iter().all(|own| own.id != one.id)
        };
        if let Some(left) = together(store, volume).into_iter().find(stays) {
            return Err(format!(
                "the tasks also use {} on {}: restore both volumes, or move them first",
                left.name, left.node_name
            ));
        }
    }
    Ok(())
}

/// Returns the volumes that a restored cluster waits for, in groups that belong on one node.
pub fn awaited(store: &Store) -> Vec<Vec<Arc<Volume>>> {
    let mut seen = BTreeSet::new();
    let mut groups = Vec::new();
    for volume in store.volumes().filter(|volume| volume.awaits_restore) {
        let mut group = together(store, volume);
        group.retain(|one| one.awaits_restore && seen.insert(one.id));
        groups.extend((!group.is_empty()).then_some(group));
    }
    groups
}
