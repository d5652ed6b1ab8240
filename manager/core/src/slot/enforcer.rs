//! Stops tasks on nodes that no longer satisfy their constraints or reservations, and marks the
//! tasks of lost nodes as orphaned.
//!
//! ## Design notes
//! If a node no longer satisfies the constraints of a task, Swarm marks the task as `REJECTED`
//! while its container is still running. Shoal sets the desired state to `SHUTDOWN` instead. The
//! task keeps its state, and so its address, until the agent reports that the container stopped.
//! The orchestrator creates the replacement. A task that moves with its volumes is left to `mover`.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::id::{NetworkId, NodeId, ServiceId};
use shoal_proto::object::cause::{Cause, EVICTED};
use shoal_proto::object::{Node, Task, TaskState, TaskStatus, UpdateState};
use shoal_proto::spec::{Availability, ResourceAmount, TaskSpec};

use crate::slot::predecessor;
use crate::slot::restart::is_gone;
use crate::store::change::TaskPatch;
use crate::store::constraint::{self, Constraint};
use crate::store::draft::Draft;
use crate::store::plan::Due;
use crate::volumes::moves::stays_with_data;

/// Tasks become orphaned after their node was unreachable for this time, as in Swarm.
const ORPHAN_AFTER: Duration = Duration::from_secs(24 * 3600);

/// Parsed constraints by the memory address of their task spec. The map also holds a reference to
/// each spec, so that its address is not reused.
#[derive(Default)]
struct Constraints(HashMap<*const TaskSpec, (Arc<TaskSpec>, Option<Vec<Constraint>>)>);

impl Constraints {
    fn match_node(&mut self, spec: &Arc<TaskSpec>, node: &Node) -> bool {
        if spec.placement.constraints.is_empty() {
            return true;
        }

        let read = || {
            (
                Arc::clone(spec),
                constraint::parse_all(&spec.placement.constraints).ok(),
            )
        };
        let (_, constraints) = self.0.entry(Arc::as_ptr(spec)).or_insert_with(read);
        constraints
            .as_ref()
            .is_some_and(|all| all.iter().all(|constraint| constraint.matches(node)))
    }
}

/// Stops tasks whose node no longer satisfies the constraints or has too few resources. `changed` has the
/// services for which an update may begin later in this pass.
pub(crate) fn enforce(
    draft: &mut Draft<'_>,
    nodes: &BTreeSet<NodeId>,
    changed: &BTreeSet<ServiceId>,
) {
    let mut constraints = Constraints::default();
    for id in nodes {
        enforce_on(draft, &mut constraints, changed, *id);
    }
}

fn enforce_on(
    draft: &mut Draft<'_>,
    constraints: &mut Constraints,
    changed: &BTreeSet<ServiceId>,
    id: NodeId,
) {
    let Some(node) = draft.store.node(id).cloned() else {
        return;
    };
    // As in Swarm, an operator may change the labels of a paused node. They count when it is active again.
    if node.spec.availability == Availability::Pause {
        return;
    }
    let Some(description) = node.description.as_ref().filter(|_| !is_gone(Some(&node))) else {
        return;
    };
    let mut tasks: Vec<Arc<Task>> = draft
        .store
        .tasks_of_node(id)
        .filter(|task| task.is_alive() && task.is_placed())
        // A prepared task takes over the resources of its predecessor.
        .filter(|task| predecessor(&draft.store, task).is_none_or(|old| old.node_id != Some(id)))
        .cloned()
        .collect();
    // The oldest tasks are checked first. If the resources of the node are not sufficient for all
    // tasks, the newest ones are stopped.
    tasks.sort_unstable_by_key(|task| (task.meta.created_at, task.id));
    let mut free = description.resources.clone();
    let offered = &description.named_resources;
    free.generic.extend(
        offered
            .keys()
            .map(|kind| (kind.clone(), description.generic_amount(kind))),
    );
    let is_offered = |(kind, name): (&String, &String)| {
        offered.get(kind).is_some_and(|names| names.contains(name))
    };
    for task in tasks {
        let may_begin = changed.contains(&task.service_id);
        let reason = if !is_welcome(draft, constraints, &node, &task, may_begin)
            && !stays_with_data(&draft.store, &task)
        {
            Some("assigned node no longer meets constraints")
        } else if !task.resource_names().all(is_offered)
            || !take(&mut free, &task.spec.resources.reservations)
        {
            Some("assigned node no longer has the resources that the task reserves")
        } else {
            None
        };
        if let Some(reason) = reason {
            let status = TaskStatus {
                timestamp: draft.now,
                message: EVICTED.to_owned(),
                cause: Some(Cause::Evicted),
                cause_since: draft.now,
                error: reason.to_owned(),
                ..task.status.clone()
            };
            let desired_state = Some(TaskState::Shutdown);
            draft.patch_task(
                task.id,
                TaskPatch {
                    desired_state,
                    status: Some(status),
                    ..TaskPatch::default()
                },
            );
        }
    }
}

