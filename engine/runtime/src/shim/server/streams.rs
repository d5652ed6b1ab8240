//! The shim's ends of the process's standard streams.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::Path;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::fs::{Gid, Mode, OFlags, Uid};
use shoal_engine_sys::pty;
use shoal_kit::clock::{Clock, SystemClock};

use crate::ChildStreams;
use crate::logs::json_file::Stream;
use crate::shim::protocol::RuntimeFailure;

/// Limit of the buffered input for a process that does not read its stdin.
const MAX_STDIN_BYTES: usize = 64 * 1024;
const CONSOLE_SOCKET: &str = "console.sock";

/// Output stream of the container's process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Output {
    Stdout,
    Stderr,
    Terminal,
}

impl Output {
    pub(super) fn stream(self) -> Stream {
        match self {
            Self::Stdout | Self::Terminal => Stream::Stdout,
            Self::Stderr => Stream::Stderr,
        }
    }
}

/// File descriptors of the standard streams. The master of a terminal serves as both input and
/// output.
#[derive(Debug, Default)]
pub(in crate::shim) struct Streams {
    child: Option<ChildStreams>,
    console: Option<UnixListener>,
    terminal: Option<OwnedFd>,
    /// The process's side of the terminal. Without it, the terminal would be hung up as soon as the process
    /// redirects all of its streams.
    slave: Option<OwnedFd>,
    stdin: Option<OwnedFd>,
    stdout: Option<OwnedFd>,
    stderr: Option<OwnedFd>,
    pending_stdin: Vec<u8>,
    close_stdin: bool,
    /// Whether the runtime has not sent the terminal's master yet.
    awaits_terminal: bool,
}

impl Streams {
    /// Creates pipes for the standard streams. The pipes belong to `uid` and `gid`, so that the
    /// container's user can reopen them as `/dev/stdout` and `/dev/stderr`.
    pub(in crate::shim) fn pipes(open_stdin: bool, (uid, gid): (u32, u32)) -> io::Result<Self> {
        let flags = rustix::pipe::PipeFlags::CLOEXEC;
        let (stdin, our_stdin) = if open_stdin {
            let (theirs, ours) = rustix::pipe::pipe_with(flags)?;
            (theirs, Some(ours))
        } else {
            (
                rustix::fs::open("/dev/null", OFlags::RDONLY | OFlags::CLOEXEC, Mode::empty())?,
                None,
            )
        };
        let (our_stdout, stdout) = rustix::pipe::pipe_with(flags)?;
        let (our_stderr, stderr) = rustix::pipe::pipe_with(flags)?;
        if (uid, gid) != (0, 0) {
            let owned = [
                Some(&stdout),
                Some(&stderr),
                our_stdin.is_some().then_some(&stdin),
            ];
            for fd in owned.into_iter().flatten() {
                rustix::fs::fchown(fd, Some(Uid::from_raw(uid)), Some(Gid::from_raw(gid)))?;
            }
        }
        for fd in [Some(&our_stdout), Some(&our_stderr), our_stdin.as_ref()]
            .into_iter()
            .flatten()
        {
            rustix::io::ioctl_fionbio(fd, true)?;
        }
        Ok(Self {
            child: Some(ChildStreams::Pipes {
                stdin,
                stdout,
                stderr,
            }),
            stdin: our_stdin,
            stdout: Some(our_stdout),
            stderr: Some(our_stderr),
            ..Self::default()
        })
    }

    /// Prepares a terminal. The runtime sends the terminal's master over a socket in `dir`.
    pub(in crate::shim) fn terminal_in(dir: &Path) -> io::Result<Self> {
        let handle = std::fs::File::open(dir)?;
        let listener = UnixListener::bind(format!(
            "/proc/self/fd/{}/{CONSOLE_SOCKET}",
            handle.as_raw_fd()
        ))?;
        Ok(Self {
            child: Some(ChildStreams::Terminal {
                console_socket: dir.join(CONSOLE_SOCKET),
            }),
            console: Some(listener),
            awaits_terminal: true,
            ..Self::default()
        })
    }

    /// Returns the names of the process's standard streams in `/proc/<pid>/fd`. Both ends of a pipe
    /// have the same name. A stream that is not a pipe has an empty name.
    pub(super) fn child_names(&self) -> io::Result<[String; 3]> {
        let Some(ChildStreams::Pipes {
            stdin,
            stdout,
            stderr,
        }) = &self.child
        else {
            return Ok(Default::default());
        };
        let name = |end: &OwnedFd| -> io::Result<String> {
            let status = rustix::fs::fstat(end)?;
            let is_pipe =
                rustix::fs::FileType::from_raw_mode(status.st_mode) == rustix::fs::FileType::Fifo;
            Ok(if is_pipe {
                format!("pipe:[{}]", status.st_ino)
            } else {
                String::new()
            })
        };
        Ok([name(stdin)?, name(stdout)?, name(stderr)?])
    }

    pub(super) fn take_child_ends(&mut self) -> Result<ChildStreams, RuntimeFailure> {
        self.child.take().ok_or_else(|| {
            RuntimeFailure::other("the standard streams were already passed to a process")
        })
    }

