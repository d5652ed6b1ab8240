//! Judges the current spec of a service by the way its tasks run.

use std::sync::Arc;

use shoal_proto::object::{Service, Task};
use shoal_proto::time::Timestamp;

use super::{Freshness, Slots, is_runnable, is_serving, newest};
use crate::slot::direction::canaries;
use crate::slot::restart::{CRASH_WINDOW, crash_streak};
use crate::store::Store;

/// Number of crashes in a row from which a slot is in a crash loop.
const LOOP: u32 = 2;

/// Returns whether all slots have run the current spec for longer than its monitoring period, and need no promotion.
/// An update that failed only once may have stayed paused for months in this state.
pub(crate) fn has_taken_over(store: &Store, service: &Arc<Service>, now: Timestamp) -> bool {
    let monitor = service.spec.update.clone().unwrap_or_default().monitor;
    let mut freshness = Freshness::new(service);
    let tasks = store.tasks_of_service(service.id);
    let mut runnable = tasks.filter(|task| is_runnable(task)).peekable();
    canaries(service).is_none()
        && runnable.peek().is_some()
        && runnable.all(|task| {
            is_steady(task, now)
                && now.since(task.running_since) > monitor
                && !freshness.is_dirty(store, task)
        })
}

/// Returns whether the current spec keeps crashing in some slot, and runs steadily in none.
pub(crate) fn is_crash_looping(store: &Store, service: &Arc<Service>, now: Timestamp) -> bool {
    let mut freshness = Freshness::new(service);
    let mut is_current = |task: &Arc<Task>| !freshness.is_dirty(store, task);
    let mut tasks = store.tasks_of_service(service.id);
    if service.spec.mode.is_job() || tasks.any(|task| is_steady(task, now) && is_current(task)) {
        return false;
    }

    let slots = Slots::read(store, service.id);
    let mut last_tasks = slots.iter().filter_map(|(_, slot)| newest(slot));
    last_tasks.any(|task| crashes(task) >= LOOP && is_current(task))
}

/// Returns whether the tasks before this one have crashed soon after their starts, and it has not outlived them yet.
pub(crate) fn is_in_quick_loop(task: &Task, now: Timestamp) -> bool {
    crashes(task) >= LOOP && !is_steady(task, now)
}

fn is_steady(task: &Task, now: Timestamp) -> bool {
    is_serving(task) && now.since(task.running_since) > CRASH_WINDOW
}

/// Returns the number of crashes in a row up to a task that is not steady.
fn crashes(task: &Task) -> u32 {
    if is_runnable(task) && !task.status.state.is_terminal() {
        return task.restart.crash_streak;
    }
    crash_streak(task)
}
