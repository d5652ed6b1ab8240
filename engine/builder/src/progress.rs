//! [`Progress`], what a build tells its clients: steps, their output, and transfers.

use std::collections::{BTreeMap, VecDeque};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::Stream;
use parking_lot::{Mutex, MutexGuard};
use shoal_buildkit::control::{StatusResponse, Vertex, VertexLog, VertexStatus, VertexWarning};
use shoal_kit::clock::Clock;
use shoal_proto::time::Timestamp;
use tokio::sync::watch;
use tokio::time::timeout;
use tracing::warn;

pub(crate) mod journal;
#[cfg(test)]
mod tests;

use journal::Journal;

/// Error of steps that were working when the build ended. Clients recognise cancelled steps by it.
const CANCELLED: &str = "context canceled";

/// How long the end of a build waits for a client that reads no messages.
const READER_WAIT: Duration = Duration::from_secs(10);

/// The messages of one build. Subscribers get all of them, also those from before they subscribed.
#[derive(Debug)]
pub struct Progress {
    clock: Arc<dyn Clock>,
    state: Mutex<State>,
    /// Number of bytes in the journal, and whether the build has ended.
    end: watch::Sender<(u64, bool)>,
    /// Number of subscribers that have not read everything. Changes with each message that one of them reads, too.
    readers: watch::Sender<usize>,
}

/// A subscriber. Dropping the value ends it.
struct Reader(Arc<Progress>);

impl Drop for Reader {
    fn drop(&mut self) {
        self.0.readers.send_modify(|readers| *readers -= 1);
    }
}

#[derive(Debug)]
struct State {
    journal: Journal,
    /// The last state of each step.
    steps: BTreeMap<String, Vertex>,
    /// The last state of each unfinished transfer, by its step and its id.
    transfers: BTreeMap<(String, String), VertexStatus>,
    warnings: usize,
}

impl State {
    /// Adds the end of their unfinished transfers to a message that ends steps. Otherwise buildx would wait for
    /// these, and print neither the error of the step nor the output of the next ones.
    fn end_transfers(&mut self, message: &mut StatusResponse) {
        for status in &message.statuses {
            let key = (status.vertex.clone(), status.id.clone());
            match status.completed {
                None => self.transfers.insert(key, status.clone()),
                Some(_) => self.transfers.remove(&key),
            };
        }
        for step in message
            .vertexes
            .iter()
            .filter(|step| step.completed.is_some())
        {
            let open = self
                .transfers
                .extract_if(.., |(owner, _), _| *owner == step.digest);
            message
                .statuses
                .extend(open.map(|(_, status)| VertexStatus {
                    timestamp: step.completed,
                    completed: step.completed,
                    ..status
                }));
        }
    }
}

/// Numbers of steps, for the history.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counts {
    pub total: usize,
    pub completed: usize,
    pub cached: usize,
    pub warnings: usize,
}

impl Progress {
    /// Creates the messages of a build that keeps them in memory.
    pub fn new(clock: Arc<dyn Clock>) -> Self {
        Self::with_journal(clock, Journal::new(None))
    }

    /// Creates the messages of a build that moves them to a file in `folder` when they are many.
    pub fn in_folder(clock: Arc<dyn Clock>, folder: PathBuf) -> Self {
        Self::with_journal(clock, Journal::new(Some(folder)))
    }

    fn with_journal(clock: Arc<dyn Clock>, journal: Journal) -> Self {
        let state = State {
            journal,
            steps: BTreeMap::new(),
            transfers: BTreeMap::new(),
            warnings: 0,
        };
        Self {
            clock,
            state: Mutex::new(state),
            end: watch::Sender::new((0, false)),
            readers: watch::Sender::default(),
        }
    }

