//! Sends images to the other nodes of the cluster.
//!
//! A certificate alone gives no right to an image: before this node sends one, it asks a manager whether
//! the other node belongs to the cluster and keeps the image or has a task with it.

use std::collections::HashSet;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::BoxFuture;
use parking_lot::Mutex;
use shoal_agent::AgentHandle;
use shoal_engine::registry::{PeerGuard, Registry};
use shoal_proto::id::NodeId;
use tokio::io::{AsyncRead, AsyncWrite};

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

/// Serves one connection of another node.
pub(crate) async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    node: NodeId,
    registry: Registry,
    agent: AgentHandle,
) {
    let visitor = Arc::new(Visitor {
        node,
        agent,
        allowed: Mutex::default(),
    });
    tokio::select! {
        () = visitor.until_refused() => {}
        () = registry.serve_peer(stream, Arc::clone(&visitor) as Arc<dyn PeerGuard>) => {}
    }
}
