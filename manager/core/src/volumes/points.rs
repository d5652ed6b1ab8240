//! Replaces the current copy of a volume by a standby copy or a restored backup.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::id::{NodeId, VolumeId};
use shoal_proto::object::{
    Node, OtherCopy, StandbyCopy, Standing, Usage, Volume, VolumeKind, VolumeUser,
};
use shoal_proto::time::Timestamp;
use shoal_proto::volume::{Origin, Storage};

use super::decide::{check_at_rest, return_to};
use super::promoted;
use crate::store::Store;
use crate::store::change::{Change, stop};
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
                let is_member = is_used && other.node == volume.node && other.can_be_saved();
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
    if !store.can_hold(node, volume) {
        return Err(format!("{} has release 0.5", store.node_name(node)));
    }
    if volume.is_of_plugin || volume.storage != Storage::Folder {
        return Err(format!("the volume {name} has a plugin or options"));
    }
    Ok(())
}

/// The standby copy from which the tasks of a volume can go on.
#[derive(Debug, Clone)]
pub struct Promotion {
    /// All volumes that go on from the copy.
    pub group: Vec<Arc<Volume>>,
    pub node: NodeId,
    /// Later writes are lost.
    pub at: Timestamp,
    /// Whether the leader has not chosen the node. Its copy may be old or false, so only a user promotes it.
    pub is_former: bool,
}

impl Promotion {
    /// Fails with the reason unless the copy is one that the cluster keeps up to date.
    pub(crate) fn if_current(self) -> Result<Self, String> {
        match self.is_former {
            true => Err("the only copy within reach is no longer updated".to_owned()),
            false => Ok(self),
        }
    }
}

/// Returns the newest standby copy of a volume, on any node or on `only`. Fails with the reason if there is none to
/// promote. The command, the failover and the list of problems all ask this function.
pub fn promotion(
    store: &Store,
    volume: &Arc<Volume>,
    only: Option<NodeId>,
) -> Result<Promotion, String> {
    let mut group = together(store, volume);
    // An unnamed volume that is too new for a copy holds no promotion up. It is left behind.
    group.retain(|one| {
        let has_copy = one.spare_copies().any(|copy| !copy.points.is_empty());
        one.kind == VolumeKind::Named || one.id == volume.id || has_copy
    });
    let mut reason = "no node has a whole standby copy".to_owned();
    let standbys = volume
        .spare_copies()
        .filter(|one| only.is_none_or(|only| only == one.node) && !one.points.is_empty());
    let usable = standbys.filter_map(|one| {
        let at = common_point(store, &group, one).map_err(|why| reason = why);
        Some((at.ok()?, one.node))
    });

    let is_chosen = |node: NodeId| volume.standbys.iter().any(|one| one.node == node);
    let best = usable.max_by_key(|(at, node)| (is_chosen(*node), store.takes_tasks(*node), *at));
    let (at, node) = best.ok_or(reason)?;
    Ok(Promotion {
        group,
        node,
        at,
        is_former: !is_chosen(node),
    })
}

/// Returns the newest time at which the node of a standby has all these volumes.
fn common_point(
    store: &Store,
    group: &[Arc<Volume>],
    standby: &StandbyCopy,
) -> Result<Timestamp, String> {
    let node = store.node(standby.node);
    let name = store.node_name(standby.node);
    if !node.is_some_and(|node| node.status.is_responsive()) {
        return Err(format!("the standby {name} is out of reach"));
    }

    let mut points = standby.points.clone();
    for volume in group {
        has_place(store, volume, standby.node)?;
        let own = volume.spare_copies().find(|one| one.node == standby.node);
        points.retain(|at| own.is_some_and(|own| own.points.contains(at)));
    }
    let lacking = || format!("{name} has no copy of all volumes of the tasks from one moment");
    points.into_iter().max().ok_or_else(lacking)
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
    // A newer copy loses fewer writes than the user has accepted.
    match promotion(store, volume, Some(node)) {
        Ok(found) if found.at >= at => switch(store, &found.group, node, found.at, None, now),
        _ => Err(Failure::conflict(format!(
            "{} has no such standby copy of the volume {} any more",
            store.node_name(node),
            volume.name
        ))),
    }
}

/// Promotes a standby copy without a user, who therefore has to hear of the lost writes. Fails with the reason.
pub(crate) fn fail_over(
    store: &Store,
    volume: &Arc<Volume>,
    now: Timestamp,
) -> Result<Vec<Change>, String> {
    let Promotion {
        group, node, at, ..
    } = promotion(store, volume, None)?.if_current()?;
    switch(store, &group, node, at, Some(at), now).map_err(|failure| failure.message)
}

/// Returns the namesakes that the slots of a volume have left behind.
pub(crate) fn left_for<'a>(
    store: &'a Store,
    volume: &'a Volume,
) -> impl Iterator<Item = &'a Arc<Volume>> {
    let namesakes = store.volumes_named(&volume.name);
    namesakes.filter(|other| other.users.iter().any(|user| has_left_for(user, volume)))
}

fn has_left_for(user: &VolumeUser, volume: &Volume) -> bool {
    let usage = volume.usage(&user.service, user.slot);
    user.usage == Usage::Left && usage.is_some_and(|usage| usage != Usage::Left)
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
                replaced_at: now,
                ..Volume::default()
            })),
        }
    }
    changes.extend(switch(store, &known, node, at, None, now)?);

    // The user has chosen the data of these slots, which settles an empty start. Left data within reach may be newer.
    for volume in &known {
        for left in left_for(store, volume).filter(|left| !store.has_current_copy(left)) {
            let mut settled = Volume::clone(left);
            settled.users.retain(|user| !has_left_for(user, volume));
            changes.push(Change::update(settled));
        }
    }
    Ok(changes)
}

/// Names the new copies, and then stops the tasks. Their successors wait until the node has opened these copies.
fn switch(
    store: &Store,
    volumes: &[Arc<Volume>],
    node: NodeId,
    at: Timestamp,
    lost_since: Option<Timestamp>,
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
        next.lost_since = volume.lost_since.or(lost_since);
        next.copies.retain(|other| other.node != node);
        if next.standing != Standing::Chosen {
            next.standing = Standing::Ordinary;
        }
        // No namesake leads a slot back to an unnamed volume that it has left.
        match next.kind != VolumeKind::Named && next.is_left() {
            true => changes.extend(return_to(store, next)?),
            false => changes.push(Change::update(next)),
        }
    }
    changes.extend(tasks.into_values().map(|task| stop(task)));
    Ok(changes)
}
