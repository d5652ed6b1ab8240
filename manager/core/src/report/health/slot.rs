//! Judges a slot in which a task has an error, has ended, or replaces one that has.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::object::{Service, Task};
use shoal_proto::task_state::TaskState;
use shoal_proto::time::Timestamp;

use crate::scheduler::awaited_writer;
use crate::slot::restart::{
    CRASH_WINDOW, has_ended_by_itself, is_gone, is_resting, should_restart,
};
use crate::slot::{began, is_alive, is_in_quick_loop, is_serving, is_up_to_date};
use crate::store::Store;
use crate::volumes::moves::awaits_move;

/// Crashes with at most this time between them form a loop.
const LONGEST_GAP: Duration = Duration::from_secs(5 * 60);
/// A loop is over when the slot has been quiet for as long as the loop has lasted, and this much more.
const QUIET: Duration = Duration::from_secs(30);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum SlotState {
    /// A task runs or starts, and nothing speaks against it.
    Well,
    /// The program has done its work, such as a migration, and is not meant to run now.
    Done,
    /// The task cannot start, or the one before it has failed.
    Hindered,
    /// The restart policy allows no further task.
    GivenUp,
    Looping,
}

/// Returns the state of a slot, and the task that explains it.
pub(crate) fn judge<'a>(
    store: &Store,
    service: &Arc<Service>,
    slot: &'a [Arc<Task>],
    now: Timestamp,
) -> (SlotState, Option<&'a Arc<Task>>) {
    let kept = slot
        .iter()
        .filter(|task| task.desired_state != TaskState::Remove);
    let mut tasks = Vec::from_iter(kept.filter(|task| is_up_to_date(store, task, service)));
    tasks.sort_by_key(|task| (task.meta.created_at, task.restart.attempts, task.id));
    let current = tasks.iter().copied().rfind(|task| is_alive(task));
    let former = tasks.iter().copied().rfind(|task| !is_alive(task));
    let ended = former.filter(|task| has_ended_by_itself(task));
    let is_given_up = current.is_none() && ended.is_some_and(|task| !should_restart(task, now));

    // A server that has exited with 0 is missing nevertheless.
    let has_completed = ended.is_some_and(|task| task.status.state == TaskState::Complete);
    let rests = is_given_up || current.is_some_and(|task| is_resting(task));
    if has_completed && rests && !is_server(service) {
        return (SlotState::Done, ended);
    }

    let crashes = tasks.iter().filter(|task| has_crashed(task));
    let crashes = Vec::from_iter(crashes.map(|task| task.ended_at));
    if is_given_up {
        (SlotState::GivenUp, ended)
    } else if is_loop(&crashes, now) || current.is_some_and(|task| is_in_quick_loop(task, now)) {
        (SlotState::Looping, ended)
    } else if current.is_some_and(|task| is_serving(task)) {
        (SlotState::Well, None)
    } else {
        let failed = ended.filter(|task| !has_completed || has_crashed(task));
        let culprit = current.filter(|task| is_hindered(store, task)).or(failed);
        (
            culprit.map_or(SlotState::Well, |_| SlotState::Hindered),
            culprit,
        )
    }
}

fn is_server(service: &Service) -> bool {
    let spec = &service.spec;
    let checks = spec.task.container.healthcheck.iter();
    let has_check = checks
        .flat_map(|check| check.test.first())
        .any(|word| word != "NONE");
    has_check || service.listens || !spec.routes.is_empty() || !spec.endpoint.ports.is_empty()
}

/// The waits for a moving volume and for a stopping writer have an error, but end by themselves.
fn is_hindered(store: &Store, task: &Task) -> bool {
    let is_lost = |node| is_gone(store.node(node).map(Arc::as_ref));
    !task.status.error.is_empty()
        && !task.node_id.is_some_and(is_lost)
        && !awaits_move(store, task)
        && awaited_writer(store, task).is_none()
}

/// A worker may exit with 0 after some work. A program that puts itself into the background does so at once.
fn has_crashed(task: &Task) -> bool {
    match task.status.state {
        TaskState::Failed => has_ended_by_itself(task),
        TaskState::Complete => task.ended_at.since(began(task)) <= CRASH_WINDOW,
        _ => false,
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
