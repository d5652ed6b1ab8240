//! Main loop of the shim process: one thread around `poll`.
//!
//! ## Design notes
//! - Container output has priority. The shim reads output as long as every attached client keeps
//!   up. A client that reads nothing for [`STALL_TIMEOUT`] while its buffer is full is
//!   disconnected, so that the container can continue.
//! - After the process has exited, the steps are: drain the output, finish the log, remove the
//!   cgroup and the runtime's state, run the `poststop` hooks, write `exit.json`, report the
//!   exit to the clients. A client that knows of the exit thus finds a complete log. It can restart
//!   the container at once, because the old cgroup and runtime state are removed.
//! - If the daemon dies after the start of the container, the daemon's connection closes, and the
//!   loop continues. If the daemon dies before the start, no other process can start the container,
//!   so the shim exits.

mod connection;
mod end;
mod requests;
mod streams;

use std::io;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::net::UnixListener;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec};
use shoal_engine_sys::process::Ended;
use shoal_engine_sys::signal::ChildEvents;
use shoal_engine_sys::{memory, namespace, proc, process, pty, signal};
use shoal_kit::clock::{Clock, SystemClock};
use shoal_proto::time::Timestamp;

use self::connection::{Connection, Event};
use self::end::Ending;
use self::streams::Output;
pub(super) use self::streams::Streams;
use super::config::{ExitRecord, STATE_FILE, ShimState, WindowSize};
use super::protocol::{FailureKind, FrameKind, Phase, Response, RuntimeFailure, frame, message};
use super::warnings::{say, warn};
use crate::logs::Log;
use crate::{Cancellation, Runtime};

/// Time after which a client that reads nothing while its buffer is full is disconnected.
const STALL_TIMEOUT: Duration = Duration::from_secs(2);
/// Longest wait for the end of the output after the process has exited. The output does not end
/// while another process holds the pipe open.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of reads from each pipe when the shim reads the output that is left at the exit.
const PIPE_PIECES: usize = 64;
/// Time that clients have to read the remaining output after the process has exited.
const LAST_READ_TIMEOUT: Duration = Duration::from_secs(5);
/// Time that a created but not started process waits for a new daemon connection before the shim
/// kills the process.
const DAEMON_TIMEOUT: Duration = Duration::from_secs(1);
/// Time after which a started process counts as long-running. The shim then releases the memory
/// that only the start needed. For processes that exit earlier, this is not worth the effort.
const LONG_RUNNING: Duration = Duration::from_secs(1);

const KILL: i32 = rustix::process::Signal::KILL.as_raw();

/// Settings for the process's standard streams, from the configuration of the container or exec.
#[derive(Debug, Clone, Copy)]
pub(super) struct ServerOptions {
    pub(super) is_exec: bool,
    /// Whether the shim waits for slow clients instead of disconnecting them. True for an exec and
    /// for the step of a build, which exist only for their client.
    pub(super) patient: bool,
    /// Whether the shim kills the running process when no client is connected any more.
    pub(super) ends_with_clients: bool,
    /// Whether the shim closes the process's stdin when the client that is attached to stdin ends
    /// its input or disconnects.
    pub(super) stdin_once: bool,
    pub(super) terminal: bool,
    /// Size of the terminal when the process starts.
    pub(super) console_size: Option<WindowSize>,
}

