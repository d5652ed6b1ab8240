//! The counters of routed requests. Like usage, they stay on the nodes until a manager asks.

use std::sync::Arc;

use futures::future::BoxFuture;
use shoal_manager::ManagerHandle;
use shoal_manager_core::network::routes::serves;
use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::network::requests::NodeCounts;
use shoal_proto::object::NodeState;

use crate::remote;

/// Reads the counters of this node's proxy.
pub type Counters = Arc<dyn Fn() -> BoxFuture<'static, Result<NodeCounts, Failure>> + Send + Sync>;

/// Returns the serving nodes that are not down.
pub fn serving_nodes(store: &Store) -> Vec<NodeId> {
    let nodes = store
        .nodes()
        .filter(|node| node.status.state != NodeState::Down && serves(store, node));
    nodes.map(|node| node.id).collect()
}

/// Asks the serving nodes that are not down about these services, or about all if the list is empty.
pub async fn collect(
    manager: &ManagerHandle,
    store: &Store,
    services: &[ServiceId],
) -> Vec<(NodeId, Result<NodeCounts, Failure>)> {
    let mut path = "/requests?".to_owned();
    path.extend(services.iter().map(|id| format!("service={id}&")));
    remote::from_each(manager, serving_nodes(store), &path).await
}
