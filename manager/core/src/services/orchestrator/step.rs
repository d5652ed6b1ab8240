//! Decides what happens next in one slot: which tasks stop, which are replaced, and which may start.
//!
//! ## Design notes
//! The old task of a move or an update stops only when its successor can take over. With start-first, that is when the
//! successor runs. With stop-first, or if both need one host port, they take turns: the successor is prepared, the old
//! task stops, and the successor starts. So a change that finds no node or no image stops nothing.
//!
//! The real scheduler decides whether the successor has a node, with both tasks in the slot.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::id::TaskId;
use shoal_proto::object::rollout::MoveReason;
use shoal_proto::object::{Service, Task, TaskState};
use shoal_proto::spec::UpdateOrder;
use shoal_proto::time::Timestamp;

use crate::services::update;
use crate::slot::direction::{
    canaries, has_failed, is_unfinished, move_order, order, withholds_spec,
};
use crate::slot::drain::{self, is_lost};
use crate::slot::restart::{Replacement, is_arriving, should_restart};
use crate::slot::wait::{is_blocked, is_unplaced};
use crate::slot::{Freshness, Purpose, SlotView, Source, holds_host_port};
use crate::store::Store;
use crate::store::fate::has_ended_by_itself;
use crate::store::plan::Due;
use crate::volumes::moves::stays_with_data;

