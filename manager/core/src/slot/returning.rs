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
use shoal_proto::level::Feature;
use shoal_proto::object::{Node, NodeState, Task, UpdateState};
use shoal_proto::spec::{Availability, UpdateOrder};
use shoal_proto::task_state::TaskState;

use crate::slot::direction::order;
use crate::slot::reaper;
use crate::slot::{is_alive, is_runnable, is_up_to_date, tasks_in};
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
    if !draft.store.allows(Feature::ReturningNodes) || Flaw::StopsOnReturn.is_planted() {
        return;
    }

    let node = draft.store.node(id).cloned();
    let lost = node.filter(|node| node.status.state != NodeState::Ready);
    let is_concerned = |task: &&Arc<Task>| {
        task.is_on_standby || lost.as_ref().is_some_and(|node| may_be_running(node, task))
    };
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

/// A silent node may have started a task without a report. A node that has announced its shutdown has not.
fn may_be_running(node: &Node, task: &Task) -> bool {
    let least = if node.status.silent {
        TaskState::Assigned
    } else {
        TaskState::Running
    };
    node.status.state == NodeState::Down
        && task.desired_state == TaskState::Running
        && (least..=TaskState::Running).contains(&task.status.state)
}

/// Returns whether the loss of its node is the only reason to stop a task.
fn may_return(store: &Store, task: &Task, slot: &[Arc<Task>]) -> bool {
    let node = task.node_id.and_then(|id| store.node(id));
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
                || order(service) == UpdateOrder::StopFirst)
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
        let was_replacement = !is_runnable(other)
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

/// Gives up the slot's tasks on standby if their replacement can start. Returns whether it has to wait longer.
pub(crate) fn holds_slot(draft: &mut Draft<'_>, slot: &[Arc<Task>]) -> bool {
    let mut holds = false;
    for task in slot.iter().filter(|task| task.is_on_standby) {
        if may_return(&draft.store, task, slot) && !is_replaceable(draft, task, slot) {
            holds = true;
        } else {
            draft.set_standby(task, Standby::GiveUp);
        }
    }
    holds
}

/// Returns the time from which the silence of a node cannot be the fault of the managers.
pub(crate) fn end_of_cut_off(draft: &Draft<'_>) -> shoal_proto::time::Timestamp {
    draft.cut_off_at().after(RETURN)
}

fn is_replaceable(draft: &mut Draft<'_>, task: &Task, slot: &[Arc<Task>]) -> bool {
    let is_silent = |task: &Task| {
        let node = task.node_id.and_then(|id| draft.store.node(id));
        node.is_some_and(|node| node.status.silent)
    };
    let is_prepared =
        |new: &&Arc<Task>| is_alive(new) && new.status.state >= TaskState::Ready && !is_silent(new);
    let Some(replacement) = slot.iter().find(is_prepared) else {
        return false;
    };

    let mut start = replacement.not_before;
    if is_silent(task) {
        start = start.max(end_of_cut_off(draft));
    }
    if start > draft.now {
        draft.wake(Due::Slot(SlotKey::of(task)), start);
    }
    start <= draft.now
}
