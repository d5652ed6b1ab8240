//! Sends images to the other nodes of the cluster.
//!
//! A certificate alone gives no right to an image: before this node sends one, it asks a manager whether
//! the other node belongs to the cluster and keeps the image or has a task with it.

use std::collections::HashSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use shoal_agent::AgentHandle;
use shoal_engine::registry::{PeerGuard, Registry};
use shoal_kit::identity::NodeIdentity;
use shoal_kit::tls::{Listener, ListenerOptions};
use shoal_proto::host_network::IMAGE_PORT;
use shoal_proto::id::NodeId;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

/// Pause before the next attempt to open a port that another process uses.
const PAUSE: Duration = Duration::from_secs(10);

/// Maximum number of connections.
const CONNECTIONS: usize = 256;

/// Interval at which a manager is asked again whether a connected node may load its images.
const RECHECK: Duration = Duration::from_secs(5);

/// Another node with a connection to this one.
#[derive(Debug)]
struct Visitor {
    node: NodeId,
    agent: AgentHandle,
    /// Images that the node may load, each as the list of its names.
    allowed: Mutex<HashSet<Vec<String>>>,
}

impl Visitor {
    /// Waits until the node may no longer load one of its images, for example because the node was
    /// removed from the cluster. While no manager answers, the node may continue.
    async fn until_refused(&self) {
        loop {
            tokio::time::sleep(RECHECK).await;
            let images = self.allowed.lock().clone();
            for names in images {
                if self.agent.allows_image(self.node, &names).await == Some(false) {
                    return;
                }
            }
        }
    }
}

impl PeerGuard for Visitor {
    fn allows(&self, names: Vec<String>) -> BoxFuture<'_, Option<bool>> {
        async move {
            if self.allowed.lock().contains(&names) {
                return Some(true);
            }
            let allowed = self.agent.allows_image(self.node, &names).await;
            match allowed {
                Some(true) => {
                    self.allowed.lock().insert(names);
                }
                Some(false) => tracing::info!(node = %self.node, ?names, "refused an image"),
                None => {}
            }
            allowed
        }
        .boxed()
    }
}

/// Serves the other nodes until `stop` is cancelled.
pub(crate) async fn run(
    addr: IpAddr,
    identity: Arc<NodeIdentity>,
    registry: Registry,
    agent: AgentHandle,
    stop: CancellationToken,
) {
    let addr = SocketAddr::new(addr, IMAGE_PORT);
    let Some(listener) = open(addr, &identity, &stop).await else {
        return;
    };
    let tracker = TaskTracker::new();
    let mut connections = listener.incoming(stop.clone());
    while let Some(connection) = connections.next().await {
        let Ok(stream) = connection else { continue };
        // The handshake also succeeds for callers without a certificate.
        let subject = stream.info().subject.clone();
        let Some(subject) = subject.filter(|one| one.cluster_id == identity.cluster_id()) else {
            continue;
        };
        let visitor = Arc::new(Visitor {
            node: subject.node_id,
            agent: agent.clone(),
            allowed: Mutex::default(),
        });
        let serving = registry.clone();
        let stop = stop.clone();
        tracker.spawn(async move {
            tokio::select! {
                () = stop.cancelled() => {}
                () = visitor.until_refused() => {}
                () = serving.serve_peer(stream, Arc::clone(&visitor) as Arc<dyn PeerGuard>) => {}
            }
        });
    }
    tracker.close();
    tracker.wait().await;
}

/// Opens the port. Waits while another process uses it.
async fn open(
    addr: SocketAddr,
    identity: &Arc<NodeIdentity>,
    stop: &CancellationToken,
) -> Option<Listener> {
    let mut is_known = false;
    loop {
        let options = ListenerOptions {
            max_connections: CONNECTIONS,
            ..ListenerOptions::default()
        };
        match Listener::bind(addr, Arc::clone(identity), options) {
            Ok(listener) => {
                tracing::info!(%addr, "the exchange of images listens");
                return Some(listener);
            }
            Err(error) if !is_known => {
                tracing::warn!(
                    %addr,
                    %error,
                    "this node cannot send images to other nodes: if the machine is still in a Docker \
                     swarm, leave it, because overlay networks fail, too"
                );
                is_known = true;
            }
            Err(_) => {}
        }
        tokio::select! {
            () = stop.cancelled() => return None,
            () = tokio::time::sleep(PAUSE) => {}
        }
    }
}
