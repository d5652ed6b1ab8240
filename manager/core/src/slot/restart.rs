//! Restarts: replaces tasks that terminated or lost their node.
//!
//! ## Design notes
//! The rules are the same as in Swarm's restart supervisor, but all state is in the store. Each
//! replacement inherits the number of attempts, the start of the restart window and the number of
//! crashes in a row. The replacement stays in the desired state `READY` until its predecessor has
//! stopped and its delay has passed. A new leader finds all of this in the store and can continue.
//! A task that keeps crashing waits longer each time, up to one minute.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::flaw::Flaw;
use shoal_proto::object::{
    Halt, Node, NodeState, RestartTrack, Service, Task, TaskState, TaskStatus,
};
use shoal_proto::spec::{RestartCondition, RestartPolicy, UpdateOrder};
use shoal_proto::time::Timestamp;

use crate::network::allocator::first_status;
use crate::slot::Freshness;
use crate::slot::crashes::{CRASH_WINDOW, crash_streak};
use crate::slot::direction::{move_order, order};
use crate::store::Store;
use crate::store::change::{NewTask, Source};
use crate::store::draft::Draft;
use crate::store::fate::{Fate, has_ended_by_itself};
use crate::store::plan::{Due, SlotKey};
use crate::volumes::moves::{stands_aside, stays_with_data};
use crate::volumes::writers::awaited_release;

/// Longest restart delay, unless the restart policy itself demands a longer one.
pub(crate) const LONGEST_DELAY: Duration = Duration::from_secs(60);
/// Initial delay for a crashing task whose policy has no delay; it doubles with every crash.
const SHORTEST_CRASH_DELAY: Duration = Duration::from_millis(250);
/// Time that a replacement waits for its predecessor to stop, in addition to the stop grace period.
pub(crate) const STOP_TIMEOUT: Duration = Duration::from_secs(60);
/// Stop grace period of containers whose spec has none.
const DEFAULT_GRACE: Duration = Duration::from_secs(10);

/// Returns whether the node was removed or is unreachable. The cluster then assumes that no task
/// runs on the node.
pub(crate) fn is_gone(node: Option<&Node>) -> bool {
    node.is_none_or(|node| matches!(node.status.state, NodeState::Down | NodeState::Disconnected))
}

/// Returns whether a task is on a node that may still run it.
pub(crate) fn may_run(store: &Store, task: &Task) -> bool {
    task.is_on_node() && !is_gone(store.node_of(task))
}

pub(crate) fn policy(task: &Task) -> RestartPolicy {
    task.spec.restart.clone().unwrap_or_default()
}

/// Returns the number of restarts in the current restart window, and the start of this window.
fn attempts(track: &RestartTrack, policy: &RestartPolicy, now: Timestamp) -> (u64, Timestamp) {
    let expired = !policy.window.is_zero() && now.since(track.window_start) > policy.window;
    if track.window_start == Timestamp::ZERO || expired {
        (0, now)
    } else {
        (track.attempts, track.window_start)
    }
}

/// Returns the time at which the window of `task` is judged. Attempts that were used up at the task's end stay
/// used up.
fn end(task: &Task, now: Timestamp) -> Timestamp {
    match task.ended_at {
        Timestamp::ZERO => now,
        ended => ended,
    }
}

/// Returns whether the restart policy asks for a replacement of a task that terminated or lost its
/// node.
pub(crate) fn should_restart(task: &Task, now: Timestamp) -> bool {
    let policy = policy(task);
    let is_success = task.status.state == TaskState::Complete || task.status.is_halted_cleanly();
    match policy.condition {
        _ if task.status.halt == Some(Halt::Resumed) => return true,
        RestartCondition::None => return false,
        RestartCondition::OnFailure if is_success => return false,
        RestartCondition::OnFailure | RestartCondition::Any => {}
    }

    policy.max_attempts == 0
        || !has_ended_by_itself(task)
        || attempts(&task.restart, &policy, end(task, now)).0 < policy.max_attempts
}

/// Returns the delay before the next start of a task after `crash_streak` crashes in a row.
fn delay(policy: &RestartPolicy, crash_streak: u32) -> Duration {
    if crash_streak < 2 {
        return policy.delay;
    }

    let base = policy.delay.max(SHORTEST_CRASH_DELAY);
    let factor = 1u32 << (crash_streak - 1).min(16);
    base.saturating_mul(factor)
        .min(LONGEST_DELAY.max(policy.delay))
}

/// Returns the restart delay with which a replacement was created.
pub(crate) fn delay_of(replacement: &Task) -> Duration {
    delay(&policy(replacement), replacement.restart.crash_streak)
}

