//! A container's log in the shim: splits the output streams into messages, and passes the messages
//! to the log drivers.

use std::io;
use std::os::fd::BorrowedFd;
use std::time::Duration;

use shoal_engine_sys::process::SingleThread;
use shoal_proto::time::Timestamp;

use super::file::RotatedFile;
use super::gelf::Gelf;
use super::journald::Journald;
use super::json_file::{JsonFileLog, Stream};
use super::lines::{LineCutter, MAX_MESSAGE_BYTES, Message};
use super::local::LocalLog;
use super::remote::{Buffer, Remote};
use super::syslog::Syslog;
use super::writer::Writer;
use crate::shim::config::{LogFile, LogSink};

/// Log message, as the log drivers receive it.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Entry<'a> {
    pub(crate) stream: Stream,
    /// Time at which the message's line began.
    pub(crate) time: Timestamp,
    pub(crate) message: Message<'a>,
    /// Number of the message within its line, starting at 1. Long lines have several messages.
    pub(crate) ordinal: u32,
}

impl Entry<'_> {
    /// Returns whether the message contains only a part of a long line.
    pub(crate) fn is_piece(&self) -> bool {
        self.message.continues || !self.message.ends_line
    }

    /// Returns an id that all messages of the same line share.
    pub(crate) fn line_id(&self) -> String {
        format!("{:x}{}", self.time.0, self.stream.into_str())
    }
}

/// Time without more output after which an unfinished line, such as a prompt, is written to the log. Each
/// further piece of the same line takes twice as long, so that a row of dots has few records.
const PROMPT_DELAY: Duration = Duration::from_secs(1);

/// Size of the smallest buffers in which programs collect their output for a pipe.
const BUFFER_BYTES: usize = 4096;

/// Number of times that the delay doubles at most.
const LONGEST_DELAY: u32 = 16;

/// Two lines get different times, unless the clock has been set back by more than this.
const CLOCK_STEP_NS: i64 = 1_000_000_000;

#[derive(Debug, Default)]
struct Unfinished {
    cutter: LineCutter,
    /// Time at which the unfinished line began.
    began: Timestamp,
    /// Time of the last output.
    touched: Timestamp,
    /// Whether the last output looks like a full buffer of the program, which can end anywhere in a line.
    is_buffered: bool,
    ordinal: u32,
    /// Whether the last message was written before its line had ended or was too long.
    has_prompted: bool,
}

impl Unfinished {
    /// Returns the time at which the unfinished line is written, unless there is more output before.
    fn prompt_at(&self) -> Option<Timestamp> {
        let written = if self.cutter.continues() {
            self.ordinal.min(LONGEST_DELAY)
        } else {
            0
        };
        let holds = !self.is_buffered && self.cutter.holds_text();
        holds.then(|| self.touched.after(PROMPT_DELAY * 2_u32.pow(written)))
    }
}

/// Log file in the format of the `json-file` or `local` driver.
#[derive(Debug)]
pub(super) enum Records {
    JsonFile(JsonFileLog),
    Local(LocalLog),
}

#[derive(Debug)]
pub(crate) struct Log {
    stdout: Unfinished,
    stderr: Unfinished,
    records: Option<Records>,
    remote: Option<Remote>,
    /// The process that writes the log file in non-blocking mode. `remote` then sends the messages
    /// to this process instead of a log service.
    writer: Option<Writer>,
    /// Time of the last line. Programs that collect logs continue after the time of the last line that
    /// they have seen, so each line has its own.
    last: Timestamp,
}

