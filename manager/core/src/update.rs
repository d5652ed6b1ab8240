//! Rolling updates and rollbacks.
//!
//! ## Design notes
//! No updater runs in the background. Each pass derives the progress of an update from the tasks
//! (slots with the old spec, new tasks that are starting, failed tasks) and takes the next step.
//! The start time and the number of slots to change cannot be derived, so they are stored in the
//! update status of the service. An update therefore survives every change of the leader.
//!
//! As long as no node has prepared a container with a new image, a stop-first update keeps the old
//! tasks and only prepares the new ones. An image that cannot be pulled therefore stops nothing.
//!
//! Differences from Swarm: a new task that is rejected, or that fails again after a restart, counts
//! as a failure. A task that does not reach the state `STARTING` within ten minutes counts as a
//! failure, too, and does not block the update forever. A task that exits with 0 is no failure if its
//! restart policy allows that and it has replaced no running task, as with a migration that runs at each deployment.

mod paused;
mod reason;
mod replace;
mod trial;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::cause::Cause;
use shoal_proto::id::TaskId;
use shoal_proto::level::Feature;
use shoal_proto::object::{Service, Task, UpdateState, UpdateStatus};
use shoal_proto::spec::{FailureAction, RestartCondition, ServiceSpec, TaskSpec, UpdateConfig};
use shoal_proto::task_state::TaskState;
use shoal_proto::time::Timestamp;

use crate::change::ServicePatch;
use crate::draft::Draft;
use crate::plan::{Due, SlotKey};
use crate::slot::{self, Freshness, Slots, is_alive, is_finished, is_runnable, newest};
use crate::{allocator, validate};
pub(crate) use replace::keeps_old_task;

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

/// Returns whether an update or a rollback of the service is running and not paused.
pub(crate) fn is_running(service: &Service) -> bool {
    let status = service.update_status.as_ref();
    status.is_some_and(|status| status.state.is_running())
}

fn is_rollback(service: &Service) -> bool {
    service
        .update_status
        .as_ref()
        .is_some_and(|status| status.state == UpdateState::RollbackStarted)
}

fn config(service: &Service) -> UpdateConfig {
    let chosen = if is_rollback(service) {
        &service.spec.rollback
    } else {
        &service.spec.update
    };
    chosen.clone().unwrap_or_default()
}

/// Returns how long a new task has to run. The update waits for the delay too, so a task that never lasts so
/// long has to count as a failure.
fn probation(config: &UpdateConfig) -> Duration {
    config.monitor.max(config.delay)
}

/// Returns whether `task` belongs to the running update. This includes tasks of an interrupted
/// earlier update that were still starting when the running update began.
pub(crate) fn is_of_update(service: &Service, task: &Task) -> bool {
    if !is_running(service) || !task.by_update || task.spec_version != service.spec_version {
        return false;
    }

    let began = service
        .update_status
        .as_ref()
        .map_or(Timestamp::ZERO, |status| status.started_at);
    let since = |at: Timestamp| at == Timestamp::ZERO || at >= began;
    task.meta.created_at >= began || (since(task.running_since) && since(task.ended_at))
}

