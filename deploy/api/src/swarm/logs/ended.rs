//! Finds the logs of tasks that the cluster has deleted. The store does not know their nodes, so all nodes are asked.

use std::sync::Arc;
use std::time::Duration;

use futures::{StreamExt, stream};
use shoal_engine::task_logs::{EndedLog, Wanted};
use shoal_manager::ManagerHandle;
use shoal_operations::remote::{FAN_OUT, fetch};
use shoal_proto::id::{NodeId, ServiceId};
use shoal_proto::object::{Service, Task, TaskState};
use shoal_proto::time::Timestamp;
use shoal_proto::wire::LogSubscription;

use crate::context::Context;
use crate::error::ApiError;
use crate::request::Request;
use crate::response::{Answer, json};

/// A node that is about to fall silent may never have had a task of the service, so it must not hold up the log.
const PATIENCE: Duration = Duration::from_secs(3);

/// Answers a manager with the logs on this node.
pub(crate) async fn list(context: Arc<Context>, request: Request) -> Answer {
    let service = request.id().parse();
    let service = service.map_err(|_| ApiError::invalid("invalid service id"))?;
    let wanted = Wanted {
        since: request.query.number("since")?.map(Timestamp),
        tail: usize::try_from(request.query.number("tail")?.unwrap_or(-1_i64)).ok(),
    };
    json(&context.engine.task_logs().ended(service, wanted).await?)
}

/// Returns a stand-in for each task of a service whose ended log may have wanted lines.
pub(super) async fn find(
    manager: &ManagerHandle,
    service: ServiceId,
    wanted: &LogSubscription,
) -> Vec<Task> {
    let store = manager.local();
    let Some(service) = store.service(service).filter(|_| wanted.tail != 0) else {
        return Vec::new();
    };
    let nodes = store.nodes().filter(|node| node.status.is_responsive());
    let nodes = Vec::from_iter(nodes.map(|node| node.id));

    let LogSubscription { since, tail, .. } = wanted;
    let path = &format!(
        "/services/{}/ended-logs?since={since}&tail={tail}",
        service.id
    );
    let ask = |node| async move {
        let answer = tokio::time::timeout(PATIENCE, fetch::<Vec<EndedLog>>(manager, node, path));
        match answer.await {
            Ok(Ok(logs)) => Vec::from_iter(logs.iter().map(|log| stand_in(service, node, log))),
            _ => {
                tracing::warn!(%node, "a node did not list its logs of deleted tasks");
                Vec::new()
            }
        }
    };
    let answers = stream::iter(nodes).map(ask).buffer_unordered(FAN_OUT);
    answers.concat().await
}

/// Clients name a line by the service, slot and node of its task.
fn stand_in(service: &Service, node: NodeId, log: &EndedLog) -> Task {
    let mut task = Task {
        id: log.task,
        service_id: service.id,
        service_name: service.spec.name.as_str().into(),
        slot: log.slot,
        node_id: Some(node),
        ..Task::default()
    };
    task.meta.created_at = log.began;
    task.meta.updated_at = log.ended;
    task.status.state = TaskState::Shutdown;
    task.status.timestamp = log.ended;
    task
}
