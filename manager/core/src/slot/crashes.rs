//! Crashes, and their loops.
//!
//! ## Design notes
//! A *quick* loop is counted by the tasks themselves, so it needs no history. It lengthens the restart delay, and marks
//! a spec as failed. A *slow* loop shows only in the history of a slot. It is reported, and changes no plan.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::object::{Service, Task};
use shoal_proto::time::Timestamp;

use super::{Freshness, Lineage, Slots, newest};
use crate::store::Store;
use crate::store::fate::Fate;

/// A task that fails within this time after its start has crashed quickly.
pub(crate) const CRASH_WINDOW: Duration = Duration::from_secs(10);
/// Number of quick crashes in a row that form a loop.
const LOOP: u32 = 2;
/// Crashes with at most this time between them form a slow loop.
const LONGEST_GAP: Duration = Duration::from_secs(5 * 60);
/// A slow loop is over when the slot has been quiet for as long as the loop has lasted, and this much more.
const QUIET: Duration = Duration::from_secs(30);

/// Returns the number of quick crashes in a row that end with this task. A missing image is no crash: the scheduler
/// decides when it is looked for again.
pub(crate) fn crash_streak(task: &Task) -> u32 {
    match Fate::of(task) {
        _ if task.status.lacks_image() => 0,
        Some(Fate::NeverStarted) => task.restart.crash_streak.saturating_add(1),
        Some(Fate::Crashed(lasted)) if lasted <= CRASH_WINDOW => {
            task.restart.crash_streak.saturating_add(1)
        }
        _ => 0,
    }
}

/// Returns the time at which a task has crashed as users see it. A worker may exit with 0 after some work, but a program
/// that puts itself into the background does so at once.
pub(crate) fn crashed_at(task: &Task) -> Option<Timestamp> {
    match Fate::of(task)? {
        Fate::Crashed(_) => Some(task.ended_at),
        Fate::Exited(lasted) if lasted <= CRASH_WINDOW => Some(task.ended_at),
        _ => None,
    }
}

/// Returns whether a task that an update has created was restarted in place after an early failure. Such a task does not
/// prove its spec.
pub(crate) fn has_failed_in_place(task: &Task, monitor: Duration) -> bool {
    task.by_update && task.status.restarts > 0 && task.status.first_run <= monitor
}

pub(super) fn is_steady(task: &Task, now: Timestamp) -> bool {
    task.is_serving() && now.since(task.running_since) > CRASH_WINDOW
}

/// Returns whether the current spec is in a quick loop in some slot, and runs steadily in none. Crashes while a
/// dependency is down say nothing about the spec.
pub(crate) fn is_crash_looping(store: &Store, service: &Arc<Service>, now: Timestamp) -> bool {
    let mut freshness = Freshness::new(service);
    let mut is_current = |task: &Arc<Task>| !freshness.is_dirty(store, task);
    let mut tasks = store.tasks_of_service(service.id);
    if service.spec.mode.is_job() || tasks.any(|task| is_steady(task, now) && is_current(task)) {
        return false;
    }

    let crashes = |task: &Task| match task.is_alive() {
        true => task.restart.crash_streak,
        false => crash_streak(task),
    };
    let slots = Slots::read(store, service.id);
    let mut last_tasks = slots.iter().filter_map(|(_, slot)| newest(slot));
    last_tasks.any(|task| crashes(task) >= LOOP && is_current(task))
        && store.down_dependency(service).is_none()
}

impl Lineage<'_> {
    /// Returns whether the slot is in a loop of either kind.
    pub(crate) fn is_looping(&self, now: Timestamp) -> bool {
        let is_quick =
            |task: &Arc<Task>| task.restart.crash_streak >= LOOP && !is_steady(task, now);
        let crashes = self.tasks.iter().filter_map(|task| crashed_at(task));
        self.living.is_some_and(is_quick) || is_loop(&Vec::from_iter(crashes), now)
    }
}

/// A program that crashes twice while its database starts has no loop for long. `crashes` are in order.
fn is_loop(crashes: &[Timestamp], now: Timestamp) -> bool {
    let mut series = crashes.chunk_by(|one, next| next.since(*one) <= LONGEST_GAP);
    match series.next_back() {
        Some([first, .., last]) => now.since(*last) < last.since(*first).min(LONGEST_GAP) + QUIET,
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_crash_loop_lasts_longer_the_longer_it_has_gone_on() {
        for (crashes, now, expected) in [
            (&[0][..], 1, false),
            (&[0, 5], 30, true),
            (&[0, 5], 41, false),
            (&[0, 280], 560, true),
            (&[0, 280, 560], 889, true),
            (&[0, 280, 560], 890, false),
            (&[0, 9000, 9005], 9041, false),
            (&[0, 5, 9000], 9001, false),
        ] {
            let times = Vec::from_iter(crashes.iter().copied().map(Timestamp::from_seconds));
            let found = is_loop(&times, Timestamp::from_seconds(now));
            assert_eq!(found, expected, "{crashes:?} at {now}");
        }
    }
}
