//! The leader's order to send a volume. A certificate alone gives no right to any data.

use std::time::Duration;

use futures::StreamExt;
use futures::stream::{self, BoxStream};
use shoal_agent::AgentHandle;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;

use super::greeting::Request;

/// A new bandwidth setting reaches a running pass within this time.
const RECHECK: Duration = Duration::from_secs(2);

pub(crate) struct Order {
    pub(super) name: String,
    /// Bytes per second for all passes of this node; `None` if there is no limit.
    pub(super) limit: Option<u64>,
    /// Ends together with the order.
    pub(super) later_limits: BoxStream<'static, Option<u64>>,
}

impl Order {
    pub(super) async fn ended(&mut self) {
        while let Some(limit) = self.later_limits.next().await {
            self.limit = limit;
        }
    }

    /// Fails unless this node has a record that names the peer, the volume and the attempt.
    pub(crate) async fn of_agent(
        agent: AgentHandle,
        peer: NodeId,
        request: Request,
    ) -> Result<Self, Failure> {
        let Request {
            mark,
            attempt,
            is_last_pass,
            ..
        } = request;
        let permit = agent
            .allows_volume(peer, mark.id, attempt, is_last_pass)
            .await?;
        Ok(Self {
            name: permit.name.clone(),
            limit: permit.bytes_per_second,
            later_limits: stream::unfold((agent, permit), move |(agent, mut permit)| async move {
                let renewal = async {
                    tokio::time::sleep(RECHECK).await;
                    agent
                        .allows_volume(peer, mark.id, attempt, is_last_pass)
                        .await
                };
                let renewed = tokio::select! {
                    () = permit.revoked() => return None,
                    renewed = renewal => renewed,
                };
                let permit = renewed.unwrap_or(permit);
                Some((permit.bytes_per_second, (agent, permit)))
            })
            .boxed(),
        })
    }
}
