//! The routes about the usage of nodes, services and tasks. Each question has a second route, which answers a manager.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_manager_core::store::Store;
use shoal_operations::tasks::is_live;
use shoal_operations::usage;
use shoal_proto::id::{ServiceId, TaskId};
use shoal_proto::object::Task;

use crate::context::Context;
use crate::error::ApiError;
use crate::remote::target;
use crate::request::Request;
use crate::response::{Answer, json};
use crate::swarm::access::Cluster;
use crate::swarm::find;

pub(crate) async fn of_node(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let node = find::node(&cluster, request.id())?.id;
    json(&usage::nodes::collect(cluster.manager(), &cluster, vec![node]).await[0])
}

pub(crate) async fn of_nodes(context: Arc<Context>, _: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let nodes = cluster.nodes().map(|node| node.id).collect();
    json(&usage::nodes::collect(cluster.manager(), &cluster, nodes).await)
}

pub(crate) async fn measure_node(context: Arc<Context>, _: Request) -> Answer {
    json(&usage::nodes::measure(&context.engine).await?)
}

pub(crate) async fn of_service(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let service = find::service(&cluster, request.id())?.id;
    json(&usage::services::collect(cluster.manager(), &cluster, service).await)
}

pub(crate) async fn recall_service(context: Arc<Context>, request: Request) -> Answer {
    json(&context.operations.usage.share(service_id(request.id())?))
}

pub(crate) async fn recall_requests(context: Arc<Context>, request: Request) -> Answer {
    let service = service_id(request.id())?;
    json(&context.operations.usage.share_of_requests(service))
}

/// Tells a manager the counters of this node's proxy: those of the named services, or else all.
pub(crate) async fn count_requests(context: Arc<Context>, request: Request) -> Answer {
    let named = request.query.all("service");
    let named = named.iter().map(|text| service_id(text));
    let named: BTreeSet<_> = named.collect::<Result<_, _>>()?;

    let mut counts = (context.operations.requests)().await?;
    counts
        .services
        .retain(|id, _| named.is_empty() || named.contains(id));
    if request.query.flag("brief") {
        // The leader asks all the time, so it gets no tasks, and no services that never had a request.
        counts.services.retain(|_, service| {
            service.tasks.clear();
            service.clients != Default::default()
        });
    }
    json(&counts)
}

fn service_id(text: &str) -> Result<ServiceId, ApiError> {
    text.parse()
        .map_err(|_| ApiError::invalid("invalid service id"))
}

pub(crate) async fn of_tasks(context: Arc<Context>, request: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    let targets = request.query.all("target");
    let wants_all = request.query.flag("all");
    // The dashboard asks for the requests all the time, and must not make every node measure its tasks.
    let wants_tasks = !request.query.flag("only-requests");
    let tasks = match wants_tasks {
        true => selected(&cluster, &targets, wants_all)?,
        false => Default::default(),
    };
    let manager = cluster.manager();
    let routed = routed(&cluster, &targets, &tasks);
    let is_whole = wants_tasks && targets.is_empty();
    json(&usage::tasks::collect(manager, &cluster, tasks, routed, is_whole, wants_all).await)
}

/// Returns the selected services that have routes. Requests arrive also for a service without tasks.
fn routed(
    store: &Store,
    targets: &[String],
    tasks: &BTreeMap<TaskId, &Arc<Task>>,
) -> BTreeSet<ServiceId> {
    let named = targets
        .iter()
        .filter_map(|text| target::service(store, text));
    let mut selected = BTreeSet::from_iter(named.map(|service| service.id));
    selected.extend(tasks.values().map(|task| task.service_id));

    let all = store.routed_services().map(|service| service.id);
    all.filter(|id| targets.is_empty() || selected.contains(id))
        .collect()
}

pub(crate) async fn measure_tasks(context: Arc<Context>, request: Request) -> Answer {
    json(&usage::tasks::measure(&context.engine, &request.query.all("service")).await)
}

/// Without targets, returns the tasks of all services.
fn selected<'a>(
    store: &'a Store,
    targets: &[String],
    wants_all: bool,
) -> Result<BTreeMap<TaskId, &'a Arc<Task>>, ApiError> {
    let admits = |task: &Task| wants_all || is_live(store, task);
    let mut tasks = Vec::new();
    if targets.is_empty() {
        tasks.extend(store.tasks().filter(|task| admits(task)));
    }
    for text in targets {
        tasks.extend(target::all(store, text, admits)?);
    }
    Ok(tasks.into_iter().map(|task| (task.id, task)).collect())
}