/// Returns whether the restart policy makes the task wait so long that the service works like a scheduled job.
pub(crate) fn is_resting(task: &Task) -> bool {
    task.desired_state == TaskState::Ready
        && !task.not_before.is_zero()
        && delay_of(task) > LONGEST_DELAY
}

/// Returns the restart counters, the delay and the status message of a replacement.
pub(crate) fn follow(task: &Task, lost: bool, now: Timestamp) -> (RestartTrack, Duration, String) {
    let policy = policy(task);
    if lost {
        // A task that was waiting for its restart delay leaves the rest of it to its replacement.
        let is_waiting = task.desired_state == TaskState::Ready;
        let rest = is_waiting.then(|| task.not_before.since(now).min(policy.delay));
        return (
            task.restart.clone(),
            rest.unwrap_or_default(),
            String::new(),
        );
    }

    let (count, window_start) = attempts(&task.restart, &policy, end(task, now));
    let crash_streak = crash_streak(task);
    let delay = delay(&policy, crash_streak);
    // The longer waits of a crash loop do not use up the window. The attempts would never fit into it.
    let window_start = window_start.after(delay.saturating_sub(policy.delay));
    let message = if crash_streak < 2 {
        String::new()
    } else {
        format!(
            "crash loop: failed {crash_streak} times in a row within {} s after the start, \
             waiting {} before the next start",
            CRASH_WINDOW.as_secs(),
            seconds(delay)
        )
    };
    (
        RestartTrack {
            attempts: count + 1,
            window_start,
            crash_streak,
        },
        delay,
        message,
    )
}

/// Formats a duration, for example as `0.5 s` or `20 s`.
fn seconds(duration: Duration) -> String {
    let millis = duration.as_millis();
    if millis.is_multiple_of(1000) {
        format!("{} s", millis / 1000)
    } else {
        format!("{:.1} s", duration.as_secs_f64())
    }
}

/// Returns whether `task` belongs to a move that is not over, because the slot has not run on its new node yet.
pub(crate) fn is_arriving(task: &Task) -> bool {
    task.by_move.is_some()
        && task.running_since.is_zero()
        && task.status.state != TaskState::Complete
}

/// The kind of replacement for a task that terminated or lost its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Replacement {
    /// No replacement, because the slot has another task.
    None,
    /// A replacement, if the restart policy asks for one.
    Restart {
        /// Whether a failure of the new task counts as a failure of the running update.
        by_update: bool,
        source: Source,
    },
    /// A replacement as part of the running update, which had not reached this slot yet.
    Update,
}

/// Stops a runnable task that terminated or lost its node, and creates its replacement.
pub(crate) fn restart(
    draft: &mut Draft<'_>,
    service: &Service,
    task: &Task,
    replacement: Replacement,
) {
    let lost = matches!(Fate::of(task), None | Some(Fate::Interrupted));
    // A drain stops a sound task only until its volumes are in reach again. That is no restart.
    let is_suspended = may_run(&draft.store, task)
        && (stays_with_data(&draft.store, task) || stands_aside(&draft.store, task));
    if !(lost && Flaw::DoubledTasks.is_planted()) {
        draft.set_desired(task, TaskState::Shutdown);
    }
    let (by_update, source, (restart, delay, message)) = match replacement {
        Replacement::Update => (
            true,
            Source::Current,
            (RestartTrack::default(), Duration::ZERO, String::new()),
        ),
        Replacement::Restart { by_update, source }
            if should_restart(task, draft.now) || is_suspended =>
        {
            (by_update, source, follow(task, lost, draft.now))
        }
        Replacement::Restart { .. } | Replacement::None => return,
    };
    let node_id = task.slot().node();
    let not_before = if delay.is_zero() {
        Timestamp::ZERO
    } else {
        draft.now.after(delay)
    };
    let status = TaskStatus {
        timestamp: draft.now,
        message,
        ..TaskStatus::default()
    };
    let id = draft.ids.next_task();
    let mut new = NewTask {
        id,
        service_id: service.id,
        slot: task.slot,
        node_id,
        spec_version: service.spec_version,
        desired_state: TaskState::Ready,
        status,
        networks: Vec::new(),
        not_before,
        restart,
        by_update,
        by_move: task
            .by_move
            .clone()
            .filter(|_| is_arriving(task) && !by_update),
        ..NewTask::default()
    };
    source.mark(&mut new);
    draft.new_task(new);
}