/// Returns the time after which a task that is not starting yet counts as failed.
fn deadline(task: &Task) -> Timestamp {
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
    let grace = crate::restart::grace(task);
    let exit_code = task
        .status
        .container
        .as_ref()
        .and_then(|container| container.exit_code);
    let stop = if exit_code == Some(KILLED) {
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
        task.spec_version != service.spec_version && was_running && (was_steady || is_alive(task))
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
    } else if slot.iter().any(|task| is_alive(task) && !is_current(task)) {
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

/// Returns whether `task` lost its node before it ran, and the restart policy gives the slot no other task.
fn is_abandoned(slot: &[Arc<Task>], task: &Task, now: Timestamp) -> bool {
    task.desired_state == TaskState::Shutdown
        && task.running_since == Timestamp::ZERO
        && is_finished(slot, now)
        && newest(slot).is_some_and(|last| last.id == task.id)
}

/// Returns whether `task` of `slot` counts as a failure of the running update.
fn counts_as_failed(service: &Service, slot: &[Arc<Task>], task: &Task, now: Timestamp) -> bool {
    if !is_of_update(service, task) {
        return false;
    }

    let monitor = probation(&config(service));
    let stop = longest_stop(task);
    let early = task.running_since == Timestamp::ZERO
        || task.ended_at.since(task.running_since) <= monitor.saturating_add(stop);
    match task.status.state {
        TaskState::Failed | TaskState::Rejected => early,
        TaskState::Running if !task.status.can_serve() => {
            task.meta.updated_at.since(task.running_since) <= monitor
        }
        TaskState::Complete => {
            early && (!may_exit(&task.spec) || displaced(service, slot).is_some())
        }
        _ if is_abandoned(slot, task, now) => true,
        state => is_runnable(task) && state < TaskState::Starting && now >= deadline(task),
    }
}

/// Returns the slots whose new task has failed, and the task that failed last.
fn failures<'a>(
    draft: &Draft<'_>,
    service: &Service,
    slots: &'a Slots,
) -> (BTreeSet<SlotKey>, Option<&'a Arc<Task>>) {
    let mut failed = BTreeSet::new();
    let mut last: Option<&Arc<Task>> = None;
    for (key, slot) in paused::taking_part(&draft.store, service, slots) {
        for task in slot
            .iter()
            .filter(|task| counts_as_failed(service, slot, task, draft.now))
        {
            failed.insert(key);
            if last.is_none_or(|known| known.ended_at < task.ended_at) {
                last = Some(task);
            }
        }
    }

    (failed, last)
}

fn is_slot_dirty(draft: &Draft<'_>, freshness: &mut Freshness, slot: &[Arc<Task>]) -> bool {
    let mut runnable = slot.iter().filter(|task| is_runnable(task)).peekable();
    if runnable.peek().is_none() {
        return is_finished(slot, draft.now)
            && newest(slot).is_some_and(|task| freshness.is_dirty(&draft.store, task));
    }

    runnable.any(|task| freshness.is_dirty(&draft.store, task))
}

fn current(draft: &Draft<'_>, service: &Arc<Service>) -> Arc<Service> {
    draft.store.service(service.id).unwrap_or(service).clone()
}

fn set_status(draft: &mut Draft<'_>, service: &Arc<Service>, status: UpdateStatus) -> Arc<Service> {
    draft.patch_service(
        service.id,
        ServicePatch {
            update_status: Some(status),
            ..ServicePatch::default()
        },
    );
    current(draft, service)
}

/// Starts an update if one is needed, and checks whether the running update has failed. Returns the
/// updated service; a rollback changes its spec.
pub(crate) fn judge(draft: &mut Draft<'_>, service: Arc<Service>, slots: &Slots) -> Arc<Service> {
    let state = service.update_status.as_ref().map(|status| status.state);
    if matches!(
        state,
        Some(UpdateState::Paused | UpdateState::RollbackPaused)
    ) {
        return service;
    }

    let counted = service
        .update_status
        .as_ref()
        .is_some_and(|status| status.total_slots > 0);
    let outdated = |task: &Arc<Task>| task.spec_version != service.spec_version;
    if !is_running(&service) && !slots.tasks().iter().any(outdated) {
        return service;
    }

    let mut service = service;
    if !is_running(&service) || !counted {
        let mut freshness = Freshness::new(&service);
        let all = paused::taking_part(&draft.store, &service, slots)
            .into_iter()
            .map(|(_, slot)| slot);
        let dirty: Vec<&[Arc<Task>]> = all
            .filter(|slot| is_slot_dirty(draft, &mut freshness, slot))
            .collect();
        // After an update with the failure action "continue", old tasks may still be running while
        // the new ones crash. These old tasks alone must not start another update.
        let only_leftovers = service.update_status.is_some()
            && !is_running(&service)
            && dirty.iter().all(|slot| {
                slot.iter()
                    .any(|task| task.spec_version == service.spec_version)
            });
        if dirty.is_empty() || only_leftovers {
            return service;
        }

        let total_slots = dirty.len() as u64;
        let status = match service
            .update_status
            .clone()
            .filter(|_| is_running(&service))
        {
            Some(status) => UpdateStatus {
                total_slots,
                ..status
            },
            None => UpdateStatus {
                started_at: draft.now,
                message: "update in progress".to_owned(),
                total_slots,
                ..UpdateStatus::default()
            },
        };
        service = set_status(draft, &service, status);
    }

    let (failed, culprit) = failures(draft, &service, slots);
    let Some(mut status) = service.update_status.clone() else {
        return service;
    };
    if failed.len() as u64 > status.failed_slots {
        status.failed_slots = failed.len() as u64;
        service = set_status(draft, &service, status.clone());
    }

    let config = config(&service);
    #[expect(
        clippy::cast_precision_loss,
        reason = "a share of slots, compared with a limit given as f32"
    )]
    let share = status.failed_slots as f32 / status.total_slots.max(1) as f32;
    match culprit {
        Some(culprit) if share > config.max_failure_ratio => {
            fail(draft, &service, slots, config.failure_action, culprit)
        }
        _ => service,
    }
}

