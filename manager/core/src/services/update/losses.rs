//! Nodes that reboot, lose power or go down during an update.
//!
//! ## Design notes
//! One such loss says nothing about the new version, however many nodes it hits. But a version can take its machine
//! down, for example by using up the memory, and would then go through the whole cluster. So the update pauses if a
//! task that was created after one loss loses its node, too.
//!
//! While the managers are away, nodes restart failed containers in place, and the monitoring periods pass on the clock.
//! So the leader waits for the reports of the nodes before it trusts a status from before its outage.
//!
//! The end of a machine is no failure of a program. The node reports it as a fact, and an update only counts such
//! losses.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::object::{Service, Task, TaskState, UpdateState, UpdateStatus};
use shoal_proto::time::Timestamp;

use super::failure::{deadline, probation};
use super::{config, is_advancing, is_of_update};
use crate::slot::Slots;
use crate::slot::direction::is_going_back;
use crate::slot::restart::is_gone;
use crate::store::Store;
use crate::store::change::Change;
use crate::store::draft::Draft;
use crate::store::plan::Due;

/// Time after an election in which the nodes may still be booting.
const BOOTING: Duration = Duration::from_secs(60);
/// Time after an outage of the managers in which a node connects again, or else is found silent.
const RECONNECTING: Duration = Duration::from_secs(15);
/// Time from the report that a node is ready until the statuses of its tasks are stored.
const REPORTING: Duration = Duration::from_secs(2);

/// Returns the status of an advancing update if it has changed by the loss of a node, or by a task that has lasted
/// since. This has to precede the replacement of lost tasks.
pub(super) fn judge(
    draft: &mut Draft<'_>,
    service: &Service,
    slots: &Slots,
) -> Option<UpdateStatus> {
    if !is_advancing(service) {
        return None;
    }

    let mut status = service.update_status.clone()?;
    let earlier = std::mem::take(&mut status.node_lost_at);
    let mut new = slots
        .tasks()
        .iter()
        .filter(|task| task.is_runnable() && is_of_update(service, task));
    if earlier.is_zero() || earlier > draft.now {
        status.node_lost_at = draft.now;
        return new
            .any(|task| has_lost_node(&draft.store, task))
            .then_some(status);
    }

    let later = Vec::from_iter(new.filter(|task| task.meta.created_at >= earlier));
    let Some(task) = later.iter().find(|task| has_lost_node(&draft.store, task)) else {
        let rest = rest_of_probation(draft, service, &later)?;
        if !rest.is_zero() {
            draft.wake(Due::Service(service.id), draft.now.after(rest));
        }
        return rest.is_zero().then_some(status);
    };

    let (state, what) = if is_going_back(service) {
        (UpdateState::RollbackPaused, "rollback")
    } else {
        (UpdateState::Paused, "update")
    };
    status.state = state;
    status.message = format!(
        "{what} paused because nodes were lost twice in a row under its new tasks, last under {}: if the \
         service is not the cause, run `shoal service resume {}`",
        draft.store.place(task),
        service.spec.name
    );
    Some(status)
}

/// Returns whether the node was lost after the task's start. A machine that shuts down accepts tasks, but starts none.
fn has_lost_node(store: &Store, task: &Task) -> bool {
    let node = store.node_of(task);
    let lost = node.filter(|node| is_gone(Some(node)));
    match task.status.state {
        TaskState::Starting => lost.is_some_and(|node| node.status.silent),
        TaskState::Running => lost.is_some(),
        _ => task.status.is_interrupted,
    }
}

/// Returns the time until one of the tasks has outlived its monitoring before the eyes of this leader.
fn rest_of_probation(
    draft: &Draft<'_>,
    service: &Service,
    tasks: &[&Arc<Task>],
) -> Option<Duration> {
    let serving = tasks.iter().filter(|task| task.is_serving());
    let starts =
        serving.filter_map(|task| watched_since(&draft.store, task, draft.now, draft.contact));
    let watched = draft
        .now
        .since(starts.min()?)
        .min(draft.tenure.unwrap_or(Duration::MAX));
    Some(probation(&config(service)).saturating_sub(watched))
}

/// Returns the time from which a task is monitored. It begins again when the task's node returns. Returns `None` for a
/// running task whose node is silent, shuts down or has yet to report, because that task may be dead.
pub(super) fn watched_since(
    store: &Store,
    task: &Task,
    now: Timestamp,
    contact: Option<Duration>,
) -> Option<Timestamp> {
    let node = store.node_of(task);
    match node.filter(|_| task.is_serving()) {
        Some(node) if node.status.silent || task.status.is_out_of_service => None,
        Some(_) if reported_at(store, task, now, contact).is_some() => None,
        Some(node) if node.status.since <= now => Some(task.running_since.max(node.status.since)),
        _ => Some(task.running_since),
    }
}

/// Returns the time by which the node will have reported a task that ran through an outage of the managers; `None` if
/// the stored status can be trusted. See `Planner::set_contact` for `contact`.
fn reported_at(
    store: &Store,
    task: &Task,
    now: Timestamp,
    contact: Option<Duration>,
) -> Option<Timestamp> {
    let contact =
        contact.filter(|contact| task.is_serving() && now.since(task.running_since) > *contact)?;
    let node = store.node_of(task)?;

    // A node that was silent after the outage is stored as ready before its statuses arrive.
    let changed_at = Some(node.meta.updated_at).filter(|at| *at <= now);
    let reported = changed_at.map_or(now, |at| at.after(REPORTING));
    let connected = now.after(RECONNECTING.saturating_sub(contact));
    Some(reported.max(connected)).filter(|at| *at > now)
}

/// Asks for another pass when the next of the statuses that an update waits for can be trusted.
pub(super) fn await_reports(draft: &mut Draft<'_>, service: &Service, slots: &Slots) {
    let new = slots
        .tasks()
        .iter()
        .filter(|task| is_of_update(service, task));
    let times = new.filter_map(|task| reported_at(&draft.store, task, draft.now, draft.contact));
    if let Some(at) = times.min() {
        draft.wake(Due::Service(service.id), at);
    }
}

/// Lets a new leader give overdue tasks their time for the start again. The whole cluster may have been off.
pub(crate) fn renew_deadlines(draft: &mut Draft<'_>) {
    let store = draft.base();
    if draft.tenure.is_none_or(|tenure| tenure > BOOTING) {
        return;
    }

    for task in store.tasks().filter(|task| task.is_runnable()) {
        let is_with_node = (TaskState::Assigned..TaskState::Starting).contains(&task.status.state);
        if is_with_node && deadline(task) <= draft.now {
            draft.push(Change::update(Task {
                not_before: draft.now,
                ..Task::clone(task)
            }));
        }
    }
}
