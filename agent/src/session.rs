//! One session with a manager, from `Hello` to the end of the stream.

mod description;
mod heartbeat;
mod logs;
pub(crate) mod retry;
mod streams;

use std::error::Error as _;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use shoal_kit::ca_client::{CaError, NODE_REMOVED, NODE_TWIN};
use shoal_kit::call_format::CallFormat;
use shoal_kit::reason;
use shoal_proto::assignment::AssignmentSet;
use shoal_proto::assignment::parts::{self, Parts};
use shoal_proto::assignment::sparse::Sparse;
use shoal_proto::codec;
use shoal_proto::error::{Failure, chain};
use shoal_proto::level::{OLDEST_LEVEL, TooOld};
use shoal_proto::time::Timestamp;
use shoal_proto::wire;
use shoal_proto::wire::agent_message::Message as ToManager;
use shoal_proto::wire::dispatcher_client::DispatcherClient;
use shoal_proto::wire::manager_message::Message as FromManager;
use tokio::sync::{mpsc, watch};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tonic::Streaming;
use tonic::transport::Channel;

use self::heartbeat::Heartbeats;
use self::logs::Subscriptions;
use crate::assignments::Unusable;
use crate::executor::Executor;
use crate::options::AgentOptions;
use crate::reporter::Reporter;
use crate::session_info::{Client, CurrentManager, SessionInfo};
use crate::worker::Worker;