fn fail(
    draft: &mut Draft<'_>,
    service: &Arc<Service>,
    slots: &Slots,
    action: FailureAction,
    culprit: &Task,
) -> Arc<Service> {
    let Some(status) = service.update_status.clone() else {
        return Arc::clone(service);
    };
    let rollback = is_rollback(service);
    let mut obstacle = String::new();
    match (action, &service.previous_spec) {
        (FailureAction::Continue, _) => return Arc::clone(service),
        (FailureAction::Rollback, Some(previous))
            if !rollback && !paused::is_catching_up(service, &status, slots) =>
        {
            // Since the update began, a port may have gone to another service, or a secret may have been removed.
            match validate::service_update(service, previous, &draft.store) {
                Ok(()) => return roll_back(draft, service, previous, slots, culprit),
                Err(failure) => {
                    obstacle = format!("; it cannot be rolled back: {}", failure.message)
                }
            }
        }
        _ => {}
    }

    let (state, what) = if rollback {
        (UpdateState::RollbackPaused, "rollback")
    } else {
        (UpdateState::Paused, "update")
    };
    let reason = reason::reason(&draft.store, culprit);
    let paused = UpdateStatus {
        state,
        message: format!("{what} paused due to {reason}{obstacle}"),
        ..status
    };
    set_status(draft, service, paused)
}

/// Replaces the spec by the previous one. As in Swarm, the failed spec is not kept, so only a new
/// update can bring it back.
fn roll_back(
    draft: &mut Draft<'_>,
    service: &Arc<Service>,
    previous: &ServiceSpec,
    slots: &Slots,
    culprit: &Task,
) -> Arc<Service> {
    let reason = reason::reason(&draft.store, culprit);
    let mut rolled_back = Service::clone(service);
    rolled_back.restore_spec(previous.clone());
    rolled_back.previous_spec = None;
    rolled_back.spec_version = service.spec_version + 1;
    rolled_back.previous_spec_version = 0;
    rolled_back.update_status = Some(UpdateStatus {
        state: UpdateState::RollbackStarted,
        started_at: draft.now,
        message: format!("update rolled back due to {reason}"),
        rollback_reason: reason,
        ..UpdateStatus::default()
    });
    draft.put_service(rolled_back);
    allocator::allocate_service(draft, service.id);
    let rolled_back = current(draft, service);

    // From now on the tasks are compared with the restored spec.
    let mut freshness = Freshness::new(&rolled_back);
    let dirty = paused::taking_part(&draft.store, &rolled_back, slots)
        .into_iter()
        .filter(|(_, slot)| is_slot_dirty(draft, &mut freshness, slot))
        .count() as u64;
    match rolled_back.update_status.clone() {
        Some(status) => set_status(
            draft,
            &rolled_back,
            UpdateStatus {
                total_slots: dirty,
                ..status
            },
        ),
        None => rolled_back,
    }
}

/// Progress of an update over the slots of a service.
#[derive(Default)]
struct Progress {
    /// Slots with the old spec, each with a flag whether a task is running there. Slots without a
    /// running task are updated first.
    pending: Vec<(bool, SlotKey)>,
    /// Number of slots whose new task is not running yet, or whose update delay has not passed.
    busy: u64,
    /// Number of slots whose new task is still being monitored.
    watched: u64,
}

/// Takes the next steps of the running update.
pub(crate) fn advance(draft: &mut Draft<'_>, service: &Arc<Service>, slots: &Slots) {
    let service = current(draft, service);
    if !is_running(&service) {
        return;
    }

    let config = config(&service);
    // A leader of release 485eb5d would start a prepared task while the old one is still running.
    let is_proven = !draft.store.allows(Feature::PreparedUpdates)
        || replace::is_image_proven(&service, slots.tasks());
    let (failed, _) = failures(draft, &service, slots);
    // This pass has stopped a task that counts as failed. The next pass decides what follows.
    let counted = service
        .update_status
        .as_ref()
        .map_or(0, |status| status.failed_slots);
    if failed.len() as u64 > counted {
        return;
    }
    let progress = survey(draft, &service, slots, &config, &failed);
    let limit = if config.parallelism == 0 {
        u64::MAX
    } else {
        config.parallelism
    };
    let free = usize::try_from(limit.saturating_sub(progress.busy)).unwrap_or(usize::MAX);
    if progress.pending.is_empty() && progress.busy == 0 && progress.watched == 0 {
        complete(draft, &service);
        return;
    }

    let mut pending = progress.pending;
    // A node of another platform holds the update up, so it comes last.
    pending.sort_by_cached_key(|(is_serving, key)| {
        (
            *is_serving,
            !replace::has_platform(draft, &service, key.slot.node()),
            *key,
        )
    });
    let serving = pending.iter().filter(|(is_serving, _)| *is_serving).count();
    let spared = trial::spared(draft, &service, slots, &failed).min(serving);
    pending.truncate(pending.len() - spared);
    for (_, key) in pending.into_iter().take(free) {
        replace::replace(draft, &service, key, config.order, is_proven);
    }
}

