//! Learns the volumes that a recovered store does not know, before a slot begins one of them anew.
//!
//! ## Design notes
//! The first report of each node after a recovery is noted on the node. Until all have reported, a slot runs only with
//! data that the store has seen in use. A node that stays away holds the others up for two minutes, and the data that it
//! brings later becomes a problem.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::id::NodeId;
use shoal_proto::level::Feature;
use shoal_proto::object::{Node, Standing, Usage, Volume, VolumeKind};
use shoal_proto::spec::VolumeAffinity;
use shoal_proto::time::Timestamp;
use shoal_proto::volume::Origin;

use super::promoted;
use crate::cluster::recovery;
use crate::store::Store;
use crate::store::change::{Change, Expect, NodePatch, stop};

const PATIENCE: Duration = Duration::from_secs(120);

/// Returns the version of the last recovery, unless the node has reported its volumes since.
fn owed_by(store: &Store, node: &Node) -> Option<u64> {
    let cluster = store.cluster()?;
    let version = cluster.recovery.as_ref()?.version;
    let counts = node.description.is_some() && !cluster.has_removed(node.id);
    (counts && node.reported_after != Some(version)).then_some(version)
}

/// Returns the version of the recovery after which reports are noted. A lower level notes none, so its wait has its
/// full length.
pub(crate) fn round(store: &Store) -> Option<u64> {
    let version = store.cluster()?.recovery.as_ref()?.version;
    store.allows(Feature::Census).then_some(version)
}

/// Returns whether the next report of a node is its first after a recovery.
pub(super) fn is_first(store: &Store, id: NodeId) -> bool {
    let owed = || owed_by(store, store.node(id)?);
    round(store).is_some() && owed().is_some()
}

/// Returns the change that notes the first report of a node after a recovery; `None` for every other report.
pub(super) fn note(store: &Store, id: NodeId) -> Option<Change> {
    let patch = NodePatch {
        reported_after: Some(round(store).filter(|_| is_first(store, id))?),
        ..NodePatch::default()
    };
    Some(Change::Node {
        id,
        patch: Box::new(patch),
        expect: Expect::Any,
    })
}

/// Returns a node whose report is awaited, and the end of that wait. `tenure` is the time for which the leader has led,
/// which ends the wait if the clock of the recovery was ahead.
pub(crate) fn awaited(
    store: &Store,
    now: Timestamp,
    tenure: Option<Duration>,
) -> Option<(NodeId, Timestamp)> {
    let waited = now
        .since(recovery::time(store)?)
        .max(tenure.unwrap_or_default());
    let end = now.after(
        PATIENCE
            .checked_sub(waited)
            .filter(|rest| !rest.is_zero())?,
    );
    let mut nodes = store.nodes();
    Some((nodes.find(|node| owed_by(store, node).is_some())?.id, end))
}

/// Gives a marked copy that the store has not known the slots that use a namesake in its place, as slots that have left.
pub(super) fn with_heirs(store: &Store, mut found: Volume) -> Volume {
    let namesakes = store.volumes_named(&found.name).filter(|other| {
        other.node != found.node
            && other.kind == VolumeKind::Named
            && other.standing != Standing::Chosen
    });
    // Replicas have a volume on each node, so only one that is younger than the recovery can stand in for the copy.
    let is_heir = |other: &&Arc<Volume>| {
        let mut slots = store.slots_of_volume(other);
        !recovery::precedes(store, other.meta.created_at)
            || slots.any(|(service, _)| service.spec.is_single())
    };
    let heir = namesakes
        .filter(is_heir)
        .max_by_key(|other| other.used_since);
    for (service, user) in heir
        .into_iter()
        .flat_map(|heir| store.slots_of_volume(heir))
    {
        let is_tied = store.volume_affinity(&service.spec) != VolumeAffinity::None;
        if is_tied && matches!(user.usage, Usage::Arriving | Usage::Using) {
            found.set_usage(&user.service, user.slot, Some(Usage::Left));
        }
    }
    found
}

/// Makes the newest copy of a volume the current one, if a lost move has taken the data there and the former node has
/// none. The tasks that wait on that node stop, because they would begin a new volume.
pub(crate) fn follow(store: &Store, volume: &Volume, now: Timestamp) -> Option<Vec<Change>> {
    let is_empty = volume.is_missing || volume.origin == Origin::New;
    if volume.standing != Standing::InDoubt || !is_empty || volume.moving.is_some() {
        return None;
    }

    let version = store.cluster()?.recovery.as_ref()?.version;
    let newest = volume.copies.iter().max_by_key(|copy| copy.epoch)?;
    let mut others = volume.copies.iter().filter(|copy| copy.node != newest.node);
    let is_clear = newest.epoch > volume.epoch
        && others.all(|copy| copy.epoch < newest.epoch)
        && store.node(volume.node)?.reported_after == Some(version)
        && store.has_place_for(&volume.name, newest.node)
        && awaited(store, now, None).is_none();
    let next = is_clear.then(|| Volume {
        standing: Standing::Ordinary,
        ..promoted(store, volume, *newest, false)
    })?;
    let stops = store.tasks_of_volume(volume).map(|task| stop(task));
    Some(stops.chain([Change::update(next)]).collect())
}