/// State of the shim's main loop.
pub(super) struct Server {
    dir: PathBuf,
    runtime: Box<dyn Runtime>,
    options: ServerOptions,
    children: ChildEvents,
    listener: UnixListener,
    connections: Vec<Connection>,
    streams: Streams,
    /// Link targets of stdin, stdout and stderr in `/proc/<pid>/fd`.
    stream_names: [String; 3],
    log: Option<Log>,
    log_failed: bool,
    phase: Phase,
    init: Option<(u32, OwnedFd)>,
    /// Child processes that exited before the runtime reported which child is the container's init.
    early: Vec<(u32, Ended)>,
    ended: Option<(Ended, Timestamp)>,
    start_failure: Option<RuntimeFailure>,
    /// Time at which the shim noticed that the process is abandoned; `None` while it is not.
    without_daemon_since: Option<Timestamp>,
    /// Last time that output waited for a client with a full buffer. The deadline for draining the
    /// pipes counts from this time.
    client_full_at: Option<Timestamp>,
    /// Time at which the memory that only the start needed is released.
    release_memory_at: Option<Timestamp>,
    /// Time of the first request to kill the process.
    killed_at: Option<Timestamp>,
    ending: Option<Ending>,
    exit: Option<ExitRecord>,
    buffer: Box<[u8]>,
}

/// Prepared parts of a [`Server`]: configuration, streams, log and listening socket.
pub(super) struct Parts {
    pub(super) dir: PathBuf,
    pub(super) runtime: Box<dyn Runtime>,
    pub(super) options: ServerOptions,
    pub(super) children: ChildEvents,
    pub(super) listener: UnixListener,
    pub(super) streams: Streams,
    pub(super) log: Option<Log>,
}

impl Server {
    /// Creates the server. `control` is the connection to the daemon.
    pub(super) fn new(parts: Parts, control: OwnedFd) -> io::Result<Self> {
        Ok(Self {
            dir: parts.dir,
            runtime: parts.runtime,
            options: parts.options,
            children: parts.children,
            listener: parts.listener,
            connections: vec![Connection::new(control)?],
            stream_names: parts.streams.child_names()?,
            streams: parts.streams,
            log: parts.log,
            log_failed: false,
            phase: Phase::Created,
            init: None,
            early: Vec::new(),
            ended: None,
            start_failure: None,
            without_daemon_since: None,
            client_full_at: None,
            release_memory_at: None,
            killed_at: None,
            ending: None,
            exit: None,
            buffer: vec![0; 64 * 1024].into_boxed_slice(),
        })
    }

    /// Creates the container or exec, and reports the result on the first connection. Returns false
    /// if the creation failed and the shim must exit.
    pub(super) fn create(&mut self) -> bool {
        let created = self.streams.take_child_ends().and_then(|ends| {
            let cancellation = self.connections.first().map(Cancellation::new);
            let created = self.runtime.create(ends, cancellation)?;
            self.receive_terminal(created.pid.is_some())?;
            if let Some(pid) = created.pid {
                self.record_init(pid)?;
            }
            Ok((created.pid.unwrap_or(0), created.timings))
        });
        let answer = match created {
            Ok((pid, timings)) => Response::Created { pid, timings },
            Err(failure) => {
                if let Err(cleanup) = self.runtime.delete() {
                    say(&format!(
                        "cannot clean up after a failed creation: {cleanup}"
                    ));
                }
                self.run_last_hooks();
                Response::Failed(failure)
            }
        };
        let created = matches!(answer, Response::Created { .. });
        if let Some(control) = self.connections.first_mut() {
            control.send(message(&answer));
            if !created {
                control.flush_blocking();
            }
        }
        created
    }

    /// Runs the main loop until the process has exited and the exit was reported to all clients.
    pub(super) fn run(&mut self) -> io::Result<()> {
        while self.exit.is_none() {
            if self.ended.is_some() {
                self.streams.release_terminal();
            }
            self.poll_once(self.timeout())?;
            self.give_up_if_abandoned();
            self.release_memory();
            if self.ending.is_none() && (self.streams.are_drained() || self.drain_is_over()) {
                self.clean_up();
            }
            self.end_when_done();
        }
        let deadline = self.now().after(LAST_READ_TIMEOUT);
        while self.connections.iter().any(Connection::has_output)
            && (self.options.patient || self.now() < deadline)
        {
            self.poll_once((!self.options.patient).then(|| deadline.since(self.now())))?;
        }
        Ok(())
    }

