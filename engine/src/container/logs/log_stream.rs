//! Streams a container's log. With `follow`, the stream continues with new records until the container
//! exits, even if it is restarted. Compose and log collectors open another stream at each start.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::stream::{self, StreamExt};
use shoal_proto::error::Failure;
use shoal_proto::time::Timestamp;
use tokio::sync::watch;

use super::file_watch::FolderWatch;
use super::log_reader::{self, Batch, LogCursor, LogFormat};
use super::log_source;
use crate::container::api::{LogFrame, LogOptions, LogStream};
use crate::container::instance::{Container, Progress};
use crate::container::lifecycle::Phase;
use crate::engine::Inner;

/// Interval at which the reader looks for new records even without a notification from the kernel,
/// because the kernel may drop notifications.
const LOOK_AGAIN: Duration = Duration::from_secs(1);

struct Reader {
    cursor: Option<LogCursor>,
    options: LogOptions,
    /// Attributes of all records, which the file does not have.
    attributes: Vec<(String, String)>,
    ready: VecDeque<LogFrame>,
    over: bool,
    /// Number of records that `tail` still allows; `None` without `tail`, and with `follow`.
    left: Option<usize>,
    /// Whether the stream still has to contain an end mark.
    owes_end_mark: bool,
    /// `None` if the container is gone.
    writer: Option<Writer>,
    inner: Arc<Inner>,
}

struct Writer {
    changes: Option<FolderWatch>,
    progress: watch::Receiver<Progress>,
    /// Number of exits before the run that the stream follows; `None` if the container was waiting for its restart.
    run: Option<u64>,
    /// The container owns the sender of `progress`, and must live as long as the receiver.
    _container: Arc<Container>,
}

pub(crate) async fn open(
    inner: &Arc<Inner>,
    container: &Arc<Container>,
    options: LogOptions,
) -> Result<LogStream, Failure> {
    let readable = log_source::readable(&container.record(), &container.folder);
    let Some((path, format)) = readable else {
        return Err(Failure::new(
            shoal_proto::error::ErrorKind::NotImplemented,
            "configured logging driver does not support reading",
        ));
    };

    let progress = container.progress();
    let Progress { phase, ends, .. } = *progress.borrow();
    // Each of the two phases may be ahead: `progress` changes after the record, and after the event.
    let is_between_runs = phase == Phase::Restarting && container.phase() == Phase::Restarting;

    // Watch the folder before the first read of the log. Otherwise a record that is written between
    // the two steps would be noticed late.
    let changes = match options.follow {
        true => inner
            .file_watch
            .watch(&container.folder)
            .inspect_err(|error| {
                tracing::warn!(
                    container = %container.id,
                    %error,
                    "cannot watch the log for changes; checking it every second instead"
                );
            }),
        false => Err(std::io::ErrorKind::Unsupported.into()),
    };

    let mut reader = Reader::open(inner, path.clone(), format, options).await?;
    // A deleted log would look like an empty one.
    if container.phase() == Phase::Removing && !path.exists() {
        return Err(Failure::conflict(
            "can not get logs from container which is dead or marked for removal",
        ));
    }
    reader.attributes = log_source::journal_attributes(&container.record());
    reader.writer = Some(Writer {
        changes: changes.ok(),
        progress,
        run: (!is_between_runs).then_some(ends),
        _container: Arc::clone(container),
    });
    Ok(reader.into_stream())
}

/// Opens a JSON log whose container is gone.
pub(crate) async fn open_closed(
    inner: &Arc<Inner>,
    path: PathBuf,
    options: LogOptions,
) -> Result<LogStream, Failure> {
    let reader = Reader::open(inner, path, LogFormat::JsonLines, options).await?;
    Ok(reader.into_stream())
}

async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> std::io::Result<T> + Send + 'static,
) -> Result<T, Failure> {
    shoal_kit::blocking::try_run(|| work().map_err(|error| Failure::internal(&error))).await
}

