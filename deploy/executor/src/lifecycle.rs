//! Starts a node's work for its cluster, and removes what is left of it after the node has left.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use shoal_agent::{Agent, AgentHandle};
use shoal_engine::Engine;
use shoal_engine::cluster::ClusterNetworks;
use shoal_engine::network::ClusterNetworkState;
use shoal_node::DATA_PATH_PORT;
use shoal_node::machine::{AgentStart, Overlays};
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::object::Task;

use crate::checkup;
use crate::executor::{EngineExecutor, Servers};
use crate::image_port;
use crate::images::copies::Copies;
use crate::images::prunes;
use crate::images::pulls::Pulls;
use crate::logs;
use crate::network::Networks;
use crate::network::attachments::Attachments;
use crate::network::probes;
use crate::storage::copies::{self, EngineVolumes};
use crate::storage::disk::{DiskWatch, MinFree};
use crate::storage::transfer::Transfers;
use crate::task::{Shared, open_requests, stop_and_remove};

/// Starts an agent that runs its tasks on `engine`, and the loops around it. They end when `start.stop` is cancelled.
/// Without `min_free_disk`, the node does not watch its disk.
pub fn start_agent(
    engine: &Engine,
    servers: Servers,
    min_free_disk: Option<MinFree>,
    start: AgentStart,
) -> (AgentHandle, Arc<dyn Overlays>) {
    let entropy = start.options.entropy.clone();
    let networks = Arc::new(Networks::new(engine, &start, Arc::clone(&servers.proxy)));
    let pulls = Arc::new(Pulls::new(engine.clone(), Arc::clone(&start.identity)));
    let inherited = engine.list_task_containers().into_iter();
    let shared = Shared {
        engine: engine.clone(),
        node_id: start.identity.node_id(),
        networks: Arc::clone(&networks),
        pulls: Arc::clone(&pulls),
        inherited_tasks: inherited.map(|container| container.task).collect(),
    };
    let transfers = Transfers::new(
        engine.volumes().store(),
        Some(Arc::clone(&servers.backups)),
        engine.options().remap.clone(),
        start.tracker.clone(),
    );
    let volumes = || {
        let identity = Arc::clone(&start.identity);
        EngineVolumes::new(Arc::clone(&transfers), identity, Arc::clone(&pulls))
    };
    let backups = Arc::clone(&servers.backups);
    let membership = backups.while_member(Arc::new(volumes()), start.stop.clone());
    start.tracker.spawn(membership);
    let is_image_port_taken = Arc::clone(&servers.is_image_port_taken);
    let findings = servers.findings.clone();
    let executor = Arc::new(EngineExecutor::new(
        shared,
        servers,
        volumes(),
        findings.clone(),
    ));
    let (agent, handle) = Agent::new(start.options, executor);
    pulls.set_agent(handle.clone());

    let attachments = Attachments::new(engine.clone(), handle.clone(), networks.held());
    engine.enter_cluster(Arc::clone(&attachments) as Arc<dyn ClusterNetworks>);

    let AgentStart { tracker, stop, .. } = start;
    let labels = follow_labels(engine.clone(), handle.clone());
    tracker.spawn(agent.run(stop.clone()));
    let copies = Copies::new(
        engine.clone(),
        Arc::clone(&pulls),
        handle.clone(),
        start.identity.node_id(),
    );
    tracker.spawn(stop.clone().run_until_cancelled_owned(copies.run()));
    if let Some(min_free) = min_free_disk {
        let disk = DiskWatch::new(engine.clone(), pulls, min_free, findings.clone());
        tracker.spawn(stop.clone().run_until_cancelled_owned(disk.run()));
    }
    let examining = checkup::run(engine.clone(), findings);
    tracker.spawn(stop.clone().run_until_cancelled_owned(examining));
    let forgetting = logs::keep_forgetting(engine.clone(), handle.clone());
    tracker.spawn(stop.clone().run_until_cancelled_owned(forgetting));
    tracker.spawn(image_port::run(
        start.listen_ip,
        start.identity,
        engine.registry().clone(),
        transfers,
        handle.clone(),
        is_image_port_taken,
        stop.clone(),
    ));
    tracker.spawn(Arc::clone(&attachments).run(entropy, stop.clone()));
    let watching = Arc::clone(&networks.host).run(handle.clone());
    tracker.spawn(stop.clone().run_until_cancelled_owned(watching));
    let routes = Arc::clone(&networks.routes).run(Arc::clone(&networks.host), handle.clone());
    tracker.spawn(stop.clone().run_until_cancelled_owned(routes));
    let probes = probes::run(engine.clone(), handle.clone(), Arc::clone(&networks.routes));
    tracker.spawn(stop.clone().run_until_cancelled_owned(probes));
    tracker.spawn(stop.run_until_cancelled_owned(labels));

    let overlays = EngineOverlays {
        engine: engine.clone(),
        networks,
        attachments,
    };
    (handle, Arc::new(overlays))
}