impl Log {
    /// Opens the configured log; `None` if the output is not logged.
    pub(crate) fn open(sink: &LogSink) -> io::Result<Option<Self>> {
        let cache = |file: &Option<LogFile>| -> io::Result<Option<Records>> {
            file.as_ref()
                .map(|file| LocalLog::open(file).map(Records::Local))
                .transpose()
        };
        let (records, remote) = match sink {
            LogSink::None => return Ok(None),
            LogSink::JsonFile {
                file,
                attributes,
                buffer,
            } => {
                return Self::to_file(
                    Records::JsonFile(JsonFileLog::open(file, attributes)?),
                    *buffer,
                )
                .map(Some);
            }
            LogSink::Local { file, buffer } => {
                return Self::to_file(Records::Local(LocalLog::open(file)?), *buffer).map(Some);
            }
            LogSink::Syslog {
                settings,
                buffer,
                cache: file,
            } => {
                let remote = Remote::connect(
                    settings.target.clone(),
                    *buffer,
                    Box::new(Syslog::new(settings)),
                )?;
                (cache(file)?, Some(remote))
            }
            LogSink::Gelf {
                settings,
                buffer,
                cache: file,
            } => {
                let encoder = Box::new(Gelf::new(settings)?);
                let remote = Remote::connect_with(
                    settings.target.clone(),
                    *buffer,
                    settings.outage,
                    encoder,
                )?;
                (cache(file)?, Some(remote))
            }
            LogSink::Fluentd {
                settings,
                buffer,
                cache: file,
            } => {
                let encoder = Box::new(settings.clone());
                let remote = Remote::connect_with(
                    settings.target.clone(),
                    *buffer,
                    settings.outage,
                    encoder,
                )?;
                (cache(file)?, Some(remote))
            }
            LogSink::Journald {
                fields,
                buffer,
                cache: file,
            } => {
                let remote =
                    Remote::connect(Journald::target(), *buffer, Box::new(Journald::new(fields)))?;
                (cache(file)?, Some(remote))
            }
        };
        Ok(Some(Self::new(records, remote, None)))
    }

    fn new(records: Option<Records>, remote: Option<Remote>, writer: Option<Writer>) -> Self {
        Self {
            stdout: Unfinished::default(),
            stderr: Unfinished::default(),
            records,
            remote,
            writer,
            last: Timestamp::ZERO,
        }
    }

    /// Opens a log file. In non-blocking mode, a separate process writes the file, so that the
    /// container never waits for the disk. Only a process with a single thread, such as the shim,
    /// can fork this writer. In other processes, writes block.
    fn to_file(records: Records, buffer: Buffer) -> io::Result<Self> {
        match (buffer, SingleThread::prove()) {
            (Buffer::Dropping { .. }, Ok(single)) => {
                let (writer, remote) = Writer::fork(&single, records, buffer)?;
                Ok(Self::new(None, Some(remote), Some(writer)))
            }
            _ => Ok(Self::new(Some(records), None, None)),
        }
    }

    /// Logs a piece of output. An unfinished line is buffered until it is complete. All lines of
    /// the piece are written at once.
    ///
    /// # Errors
    /// Fails if a log driver fails. The lines of this piece are lost, but later lines may be
    /// logged.
    pub(crate) fn write(&mut self, stream: Stream, piece: &[u8], now: Timestamp) -> io::Result<()> {
        let source = match stream {
            Stream::Stdout => &mut self.stdout,
            Stream::Stderr => &mut self.stderr,
        };
        source.is_buffered = piece.len() >= BUFFER_BYTES;
        self.feed(stream, now, |cutter, emit| cutter.push(piece, emit))
    }

    /// Returns the time at which [`Self::write_prompts`] must be called. Log services get only whole lines.
    pub(crate) fn prompt_at(&self) -> Option<Timestamp> {
        let has_file = self.remote.is_none() || self.writer.is_some();
        let sources = [&self.stdout, &self.stderr].into_iter();
        sources
            .filter(|_| has_file)
            .filter_map(Unfinished::prompt_at)
            .min()
    }

    /// Writes unfinished lines whose rest does not come, so that `docker logs` shows them.
    pub(crate) fn write_prompts(&mut self, now: Timestamp) -> io::Result<()> {
        if self.prompt_at().is_none_or(|at| now < at) {
            return Ok(());
        }
        let is_due = |source: &Unfinished| source.prompt_at().is_some_and(|at| at <= now);
        let due = [is_due(&self.stdout), is_due(&self.stderr)];
        let mut result = Ok(());
        for (stream, _) in [Stream::Stdout, Stream::Stderr]
            .into_iter()
            .zip(due)
            .filter(|(_, is_due)| *is_due)
        {
            result = result.and(self.feed(stream, now, |cutter, emit| cutter.finish(emit)));
        }
        result
    }