impl Reader {
    async fn open(
        inner: &Arc<Inner>,
        path: PathBuf,
        format: LogFormat,
        options: LogOptions,
    ) -> Result<Self, Failure> {
        let wanted = options.clone();
        let cursor = blocking(move || LogCursor::open(&path, format, &wanted)).await?;
        Ok(Self {
            owes_end_mark: options.follow && options.marks_end,
            cursor: Some(cursor),
            left: options.tail.filter(|_| !options.follow),
            options,
            attributes: Vec::new(),
            ready: VecDeque::new(),
            over: false,
            writer: None,
            inner: Arc::clone(inner),
        })
    }

    fn into_stream(self) -> LogStream {
        let frames = stream::unfold(self, |mut reader| async move {
            match reader.next().await {
                Ok(Some(frame)) => Some((Ok(frame), reader)),
                Ok(None) => None,
                Err(failure) => {
                    reader.over = true;
                    reader.cursor = None;
                    Some((Err(failure), reader))
                }
            }
        });
        frames.boxed()
    }

    async fn next(&mut self) -> Result<Option<LogFrame>, Failure> {
        loop {
            if let Some(frame) = self.ready.pop_front() {
                return Ok(Some(frame));
            }
            if self.over {
                return Ok(None);
            }
            // Read the container's state before its log. If the container has exited before its log
            // is read, the log is complete.
            let writing = self.writer.as_mut().is_some_and(|writer| {
                let progress = writer.progress.borrow_and_update();
                let is_same_run = writer.run == Some(progress.ends);
                !progress.removed && progress.phase.is_running() && is_same_run
            });
            let (batch, has_passed_start) = self.read().await?;
            self.take(batch.frames);
            if has_passed_start || batch.at_end {
                // Without `follow`, later records do not count: a busy container would write them for ever.
                self.over |= !self.options.follow;
                if std::mem::take(&mut self.owes_end_mark) {
                    self.ready.push_back(LogFrame::end_mark());
                }
            }
            if batch.at_end && self.ready.is_empty() && !self.over {
                self.over = !self.options.follow || !writing || self.past_until();
                if !self.over {
                    self.wait().await;
                }
            }
        }
    }

    /// Reads a part of the log. Also returns whether all records were read that existed at the start.
    async fn read(&mut self) -> Result<(Batch, bool), Failure> {
        let Some(mut cursor) = self.cursor.take() else {
            let batch = Batch {
                frames: Vec::new(),
                at_end: true,
            };
            return Ok((batch, true));
        };
        let (cursor, batch) = blocking(move || cursor.read().map(|batch| (cursor, batch))).await?;
        let has_passed_start = cursor.has_passed_start();
        self.cursor = Some(cursor);
        Ok((batch, has_passed_start))
    }

    fn take(&mut self, mut frames: Vec<LogFrame>) {
        // A read also returns records that were written after the tail was found.
        if let Some(left) = &mut self.left {
            frames.truncate(*left);
            *left -= frames.len();
        }
        for mut frame in frames {
            frame.attributes.extend(self.attributes.iter().cloned());
            match log_reader::select(&frame, &self.options) {
                Some(true) => self.ready.push_back(frame),
                Some(false) => {}
                None => {
                    self.over = true;
                    return;
                }
            }
        }
    }

    fn until_left(&self) -> Option<Duration> {
        self.options.until.map(|until| until.since(self.now()))
    }

    fn past_until(&self) -> bool {
        self.options.until.is_some_and(|until| until < self.now())
    }

    fn now(&self) -> Timestamp {
        self.inner.options.clock.now()
    }

    async fn wait(&mut self) {
        let longest = self.until_left().map_or(LOOK_AGAIN, |left| {
            left.min(LOOK_AGAIN) + Duration::from_millis(1)
        });
        let Some(writer) = &mut self.writer else {
            return;
        };
        let changed = async {
            match &mut writer.changes {
                Some(changes) => changes.changed().await,
                None => std::future::pending().await,
            }
        };

        tokio::select! {
            () = changed => {}
            _ = writer.progress.changed() => {}
            () = tokio::time::sleep(longest) => {}
        }
    }
}
