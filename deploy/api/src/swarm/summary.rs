//! The summary of the cluster: a line for each node and service, however many tasks they have.

pub(crate) mod tasks;

use std::sync::Arc;

use shoal_manager_core::network::certificates::Statuses;
use shoal_manager_core::report::health::{Health, ManagerFault, NodeHealth, ServiceHealth};
use shoal_manager_core::store::Store;
use shoal_operations::certificates;
use shoal_proto::error::Failure;
use shoal_proto::object::job::RunState;
use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_proto::object::{Node, Service, UpdateStatus};
use shoal_proto::time::Timestamp;

use super::access::Cluster;
use super::{model, services};
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Response, json};

pub(crate) async fn show(context: Arc<Context>, _: Request) -> Result<Response, ApiError> {
    let cluster = Cluster::open(&context).await?;
    let mut managers = cluster.managers().await;
    let now = cluster.manager().now();
    let store = Store::clone(&cluster);
    let hosts = tokio::task::spawn_blocking(move || certificates::statuses(&store, now)).await;
    let hosts = hosts.map_err(|error| Failure::internal(&error))?;

    let nodes = cluster
        .nodes()
        .map(|one| node(&cluster, one, managers.remove(&one.id)));
    let services = cluster.services().filter(|one| !one.pending_delete);
    json(&model::Summary {
        nodes: nodes.collect(),
        services: services
            .map(|one| service(&cluster, one, &hosts, now))
            .collect(),
    })
}

fn node(store: &Store, node: &Node, manager: Option<model::ManagerStatus>) -> model::NodeSummary {
    let usage = store.node_usage(node.id);
    let resources = node.description.as_ref().map(|known| &known.resources);
    let fault = match manager.as_ref().map(|status| status.reachability.as_str()) {
        Some("unreachable") => Some(ManagerFault::Unreachable),
        Some("diverged") => Some(ManagerFault::Diverged),
        _ => None,
    };
    let rated = NodeHealth::of(store, node, fault);

    model::NodeSummary {
        id: node.id.to_string(),
        name: store.node_name(node.id),
        state: node.status.state.into_str(),
        availability: node.spec.availability.into_str(),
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
        problems: rated.problems.into_iter().map(|one| one.detail).collect(),
        health: health(rated.health),
    }
}

fn service(
    store: &Store,
    service: &Arc<Service>,
    hosts: &Statuses,
    now: Timestamp,
) -> model::ServiceSummary {
    let rated = ServiceHealth::of(store, service, hosts, now);
    model::ServiceSummary {
        id: service.id.to_string(),
        name: service.spec.name.clone(),
        stack: service.spec.labels.get(NAMESPACE_LABEL).cloned(),
        image: service.spec.task.container.image.clone(),
        mode: service.spec.mode.into_str(),
        status: services::status(rated.tasks),
        update: service.update_status.as_ref().map(update),
        run_state: match service.job.is_running() {
            // A node may still work for an earlier run.
            true => Some(RunState::Running.into_str()),
            false => service.job.run().map(|run| run.state.into_str()),
        },
        recent_failures: rated.recent_failures,
        error: rated.error.map(str::to_owned),
        health: health(rated.health),
    }
}

fn health(Health { condition, reason }: Health) -> model::HealthSummary {
    let (state, urgency) = condition.name_and_urgency();
    model::HealthSummary {
        state,
        urgency: urgency.into_str(),
        reason,
    }
}

fn update(status: &UpdateStatus) -> model::UpdateSummary {
    model::UpdateSummary {
        state: status.state.into_str(),
        message: status.message.clone(),
        hold: status.hold.map(|hold| hold.into_str()),
        rollback_reason: status.rollback_reason.clone(),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use shoal_manager_core::store::change::Change;
    use shoal_proto::id::TaskId;
    use shoal_proto::object::{Task, TaskState};

    use super::super::test_store::{self, NODE, SERVICE};
    use super::*;

    const RECENT: Duration = Duration::from_secs(5 * 60);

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

        let summary = service(
            &store,
            store.service(SERVICE).unwrap(),
            &Statuses::new(),
            Timestamp::ZERO,
        );
        let health =
            serde_json::json!({"State": "down", "Urgency": "bad", "Reason": summary.error});
        assert_eq!(serde_json::json!(summary)["Health"], health);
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

        let at = |time| {
            service(
                &store,
                store.service(SERVICE).unwrap(),
                &Statuses::new(),
                time,
            )
        };
        assert_eq!(at(now).recent_failures, 1);
        assert_eq!(at(now).error.as_deref(), Some("exit 1"));
        assert_eq!(at(now.after(RECENT)).recent_failures, 0);
    }
}
