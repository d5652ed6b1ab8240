//! Takes a slot to another node.
//!
//! ## Design notes
//! The new task gets the spec of the old one. Otherwise a drain would carry out an update that is paused, or that waits
//! after its canaries. `orchestrator/step.rs` decides when the old task stops.

use std::sync::Arc;

use shoal_proto::object::rollout::{Move, MoveReason};
use shoal_proto::object::{Service, Task, TaskState};
use shoal_proto::spec::UpdateOrder;
use shoal_proto::time::Timestamp;

use crate::services::update;
use crate::slot::SlotView;
use crate::slot::crashes::crash_streak;
use crate::slot::direction::move_order;
use crate::slot::restart::is_arriving;
use crate::slot::wait::is_unplaced;
use crate::slot::{Freshness, Origin, Source, fill, tasks_in};
use crate::store::Store;
use crate::store::draft::Draft;
use crate::store::plan::SlotKey;
use crate::volumes::moves::awaits_move;

/// Returns the time from which the move of a slot counts as stalled; `None` if the slot is not moving.
pub(super) fn stalls_at(store: &Store, slot: &SlotView<'_>) -> Option<Timestamp> {
    let arriving = || slot.runnable().find(|task| is_arriving(task));
    let new = slot.moving().or_else(arriving)?;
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
        separates: reason != MoveReason::Drain && service.is_separating(),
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
    let desired = match move_order(&draft.store, service) {
        UpdateOrder::StopFirst if !purpose.separates => TaskState::Ready,
        UpdateOrder::StopFirst | UpdateOrder::StartFirst => TaskState::Running,
    };
    fill(draft, service, key, &slot, desired, origin);
}