    /// Closes all connections, and returns the streams, which children of the process may still write to.
    pub(super) fn into_streams(self) -> Streams {
        self.streams
    }

    fn now(&self) -> Timestamp {
        SystemClock.now()
    }

    fn drain_is_over(&self) -> bool {
        self.drain_deadline()
            .is_some_and(|deadline| self.now() >= deadline)
    }

    /// Returns the time until which the shim waits for the end of the output after the process has
    /// exited. Returns `None` while a client with a full buffer delays the output. A slow log
    /// service does not extend the deadline.
    fn drain_deadline(&self) -> Option<Timestamp> {
        let (_, ended_at) = self
            .ended
            .filter(|_| self.ending.is_none() && !self.any_client_is_full())?;
        Some(
            self.client_full_at
                .map_or(ended_at, |at| at.max(ended_at))
                .after(DRAIN_TIMEOUT),
        )
    }

    /// Returns the longest time that `poll` may wait before a deadline must be checked.
    fn timeout(&self) -> Option<Duration> {
        let now = self.now();
        let drain = self.drain_deadline().map(|at| at.since(now));
        let hook = self.hook_deadline().map(|at| at.since(now));
        let stalling = self.connections.iter().filter(|_| !self.options.patient);
        let stall = stalling
            .filter_map(Connection::full_since)
            .map(|at| at.after(STALL_TIMEOUT).since(now))
            .min();
        let alone = self
            .without_daemon_since
            .map(|at| at.after(DAEMON_TIMEOUT).since(now));
        let retry = self
            .log
            .as_ref()
            .and_then(Log::send_at)
            .map(|at| at.since(now));
        let prompt = self.log.as_ref().and_then(Log::prompt_at);
        let prompt = prompt.filter(|_| self.may_read_output());
        let prompt = prompt.map(|at| at.since(now));
        let release_memory = self.release_memory_at.map(|at| at.since(now));

        drain
            .into_iter()
            .chain(hook)
            .chain(stall)
            .chain(alone)
            .chain(retry)
            .chain(prompt)
            .chain(release_memory)
            .min()
    }

    /// Releases the program's memory pages that only the start needed, once the process counts as
    /// long-running.
    fn release_memory(&mut self) {
        if self.release_memory_at.is_none_or(|at| self.now() < at) {
            return;
        }
        self.release_memory_at = None;
        // If this fails, the shim merely uses more memory.
        let _ = memory::release_program();
    }

    /// Returns whether no client is connected that the process needs.
    ///
    /// A created process needs a daemon that will start it. Clients that are attached or wait for the
    /// exit do not count as a daemon.
    fn is_abandoned(&self) -> bool {
        if self.start_failure.is_some() || self.ended.is_some() {
            return false;
        }
        match self.phase {
            Phase::Created => !self.connections.iter().any(Connection::may_start),
            Phase::Running => self.options.ends_with_clients && self.connections.is_empty(),
            Phase::Exited => false,
        }
    }

    /// Kills the process when its daemon has died and no other daemon will ever need the process.
    fn give_up_if_abandoned(&mut self) {
        if !self.is_abandoned() {
            self.without_daemon_since = None;
            return;
        }
        let now = self.now();
        let since = *self.without_daemon_since.get_or_insert(now);
        if now < since.after(DAEMON_TIMEOUT) {
            return;
        }
        self.without_daemon_since = None;
        if self.phase == Phase::Running {
            if let Err(failure) = self.runtime.signal_all(KILL) {
                say(&format!(
                    "cannot kill the processes of a dead daemon: {failure}"
                ));
            }
            return;
        }
        self.fail_start(RuntimeFailure::new(
            FailureKind::WrongState,
            "the daemon exited before it started the process",
        ));
    }