/// Time after which a move gets another task, if its new one has ended before it could take over.
const RETRY: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(super) enum Step<'a> {
    /// Another task has the slot, or a change is given up.
    Stop(Vec<&'a Arc<Task>>),
    /// The successor of a move takes over from this task.
    EndMove(&'a Arc<Task>, MoveReason),
    /// These tasks have terminated, have lost their node, or are superseded.
    Replace(Vec<(&'a Arc<Task>, Replacement)>),
    /// The slot gets a task with its old spec. The blocked task gives way to a prepared one, if it is named.
    Refill(Source, Option<&'a Arc<Task>>),
    /// The old task has written its first data after this one was prepared without it.
    PrepareAgain(&'a Arc<Task>),
    Wait(Due, Timestamp),
}

/// Facts about a whole service. A pass finds each at most once, and only if a slot needs it.
#[derive(Debug, Default)]
pub(super) struct Facts {
    /// See [`update::reserve`].
    pub(super) reserve: OnceCell<Option<(TaskId, Timestamp)>>,
    is_image_proven: OnceCell<bool>,
}

pub(super) struct Rules<'r> {
    pub(super) store: &'r Store,
    /// The store before this pass.
    pub(super) base: &'r Store,
    pub(super) service: &'r Arc<Service>,
    pub(super) facts: &'r Facts,
    pub(super) now: Timestamp,
    /// See `Planner::set_contact`.
    pub(super) contact: Option<Duration>,
}

fn stop<'a>(tasks: impl Iterator<Item = &'a Arc<Task>>) -> Option<Step<'a>> {
    let tasks = Vec::from_iter(tasks);
    (!tasks.is_empty()).then_some(Step::Stop(tasks))
}

/// Returns whether the tasks of the current spec equal those of the proven one.
fn has_proven_spec(service: &Service) -> bool {
    service.proven.as_ref().is_some_and(|proven| {
        proven.spec.task == service.spec.task && proven.spec.endpoint == service.spec.endpoint
    })
}

/// Returns whether a task has terminated, or has lost its node.
pub(super) fn is_out(store: &Store, task: &Task, now: Timestamp) -> bool {
    task.status.state.is_terminal() || is_lost(store, task, now)
}

impl Rules<'_> {
    /// Returns `None` if the slot is at rest.
    pub(super) fn step<'a>(&self, slot: &SlotView<'a>) -> Option<Step<'a>> {
        let current = slot.current?;
        if let Some((new, Purpose::Move(reason))) = slot.successor {
            return self.step_of_move(slot, current, new, reason);
        }

        self.refill(slot, current)
            .or_else(|| self.withdraw(slot, current))
            .or_else(|| self.stop_surplus(slot))
            .or_else(|| self.replace(slot))
            .or_else(|| self.prepare_again(slot))
            .or_else(|| self.take_turns(slot))
            .or_else(|| {
                let held = slot.runnable().filter_map(|task| self.held_until(task));
                Some(Step::Wait(Due::Slot(slot.key), held.min()?))
            })
    }

    /// Returns the tasks that no other runnable task keeps from starting.
    pub(super) fn startable<'a>(&self, slot: &SlotView<'a>) -> Vec<&'a Arc<Task>> {
        if !self.has_turns(slot) {
            slot.runnable().collect()
        } else if slot.is_serving() {
            Vec::new()
        } else {
            // An old task that is being restarted may start.
            Vec::from_iter(slot.old.iter().copied().filter(|_| slot.moving().is_none()))
        }
    }

    /// Returns whether the successor has to wait for the stop of the current task.
    fn has_turns(&self, slot: &SlotView<'_>) -> bool {
        let is_prepared = |task: &Arc<Task>| task.desired_state == TaskState::Ready;
        if let Some(new) = slot.moving() {
            return is_prepared(new)
                && move_order(self.store, self.service) == UpdateOrder::StopFirst;
        }
        if slot.successor.is_none() || self.service.update_status.is_none() {
            return false;
        }

        let [old, new] = slot.living();
        let is_waiting = |task: &Arc<Task>| is_prepared(task) || !task.is_placed();
        if !old.iter().any(|task| task.is_serving()) {
            return !old.is_empty() && new.iter().any(|task| task.by_update && is_waiting(task));
        }

        let needs_port = |new: &Arc<Task>| {
            slot.serving().any(|old| {
                new.node_id.is_none_or(|node| old.node_id == Some(node))
                    && holds_host_port(old, &new.ports)
            })
        };
        let mut living = old.into_iter().chain(new);
        match order(self.store, self.service) {
            UpdateOrder::StopFirst => living.any(is_waiting),
            UpdateOrder::StartFirst => living.any(|task| is_prepared(task) && needs_port(task)),
        }
    }

    /// Stops the old task when the new one can take over, or the new task when the move cannot go on.
    fn step_of_move<'a>(
        &self,
        slot: &SlotView<'a>,
        old: &'a Arc<Task>,
        new: &'a Arc<Task>,
        reason: MoveReason,
    ) -> Option<Step<'a>> {
        let store = self.store;
        let has_reason = match reason {
            MoveReason::Drain => {
                let drain = old.node_id.and_then(|id| drain::of_node(store, id));
                drain.is_some() && !stays_with_data(store, old)
            }
            MoveReason::Rebalance { .. } => self.service.is_rebalancing() && !is_unplaced(new),
        };
        // After a change of the placement alone, the old task may still be up to date, and the new one is not.
        let is_wanted = has_reason
            && (slot.old.contains(&old) || slot.new.contains(&new))
            && !store.has_missed_data(new);
        let is_old_out = is_out(store, old, self.now);
        let is_new_out = is_out(store, new, self.now);
        let takes_over = match self.has_turns(slot) {
            true => is_wanted && new.status.state == TaskState::Ready,
            false => new.status.can_serve() || is_old_out,
        };

        let retry = new.ended_at.after(RETRY);
        if takes_over && !is_new_out {
            Some(Step::EndMove(old, reason))
        } else if !is_wanted || is_old_out || is_new_out && retry <= self.now {
            Some(Step::Stop(vec![new]))
        } else {
            is_new_out.then_some(Step::Wait(Due::Service(self.service.id), retry))
        }
    }

    /// Gives a replica its old spec again if its only task is blocked, and a restore or an eviction has stopped the old
    /// one. A task that lacks addresses needs those of the old one, so it does not count.
    fn refill<'a>(&self, slot: &SlotView<'a>, task: &'a Arc<Task>) -> Option<Step<'a>> {
        let (store, service) = (self.store, self.service);
        if task.status.state != TaskState::Pending
            || task.node_id.is_some()
            || slot.runnable().count() > 1
            || !is_blocked(store, task)
        {
            return None;
        }

        let placed = slot.tasks.iter().filter(|old| old.is_placed());
        placed.max_by_key(|old| old.meta.created_at).filter(|old| {
            old.spec_version < task.spec_version
                && old.desired_state == TaskState::Shutdown
                && !has_ended_by_itself(old)
                && should_restart(old, self.now)
        })?;
        let source = Source::of_empty_slots(store, service, self.now);
        let source = source.for_slot(store, service, slot.tasks);
        // With stop-first, it would start beside the old task as soon as it has a node.
        let stale = Some(task).filter(|task| {
            order(store, service) == UpdateOrder::StopFirst
                && task.desired_state == TaskState::Running
        });
        (source != Source::Current).then_some(Step::Refill(source, stale))
    }

    /// Stops the new tasks of a failed update in a slot that it has not reached.
    fn withdraw<'a>(&self, slot: &SlotView<'a>, current: &Task) -> Option<Step<'a>> {
        let is_spared =
            !slot.old.is_empty() && has_failed(self.service) && withholds_spec(self.service);
        stop(
            slot.runnable()
                .filter(|task| is_spared && task.id != current.id),
        )
    }

    /// Of several up-to-date tasks, the one in the most advanced state stays, and among equal ones the oldest.
    fn stop_surplus<'a>(&self, slot: &SlotView<'a>) -> Option<Step<'a>> {
        let mut new = slot.new.clone();
        new.retain(|task| !is_out(self.store, task, self.now));
        new.sort_by_key(|task| (Reverse(task.status.state), task.meta.created_at, task.id));
        stop(new.into_iter().skip(1))
    }

    /// Returns the old tasks if a new one runs, except the reserve. An old task that is only prepared is of no use beside
    /// any other one.
    fn superseded<'a>(&self, slot: &SlotView<'a>) -> Vec<&'a Arc<Task>> {
        let has_others = slot.runnable().count() > 1 && self.blocked(slot).is_none();
        let is_taken_over = slot.new.iter().any(|task| {
            task.status.state == TaskState::Running
                && !task.status.is_out_of_service
                && !is_out(self.store, task, self.now)
        });
        let reserve = || {
            let select = || update::reserve(self.store, self.service, self.now, self.contact);
            self.facts.reserve.get_or_init(select).map(|(id, _)| id)
        };
        Vec::from_iter(slot.old.iter().copied().filter(|task| {
            has_others && task.desired_state == TaskState::Ready
                || is_taken_over && reserve() != Some(task.id)
        }))
    }

    /// Returns the successor that must not keep the current task from its restarts.
    fn blocked<'a>(&self, slot: &SlotView<'a>) -> Option<&'a Arc<Task>> {
        let (task, purpose) = slot.successor?;
        (purpose == Purpose::BlockedUpdate).then_some(task)
    }

    /// A task that has failed while it was being prepared is replaced only after its restart delay. Otherwise a missing
    /// image would be requested again and again without a pause.
    fn held_until(&self, task: &Task) -> Option<Timestamp> {
        let is_held = task.desired_state == TaskState::Ready && task.status.state.is_terminal();
        (is_held && task.not_before > self.now).then_some(task.not_before)
    }

    /// Ends the tasks that are out or superseded. The slot gets at most one new task, and none if another one remains.
    fn replace<'a>(&self, slot: &SlotView<'a>) -> Option<Step<'a>> {
        let is_out = |task: &Arc<Task>| is_out(self.store, task, self.now);
        let is_blocked = self.blocked(slot).is_some();
        let new = if is_blocked { &[] } else { &slot.new[..] };
        let superseded = self.superseded(slot);
        let is_due = |task: &&Arc<Task>| {
            superseded.contains(task) || is_out(task) && self.held_until(task).is_none()
        };

        let mut steps: Vec<(_, Replacement)> = Vec::new();
        for task in slot.runnable().filter(is_due) {
            let is_old = slot.old.contains(&task);
            let serving = slot.old.iter().filter(|other| is_old && other.is_serving());
            let is_covered = superseded.contains(&task)
                || new.iter().chain(serving).any(|other| !is_out(other))
                || steps.iter().any(|(_, done)| *done != Replacement::None);
            let replacement = match is_covered {
                true => Replacement::None,
                false => self.replacement(slot, task, new.is_empty(), is_blocked && is_old),
            };
            steps.push((task, replacement));
        }

        (!steps.is_empty()).then_some(Step::Replace(steps))
    }

    fn replacement(
        &self,
        slot: &SlotView<'_>,
        task: &Arc<Task>,
        lacks_new_task: bool,
        has_blocked_successor: bool,
    ) -> Replacement {
        let (store, service) = (self.store, self.service);
        let is_running = update::is_running(service);
        let source = if has_blocked_successor || lacks_new_task && withholds_spec(service) {
            Source::of_restart(store, service, task)
        } else if lacks_new_task && is_arriving(task) && !is_running {
            Source::like(store, &mut Freshness::new(service), task)
        } else {
            Source::Current
        };

        // A canary stays on trial after a move. So does a failed slot, in case its update is resumed.
        let is_canary = canaries(service).is_some() && !is_arriving(task);
        let is_on_trial =
            task.spec_version == service.spec_version && (task.by_update || is_canary);
        let by_update = match source {
            Source::Current if has_blocked_successor => return Replacement::None,
            // The blocked successor of a rollback has the proven spec already.
            Source::Proven if has_blocked_successor && has_proven_spec(service) => {
                return Replacement::None;
            }
            Source::Current if is_running && slot.old.contains(&task) => {
                return Replacement::Update;
            }
            Source::Current => is_unfinished(service) && (is_on_trial || !slot.old.is_empty()),
            _ => false,
        };
        Replacement::Restart { by_update, source }
    }

    fn prepare_again<'a>(&self, slot: &SlotView<'a>) -> Option<Step<'a>> {
        let mut prepared = slot
            .runnable()
            .filter(|task| task.desired_state == TaskState::Ready);
        let task = prepared.find(|task| self.store.has_missed_data(task))?;
        Some(Step::PrepareAgain(task))
    }

    /// Stops the old tasks of an update when a new one can start after them.
    fn take_turns<'a>(&self, slot: &SlotView<'a>) -> Option<Step<'a>> {
        if !self.has_turns(slot) {
            return None;
        }

        let store = self.store;
        let [old, new] = slot.living();
        let stops_first = order(self.store, self.service) == UpdateOrder::StopFirst;
        // After a change of the order from start-first, only a prepared task can take over the room of the old one.
        let is_stale = |task: &&Arc<Task>| {
            stops_first && task.desired_state == TaskState::Running && !task.is_placed()
        };
        if let Some(step) = stop(new.iter().copied().filter(is_stale)) {
            return Some(step);
        }

        // A restart delay keeps the new task from starting.
        let start = new.iter().map(|task| task.not_before).max()?;
        if start > self.now {
            return Some(Step::Wait(Due::Slot(slot.key), start));
        }

        // A first attempt with an image that has worked will be prepared, too. Its old task stops in the plan that
        // places it, which saves a round trip to the node. Data may hold a preparation up.
        let needs_no_proof = |task: &Task| {
            let is_proven = || update::is_image_proven(store, self.service);
            task.by_update
                && task.restart.attempts == 0
                && !self.base.task(task.id).is_some_and(|was| was.is_placed())
                && *self.facts.is_image_proven.get_or_init(is_proven)
                && old.iter().all(|old| store.tie_of(old).is_none())
        };
        let serves = old.iter().any(|task| task.is_serving());
        let can_take_over = new.iter().any(|task| match task.is_placed() {
            true if task.status.state >= TaskState::Ready || !serves => true,
            true => stops_first && needs_no_proof(task),
            false => stops_first && update::lacks_only_address(store, task, self.now),
        });
        stop(old.iter().copied().filter(|_| can_take_over))
    }
}
