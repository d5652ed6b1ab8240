//! Keeps the last old task of a start-first update until a new one has outlived the monitoring period.

use std::sync::Arc;

use shoal_proto::id::TaskId;
use shoal_proto::object::{Service, Task};
use shoal_proto::spec::UpdateOrder;
use shoal_proto::time::Timestamp;

use super::config;
use super::losses::watched_since;
use crate::slot::direction::order;
use crate::slot::drain::is_lost;
use crate::slot::{Freshness, Slots, is_serving};
use crate::store::draft::Draft;
use crate::store::plan::Due;
use crate::store::shares_volume;

/// The old task that stays. A pass selects it only once, and only if some new task is about to take over.
#[derive(Debug, Default)]
pub(crate) struct Reserve {
    is_selected: bool,
    task: Option<TaskId>,
}

impl Reserve {
    /// Returns whether an old task has to stay although its successor runs.
    pub(crate) fn keeps(
        &mut self,
        draft: &mut Draft<'_>,
        service: &Arc<Service>,
        old: &Task,
    ) -> bool {
        if !std::mem::replace(&mut self.is_selected, true)
            && let Some((task, until)) = select(draft, service)
        {
            draft.wake(Due::Service(service.id), until);
            self.task = Some(task);
        }
        self.task == Some(old.id)
    }
}

/// Returns the task that stays, and for how long.
fn select(draft: &Draft<'_>, service: &Arc<Service>) -> Option<(TaskId, Timestamp)> {
    if order(service) != UpdateOrder::StartFirst {
        return None;
    }

    let store = &draft.store;
    let monitor = config(service).monitor;
    let slots = Slots::read(store, service.id);
    let mut freshness = Freshness::new(service);
    let mut candidates = Vec::new();
    let mut ends = Vec::new();
    for (_, slot) in slots.iter() {
        let (mut old, mut new) = freshness.split(store, slot, is_serving);
        old.retain(|task| !is_lost(store, task, draft.now));
        new.retain(|task| !is_lost(store, task, draft.now));
        if !old.is_empty() && new.is_empty() {
            return None;
        }
        // A task on a silent node proves nothing for now.
        let starts = new
            .iter()
            .map(|task| watched_since(store, task, draft.now).unwrap_or(draft.now));
        ends.extend(starts.map(|start| start.after(monitor)));
        old.retain(|old| !new.iter().any(|new| shares_volume(old, new)));
        candidates.extend(old);
    }

    let until = ends.into_iter().min().filter(|end| *end > draft.now)?;
    let kept = candidates.iter().min_by_key(|task| task.spec_version)?;
    Some((kept.id, until))
}
