//! Progress messages of pulls and pushes, with the words of dockerd. Clients draw them as bars.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::{FutureExt, StreamExt};
use shoal_image::ProgressStream;
use shoal_model::{ProgressDetail, ProgressMessage};
use shoal_proto::error::{ErrorKind, Failure};
use tokio::sync::mpsc::{self, Sender};
use tokio::time::Instant;
use tokio_stream::wrappers::ReceiverStream;
use tokio_util::task::AbortOnDropHandle;

/// Maximum number of messages that wait for the client.
const QUEUE: usize = 1024;

/// Minimum time between two messages that move the same bar.
const STEP: Duration = Duration::from_millis(100);

/// Width of a bar that is drawn in text.
const WIDTH: u64 = 50;

/// Sends messages to the client.
#[derive(Debug, Clone)]
pub(crate) struct Reporter(Sender<ProgressMessage>);

impl Reporter {
    /// Returns a reporter whose messages nobody receives.
    pub(crate) fn silent() -> Self {
        Self(mpsc::channel(1).0)
    }

    /// Sends a message that the client must receive.
    pub(crate) async fn line(&self, message: ProgressMessage) {
        // The client may have gone. Dropping the stream then ends this task.
        drop(self.0.send(message).await);
    }

    /// Sends the status of a layer. The message is dropped if the client reads too slowly.
    pub(crate) fn status(&self, id: &str, status: &str) {
        drop(self.0.try_send(ProgressMessage {
            id: Some(id.to_owned()),
            progress_detail: Some(ProgressDetail::default()),
            ..ProgressMessage::status(status)
        }));
    }

    fn bar(&self, id: &str, status: &str, current: u64, total: u64) {
        drop(self.0.try_send(ProgressMessage {
            id: (!id.is_empty()).then(|| id.to_owned()),
            progress_detail: Some(ProgressDetail { current, total }),
            progress: Some(bar(current, total)),
            ..ProgressMessage::status(status)
        }));
    }
}

/// The bar of one layer.
#[derive(Debug)]
pub(crate) struct Bar {
    reporter: Reporter,
    id: String,
    next: Instant,
}

impl Bar {
    /// `id` is the name of the layer; empty for an operation with a single bar.
    pub(crate) fn new(reporter: &Reporter, id: &str) -> Self {
        Self {
            reporter: reporter.clone(),
            id: id.to_owned(),
            next: Instant::now(),
        }
    }

    /// Moves the bar, unless it has just been moved.
    pub(crate) fn show(&mut self, status: &str, current: u64, total: u64) {
        if Instant::now() >= self.next {
            self.next = Instant::now() + STEP;
            self.reporter.bar(&self.id, status, current, total);
        }
    }

    pub(crate) fn status(&self, status: &str) {
        self.reporter.status(&self.id, status);
    }
}

/// Runs an operation and returns its messages. A failure is the last message. Dropping the stream
/// stops the operation.
pub(crate) fn stream<F>(operation: impl FnOnce(Reporter) -> F) -> ProgressStream
where
    F: Future<Output = Result<(), Failure>> + Send + 'static,
{
    let (sender, receiver) = mpsc::channel(QUEUE);
    let operation = operation(Reporter(sender.clone()));
    let task = AbortOnDropHandle::new(tokio::spawn(async move {
        // Without this message, a client would take a defect of the daemon for success.
        let result = AssertUnwindSafe(operation).catch_unwind().await;
        let result = result.unwrap_or_else(|_| {
            let text = "the operation has failed because of a defect of the daemon: see its log";
            Err(Failure::new(ErrorKind::Internal, text))
        });
        if let Err(failure) = result {
            drop(sender.send(ProgressMessage::failed(failure.message)).await);
        }
    }));
    Box::pin(ReceiverStream::new(receiver).map(move |message| {
        // The closure owns the task, so that it ends with the stream.
        let _ = &task;
        message
    }))
}

/// Draws a bar as Docker does: `[=====>     ]   1.5MB/3MB`.
fn bar(current: u64, total: u64) -> String {
    let current = current.min(total);
    let done = (current * WIDTH).checked_div(total).unwrap_or(0);
    let repeated = |text: &str, count| text.repeat(usize::try_from(count).unwrap_or(0));
    format!(
        "[{}>{}] {:>8}/{}",
        repeated("=", done),
        repeated(" ", WIDTH - done),
        size(current),
        size(total)
    )
}

/// Shows a size with four digits, as Docker does: `1.234MB`.
fn size(bytes: u64) -> String {
    const UNITS: [&str; 6] = ["B", "kB", "MB", "GB", "TB", "PB"];
    #[expect(clippy::cast_precision_loss, reason = "four digits are shown")]
    let mut value = bytes as f64;
    let mut unit = 0;
    while value >= 1000.0 && unit + 1 < UNITS.len() {
        value /= 1000.0;
        unit += 1;
    }
    let decimals = match value {
        value if value >= 100.0 => 1,
        value if value >= 10.0 => 2,
        _ => 3,
    };
    let text = format!("{value:.decimals$}");
    let text = text.trim_end_matches('0').trim_end_matches('.');
    format!(
        "{}{}",
        if text.is_empty() { "0" } else { text },
        UNITS[unit]
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bars_are_drawn_as_docker_draws_them() {
        let begin = format!("[>{}]       0B/100B", " ".repeat(50));
        assert_eq!(bar(0, 100), begin);
        let half = format!("[{}>{}]      50B/100B", "=".repeat(25), " ".repeat(25));
        assert_eq!(bar(50, 100), half);
        let end = format!("[{}>]  1.235MB/1.235MB", "=".repeat(50));
        assert_eq!(bar(1_234_567, 1_234_567), end);
        assert_eq!(size(104_900_000), "104.9MB");
        assert_eq!(size(12_340_000_000), "12.34GB");
    }
}
