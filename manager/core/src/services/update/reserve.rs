//! Keeps the last old task of a start-first update until a new one has outlived the monitoring period.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::id::TaskId;
use shoal_proto::object::Service;
use shoal_proto::spec::UpdateOrder;
use shoal_proto::time::Timestamp;

use super::config;
use super::losses::watched_since;
use crate::slot::SlotView;
use crate::slot::direction::order;
use crate::slot::drain::is_lost;
use crate::slot::{Freshness, Slots};
use crate::store::Store;
use crate::store::shares_volume;

/// Returns the old task that stays although its successor runs, and for how long.
pub(crate) fn reserve(
    store: &Store,
    service: &Arc<Service>,
    now: Timestamp,
    contact: Option<Duration>,
) -> Option<(TaskId, Timestamp)> {
    if order(store, service) != UpdateOrder::StartFirst {
        return None;
    }

    let monitor = config(service).monitor;
    let slots = Slots::read(store, service.id);
    let mut freshness = Freshness::new(service);
    let mut candidates = Vec::new();
    let mut ends = Vec::new();
    for slot in slots.iter() {
        let [mut old, mut new] = SlotView::of(store, &mut freshness, slot, now).living();
        old.retain(|task| task.is_serving() && !is_lost(store, task, now));
        new.retain(|task| task.is_serving() && !is_lost(store, task, now));
        if !old.is_empty() && new.is_empty() {
            return None;
        }
        // A task on a silent node proves nothing for now.
        let starts = new
            .iter()
            .map(|task| watched_since(store, task, now, contact).unwrap_or(now));
        ends.extend(starts.map(|start| start.after(monitor)));
        old.retain(|old| !new.iter().any(|new| shares_volume(old, new)));
        candidates.extend(old);
    }

    let until = ends.into_iter().min().filter(|end| *end > now)?;
    let kept = candidates.iter().min_by_key(|task| task.spec_version)?;
    Some((kept.id, until))
}