    /// Returns the present time as BuildKit's messages have it.
    pub fn now(&self) -> prost_types::Timestamp {
        timestamp(self.clock.now())
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    pub(crate) fn send(&self, mut message: StatusResponse) {
        let mut state = self.state();
        state.end_transfers(&mut message);
        if let Err(error) = state.journal.append(&message) {
            warn!(%error, "cannot write the progress of a build; its clients miss a part of it");
        }
        state.warnings += message.warnings.len();
        for vertex in message.vertexes {
            state.steps.insert(vertex.digest.clone(), vertex);
        }
        let length = state.journal.length();
        self.end.send_modify(|end| end.0 = length);
    }

    /// Tells the state of a step. Clients replace what they knew of it.
    pub fn vertex(&self, vertex: Vertex) {
        self.send(StatusResponse {
            vertexes: vec![vertex],
            ..StatusResponse::default()
        });
    }

    /// Tells the progress of a transfer, or of a part of a step.
    pub fn status(&self, status: VertexStatus) {
        self.send(StatusResponse {
            statuses: vec![status],
            ..StatusResponse::default()
        });
    }

    /// Shows output of a step. Stream 1 is the standard output, and 2 the error output.
    pub fn log(&self, vertex: &str, stream: i64, text: impl Into<bytes::Bytes>) {
        self.send(StatusResponse {
            logs: vec![VertexLog {
                vertex: vertex.to_owned(),
                timestamp: Some(self.now()),
                stream,
                msg: text.into(),
            }],
            ..StatusResponse::default()
        });
    }

    pub fn warn(&self, warning: VertexWarning) {
        self.send(StatusResponse {
            warnings: vec![warning],
            ..StatusResponse::default()
        });
    }

    /// Ends the streams of all subscribers once they have read everything. Steps that are still working count
    /// as cancelled.
    pub fn finish(&self) {
        let steps = self.state().steps.clone();
        let working = steps
            .into_values()
            .filter(|step| step.started.is_some() && step.completed.is_none());
        let cancelled: Vec<_> = working
            .map(|step| Vertex {
                completed: Some(self.now()),
                error: CANCELLED.to_owned(),
                ..step
            })
            .collect();
        if !cancelled.is_empty() {
            self.send(StatusResponse {
                vertexes: cancelled,
                ..StatusResponse::default()
            });
        }
        self.end.send_modify(|end| end.1 = true);
    }

    /// Returns the numbers of steps and warnings so far.
    pub fn counts(&self) -> Counts {
        let state = self.state();
        let count = |is: fn(&Vertex) -> bool| state.steps.values().filter(|step| is(step)).count();
        Counts {
            total: state.steps.len(),
            completed: count(|step| step.completed.is_some()),
            cached: count(|step| step.cached),
            warnings: state.warnings,
        }
    }

    /// Returns the last state of each step.
    pub(crate) fn steps(&self) -> Vec<Vertex> {
        self.state().steps.values().cloned().collect()
    }

    /// Passes all messages so far to `write`, in the format that [`journal`] describes.
    pub(crate) fn copy_to(
        &self,
        write: &mut dyn FnMut(&[u8]) -> std::io::Result<()>,
    ) -> std::io::Result<()> {
        let length = self.end.borrow().0;
        let mut offset = 0;
        while offset < length {
            let bytes = self.state().journal.read(offset)?;
            write(&bytes)?;
            offset += bytes.len() as u64;
        }
        Ok(())
    }

    /// Waits until all subscribers have read everything, or until none of them reads any more.
    pub(crate) async fn until_read(&self) {
        let mut readers = self.readers.subscribe();
        while *readers.borrow_and_update() > 0 {
            let changed = timeout(READER_WAIT, readers.changed()).await;
            if !matches!(changed, Ok(Ok(()))) {
                return;
            }
        }
    }

    /// Returns all messages of the build, past and future.
    pub fn subscribe(self: &Arc<Self>) -> impl Stream<Item = StatusResponse> + Send + use<> {
        self.readers.send_modify(|readers| *readers += 1);
        let reader = Reader(Arc::clone(self));
        let start = (reader, self.end.subscribe(), 0, VecDeque::new());
        futures::stream::unfold(
            start,
            |(reader, mut end, mut offset, mut ready)| async move {
                let progress = &reader.0;
                loop {
                    if let Some(message) = ready.pop_front() {
                        progress.readers.send_modify(|_| {});
                        return Some((message, (reader, end, offset, ready)));
                    }
                    let (length, has_ended) = *end.borrow_and_update();
                    if offset < length {
                        // These are a few pages of a file that has just been written.
                        let bytes = progress.state().journal.read(offset);
                        let bytes = bytes
                            .inspect_err(
                                |error| warn!(%error, "cannot read the progress of a build"),
                            )
                            .ok()?;
                        offset += bytes.len() as u64;
                        ready.extend(journal::decode(&bytes));
                    } else if has_ended || end.changed().await.is_err() {
                        return None;
                    }
                }
            },
        )
    }
}

/// Converts a time to the form that BuildKit's messages have.
pub(crate) fn timestamp(time: Timestamp) -> prost_types::Timestamp {
    prost_types::Timestamp {
        seconds: time.0.div_euclid(1_000_000_000),
        nanos: i32::try_from(time.0.rem_euclid(1_000_000_000)).unwrap_or(0),
    }
}

/// Returns the time that a message of BuildKit has.
pub(crate) fn from_timestamp(time: &prost_types::Timestamp) -> Timestamp {
    let seconds = time.seconds.saturating_mul(1_000_000_000);
    Timestamp(seconds.saturating_add(i64::from(time.nanos)))
}