    /// Receives the master side of the terminal from the runtime. Returns the master side, so that
    /// the caller can set the size of the terminal.
    pub(super) fn accept_terminal(&mut self) -> io::Result<Option<BorrowedFd<'_>>> {
        if let Some(console) = self.console.take() {
            // The runtime sends the master before it reports success, so `accept` never has to
            // wait.
            console.set_nonblocking(true)?;
            let (socket, _) = console.accept()?;
            socket.set_nonblocking(false)?;
            let master = pty::receive_descriptor(&socket)?;
            rustix::io::ioctl_fionbio(&master, true)?;
            // The container may already have locked its terminal, which is no reason to fail.
            self.slave = pty::open_slave(&master).ok();
            self.terminal = Some(master);
            self.awaits_terminal = false;
        }
        Ok(self.terminal())
    }

    pub(super) fn terminal(&self) -> Option<BorrowedFd<'_>> {
        self.terminal.as_ref().map(AsFd::as_fd)
    }

    /// Lets the terminal's output end, after the process has exited.
    pub(super) fn release_terminal(&mut self) {
        self.slave = None;
    }

    /// Closes the process's ends of the streams when no process will be created.
    pub(super) fn close_child_side(&mut self) {
        self.child = None;
        self.console = None;
        self.awaits_terminal = false;
    }

    /// Returns the output streams that have not ended.
    pub(super) fn open_outputs(&self) -> Vec<Output> {
        let open = [
            (Output::Stdout, self.stdout.is_some()),
            (Output::Stderr, self.stderr.is_some()),
            (Output::Terminal, self.terminal.is_some()),
        ];
        open.into_iter()
            .filter(|(_, open)| *open)
            .map(|(output, _)| output)
            .collect()
    }

    pub(super) fn output(&self, output: Output) -> Option<BorrowedFd<'_>> {
        match output {
            Output::Stdout => self.stdout.as_ref(),
            Output::Stderr => self.stderr.as_ref(),
            Output::Terminal => self.terminal.as_ref(),
        }
        .map(AsFd::as_fd)
    }

    /// Returns whether all output streams have ended.
    pub(super) fn are_drained(&self) -> bool {
        self.open_outputs().is_empty() && !self.awaits_terminal && self.child.is_none()
    }

    /// Reads one piece of output. Returns `None` if no output is available now or the stream has
    /// ended.
    pub(super) fn read(&mut self, output: Output, buffer: &mut [u8]) -> Option<usize> {
        let fd = self.output(output)?;
        match rustix::io::read(fd, buffer) {
            Ok(count) if count > 0 => return Some(count),
            Err(rustix::io::Errno::AGAIN | rustix::io::Errno::INTR) => return None,
            // The stream has ended. For a terminal, reading fails with EIO when no process has the
            // terminal open any more.
            Ok(_) | Err(_) => {}
        }
        match output {
            Output::Stdout => self.stdout = None,
            Output::Stderr => self.stderr = None,
            Output::Terminal => self.terminal = None,
        }
        None
    }

    /// Reads and drops output until the streams end, but no longer than `limit`.
    pub(in crate::shim) fn discard_output(mut self, limit: Duration) {
        self.stdin = None;
        let deadline = SystemClock.now().after(limit);
        let mut buffer = [0; 4096];
        loop {
            let outputs = self.open_outputs();
            let left = deadline.since(SystemClock.now());
            if outputs.is_empty() || left.is_zero() {
                return;
            }

            let mut fds: Vec<_> = outputs
                .iter()
                .filter_map(|output| self.output(*output))
                .map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN))
                .collect();
            // After a failure, the reads find nothing and the deadline still holds.
            let _ = rustix::event::poll(&mut fds, Timespec::try_from(left).ok().as_ref());
            for output in outputs {
                self.read(output, &mut buffer);
            }
        }
    }

    fn stdin_side(&self) -> Option<BorrowedFd<'_>> {
        self.terminal
            .as_ref()
            .or(self.stdin.as_ref())
            .map(AsFd::as_fd)
    }

    /// Returns the stdin descriptor if input waits to be written.
    pub(super) fn stdin_wanting_write(&self) -> Option<BorrowedFd<'_>> {
        self.stdin_side().filter(|_| !self.pending_stdin.is_empty())
    }

    pub(super) fn stdin_is_full(&self) -> bool {
        self.pending_stdin.len() >= MAX_STDIN_BYTES
    }

    /// Queues input for the process. Without an open stdin the input is discarded, as dockerd does.
    pub(super) fn push_stdin(&mut self, bytes: &[u8]) {
        if self.close_stdin || (self.stdin_side().is_none() && !self.awaits_terminal) {
            return;
        }
        self.pending_stdin.extend_from_slice(bytes);
        self.write_stdin();
    }

    /// Writes as much queued input as the process accepts.
    pub(super) fn write_stdin(&mut self) {
        let mut written = 0;
        let mut broken = false;
        while let Some(fd) = self
            .stdin_side()
            .filter(|_| written < self.pending_stdin.len())
        {
            match rustix::io::write(fd, &self.pending_stdin[written..]) {
                Ok(count) => written += count,
                Err(rustix::io::Errno::INTR) => {}
                Err(rustix::io::Errno::AGAIN) => break,
                // Writing fails if no process has the other end of stdin open.
                Err(_) => {
                    broken = true;
                    break;
                }
            }
        }
        self.pending_stdin.drain(..written);
        if broken {
            self.pending_stdin = Vec::new();
            self.stdin = None;
        } else if self.pending_stdin.is_empty() {
            self.pending_stdin = Vec::new();
            if self.close_stdin {
                self.stdin = None;
            }
        }
    }

    /// Closes stdin once the queued input is written.
    pub(super) fn close_stdin(&mut self) {
        self.close_stdin = true;
        self.write_stdin();
    }
}
