//! Takes a running move through its phases.

use std::time::Duration;

use shoal_proto::id::NodeId;
use shoal_proto::object::{
    MoveCause, MoveFailure, MovePhase, MoveProgress, Standing, Volume, VolumeMove,
};

use super::begin::{images, new_move};
use super::obstacle::{arrivals, check_source, check_target, is_responsive};
use super::{Mover, with_move};
use crate::slot::restart::{STOP_TIMEOUT, grace, is_gone};
use crate::store::plan::Due;
use crate::volumes::moves::{Group, Member, is_drained};
use crate::volumes::switched;

/// Time into the last pass from which a silent target fails the move. In a large outage, it may not go down for long.
const PATIENCE: Duration = Duration::from_secs(30);
const REMEMBERED_TARGETS: usize = 8;

/// Returns whether all volumes take part in this attempt, and have got so far.
fn has_reached(group: &Group<'_>, moving: &VolumeMove, progress: &MoveProgress) -> bool {
    let counts = |own: &VolumeMove| {
        (own.to, own.attempt) == (moving.to, moving.attempt) && own.progress >= *progress
    };
    group
        .volumes
        .iter()
        .all(|volume| volume.moving.as_ref().is_some_and(counts))
}

impl Mover<'_, '_> {
    pub(super) fn advance(
        &mut self,
        group: &Group<'_>,
        moving: &VolumeMove,
        need: Option<MoveCause>,
    ) {
        let recovery = self
            .store
            .cluster()
            .and_then(|cluster| cluster.recovery.as_ref());
        let cause = need.unwrap_or(moving.cause);
        if recovery.is_some_and(|last| last.version > moving.attempt) {
            self.end_after_recovery(group, moving, cause);
        } else if moving.cause != MoveCause::User && need.is_none() {
            self.write(group, None, None);
        } else if let Err(reason) = self
            .check(group, moving)
            .and_then(|()| self.step(group, moving))
        {
            self.write(
                group,
                None,
                Some(&self.failure(group, moving, cause, reason)),
            );
        }
    }

    /// The lost entries may have ended a move that was finishing, and the target may have newer data.
    fn end_after_recovery(&mut self, group: &Group<'_>, moving: &VolumeMove, cause: MoveCause) {
        let failure = self.failure(
            group,
            moving,
            cause,
            "the cluster was recovered during the move".to_owned(),
        );
        for volume in &group.volumes {
            let standing = if moving.phase == MovePhase::Finishing {
                Standing::InDoubt
            } else {
                volume.standing
            };
            self.draft.put_volume(Volume {
                standing,
                ..with_move(volume, None, Some(&failure))
            });
        }
    }

    fn failure(
        &self,
        group: &Group<'_>,
        moving: &VolumeMove,
        cause: MoveCause,
        reason: String,
    ) -> MoveFailure {
        let last = group.setback();
        let mut targets = last.map(|last| last.targets.clone()).unwrap_or_default();
        targets.push(moving.to);
        targets.drain(..targets.len().saturating_sub(REMEMBERED_TARGETS));

        let has_stopped = moving.phase > MovePhase::Copying
            && group
                .members
                .iter()
                .any(|member| member.leading().is_some());
        let stops = last
            .map_or(0, |last| last.stops)
            .saturating_add(has_stopped.into());
        MoveFailure {
            cause,
            reason,
            at: self.draft.now,
            targets,
            stops,
        }
    }

    /// Fails if the move cannot go on.
    fn check(&mut self, group: &Group<'_>, moving: &VolumeMove) -> Result<(), String> {
        let store = self.store;
        for own in group
            .volumes
            .iter()
            .filter_map(|volume| volume.moving.as_ref())
        {
            if let MoveProgress::Failed(reason) = &own.progress {
                return Err(reason.clone());
            }
        }

        self.check_node(moving.to, "target")?;
        // A verified copy needs its source no more.
        if !has_reached(group, moving, &MoveProgress::Verified) {
            self.check_node(group.node, "source")?;
        }
        check_source(group, is_drained(store, group.node))?;
        if is_responsive(store, moving.to) {
            check_target(store, &mut self.targets, group, moving.to)?;
        } else if moving.phase == MovePhase::Finishing && self.has_lasted(group, moving, PATIENCE) {
            return Err(format!(
                "the target {} does not answer",
                store.node_name(moving.to)
            ));
        }
        Ok(())
    }

