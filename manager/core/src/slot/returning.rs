//! Lets a node that was down keep the tasks whose replacements have not started.
//!
//! ## Design notes
//! The other planners stop and replace the task of a lost node as any other. But the task is *on standby*: the
//! dispatcher hides the stop from its node, so the stop can be taken back. Meanwhile, a replacement is only
//! prepared. The leader gives the task up before it lets the replacement start, or deletes the replacement before
//! it resumes the task. So no node is ever told to run a task beside a resumed one.
//!
//! Jobs do not need this, because their tasks stay wanted while the node is down.
//!
//! Only this module moves the desired state of a task backwards.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::flaw::Flaw;
use shoal_proto::id::NodeId;
use shoal_proto::object::{NodeState, Task, TaskState, UpdateState};
use shoal_proto::spec::{Availability, UpdateOrder};
use shoal_proto::time::Timestamp;

use crate::slot::direction::order;
use crate::slot::reaper;
use crate::slot::{is_up_to_date, tasks_in};
use crate::store::Store;
use crate::store::change::Standby;
use crate::store::draft::Draft;
use crate::store::plan::{Due, SlotKey};
use crate::volumes::moves::stays_with_data;

/// Time that silent nodes get if the managers may have been cut off themselves. An agent that has long been without a
/// session needs up to 20 s for its next attempt.
const RETURN: Duration = Duration::from_secs(30);

/// Puts the tasks of a lost node on standby, and resumes those of a returned node. This has to precede the planners
/// that stop tasks.
pub(crate) fn review(draft: &mut Draft<'_>, id: NodeId) {
    if Flaw::StopsOnReturn.is_planted() {
        return;
    }

    let lost = draft.store.node(id).map(|node| node.status.clone());
    let lost = lost.filter(|status| status.state != NodeState::Ready);
    // A silent node may have started a task without a report. A node that has announced its shutdown has not.
    let may_be_running = |task: &Task| match &lost {
        Some(node) if node.state == NodeState::Down && node.silent => {
            task.desired_state == TaskState::Running && task.is_on_node()
        }
        Some(node) => node.state == NodeState::Down && task.is_serving(),
        None => false,
    };
    let is_concerned = |task: &&Arc<Task>| task.is_on_standby || may_be_running(task);
    let tasks = Vec::from_iter(draft.store.tasks_of_node(id).filter(is_concerned).cloned());
    for task in tasks {
        let slot = tasks_in(&draft.store, SlotKey::of(&task));
        if !may_return(&draft.store, &task, &slot) {
            draft.set_standby(&task, Standby::GiveUp);
        } else if lost.is_some() {
            draft.set_standby(&task, Standby::Begin);
        } else {
            resume(draft, &task, &slot);
        }
    }
}

/// Returns whether the loss of its node is the only reason to stop a task.
fn may_return(store: &Store, task: &Task, slot: &[Arc<Task>]) -> bool {
    let node = store.node_of(task);
    let (Some(node), Some(service)) = (node, store.service(task.service_id)) else {
        return false;
    };

    // An unfinished update replaces an outdated task in its own order.
    let state = service.update_status.as_ref().map(|status| status.state);
    let is_superseded =
        state.is_some_and(UpdateState::is_completed) && !is_up_to_date(store, task, service);
    // The new task of a start-first update may wait for a node, and then start beside the old one.
    let is_rival = |other: &Arc<Task>| {
        other.desired_state == TaskState::Running
            && other.node_id != task.node_id
            && (other.node_id.is_some()
                || !other.by_update
                || order(store, service) == UpdateOrder::StopFirst)
    };

    !service.spec.mode.is_job()
        && (node.spec.availability != Availability::Drain || stays_with_data(store, task))
        && task.status.state != TaskState::Orphaned
        && !is_superseded
        && !slot.iter().any(is_rival)
}

/// Also resumes a task that has ended meanwhile, so that its result decides about a restart. The replacements leave no
/// history, because only its newest task shows that a slot is finished.
fn resume(draft: &mut Draft<'_>, task: &Task, slot: &[Arc<Task>]) {
    for other in slot.iter().filter(|other| !other.is_on_standby) {
        let was_replacement = !other.is_runnable()
            && other.meta.created_at > task.meta.created_at
            && other.running_since.is_zero()
            && other.by_move.is_none()
            && other.spec == task.spec;
        if other.desired_state == TaskState::Ready || was_replacement {
            reaper::delete(draft, other);
        }
    }
    draft.set_standby(task, Standby::Resume);
}

/// Gives up the slot's tasks on standby whose replacement can start. Returns the others, for which it has to wait.
pub(crate) fn give_up_replaced<'a>(
    draft: &mut Draft<'_>,
    slot: &'a [Arc<Task>],
) -> Vec<&'a Arc<Task>> {
    let mut awaited = Vec::new();
    for task in slot.iter().filter(|task| task.is_on_standby) {
        let start = replacement_start(draft, task, slot);
        if !may_return(&draft.store, task, slot) || start.is_some_and(|start| start <= draft.now) {
            draft.set_standby(task, Standby::GiveUp);
            continue;
        }

        awaited.push(task);
        if let Some(start) = start {
            draft.wake(Due::Slot(SlotKey::of(task)), start);
        }
    }

    awaited
}

/// Returns the time from which the silence of a node cannot be the fault of the managers.
pub(crate) fn end_of_cut_off(draft: &Draft<'_>) -> Timestamp {
    draft.cut_off_at().after(RETURN)
}

/// Returns `None` until a responsive node has prepared the replacement of `task`.
fn replacement_start(draft: &Draft<'_>, task: &Task, slot: &[Arc<Task>]) -> Option<Timestamp> {
    let is_silent = |task: &Task| {
        draft
            .store
            .node_of(task)
            .is_some_and(|node| node.status.silent)
    };
    let is_prepared = |new: &&Arc<Task>| {
        new.is_alive() && new.status.state >= TaskState::Ready && !is_silent(new)
    };
    let start = slot.iter().find(is_prepared)?.not_before;
    Some(match is_silent(task) {
        true => start.max(end_of_cut_off(draft)),
        false => start,
    })
}