/// Largest number of statuses in one message.
const BATCH_LIMIT: usize = 1000;
/// Delay before a short-lived status is sent. The delay merges the brief states of a starting
/// container into one status.
const PASSING: Duration = Duration::from_millis(20);
/// Time after which statuses without a confirmation are sent again. A busy manager confirms late, and an
/// early repetition would add to its load.
const LOST: Duration = Duration::from_secs(60);
/// Time limit for the manager to process the last message of a session.
const FAREWELL: Duration = Duration::from_millis(500);
/// Time limit for the first message of a manager.
const GREETING_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why a session ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SessionError {
    #[error("cannot describe this node")]
    Describe(#[source] Failure),
    #[error("the manager refused the session: {}", .0.message())]
    Refused(#[source] Box<tonic::Status>),
    #[error("the manager did not respond within {GREETING_TIMEOUT:?}")]
    NoGreeting,
    #[error("the connection to the manager broke: {}", .0.message())]
    Broken(#[source] Box<tonic::Status>),
    #[error("the manager closed the stream")]
    Closed,
    #[error("the manager does not answer")]
    Silent,
    #[error("cannot join the parts of a message of the manager")]
    Parts(#[from] parts::DecodeError),
    #[error("cannot read the assignments of the manager")]
    Unpacking(#[from] shoal_proto::assignment::compact::UnpackError),
    #[error(transparent)]
    Behind(Unusable),
    #[error(transparent)]
    Level(#[from] TooOld),
}

pub(crate) struct Context<'a, E: Executor> {
    /// Address of the manager.
    pub(crate) manager: &'a str,
    pub(crate) options: &'a AgentOptions,
    pub(crate) started_at: Timestamp,
    pub(crate) executor: &'a Arc<E>,
    pub(crate) worker: &'a mut Worker<E>,
    /// The manager's last `HeartbeatAnswer::slack_ms`.
    pub(crate) slack: &'a mut Duration,
    pub(crate) reporter: &'a Arc<Reporter>,
    pub(crate) info: &'a watch::Sender<SessionInfo>,
    /// Publishes the client of this session for requests from other parts of the agent.
    pub(crate) current_manager: &'a watch::Sender<CurrentManager>,
    /// Ends this session.
    pub(crate) until: &'a CancellationToken,
    /// Ends the agent.
    pub(crate) shutdown: &'a CancellationToken,
    pub(crate) leave: &'a CancellationToken,
}

impl<E: Executor> Context<'_, E> {
    fn first_message(&self, hello: &wire::Hello) -> ToManager {
        ToManager::Hello(wire::Hello {
            seen_version: self.worker.seen_version(),
            ..hello.clone()
        })
    }

    fn follow_description(
        &self,
        sent: wire::Hello,
        sender: mpsc::Sender<wire::AgentMessage>,
    ) -> AbortOnDropHandle<()> {
        let executor = Arc::clone(self.executor);
        let options = self.options.clone();
        let following = description::follow(executor, options, self.started_at, sent, sender);
        AbortOnDropHandle::new(tokio::spawn(following))
    }

    /// Writes to the log that this node has a session again, if it had lost the last one.
    fn log_return(&self) {
        let info = self.info.borrow();
        if !info.connected && !info.error.is_empty() {
            let manager = self.manager;
            tracing::info!(manager, "this node has a session with a manager again");
        }
    }
}

impl SessionError {
    /// Returns whether the manager has turned the agent away because too many others connect.
    pub(crate) fn is_overload(&self) -> bool {
        matches!(self, Self::Refused(status) if status.code() == tonic::Code::ResourceExhausted)
    }

    /// Returns whether another machine has this node's identity, and runs its tasks.
    pub(crate) fn is_twin(&self) -> bool {
        matches!(self, Self::Refused(status) if status.details() == NODE_TWIN)
    }

    /// Returns whether the manager reports that this node was removed from the cluster. The report
    /// can be trusted, because managers only apply removals that a majority has stored, and no removal is
    /// taken back.
    pub(crate) fn is_removal(&self) -> bool {
        match self {
            Self::Refused(status) | Self::Broken(status) => status.details() == NODE_REMOVED,
            _ => false,
        }
    }
}

/// Runs until the stream ends. Returns `Ok` if the agent itself ended the session.
pub(crate) async fn run<E: Executor>(
    channel: Channel,
    context: Context<'_, E>,
) -> Result<(), SessionError> {
    let described =
        description::hello(&**context.executor, context.options, context.started_at).await;
    let hello = described.map_err(SessionError::Describe)?;
    let channel = CallFormat::oldest(context.options.level).on(channel);
    let mut client = DispatcherClient::new(channel).max_decoding_message_size(64 * 1024 * 1024);
    let (sender, receiver) = mpsc::channel::<wire::AgentMessage>(16);
    send(&sender, context.first_message(&hello)).await?;
    let mut heartbeats = Heartbeats::new();
    let outgoing = heartbeats.add_to(ReceiverStream::new(receiver));
    let greeting = open(&mut client, outgoing);
    let greeted = context.until.run_until_cancelled(greeting).await;
    let Some(mut incoming) = greeted.transpose()? else {
        return Ok(());
    };
    context.reporter.rewind();
    context.current_manager.send_replace(Some(client.clone()));
    let mut subscriptions = Subscriptions::new(Arc::clone(context.executor), client.clone());
    heartbeats.hear();
    let mut reader = shoal_proto::assignment::compact::Reader::default();
    let mut parts = Parts::default();
    let _description = context.follow_description(hello, sender.clone());
    let mut outbox = Outbox::new(&sender, context.reporter);
    loop {
        tokio::select! {
            biased;
            () = context.until.cancelled() => {
                if context.shutdown.is_cancelled() {
                    let restarting = !context.leave.is_cancelled();
                    say_goodbye(&sender, &mut incoming, restarting).await?;
                }

                return Ok(());
            }
            () = outbox.wait() => outbox.flush().await?,
            () = context.reporter.changed() => outbox.changed(),
            message = incoming.message() => {
                let message = message
                    .map_err(|status| SessionError::Broken(Box::new(status)))?
                    .ok_or(SessionError::Closed)?;
                heartbeats.hear();
                match parts.join(message)? {
                    Some(FromManager::Heartbeat(answer)) => {
                        heartbeats.stretch(&answer);
                        *context.slack = Duration::from_millis(answer.slack_ms.min(60_000));
                    }
                    Some(FromManager::Session(state)) if state.level < OLDEST_LEVEL => {
                        return Err(TooOld::Cluster(state.level).into());
                    }
                    Some(FromManager::Session(state)) => {
                        heartbeats.follow(&state);
                        follow_differences(context.worker, &sender, state.managers_differ).await?;
                        context.log_return();
                        context.info.send_replace(SessionInfo::from_state(state));
                    }
                    Some(FromManager::Compact(mut compact)) => {
                        compact.parts.retain(|_| context.executor.needs_network_contents());
                        apply(context.worker, &sender, reader.read(&compact)?).await?;
                    }
                    Some(FromManager::StatusesAccepted(number)) => outbox.accepted(number),
                    Some(FromManager::SubscribeLogs(subscription)) => {
                        subscriptions.start(subscription);
                    }
                    Some(FromManager::UnsubscribeLogs(id)) => subscriptions.stop(&id),
                    Some(FromManager::OpenStream(id)) => streams::open(&context, id),
                    Some(FromManager::Image(question)) => {
                        let present = context.executor.offer_image(&question.image);
                        let question = question.id;
                        send(&sender, ToManager::Image(wire::ImageAnswer { question, present })).await?;
                    }
                    Some(FromManager::Part(_)) | None => {}
                }
            }
            () = heartbeats.silence(*context.slack) => return Err(SessionError::Silent),
        }
    }
}

/// Opens the stream, and returns the messages of the manager.
async fn open(
    client: &mut Client,
    outgoing: impl Stream<Item = wire::AgentMessage> + Send + 'static,
) -> Result<Streaming<wire::ManagerMessage>, SessionError> {
    match tokio::time::timeout(GREETING_TIMEOUT, client.session(outgoing)).await {
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(SessionError::Refused(Box::new(status))),
        Err(_) => Err(SessionError::NoGreeting),
    }
}

/// Applies an assignment set. Requests the complete set if it does not fit the previous ones.
async fn apply<E: Executor>(
    worker: &mut Worker<E>,
    sender: &mpsc::Sender<wire::AgentMessage>,
    set: AssignmentSet,
) -> Result<(), SessionError> {
    match worker.apply(set) {
        Ok(()) => Ok(()),
        Err(behind @ Unusable::Behind { .. }) => Err(SessionError::Behind(behind)),
        Err(error) => {
            tracing::info!(%error, "requesting the complete assignment set");
            send(sender, ToManager::Resend(wire::ResendAssignments {})).await
        }
    }
}

/// Keeps unknown tasks while the managers differ. Afterwards, a complete set removes them.
async fn follow_differences<E: Executor>(
    worker: &Worker<E>,
    sender: &mpsc::Sender<wire::AgentMessage>,
    managers_differ: bool,
) -> Result<(), SessionError> {
    if worker.keep_missing(managers_differ) && !managers_differ {
        send(sender, ToManager::Resend(wire::ResendAssignments {})).await?;
    }
    Ok(())
}

/// Tells the manager that the session ends on purpose. The message says whether the daemon is
/// restarting or the node leaves the cluster. The manager stores this information and then ends the
/// stream.
async fn say_goodbye(
    sender: &mpsc::Sender<wire::AgentMessage>,
    incoming: &mut Streaming<wire::ManagerMessage>,
    restarting: bool,
) -> Result<(), SessionError> {
    send(sender, ToManager::Goodbye(wire::Goodbye { restarting })).await?;

    let ended = async { while let Ok(Some(_)) = incoming.message().await {} };
    let _ = tokio::time::timeout(FAREWELL, ended).await;
    Ok(())
}

/// Sends statuses to the manager, one batch at a time. While a batch waits for its confirmation,
/// new statuses are collected for the next batch. If no batch is waiting, an urgent status is sent
/// at once, and any other status after the delay `PASSING`.
struct Outbox<'a> {
    sender: &'a mpsc::Sender<wire::AgentMessage>,
    reporter: &'a Reporter,
    /// Time by which the waiting statuses must be sent.
    due: Option<Instant>,
    /// Number of the batch that waits for its confirmation, and the time when the batch was sent.
    under_way: Option<(u64, Instant)>,
}

impl<'a> Outbox<'a> {
    fn new(sender: &'a mpsc::Sender<wire::AgentMessage>, reporter: &'a Reporter) -> Self {
        Self {
            sender,
            reporter,
            due: None,
            under_way: None,
        }
    }

    fn changed(&mut self) {
        let now = Instant::now();
        let due = if self.reporter.is_urgent() {
            now
        } else {
            now + PASSING
        };
        self.due = Some(self.due.map_or(due, |earlier| earlier.min(due)));
    }

    fn accepted(&mut self, number: u64) {
        self.reporter.accepted(number);
        self.under_way = self.under_way.filter(|(sent, _)| *sent != number);
    }

    /// Waits until a batch has to be sent. The caller may drop the future.
    async fn wait(&self) {
        match (self.under_way, self.due) {
            (Some((_, sent)), _) => tokio::time::sleep_until(sent + LOST).await,
            (None, Some(due)) => tokio::time::sleep_until(due).await,
            (None, None) => std::future::pending().await,
        }
    }

    async fn flush(&mut self) -> Result<(), SessionError> {
        if self.under_way.take().is_some() {
            self.reporter.rewind();
        }

        self.due = None;
        let Some((number, updates)) = self.reporter.next_batch(BATCH_LIMIT) else {
            return Ok(());
        };
        let now = Instant::now();
        if updates.len() == BATCH_LIMIT {
            self.due = Some(now);
        }

        self.under_way = Some((number, now));
        let updates = updates
            .into_iter()
            .map(|(id, status)| wire::TaskStatusUpdate {
                task_id: id.to_string(),
                status: codec::encode(&Sparse(&status)).into(),
            })
            .collect();
        send(
            self.sender,
            ToManager::Statuses(wire::StatusBatch { number, updates }),
        )
        .await
    }
}

async fn send(
    sender: &mpsc::Sender<wire::AgentMessage>,
    message: ToManager,
) -> Result<(), SessionError> {
    // The receiver belongs to the stream, so sending fails only after the stream has ended.
    sender
        .send(wire::AgentMessage {
            message: Some(message),
        })
        .await
        .map_err(|_| SessionError::Closed)
}

/// Formats the error in one line, for the log and for `docker info`.
pub(crate) fn describe(error: &SessionError) -> String {
    match error {
        // A gRPC status that has a source error comes from the transport, not from the manager.
        SessionError::Refused(status) | SessionError::Broken(status)
            if status.source().is_some() =>
        {
            format!("manager: {}", reason::describe(status))
        }
        removal if removal.is_removal() => CaError::NodeRemoved.to_string(),
        // The status itself would add the names of gRPC.
        SessionError::Refused(_) | SessionError::Broken(_) => error.to_string(),
        other => chain(other),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn refusals_are_told_in_words() {
        let refused = |details: &'static [u8]| {
            let code = tonic::Code::PermissionDenied;
            let status = tonic::Status::with_details(code, "not today", details.into());
            describe(&SessionError::Refused(Box::new(status)))
        };
        assert_eq!(refused(b""), "the manager refused the session: not today");
        let removed = refused(NODE_REMOVED);
        assert!(removed.contains("leave and join again"), "{removed}");
    }
}
