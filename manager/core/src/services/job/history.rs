//! Deletes the old tasks of a job.

use std::sync::Arc;

use shoal_proto::flaw::Flaw;
use shoal_proto::object::{Service, Slot, Task, TaskState};

use super::attempts::decisive;
use crate::slot::Slots;
use crate::slot::reaper::{delete, history_limit, is_over};
use crate::store::draft::Draft;

/// Keeps each slot within the cluster's history limit, which counts the tasks of all runs together.
pub(super) fn trim(draft: &mut Draft<'_>, service: &Service) {
    let is_new_leader = draft.tenure.is_some_and(|tenure| tenure.as_secs() == 0);
    let forgets = Flaw::ForgottenCompletions.is_planted() && is_new_leader;

    let slots = Slots::of(draft, service.id);
    for (key, slot) in slots.iter() {
        let exists = match key.slot {
            Slot::OnNode(node) => draft.store.node(node).is_some(),
            Slot::Numbered(number) => service
                .job
                .run()
                .is_some_and(|run| number <= run.completions),
        };
        let (kept, useless): (Vec<_>, Vec<_>) = slot
            .iter()
            .cloned()
            .partition(|task| exists && !forgets && task.desired_state != TaskState::Remove);
        for task in useless.iter().filter(|task| is_over(task)) {
            delete(draft, task);
        }
        shorten(draft, service, kept);
    }
}

fn shorten(draft: &mut Draft<'_>, service: &Service, mut slot: Vec<Arc<Task>>) {
    let surplus = (slot.len() as u64).saturating_sub(history_limit(&draft.store));
    let evidence = decisive(&draft.store, service, &slot).map(|(_, task)| task.id);
    slot.retain(|task| is_over(task) && Some(task.id) != evidence);
    slot.sort_unstable_by_key(|task| (task.spec_version, task.meta.version, task.id));
    for (_, task) in (0..surplus).zip(&slot) {
        delete(draft, task);
    }
}
