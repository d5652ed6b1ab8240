//! Creates, starts and stops the tasks of a job.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::object::{Service, Slot, Task, TaskState};
use shoal_proto::spec::ServiceMode;

use super::Progress;
use super::attempts::{Outcome, decisive, is_away, may_be_running, takes_part};
use crate::network::allocator;
use crate::slot::drain::is_lost;
use crate::slot::restart::follow;
use crate::slot::{Eligible, Slots, tasks_in};
use crate::store::change::NewTask;
use crate::store::draft::Draft;
use crate::store::plan::{Due, SlotKey};

/// Checks each task that is still wanted.
pub(super) fn tend(draft: &mut Draft<'_>, service: &Service) {
    let eligible = Eligible::new(service);
    let slots = Slots::of(draft, service.id);
    for (key, slot) in slots.iter() {
        let wanted = || slot.iter().filter(|task| task.is_runnable());
        for task in wanted().filter(|task| !is_unstarted(task)) {
            stop_if_over(draft, service, slot, task);
        }

        for task in wanted().filter(|task| is_unstarted(task)) {
            let slot = tasks_in(&draft.store, key);
            // The node of the task before may have returned.
            let store = &draft.store;
            let is_needed = decisive(store, service, &slot)
                .is_none_or(|(outcome, _)| outcome < Outcome::GivenUp)
                && !slot
                    .iter()
                    .any(|task| task.is_runnable() && may_be_running(store, task));
            if is_needed && can_start(draft, service, &eligible, task) {
                release(draft, &slot, task);
            } else {
                draft.set_desired(task, TaskState::Remove);
            }
        }
    }
}

/// Returns whether no node can have started the task, so that it can be discarded without using up an attempt.
fn is_unstarted(task: &Task) -> bool {
    task.is_alive() && (task.desired_state == TaskState::Ready || !task.is_placed())
}

/// Returns whether the run of the task's slot has a use for it.
fn is_of_run(service: &Service, task: &Task) -> bool {
    let run = service.job.run_of(task.slot());
    service.job.counts(task) && run.is_some_and(|run| !run.is_timed_out)
}

fn stop_if_over(draft: &mut Draft<'_>, service: &Service, slot: &[Arc<Task>], task: &Task) {
    let store = &draft.store;
    let is_decided = decisive(store, service, slot)
        .is_some_and(|(outcome, other)| outcome >= Outcome::GivenUp && other.id != task.id);
    let is_over = if !is_of_run(service, task) {
        true
    } else if task.status.state.is_terminal() {
        // A task that was rejected during its delay holds the slot. Otherwise attempts would follow without a pause.
        let is_held = task.desired_state == TaskState::Ready && task.not_before > draft.now;
        if is_held {
            draft.wake(Due::Service(service.id), task.not_before);
        }
        !is_held
    } else if is_away(store, task) {
        is_decided
    } else {
        // A replaced task may report its result late. A replacement that has begun its work still finishes it.
        (is_decided && task.status.state < TaskState::Starting) || is_lost(store, task, draft.now)
    };
    if is_over {
        draft.set_desired(task, TaskState::Shutdown);
    }
}

/// Returns whether an unstarted task has the present spec, and a usable node or none yet.
fn can_start(draft: &Draft<'_>, service: &Service, eligible: &Eligible, task: &Task) -> bool {
    let bound = task.slot().node().and_then(|id| draft.store.node(id));
    // Each later run takes a version. If that discarded the retry of a late node, its delay might never pass.
    let is_late = !service.job.is_current(task.spec_version);
    let has_present_spec =
        task.spec_version == service.spec_version || is_late && task.spec == service.spec.task;
    is_of_run(service, task)
        && has_present_spec
        && !is_lost(&draft.store, task, draft.now)
        && bound.is_none_or(|node| takes_part(eligible, node))
}

/// Starts a retry once it has a node and its delay has passed. Only then is a task on a lost node given up.
fn release(draft: &mut Draft<'_>, slot: &[Arc<Task>], task: &Task) {
    let is_blocked = slot.iter().any(|other| may_be_running(&draft.store, other));
    if is_blocked || !task.is_placed() {
        return;
    }
    if task.not_before > draft.now {
        draft.wake(Due::Service(task.service_id), task.not_before);
        return;
    }

    for other in slot.iter().filter(|other| other.id != task.id) {
        draft.set_desired(other, TaskState::Shutdown);
    }
    draft.set_desired(task, TaskState::Running);
}

/// Gives tasks to as many open slots as may run at the same time. A replicated job waits until all tasks of earlier runs
/// have stopped, and a node of a global job until its own have.
pub(super) fn fill(draft: &mut Draft<'_>, service: &Service, progress: &Progress) {
    if progress.open.is_empty() {
        return;
    }

    let store = &draft.store;
    let occupied: BTreeSet<Slot> = store
        .tasks_of_service(service.id)
        .filter(|task| !service.job.counts(task) && may_be_running(store, task))
        .map(|task| task.slot())
        .collect();
    if !occupied.is_empty() && !service.spec.mode.is_global() {
        return;
    }

    let limit = match service.spec.mode {
        // An update may take a scheduled job to no completions while a run still has slots to fill.
        ServiceMode::ReplicatedJob { max_concurrent, .. } => max_concurrent.max(1),
        _ => u64::MAX,
    };
    let free = progress
        .open
        .iter()
        .filter(|slot| !occupied.contains(*slot));
    for (_, slot) in (progress.active..limit).zip(free) {
        create(
            draft,
            service,
            SlotKey {
                service: service.id,
                slot: *slot,
            },
        );
    }
}

fn create(draft: &mut Draft<'_>, service: &Service, key: SlotKey) {
    let mut new = NewTask {
        id: draft.ids.next_task(),
        service_id: service.id,
        slot: key.slot.number(),
        node_id: key.slot.node(),
        spec_version: service.spec_version,
        desired_state: TaskState::Running,
        status: allocator::first_status(draft, service),
        ..NewTask::default()
    };

    let slot = tasks_in(&draft.store, key);
    let before = decisive(&draft.store, service, &slot);
    if before.is_some() {
        new.desired_state = TaskState::Ready;
    }
    if let Some((Outcome::Failed, failed)) = before {
        let (restart, delay, message) = follow(failed, false, draft.now);
        new.restart = restart;
        new.not_before = draft.now.after(delay);
        if !message.is_empty() {
            new.status.message = message;
        }
    }
    draft.new_task(new);
}
