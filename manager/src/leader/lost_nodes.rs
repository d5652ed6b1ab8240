//! Lets the leader remove workers that stay down, if the cluster's settings ask for it.

use std::sync::Arc;
use std::time::Duration;

use shoal_manager_core::cluster::lost_nodes::LostNodes;
use shoal_proto::control::ControlRequest;
use tokio::time::Instant;

use crate::inner::Inner;

/// Longest time between two checks.
const INTERVAL: Duration = Duration::from_secs(30);

/// Runs while this manager leads.
pub(crate) async fn run(inner: Arc<Inner>) {
    let began = Instant::now();
    let mut lost = LostNodes::default();
    while let Some(limit) = inner
        .until_cluster(|cluster| cluster.spec.node_remove_after)
        .await
    {
        let overdue = lost.overdue(&inner.store(), inner.now(), began.elapsed());
        for id in overdue {
            let node = inner.store().node_name(id);
            // Without force, the request fails for a node that has just returned.
            match inner
                .control(ControlRequest::RemoveNode { id, force: false })
                .await
            {
                Ok(_) => tracing::warn!(node, ?limit, "removed a node that stayed down"),
                Err(failure) => {
                    tracing::info!(node, %failure, "cannot remove a node that stayed down");
                    break;
                }
            }
        }
        tokio::time::sleep((limit / 10).min(INTERVAL)).await;
    }
}
