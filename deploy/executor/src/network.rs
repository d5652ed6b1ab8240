//! The cluster's networks on this node.
//!
//! ## Where to begin
//! - A plain container joins an overlay network: `network/attachments.rs`, and on the leader
//!   `manager/core/src/control/attachment.rs`.
//! - A client requests a routed host: `network/routes.rs`, then `engine/network/proxy/src/lib.rs`.

pub(crate) mod attachments;
mod contacts;
pub(crate) mod host_network;
pub(crate) mod probes;
pub(crate) mod routes;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use shoal_agent::assignments::NetworkView;
use shoal_engine::Engine;
use shoal_engine::network::ClusterNetworkState;
use shoal_node::machine::AgentStart;
use shoal_proto::error::Failure;
use shoal_proto::id::{NetworkId, NodeId};
use shoal_proxy::Proxy;
use tokio::sync::watch;

use self::attachments::{Held, HeldAttachments};
use self::host_network::HostWatch;
use self::routes::Routes;

/// Driver and name of each cluster network that this node knows.
pub(crate) type NetworkNames = BTreeMap<NetworkId, (String, String)>;

#[derive(Debug)]
pub(crate) struct Networks {
    engine: Engine,
    node_id: NodeId,
    data_path_addr: Mutex<IpAddr>,
    data_path_port: u16,
    pub(crate) host: Arc<HostWatch>,
    pub(crate) routes: Arc<Routes>,
    /// The last state of the cluster networks. Locked while a state is applied.
    view: tokio::sync::Mutex<Option<Arc<NetworkView>>>,
    names: Mutex<NetworkNames>,
    /// Cluster network addresses of the containers that belong to no task. Updated after each
    /// change of the networks on this node.
    held: watch::Sender<HeldAttachments>,
}

impl Networks {
    pub(crate) fn new(engine: &Engine, start: &AgentStart, proxy: Arc<Proxy>) -> Self {
        let controller = engine.networks().controller().clone();
        let node_id = start.identity.node_id();
        Self {
            engine: engine.clone(),
            node_id,
            data_path_addr: Mutex::new(start.data_path_addr),
            data_path_port: start.data_path_port,
            host: HostWatch::new(controller.clone(), start),
            routes: Arc::new(Routes::new(proxy, controller, node_id)),
            view: tokio::sync::Mutex::default(),
            names: Mutex::default(),
            held: watch::Sender::new(None),
        }
    }

    pub(crate) fn data_path_addr(&self) -> IpAddr {
        *self.data_path_addr.lock()
    }

    /// Sets the address for overlay traffic, and changes the overlay networks of this node.
    pub(crate) async fn set_data_path_addr(&self, addr: IpAddr) -> Result<(), Failure> {
        *self.data_path_addr.lock() = addr;
        let view = self.view.lock().await;
        match view.as_ref() {
            Some(view) => self.apply(view).await,
            None => Ok(()),
        }
    }

    /// Returns the cluster network addresses of the containers that belong to no task.
    pub(crate) fn held(&self) -> watch::Receiver<HeldAttachments> {
        self.held.subscribe()
    }

    pub(crate) fn names(&self) -> NetworkNames {
        self.names.lock().clone()
    }

    /// Changes the networks of this node to those that the managers have assigned.
    pub(crate) async fn set_view(&self, view: Arc<NetworkView>) -> Result<(), Failure> {
        let mut last = self.view.lock().await;
        *last = Some(Arc::clone(&view));
        let applied = self.apply(&view).await;
        self.routes.view.send_replace(Some(view));
        applied
    }

    async fn apply(&self, view: &NetworkView) -> Result<(), Failure> {
        let names = view
            .networks
            .iter()
            .map(|(id, entry)| {
                (
                    *id,
                    (entry.record.driver.clone(), entry.record.name.clone()),
                )
            })
            .collect();
        *self.names.lock() = names;
        let state = ClusterNetworkState {
            node_id: self.node_id,
            data_path_addr: self.host.source_addr(self.data_path_addr()),
            data_path_port: self.data_path_port,
            networks: view.networks.clone(),
            published: self.host.without_cluster_ports(&view.published),
            tunnel: view.tunnel.clone(),
        };
        let held = Held::of(view);
        // Disconnect containers before the networks change, because the cluster may remove a
        // network from this node together with the last address that the node uses on it.
        let has_lost = self.engine.leave_lost_places(&held.addresses()).await;
        let applied = self.engine.networks().apply_cluster(state).await;
        if let Some(tunnel) = view.tunnel_spec() {
            self.host.need_key(tunnel.key_generation);
        }
        // Publish the addresses even if a network could not be created. The containers that need
        // this network then report the error.
        let former = self.held.send_replace(Some(Arc::new(held)));
        // Only now, because a request would otherwise find the lost address in the former list.
        if has_lost || former.is_none() {
            self.engine.regain_places();
        }
        applied
    }
}
