//! Keeps this node's proxy in step with the routes and the endpoints of the routing mesh.
//!
//! ## Design notes
//! The mesh is not encrypted by default, and encrypting it would need another open port and lower the MTU of running
//! tasks. So a request for a task on another node goes to that node's proxy, in TLS: the *hop*. Its listener is on the
//! node's address in the mesh, so firewalls need no new rule.
//!
//! Until the agent has a state, the loop leaves the proxy of an earlier daemon alone. Each turn of the loop confirms the
//! table if the node has a session, so the proxy takes a daemon that hangs for one that has ended.

mod table;

use std::collections::BTreeSet;
use std::net::TcpListener;
use std::sync::Arc;
use std::time::Duration;

use shoal_agent::AgentHandle;
use shoal_agent::assignments::NetworkView;
use shoal_engine::network::NetworkController;
use shoal_proto::assignment::EndpointOwner;
use shoal_proto::error::Failure;
use shoal_proto::id::{NodeId, ServiceId, TaskId};
use shoal_proto::network::route::{HOP_PORT, HTTP_PORT, HTTPS_PORT};
use shoal_proxy::{Place, Ports, Proxy, Table, Wanted};
use tokio::sync::watch;
use tokio::time::{Instant, sleep};

use super::host_network::HostWatch;

/// Period in which a port that was taken is tried again, and a new router of the mesh gets its listener. It must be
/// well below `shoal_proxy::limits::TABLE_CURRENT`.
const PERIOD: Duration = Duration::from_secs(2);

/// The part of the proxy's table that a stopping task has to know.
#[derive(Debug, Default)]
pub(crate) struct Served {
    /// The tasks of this node to which the proxy opens connections.
    pub(crate) local: BTreeSet<TaskId>,
    /// The services that have a task for new requests.
    pub(crate) answering: BTreeSet<ServiceId>,
}

impl Served {
    fn of(table: &Table) -> Self {
        let tasks = table.services.iter().flat_map(|service| &service.tasks);
        let local = tasks.filter(|task| matches!(task.place, Place::Local(_)));
        let answering = table.services.iter().filter(|one| !one.tasks.is_empty());
        Self {
            local: local.map(|task| task.id).collect(),
            answering: answering.map(|service| service.id).collect(),
        }
    }
}

#[derive(Debug)]
pub(crate) struct Routes {
    proxy: Arc<Proxy>,
    networks: NetworkController,
    node: NodeId,
    /// The last state that the kernel has got.
    pub(crate) view: watch::Sender<Option<Arc<NetworkView>>>,
    pub(crate) served: watch::Sender<Served>,
    /// The tasks that do not answer the node's pings.
    silent: watch::Sender<BTreeSet<EndpointOwner>>,
}

/// The listener for the proxies of other nodes.
struct Hop {
    listener: Option<Arc<TcpListener>>,
    next_check: Instant,
}

impl Routes {
    pub(crate) fn new(proxy: Arc<Proxy>, networks: NetworkController, node: NodeId) -> Self {
        Self {
            proxy,
            networks,
            node,
            view: watch::Sender::new(None),
            served: watch::Sender::default(),
            silent: watch::Sender::default(),
        }
    }

    /// Sends requests to these tasks only if no other task can take them.
    pub(crate) fn avoid(&self, silent: BTreeSet<EndpointOwner>) {
        self.silent
            .send_if_modified(|known| std::mem::replace(known, silent) != *known);
    }

    /// Runs until the caller drops the future. The proxy then goes on with its last table.
    pub(crate) async fn run(self: Arc<Self>, host: Arc<HostWatch>, agent: AgentHandle) {
        let session = agent.session();
        let mut verdicts = self.silent.subscribe();
        let mut views = self.view.subscribe();
        let mut hop = Hop {
            listener: self.proxy.hop_listener().await,
            next_check: Instant::now(),
        };
        let mut is_stopped = false;
        loop {
            let view = views.borrow_and_update().clone();
            let silent = verdicts.borrow_and_update().clone();
            let has_session = session.borrow().connected;
            let lacks_keys = view.as_ref().is_some_and(|view| view.lacks_keys);
            let wanted = view
                .as_deref()
                .map(|view| self.wanted(view, &silent, has_session));
            let result = match wanted {
                None => Ok(()),
                // A stored state may lag, and no successor would get the keys of a surviving proxy.
                Some(None) if is_stopped || lacks_keys => Ok(()),
                Some(None) => {
                    hop.listener = None;
                    self.served.send_replace(Served::default());
                    self.proxy.stop().await.inspect(|()| is_stopped = true)
                }
                Some(Some(wanted)) => {
                    is_stopped = false;
                    self.apply(wanted, &mut hop).await
                }
            };
            host.note_proxy_error(result.err());

            let is_idle = is_stopped || view.is_none();
            tokio::select! {
                _ = views.changed() => {}
                _ = verdicts.changed() => {}
                () = sleep(PERIOD), if !is_idle => {}
                () = self.proxy.ended(), if !is_idle => {}
            }
        }
    }

    /// Returns `None` if the node needs no proxy.
    fn wanted(
        &self,
        view: &NetworkView,
        silent: &BTreeSet<EndpointOwner>,
        has_session: bool,
    ) -> Option<Wanted> {
        let settings = view.proxy.as_deref()?;
        if !settings.serves && !table::has_tasks_on(view, self.node) {
            return None;
        }

        Some(Wanted {
            table: table::build(view, settings, self.node, silent, |addr| {
                self.networks.mesh_address(addr)
            }),
            is_current: has_session && !view.lacks_keys,
            certificates: view.certificates.clone(),
            public: settings.serves.then_some(Ports {
                http: HTTP_PORT,
                https: HTTPS_PORT,
            }),
            hop: None,
        })
    }

    async fn apply(&self, mut wanted: Wanted, hop: &mut Hop) -> Result<(), Failure> {
        let mut listening = Ok(());
        if hop.listener.is_none() || Instant::now() >= hop.next_check {
            hop.next_check = Instant::now() + PERIOD;
            // The port is free again only if the node has a new router or a new address.
            match self.networks.listen_on_mesh(HOP_PORT).await {
                Ok(Some(listener)) => hop.listener = Some(Arc::new(listener)),
                other => listening = other.map(drop),
            }
        }

        wanted.hop.clone_from(&hop.listener);
        let applied = self.proxy.apply(&wanted).await;
        self.served.send_replace(Served::of(&wanted.table));
        applied.and(listening)
    }
}