    /// Kills a process whose program was not executed, and stores the reason.
    fn fail_start(&mut self, failure: RuntimeFailure) {
        match &self.init {
            // The process normally reports the error and exits by itself. The signal makes sure
            // that it exits.
            Some((_, handle)) => {
                let _ = signal::send(handle, KILL);
            }
            None => self.ended = Some((Ended::Code(failure.exit_code()), self.now())),
        }
        self.start_failure = Some(failure);
        self.runtime.abandon();
        self.streams.close_child_side();
    }

    /// Runs one round of the main loop: waits for events, then handles them.
    fn poll_once(&mut self, timeout: Option<Duration>) -> io::Result<()> {
        if self.any_client_is_full() {
            self.client_full_at = Some(self.now());
        }

        let readiness = self.poll(timeout)?;
        if readiness.children {
            self.reap()?;
        }
        for (output, _) in readiness.outputs.iter().filter(|(_, ready)| *ready) {
            self.forward_output(*output);
        }
        if readiness.stdin {
            self.streams.write_stdin();
        }
        let had_output = readiness.outputs.iter().any(|(_, ready)| *ready);
        self.send_log(readiness.log, had_output);
        // Serve only the connections that `poll` has watched. Connections that are accepted in this
        // round are served in the next round.
        let known = self.connections.len();
        for (index, events) in readiness.connections.iter().enumerate().take(known) {
            self.serve(index, *events);
        }
        // Process the frames that connections held back while stdin was full.
        for index in 0..known {
            self.process(index);
        }

        if readiness.listener {
            self.accept();
        }
        self.drop_stalled();
        self.forget_closed();
        Ok(())
    }

