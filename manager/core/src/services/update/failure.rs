//! Decides whether a task counts as a failure of the running update.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::id::TaskId;
use shoal_proto::object::cause::Cause;
use shoal_proto::object::{Service, Task, TaskState};
use shoal_proto::spec::{RestartCondition, TaskSpec, UpdateConfig};
use shoal_proto::time::Timestamp;

use super::{config, is_of_update, is_running};
use crate::slot::crashes::has_failed_in_place;
use crate::slot::finished;
use crate::slot::restart::should_restart;
use crate::store::fate::began;

/// A task of an update fails if no node begins to prepare it within this time.
const PROGRESS_DEADLINE: Duration = Duration::from_secs(600);
/// A task that a node prepares has to start within this time. The pull of a large image takes long.
const PULL_DEADLINE: Duration = Duration::from_secs(3600);
/// Time that a stop takes beyond its grace period: the clients leave first, and the report follows.
const STOP_OVERHEAD: Duration = Duration::from_secs(3);
/// Longest time that is assumed for the stop of a container that has not used up its grace period.
const USUAL_STOP: Duration = Duration::from_secs(10);
/// Exit code of a container that was killed at the end of its grace period.
const KILLED: i32 = 137;

/// Returns how long a new task has to run. The update waits for the delay too, so a task that never lasts so
/// long has to count as a failure.
pub(super) fn probation(config: &UpdateConfig) -> Duration {
    config.monitor.max(config.delay)
}

/// Returns the time after which a task that is not starting yet counts as failed.
pub(crate) fn deadline(task: &Task) -> Timestamp {
    // The creation time is in the future if the clock was ahead. The last change then comes first.
    task.meta
        .created_at
        .min(task.meta.updated_at)
        .max(task.not_before)
        .after(if task.status.state < TaskState::Preparing {
            PROGRESS_DEADLINE
        } else {
            PULL_DEADLINE
        })
}

/// Returns how long before its end a task may have become unhealthy.
fn longest_stop(task: &Task) -> Duration {
    if task.status.cause() != Some(Cause::Unhealthy) {
        return Duration::ZERO;
    }
    let since = task.status.cause_since;
    if !since.is_zero() && since < task.ended_at {
        return task.ended_at.since(since);
    }

    // The managers learned of the cause only with the end, or their level does not store the moment.
    let grace = crate::slot::restart::grace(task);
    let stop = if task.status.exit_code() == Some(KILLED) {
        grace
    } else {
        grace.min(USUAL_STOP)
    };
    stop.saturating_add(STOP_OVERHEAD)
}

/// Returns the running task of a slot that the running update stops, or has stopped. Such a task shows that the
/// service is meant to keep running. A task that had just started again after a crash does not.
fn displaced<'a>(service: &Service, slot: &'a [Arc<Task>]) -> Option<&'a Arc<Task>> {
    let began = service.update_status.as_ref()?.started_at;
    slot.iter().find(|task| {
        let was_running = match task.status.state {
            TaskState::Running => true,
            TaskState::Shutdown => task.running_since != Timestamp::ZERO && task.ended_at >= began,
            _ => false,
        };
        let was_steady = task.restart.crash_streak == 0
            || began.since(task.running_since) > probation(&config(service));
        task.spec_version != service.spec_version && was_running && (was_steady || task.is_alive())
    })
}

/// Returns the ended tasks of a slot that updates still need, whatever the limit of the history is.
pub(crate) fn evidence(service: &Service, slot: &[Arc<Task>], now: Timestamp) -> Vec<TaskId> {
    let is_current = |task: &Task| task.spec_version == service.spec_version;
    let ended = slot.iter().filter(|task| task.status.state.is_terminal());
    let age = |task: &&Arc<Task>| (task.ended_at, task.meta.created_at, task.id);
    let mut needed = Vec::new();
    if is_running(service) {
        let failed = ended.filter(|task| counts_as_failed(service, slot, task, now));
        needed.extend(failed.max_by_key(age));
        needed.extend(first_new(service, slot).filter(|_| !config(service).delay.is_zero()));
        needed.extend(displaced(service, slot).filter(|_| may_exit(&service.spec.task)));
    } else if slot
        .iter()
        .any(|task| task.is_runnable() && !is_current(task))
    {
        // Without the task that failed to replace it, the old task would start the same update again.
        needed.extend(ended.filter(|task| is_current(task)).max_by_key(age));
    }
    needed.iter().map(|task| task.id).collect()
}

/// Returns whether the restart policy lets a task end with success.
fn may_exit(spec: &TaskSpec) -> bool {
    let policy = spec.restart.as_ref();
    policy.is_some_and(|policy| policy.condition != RestartCondition::Any)
}

/// Returns whether `task` of `slot` counts as a failure of the running update.
pub(super) fn counts_as_failed(
    service: &Service,
    slot: &[Arc<Task>],
    task: &Task,
    now: Timestamp,
) -> bool {
    if !is_of_update(service, task) {
        return false;
    }

    let monitor = probation(&config(service));
    let stop = longest_stop(task);
    let early = task.running_since == Timestamp::ZERO
        || task.ended_at.since(task.running_since) <= monitor.saturating_add(stop);
    match task.status.state {
        _ if has_failed_in_place(task, monitor.saturating_add(stop)) => true,
        // Without a restart, nobody learns whether the new version works.
        _ if task.status.is_interrupted => early && !should_restart(task, now),
        TaskState::Failed | TaskState::Rejected => early,
        TaskState::Running if task.status.cause() == Some(Cause::Unhealthy) => {
            task.meta.updated_at.since(task.running_since) <= monitor
        }
        TaskState::Complete => {
            early && (!may_exit(&task.spec) || displaced(service, slot).is_some())
        }
        // The task has lost its node before it ran, and the restart policy gives the slot no other one.
        _ if task.running_since.is_zero()
            && finished(slot, now).is_some_and(|last| last.id == task.id) =>
        {
            true
        }
        state => task.is_runnable() && state < TaskState::Starting && now >= deadline(task),
    }
}

/// Returns the task from which the update delay of a slot counts, so that restarts do not prolong it.
pub(super) fn first_new<'a>(service: &Service, slot: &'a [Arc<Task>]) -> Option<&'a Arc<Task>> {
    let new = slot
        .iter()
        .filter(|task| is_of_update(service, task) && !began(task).is_zero());
    new.min_by_key(|task| began(task))
}
