//! Collects the logs of tasks on all nodes. The logs come from the managers that hold the sessions of
//! these nodes.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_kit::reason::describe;
use shoal_proto::id::{NodeId, TaskId};
use shoal_proto::wire::{LogChunk, LogSubscription, RelayLogsRequest};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

use crate::dispatcher::logs::{NOT_CONNECTED, broken};
use crate::inner::Inner;
use crate::raft::peers::Lane;
use crate::raft::types::RaftMember;

/// Size of each node's queue, in log chunks.
const QUEUE: usize = 64;

/// The log chunks of one node's tasks, in order of time. If the log of a task is not available, the stream
/// contains an error for this task and continues with the logs of the others.
pub type NodeLogs = ReceiverStream<LogChunk>;

impl Inner {
    /// Starts to collect logs, and returns one stream for each node. `options` selects the lines; its id and
    /// tasks are set by this function.
    pub(crate) fn service_logs(
        self: &Arc<Self>,
        tasks: &[(TaskId, NodeId)],
        options: &LogSubscription,
    ) -> Vec<NodeLogs> {
        let store = self.store();
        let mut by_node: BTreeMap<NodeId, Vec<String>> = BTreeMap::new();
        for (task, node) in tasks {
            by_node.entry(*node).or_default().push(task.to_string());
        }

        let mut logs = Vec::with_capacity(by_node.len());
        for (node, task_ids) in by_node {
            let id = format!(
                "{:016x}{:016x}",
                self.options.entropy.next_u64(),
                self.options.entropy.next_u64()
            );
            let subscription = LogSubscription {
                id,
                task_ids,
                ..options.clone()
            };
            let manager = store
                .node(node)
                .and_then(|node| node.status.session_manager);
            let (sender, chunks) = mpsc::channel(QUEUE);
            logs.push(ReceiverStream::new(chunks));
            tokio::spawn(collect(
                Arc::clone(self),
                node,
                manager,
                subscription,
                sender,
            ));
        }

        logs
    }
}

/// Collects the logs of one node until its tasks have ended or the reader is dropped.
async fn collect(
    inner: Arc<Inner>,
    node: NodeId,
    manager: Option<u64>,
    subscription: LogSubscription,
    sender: mpsc::Sender<LogChunk>,
) {
    let fail = async |reason: &str, tasks: &[String]| {
        for task in tasks {
            if sender
                .send(broken(&subscription.id, task, reason))
                .await
                .is_err()
            {
                return;
            }
        }
    };

    // Look for a session with this manager first, because it may be newer than the information in
    // the store.
    match inner.dispatcher.subscribe(node, subscription.clone()) {
        Ok(mut chunks) => loop {
            let chunk = tokio::select! {
                () = sender.closed() => return,
                chunk = chunks.next() => chunk,
            };
            match chunk {
                None => return,
                Some(chunk) => {
                    if sender.send(chunk).await.is_err() {
                        return;
                    }
                }
            }
        },
        Err(_) if manager != Some(inner.raft.id()) => {}
        Err(status) => return fail(status.message(), &subscription.task_ids).await,
    }

    let view = inner.raft.view();
    let Some(member) = manager.and_then(|id| view.member(id).cloned()) else {
        return fail(NOT_CONNECTED, &subscription.task_ids).await;
    };
    let mut open = BTreeSet::from_iter(subscription.task_ids.iter().cloned());
    let request = RelayLogsRequest {
        node_id: node.to_string(),
        subscription: Some(subscription.clone()),
    };
    if let Some(reason) = relay(&inner, &member, request, &sender, &mut open).await {
        fail(&reason, &Vec::from_iter(open)).await;
    }
}

/// Forwards the logs that another manager collects, and removes each task from `open` when its logs
/// end. Returns the reason if the stream ends early, or `None` if the reader is dropped.
async fn relay(
    inner: &Inner,
    member: &RaftMember,
    request: RelayLogsRequest,
    sender: &mpsc::Sender<LogChunk>,
    open: &mut BTreeSet<String>,
) -> Option<String> {
    let failed = |status: &Status| Some(format!("cannot get the logs: {}", describe(status)));
    let mut client = match inner.peers.client(member.node_id, member.addr, Lane::Bulk) {
        Ok(client) => client,
        Err(error) => return Some(error.to_string()),
    };
    let mut stream = match client.relay_logs(request).await {
        Ok(response) => response.into_inner(),
        Err(status) => return failed(&status),
    };

    loop {
        let chunk = tokio::select! {
            () = sender.closed() => return None,
            chunk = stream.message() => chunk,
        };
        match chunk {
            Ok(Some(chunk)) => {
                if chunk.end {
                    open.remove(&chunk.task_id);
                }
                if sender.send(chunk).await.is_err() {
                    return None;
                }
            }
            Ok(None) => return Some("the log stream ended early".to_owned()),
            Err(status) => return failed(&status),
        }
    }
}