#[derive(Debug)]
struct EngineOverlays {
    engine: Engine,
    networks: Arc<Networks>,
    attachments: Arc<Attachments>,
}

impl Overlays for EngineOverlays {
    fn set_data_path_addr(&self, addr: IpAddr) -> BoxFuture<'_, Result<(), Failure>> {
        self.networks.set_data_path_addr(addr).boxed()
    }

    fn release_addresses(&self) -> BoxFuture<'_, ()> {
        self.attachments.release_all().boxed()
    }

    fn await_clients(&self, tasks: Vec<Arc<Task>>) -> BoxFuture<'_, ()> {
        let waits = tasks.into_iter().map(move |task| async move {
            if let Some(found) = self.engine.find_task_container(task.id, &task.name()) {
                open_requests::wait(&task, found.pid, &self.networks.routes).await;
            }
        });
        join_all(waits).map(drop).boxed()
    }
}

/// Starts a new session when the engine's labels change, because the node sends its labels only at the
/// start of a session.
async fn follow_labels(engine: Engine, agent: AgentHandle) {
    let mut reconfigurations = engine.reconfigurations();
    let mut labels = engine.options().labels.clone();
    while reconfigurations.changed().await.is_ok() {
        let now = engine.options().labels.clone();
        if now != labels {
            labels = now;
            agent.reconnect();
        }
    }
}

/// Removes the containers of all tasks, the proxy, and the cluster's networks. The cluster's volumes become plain ones.
pub async fn remove_tasks(engine: &Engine, servers: &Servers) {
    if let Err(failure) = servers.proxy.stop().await {
        tracing::warn!(
            error = failure.message,
            "cannot stop the proxy of the routes"
        );
    }
    engine.leave_cluster_networks().await;
    let tasks = engine.list_task_containers().into_iter();
    let removals = tasks.map(async |container| {
        if let Err(failure) = stop_and_remove(engine, &container.id).await {
            tracing::warn!(
                container = container.id,
                error = failure.message,
                "cannot remove the container of a task"
            );
        }
    });
    join_all(removals).await;
    let logs = engine.task_logs();
    if let Err(failure) = logs.forget(logs.services()).await {
        tracing::warn!(%failure, "cannot remove the logs of tasks");
    }
    copies::release(&engine.volumes().store()).await;
    prunes::release(engine).await;
    let nothing = ClusterNetworkState {
        node_id: NodeId::default(),
        data_path_addr: Ipv4Addr::UNSPECIFIED.into(),
        data_path_port: DATA_PATH_PORT,
        networks: BTreeMap::new(),
        published: Default::default(),
        tunnel: None,
    };
    if let Err(failure) = engine.networks().apply_cluster(nothing).await {
        tracing::warn!(
            error = failure.message,
            "cannot remove the cluster's networks from this node"
        );
    }
}
