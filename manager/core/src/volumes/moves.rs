//! Tells the other planners which tasks leave their node only together with their volumes. `mover` plans these moves.

mod group;

use std::sync::Arc;

use shoal_proto::id::NodeId;
use shoal_proto::object::{
    MoveCause, MoveFailure, MovePhase, MoveProgress, Standing, Task, Volume,
};
use shoal_proto::spec::{Availability, VolumeAffinity};
use shoal_proto::time::Timestamp;

pub(crate) use self::group::{Group, Member, Unplaced};
use super::Reason;
use crate::store::Store;

/// Number of failed moves after which the affinity `Preferred` goes on without the data.
const ATTEMPTS: usize = 3;

/// Returns whether a drain or a constraint has to leave a task with its volumes.
pub(crate) fn stays_with_data(store: &Store, task: &Task) -> bool {
    store.may_be_tied(task) && {
        let ties = store.ties(task);
        holds_tasks(store, &ties.volumes, ties.affinity, ties.is_one_of_several)
    }
}

/// Returns whether a task stops for a drain, and waits for its node while the other replicas serve.
pub(crate) fn stands_aside(store: &Store, task: &Task) -> bool {
    store.may_be_tied(task) && {
        let ties = store.ties(task);
        let is_stuck = |volume: &&Arc<Volume>| is_stuck(store, volume);
        ties.is_one_of_several
            && ties.affinity == VolumeAffinity::Follow
            && ties.volumes.iter().any(is_stuck)
    }
}

fn is_stuck(store: &Store, volume: &Volume) -> bool {
    is_drained(store, volume.node) && setback(volume).is_some() && !may_still_move(store, volume)
}

/// Returns whether tasks with this affinity wait for the move of these volumes.
pub(crate) fn holds_tasks(
    store: &Store,
    volumes: &[&Arc<Volume>],
    affinity: VolumeAffinity,
    is_one_of_several: bool,
) -> bool {
    let Some(first) = volumes
        .iter()
        .find(|volume| volume.standing != Standing::Blank)
    else {
        return false;
    };
    match affinity {
        _ if keeps_volumes(store, first.node) => true,
        VolumeAffinity::Follow => {
            !is_one_of_several || !volumes.iter().any(|volume| is_stuck(store, volume))
        }
        VolumeAffinity::Preferred => volumes.iter().all(|volume| may_still_move(store, volume)),
        VolumeAffinity::None | VolumeAffinity::Required => false,
    }
}

fn may_still_move(store: &Store, volume: &Volume) -> bool {
    match setback(volume) {
        _ if volume.moving.is_some() => true,
        Some(failure) => (1..ATTEMPTS).contains(&failure.targets.len()),
        None => Reason::of_absence(store, volume.node).is_none(),
    }
}

/// Returns the failure of a move that a drain or a constraint still asks for.
pub(crate) fn setback(volume: &Volume) -> Option<&MoveFailure> {
    volume
        .move_failure
        .as_ref()
        .filter(|failure| failure.cause != MoveCause::User)
}

pub(crate) fn is_drained(store: &Store, node: NodeId) -> bool {
    store
        .node(node)
        .is_some_and(|node| node.spec.availability == Availability::Drain)
}

pub(crate) fn keeps_volumes(store: &Store, node: NodeId) -> bool {
    store
        .node(node)
        .and_then(|node| node.drain)
        .is_some_and(|drain| drain.keeps_volumes)
}

/// Returns whether a user wants even those tasks off a drained node whose volumes are still there.
pub(crate) fn is_time_up(store: &Store, node: NodeId, now: Timestamp) -> bool {
    let drain = store.node(node).and_then(|node| node.drain);
    drain.is_some_and(|drain| drain.keeps_volumes || drain.is_deadline_set && drain.end() <= now)
}

/// Returns whether a task has no node yet, and one of its volumes is moving.
pub(crate) fn awaits_move(store: &Store, task: &Task) -> bool {
    task.node_id.is_none()
        && store.may_be_tied(task)
        && store
            .ties(task)
            .volumes
            .iter()
            .any(|volume| volume.moving.is_some())
}

/// Returns a sentence about the move of a volume that has to leave its node.
pub(crate) fn describe(store: &Store, volume: &Volume) -> String {
    let title = volume.title();
    let Some(moving) = &volume.moving else {
        return match setback(volume) {
            None => format!("{title} waits for its turn to move"),
            Some(failure) if failure.targets.is_empty() => {
                format!("{title} cannot move: {}", failure.reason)
            }
            Some(failure) => format!(
                "the move of {title} has failed, and will be tried again: {}",
                failure.reason
            ),
        };
    };

    let to = store.node_name(moving.to);
    if moving.phase == MovePhase::Copying && moving.progress == MoveProgress::CaughtUp {
        return format!("{title} is copied to {to}, and waits for other volumes, jobs or updates");
    }
    format!("{title} is moving to {to}")
}