    fn check_node(&self, id: NodeId, role: &str) -> Result<(), String> {
        match self.store.node(id) {
            None => Err(format!("the {role} was removed")),
            Some(node) if is_gone(Some(node)) => {
                Err(format!("the {role} {} went down", self.store.node_name(id)))
            }
            Some(_) => Ok(()),
        }
    }

    /// Returns whether the phase has lasted so long, and otherwise sets a timer.
    fn has_lasted(&mut self, group: &Group<'_>, moving: &VolumeMove, limit: Duration) -> bool {
        let end = moving.since.after(limit);
        if end > self.draft.now {
            self.draft.wake(Due::Node(group.node), end);
        }
        end <= self.draft.now
    }

    fn step(&mut self, group: &Group<'_>, moving: &VolumeMove) -> Result<(), String> {
        if moving.phase == MovePhase::Copying {
            self.copy(group, moving);
            self.reserve(group, moving.to);
            return Ok(());
        }
        if !has_reached(group, moving, &MoveProgress::CaughtUp) {
            return Err("a service has mounted a further volume during the move".to_owned());
        }

        self.stop_tasks(group);
        if has_reached(group, moving, &MoveProgress::Verified)
            && is_responsive(self.store, moving.to)
        {
            for volume in &group.volumes {
                self.draft
                    .put_volume(switched(self.store, volume, moving.to));
            }
            return Ok(());
        }

        if moving.phase == MovePhase::Finishing || self.have_ended(group, moving)? {
            self.enter(group, MovePhase::Finishing);
        }
        self.reserve(group, moving.to);
        self.targets
            .reserve(group.node, &arrivals(self.store, group));
        Ok(())
    }

    /// Stops the tasks when the target has caught up. A further volume or image takes another attempt first.
    fn copy(&mut self, group: &Group<'_>, moving: &VolumeMove) {
        let store = self.store;
        if !group.volumes.iter().all(|volume| volume.is_confirmed()) {
            return;
        }

        let is_due = has_reached(group, moving, &MoveProgress::CaughtUp)
            && is_responsive(store, group.node)
            && is_responsive(store, moving.to)
            && self.may_stop(group, moving.to);
        let lacks_image = || {
            images(store, group)
                .iter()
                .any(|image| !moving.images.contains(image))
        };
        if !has_reached(group, moving, &MoveProgress::Begun) || is_due && lacks_image() {
            let again = new_move(store, group, moving.to, moving.cause, self.draft.now);
            self.write(group, Some(&again), group.setback());
        } else if is_due {
            self.enter(group, MovePhase::Stopping);
            self.stop_tasks(group);
        }
    }

    /// Returns whether all tasks have ended. Fails if one is overdue.
    fn have_ended(&mut self, group: &Group<'_>, moving: &VolumeMove) -> Result<bool, String> {
        let placed = group.members.iter().flat_map(Member::placed);
        let limits = placed
            .chain(group.outsiders.iter().copied())
            .map(|task| (grace(task).saturating_add(task.stop_delay()), task));
        let Some((limit, task)) = limits.max_by_key(|(limit, _)| *limit) else {
            return Ok(true);
        };
        if self.has_lasted(group, moving, limit.saturating_add(STOP_TIMEOUT)) {
            return Err(format!("{} has not stopped", self.store.place(task)));
        }
        Ok(false)
    }

    fn enter(&mut self, group: &Group<'_>, phase: MovePhase) {
        for volume in &group.volumes {
            if let Some(own) = volume.moving.as_ref().filter(|own| own.phase < phase) {
                let next = VolumeMove {
                    phase,
                    since: self.draft.now,
                    ..own.clone()
                };
                self.draft
                    .put_volume(with_move(volume, Some(&next), volume.move_failure.as_ref()));
            }
        }
    }
}
