//! Protocol of a shim's socket. Each frame consists of a little-endian `u32` length, a kind byte,
//! and the payload; the length counts the kind byte and the payload.
//!
//! A client sends requests one after the other and receives one [`Response`] for each.
//! [`Request::Attach`] turns the connection into a stream: the shim sends output frames and finally
//! `Response::Exited`, and the client sends stdin frames.

use serde::{Deserialize, Serialize};

use super::config::ExitRecord;

/// Longest frame that the shim and its clients accept.
pub const MAX_FRAME_BYTES: usize = 1 << 20;
/// Size of a frame's header: the length and the kind.
pub const HEADER_BYTES: usize = 5;

/// Kind of a frame, which determines the meaning of its payload.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
#[repr(u8)]
pub enum FrameKind {
    /// A [`Request`] or [`Response`] as JSON.
    Message = 0,
    /// Bytes for the process's stdin.
    Stdin = 1,
    /// Bytes that the process wrote to stdout or to its terminal.
    Stdout = 2,
    /// Bytes that the process wrote to stderr.
    Stderr = 3,
    /// The client has closed stdin. The payload is empty.
    StdinClosed = 4,
}

impl FrameKind {
    pub fn from_byte(byte: u8) -> Option<Self> {
        Some(match byte {
            0 => Self::Message,
            1 => Self::Stdin,
            2 => Self::Stdout,
            3 => Self::Stderr,
            4 => Self::StdinClosed,
            _ => return None,
        })
    }
}

/// Returns the header of a frame whose payload has `payload_bytes` bytes.
pub fn header(kind: FrameKind, payload_bytes: usize) -> [u8; HEADER_BYTES] {
    let length = u32::try_from(payload_bytes + 1)
        .unwrap_or(u32::MAX)
        .to_le_bytes();
    [length[0], length[1], length[2], length[3], kind as u8]
}

/// Encodes a frame from its kind and payload.
pub fn frame(kind: FrameKind, payload: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(HEADER_BYTES + payload.len());
    bytes.extend_from_slice(&header(kind, payload.len()));
    bytes.extend_from_slice(payload);
    bytes
}

/// Encodes a frame that contains a request or response as JSON.
pub fn message<T: Serialize>(value: &T) -> Vec<u8> {
    frame(
        FrameKind::Message,
        &serde_json::to_vec(value).unwrap_or_default(),
    )
}

/// Finds the first complete frame in `buffer`. Returns its kind and the range of its payload, or
/// `None` if more bytes are needed.
///
/// # Errors
/// Fails if the buffer does not begin with a valid frame header.
pub fn split(buffer: &[u8]) -> Result<Option<(FrameKind, std::ops::Range<usize>)>, InvalidFrame> {
    let Some((head, _)) = buffer.split_first_chunk::<HEADER_BYTES>() else {
        return Ok(None);
    };
    let length = u32::from_le_bytes([head[0], head[1], head[2], head[3]]) as usize;
    let kind = FrameKind::from_byte(head[4]).ok_or(InvalidFrame)?;
    if length == 0 || length > MAX_FRAME_BYTES {
        return Err(InvalidFrame);
    }
    let end = HEADER_BYTES + length - 1;
    Ok((buffer.len() >= end).then_some((kind, HEADER_BYTES..end)))
}

/// The other side sent bytes that do not follow this protocol.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("not a frame of the shim protocol")]
pub struct InvalidFrame;

/// Request from a client to the shim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Request {
    /// Start the created process. The response arrives once the program was executed. If the
    /// program cannot be executed, the response contains the reason.
    Start,
    /// Send a signal to the init process, or to all processes of the container.
    Signal {
        signal: i32,
        /// Whether the signal goes to every process in the container's cgroup, not only to the init
        /// process. An exec takes only `SIGKILL` so, for its process and all descendants.
        all: bool,
    },
    Resize {
        /// Width in characters.
        columns: u16,
        /// Height in characters.
        rows: u16,
    },
    CloseStdin,
    /// Freeze all processes of the container.
    Pause,
    /// Thaw all processes of the container.
    Resume,
    /// Return the state of the process as a [`ShimStatus`].
    Status,
    /// Send [`Response::Exited`] once the process has exited and its output is in the log.
    Wait,
    /// Turn this connection into a stream of stdin and output frames.
    Attach {
        /// Whether the client will send stdin frames.
        stdin: bool,
        /// Whether the client receives stdout.
        stdout: bool,
        /// Whether the client receives stderr.
        stderr: bool,
    },
}

