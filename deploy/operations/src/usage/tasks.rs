//! The present usage of tasks, for `service stats`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use futures::future::join_all;
use serde_json::Value;
use shoal_api_types::{ClusterStats, TaskStats};
use shoal_manager_core::store::Store;
use shoal_proto::id::TaskId;
use shoal_proto::object::Task;

use crate::context::Context;
use crate::error::ApiError;
use crate::remote::{self, target};
use crate::request::Request;
use crate::response::{Response, json};
use crate::swarm::access::Cluster;

/// Answers a manager with the stats of the running tasks: those of each `service`, or all without the parameter.
pub(crate) async fn measure(context: Arc<Context>, request: Request) -> Result<Response, ApiError> {
    let services = request.query.all("service");
    let mut tasks = context.engine.running_tasks();
    tasks.retain(|task| services.is_empty() || services.contains(&task.service.to_string()));

    let containers = context.engine.containers();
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
    json(&measured.collect::<BTreeMap<_, _>>())
}

pub(crate) async fn collect(context: Arc<Context>, request: Request) -> Result<Response, ApiError> {
    let cluster = Cluster::open(&context).await?;
    let targets = request.query.all("target");
    let wants_all = request.query.flag("all");
    let tasks = selected(&cluster, &targets, wants_all)?;
    let live = tasks
        .values()
        .filter(|task| target::is_live(&cluster, task));
    let nodes: BTreeSet<_> = live.filter_map(|task| task.node_id).collect();

    let mut path = "/stats?".to_owned();
    if !targets.is_empty() {
        let services: BTreeSet<_> = tasks.values().map(|task| task.service_id).collect();
        path.extend(services.iter().map(|id| format!("service={id}&")));
    }

    let mut shown = ClusterStats::default();
    let mut measured = BTreeMap::<_, BTreeMap<String, Value>>::new();
    for (node, answer) in remote::from_each(cluster.manager(), Vec::from_iter(nodes), &path).await {
        match answer {
            Ok(stats) => drop(measured.insert(node, stats)),
            Err(error) => shown.warnings.push(error.message().to_owned()),
        }
    }

    for task in tasks.values() {
        let stats = task
            .node_id
            .and_then(|node| measured.get_mut(&node)?.remove(&task.id.to_string()));
        if let Some(stats) = stats.or(wants_all.then_some(Value::Null)) {
            let task = target::shown(&cluster, task);
            shown.tasks.push(TaskStats { task, stats });
        }
    }
    json(&shown)
}

/// Without targets, returns the tasks of all services.
fn selected<'a>(
    store: &'a Store,
    targets: &[String],
    wants_all: bool,
) -> Result<BTreeMap<TaskId, &'a Arc<Task>>, ApiError> {
    let admits = |task: &Task| wants_all || target::is_live(store, task);
    let mut tasks = Vec::new();
    if targets.is_empty() {
        tasks.extend(store.tasks().filter(|task| admits(task)));
    }
    for text in targets {
        tasks.extend(target::all(store, text, admits)?);
    }
    Ok(tasks.into_iter().map(|task| (task.id, task)).collect())
}
