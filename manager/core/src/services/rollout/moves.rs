//! Takes a slot to another node.
//!
//! ## Design notes
//! The old task runs until the new one is prepared (stop-first) or running (start-first), so a move that finds no
//! node or no image stops nothing. The new task gets the spec of the old one. Otherwise a drain would carry out an
//! update that is paused, or that waits after its canaries.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::object::{Service, Task};
use shoal_proto::rollout::{Move, MoveReason};
use shoal_proto::spec::UpdateOrder;
use shoal_proto::task_state::TaskState;
use shoal_proto::time::Timestamp;

use super::rebalance;
use crate::services::update;
use crate::slot::direction::move_order;
use crate::slot::drain::{self, is_lost};
use crate::slot::restart::{crash_streak, is_arriving};
use crate::slot::{Freshness, Origin, Source, fill, is_runnable, is_unplaced, tasks_in};
use crate::store::Store;
use crate::store::draft::Draft;
use crate::store::plan::{Due, SlotKey};
use crate::volumes::moves::{awaits_move, stays_with_data};

/// Time after which a drain replaces a new task that has ended before it could take over.
const RETRY: Duration = Duration::from_secs(5);

/// The tasks of a move whose old task has not been told to stop.
struct Pair<'a> {
    old: &'a Task,
    new: &'a Task,
    reason: MoveReason,
}

impl<'a> Pair<'a> {
    fn of(slot: &'a [Arc<Task>]) -> Option<Self> {
        let runnable = || slot.iter().filter(|task| is_runnable(task));
        runnable().find_map(|new| {
            let Move { from, reason } = **new.by_move.as_ref()?;
            let old = runnable().find(|task| task.id == from)?;
            Some(Self { old, new, reason })
        })
    }

    /// Returns whether the new task is only prepared until the old one has stopped.
    fn stops_first(&self, service: &Service) -> bool {
        self.new.desired_state == TaskState::Ready && move_order(service) == UpdateOrder::StopFirst
    }
}

/// Returns the time from which the move of a slot counts as stalled; `None` if the slot is not moving.
pub(super) fn stalls_at(store: &Store, slot: &[Arc<Task>]) -> Option<Timestamp> {
    let arriving = || {
        slot.iter()
            .find(|task| is_runnable(task) && is_arriving(task))
    };
    let new: &Task = match Pair::of(slot) {
        Some(pair) => pair.new,
        None => arriving()?,
    };
    let has_failed = new.status.state.is_terminal() || new.restart.attempts > 0;
    if has_failed || is_unplaced(new) && !awaits_move(store, new) {
        return Some(Timestamp::ZERO);
    }
    Some(update::deadline(new))
}

/// Creates the task that will take over from `old`. The attempts of a stopped update in the slot end.
pub(super) fn begin(draft: &mut Draft<'_>, service: &Arc<Service>, old: &Task, reason: MoveReason) {
    let key = SlotKey::of(old);
    for other in tasks_in(&draft.store, key)
        .iter()
        .filter(|task| task.id != old.id)
    {
        draft.set_desired(other, TaskState::Shutdown);
    }

    let slot = tasks_in(&draft.store, key);
    let purpose = Move {
        from: old.id,
        reason,
    };
    // The scheduler avoids a node by the number of crashes in a row.
    let attempts = slot
        .iter()
        .filter(|task| task.by_move.as_deref() == Some(&purpose));
    let origin = Origin::Move {
        purpose,
        source: Source::like(&draft.store, &mut Freshness::new(service), old),
        crash_streak: attempts.map(|task| crash_streak(task)).max().unwrap_or(0),
    };
    let desired = match move_order(service) {
        UpdateOrder::StopFirst => TaskState::Ready,
        UpdateOrder::StartFirst => TaskState::Running,
    };
    fill(draft, service, key, &slot, desired, origin);
}

/// Gives a move up, unless its old task has been told to stop.
pub(super) fn cancel(draft: &mut Draft<'_>, key: SlotKey) {
    if let Some(pair) = Pair::of(&tasks_in(&draft.store, key)) {
        draft.set_desired(pair.new, TaskState::Shutdown);
    }
}

/// Returns whether the new task of a slot must not start yet; `None` unless the slot has both tasks of a move.
pub(crate) fn keeps_old_task(service: &Service, slot: &[Arc<Task>]) -> Option<bool> {
    Pair::of(slot).map(|pair| pair.stops_first(service))
}

/// Stops the old task of a move when the new one can take over, or the new task when the move cannot go on. Returns
/// false if the slot does not have both tasks of a move.
pub(crate) fn tend(draft: &mut Draft<'_>, service: &Arc<Service>, slot: &[Arc<Task>]) -> bool {
    if service.is_rebalancing() {
        rebalance::monitor(draft, slot);
    }
    let Some(pair) = Pair::of(slot) else {
        return false;
    };
    let Pair { old, new, reason } = pair;
    let store = &draft.store;
    let is_over = |task: &Task| task.status.state.is_terminal() || is_lost(store, task, draft.now);
    let is_wanted = match reason {
        MoveReason::Drain => {
            old.node_id
                .and_then(|id| drain::of_node(store, id))
                .is_some()
                && !stays_with_data(store, old)
        }
        MoveReason::Rebalance { .. } => service.is_rebalancing() && !is_unplaced(new),
    };
    // After a change of the placement alone, the old task may still be up to date, and the new one is not.
    let mut freshness = Freshness::new(service);
    let is_wanted =
        is_wanted && (freshness.is_dirty(store, old) || !freshness.is_dirty(store, new));
    let takes_over = if pair.stops_first(service) {
        is_wanted && new.status.state == TaskState::Ready
    } else {
        new.status.can_serve() || is_over(old)
    };
    let retry = new.ended_at.after(RETRY);

    if takes_over && !is_over(new) {
        draft.set_desired(old, TaskState::Shutdown);
        if reason != MoveReason::Drain {
            rebalance::count_move(draft, service.id);
        }
    } else if !is_wanted || is_over(old) || is_over(new) && retry <= draft.now {
        draft.set_desired(new, TaskState::Shutdown);
    } else if is_over(new) {
        draft.wake(Due::Service(service.id), retry);
    }
    true
}
