//! The tasks of one slot in the run for which it works.

use std::sync::Arc;

use shoal_proto::object::job::Run;
use shoal_proto::object::{Node, NodeState, Service, Task, TaskState};
use shoal_proto::spec::Availability;

use crate::slot::Eligible;
use crate::slot::restart::may_run;
use crate::slot::restart::{is_gone, should_restart};
use crate::store::Store;

/// Returns whether the task counts for the run of its slot. Tasks that were discarded before their start do not.
pub(super) fn is_attempt(service: &Service, task: &Task) -> bool {
    service.job.counts(task) && task.desired_state != TaskState::Remove
}

/// Returns whether the task's result is unknown, because its node is down.
pub(super) fn is_away(store: &Store, task: &Task) -> bool {
    task.is_on_node() && is_gone(store.node_of(task))
}

/// Returns whether the task was allowed to start, and has not ended, on a node that is up.
pub(super) fn may_be_running(store: &Store, task: &Task) -> bool {
    matches!(task.desired_state, TaskState::Running | TaskState::Shutdown) && may_run(store, task)
}

/// Returns whether nodes may still enter the latest run of a global job. As in Swarm, a node that joins later runs
/// the job, too. With a schedule, it waits for the next run.
pub(super) fn takes_new_nodes(service: &Service) -> bool {
    service.job.run().is_some_and(Run::is_running) || !service.job.is_deferred
}

/// Returns whether a global job can give the node a task. A suspect node gets it when it answers again.
pub(super) fn takes_part(eligible: &Eligible, node: &Node) -> bool {
    node.status.state == NodeState::Ready
        && node.spec.availability == Availability::Active
        && eligible.matches(node)
}

/// The result of an attempt. The greatest one decides about its slot.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Outcome {
    /// The task was stopped or has lost its node, and may be replaced.
    Interrupted,
    /// The task has failed, and may be replaced.
    Failed,
    /// The restart policy allows no further attempt.
    GivenUp,
    Completed,
}

impl Outcome {
    /// Returns `None` while the attempt goes on. A failed task that waits for its delay is still runnable.
    pub(super) fn of(store: &Store, task: &Task) -> Option<Self> {
        let goes_on = (task.is_runnable() && !is_away(store, task)) || may_be_running(store, task);
        match task.status.state {
            TaskState::Complete => Some(Self::Completed),
            _ if goes_on => None,
            _ if task.status.is_halted_cleanly() => Some(Self::GivenUp),
            _ if !should_restart(task, task.ended_at) => Some(Self::GivenUp),
            TaskState::Failed | TaskState::Rejected if !task.status.is_interrupted => {
                Some(Self::Failed)
            }
            _ => Some(Self::Interrupted),
        }
    }
}

/// Returns the attempt that decides about a slot. Versions order equal outcomes, because clocks may go back.
pub(super) fn decisive<'a>(
    store: &Store,
    service: &Service,
    slot: &'a [Arc<Task>],
) -> Option<(Outcome, &'a Arc<Task>)> {
    slot.iter()
        .filter(|task| is_attempt(service, task))
        .filter_map(|task| Some((Outcome::of(store, task)?, task)))
        .max_by_key(|(outcome, task)| (*outcome, task.meta.version, task.restart.attempts))
}
