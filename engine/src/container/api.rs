//! Options and results of the [`super::Containers`] methods. Types that have a JSON form in
//! Docker's API are in `shoal_model` instead.

pub mod attach;
pub mod detach;

use std::collections::BTreeMap;

use bytes::{BufMut, Bytes, BytesMut};
use form_urlencoded::byte_serialize;
use futures::future::BoxFuture;
use futures::stream::BoxStream;
use shoal_proto::error::Failure;
use shoal_proto::id::TaskId;
use shoal_proto::time::Timestamp;

use super::lifecycle::Phase;
use crate::health::HealthStatus;
use shoal_model::{Filters, WaitResponse};
use strum::EnumString;

pub use self::attach::{AttachInput, InputState};

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct StopOptions {
    /// Name or number of the signal that asks the container to stop. `None` selects the container's
    /// own stop signal.
    pub signal: Option<String>,
    /// Seconds to wait before SIGKILL. `None` selects the container's own timeout; a negative value
    /// waits forever.
    pub timeout_s: Option<i64>,
}

/// Brief status of a container, for diagnostics.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Overview {
    pub id: String,
    pub name: String,
    /// Phase of the container, such as `created` or `running`.
    pub state: &'static str,
    /// Process id of the container's first process; 0 if the container has no process.
    pub pid: u32,
    /// Whether an operation on the container is in progress, so that other operations wait.
    pub busy: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct RemoveOptions {
    /// Whether to kill a running container first.
    pub force: bool,
    /// Whether to remove the container's anonymous volumes as well.
    pub volumes: bool,
    /// Whether to remove a link between containers (`docker rm --link`) instead of a container.
    pub link: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct ListOptions {
    /// Whether to include containers that are not running.
    pub all: bool,
    /// Maximum number of containers. If set, the newest containers are listed, running or not.
    pub limit: Option<usize>,
    /// Whether to compute the disk usage of each container.
    pub size: bool,
    pub filters: Filters,
}

/// Selects the log records to read.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogOptions {
    /// Whether to include standard output.
    pub stdout: bool,
    /// Whether to include standard error.
    pub stderr: bool,
    /// Whether to wait for new records while the container runs.
    pub follow: bool,
    /// Earliest time of a record, inclusive.
    pub since: Option<Timestamp>,
    /// Latest time of a record, inclusive.
    pub until: Option<Timestamp>,
    /// Maximum number of records, counted from the end of the log; `None` reads all.
    pub tail: Option<usize>,
    /// Whether a followed stream contains an [end mark](LogFrame::end_mark).
    pub marks_end: bool,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            stdout: true,
            stderr: true,
            follow: false,
            since: None,
            until: None,
            tail: None,
            marks_end: false,
        }
    }
}

/// Output stream of a process. The numbers are the stream ids in the frames of Docker's attach
/// protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum OutputKind {
    /// Standard output, or all output of a terminal.
    Stdout = 1,
    Stderr = 2,
}

/// One log record: a line with its line feed, or a part of a line that is longer than 16 KiB.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogFrame {
    pub output: OutputKind,
    /// Time at which the container wrote the record.
    pub time: Timestamp,
    pub data: Bytes,
    /// Labels and environment variables that the container's log options select.
    pub attributes: BTreeMap<String, String>,
}

impl LogFrame {
    /// Returns the empty record that separates the records that existed when the log was opened from later
    /// ones.
    pub(crate) fn end_mark() -> Self {
        Self {
            output: OutputKind::Stdout,
            time: Timestamp::ZERO,
            data: Bytes::new(),
            attributes: BTreeMap::new(),
        }
    }

    pub fn is_end_mark(&self) -> bool {
        self.time == Timestamp::ZERO && self.data.is_empty()
    }

    /// Formats the record as `docker logs` prints it.
    pub fn render(&self, timestamps: bool, details: bool) -> Bytes {
        if !timestamps && !details {
            return self.data.clone();
        }
        let mut line = BytesMut::with_capacity(self.data.len() + 64);
        if timestamps {
            line.put_slice(fixed_width(self.time).as_bytes());
            line.put_u8(b' ');
        }

        if details {
            // Clients end the details at the first space, and decode them like a query.
            let escape = |text: &str| String::from_iter(byte_serialize(text.as_bytes()));
            let text: Vec<_> = self
                .attributes
                .iter()
                .map(|(name, value)| format!("{}={}", escape(name), escape(value)))
                .collect();
            line.put_slice(text.join(",").as_bytes());
            line.put_u8(b' ');
        }

        line.put_slice(&self.data);
        line.freeze()
    }
}