/// Response from the shim to a client.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Response {
    /// The request succeeded and has no result.
    Done,
    /// The container or exec was created and waits for [`Request::Start`]. On its first connection,
    /// the shim sends this response without waiting for a request.
    Created {
        /// Process id of the init process in the host's PID namespace. 0 for an exec, whose process
        /// is only created at the start.
        pid: u32,
        /// Duration of each step of the creation, if the runtime measured it.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        #[serde(rename = "took")]
        timings: Option<CreateTimings>,
    },
    Status(ShimStatus),
    /// The process has exited.
    Exited(ExitRecord),
    /// The request failed.
    Failed(RuntimeFailure),
}

/// Duration of each step of a container's creation, in nanoseconds.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CreateTimings {
    /// Time for creating the init process in its new namespaces.
    pub clone_ns: u64,
    /// Time for reading the OCI specification.
    pub specification_ns: u64,
    /// Time for creating the cgroup and moving the init process into it.
    pub cgroup_ns: u64,
    /// Time for mounting the root file system and everything below it.
    pub mounts_ns: u64,
    /// Time for setting the standard streams, resource limits and user of the init process.
    pub user_ns: u64,
}

/// State of a shim's process, as the response to [`Request::Status`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShimStatus {
    pub phase: Phase,
    /// Process id of the init process in the host's PID namespace; 0 if it does not exist.
    pub pid: u32,
    /// Whether the container's processes are frozen.
    pub paused: bool,
    /// Exit status, once the process has exited.
    pub exit: Option<ExitRecord>,
}

/// State in the life of a container or exec.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Phase {
    /// The container or exec was created, but not started yet.
    Created,
    /// The program runs.
    Running,
    /// The process has exited.
    Exited,
}

/// Kind of a runtime failure. It determines the exit code that Docker reports.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FailureKind {
    /// The program does not exist in the container (exit code 127).
    CommandNotFound,
    /// The program cannot be executed (exit code 126).
    CommandNotExecutable,
    /// A setting of the OCI specification cannot be applied.
    CannotApply,
    /// The state of the container does not permit the request.
    WrongState,
    /// Any other failure.
    Other,
}

/// How the message begins if a container's log cannot be opened. It is no [`FailureKind`], because an older daemon
/// could not read a new one.
pub const LOG_FAILURE: &str = "failed to initialize logging driver";

/// Error of a container runtime or of the shim.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message}")]
pub struct RuntimeFailure {
    pub kind: FailureKind,
    /// Message for the user.
    pub message: String,
}

impl RuntimeFailure {
    pub fn new(kind: FailureKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
        }
    }

    /// Creates a failure of the kind [`FailureKind::Other`].
    pub fn other(message: impl Into<String>) -> Self {
        Self::new(FailureKind::Other, message)
    }

    /// Exit code that Docker reports for a container whose start failed with this error.
    pub fn exit_code(&self) -> i32 {
        match self.kind {
            FailureKind::CommandNotFound => 127,
            FailureKind::CommandNotExecutable => 126,
            _ => 128,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frames_come_apart_where_they_were_joined() {
        let mut bytes = frame(FrameKind::Stdout, b"hello");
        bytes.extend(frame(FrameKind::StdinClosed, b""));
        let (kind, range) = split(&bytes).unwrap().unwrap();
        assert_eq!(
            (kind, &bytes[range.clone()]),
            (FrameKind::Stdout, &b"hello"[..])
        );
        let rest = &bytes[range.end..];
        assert_eq!(
            split(rest).unwrap().unwrap(),
            (FrameKind::StdinClosed, 5..5)
        );
        assert_eq!(split(&rest[..4]).unwrap(), None);
        assert_eq!(split(&frame(FrameKind::Stdin, b"abc")[..7]).unwrap(), None);
    }

    #[test]
    fn nonsense_is_refused() {
        assert!(split(&[0, 0, 0, 0, 0]).is_err());
        assert!(split(&[1, 0, 0, 0, 9]).is_err());
        assert!(split(&[0, 0, 0, 255, 0]).is_err());
    }
}
