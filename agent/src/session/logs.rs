//! Log subscriptions: sends the logs of tasks to the manager that requested them.
//!
//! ## Design notes
//! The lines of all tasks of a subscription are sent in order of time. Therefore the manager can merge the
//! lines of several nodes without storing them.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, BoxStream, StreamExt};
use shoal_kit::call_format::FormatChannel;
use shoal_kit::merge::{Merge, Merged, Piece};
use shoal_proto::error::Failure;
use shoal_proto::id::TaskId;
use shoal_proto::time::Timestamp;
use shoal_proto::wire;
use shoal_proto::wire::dispatcher_client::DispatcherClient;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::sync::{CancellationToken, DropGuard};

use crate::executor::{Executor, LogItem, LogOptions};

/// Size of each subscription's queue, in lines. The queue fills up if the manager reads slowly.
const QUEUE_LINES: usize = 64;
/// Number of lines of each task that are read in advance.
const AHEAD_LINES: usize = 16;
/// Longest time that a line waits for more lines, with which it can share a frame of HTTP/2. A frame for each
/// line would cost the manager more time and memory than the line itself.
const GATHERING: Duration = Duration::from_millis(2);

/// The active subscriptions. Dropping this value ends all of them.
pub(crate) struct Subscriptions<E: Executor> {
    executor: Arc<E>,
    client: DispatcherClient<FormatChannel>,
    running: HashMap<String, DropGuard>,
}

impl<E: Executor> Subscriptions<E> {
    pub(crate) fn new(executor: Arc<E>, client: DispatcherClient<FormatChannel>) -> Self {
        Self {
            executor,
            client,
            running: HashMap::new(),
        }
    }

    pub(crate) fn start(&mut self, subscription: wire::LogSubscription) {
        let stop = CancellationToken::new();
        self.running
            .insert(subscription.id.clone(), stop.clone().drop_guard());
        let (sender, receiver) = mpsc::channel(QUEUE_LINES);
        let work = collect(Arc::clone(&self.executor), subscription, sender);
        tokio::spawn(stop.clone().run_until_cancelled_owned(work));

        let lines = ReceiverStream::new(receiver);
        let groups = tokio_stream::StreamExt::chunks_timeout(lines, QUEUE_LINES, GATHERING);
        let lines = groups.flat_map(stream::iter);
        let mut client = self.client.clone();
        tokio::spawn(stop.run_until_cancelled_owned(async move {
            if let Err(status) = client.publish_logs(lines).await {
                tracing::debug!(reason = status.message(), "a log subscription ended early");
            }
        }));
    }

    pub(crate) fn stop(&mut self, id: &str) {
        self.running.remove(id);
    }
}

/// Sends the lines of all tasks of a subscription in order of time.
async fn collect<E: Executor>(
    executor: Arc<E>,
    subscription: wire::LogSubscription,
    sender: mpsc::Sender<wire::LogChunk>,
) {
    let subscription = Arc::new(subscription);
    let mut merge = Merge::default();
    for task in &subscription.task_ids {
        let pieces = open(&executor, task, &subscription);
        // The engine always reports the end of the old lines.
        merge.add(pieces, i64::MAX);
    }

    while let Some(next) = merge.next().await {
        let chunk = match next {
            Merged::Item(start) if start.task_id.is_empty() => continue,
            Merged::Item(chunk) => chunk,
            Merged::CaughtUp if subscription.tells_caught_up => wire::LogChunk {
                subscription_id: subscription.id.clone(),
                caught_up: true,
                ..wire::LogChunk::default()
            },
            Merged::CaughtUp => continue,
        };
        if sender.send(chunk).await.is_err() {
            return;
        }
    }
}

/// Returns the chunks of one task. An empty chunk stands for a log that need not be opened before its time.
fn open<E: Executor>(
    executor: &Arc<E>,
    task: &str,
    subscription: &Arc<wire::LogSubscription>,
) -> BoxStream<'static, Piece<wire::LogChunk>> {
    let start = task.parse().ok().and_then(|id| executor.log_start(id));
    let start = start.map(|time| Piece::At(time.0, wire::LogChunk::default()));

    let executor = Arc::clone(executor);
    let task = task.to_owned();
    let subscription = Arc::clone(subscription);
    let lines = stream::once(async move {
        let (pieces, receiver) = mpsc::channel(AHEAD_LINES);
        // The reader ends when the merge drops the receiver.
        tokio::spawn(read(executor, task, subscription, pieces));
        ReceiverStream::new(receiver)
    });
    stream::iter(start).chain(lines.flatten()).boxed()
}

/// Reads the log of one task. The last chunk has the reason if the log cannot be read.
async fn read<E: Executor>(
    executor: Arc<E>,
    task: String,
    subscription: Arc<wire::LogSubscription>,
    pieces: mpsc::Sender<Piece<wire::LogChunk>>,
) {
    let chunk = wire::LogChunk {
        subscription_id: subscription.id.clone(),
        task_id: task.clone(),
        ..wire::LogChunk::default()
    };
    let reading = read_lines(executor.as_ref(), &task, &subscription, &chunk, &pieces);
    let result = tokio::select! {
        result = reading => result,
        () = pieces.closed() => return,
    };
    let error = result
        .err()
        .map(|failure| failure.message)
        .unwrap_or_default();
    // Sending fails only if the subscription has ended. Nobody needs the last chunk then, so the
    // error is ignored.
    let _ = pieces
        .send(Piece::Now(wire::LogChunk {
            end: true,
            error,
            ..chunk
        }))
        .await;
}

async fn read_lines<E: Executor>(
    executor: &E,
    task: &str,
    subscription: &wire::LogSubscription,
    chunk: &wire::LogChunk,
    pieces: &mpsc::Sender<Piece<wire::LogChunk>>,
) -> Result<(), Failure> {
    let id: TaskId = task
        .parse()
        .map_err(|error: shoal_proto::id::InvalidId| Failure::invalid(error.to_string()))?;
    let options = LogOptions {
        follow: subscription.follow,
        stdout: subscription.stdout,
        stderr: subscription.stderr,
        since: Timestamp(subscription.since),
        until: Timestamp(subscription.until),
        tail: u64::try_from(subscription.tail).ok(),
    };
    let mut items = executor.logs(id, options).await?;
    while let Some(item) = items.next().await {
        let piece = match item? {
            LogItem::Line(line) => Piece::At(
                line.timestamp.0,
                wire::LogChunk {
                    stream: if line.stderr { 2 } else { 1 },
                    timestamp: line.timestamp.0,
                    line: line.line.into(),
                    attributes: line.attributes.into_iter().collect(),
                    ..chunk.clone()
                },
            ),
            LogItem::CaughtUp => Piece::CaughtUp,
        };
        if pieces.send(piece).await.is_err() {
            return Ok(());
        }
    }

    Ok(())
}