/// Formats a time as RFC 3339 with nine fractional digits, as dockerd prints the times of log
/// lines.
fn fixed_width(time: Timestamp) -> String {
    match jiff::Timestamp::from_nanosecond(i128::from(time.0)) {
        Ok(instant) => format!("{instant:.9}"),
        Err(_) => time.to_string(),
    }
}

/// Log records in the order in which they were written.
pub type LogStream = BoxStream<'static, Result<LogFrame, Failure>>;

/// Selects the streams to attach to.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct AttachOptions {
    /// Whether to attach standard input.
    pub stdin: bool,
    /// Whether to attach standard output.
    pub stdout: bool,
    /// Whether to attach standard error.
    pub stderr: bool,
    /// Whether to send the existing log before new output.
    pub logs: bool,
    /// Whether to send new output. If false, the stream ends after the existing log.
    pub stream: bool,
    /// Key sequence that detaches the client; an empty string selects `ctrl-p,ctrl-q`.
    /// [`AttachInput::write`] detects the sequence.
    pub detach_keys: String,
}

/// A piece of output of a container or an exec.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct OutputFrame {
    pub output: OutputKind,
    pub data: Bytes,
}

/// Stream of output. The stream ends when the process has exited and all its output was read, or
/// when the client detaches.
pub type OutputStream = BoxStream<'static, Result<OutputFrame, Failure>>;

/// A client's connection to the standard streams of a container or an exec.
pub struct AttachStreams {
    /// Whether the process has a terminal. If so, the HTTP API sends the output without frame
    /// headers.
    pub tty: bool,
    pub output: OutputStream,
    /// Standard input; `None` if the client did not attach to standard input or the container has
    /// no standard input.
    pub input: Option<AttachInput>,
}

impl std::fmt::Debug for AttachStreams {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("AttachStreams")
            .field("tty", &self.tty)
            .finish_non_exhaustive()
    }
}

/// State change that a client waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, EnumString)]
#[strum(serialize_all = "kebab-case")]
pub enum WaitCondition {
    /// The container is not running. A wait on a stopped container returns at once.
    #[default]
    NotRunning,
    /// The container exits after the wait has begun.
    NextExit,
    /// The container is removed.
    Removed,
}

impl WaitCondition {
    /// Parses the `condition` parameter of the API. An empty string means `not-running`.
    pub fn parse(text: &str) -> Result<Self, Failure> {
        match text {
            "" => Ok(Self::NotRunning),
            other => other
                .parse()
                .map_err(|_| Failure::invalid(format!("invalid condition: \"{other}\""))),
        }
    }
}

/// Future that waits for a container's state change. It also notices a change that happens before
/// its first poll.
pub type Waiting = BoxFuture<'static, WaitResponse>;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TaskContainer {
    pub id: String,
    /// Container name, without the leading slash.
    pub name: String,
    pub task: TaskId,
    /// Labels that the executor has set for the task.
    pub task_labels: BTreeMap<String, String>,
    pub phase: Phase,
    pub health: HealthStatus,
    /// Time after the start by which the health check has a result; `None` without a check.
    pub check_time: Option<std::time::Duration>,
    /// Process id of the first process; 0 if the container is not running.
    pub pid: u32,
    /// Exit status; `None` if the container has not exited yet.
    pub exit_code: Option<i32>,
    /// Whether the kernel killed the container because it ran out of memory.
    pub oom_killed: bool,
    /// Whether the node lacked that memory, and not the container.
    pub is_shortage: bool,
    /// Whether the container ended together with the daemon or the machine.
    pub interrupted: bool,
    /// Whether a user or the executor has asked the container to stop.
    pub was_stopped: bool,
    /// Whether a person has stopped, killed or removed the container since its last start.
    pub is_halted: bool,
    /// Reason why the container could not start; empty if there was no such failure.
    pub error: String,
}
