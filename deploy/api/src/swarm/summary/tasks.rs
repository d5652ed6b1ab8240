//! Summaries of the tasks of one service or node.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_manager_core::slot::is_up_to_date;
use shoal_manager_core::store::Store;
use shoal_operations::tasks::lacks_node;
use shoal_proto::object::{Task, TaskState};

use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Response, json};
use crate::swarm::access::Cluster;
use crate::swarm::convert::error_with_restarts;
use crate::swarm::find;
use crate::swarm::model::{TaskPhase, TaskSummaries, TaskSummary};

type Answer = Result<Response, ApiError>;

/// Further tasks are only counted.
const LIMIT: usize = 1_000;

pub(crate) async fn of_service(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let id = find::service(&cluster, request.id())?.id;
    json(&summaries(&cluster, cluster.tasks_of_service(id), LIMIT))
}

pub(crate) async fn of_node(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let id = find::node(&cluster, request.id())?.id;
    json(&summaries(&cluster, cluster.tasks_of_node(id), LIMIT))
}

fn summaries<'a>(
    store: &Store,
    tasks: impl Iterator<Item = &'a Arc<Task>>,
    limit: usize,
) -> TaskSummaries {
    let mut tasks = Vec::from_iter(tasks.map(|task| (phase(store, task), task)));
    tasks.sort_by_key(|(phase, task)| (*phase, task.slot, Reverse(task.meta.created_at)));

    let mut phases = BTreeMap::new();
    for (phase, _) in &tasks {
        *phases.entry(*phase).or_default() += 1;
    }

    let listed = tasks.into_iter().take(limit);
    TaskSummaries {
        phases,
        tasks: listed
            .map(|(phase, task)| summary(store, task, phase))
            .collect(),
    }
}

fn phase(store: &Store, task: &Task) -> TaskPhase {
    let service = store.service(task.service_id);
    let is_current = || service.is_some_and(|service| is_up_to_date(store, task, service));

    match task.status.state {
        TaskState::Failed | TaskState::Rejected => TaskPhase::Failed,
        state if state.is_terminal() => TaskPhase::Ended,
        _ if task.node_id.is_some() && lacks_node(store, task) => TaskPhase::Lost,
        _ if task.desired_state >= TaskState::Shutdown => TaskPhase::Stopping,
        TaskState::Running if is_current() => TaskPhase::Running,
        TaskState::Running => TaskPhase::Outdated,
        state if state < TaskState::Assigned || state == task.desired_state => TaskPhase::Waiting,
        _ => TaskPhase::Starting,
    }
}

fn summary(store: &Store, task: &Task, phase: TaskPhase) -> TaskSummary {
    TaskSummary {
        id: task.id.to_string(),
        service: task.service_name.to_string(),
        slot: task.slot,
        node_id: task.node_id.map(|id| id.to_string()),
        node: task.node_id.map(|id| store.node_name(id)),
        image: task.spec.container.image.clone(),
        phase,
        state: task.status.state.into_str(),
        since: task.status.timestamp.to_string(),
        error: error_with_restarts(task),
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::id::{NodeId, TaskId};

    use super::*;
    use crate::swarm::test_store;

    #[test]
    fn a_cut_list_keeps_the_unsettled_tasks_and_counts_all() {
        let store = test_store::store();
        let list = summaries(&store, store.tasks(), 2);

        let listed = Vec::from_iter(list.tasks.iter().map(|task| task.phase));
        assert_eq!(listed, [TaskPhase::Starting, TaskPhase::Running]);
        assert_eq!(list.phases[&TaskPhase::Ended], 1);
    }

    #[test]
    fn the_phase_follows_from_both_states_and_the_node() {
        use TaskState::{Pending, Ready, Rejected, Running, Shutdown};

        let store = test_store::store();
        let mut old = Task::clone(store.task(TaskId::from_bits(10)).unwrap());
        for (state, desired, expected) in [
            (Rejected, Shutdown, TaskPhase::Failed),
            (Pending, Running, TaskPhase::Waiting),
            (Ready, Ready, TaskPhase::Waiting),
            (Ready, Running, TaskPhase::Starting),
            (Running, Running, TaskPhase::Outdated),
            (Running, Shutdown, TaskPhase::Stopping),
        ] {
            old.status.state = state;
            old.desired_state = desired;
            assert_eq!(phase(&store, &old), expected, "{state:?}, {desired:?}");
        }

        old.node_id = Some(NodeId::from_bits(99));
        assert_eq!(phase(&store, &old), TaskPhase::Lost);
    }
}
