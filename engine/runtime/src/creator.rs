//! Messages that the shim receives from a child process while the child creates a container or an
//! exec.
//!
//! The shim forks such a child so that memory needed only for the creation does not stay in the
//! shim. The child sends JSON messages to the shim on a pipe, one message per line. The child
//! cannot report success by closing the pipe, because the container's process inherits the pipe and
//! keeps the pipe open until the program is executed.

use std::io::{self, BufRead, BufReader};
use std::os::fd::{AsFd, OwnedFd};

use serde::{Deserialize, Serialize};
use shoal_engine_sys::{process, signal};

use crate::cancellation::{Cancellation, wait_unless_cancelled};
use crate::shim::protocol::{CreateTimings, RuntimeFailure};

/// Message from the child to the shim.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Message {
    /// The container's namespaces exist. The child waits until the shim has run the hooks for this
    /// step on the host.
    RunHooks,
    /// The process was created. Contains its process id on the host, and the duration of each step
    /// if the child measured it.
    Created(u32, Option<CreateTimings>),
    Failed(RuntimeFailure),
}

impl Message {
    /// Writes the message to the child's end of the pipe.
    pub(crate) fn send(&self, pipe: &OwnedFd) -> io::Result<()> {
        let mut line = serde_json::to_vec(self)?;
        line.push(b'\n');

        let mut rest = &line[..];
        while !rest.is_empty() {
            let written = rustix::io::retry_on_intr(|| rustix::io::write(pipe, rest))?;
            rest = &rest[written..];
        }
        Ok(())
    }
}

/// The shim's end of the pipe.
pub(crate) struct Messages(BufReader<std::fs::File>);

impl Messages {
    pub(crate) fn new(pipe: OwnedFd) -> Self {
        Self(BufReader::new(pipe.into()))
    }

    /// Reads the next message. The inner error means that the child died. The outer error means
    /// that the request was cancelled.
    pub(crate) fn receive_unless_cancelled(
        &mut self,
        cancellation: Option<Cancellation<'_>>,
    ) -> Result<io::Result<Message>, RuntimeFailure> {
        if self.0.buffer().is_empty() {
            wait_unless_cancelled(self.0.get_ref().as_fd(), cancellation)?;
        }
        Ok(self.receive())
    }

    /// Reads the next message. Returns an error if the child died.
    pub(crate) fn receive(&mut self) -> io::Result<Message> {
        let mut line = Vec::new();
        self.0.read_until(b'\n', &mut line)?;
        Ok(serde_json::from_slice(&line)?)
    }
}

/// Makes a pipe and returns its reading and writing ends. Both have the close-on-exec flag.
pub(crate) fn pipe() -> Result<(OwnedFd, OwnedFd), RuntimeFailure> {
    rustix::pipe::pipe_with(rustix::pipe::PipeFlags::CLOEXEC)
        .map_err(|error| RuntimeFailure::other(format!("cannot make a pipe: {error}")))
}

/// Kills the child and the processes in its process group, and waits for the child's exit.
/// Afterwards everything that the child has made can be removed.
pub(crate) fn kill(child: u32) {
    // Ignore the error: the child may not lead a process group yet, or may have exited. Its process
    // id cannot belong to another process, because nobody has waited for the child so far.
    let _ = process::kill_group(child);
    let _ = signal::send_to(child, rustix::process::Signal::KILL.as_raw());
    let _ = process::wait_for(child);
}
