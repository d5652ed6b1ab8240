//! The addresses at which users reach the managers. Docker has no such route.
//!
//! ## Design notes
//! Each manager is asked for its listener, because the store does not have the daemons' options.

use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use shoal_operations::remote;
use shoal_proto::id::NodeId;
use shoal_proto::spec::NodeRole;
use tokio::time::timeout;

use super::access::Cluster;
use super::model::ManagerAddress;
use crate::context::Context;
use crate::request::Request;
use crate::response::{Answer, json};

/// A user's command waits for the answers.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(1);

pub(crate) async fn list(context: Arc<Context>, _: Request) -> Answer {
    let cluster = Cluster::open(&context).await?;
    json(&addresses(&context, &cluster).await)
}

/// Answers another manager.
pub(crate) async fn show_own(context: Arc<Context>, _: Request) -> Answer {
    json(&own_address(&context))
}

/// Leaves out the managers that do not answer.
pub(super) async fn addresses(context: &Context, cluster: &Cluster) -> Vec<ManagerAddress> {
    let asked = cluster
        .nodes()
        .filter(|node| node.spec.role == NodeRole::Manager && node.status.is_responsive())
        .map(|node| ask(context, cluster, node.id));
    let asked = Vec::from_iter(asked);

    join_all(asked).await.into_iter().flatten().collect()
}

async fn ask(context: &Context, cluster: &Cluster, node: NodeId) -> Option<ManagerAddress> {
    if cluster.local_node() == Some(node) {
        return Some(own_address(context));
    }

    let answer = remote::fetch(cluster.manager(), node, "/user-address");
    timeout(ANSWER_TIMEOUT, answer).await.ok()?.ok()
}

fn own_address(context: &Context) -> ManagerAddress {
    let status = context.node.status();
    let mut address = ManagerAddress {
        node_id: status.node_id.map(|id| id.to_string()).unwrap_or_default(),
        ..ManagerAddress::default()
    };

    if let (Some(endpoint), Some(advertised)) = (&*context.user_endpoint.borrow(), status.node_addr)
    {
        address.host = endpoint.url(advertised);
        address.authorities.clone_from(&endpoint.authorities_pem);
    }
    address
}
