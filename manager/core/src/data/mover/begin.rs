//! Begins the moves that drains and constraints ask for, and repeats failed ones.

use std::time::Duration;

use shoal_proto::id::NodeId;
use shoal_proto::object::{MoveCause, MoveFailure, MovePhase, MoveProgress, VolumeMove};
use shoal_proto::time::Timestamp;
use shoal_proto::volume::NeededImage;

use super::Mover;
use super::obstacle::{arrivals, find_target, is_being_left, is_responsive};
use crate::store::Store;
use crate::store::plan::Due;
use crate::volumes::moves::{Group, Member};

/// Number of groups that a node sends at a time. A group for which a task waits does not queue.
const PARALLEL: usize = 4;
/// Time that nodes get for the report of a new or moved volume.
const CONFIRMATION: Duration = Duration::from_secs(60);
/// Pause after a failure. It doubles with each further one.
const PAUSE: Duration = Duration::from_secs(10);
/// Pause after a failure that has stopped tasks. It grows eightfold, to about 8 hours.
const PAUSE_AFTER_STOP: Duration = Duration::from_secs(60);

pub(super) fn images(store: &Store, group: &Group<'_>) -> Vec<NeededImage> {
    let mut images = Vec::new();
    for arrival in arrivals(store, group)
        .iter()
        .filter(|arrival| !arrival.is_idle)
    {
        let container = &arrival.task.spec.container;
        let image = NeededImage {
            name: container.image.clone(),
            auth: container.registry_auth.clone(),
        };
        if !images.contains(&image) {
            images.push(image);
        }
    }
    images
}

pub(super) fn new_move(
    store: &Store,
    group: &Group<'_>,
    to: NodeId,
    cause: MoveCause,
    now: Timestamp,
) -> VolumeMove {
    VolumeMove {
        to,
        attempt: store.version() + 1,
        cause,
        phase: MovePhase::Copying,
        since: now,
        images: images(store, group),
        progress: MoveProgress::Begun,
    }
}

impl Mover<'_, '_> {
    /// Begins a necessary move, or stores the reason why it cannot begin.
    pub(super) fn consider(&mut self, group: &Group<'_>, cause: MoveCause) {
        let store = self.store;
        let now = self.draft.now;
        if !is_responsive(store, group.node) || is_being_left(store, group) {
            return;
        }
        if let Some(at) = self.earliest_start(group).filter(|at| *at > now) {
            return self.draft.wake(Due::Node(group.node), at);
        }

        let last = group.setback();
        let is_awaited = group
            .members
            .iter()
            .any(|member| member.waiting().is_some());
        let is_queued = !is_awaited && self.sending.get(&group.node) >= Some(&PARALLEL);
        if is_queued && last.is_none() {
            return;
        }

        let history = last.filter(|last| !last.targets.is_empty() || last.stops > 0);
        match find_target(store, &mut self.targets, group, cause == MoveCause::Drain) {
            Ok(_) if is_queued => self.write(group, None, history),
            Ok(to) => {
                self.write(
                    group,
                    Some(&new_move(store, group, to, cause, now)),
                    history,
                );
                self.reserve(group, to);
            }
            Err(reason) => {
                let refusal = MoveFailure {
                    cause,
                    at: last
                        .filter(|last| last.reason == reason)
                        .map_or(now, |last| last.at),
                    reason,
                    targets: Vec::new(),
                    stops: last.map_or(0, |last| last.stops),
                };
                self.write(group, None, Some(&refusal));
            }
        }
    }

    pub(super) fn reserve(&mut self, group: &Group<'_>, to: NodeId) {
        *self.sending.entry(group.node).or_default() += 1;
        self.targets.reserve(to, &arrivals(self.store, group));
    }

    fn earliest_start(&self, group: &Group<'_>) -> Option<Timestamp> {
        let Some(failure) = group.setback() else {
            let mut reported = group
                .volumes
                .iter()
                .filter(|volume| volume.is_reported() && !volume.is_missing);
            let is_unconfirmed = self.store.knows_volumes_of(group.node)
                && reported.any(|volume| !volume.is_confirmed());
            let changed = group
                .volumes
                .iter()
                .map(|volume| volume.meta.updated_at)
                .max()?;
            return is_unconfirmed.then(|| changed.after(CONFIRMATION));
        };

        // A new spec may be the cure.
        let mut waiting = group.members.iter().filter_map(Member::waiting);
        if waiting.any(|task| {
            task.by_update && task.restart.attempts == 0 && task.meta.created_at > failure.at
        }) {
            return None;
        }

        let mut pause = PAUSE * (1 << failure.targets.len().checked_sub(1)?.min(6));
        // Tasks that could not return lose nothing by an early attempt.
        let has_returned = group
            .members
            .iter()
            .flat_map(Member::placed)
            .next()
            .is_some();
        if failure.stops > 0 && has_returned {
            pause = pause.max(PAUSE_AFTER_STOP * 8u32.pow(failure.stops.min(4) - 1));
        }
        Some(failure.at.after(pause))
    }
}
