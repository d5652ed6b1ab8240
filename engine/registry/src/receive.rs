//! Receives content from the servers that have it, and continues after broken connections.

use std::sync::Arc;
use std::time::Duration;

use shoal_image::content::{ContentError, ContentPin, ContentStore, Ingest};
use shoal_image::oci::Descriptor;
use shoal_proto::error::Failure;
use tokio::sync::{mpsc, watch};
use tokio::task::spawn_blocking;
use tokio::time::timeout;

use crate::client::{LONGEST_WAIT, READ_TIMEOUT, Repository, backoff};
use crate::error::RegistryError;
use crate::layers::{Sources, Stage};

/// Number of received chunks that may wait for the disk.
const QUEUE: usize = 16;

/// Number of bytes that a connection must bring to count as progress.
const PROGRESS: u64 = 64 << 10;

/// Pause before a download continues that has made progress.
const PAUSE: Duration = Duration::from_millis(100);

/// Transfer of one content.
pub(crate) struct Receiver {
    pub(crate) sources: Sources,
    pub(crate) descriptor: Descriptor,
    /// Maximum number of attempts in a row that bring no new bytes.
    pub(crate) attempts: usize,
    pub(crate) report: watch::Sender<Stage>,
}

impl Receiver {
    /// Receives all missing bytes. Continues where a broken connection has ended, if necessary from
    /// the next source. Waits while a registry is busy, for as long as it asks for.
    pub(crate) async fn receive(&self, ingest: Ingest, first: usize) -> Result<Ingest, Ended> {
        let size = self.descriptor.size;
        let mut current = ingest.written();
        // A thread writes and hashes the bytes while the next ones arrive. Dropping this future ends
        // the thread, which keeps the received bytes for the next pull.
        let (send, mut receive) = mpsc::channel::<bytes::Bytes>(QUEUE);
        let writer = spawn_blocking(move || {
            let mut ingest = ingest;
            while let Some(chunk) = receive.blocking_recv() {
                ingest.write(&chunk)?;
            }
            Ok::<_, ContentError>(ingest)
        });

        let mut failures = 0;
        let mut source = first;
        let mut waited = Duration::ZERO;
        while current < size {
            let before = current;
            let repository = &self.sources[source % self.sources.len()];
            let error = match self.stream(repository, &mut current, &send).await {
                Ok(()) => continue,
                Err(Some(error)) => error,
                // The disk has failed. Its error comes below.
                Err(None) => break,
            };
            let has_other = source + 1 < self.sources.len();
            // Nothing has shown yet that such a mirror works.
            if has_other && repository.endpoint().is_for_digests {
                source += 1;
                continue;
            }
            let has_moved = current - before >= PROGRESS;
            failures = if has_moved { 1 } else { failures + 1 };
            let wait = match error.retry_after() {
                Some(wait) if !has_other => wait,
                _ if has_moved => PAUSE,
                _ => backoff(failures),
            };
            waited = waited.saturating_add(wait);
            if failures >= self.attempts
                || waited > LONGEST_WAIT
                || !(error.is_temporary() || has_other)
            {
                return Err(error.into());
            }
            tracing::info!(layer = %self.descriptor.digest, %error, ?wait, "continuing a download");
            if has_other && (!error.is_temporary() || failures > 1) {
                source += 1;
            }
            tokio::time::sleep(wait).await;
        }
        drop(send);
        joined(writer.await)
    }

    /// Receives bytes from one answer. Fails with `None` if the bytes can no longer be stored.
    async fn stream(
        &self,
        repository: &Repository,
        current: &mut u64,
        send: &mpsc::Sender<bytes::Bytes>,
    ) -> Result<(), Option<RegistryError>> {
        let total = self.descriptor.size;
        let host = repository.endpoint().host();
        let answer = repository.blob(&self.descriptor.digest, *current, total);
        let (mut response, mut position) = answer.await?;
        while *current < total {
            let chunk = timeout(READ_TIMEOUT, response.chunk())
                .await
                .map_err(|_| RegistryError::Silent(host.clone()))?
                .map_err(|error| RegistryError::unreachable(&host, error))?;
            let Some(mut chunk) = chunk else {
                return Err(Some(RegistryError::Broken {
                    host,
                    cause: "the connection ended early".to_owned(),
                }));
            };
            // Skip bytes that an earlier attempt has already received.
            let known = (*current - position).min(chunk.len() as u64);
            position += chunk.len() as u64;
            let chunk = chunk.split_off(usize::try_from(known).unwrap_or(usize::MAX));
            if chunk.is_empty() {
                continue;
            }
            *current += chunk.len() as u64;
            if send.send(chunk).await.is_err() {
                return Err(None);
            }
            let current = (*current).min(total);
            self.report
                .send_replace(Stage::Downloading { current, total });
        }
        Ok(())
    }
}

/// Loads a content into a store. Others can read it while it arrives.
pub(crate) async fn fetch(
    sources: Sources,
    descriptor: Descriptor,
    attempts: usize,
    content: &Arc<ContentStore>,
) -> Result<ContentPin, Failure> {
    let content = Arc::clone(content);
    let (digest, size) = (descriptor.digest, descriptor.size);
    let receiver = Receiver {
        sources,
        descriptor,
        attempts,
        report: watch::Sender::new(Stage::Waiting),
    };
    let received = async {
        let ingest = joined(spawn_blocking(move || content.ingest(digest, size)).await)?;
        let ingest = receiver.receive(ingest, 0).await?;
        joined(spawn_blocking(move || ingest.finish(true)).await)
    };
    let pin = received.await.map_err(RegistryError::from);
    let pin = pin.map_err(RegistryError::into_failure)?;
    pin.ok_or_else(|| Failure::not_found("the content was not kept"))
}

/// Reason why a download has ended.
pub(crate) enum Ended {
    Registry(RegistryError),
    Content(ContentError),
    Failure(Failure),
}

impl From<Ended> for RegistryError {
    fn from(ended: Ended) -> Self {
        match ended {
            Ended::Registry(error) => error,
            Ended::Content(error) => Self::Content(error.into()),
            Ended::Failure(failure) => Self::Content(failure),
        }
    }
}

impl From<RegistryError> for Ended {
    fn from(error: RegistryError) -> Self {
        Self::Registry(error)
    }
}

impl From<ContentError> for Ended {
    fn from(error: ContentError) -> Self {
        Self::Content(error)
    }
}

impl From<Failure> for Ended {
    fn from(failure: Failure) -> Self {
        Self::Failure(failure)
    }
}

/// Returns the result of a task. A task that has panicked counts as failed.
pub(crate) fn joined<T, E: Into<Ended>>(
    result: Result<Result<T, E>, tokio::task::JoinError>,
) -> Result<T, Ended> {
    result
        .map_err(|error| Ended::Failure(Failure::internal(&error)))?
        .map_err(Into::into)
}
