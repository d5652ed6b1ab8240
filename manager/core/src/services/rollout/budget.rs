//! The number of slots of a service that may change at the same time.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::object::{Service, Task, TaskState};
use shoal_proto::spec::UpdateOrder;
use shoal_proto::time::Timestamp;

use super::moves;
use crate::services::update::{self, SlotState};
use crate::slot::direction::order;
use crate::store::Store;
use crate::store::plan::SlotKey;

#[derive(Debug, Default)]
pub(super) struct Budget {
    limit: usize,
    /// Slots whose new task does not run yet.
    busy: BTreeSet<SlotKey>,
    /// Slots whose move gets no further. They keep other moves from the same fate, but an update may be the cure.
    stalled: BTreeSet<SlotKey>,
    /// Number of slots within the update's delay. Their tasks run, so a drain does not wait for them.
    resting: usize,
    /// Time at which the next move counts as stalled; `None` if no move is under way.
    pub(super) changes_at: Option<Timestamp>,
}

impl Budget {
    pub(super) fn of(
        store: &Store,
        service: &Service,
        states: &[SlotState<'_>],
        now: Timestamp,
    ) -> Self {
        let config = update::config(service);
        let limit = usize::try_from(config.parallelism).ok();
        let mut budget = Self {
            limit: limit.filter(|limit| *limit > 0).unwrap_or(usize::MAX),
            ..Self::default()
        };

        let stops_first = order(store, service) == UpdateOrder::StopFirst;
        let is_advancing = update::is_advancing(service);
        for state in states {
            // A held update counts only where it has stopped a task already, or is about to.
            let is_away = stops_first || !state.slot.is_serving();
            // A node that a global service excludes never gets its new task, and waits for the other nodes.
            let counts = (is_advancing || update::is_running(service) && is_away)
                && state.is_included(store, service);
            match moves::stalls_at(store, &state.slot) {
                Some(at) if at <= now => {
                    budget.stalled.insert(state.slot.key);
                }
                Some(at) => {
                    budget.busy.insert(state.slot.key);
                    budget.changes_at = Some(at.min(budget.changes_at.unwrap_or(at)));
                }
                None if counts && (state.is_changing() || is_overdue(state))
                    || has_reserve(state) =>
                {
                    budget.busy.insert(state.slot.key);
                }
                None => budget.resting += usize::from(state.rests_until.is_some()),
            }
        }
        budget
    }

    /// Returns whether the update may replace the task of an outdated slot, and counts the slot if so. A slot that
    /// is moving counts already.
    pub(super) fn grant_update(&mut self, key: SlotKey) -> bool {
        let others = self.busy.len() - usize::from(self.busy.contains(&key));
        let has_room = others + self.resting < self.limit;
        if has_room {
            self.stalled.remove(&key);
            self.busy.insert(key);
        }
        has_room
    }

    /// Returns whether a slot may begin to move, and counts the slot if so.
    pub(super) fn grant_move(&mut self, key: SlotKey) -> bool {
        self.free_for_moves() > 0 && !self.stalled.contains(&key) && self.busy.insert(key)
    }

    pub(super) fn has_room_for(&self, slots: &BTreeSet<SlotKey>) -> bool {
        let others = self
            .busy
            .union(&self.stalled)
            .filter(|key| !slots.contains(key))
            .count();
        others == 0 || others + slots.len() <= self.limit
    }

    pub(super) fn free_for_moves(&self) -> usize {
        self.limit
            .saturating_sub(self.busy.len() + self.stalled.len())
    }

    pub(super) fn is_idle(&self) -> bool {
        self.busy.is_empty()
    }

    /// Returns whether a slot is stalled, and an update has taken its share.
    pub(super) fn is_displaced(&self, key: SlotKey) -> bool {
        self.busy.len() + self.stalled.len() > self.limit && self.stalled.contains(&key)
    }
}

/// Returns whether a replica has failed for lack of a node, and its task is still there. If the update went on,
/// all old tasks would stop together when a node fits.
fn is_overdue(state: &SlotState<'_>) -> bool {
    let is_waiting = |task: &Arc<Task>| task.is_alive() && task.status.state < TaskState::Preparing;
    state.slot.key.slot.node().is_none() && state.culprit().is_some_and(is_waiting)
}

/// Returns whether the old task of a slot runs beside the new one. A move would stop one of them.
fn has_reserve(state: &SlotState<'_>) -> bool {
    matches!(state.phase, update::Phase::Monitored { .. }) && state.slot.serving().count() > 1
}
