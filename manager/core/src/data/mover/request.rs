//! The requests and questions of users about moves.

use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::id::{NodeId, VolumeId};
use shoal_proto::object::{MoveCause, MovePhase, Volume, VolumeMove};
use shoal_proto::spec::VolumeAffinity;
use shoal_proto::time::Timestamp;

use super::begin::new_move;
use super::obstacle::{
    arrivals, check_source, check_target, find_target, is_being_left, is_responsive,
};
use super::with_move;
use crate::scheduler::Targets;
use crate::store::Store;
use crate::store::change::Change;
use crate::volumes::moves::{Group, Unplaced, is_drained};

/// The effect of a drain on a volume that a service needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Outlook {
    pub volume: Arc<Volume>,
    /// The likely target, or the reason why the volume cannot move.
    pub target: Result<NodeId, String>,
    /// `Required` also for replicas that stop and wait because the volume cannot move.
    pub affinity: VolumeAffinity,
}

/// Returns the volumes on a node that services need, before or during its drain.
pub fn drain_outlook(store: &Store, node: NodeId, now: Timestamp) -> Vec<Outlook> {
    let mut targets = Targets::observe(store, now);
    let mut outlooks = Vec::new();
    let groups = Group::all_on(store, node, &Unplaced::of(store), true);
    for group in groups.iter().filter(|group| !group.members.is_empty()) {
        let target = match (group.moving(), group.setback()) {
            (Some(moving), _) => Ok(moving.to),
            (None, Some(failure)) => Err(failure.reason.clone()),
            (None, None) => check_reachable(store, group)
                .and_then(|()| find_target(store, &mut targets, group, true)),
        };
        if let Ok(to) = target {
            targets.reserve(to, &arrivals(store, group));
        } else if group.is_surplus(store) {
            continue;
        }

        let affinity = match group.affinity() {
            VolumeAffinity::Follow if target.is_err() && group.is_one_of_several(store) => {
                VolumeAffinity::Required
            }
            affinity => affinity,
        };
        for volume in &group.volumes {
            outlooks.push(Outlook {
                volume: Arc::clone(volume),
                target: target.clone(),
                affinity,
            });
        }
    }
    outlooks.sort_by(|a, b| a.volume.name.cmp(&b.volume.name));
    outlooks
}

/// Returns a volume and all that move with it.
pub fn group_of(store: &Store, id: VolumeId) -> Vec<Arc<Volume>> {
    find(store, id)
        .into_iter()
        .flat_map(|(_, group)| group.volumes)
        .cloned()
        .collect()
}

fn find(store: &Store, id: VolumeId) -> Result<(&str, Group<'_>), Failure> {
    let unknown = || Failure::not_found(format!("volume {id} not found"));
    let volume = store.volume(id).ok_or_else(unknown)?;
    let mut groups = Group::all_on(store, volume.node, &Unplaced::of(store), false).into_iter();
    let group = groups.find(|group| group.volumes.iter().any(|one| one.id == id));
    Ok((&volume.name, group.ok_or_else(unknown)?))
}

/// Begins a move, or gives one that is still copying another target.
pub(crate) fn start(
    store: &Store,
    id: VolumeId,
    to: NodeId,
    now: Timestamp,
) -> Result<Vec<Change>, Failure> {
    let (name, group) = find(store, id)?;
    store
        .node(to)
        .ok_or_else(|| Failure::not_found(format!("node {to} not found")))?;
    if group.moving().map_or(group.node, |moving| moving.to) == to {
        return Ok(Vec::new());
    }

    check(store, &group, to, now)
        .map_err(|reason| Failure::conflict(format!("the volume {name} cannot move: {reason}")))?;
    Ok(changes(
        &group,
        Some(&new_move(store, &group, to, MoveCause::User, now)),
    ))
}

fn check(store: &Store, group: &Group<'_>, to: NodeId, now: Timestamp) -> Result<(), String> {
    if let Some(moving) = group
        .moving()
        .filter(|moving| moving.phase > MovePhase::Copying || to == group.node)
    {
        return Err(format!(
            "it is moving to {}: wait for that move, or cancel it",
            store.node_name(moving.to)
        ));
    }
    if is_being_left(store, group) {
        return Err("a task is starting elsewhere without the data".to_owned());
    }
    check_reachable(store, group)?;
    check_source(group, is_drained(store, group.node))?;
    check_target(store, &mut Targets::observe(store, now), group, to)
}

fn check_reachable(store: &Store, group: &Group<'_>) -> Result<(), String> {
    if is_responsive(store, group.node) {
        return Ok(());
    }
    Err(format!(
        "{} does not answer: bring that node back",
        group.volumes[0].node_name
    ))
}

/// Ends the move that a user has asked for, or dismisses the last failure.
pub(crate) fn cancel(store: &Store, id: VolumeId) -> Result<Vec<Change>, Failure> {
    let (name, group) = find(store, id)?;
    let predicate = match group.moving().map(|moving| moving.cause) {
        Some(MoveCause::Drain) => "moves because its node is drained: make the node active",
        Some(MoveCause::Constraint) => "moves because constraints exclude its node: change them",
        None if group
            .volumes
            .iter()
            .all(|volume| volume.move_failure.is_none()) =>
        {
            "is not moving"
        }
        None | Some(MoveCause::User) => return Ok(changes(&group, None)),
    };
    Err(Failure::conflict(format!("the volume {name} {predicate}")))
}

fn changes(group: &Group<'_>, moving: Option<&VolumeMove>) -> Vec<Change> {
    group
        .volumes
        .iter()
        .map(|volume| Change::update(with_move(volume, moving, None)))
        .collect()
}
