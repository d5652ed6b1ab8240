//! The session of one agent, from its first message to the end of the stream.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::FuturesUnordered;
use shoal_kit::reason::describe;
use shoal_proto::codec;
use shoal_proto::control::Report;
use shoal_proto::error::chain;
use shoal_proto::id::NodeId;
use shoal_proto::object::NodeState;
use shoal_proto::time::Timestamp;
use shoal_proto::wire::agent_message::Message as FromAgent;
use shoal_proto::wire::manager_message::Message as ToAgent;
use shoal_proto::wire::{AgentMessage, StatusBatch};
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use tonic::{Status, Streaming};

use crate::dispatcher::hub::Command;
use crate::dispatcher::reporter::Item;
use crate::dispatcher::service::decode_description;
use crate::dispatcher::silence::Silence;
use crate::dispatcher::standing::MISSED;
use crate::dispatcher::{Ended, SessionHandle, message};
use crate::inner::Inner;

/// Largest number of status batches from one agent that may wait to be stored. When this many are
/// waiting, the session reads no further messages from the agent.
const UNACKNOWLEDGED: usize = 32;
/// The reason why a session ended.
enum End {
    /// This manager closed the session.
    Closed(Status),
    /// The agent closed the stream, or the connection broke.
    Gone(String),
    /// The heartbeats stopped.
    Silent(String),
    /// The node leaves the cluster.
    Goodbye,
    /// The daemon of the node is restarting.
    Restarting,
}

impl End {
    fn silent(time: Duration) -> Self {
        Self::Silent(format!("no heartbeat for {:.1} s", time.as_secs_f64()))
    }
}

pub(crate) struct Session {
    pub(crate) inner: Arc<Inner>,
    pub(crate) node: NodeId,
    pub(crate) handle: SessionHandle,
    /// Expiry time of the certificate that opened the session.
    pub(crate) expires: Option<Timestamp>,
}

/// Registers the session. An older session of the same node is closed.
pub(crate) fn open(inner: &Inner, node: NodeId, handle: &SessionHandle) {
    let mut sessions = inner.dispatcher.sessions();
    sessions.ended.remove(&node);
    if let Some(older) = sessions.live.insert(node, handle.clone()) {
        older.close(Status::aborted("this node opened a newer session. If this repeats, a copy of the machine has the same identity: \
             run `swarm leave --force` on the copy, and join it again"));
    }
}

/// Reports that the node is ready, with its description.
pub(crate) async fn report_ready(
    inner: &Inner,
    node: NodeId,
    handle: &SessionHandle,
) -> Option<oneshot::Receiver<()>> {
    let report = Report::NodeReady {
        id: node,
        description: Arc::clone(&handle.description),
        addr: Some(handle.addr),
        session_manager: inner.raft.id(),
    };
    submit(inner, vec![report]).await
}

/// Waits until the session has to be closed.
async fn close_reason(closing: &mut watch::Receiver<Option<Status>>) -> Status {
    let closed = closing
        .wait_for(Option::is_some)
        .await
        .ok()
        .and_then(|status| status.clone());
    closed.unwrap_or_else(|| Status::aborted("the session was closed"))
}

/// Queues reports. The returned receiver is notified when they are in the replicated store. Returns
/// `None` if the manager is stopping.
pub(crate) async fn submit(inner: &Inner, reports: Vec<Report>) -> Option<oneshot::Receiver<()>> {
    let (done, confirmed) = oneshot::channel();
    let queue = inner.dispatcher.reports.get()?;
    queue
        .send(Item {
            reports,
            done: Some(done),
        })
        .await
        .ok()?;
    Some(confirmed)
}

impl Session {
    fn silence(&self) -> Duration {
        self.inner.heartbeat_period().mul_f64(MISSED)
    }

    pub(crate) async fn run(mut self, inbound: Streaming<AgentMessage>) {
        let attach = Command::Attach {
            node: self.node,
            session: self.handle.id,
            outbound: self.handle.outbound.clone(),
            reads_packed: self.handle.reads_packed,
        };
        if let Some(hub) = self.inner.dispatcher.hub.get() {
            let _ = hub.send(attach).await;
        }

        let end = self.serve(inbound).await;
        self.finish(end).await;
    }

    async fn serve(&mut self, mut inbound: Streaming<AgentMessage>) -> End {
        let mut closing = self.handle.closing.subscribe();
        let mut confirmations = FuturesUnordered::new();
        let mut ready = report_ready(&self.inner, self.node, &self.handle).await;
        let mut heard = Silence::begin();
        loop {
            let reading = confirmations.len() < UNACKNOWLEDGED;
            let silence = self.silence();
            tokio::select! {
                biased;
                status = close_reason(&mut closing) => return End::Closed(status),
                Some(number) = confirmations.next(), if !confirmations.is_empty() => {
                    // `None` means that the manager is stopping. The agent then sends its statuses
                    // to another manager.
                    if let Some(number) = number
                        && !self.send(ToAgent::StatusesAccepted(number), silence).await
                    {
                        return End::Gone("the agent does not read its messages".to_owned());
                    }
                }
                confirmed = async { match ready.as_mut() {
                    Some(confirmed) => confirmed.await.is_ok(),
                    None => std::future::pending().await,
                } } => {
                    ready = None;
                    if confirmed {
                        self.confirm();
                    }
                }
                received = inbound.message(), if reading => {
                    heard = Silence::begin();
                    let received = match received {
                        Err(status) => {
                            return End::Gone(describe(&status));
                        }
                        Ok(None) => {
                            return End::Gone("the agent closed the connection".to_owned());
                        }
                        Ok(Some(AgentMessage { message })) => message,
                    };
                    match received {
                        None | Some(FromAgent::Heartbeat(_)) => {}
                        Some(FromAgent::Goodbye(goodbye)) => {
                            return if goodbye.restarting { End::Restarting } else { End::Goodbye };
                        }
                        Some(FromAgent::Resend(_)) => self.resend().await,
                        Some(FromAgent::Image(answer)) => {
                            self.inner.dispatcher.questions.answer(self.node, &answer);
                        }
                        Some(FromAgent::Hello(hello)) => {
                            match decode_description(&hello.description) {
                                Err(status) => return End::Closed(status),
                                Ok(description) => self.handle.description = description,
                            }
                            ready = report_ready(&self.inner, self.node, &self.handle).await;
                        }
                        Some(FromAgent::Statuses(batch)) => match self.reports(batch) {
                            Err(status) => return End::Closed(status),
                            Ok((number, reports)) => {
                                let confirmed = submit(&self.inner, reports).await;
                                confirmations
                                    .push(async move { confirmed?.await.ok().map(|()| number) });
                            }
                        },
                    }
                }
                () = tokio::time::sleep_until(heard.end(silence)), if reading => {
                    if !heard.is_excused(silence) {
                        return End::silent(silence);
                    }
                }
            }
            if self.has_expired() {
                return End::Closed(Status::unauthenticated(
                    "the certificate has expired: reconnect with a new one",
                ));
            }
            if !reading {
                heard = Silence::begin();
            }
        }
    }