/// Replaces a prepared task by an equal one, which the scheduler places anew.
pub(crate) fn prepare_again(draft: &mut Draft<'_>, service: &Arc<Service>, task: &Task) {
    let mut new = NewTask {
        id: draft.task_id(),
        service_id: service.id,
        slot: task.slot,
        node_id: task.slot().node(),
        spec_version: service.spec_version,
        desired_state: TaskState::Ready,
        status: first_status(draft, service),
        not_before: task.not_before,
        restart: task.restart.clone(),
        by_update: task.by_update,
        by_move: task.by_move.clone(),
        ..NewTask::default()
    };
    Source::like(&draft.store, &mut Freshness::new(service), task).mark(&mut new);
    draft.set_desired(task, TaskState::Shutdown);
    draft.new_task(new);
}

/// Returns the tasks that have to stop before the next task of their slot may start. One that a start-first update
/// has replaced or abandoned may finish its work beside later ones. So may one that scaling has removed, unless it
/// has data.
pub(crate) fn in_the_way<'a>(
    store: &'a Store,
    slot: &'a [Arc<Task>],
) -> impl Iterator<Item = &'a Arc<Task>> {
    let service = slot.first().and_then(|task| store.service(task.service_id));
    let may_overlap = service.is_some_and(|one| move_order(store, one) == UpdateOrder::StartFirst);
    let starts_first = service.is_some_and(|one| order(store, one) == UpdateOrder::StartFirst);
    let ran = slot
        .iter()
        .filter(|task| may_overlap && task.running_since != Timestamp::ZERO);
    let last = ran.map(|task| task.meta.created_at).max();
    // An update has created such a task beside a running one, and has stopped it before it ran.
    let is_abandoned = move |task: &Task| {
        let created = task.meta.created_at;
        let ran_beside = |other: &Arc<Task>| {
            let has_ended = other.status.state.is_terminal() && other.ended_at <= created;
            !other.running_since.is_zero() && other.running_since <= created && !has_ended
        };
        task.by_update
            && task.desired_state == TaskState::Shutdown
            && task.running_since.is_zero()
            && slot.iter().any(ran_beside)
    };
    slot.iter().filter(move |task| {
        !task.is_runnable()
            && may_run(store, task)
            && !(starts_first && is_abandoned(task))
            && last.is_none_or(|last| last <= task.meta.created_at)
            && (task.desired_state != TaskState::Remove
                || task.spec.container.writes_data()
                || !task.status.found.is_empty())
    })
}

/// Returns the time that the container of a task gets for its stop.
pub(crate) fn grace(task: &Task) -> Duration {
    task.spec
        .container
        .stop_grace_period
        .unwrap_or(DEFAULT_GRACE)
}

