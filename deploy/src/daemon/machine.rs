//! Connects the node with the real host and its engine.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use ipnet::Ipv4Net;
use shoal_agent::{Agent, AgentHandle};
use shoal_engine::Engine;
use shoal_engine::cluster::ClusterNetworks;
use shoal_engine::network::{ClusterNetworkState, routed_networks};
use shoal_engine_sys::netlink::{Family, NetlinkSocket};
use shoal_manager::ManagerOptions;
use shoal_node::DATA_PATH_PORT;
use shoal_node::address::{self, Interfaces};
use shoal_node::machine::{AgentStart, Machine, Overlays};
use shoal_operations::advisories::AdvisoryStore;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;

use super::attachments::Attachments;
use super::copies::Copies;
use super::disk::{DiskWatch, MinFree};
use super::exchange;
use super::executor::{EngineExecutor, Servers};
use super::host_network::HostWatch;
use super::probes;
use super::pulls::HelperLogins;
use super::tags::EngineTags;

#[derive(Debug)]
pub(super) struct RealMachine {
    pub(super) engine: Engine,
    pub(super) servers: Servers,
    pub(super) advisories: Arc<AdvisoryStore>,
    /// `None` if the node does not watch its disk.
    pub(super) min_free_disk: Option<MinFree>,
}

impl Machine for RealMachine {
    fn interfaces(&self) -> Result<Interfaces, Failure> {
        address::interfaces()
    }

    fn has_address(&self, addr: IpAddr) -> bool {
        address::is_here(addr)
    }

    fn routed_networks(&self) -> Result<Vec<Ipv4Net>, Failure> {
        let socket = NetlinkSocket::open(Family::Route);
        let mut socket = socket.map_err(|error| Failure::internal(&error))?;
        routed_networks(&mut socket).map_err(|error| Failure::internal(&error))
    }

    fn configure_manager(&self, options: &mut ManagerOptions) {
        options.logins = Some(Arc::new(HelperLogins(self.engine.registry().clone())));
        options.advisories = Some(self.advisories.matcher());
        options.release_memory = shoal_engine_sys::memory::release_heap;
        options.tags = Some(Arc::new(EngineTags(self.engine.clone())));
    }

    fn start_agent(&self, start: AgentStart) -> (AgentHandle, Arc<dyn Overlays>) {
        let engine = &self.engine;
        let entropy = start.options.entropy.clone();
        let host = HostWatch::new(engine.networks().controller().clone(), &start);
        let executor = EngineExecutor::new(
            engine.clone(),
            Arc::clone(&start.identity),
            start.data_path_addr,
            start.data_path_port,
            Arc::clone(&host),
            self.servers.clone(),
        );
        let (agent, handle) = Agent::new(start.options, Arc::new(executor.clone()));
        executor.pulls().set_agent(handle.clone());

        let attachments = Attachments::new(engine.clone(), handle.clone(), executor.held());
        engine.enter_cluster(Arc::clone(&attachments) as Arc<dyn ClusterNetworks>);

        let AgentStart { tracker, stop, .. } = start;
        let labels = follow_labels(engine.clone(), handle.clone());
        tracker.spawn(agent.run(stop.clone()));
        let copies = Copies::new(
            engine.clone(),
            executor.pulls(),
            handle.clone(),
            start.identity.node_id(),
        );
        tracker.spawn(stop.clone().run_until_cancelled_owned(copies.run()));
        if let Some(min_free) = self.min_free_disk {
            let disk = DiskWatch::new(engine.clone(), executor.pulls(), min_free);
            tracker.spawn(stop.clone().run_until_cancelled_owned(disk.run()));
        }
        tracker.spawn(exchange::run(
            start.listen_ip,
            start.identity,
            engine.registry().clone(),
            handle.clone(),
            stop.clone(),
        ));
        tracker.spawn(Arc::clone(&attachments).run(entropy, stop.clone()));
        let watching = host.run(handle.clone());
        tracker.spawn(stop.clone().run_until_cancelled_owned(watching));
        let probes = probes::run(engine.clone(), handle.clone());
        tracker.spawn(stop.clone().run_until_cancelled_owned(probes));
        tracker.spawn(stop.run_until_cancelled_owned(labels));

        let overlays = EngineOverlays {
            executor,
            attachments,
        };
        (handle, Arc::new(overlays))
    }

    fn stay_outside(&self) {
        self.engine.stay_outside();
    }

    fn has_tasks(&self) -> bool {
        !self.engine.list_task_containers().is_empty()
    }

    fn remove_tasks(&self) -> BoxFuture<'_, ()> {
        remove_tasks(&self.engine).boxed()
    }
}

#[derive(Debug)]
struct EngineOverlays {
    executor: EngineExecutor,
    attachments: Arc<Attachments>,
}

impl Overlays for EngineOverlays {
    fn set_data_path_addr(&self, addr: IpAddr) -> BoxFuture<'_, Result<(), Failure>> {
        self.executor.set_data_path_addr(addr).boxed()
    }

    fn release_addresses(&self) -> BoxFuture<'_, ()> {
        self.attachments.release_all().boxed()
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

async fn remove_tasks(engine: &Engine) {
    engine.leave_cluster_networks().await;
    let tasks = engine.list_task_containers().into_iter();
    let removals = tasks.map(async |container| {
        if let Err(failure) = super::executor::stop_and_remove(engine, &container.id).await {
            tracing::warn!(
                container = container.id,
                error = failure.message,
                "cannot remove the container of a task"
            );
        }
    });
    join_all(removals).await;
    let nothing = ClusterNetworkState {
        node_id: NodeId::default(),
        data_path_addr: Ipv4Addr::UNSPECIFIED.into(),
        data_path_port: DATA_PATH_PORT,
        networks: BTreeMap::new(),
        published: BTreeMap::new(),
    };
    if let Err(failure) = engine.networks().apply_cluster(nothing).await {
        tracing::warn!(
            error = failure.message,
            "cannot remove the cluster's networks from this node"
        );
    }
}