/// Returns whether the node satisfies the current constraints of the task's service. Those of the task are enough as
/// long as an update is in charge of it, which replaces a few tasks at a time.
fn is_welcome(
    draft: &Draft<'_>,
    constraints: &mut Constraints,
    node: &Node,
    task: &Task,
    may_begin: bool,
) -> bool {
    let Some(service) = draft.store.service(task.service_id) else {
        return constraints.match_node(&task.spec, node);
    };
    let is_unfinished = service.update_status.as_ref().is_some_and(|status| {
        let has_ended = matches!(
            status.state,
            UpdateState::Completed | UpdateState::RollbackCompleted
        );
        !has_ended || status.failed_slots > 0
    });
    // The task of a job finishes with the spec that it began with.
    let keeps_spec = is_unfinished || may_begin || service.spec.mode.is_job();
    constraints.match_node(&service.spec.task, node)
        || keeps_spec && constraints.match_node(&task.spec, node)
}

/// Subtracts a reservation from the free resources. Returns false, without subtracting anything, if
/// the reservation does not fit.
fn take(free: &mut ResourceAmount, reserved: &ResourceAmount) -> bool {
    let fits = free.nano_cpus >= reserved.nano_cpus
        && free.memory_bytes >= reserved.memory_bytes
        && reserved
            .generic
            .iter()
            .all(|(kind, amount)| free.generic.get(kind).copied().unwrap_or(0) >= *amount);
    if fits {
        free.nano_cpus -= reserved.nano_cpus;
        free.memory_bytes -= reserved.memory_bytes;
        for (kind, amount) in &reserved.generic {
            *free.generic.entry(kind.clone()).or_default() -= amount;
        }
    }

    fits || (reserved.nano_cpus == 0 && reserved.memory_bytes == 0 && reserved.generic.is_empty())
}

/// Marks the tasks of a node as orphaned if the node was removed or has been unreachable for a day.
pub(crate) fn orphan(draft: &mut Draft<'_>, id: NodeId) {
    if draft
        .store
        .tasks_of_node(id)
        .all(|task| task.status.state.is_terminal())
    {
        return;
    }

    let node = draft.store.node(id).cloned();
    let reason = match &node {
        None => "the node of the task was removed",
        Some(node) if !is_gone(Some(node)) => return,
        Some(node) => {
            let until = node.status.since.after(ORPHAN_AFTER);
            if draft.now < until {
                draft.wake(Due::Node(id), until);
                return;
            }

            "the node of the task has been unreachable for 24 hours"
        }
    };
    for (task, status) in orphans(draft, id, reason) {
        draft.set_status(task, status);
    }
}

/// Marks the stopped tasks of lost nodes on these removed networks as orphaned. Otherwise no network could take
/// the subnet or the routing mesh over. As after `node rm`, this also frees the addresses of these tasks on other
/// networks, although their containers may still run.
pub(crate) fn orphan_on_networks(draft: &mut Draft<'_>, removed: &[NetworkId]) {
    let reason = "the node of the task is unreachable, and its network was removed";
    for network in removed {
        let is_lost = |task: &&Arc<Task>| {
            let node = task.node_id.map(|id| draft.store.node(id));
            !task.is_runnable() && node.is_some_and(|node| is_gone(node.map(AsRef::as_ref)))
        };
        let lost = draft.store.tasks_on_network(*network).filter(is_lost);
        let lost = lost.map(|task| (task.id, orphan_status(task, reason, draft.now)));
        for (task, status) in lost.collect::<Vec<_>>() {
            draft.set_status(task, status);
        }
    }
}

fn orphans(
    draft: &Draft<'_>,
    id: NodeId,
    reason: &str,
) -> Vec<(shoal_proto::id::TaskId, TaskStatus)> {
    let lost = draft
        .store
        .tasks_of_node(id)
        .filter(|task| !task.status.state.is_terminal())
        .filter(|task| draft.store.unreleased_share(task).is_none());
    lost.map(|task| (task.id, orphan_status(task, reason, draft.now)))
        .collect()
}

pub(crate) fn orphan_status(
    task: &Task,
    reason: &str,
    now: shoal_proto::time::Timestamp,
) -> TaskStatus {
    TaskStatus {
        state: TaskState::Orphaned,
        timestamp: now,
        message: "orphaned".to_owned(),
        cause: None,
        cause_since: shoal_proto::time::Timestamp::ZERO,
        error: format!("task orphaned: {reason}"),
        ..task.status.clone()
    }
}
