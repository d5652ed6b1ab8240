//! The session of one agent, from its first message to the end of the stream.
//!
//! ## Design notes
//! The session reads heartbeats while its reports wait for the store. A silent session stays open until its node is
//! down, because a new one costs a handshake and a complete assignment set.
//!
//! An agent gets its assignments only when its node is stored as ready. So a manager that cannot commit never keeps a
//! new agent from working alone.

use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::FuturesUnordered;
use futures::{FutureExt, StreamExt};
use shoal_kit::reason::describe;
use shoal_kit::silence::Silence;
use shoal_proto::codec;
use shoal_proto::control::Report;
use shoal_proto::error::chain;
use shoal_proto::id::NodeId;
use shoal_proto::object::NodeState;
use shoal_proto::time::Timestamp;
use shoal_proto::wire::agent_message::Message as FromAgent;
use shoal_proto::wire::manager_message::Message as ToAgent;
use shoal_proto::wire::{AgentMessage, HeartbeatAnswer, StatusBatch};
use tokio::sync::{OwnedSemaphorePermit, watch};
use tokio::time::Instant;
use tonic::Status;

use crate::dispatcher::absence::{aligned, slack, stretch};
use crate::dispatcher::framing::Inbound;
use crate::dispatcher::hub::{Command, millis};
use crate::dispatcher::reporter::submit;
use crate::dispatcher::service::decode_description;
use crate::dispatcher::standing::MISSED;
use crate::dispatcher::{Absence, OUTBOUND, SessionHandle, message};
use crate::inner::Inner;

/// Largest number of reports from one agent that may wait to be stored. Agents wait for each confirmation, so only a
/// faulty one reaches this number. The session then reads no further messages.
const UNACKNOWLEDGED: usize = 32;
/// Time that a goodbye waits for the task statuses that came before it.
const LAST_STATUSES: Duration = Duration::from_millis(200);

/// The result of a report.
enum Stored {
    /// The node is ready, and the store has its description as far as this level allows.
    Node {
        level: u32,
    },
    /// The leader has refused the description, or the manager is stopping.
    NoNode,
    Other,
}

/// Reports on their way to the store. `None` means that statuses were refused, or that the manager is stopping.
type Pending = FuturesUnordered<BoxFuture<'static, Option<Stored>>>;

/// The reason why a session ended.
enum End {
    /// This manager closed the session.
    Closed(Status),
    /// The agent closed the stream, or the connection broke.
    Gone(String),
    /// The node leaves the cluster.
    Goodbye,
    /// The daemon of the node is restarting.
    Restarting,
}

pub(crate) struct Session {
    pub(crate) inner: Arc<Inner>,
    pub(crate) node: NodeId,
    pub(crate) handle: SessionHandle,
    /// Expiry time of the certificate that opened the session.
    pub(crate) expires: Option<Timestamp>,
    /// Held until the node is stored as ready.
    pub(crate) admission: Option<OwnedSemaphorePermit>,
    /// The longest time that the agent adds to its period.
    pub(crate) stretch: Duration,
}

/// Registers the session. An older session of the same node is closed.
pub(crate) fn open(inner: &Inner, node: NodeId, handle: &SessionHandle) {
    let mut sessions = inner.dispatcher.sessions();
    sessions.absent.remove(&node);
    if let Some(older) = sessions.live.insert(node, handle.clone()) {
        older.close(Status::aborted("this node opened a newer session. If this repeats, a copy of the machine has the same identity: \
             run `swarm leave --force` on the copy, and join it again"));
    }
}

