//! Tells the manager what this node is like, and when that changes.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::codec;
use shoal_proto::error::Failure;
use shoal_proto::wire::agent_message::Message;
use shoal_proto::wire::{AgentMessage, Hello};
use tokio::sync::mpsc;

use crate::executor::Executor;

/// Interval between two checks, as in Swarm. The host name, memory and processors change without a notice.
const INTERVAL: Duration = Duration::from_secs(20);

/// Returns the message that describes this node. `level` is the highest level that the node supports.
pub(crate) async fn hello(executor: &impl Executor, level: u32) -> Result<Hello, Failure> {
    let mut description = executor.describe().await?;
    description.level = level;
    Ok(Hello {
        description: codec::encode(&description).into(),
        reads_packed: true,
        reads_parts: true,
        seen_version: 0,
    })
}

/// Sends the description whenever it differs from the one that was `sent`, until the stream ends.
pub(crate) async fn follow(
    executor: Arc<impl Executor>,
    level: u32,
    mut sent: Hello,
    sender: mpsc::Sender<AgentMessage>,
) {
    loop {
        let _ = tokio::time::timeout(INTERVAL, executor.description_changed()).await;
        match hello(&*executor, level).await {
            Ok(present) if present != sent => sent = present,
            Ok(_) => continue,
            Err(failure) => {
                tracing::debug!(%failure, "cannot describe this node again");
                continue;
            }
        }

        let message = Some(Message::Hello(sent.clone()));
        if sender.send(AgentMessage { message }).await.is_err() {
            return;
        }
    }
}
