//! The route that explains why a service is not as wanted. It adds the evidence from the nodes to the diagnosis.

use std::sync::Arc;
use std::time::Duration;

use futures::future::{OptionFuture, join_all};
use shoal_manager_core::report::diagnosis::{Diagnosis, Exclusion, Finding};
use shoal_manager_core::store::Store;
use shoal_operations::{certificates, remote};
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::object::Task;

use super::access::Cluster;
use super::rollouts::slot_name;
use super::{find, model};
use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Response, json};

/// Limits the answer, and the number of nodes that one request asks.
const MOST_FINDINGS: usize = 20;
const TASKS_PER_FINDING: usize = 5;
/// All nodes are asked at once, so silent nodes delay the answer by this time at most.
const EVIDENCE_TIMEOUT: Duration = Duration::from_secs(3);

pub(crate) async fn diagnose(
    context: Arc<Context>,
    request: Request,
) -> Result<Response, ApiError> {
    let cluster = Cluster::open(&context).await?;
    let service = find::service(&cluster, request.id())?;

    // A service may have so many tasks that their check would hold up heartbeats.
    let store = Store::clone(&cluster);
    let subject = Arc::clone(service);
    let now = cluster.manager().now();
    let diagnose =
        move || Diagnosis::of(&store, &subject, &certificates::statuses(&store, now), now);
    let diagnosis = tokio::task::spawn_blocking(diagnose).await;
    let diagnosis = diagnosis.map_err(|error| Failure::internal(&error))?;

    let is_as_wanted = diagnosis.is_as_wanted();
    let omitted_findings = diagnosis.findings.len().saturating_sub(MOST_FINDINGS) as u64;
    let shown = diagnosis.findings.into_iter().take(MOST_FINDINGS);
    let findings = join_all(shown.map(|one| finding(&cluster, one))).await;
    json(&model::Diagnosis {
        id: service.id.to_string(),
        name: service.spec.name.clone(),
        is_as_wanted,
        summary: diagnosis.summary,
        findings,
        omitted_findings,
    })
}

async fn finding(cluster: &Cluster, mut finding: Finding) -> model::Finding {
    let kind = finding.kind;
    if kind.has_evidence() {
        finding
            .tasks
            .sort_by_cached_key(|task| responsive_node(cluster, task).is_none());
    }
    let witness = finding.tasks.first().filter(|_| kind.has_evidence());
    let evidence =
        OptionFuture::from(witness.map(|task| evidence(cluster, task, kind.is_about_health())))
            .await;

    let tasks = finding.tasks.iter().take(TASKS_PER_FINDING);
    let exclusions = finding.exclusions.into_iter();
    model::Finding {
        kind: kind.into_str().to_owned(),
        severity: finding.severity.into_str().to_owned(),
        message: finding.message,
        advice: finding.advice,
        task_count: finding.tasks.len() as u64,
        tasks: tasks.map(|one| task(cluster, one)).collect(),
        exclusions: exclusions.map(|one| exclusion(cluster, one)).collect(),
        evidence,
    }
}

fn responsive_node(store: &Store, task: &Task) -> Option<NodeId> {
    let node = store.node(task.node_id?)?;
    node.status.is_responsive().then_some(node.id)
}

async fn evidence(cluster: &Cluster, task: &Task, with_health: bool) -> model::Evidence {
    let missing = |error: &str| model::Evidence {
        error: error.to_owned(),
        ..model::Evidence::default()
    };
    let Some(node) = responsive_node(cluster, task) else {
        return missing("the node does not answer");
    };

    let path = format!("/tasks/{}/evidence?health={with_health}", task.id);
    let fetch = remote::fetch(cluster.manager(), node, &path);
    match tokio::time::timeout(EVIDENCE_TIMEOUT, fetch).await {
        Ok(Ok(evidence)) => evidence,
        Ok(Err(error)) => missing(&error.message),
        Err(_) => missing("the node does not answer in time"),
    }
}

fn task(store: &Store, task: &Task) -> model::DiagnosedTask {
    model::DiagnosedTask {
        id: task.id.to_string(),
        name: slot_name(task),
        node: task
            .node_id
            .map(|id| store.node_name(id))
            .unwrap_or_default(),
    }
}

fn exclusion(store: &Store, exclusion: Exclusion) -> model::Exclusion {
    let node = |(id, detail): (NodeId, String)| model::ExcludedNode {
        id: id.to_string(),
        name: store.node_name(id),
        detail,
    };
    model::Exclusion {
        filter: exclusion.filter.to_owned(),
        message: exclusion.message,
        nodes: exclusion.nodes.into_iter().map(node).collect(),
    }
}