    /// Returns whether the certificate that opened the session has expired.
    fn has_expired(&self) -> bool {
        let now = self.inner.options.clock.now();
        self.expires.is_some_and(|expires| now > expires)
    }

    /// Records that the leader has stored the node as ready.
    fn confirm(&mut self) {
        self.handle.confirmed = true;
        let mut sessions = self.inner.dispatcher.sessions();
        if let Some(live) = sessions.live.get_mut(&self.node)
            && live.id == self.handle.id
        {
            *live = self.handle.clone();
        }
    }

    async fn resend(&self) {
        let command = Command::Attach {
            node: self.node,
            session: self.handle.id,
            outbound: self.handle.outbound.clone(),
            reads_packed: self.handle.reads_packed,
        };
        if let Some(hub) = self.inner.dispatcher.hub.get() {
            let _ = hub.send(command).await;
        }
    }

    async fn send(&self, content: ToAgent, patience: Duration) -> bool {
        let sending = self.handle.outbound.send(Ok(message(content)));
        matches!(tokio::time::timeout(patience, sending).await, Ok(Ok(())))
    }

    fn reports(&self, batch: StatusBatch) -> Result<(u64, Vec<Report>), Status> {
        let mut reports = Vec::with_capacity(batch.updates.len());
        for update in batch.updates {
            let id = update
                .task_id
                .parse()
                .map_err(|_| Status::invalid_argument("invalid task id"))?;
            let status = codec::decode(&update.status)
                .map_err(|error| Status::invalid_argument(chain(&error)))?;
            reports.push(Report::Task {
                node: self.node,
                id,
                status,
            });
        }

        Ok((batch.number, reports))
    }

    /// Reports that the node left or is restarting. If the session ended for another reason, the
    /// sweep reports the node.
    async fn report_end(&self, end: &End) {
        let id = self.node;
        let session_manager = self.inner.raft.id();
        let report = match end {
            End::Goodbye => {
                let message = "the node left or was shut down".to_owned();
                Report::NodeGone {
                    id,
                    state: NodeState::Down,
                    message,
                    session_manager,
                }
            }
            End::Restarting => Report::NodeRestarting {
                id,
                session_manager,
            },
            End::Closed(_) | End::Gone(_) | End::Silent(_) => return,
        };
        if let Some(confirmed) = submit(&self.inner, vec![report]).await {
            let _ = confirmed.await;
        }
    }

    async fn finish(self, end: End) {
        let message = match &end {
            End::Closed(status) => status.message().to_owned(),
            End::Gone(message) | End::Silent(message) => message.clone(),
            End::Goodbye => "the node left or was shut down".to_owned(),
            End::Restarting => "the daemon was stopped and did not start again".to_owned(),
        };
        let ended = Ended {
            at: Instant::now(),
            silent: matches!(end, End::Silent(_)),
            message,
        };
        // `ended` explains the node's absence to users later, when the daemon has not come back.
        let reason = match &end {
            End::Restarting => "the daemon of the node stops",
            _ => &ended.message,
        };
        tracing::info!(
            node = self.inner.store().node_name(self.node),
            addr = %self.handle.addr,
            reason,
            "session with agent ended"
        );
        let last = {
            let mut sessions = self.inner.dispatcher.sessions();
            let last = sessions
                .live
                .get(&self.node)
                .is_some_and(|live| live.id == self.handle.id);
            if last {
                sessions.live.remove(&self.node);
                sessions.ended.insert(self.node, ended);
                self.inner.dispatcher.session_ended.notify_one();
            }

            last
        };
        self.inner
            .dispatcher
            .logs
            .session_ended(self.node, self.handle.id);
        if let Some(hub) = self.inner.dispatcher.hub.get() {
            let _ = hub
                .send(Command::Detach {
                    node: self.node,
                    session: self.handle.id,
                })
                .await;
        }
        if last {
            self.report_end(&end).await;
        }

        let status = match end {
            End::Closed(status) => Some(status),
            End::Silent(message) => Some(Status::deadline_exceeded(message)),
            End::Gone(_) | End::Goodbye | End::Restarting => None,
        };
        if let Some(status) = status {
            let _ = tokio::time::timeout(
                Duration::from_secs(1),
                self.handle.outbound.send(Err(status)),
            )
            .await;
        }

        // This function drops the last sender to the agent when it returns, because the hub and the
        // log broker have already dropped theirs. This ends the stream to the agent.
    }
}
