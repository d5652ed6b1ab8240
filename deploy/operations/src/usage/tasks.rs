//! The present usage of tasks, for `service stats`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use serde_json::Value;
use shoal_api_types::{ClusterStats, TaskStats};
use shoal_engine::Engine;
use shoal_engine::model::Stats;
use shoal_manager::ManagerHandle;
use shoal_manager_core::store::Store;
use shoal_proto::id::{ServiceId, TaskId};
use shoal_proto::object::Task;

use super::requests::Measurement;
use crate::remote;
use crate::tasks::{self, is_live};

/// Returns the stats of this node's tasks by their ids: those of the services, or all if the list is empty.
pub async fn measure(engine: &Engine, services: &[String]) -> BTreeMap<String, Stats> {
    let mut tasks = engine.running_tasks();
    tasks.retain(|task| services.is_empty() || services.contains(&task.service.to_string()));

    let containers = engine.containers();
    let samples = join_all(
        tasks
            .iter()
            .map(|task| containers.stats(&task.container, false)),
    )
    .await;
    // A container that was removed in the meantime has no sample.
    let measured = tasks
        .iter()
        .zip(samples)
        .filter_map(|(task, stats)| Some((task.task.to_string(), stats.ok()?)));
    measured.collect()
}

/// Asks the nodes of the tasks, and the serving nodes about the `routed` services. With `wants_all`, tasks without
/// stats are listed, too.
pub async fn collect(
    manager: &ManagerHandle,
    store: &Store,
    tasks: BTreeMap<TaskId, &Arc<Task>>,
    routed: BTreeSet<ServiceId>,
    is_whole_cluster: bool,
    wants_all: bool,
) -> ClusterStats {
    let live = tasks.values().filter(|task| is_live(store, task));
    let nodes: BTreeSet<_> = live.filter_map(|task| task.node_id).collect();

    let mut path = "/stats?".to_owned();
    if !is_whole_cluster {
        let services: BTreeSet<_> = tasks.values().map(|task| task.service_id).collect();
        path.extend(services.iter().map(|id| format!("service={id}&")));
    }

    let (answers, requests) = tokio::join!(
        remote::from_each(manager, Vec::from_iter(nodes), &path),
        measure_requests(manager, store, &routed, is_whole_cluster),
    );

    let mut shown = ClusterStats::default();
    let mut measured = BTreeMap::<_, BTreeMap<String, Value>>::new();
    for (node, answer) in answers {
        match answer {
            Ok(stats) => drop(measured.insert(node, stats)),
            Err(error) => shown.warnings.push(error.message),
        }
    }

    for task in tasks.values() {
        let stats = task
            .node_id
            .and_then(|node| measured.get_mut(&node)?.remove(&task.id.to_string()));
        if let Some(stats) = stats.or(wants_all.then_some(Value::Null)) {
            let is_routed = routed.contains(&task.service_id);
            shown.tasks.push(TaskStats {
                task: tasks::shown(store, task),
                stats,
                requests: is_routed.then(|| requests.of_task(task.service_id, task.id)),
            });
        }
    }

    let services = routed.iter().filter_map(|id| store.service(*id));
    shown.services = services.map(|one| requests.of_service(one)).collect();
    shown.warnings.extend(requests.warnings);
    shown.warnings.sort();
    shown.warnings.dedup();
    shown
}

async fn measure_requests(
    manager: &ManagerHandle,
    store: &Store,
    routed: &BTreeSet<ServiceId>,
    is_whole_cluster: bool,
) -> Measurement {
    if routed.is_empty() {
        return Measurement::default();
    }

    // The ids of all services might not fit into the path of a request.
    let named = routed.iter().copied().filter(|_| !is_whole_cluster);
    Measurement::take(manager, store, &Vec::from_iter(named)).await
}
