//! Moves volumes to another node, together with their tasks.
//!
//! ## Design notes
//! The target copies the volumes and fetches the images while the tasks run. Then the tasks stop, and their successors
//! wait without a node. The scheduler sends them to the node that has the volumes when the move ends, so a failure needs
//! no plan of its own. Room stays reserved on both nodes.
//!
//! Each pass derives the groups again, so services may change at any time. This planner runs right before the
//! scheduler, so that no slot leaves its data for a reason that has ceased.

mod advance;
mod begin;
mod need;
mod obstacle;
mod request;
mod stop;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::object::{MoveFailure, Task, Volume, VolumeMove};

pub use self::request::{Outlook, drain_outlook, group_of};
pub(crate) use self::request::{cancel, start};
use crate::scheduler::{Reservations, Targets};
use crate::services::rollout::Turns;
use crate::store::Store;
use crate::store::change::Change;
use crate::store::draft::Draft;
use crate::store::plan::Due;
use crate::volumes::moves::{Group, Member, Unplaced, awaits_move, is_drained};

/// Half of the time that an update gives a task for finding a node.
const RENEWAL: Duration = Duration::from_secs(300);

struct Mover<'a, 'd> {
    draft: &'a mut Draft<'d>,
    /// The store before this planner's changes.
    store: &'a Store,
    targets: Targets<'a>,
    turns: BTreeMap<ServiceId, Turns>,
    /// Number of groups that each node sends.
    sending: BTreeMap<NodeId, usize>,
}

/// Begins, advances and ends the moves away from these nodes. Adds the services whose tasks wait for them to `to_place`.
pub(crate) fn reconcile(
    draft: &mut Draft<'_>,
    nodes: impl Iterator<Item = NodeId>,
    to_place: &mut Vec<ServiceId>,
) -> Reservations {
    let nodes = Vec::from_iter(nodes.filter(|node| need::may_arise(&draft.store, *node)));
    if nodes.is_empty() {
        return Reservations::default();
    }

    let store = &draft.store.clone();
    let unplaced = Unplaced::of(store);
    let groups = nodes
        .iter()
        .flat_map(|node| Group::all_on(store, *node, &unplaced, is_drained(store, *node)));
    let mut groups = Vec::from_iter(groups.map(|group| (need::of(store, &group), group)));
    groups.retain(|(need, group)| {
        need.is_some() || group.moving().is_some() || group.setback().is_some()
    });
    // The oldest move gets the room on a target.
    groups
        .sort_by_cached_key(|(_, group)| group.moving().map_or(u64::MAX, |moving| moving.attempt));

    let targets = Targets::observe(store, draft.now);
    let mut mover = Mover {
        draft,
        store,
        targets,
        turns: BTreeMap::new(),
        sending: BTreeMap::new(),
    };
    for (need, group) in &groups {
        mover.draft.sources.insert(group.node);
        match (group.moving(), *need) {
            (Some(moving), need) => mover.advance(group, moving, need),
            (None, Some(cause)) => mover.consider(group, cause),
            (None, None) => mover.write(group, None, None),
        }
    }

    let waiting = groups
        .iter()
        .flat_map(|(_, group)| &group.members)
        .filter_map(Member::waiting);
    to_place.extend(waiting.map(|task| task.service_id));
    to_place.sort_unstable();
    to_place.dedup();
    mover.targets.reservations
}

impl Mover<'_, '_> {
    fn write(
        &mut self,
        group: &Group<'_>,
        moving: Option<&VolumeMove>,
        failure: Option<&MoveFailure>,
    ) {
        for volume in &group.volumes {
            let next = with_move(volume, moving, failure);
            if next != ***volume {
                self.draft.put_volume(next);
            }
        }
    }
}

fn with_move(
    volume: &Volume,
    moving: Option<&VolumeMove>,
    failure: Option<&MoveFailure>,
) -> Volume {
    Volume {
        moving: moving.cloned(),
        move_failure: failure.cloned(),
        ..volume.clone()
    }
}

/// Keeps updates and deployments from giving up on tasks that wait for a long copy. This has to precede their planners.
pub(crate) fn renew_deadlines(draft: &mut Draft<'_>, sources: &BTreeSet<NodeId>) {
    let store = draft.base();
    if sources.is_empty() || store.volumes_moving().all(|volume| volume.moving.is_none()) {
        return;
    }

    let tasks = store
        .tasks_unassigned()
        .filter_map(|(.., id)| store.task(id));
    for task in tasks.filter(|task| awaits_move(store, task)) {
        let due = task.meta.created_at.max(task.not_before).after(RENEWAL);
        if due <= draft.now {
            draft.push(Change::update(Task {
                not_before: draft.now,
                ..Task::clone(task)
            }));
        } else {
            draft.wake(Due::Placement, due);
        }
    }
}
