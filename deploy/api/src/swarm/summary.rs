//! The summary of the cluster: a line for each node and service, however many tasks they have.

pub(crate) mod tasks;

use std::sync::Arc;
use std::time::Duration;

use shoal_manager_core::hosts::problems;
use shoal_manager_core::is_up_to_date;
use shoal_manager_core::store::Store;
use shoal_proto::object::{Node, Service, UpdateStatus};
use shoal_proto::rollout::Hold;
use shoal_proto::stack::NAMESPACE_LABEL;
use shoal_proto::task_state::TaskState;
use shoal_proto::time::Timestamp;

use super::access::Cluster;
use super::model::TaskPhase;
use super::{model, services};
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Response, json};

/// A service that crashes again and again has all its tasks now and then. Its failures count for
/// this long, so that it does not look healthy in between.
const RECENT: Duration = Duration::from_secs(5 * 60);

pub(crate) async fn show(context: Arc<Context>, _: Request) -> Result<Response, ApiError> {
    let cluster = Cluster::open(&context).await?;
    let mut managers = cluster.managers().await;
    let now = cluster.manager().now();

    let nodes = cluster
        .nodes()
        .map(|one| node(&cluster, one, managers.remove(&one.id)));
    let services = cluster.services().filter(|one| !one.pending_delete);
    json(&model::Summary {
        nodes: nodes.collect(),
        services: services.map(|one| service(&cluster, one, now)).collect(),
    })
}

fn node(store: &Store, node: &Node, manager: Option<model::ManagerStatus>) -> model::NodeSummary {
    let usage = store.node_usage(node.id);
    let resources = node.description.as_ref().map(|known| &known.resources);
    let problems = problems(store, node).into_iter();

    model::NodeSummary {
        id: node.id.to_string(),
        name: store.node_name(node.id),
        state: node.status.state.as_str(),
        availability: node.spec.availability.as_str(),
        addr: node.status.addr,
        manager,
        tasks: usage.map_or(0, |usage| usage.tasks),
        nano_cpus: model::Reservation {
            total: resources.map_or(0, |all| all.nano_cpus),
            reserved: usage.map_or(0, |usage| usage.nano_cpus),
        },
        memory_bytes: model::Reservation {
            total: resources.map_or(0, |all| all.memory_bytes),
            reserved: usage.map_or(0, |usage| usage.memory_bytes),
        },
        problems: problems.map(|problem| problem.message).collect(),
    }
}

fn service(store: &Store, service: &Arc<Service>, now: Timestamp) -> model::ServiceSummary {
    let mut recent_failures = 0;
    let mut newest_error = None;
    for task in store.notable_tasks(service.id) {
        // A program that puts itself into the background exits without an error, again and again.
        let has_quit = task.status.state == TaskState::Complete && !service.spec.mode.is_job();
        let error = if has_quit {
            "the container exited with code 0"
        } else {
            &task.status.error
        };
        if error.is_empty() || !is_up_to_date(store, task, service) {
            continue;
        }
        match tasks::phase(store, task) {
            TaskPhase::Failed => recent_failures += usize::from(now.since(task.ended_at) < RECENT),
            TaskPhase::Waiting | TaskPhase::Starting => {}
            _ if has_quit => {}
            _ => continue,
        }
        newest_error = newest_error.max(Some((task.meta.created_at, error)));
    }

    model::ServiceSummary {
        id: service.id.to_string(),
        name: service.spec.name.clone(),
        stack: service.spec.labels.get(NAMESPACE_LABEL).cloned(),
        image: service.spec.task.container.image.clone(),
        mode: services::mode_name(service),
        status: services::status(store, service),
        update: service.update_status.as_ref().map(update),
        run_state: service.job.run().map(|run| run.state.as_str()),
        recent_failures,
        error: newest_error.map(|(_, error)| error.to_owned()),
    }
}

fn update(status: &UpdateStatus) -> model::UpdateSummary {
    model::UpdateSummary {
        state: status.state.as_str(),
        message: status.message.clone(),
        hold: status.hold.map(|hold| match hold {
            Hold::Canary => "canary",
            Hold::User => "user",
        }),
        rollback_reason: status.rollback_reason.clone(),
    }
}

#[cfg(test)]
mod tests {
    use shoal_manager_core::change::Change;
    use shoal_proto::id::TaskId;
    use shoal_proto::object::Task;

    use super::super::test_store::{self, NODE, SERVICE};
    use super::*;

    #[test]
    fn a_node_counts_the_tasks_that_have_not_ended() {
        let store = test_store::store();
        let summary = node(&store, store.node(NODE).unwrap(), None);
        assert_eq!((summary.name.as_str(), summary.tasks), ("one", 2));
    }

    #[test]
    fn an_exit_without_an_error_explains_a_missing_task() {
        let mut store = test_store::store();
        let mut task = Task::clone(store.task(TaskId::from_bits(11)).unwrap());
        task.status.state = TaskState::Complete;
        store
            .apply(2, Timestamp::ZERO, &[Change::put(task)])
            .unwrap();

        let summary = service(&store, store.service(SERVICE).unwrap(), Timestamp::ZERO);
        assert!(summary.error.unwrap().contains("code 0"));
    }

    #[test]
    fn only_recent_failures_of_the_current_spec_count() {
        let mut store = test_store::store();
        let now = Timestamp::from_seconds(2);
        let failures = [(10, "old spec"), (11, "exit 1")].map(|(like, error)| {
            let mut task = Task::clone(store.task(TaskId::from_bits(like)).unwrap());
            task.id = TaskId::from_bits(like + 10);
            task.networks.clear();
            task.status.state = TaskState::Failed;
            task.status.error = error.to_owned();
            task.ended_at = now;
            Change::create(Arc::new(task))
        });
        store.apply(2, now, &failures).unwrap();

        let at = |time| service(&store, store.service(SERVICE).unwrap(), time);
        assert_eq!(at(now).recent_failures, 1);
        assert_eq!(at(now).error.as_deref(), Some("exit 1"));
        assert_eq!(at(now.after(RECENT)).recent_failures, 0);
    }
}
