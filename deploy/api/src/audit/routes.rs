//! Routes that read the audit log.

use std::sync::Arc;

use futures::future::join_all;
use shoal_api_types::AuditList;
use shoal_operations::remote;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::spec::NodeRole;

use super::query::{forwarded, selection};
use crate::context::Context;
use crate::error::ApiError;
use crate::query::Query;
use crate::request::Request;
use crate::response::{Answer, json};
use crate::swarm::access::Cluster;
use crate::swarm::find;

/// Lists the entries of all managers, or of one node. A daemon without a manager lists its own.
pub(crate) async fn list(context: Arc<Context>, request: Request) -> Answer {
    let query = &request.query;
    let selection = selection(query)?;

    if let Some(name) = query.non_empty("node") {
        let cluster = Cluster::open(&context).await?;
        let node = find::node(&cluster, &name)?.id;
        return json(&read_node(&context, &cluster, node, query).await?);
    }
    let Some(cluster) = Cluster::look(&context).await else {
        return list_local(context, request).await;
    };

    let managers = cluster
        .nodes()
        .filter(|node| node.spec.role == NodeRole::Manager);
    let managers = Vec::from_iter(managers.map(|node| node.id));
    let reads = managers
        .iter()
        .map(|node| read_node(&context, &cluster, *node, query));
    let answers = join_all(reads).await;

    let mut merged = AuditList::default();
    for (node, answer) in managers.into_iter().zip(answers) {
        let name = cluster.node_name(node);
        let list = answer.unwrap_or_else(|error| missing(&error));

        merged.entries.extend(list.entries);
        merged
            .warnings
            .extend(list.warnings.iter().map(|text| format!("{name}: {text}")));
    }
    selection.keep_newest(&mut merged.entries);
    json(&merged)
}

pub(crate) async fn list_local(context: Arc<Context>, request: Request) -> Answer {
    json(&read_local(&context, &request.query).await?)
}

fn missing(error: &ApiError) -> AuditList {
    AuditList {
        entries: Vec::new(),
        warnings: vec![format!("entries are missing: {}", error.message())],
    }
}

async fn read_node(
    context: &Context,
    cluster: &Cluster,
    node: NodeId,
    query: &Query,
) -> Result<AuditList, ApiError> {
    // Streams to nodes need a leader, and a manager without one must still show its own entries.
    if cluster.local_node() == Some(node) {
        return read_local(context, query).await;
    }

    let path = format!("/audit?{}", forwarded(query));
    Ok(remote::fetch(cluster.manager(), node, &path).await?)
}

async fn read_local(context: &Context, query: &Query) -> Result<AuditList, ApiError> {
    let selection = selection(query)?;
    let log = Arc::clone(&context.operations.audit_log);

    let list = tokio::task::spawn_blocking(move || log.read(&selection)).await;
    Ok(list.map_err(|error| Failure::internal(&error))?)
}