    fn poll(&self, timeout: Option<Duration>) -> io::Result<Readiness> {
        let timeout = timeout.map(|timeout| Timespec {
            tv_sec: i64::try_from(timeout.as_secs()).unwrap_or(i64::MAX),
            tv_nsec: i64::from(timeout.subsec_nanos()),
        });
        let wanted: Vec<Output> = if self.may_read_output() {
            self.streams.open_outputs()
        } else {
            Vec::new()
        };

        let mut fds = vec![
            PollFd::new(&self.children, PollFlags::IN),
            PollFd::new(&self.listener, PollFlags::IN),
        ];
        let stdin = self.streams.stdin_wanting_write();
        let stdin_waits = stdin.is_some();
        fds.extend(stdin.map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::OUT)));

        let log = self.log.as_ref().and_then(Log::wanting_write);
        let log_at = log.map(|fd| {
            fds.push(PollFd::from_borrowed_fd(fd, PollFlags::OUT));
            fds.len() - 1
        });

        let first_output = fds.len();
        let outputs: Vec<BorrowedFd<'_>> = wanted
            .iter()
            .filter_map(|output| self.streams.output(*output))
            .collect();
        fds.extend(
            outputs
                .into_iter()
                .map(|fd| PollFd::from_borrowed_fd(fd, PollFlags::IN)),
        );

        let first_connection = fds.len();
        let stdin_full = self.streams.stdin_is_full();
        for connection in &self.connections {
            fds.push(PollFd::from_borrowed_fd(
                connection.as_fd(),
                connection.wanted(stdin_full),
            ));
        }

        match rustix::event::poll(&mut fds, timeout.as_ref()) {
            Ok(_) | Err(rustix::io::Errno::INTR) => {}
            Err(error) => return Err(error.into()),
        }

        let ready = |index: usize| fds.get(index).is_some_and(|fd| !fd.revents().is_empty());
        Ok(Readiness {
            children: ready(0),
            listener: ready(1),
            stdin: stdin_waits && ready(2),
            log: log_at.is_some_and(ready),
            outputs: wanted
                .iter()
                .enumerate()
                .map(|(index, output)| (*output, ready(first_output + index)))
                .collect(),
            connections: fds[first_connection..]
                .iter()
                .map(PollFd::revents)
                .collect(),
        })
    }

    /// Returns whether output may be read. Reading pauses while a client or the log is behind; the
    /// container then blocks on its full pipe, as with dockerd.
    fn may_read_output(&self) -> bool {
        !self.log.as_ref().is_some_and(Log::is_full) && !self.any_client_is_full()
    }

    fn any_client_is_full(&self) -> bool {
        self.connections
            .iter()
            .any(|connection| connection.full_since().is_some())
    }

    /// Reads the output that is left in the pipes when the exit is recorded. Does not wait for
    /// other processes that hold a pipe open.
    fn read_the_rest(&mut self) {
        for output in self.streams.open_outputs() {
            for _ in 0..PIPE_PIECES {
                if !self.forward_output(output) {
                    break;
                }
            }
        }
    }

    fn reap(&mut self) -> io::Result<()> {
        self.children.drain();
        while let Some((pid, ended)) = process::reap()? {
            if self.hook_ended(pid, ended) {
                continue;
            }
            match &self.init {
                Some((init, _)) if *init == pid => self.ended = Some((ended, self.now())),
                Some(_) => {}
                None => self.early.push((pid, ended)),
            }
        }
        Ok(())
    }

    /// Records `pid` as the container's init process, which may have exited already.
    fn record_init(&mut self, pid: u32) -> Result<(), RuntimeFailure> {
        let early = std::mem::take(&mut self.early);
        if let Some((_, ended)) = early.into_iter().find(|(ended, _)| *ended == pid) {
            self.ended = Some((ended, self.now()));
        }
        let failed =
            |error: io::Error| RuntimeFailure::other(format!("cannot watch the process: {error}"));
        // Opening fails only if the process has exited and was already reaped. Then there is no
        // process to watch.
        let Ok(handle) = namespace::open_process(pid) else {
            return Ok(());
        };

        let ticks = proc::start_ticks(pid).unwrap_or(0);
        self.init = Some((pid, handle));
        let own = std::process::id();
        let state = ShimState {
            shim_pid: own,
            shim_start_ticks: proc::start_ticks(own).unwrap_or(0),
            init_pid: pid,
            init_start_ticks: ticks,
            streams: self.stream_names.clone(),
        };
        let bytes = serde_json::to_vec(&state).unwrap_or_default();
        write_whole(&self.dir, STATE_FILE, &bytes).map_err(failed)
    }

    /// Receives the master side of the terminal. The runtime sends the master side before it
    /// reports that the process exists.
    fn receive_terminal(&mut self, process_exists: bool) -> Result<(), RuntimeFailure> {
        if !self.options.terminal || !process_exists {
            return Ok(());
        }
        let failed = |error: io::Error| {
            RuntimeFailure::other(format!("cannot receive the terminal: {error}"))
        };
        let master = self.streams.accept_terminal().map_err(failed)?;
        if let (Some(size), Some(master)) = (self.options.console_size, master) {
            pty::resize(master, size.columns, size.rows).map_err(failed)?;
        }
        Ok(())
    }

    /// Reads one piece of output and sends it to the log and to all attached clients. Returns false
    /// if nothing could be read.
    fn forward_output(&mut self, output: Output) -> bool {
        let Some(length) = self.streams.read(output, &mut self.buffer) else {
            return false;
        };
        let piece = &self.buffer[..length];
        let kind = if output == Output::Stderr {
            FrameKind::Stderr
        } else {
            FrameKind::Stdout
        };
        let now = SystemClock.now();

        for connection in self.connections.iter_mut().filter(|one| one.wants(kind)) {
            connection.send_at(frame(kind, piece), now);
        }

        if let Some(log) = &mut self.log {
            let written = log.write(output.stream(), piece, now);
            self.note_log(written);
        }
        true
    }

    /// Sends queued log messages when the log service can receive them, or when it is time to
    /// reconnect.
    fn send_log(&mut self, ready: bool, had_output: bool) {
        let now = self.now();
        // While the output waits for a client or for a slow disk, the rest of a line may be in the pipe.
        if self.may_read_output()
            && !had_output
            && let Some(log) = &mut self.log
        {
            let written = log.write_prompts(now);
            if written.is_err() {
                self.note_log(written);
            }
        }
        if let Some(log) = &mut self.log
            && (ready || log.send_at().is_some_and(|at| now >= at))
        {
            let sent = log.send(now);
            self.note_log(sent);
        }
    }

    /// Reports only the first of several consecutive log errors. On a full disk, log lines are
    /// lost, but the container continues.
    fn note_log(&mut self, written: io::Result<()>) {
        if let (Err(error), false) = (&written, self.log_failed) {
            warn(&format!("cannot write the log: {error}; lines may be lost"));
        }
        self.log_failed = written.is_err();
    }

    fn accept(&mut self) {
        loop {
            match self.listener.accept() {
                Ok((stream, _)) => match Connection::new(stream.into()) {
                    Ok(connection) => self.connections.push(connection),
                    Err(error) => say(&format!("cannot serve a connection: {error}")),
                },
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    say(&format!("cannot accept a connection: {error}"));
                    return;
                }
            }
        }
    }

    fn serve(&mut self, index: usize, events: PollFlags) {
        if events.intersects(PollFlags::OUT | PollFlags::ERR) {
            self.connections[index].flush();
        }
        if !events.intersects(PollFlags::IN | PollFlags::HUP | PollFlags::ERR) {
            return;
        }
        self.connections[index].receive(&mut self.buffer);
        self.process(index);
    }

    /// Handles all complete frames that a connection has received.
    fn process(&mut self, index: usize) {
        loop {
            // Stdin that the process cannot take yet stays in the connection's buffer. When that
            // buffer is full, the client has to wait.
            if self.connections[index].holds_stdin() && self.streams.stdin_is_full() {
                return;
            }
            let Some(event) = self.connections[index].next_event() else {
                return;
            };
            match event {
                Event::Request(request) => {
                    if let Some(response) = self.answer(index, &request) {
                        self.connections[index].send(message(&response));
                    }
                }
                Event::Stdin(bytes) => self.streams.push_stdin(&bytes),
                Event::StdinClosed => self.stdin_closed_by_client(),
                Event::Closed => {
                    if self.connections[index].mode_is_stdin() {
                        self.stdin_closed_by_client();
                    }
                    return;
                }
            }
        }
    }

    /// Handles the end of a client's stdin. Closes the stdin of the process only in `stdin_once`
    /// mode. A terminal stays open, because its user ends the input with Ctrl-D.
    fn stdin_closed_by_client(&mut self) {
        if self.options.stdin_once && !self.options.terminal {
            self.streams.close_stdin();
        }
    }

    fn drop_stalled(&mut self) {
        if self.options.patient {
            return;
        }
        let now = self.now();
        for connection in &mut self.connections {
            if connection
                .full_since()
                .is_some_and(|since| now >= since.after(STALL_TIMEOUT))
            {
                say("disconnected a client that did not read the container's output");
                connection.close();
            }
        }
    }

    fn forget_closed(&mut self) {
        self.connections
            .retain(|connection| !connection.is_closed());
    }
}

/// File descriptors that [`Server::poll`] found ready.
struct Readiness {
    children: bool,
    listener: bool,
    stdin: bool,
    log: bool,
    outputs: Vec<(Output, bool)>,
    connections: Vec<PollFlags>,
}

/// Writes a file atomically: readers see the whole file or none, even if the shim is killed. The
/// file is not synced to disk. After a power failure nobody needs the exit status of an earlier
/// boot, and a sync would take longer than all other steps after the exit.
fn write_whole(dir: &Path, name: &str, bytes: &[u8]) -> io::Result<()> {
    let temporary = dir.join(format!(".{name}"));
    std::fs::write(&temporary, bytes)?;
    std::fs::rename(&temporary, dir.join(name))
}
