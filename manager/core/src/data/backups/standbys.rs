//! Chooses the nodes for standby copies.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::id::{NodeId, VolumeId};
use shoal_proto::object::backup::Chore;
use shoal_proto::object::{Node, StandbyCopy, Volume};
use shoal_proto::spec::Availability;
use shoal_proto::time::Timestamp;

use super::Subject;
use crate::scheduler::spread_value;
use crate::store::Store;
use crate::volumes::points::suits;

/// A standby that is away for so long is replaced. A reboot takes less.
const PATIENCE: Duration = Duration::from_mins(10);

/// Returns the standby nodes that each volume should have.
pub(super) fn wanted(
    store: &Store,
    subjects: &[Subject],
    now: Timestamp,
) -> BTreeMap<VolumeId, Vec<NodeId>> {
    let mut wanted = BTreeMap::new();
    let mut loads = BTreeMap::new();
    for subject in subjects.iter().filter(|one| one.chore == Chore::Copy) {
        let nodes = choose(store, subject, &mut loads, now);
        wanted.extend(
            subject
                .volumes()
                .iter()
                .map(|volume| (volume.id, nodes.clone())),
        );
    }

    wanted
}

/// Returns the volume with these standbys; `None` if it stays as it is.
pub(super) fn placed(
    store: &Store,
    volume: &Volume,
    nodes: Option<&Vec<NodeId>>,
) -> Option<Volume> {
    let nodes = nodes.map_or(&[][..], Vec::as_slice);
    let is_settled = volume.standbys.iter().map(|one| &one.node).eq(nodes);
    // Without the current copy, a standby has the only data. A removed service may be deployed again.
    if is_settled
        || !store.has_current_copy(volume)
        || store.slots_of_volume(volume).next().is_none()
    {
        return None;
    }

    let standby = |node: &NodeId| {
        let known = volume.spare_copies().find(|one| one.node == *node).cloned();
        known.unwrap_or(StandbyCopy {
            node: *node,
            points: Vec::new(),
        })
    };
    let mut next = Volume {
        standbys: nodes.iter().map(standby).collect(),
        ..volume.clone()
    };
    next.former_standbys
        .retain(|one| !nodes.contains(&one.node));
    Some(next)
}

/// `loads` counts the volumes of each node that was a candidate, with the new standbys of this review.
fn choose(
    store: &Store,
    subject: &Subject,
    loads: &mut BTreeMap<NodeId, usize>,
    now: Timestamp,
) -> Vec<NodeId> {
    let volumes = subject.volumes();
    let home = volumes[0].node;
    let count = usize::from(subject.spec().copies);
    let fits = |node: &Node| node.id != home && suits(store, volumes, node).is_ok();

    let present = BTreeSet::from_iter(
        volumes
            .iter()
            .flat_map(|one| &one.standbys)
            .map(|one| one.node),
    );
    let present = present.into_iter().filter_map(|id| store.node(id));
    let (mut kept, leaving): (Vec<_>, Vec<_>) =
        present.filter(|node| node.id != home).partition(|node| {
            let is_there = node.status.is_responsive() || now.since(node.status.since) < PATIENCE;
            fits(node) && is_there && node.spec.availability != Availability::Drain
        });
    kept.truncate(count);

    while kept.len() < count {
        let is_free = |node: &&Arc<Node>| {
            store.takes_tasks(node.id)
                && !node.has_disk_pressure()
                && !node.is_unwritable()
                && kept.iter().all(|one| one.id != node.id)
                && fits(node)
        };
        let taken = Vec::from_iter(store.node(home).into_iter().chain(kept.iter().copied()));
        let rank = |node: &&Arc<Node>| {
            let count = || store.volumes_involving(node.id).count();
            let load = *loads.entry(node.id).or_insert_with(count);
            let has_backups = store.backup_nodes(&volumes[0]).any(|id| id == node.id);
            (neighbours(subject, node, &taken), has_backups, load)
        };
        let Some(node) = store.nodes().filter(is_free).min_by_key(rank) else {
            break;
        };
        *loads.entry(node.id).or_default() += 1;
        kept.push(node);
    }

    // A copy on a node that is away is better than none, so it stays until its successor is whole.
    let is_whole = |node: &&Arc<Node>| {
        let has_point = |one: &StandbyCopy| one.node == node.id && !one.points.is_empty();
        volumes
            .iter()
            .all(|volume| volume.standbys.iter().any(has_point))
    };
    let lacking = count - kept.iter().copied().filter(is_whole).count();
    let (whole, empty): (Vec<_>, Vec<_>) = leaving.into_iter().partition(is_whole);
    kept.extend(whole.into_iter().take(lacking));
    kept.extend(empty.into_iter().take(count.saturating_sub(kept.len())));
    let mut nodes = Vec::from_iter(kept.iter().map(|node| node.id));
    nodes.sort_unstable();
    nodes
}

/// Returns, for each spread preference of the service, how many of `others` are in the zone of `node`.
fn neighbours(subject: &Subject, node: &Node, others: &[&Arc<Node>]) -> Vec<usize> {
    let preferences = subject
        .service
        .iter()
        .flat_map(|one| &one.spec.task.placement.spread);
    let count = |descriptor: &String| {
        let zone = spread_value(descriptor, node);
        others
            .iter()
            .filter(|other| spread_value(descriptor, other) == zone)
            .count()
    };
    preferences.map(count).collect()
}
