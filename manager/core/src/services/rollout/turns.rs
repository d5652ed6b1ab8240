//! Applies the budget of a service to the stops that moves of volumes need.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::object::{Service, Task};

use super::budget::Budget;
use crate::services::update;
use crate::slot::Slots;
use crate::store::draft::Draft;
use crate::store::plan::SlotKey;
use crate::volumes::moves::stays_with_data;

pub(crate) struct Turns {
    budget: Budget,
    /// Slots whose new task an update watches. A stop would hide its failure.
    on_trial: BTreeSet<SlotKey>,
}

impl Turns {
    pub(crate) fn of(draft: &Draft<'_>, service: &Arc<Service>) -> Self {
        let store = &draft.store;
        let slots = Slots::of(draft, service.id);
        let mut states = update::survey(draft, service, &slots);
        // A slot that serves until its own move gets a turn must not keep that turn from others.
        let waits = |task: &Arc<Task>| {
            task.is_alive() && task.node_id.is_none() && stays_with_data(store, task)
        };
        states.retain(|state| !(state.slot.is_serving() && state.slot.tasks.iter().any(waits)));

        let watched = states.iter().filter(|state| {
            update::is_running(service) && state.is_watched() && !state.slot.tasks.iter().any(waits)
        });
        Self {
            on_trial: watched.map(|state| state.slot.key).collect(),
            budget: Budget::of(store, service, &states, draft.now),
        }
    }

    /// Returns whether these slots may stop together. If they are more than the parallelism, no other slot may be away.
    pub(crate) fn allows(&self, slots: &BTreeSet<SlotKey>) -> bool {
        self.on_trial.is_disjoint(slots) && self.budget.has_room_for(slots)
    }
}
