//! Log subscriptions: forwards the logs that agents publish to the subscribers.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use parking_lot::{Mutex, MutexGuard};
use shoal_proto::id::NodeId;
use shoal_proto::wire::manager_message::Message;
use shoal_proto::wire::{LogChunk, LogSubscription};
use tokio::sync::mpsc;
use tonic::Status;

use crate::dispatcher::{Dispatcher, Outbound, message};

/// Size of each subscription's queue, in log chunks. When the queue is full, the agents wait.
const QUEUE: usize = 64;
/// Reason why the logs of a node's tasks are not available.
pub(crate) const NOT_CONNECTED: &str = "the node is not connected";

#[derive(Debug)]
struct Subscription {
    node: NodeId,
    session: u64,
    chunks: mpsc::Sender<LogChunk>,
    outbound: Outbound,
}

/// The log subscriptions at this manager.
#[derive(Debug, Default)]
pub(crate) struct LogBroker {
    subscriptions: Mutex<HashMap<String, Subscription>>,
}

impl LogBroker {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, Subscription>> {
        self.subscriptions.lock()
    }

    /// Forwards a chunk from an agent to the subscriber, and waits while the subscriber is slow. An
    /// error tells the agent to stop.
    pub(crate) async fn publish(&self, node: NodeId, chunk: LogChunk) -> Result<(), Status> {
        let sender = match self.lock().get(&chunk.subscription_id) {
            Some(subscription) if subscription.node == node => subscription.chunks.clone(),
            _ => {
                return Err(Status::not_found("this log subscription was ended"));
            }
        };
        sender
            .send(chunk)
            .await
            .map_err(|_| Status::not_found("this log subscription was ended"))
    }

    /// Ends the subscriptions of a closed or silent session. The readers notice that their stream ends.
    pub(crate) fn interrupt(&self, node: NodeId, session: u64) {
        let mut subscriptions = self.lock();
        for (id, ended) in
            subscriptions.extract_if(|_, one| (one.node, one.session) == (node, session))
        {
            let _ = ended
                .outbound
                .try_send(Ok(message(Message::UnsubscribeLogs(id))));
        }
    }
}

/// The log chunks of one subscription from one node. Dropping the value ends the subscription.
#[derive(Debug)]
pub(crate) struct Chunks {
    id: String,
    /// Tasks whose logs have not ended yet.
    open: HashSet<String>,
    chunks: mpsc::Receiver<LogChunk>,
    broker: Arc<LogBroker>,
}

impl Chunks {
    /// Returns the next chunk, or `None` when the logs of all tasks have ended. If the connection
    /// to the node is lost, returns an error chunk for each remaining task.
    pub(crate) async fn next(&mut self) -> Option<LogChunk> {
        if self.open.is_empty() {
            return None;
        }

        match self.chunks.recv().await {
            Some(chunk) => {
                if chunk.end {
                    self.open.remove(&chunk.task_id);
                }

                Some(chunk)
            }
            None => {
                let task_id = self.open.iter().next().cloned()?;
                self.open.remove(&task_id);
                Some(broken(
                    &self.id,
                    &task_id,
                    "the connection to the node of the task was lost",
                ))
            }
        }
    }
}

impl Drop for Chunks {
    fn drop(&mut self) {
        if let Some(subscription) = self.broker.lock().remove(&self.id) {
            let _ = subscription
                .outbound
                .try_send(Ok(message(Message::UnsubscribeLogs(self.id.clone()))));
        }
    }
}

/// Returns the chunk that ends the logs of a task with an error.
pub(crate) fn broken(subscription: &str, task: &str, reason: &str) -> LogChunk {
    LogChunk {
        subscription_id: subscription.to_owned(),
        task_id: task.to_owned(),
        end: true,
        error: reason.to_owned(),
        ..LogChunk::default()
    }
}

impl Dispatcher {
    /// Requests logs from a node that has its session with this manager.
    pub(crate) fn subscribe(
        &self,
        node: NodeId,
        subscription: LogSubscription,
    ) -> Result<Chunks, Status> {
        let session = self
            .responsive_session(node)
            .ok_or_else(|| Status::not_found(NOT_CONNECTED))?;
        let (sender, chunks) = mpsc::channel(QUEUE);
        let id = subscription.id.clone();
        let open = subscription.task_ids.iter().cloned().collect();
        let entry = Subscription {
            node,
            session: session.id,
            chunks: sender,
            outbound: session.outbound.clone(),
        };
        {
            let mut subscriptions = self.logs.lock();
            if subscriptions.contains_key(&id) {
                return Err(Status::already_exists(
                    "this log subscription already exists",
                ));
            }

            subscriptions.insert(id.clone(), entry);
        }
        let chunks = Chunks {
            id,
            open,
            chunks,
            broker: Arc::clone(&self.logs),
        };
        session
            .outbound
            .try_send(Ok(message(Message::SubscribeLogs(subscription))))
            .map_err(|_| Status::unavailable("the node does not read its messages"))?;
        Ok(chunks)
    }
}