/// Returns the report that the node is ready, with its description.
pub(super) fn ready_report(inner: &Inner, node: NodeId, handle: &SessionHandle) -> Report {
    Report::NodeReady {
        id: node,
        description: Arc::clone(&handle.description),
        addr: Some(handle.addr),
        session_manager: inner.raft.id(),
    }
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

impl Session {
    fn silence(&self) -> Duration {
        self.inner.heartbeat_period().mul_f64(MISSED) + self.stretch
    }

    pub(crate) async fn run(mut self, inbound: Inbound) {
        self.answer_heartbeat();
        let mut pending = Pending::new();
        pending.push(self.store_node());
        let end = self.serve(inbound, &mut pending).await;
        if matches!(end, End::Goodbye | End::Restarting) {
            let _ = tokio::time::timeout(LAST_STATUSES, pending.by_ref().count()).await;
        }

        drop(pending);
        self.finish(end).await;
    }

    async fn serve(&mut self, mut inbound: Inbound, pending: &mut Pending) -> End {
        let mut closing = self.handle.closing.subscribe();
        let mut heard = Silence::begin();
        let mut is_silent = false;
        loop {
            let reading = pending.len() < UNACKNOWLEDGED;
            let silence = self.silence();
            let due = heard.end(silence).max(Instant::now());
            tokio::select! {
                biased;
                status = close_reason(&mut closing) => return End::Closed(status),
                Some(stored) = pending.next() => match stored {
                    Some(Stored::Node { level }) => self.confirm(level).await,
                    Some(Stored::NoNode) => {
                        return End::Closed(Status::unavailable("cannot store that the node is ready"));
                    }
                    Some(Stored::Other) | None => {}
                },
                received = inbound.message(), if reading => {
                    let content = match received {
                        Err(status) => return End::Gone(describe(&status)),
                        Ok(None) => return End::Gone("the agent closed the connection".to_owned()),
                        Ok(Some(AgentMessage { message })) => message,
                    };
                    heard = Silence::begin();
                    if std::mem::take(&mut is_silent) {
                        self.set_absence(None);
                    }
                    if let Err(end) = self.receive(content, pending).await {
                        return end;
                    }
                }
                () = tokio::time::sleep_until(due), if reading && !is_silent => {
                    self.inner.dispatcher.overload.check_timer(due);
                    is_silent = !heard.is_excused(silence);
                    if is_silent {
                        let message = "no heartbeat arrives".to_owned();
                        self.set_absence(Some(Absence { since: heard.since(), message }));
                        self.inner.dispatcher.logs.interrupt(self.node, self.handle.id);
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

    async fn receive(
        &mut self,
        content: Option<FromAgent>,
        pending: &mut Pending,
    ) -> Result<(), End> {
        match content {
            None => {}
            Some(FromAgent::Heartbeat(_)) => {
                self.answer_heartbeat();
                if pending.is_empty() {
                    pending.extend(self.store_twin());
                }
            }
            Some(FromAgent::Goodbye(goodbye)) if goodbye.restarting => return Err(End::Restarting),
            Some(FromAgent::Goodbye(_)) => return Err(End::Goodbye),
            Some(FromAgent::Resend(_)) => self.attach().await,
            Some(FromAgent::Image(answer)) => {
                self.inner.dispatcher.questions.answer(self.node, &answer);
            }
            Some(FromAgent::Hello(hello)) => {
                self.handle.description =
                    decode_description(&hello.description).map_err(End::Closed)?;
                self.publish();
                pending.push(self.store_node());
            }
            Some(FromAgent::Statuses(batch)) => {
                pending.push(self.store_statuses(batch).map_err(End::Closed)?)
            }
        }
        Ok(())
    }

    /// Any message shows the agent that this manager lives, so an answer takes no place in a queue that has others.
    fn answer_heartbeat(&mut self) {
        let outbound = &self.handle.outbound;
        if outbound.capacity() == OUTBOUND {
            let store = &self.inner.raft.cell().load().store;
            let due = self.inner.now().after(self.inner.heartbeat_period());
            self.stretch = stretch(store);
            let _ = outbound.try_send(Ok(message(ToAgent::Heartbeat(HeartbeatAnswer {
                slack_ms: millis(slack(store)),
                stretch_ms: millis(aligned(self.stretch, due)),
            }))));
        }
    }

    /// Tells the sweep that the heartbeats have stopped, or that they are back.
    fn set_absence(&self, absence: Option<Absence>) {
        let mut sessions = self.inner.dispatcher.sessions();
        if sessions.current(self.node, self.handle.id).is_some() {
            match absence {
                Some(absence) => sessions.absent.insert(self.node, absence),
                None => sessions.absent.remove(&self.node),
            };
            self.inner.dispatcher.session_changed.notify_one();
        }
    }

    fn store_node(&self) -> BoxFuture<'static, Option<Stored>> {
        let inner = Arc::clone(&self.inner);
        let level = inner.store().level();
        let report = ready_report(&inner, self.node, &self.handle);
        let storing = async move {
            let stored = submit(&inner, vec![report]).await?.await;
            Some(stored.map_or(Stored::NoNode, |()| Stored::Node { level }))
        };
        storing.boxed()
    }

    /// Returns `None` if the store already says whether the node has a twin.
    fn store_twin(&self) -> Option<BoxFuture<'static, Option<Stored>>> {
        let store = &self.inner.raft.cell().load().store;
        let stored = store.node(self.node)?.status.twin;
        let addr = self.handle.attempts.lock().twin(stored, self.silence());
        if addr == stored {
            return None;
        }

        let inner = Arc::clone(&self.inner);
        let report = Report::NodeTwin {
            id: self.node,
            addr,
            session_manager: inner.raft.id(),
        };
        let storing = async move {
            submit(&inner, vec![report]).await?.await.ok()?;
            Some(Stored::Other)
        };
        Some(storing.boxed())
    }

    fn store_statuses(
        &self,
        batch: StatusBatch,
    ) -> Result<BoxFuture<'static, Option<Stored>>, Status> {
        let (number, reports) = self.reports(batch)?;
        let inner = Arc::clone(&self.inner);
        let outbound = self.handle.outbound.clone();
        let storing = async move {
            submit(&inner, reports).await?.await.ok()?;
            let accepted = message(ToAgent::StatusesAccepted(number));
            outbound.send(Ok(accepted)).await.ok()?;
            Some(Stored::Other)
        };
        Ok(storing.boxed())
    }

    /// Returns whether the certificate that opened the session has expired.
    fn has_expired(&self) -> bool {
        let now = self.inner.options.clock.now();
        self.expires.is_some_and(|expires| now > expires)
    }

    /// Records that the leader has stored the node as ready. The first time, the assignments begin.
    async fn confirm(&mut self, level: u32) {
        if self.handle.confirmed_level.is_none() {
            self.attach().await;
        }
        self.admission = None;
        self.handle.confirmed_level = Some(level);
        self.publish();
    }

    /// Shows the present handle to the rest of the manager.
    fn publish(&self) {
        let mut sessions = self.inner.dispatcher.sessions();
        if let Some(live) = sessions.current(self.node, self.handle.id) {
            *live = self.handle.clone();
            self.inner.dispatcher.session_changed.notify_one();
        }
    }

    /// Lets the hub send the complete assignment set, and all later changes.
    async fn attach(&self) {
        let command = Command::Attach {
            node: self.node,
            session: self.handle.id,
            outbound: self.handle.outbound.clone(),
        };
        if let Some(hub) = self.inner.dispatcher.hub.get() {
            let _ = hub.send(command).await;
        }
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
            End::Closed(_) | End::Gone(_) => return,
        };
        if let Some(confirmed) = submit(&self.inner, vec![report]).await {
            let _ = confirmed.await;
        }
    }

    async fn finish(self, end: End) {
        let message = match &end {
            End::Closed(status) => status.message().to_owned(),
            End::Gone(message) => message.clone(),
            End::Goodbye => "the node left or was shut down".to_owned(),
            End::Restarting => "the daemon was stopped and did not start again".to_owned(),
        };
        // `message` explains the node's absence to users later, when the daemon has not come back.
        let reason = match &end {
            End::Restarting => "the daemon of the node stops",
            _ => &message,
        };
        tracing::info!(
            node = self.inner.store().node_name(self.node),
            addr = %self.handle.addr,
            reason,
            "session with agent ended"
        );
        let last = {
            let mut sessions = self.inner.dispatcher.sessions();
            let last = sessions.current(self.node, self.handle.id).is_some();
            if last {
                sessions.live.remove(&self.node);
                // The end of a silent session is no sign of life.
                let since = Instant::now();
                sessions
                    .absent
                    .entry(self.node)
                    .or_insert(Absence { since, message });
                self.inner.dispatcher.session_changed.notify_one();
            }

            last
        };
        self.inner
            .dispatcher
            .logs
            .interrupt(self.node, self.handle.id);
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

        if let End::Closed(status) = end {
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
