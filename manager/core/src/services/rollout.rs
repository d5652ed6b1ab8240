//! Decides which slots of a service an update, a drain or a rebalancing may change next.
//!
//! ## Design notes
//! All three draw on one [`Budget`], so that together they take no more slots away than the service's parallelism.
//! A drain comes first, because it has a deadline. A rebalancing comes last, because an update spreads the tasks
//! anyway. If the update may replace a task on a drained node, the task is replaced only once.
//!
//! The budget follows from the phase of each slot (`update/phase.rs`). A moved task keeps its spec.

mod budget;
mod moves;
pub(crate) mod rebalance;
mod turns;

use std::sync::Arc;

use shoal_proto::id::ServiceId;
use shoal_proto::object::rollout::MoveReason;
use shoal_proto::object::{Service, TaskState};

use crate::services::update::{self, SlotState};
use crate::slot::Slots;
use crate::slot::direction::order;
use crate::slot::drain;
use crate::store::Store;
use crate::store::draft::Draft;
use crate::store::plan::Due;
use budget::Budget;
pub(crate) use turns::Turns;

/// Takes the next steps of the service's update, drains and rebalancing.
pub(crate) fn advance(draft: &mut Draft<'_>, id: ServiceId, slots: &Slots) {
    let found = draft.store.service(id);
    let Some(mut service) = found.filter(|one| has_work(&draft.store, one)).cloned() else {
        return;
    };
    let states = update::survey(draft, &service, slots);
    if update::has_new_failures(&service, &states) {
        return;
    }
    if update::is_running(&service) {
        service = update::conclude(draft, &service, &states);
    }

    let mut budget = Budget::of(&draft.store, &service, &states, draft.now);
    let timers = states.iter().filter_map(SlotState::changes_at);
    if let Some(next) = timers.chain(budget.changes_at).min() {
        draft.wake(Due::Service(id), next);
    }

    replace_tasks(draft, &service, &states, &mut budget);
    if service.is_rebalancing() && !update::is_advancing(&service) {
        rebalance::advance(draft, &service, &states, &budget);
    }
}

fn has_work(store: &Store, service: &Service) -> bool {
    let mut nodes = store.placement_of(service.id);
    update::is_running(service)
        || service.is_rebalancing()
        || !service.spec.mode.is_global()
            && nodes.any(|(node, count)| count.active > 0 && drain::of_node(store, node).is_some())
}

/// Spends the budget on the update and on drains.
fn replace_tasks(
    draft: &mut Draft<'_>,
    service: &Arc<Service>,
    states: &[SlotState<'_>],
    budget: &mut Budget,
) {
    let order = order(&draft.store, service);
    let (urgent, others): (Vec<_>, Vec<_>) = update::queue(draft, service, states)
        .into_iter()
        .partition(|state| {
            !state.slot.is_serving() || drain::leaving(&draft.store, state.slot.tasks).is_some()
        });

    for state in urgent {
        if budget.grant_update(state.slot.key) {
            update::replace(draft, service, state.slot.key, order);
        }
    }
    for state in states {
        if let Some(task) = drain::leaving(&draft.store, state.slot.tasks)
            && budget.grant_move(state.slot.key)
        {
            moves::begin(draft, service, task, MoveReason::Drain);
        }
    }
    for state in others {
        if budget.grant_update(state.slot.key) {
            update::replace(draft, service, state.slot.key, order);
        }
    }

    // A stalled move could go on at any moment. It begins again when the budget has room.
    for state in states
        .iter()
        .filter(|state| budget.is_displaced(state.slot.key))
    {
        if let Some(new) = state.slot.moving() {
            draft.set_desired(new, TaskState::Shutdown);
        }
    }
}