/// Starts the prepared ones among these tasks of a slot when their delay has passed and their predecessors have
/// stopped.
pub(crate) fn hand_over(draft: &mut Draft<'_>, slot: &[Arc<Task>], tasks: &[&Arc<Task>]) {
    let blockers: Vec<Duration> = in_the_way(&draft.store, slot)
        .map(|task| grace(task).saturating_add(task.stop_delay()))
        .collect();
    for task in tasks
        .iter()
        .filter(|task| task.desired_state == TaskState::Ready && !task.status.state.is_terminal())
    {
        // After a long wait for a node, the limit below would be over at once. The placement renews it.
        if task.by_update && !task.is_placed() && !blockers.is_empty()
            || awaited_release(&draft.store, task).is_some()
        {
            continue;
        }
        let stopped_by = match blockers.iter().max() {
            // An agent that never reports the end of a task must not block the slot forever.
            // A prepared task does not change any more, so its predecessor was told to stop after this
            // time.
            Some(grace) => {
                let limit = grace.saturating_add(STOP_TIMEOUT);
                // While the managers were away, no node could get the order or report the stop.
                let rest = limit.saturating_sub(draft.contact.unwrap_or(limit));
                task.meta.updated_at.after(limit).max(draft.now.after(rest))
            }
            None => Timestamp::ZERO,
        };
        let start = task.not_before.max(stopped_by);
        if start <= draft.now {
            draft.set_desired(task, TaskState::Running);
        } else {
            draft.wake(Due::Slot(SlotKey::of(task)), start);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use shoal_proto::spec::TaskSpec;

    fn ended(
        state: TaskState,
        policy: RestartPolicy,
        ran_s: Option<i64>,
        track: RestartTrack,
    ) -> Task {
        Task {
            spec: Arc::new(TaskSpec {
                restart: Some(policy),
                ..TaskSpec::default()
            }),
            status: TaskStatus {
                state,
                ..TaskStatus::default()
            },
            running_since: ran_s.map_or(Timestamp::ZERO, |_| Timestamp::from_seconds(100)),
            ended_at: Timestamp::from_seconds(100 + ran_s.unwrap_or(0)),
            restart: track,
            ..Task::default()
        }
    }

    fn with(condition: RestartCondition) -> RestartPolicy {
        RestartPolicy {
            condition,
            ..RestartPolicy::default()
        }
    }

    #[test]
    fn conditions_decide() {
        use RestartCondition::{Any, None, OnFailure};
        let now = Timestamp::from_seconds(200);
        let cases = [
            (None, TaskState::Failed, false),
            (None, TaskState::Complete, false),
            (None, TaskState::Running, false),
            (OnFailure, TaskState::Complete, false),
            (OnFailure, TaskState::Failed, true),
            (OnFailure, TaskState::Rejected, true),
            (OnFailure, TaskState::Running, true),
            (Any, TaskState::Complete, true),
            (Any, TaskState::Orphaned, true),
        ];
        for (condition, state, expected) in cases {
            let task = ended(state, with(condition), Some(60), RestartTrack::default());
            assert_eq!(
                should_restart(&task, now),
                expected,
                "{condition:?} {state}"
            );
        }
    }

    #[test]
    fn attempts_end_and_begin_again_with_a_new_window() {
        let policy = RestartPolicy {
            max_attempts: 2,
            window: Duration::from_secs(50),
            ..RestartPolicy::default()
        };
        let track = RestartTrack {
            attempts: 2,
            window_start: Timestamp::from_seconds(100),
            crash_streak: 0,
        };
        let within = ended(TaskState::Failed, policy.clone(), Some(50), track.clone());
        assert!(!should_restart(&within, Timestamp::from_seconds(1000)));
        let task = ended(TaskState::Failed, policy, Some(51), track.clone());
        assert!(should_restart(&task, Timestamp::from_seconds(151)));
        let (next, _, _) = follow(&task, false, Timestamp::from_seconds(151));
        assert_eq!(
            (next.attempts, next.window_start),
            (1, Timestamp::from_seconds(151))
        );

        let for_ever = RestartPolicy {
            max_attempts: 2,
            ..RestartPolicy::default()
        };
        let task = ended(TaskState::Failed, for_ever, Some(60), track);
        assert!(!should_restart(&task, Timestamp::from_seconds(1_000_000)));
        let lost = Task {
            status: TaskStatus {
                state: TaskState::Running,
                ..TaskStatus::default()
            },
            ..task
        };
        assert!(
            should_restart(&lost, Timestamp::from_seconds(150)),
            "losing the node is not its fault"
        );
    }

    #[test]
    fn a_crash_loop_waits_longer_each_time_and_says_so() {
        let mut track = RestartTrack::default();
        let mut delays = Vec::new();
        for _ in 0..8 {
            let task = ended(TaskState::Failed, RestartPolicy::default(), Some(3), track);
            let (next, delay, message) = follow(&task, false, Timestamp::from_seconds(200));
            delays.push(delay.as_secs());
            assert_eq!(
                message.starts_with("crash loop"),
                next.crash_streak >= 2,
                "{message}"
            );
            track = next;
        }

        assert_eq!(delays, [5, 10, 20, 40, 60, 60, 60, 60]);
        let task = ended(
            TaskState::Rejected,
            RestartPolicy::default(),
            None,
            track.clone(),
        );
        let (_, _, message) = follow(&task, false, Timestamp::from_seconds(200));
        assert_eq!(
            message,
            "crash loop: failed 9 times in a row within 10 s after the start, \
             waiting 60 s before the next start"
        );
        let healthy = ended(
            TaskState::Failed,
            RestartPolicy::default(),
            Some(3_600),
            track,
        );
        let (next, delay, _) = follow(&healthy, false, Timestamp::from_seconds(200));
        assert_eq!(
            (next.crash_streak, delay.as_secs()),
            (0, 5),
            "a long life forgives"
        );
    }

    #[test]
    fn delays_have_a_floor_for_crashes_and_never_shrink() {
        let none = RestartPolicy {
            delay: Duration::ZERO,
            ..RestartPolicy::default()
        };
        assert_eq!(delay(&none, 1), Duration::ZERO);
        assert_eq!(delay(&none, 2), Duration::from_millis(500));
        assert_eq!(delay(&none, u32::MAX), LONGEST_DELAY);
        let long = RestartPolicy {
            delay: Duration::from_secs(300),
            ..RestartPolicy::default()
        };
        assert_eq!(delay(&long, 40), Duration::from_secs(300));
        assert_eq!(seconds(Duration::from_millis(500)), "0.5 s");
    }
}
