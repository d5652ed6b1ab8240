//! Stops the tasks of a group for the last pass.

use std::collections::BTreeSet;

use shoal_proto::id::NodeId;
use shoal_proto::object::rollout::{Move, MoveReason};
use shoal_proto::object::{Task, TaskState, Usage};

use super::Mover;
use crate::services::rollout::Turns;
use crate::slot::{Freshness, Origin, Source, fill};
use crate::volumes::moves::{Group, Member};

impl Mover<'_, '_> {
    /// Returns whether all services can spare the group's tasks now.
    pub(super) fn may_stop(&mut self, group: &Group<'_>, to: NodeId) -> bool {
        let mut services = group
            .members
            .chunk_by(|a, b| a.key.service == b.key.service);
        // An outsider cannot leave before the volumes if a replacement waits for them on the target.
        let is_held_up = |id| {
            let mut on_target = self.store.tasks_of_service_on(id, to);
            self.store
                .service(id)
                .is_some_and(|service| !service.spec.mode.is_job())
                && on_target
                    .any(|next| next.is_runnable() && next.status.state < TaskState::Running)
        };
        group
            .outsiders
            .iter()
            .all(|task| is_held_up(task.service_id))
            && services.all(|slots| self.can_spare(slots))
    }

    /// A job would lose its work, so it finishes first.
    fn can_spare(&mut self, slots: &[Member<'_>]) -> bool {
        let service = slots[0].service;
        if !slots
            .iter()
            .flat_map(Member::placed)
            .any(|task| task.is_runnable())
        {
            return true;
        }
        if service.spec.mode.is_job() {
            return false;
        }

        let turns = self
            .turns
            .entry(service.id)
            .or_insert_with(|| Turns::of(self.draft, service));
        turns.allows(&BTreeSet::from_iter(slots.iter().map(|member| member.key)))
    }

    /// Gives each slot a successor, whatever its restart policy is. The waiting task of an update serves as one.
    pub(super) fn stop_tasks(&mut self, group: &Group<'_>) {
        for task in group.outsiders.iter().filter(|task| task.is_runnable()) {
            self.draft.set_desired(task, TaskState::Shutdown);
        }
        for member in &group.members {
            let Member { service, key, .. } = *member;
            if let Some(old) = member
                .leading()
                .filter(|task| task.node_id.is_some() && !service.spec.mode.is_job())
            {
                let source = Source::like(self.store, &mut Freshness::new(service), old);
                let origin = match is_newcomer(group, member, old) {
                    true => Origin::EmptySlot(source),
                    false => Origin::Move {
                        purpose: Move {
                            from: old.id,
                            reason: MoveReason::Drain,
                            separates: false,
                        },
                        source,
                        crash_streak: 0,
                    },
                };
                fill(self.draft, service, key, &[], TaskState::Ready, origin);
            }
            for task in member.placed().filter(|task| task.is_runnable()) {
                self.draft.set_desired(task, TaskState::Shutdown);
                self.turns.remove(&service.id);
            }
        }
    }
}

/// Returns whether a replica was only just placed beside the volumes. Nothing ties it to them once its task has stopped,
/// so it must not count among the moving slots of its service.
fn is_newcomer(group: &Group<'_>, member: &Member<'_>, task: &Task) -> bool {
    let spec = &member.service.spec;
    let mut usages = group
        .volumes
        .iter()
        .filter_map(|volume| volume.usage(&spec.name, task.slot));
    !spec.is_single() && task.by_move.is_none() && usages.all(|usage| usage == Usage::Arriving)
}