    /// Logs the unfinished lines at the end of the output, and waits a moment for a slow log
    /// service.
    pub(crate) fn finish(&mut self, now: Timestamp) -> io::Result<()> {
        let stdout = self.feed(Stream::Stdout, now, |cutter, emit| cutter.finish(emit));
        let stderr = self.feed(Stream::Stderr, now, |cutter, emit| cutter.finish(emit));
        if let Some(records) = &mut self.records {
            records.file().finish();
        }
        let sent = self
            .remote
            .take()
            .map_or(Ok(()), |mut remote| remote.finish());
        let written = self.writer.take().map_or(Ok(()), Writer::finish);
        stdout.and(stderr).and(sent).and(written)
    }

    fn feed(
        &mut self,
        stream: Stream,
        now: Timestamp,
        cut: impl FnOnce(&mut LineCutter, &mut dyn FnMut(Message<'_>)),
    ) -> io::Result<()> {
        let source = match stream {
            Stream::Stdout => &mut self.stdout,
            Stream::Stderr => &mut self.stderr,
        };
        let records = &mut self.records;
        let remote = &mut self.remote;
        let last = &mut self.last;
        let mut result = Ok(());
        source.touched = now;

        let Unfinished {
            cutter,
            began,
            ordinal,
            has_prompted,
            ..
        } = source;
        cut(cutter, &mut |message| {
            if !message.continues {
                *ordinal = 0;
            }
            // A collector that has read a prompt goes on after its time, so the rest needs a later one.
            if !message.continues || *has_prompted {
                let next = last.0.saturating_add(1);
                *began = Timestamp(if next - now.0 < CLOCK_STEP_NS {
                    next.max(now.0)
                } else {
                    now.0
                });
                *last = *began;
            }
            *ordinal += 1;
            *has_prompted = !message.ends_line && message.bytes.len() < MAX_MESSAGE_BYTES;

            let entry = Entry {
                stream,
                time: *began,
                message,
                ordinal: *ordinal,
            };

            let taken = records
                .as_mut()
                .map_or(Ok(()), |records| records.push(&entry));
            let sent = remote
                .as_mut()
                .map_or(Ok(()), |remote| remote.push(&entry, now));
            if result.is_ok() {
                result = taken.and(sent);
            }
        });

        result.and(
            self.records
                .as_mut()
                .map_or(Ok(()), |records| records.file().flush()),
        )
    }

    /// Returns whether the container must wait until the log service has received more messages.
    pub(crate) fn is_full(&self) -> bool {
        self.remote.as_ref().is_some_and(Remote::is_full)
    }

    /// Returns the log service's socket if messages wait to be sent.
    pub(crate) fn wanting_write(&self) -> Option<BorrowedFd<'_>> {
        self.remote.as_ref().and_then(Remote::wanting_write)
    }

    /// Returns the time at which [`Self::send`] must be called.
    pub(crate) fn send_at(&self) -> Option<Timestamp> {
        self.remote.as_ref().and_then(Remote::send_at)
    }

    /// Sends as many queued messages as the log service accepts.
    pub(crate) fn send(&mut self, now: Timestamp) -> io::Result<()> {
        self.remote
            .as_mut()
            .map_or(Ok(()), |remote| remote.send(now))
    }
}

impl Records {
    pub(super) fn push(&mut self, entry: &Entry<'_>) -> io::Result<()> {
        match self {
            Self::JsonFile(log) => log.push(entry),
            Self::Local(log) => log.push(entry),
        }
    }

    pub(super) fn file(&mut self) -> &mut RotatedFile {
        match self {
            Self::JsonFile(log) => log.file(),
            Self::Local(log) => log.file(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_buffers_nor_characters_are_taken_for_prompts() {
        let is_prompt = |piece: &[u8]| {
            let mut log = Log::new(None, None, None);
            log.write(Stream::Stdout, piece, Timestamp(1)).unwrap();
            log.prompt_at().is_some()
        };
        assert!(is_prompt("Größe: ".as_bytes()));
        assert!(!is_prompt(&"Größe: ".as_bytes()[..3]));
        assert!(!is_prompt(&b"line\n".repeat(1000)[..4096]));
    }

    #[test]
    fn the_rest_of_a_prompt_has_its_own_time() {
        let mut log = Log::new(None, None, None);
        let at = Timestamp::from_seconds;
        log.write(Stream::Stdout, b"Backup... ", at(1)).unwrap();
        log.write_prompts(at(2)).unwrap();
        assert_eq!(log.last, at(2));
        log.write(Stream::Stdout, b"FAILED\n", at(5)).unwrap();
        assert_eq!(log.last, at(5));
    }
}