fn complete(draft: &mut Draft<'_>, service: &Arc<Service>) {
    let Some(status) = service.update_status.clone() else {
        return;
    };
    let (state, message) = match (is_rollback(service), status.rollback_reason.as_str()) {
        (false, _) if status.failed_slots > 0 => {
            let (failed, total) = (status.failed_slots, status.total_slots);
            let message = format!("update completed, but {failed} of {total} new tasks failed");
            (UpdateState::Completed, message)
        }
        (false, _) => (UpdateState::Completed, "update completed".to_owned()),
        (true, "") => (
            UpdateState::RollbackCompleted,
            "rollback completed".to_owned(),
        ),
        (true, reason) => {
            let message = format!("rollback completed after {reason}");
            (UpdateState::RollbackCompleted, message)
        }
    };
    set_status(
        draft,
        service,
        UpdateStatus {
            state,
            message,
            completed_at: draft.now,
            ..status
        },
    );
}

fn survey(
    draft: &mut Draft<'_>,
    service: &Arc<Service>,
    slots: &Slots,
    config: &UpdateConfig,
    failed: &BTreeSet<SlotKey>,
) -> Progress {
    let mut freshness = Freshness::new(service);
    let mut progress = Progress::default();
    for (key, slot) in paused::taking_part(&draft.store, service, slots) {
        let (dirty, clean): (Vec<&Arc<Task>>, Vec<&Arc<Task>>) = slot
            .iter()
            .filter(|task| is_alive(task))
            .partition(|task| freshness.is_dirty(&draft.store, task));
        let running = |tasks: &[&Arc<Task>]| {
            tasks
                .iter()
                .any(|task| task.status.state == TaskState::Running)
        };
        // The restart policy decides when a failed task is replaced.
        if failed.contains(&key) {
            wait_for_delay(draft, service, config, slot, &mut progress);
            continue;
        }
        if clean.is_empty() {
            if !dirty.is_empty() || is_slot_dirty(draft, &mut freshness, slot) {
                progress.pending.push((running(&dirty), key));
            } else if newest(slot).is_some_and(|task| task.status.state == TaskState::Complete) {
                wait_for_delay(draft, service, config, slot, &mut progress);
            }

            continue;
        }
        if !dirty.is_empty() && !clean.iter().any(|task| is_of_update(service, task)) {
            progress.busy += 1;
        }

        // Later restarts do not hold the update up. Tasks that crash in turn would never let it end.
        let has_passed = |task: &Arc<Task>| {
            is_of_update(service, task)
                && task.running_since != Timestamp::ZERO
                && task.ended_at.since(task.running_since) > probation(config)
        };
        if !slot.iter().any(has_passed) {
            watch(draft, service, config, &clean, &mut progress);
        }
    }

    progress
}

/// Returns the task from which the update delay of a slot counts, so that restarts do not prolong it.
fn first_new<'a>(service: &Service, slot: &'a [Arc<Task>]) -> Option<&'a Arc<Task>> {
    let new = slot
        .iter()
        .filter(|task| is_of_update(service, task) && !slot::began(task).is_zero());
    new.min_by_key(|task| slot::began(task))
}

/// Counts a slot as busy until the update delay has passed, although its new task has failed or exited.
fn wait_for_delay(
    draft: &mut Draft<'_>,
    service: &Service,
    config: &UpdateConfig,
    slot: &[Arc<Task>],
    progress: &mut Progress,
) {
    let end = first_new(service, slot).map(|task| slot::began(task).after(config.delay));
    if let Some(end) = end.filter(|end| *end > draft.now) {
        progress.busy += 1;
        draft.wake(Due::Service(service.id), end);
    }
}

/// Counts the slot as busy until its new task is running and the update delay has passed. While a
/// new task is running, also counts the slot as monitored until the monitoring period has passed.
/// Sets a timer for the next check.
fn watch(
    draft: &mut Draft<'_>,
    service: &Service,
    config: &UpdateConfig,
    clean: &[&Arc<Task>],
    progress: &mut Progress,
) {
    let Some(task) = clean.iter().find(|task| is_of_update(service, task)) else {
        return;
    };
    let due = Due::Service(service.id);
    if task.status.state < TaskState::Running {
        progress.busy += 1;
        if task.status.state < TaskState::Starting {
            draft.wake(due, deadline(task));
        }

        return;
    }

    let delayed = task.running_since.after(config.delay);
    let watched = task.running_since.after(config.monitor);
    if delayed > draft.now {
        progress.busy += 1;
        draft.wake(due, delayed);
    }
    if watched > draft.now {
        progress.watched += 1;
        draft.wake(due, watched);
    }
}
