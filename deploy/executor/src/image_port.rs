//! The port on which other nodes of the cluster load images and volumes.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use futures::StreamExt;
use shoal_agent::AgentHandle;
use shoal_engine::registry::Registry;
use shoal_kit::identity::NodeIdentity;
use shoal_kit::tls::{Listener, ListenerOptions, PeerStream};
use shoal_proto::id::NodeId;
use shoal_proto::object::host_network::IMAGE_PORT;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use crate::images::exchange;
use crate::storage::transfer::{FIRST_BYTE, Order, Transfers};

/// Pause before the next attempt to open a port that another process uses.
const PAUSE: Duration = Duration::from_secs(10);

/// Maximum number of connections.
const CONNECTIONS: usize = 256;

const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(60);

/// Serves the other nodes until `stop` is cancelled.
pub(crate) async fn run(
    addr: IpAddr,
    identity: Arc<NodeIdentity>,
    registry: Registry,
    transfers: Arc<Transfers>,
    agent: AgentHandle,
    is_taken: Arc<AtomicBool>,
    stop: CancellationToken,
) {
    let addr = SocketAddr::new(addr, IMAGE_PORT);
    let listener = open(addr, &identity, &is_taken, &stop).await;
    is_taken.store(false, Ordering::Relaxed);
    let Some(listener) = listener else {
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
        let serving = serve(
            stream,
            subject.node_id,
            registry.clone(),
            Arc::clone(&transfers),
            agent.clone(),
        );
        tracker.spawn(stop.clone().run_until_cancelled_owned(serving));
    }
    tracker.close();
    tracker.wait().await;
}

async fn serve(
    stream: PeerStream,
    node: NodeId,
    registry: Registry,
    transfers: Arc<Transfers>,
    agent: AgentHandle,
) {
    let mut stream = BufReader::new(stream);
    match tokio::time::timeout(FIRST_BYTE_TIMEOUT, stream.fill_buf()).await {
        Ok(Ok([FIRST_BYTE, ..])) => {
            stream.get_ref().connection().allow_stalls();
            let ask = |request| Order::of_agent(agent, node, request);
            if let Err(failure) = transfers.send(stream, node, ask).await {
                tracing::info!(%node, %failure, "cannot send a volume");
            }
        }
        Ok(Ok([_, ..])) => exchange::serve(stream, node, registry, agent).await,
        _ => {}
    }
}

/// Opens the port. Waits while another process uses it.
async fn open(
    addr: SocketAddr,
    identity: &Arc<NodeIdentity>,
    is_taken: &AtomicBool,
    stop: &CancellationToken,
) -> Option<Listener> {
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
            Err(error) if !is_taken.swap(true, Ordering::Relaxed) => {
                tracing::warn!(
                    %addr,
                    %error,
                    "this node cannot send images to other nodes: if the machine is still in a Docker \
                     swarm, leave it, because overlay networks fail, too"
                );
            }
            Err(_) => {}
        }
        tokio::select! {
            () = stop.cancelled() => return None,
            () = tokio::time::sleep(PAUSE) => {}
        }
    }
}
