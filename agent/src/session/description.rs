//! Tells the manager what this node is like, and when that changes.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::codec;
use shoal_proto::error::Failure;
use shoal_proto::time::Timestamp;
use shoal_proto::wire::agent_message::Message;
use shoal_proto::wire::{AgentMessage, Hello};
use tokio::sync::mpsc;

use crate::executor::Executor;
use crate::options::AgentOptions;

/// Interval between two checks, as in Swarm. The host name, memory and processors change without a notice.
const INTERVAL: Duration = Duration::from_secs(20);

/// Returns the message that describes this node.
pub(crate) async fn hello(
    executor: &impl Executor,
    options: &AgentOptions,
    started_at: Timestamp,
) -> Result<Hello, Failure> {
    let mut description = executor.describe().await?;
    let credentials = options.identity.current();
    description.level = options.level;
    description.started_at = started_at;
    description.trust_root_pem = credentials.material.trust_pem.clone();
    description.issuer_subject = credentials.issuer.subject.clone();
    description.issuer_public_key = credentials.issuer.public_key.clone();
    Ok(Hello {
        description: codec::encode(&description).into(),
        reads_parts: true,
        reads_compact: true,
        seen_version: 0,
    })
}

/// Sends the description whenever it differs from the one that was `sent`, until the stream ends.
pub(crate) async fn follow(
    executor: Arc<impl Executor>,
    options: AgentOptions,
    started_at: Timestamp,
    mut sent: Hello,
    sender: mpsc::Sender<AgentMessage>,
) {
    // Credentials that were ever replaced may be newer than the first description.
    let mut generations = options.identity.generations();
    if *generations.borrow() > 0 {
        generations.mark_changed();
    }
    loop {
        tokio::select! {
            biased;
            _ = generations.changed() => {}
            _ = tokio::time::timeout(INTERVAL, executor.description_changed()) => {}
        }
        match hello(&*executor, &options, started_at).await {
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
