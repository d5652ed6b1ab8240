//! The daemon's side of a shim: starts a shim, reconnects to a running one, and sends requests.
//!
//! ```no_run
//! # use shoal_runtime::shim::{client::ShimError, config::ShimConfig};
//! # use shoal_runtime::spec::BuiltSpec;
//! # async fn example(config: ShimConfig, built: BuiltSpec) -> Result<(), ShimError> {
//! use shoal_runtime::shim::client::{Shim, ShimProgram};
//! let program = ShimProgram::open(std::path::Path::new("/proc/self/exe"))?;
//! let dir = std::path::Path::new("/run/shoal/shim/0123");
//! // Creates the container. Its program does not run yet.
//! let shim = Shim::spawn(&program, dir, &config, built).await?;
//! // Attaches before the start, so that no output is missed.
//! let mut output = shim.attach(Default::default()).await?;
//! shim.start().await?;
//! let exit = shim.wait().await?;
//! # Ok(()) }
//! ```

use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Buf, Bytes, BytesMut};
use serde::Serialize;
use shoal_engine_sys::fs::create_private_dir;
use shoal_engine_sys::process::SealedProgram;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::UnixStream;
use tokio::net::unix::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::Mutex;
use tokio_util::sync::CancellationToken;

use super::config::{
    BUNDLE_FILE, EXEC_FILE, ExecConfig, ExitRecord, SHIM_LOG_FILE, SOCKET_FILE, ShimConfig,
    ShimState,
};
use super::protocol::{
    self, CreateTimings, FailureKind, FrameKind, Request, Response, RuntimeFailure, ShimStatus,
};
use super::zygote::Zygote;
use crate::spec::BuiltSpec;

/// Starting a shim or sending a request to a shim failed.
#[derive(Debug, thiserror::Error)]
pub enum ShimError {
    /// The shim's program could not be opened through a read-only mount.
    #[error("cannot open the shim program {path:?} through a read-only mount")]
    Program {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// A file or directory for the shim could not be created.
    #[error("cannot prepare {path:?}")]
    Prepare {
        path: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The shim process could not be started.
    #[error("cannot start the shim in {dir:?}")]
    Spawn {
        dir: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The daemon could not connect to the shim's socket.
    #[error("cannot connect to the shim in {dir:?}")]
    Connect {
        dir: PathBuf,
        #[source]
        source: io::Error,
    },
    /// The shim closed the connection or sent an invalid response.
    #[error("lost the connection to the shim in {dir:?}: {detail}")]
    Gone {
        dir: PathBuf,
        /// Description of the error, followed by the last lines of `shim.log`.
        detail: String,
    },
    /// The shim reported a failure of the container runtime.
    #[error(transparent)]
    Runtime(#[from] RuntimeFailure),
}

impl ShimError {
    /// Exit code that Docker reports for a container whose start failed with this error.
    pub fn exit_code(&self) -> i32 {
        match self {
            Self::Runtime(failure) => failure.exit_code(),
            _ => 128,
        }
    }
}

/// The program that shims run. Open the program once and keep the value, because it owns the zygote
/// process that all shims are forked from.
#[derive(Debug, Clone)]
pub struct ShimProgram(pub(super) Arc<Zygote>);

impl ShimProgram {
    /// Opens the program through a new read-only mount and starts the zygote. `path` is
    /// `/proc/self/exe` to run the current program.
    ///
    /// # Errors
    /// Fails if the program does not exist or the caller is not root.
    pub fn open(path: &Path) -> Result<Self, ShimError> {
        let failed = |source| ShimError::Program {
            path: path.to_owned(),
            source,
        };
        let zygote = Zygote::new(SealedProgram::open(path).map_err(failed)?);
        zygote.warm_up().map_err(failed)?;
        Ok(Self(Arc::new(zygote)))
    }
}

/// Connection to a running shim. Clones are cheap. All clones share one connection, and their
/// requests run one after the other.
#[derive(Debug, Clone)]
pub struct Shim {
    dir: Arc<PathBuf>,
    /// Connection for requests; `None` after a request that was cancelled or that broke the
    /// connection. The next request then opens a new connection, because the response to the
    /// cancelled request may still arrive on the old one.
    control: Arc<Mutex<Option<Connection>>>,
    pid: u32,
    timings: Option<CreateTimings>,
}

impl Shim {
    /// Starts a shim in the new directory `dir` and returns once the container is created: its
    /// namespaces, mounts and cgroup exist, and its init process waits for [`Shim::start`]. After
    /// an error, only `dir` is left.
    pub async fn spawn(
        program: &ShimProgram,
        dir: &Path,
        config: &ShimConfig,
        built: BuiltSpec,
    ) -> Result<Self, ShimError> {
        Self::spawn_unless(program, dir, config, built, &CancellationToken::new()).await
    }

    /// Works like [`Shim::spawn`], but stops with an error when `given_up` is cancelled. The shim
    /// then kills running hooks and removes the partly created container.
    pub async fn spawn_unless(
        program: &ShimProgram,
        dir: &Path,
        config: &ShimConfig,
        built: BuiltSpec,
        given_up: &CancellationToken,
    ) -> Result<Self, ShimError> {
        make_dir(dir)?;
        crate::bundle::write(dir, config, built)?;
        write_json(&dir.join(BUNDLE_FILE), config)?;
        Self::launch(program, "run", dir, given_up).await
    }

    /// Starts a shim for an exec in the new directory `dir`. [`Shim::start`] creates the process of
    /// the exec.
    pub async fn spawn_exec(
        program: &ShimProgram,
        dir: &Path,
        config: &ExecConfig,
    ) -> Result<Self, ShimError> {
        make_dir(dir)?;
        write_json(&dir.join(EXEC_FILE), config)?;
        Self::launch(program, "exec", dir, &CancellationToken::new()).await
    }

    async fn launch(
        program: &ShimProgram,
        verb: &str,
        dir: &Path,
        given_up: &CancellationToken,
    ) -> Result<Self, ShimError> {
        let spawned = |source| ShimError::Spawn {
            dir: dir.to_owned(),
            source,
        };
        let (ours, theirs) = UnixStream::pair().map_err(spawned)?;
        let theirs: OwnedFd = theirs
            .into_std()
            .and_then(|s| s.set_nonblocking(false).map(|()| s))
            .map_err(spawned)?
            .into();
        let log = std::fs::OpenOptions::new()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(dir.join(SHIM_LOG_FILE))
            .map_err(spawned)?;
        program
            .0
            .launch(verb, dir, theirs, log.into())
            .map_err(spawned)?;
        let mut connection = Connection::new(ours, dir);
        match connection.response_unless(given_up).await? {
            Response::Created { pid, timings } => Ok(Self {
                dir: Arc::new(dir.to_owned()),
                control: Arc::new(Mutex::new(Some(connection))),
                pid,
                timings,
            }),
            other => Err(unexpected(dir, other)),
        }
    }

    /// Connects to a shim that an earlier daemon started.
    ///
    /// # Errors
    /// Fails if no shim answers in `dir`. [`ExitRecord::read`] then returns how the container
    /// ended, unless the shim was killed before it could write `exit.json`.
    pub async fn connect(dir: &Path) -> Result<Self, ShimError> {
        let mut connection = Connection::open(dir).await?;
        let status = connection.status().await?;
        Ok(Self {
            dir: Arc::new(dir.to_owned()),
            control: Arc::new(Mutex::new(Some(connection))),
            pid: status.pid,
            timings: None,
        })
    }

    pub fn dir(&self) -> &Path {
        &self.dir
    }

    /// Returns the process id of the container's init in the host's PID namespace. Returns 0 for an
    /// exec that did not run when [`Shim::connect`] found its shim.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Returns the duration of each step of the container's creation. Returns `None` for a shim
    /// found by [`Shim::connect`].
    pub fn timings(&self) -> Option<CreateTimings> {
        self.timings
    }

    /// Starts the program of the created container, and returns once the program was executed. For
    /// an exec, this also creates the process.
    ///
    /// # Errors
    /// Returns [`ShimError::Runtime`] if the program cannot be executed. The `exit_code()` of this
    /// error is the exit code that Docker reports.
    pub async fn start(&self) -> Result<(), ShimError> {
        self.ask(&Request::Start).await
    }

    /// Works like [`Shim::start`], but can be cancelled. When `given_up` is cancelled, the shim
    /// kills a running hook and the container. If the program was executed before the cancellation,
    /// the container keeps running and this returns `Ok`.
    pub async fn start_unless(&self, given_up: &CancellationToken) -> Result<(), ShimError> {
        let mut control = self.control.lock().await;
        let mut connection = match control.take() {
            Some(connection) => connection,
            None => Connection::open(&self.dir).await?,
        };
        connection.send(&Request::Start).await?;
        let response = connection.response_unless(given_up).await?;
        if !given_up.is_cancelled() {
            *control = Some(connection);
        }
        match response {
            Response::Done => Ok(()),
            other => Err(unexpected(&self.dir, other)),
        }
    }

    /// Sends a signal to the container's init process, or to all processes of the container.
    pub async fn signal(&self, signal: i32, all: bool) -> Result<(), ShimError> {
        self.ask(&Request::Signal { signal, all }).await
    }

    /// Sets the size of the terminal. Fails if the process has no terminal.
    pub async fn resize(&self, columns: u16, rows: u16) -> Result<(), ShimError> {
        self.ask(&Request::Resize { columns, rows }).await
    }

    /// Closes the stdin of the container's process.
    pub async fn close_stdin(&self) -> Result<(), ShimError> {
        self.ask(&Request::CloseStdin).await
    }

    pub async fn pause(&self) -> Result<(), ShimError> {
        self.ask(&Request::Pause).await
    }

    pub async fn resume(&self) -> Result<(), ShimError> {
        self.ask(&Request::Resume).await
    }

    pub async fn status(&self) -> Result<ShimStatus, ShimError> {
        match self.request(&Request::Status).await? {
            Response::Status(status) => Ok(status),
            other => Err(unexpected(&self.dir, other)),
        }
    }

    /// Waits until the process has exited and its output is in the log, then returns the exit
    /// status. Each call opens its own connection, so several callers can wait while other requests
    /// are sent. If connecting fails although the shim still runs (for example because the daemon
    /// has too many open files), the connection is retried.
    ///
    /// # Errors
    /// Fails if the shim was killed before it could write `exit.json`.
    pub async fn wait(&self) -> Result<ExitRecord, ShimError> {
        wait_in(&self.dir).await
    }

    /// Attaches to the container's standard streams. Only output written from now on is delivered.
    pub async fn attach(&self, options: AttachOptions) -> Result<Attachment, ShimError> {
        let mut connection = Connection::open(&self.dir).await?;
        let AttachOptions {
            stdin,
            stdout,
            stderr,
        } = options;
        match connection
            .request(&Request::Attach {
                stdin,
                stdout,
                stderr,
            })
            .await?
        {
            Response::Done => Ok(connection.into_attachment()),
            other => Err(unexpected(&self.dir, other)),
        }
    }

    async fn ask(&self, request: &Request) -> Result<(), ShimError> {
        match self.request(request).await? {
            Response::Done => Ok(()),
            other => Err(unexpected(&self.dir, other)),
        }
    }

    async fn request(&self, request: &Request) -> Result<Response, ShimError> {
        let mut control = self.control.lock().await;
        let mut connection = match control.take() {
            Some(connection) => connection,
            None => Connection::open(&self.dir).await?,
        };
        // If the caller drops this future while it waits for the response, `connection` is dropped
        // and closed. The next request then opens a new connection.
        let response = connection.request(request).await?;
        *control = Some(connection);
        Ok(response)
    }
}

/// Waits until the process of the shim in `dir` has exited; see [`Shim::wait`].
///
/// # Errors
/// Fails if the shim no longer runs and left no exit status.
pub async fn wait_in(dir: &Path) -> Result<ExitRecord, ShimError> {
    let mut pause = FIRST_PAUSE;
    let mut absent = 0;
    loop {
        let answer = match Connection::open(dir).await {
            Ok(mut connection) => connection.request(&Request::Wait).await,
            Err(error) => Err(error),
        };
        let error = match answer {
            Ok(Response::Exited(record)) => return Ok(record),
            Ok(other) => return Err(unexpected(dir, other)),
            Err(error) => error,
        };
        // Check the process first and read `exit.json` second. A shim writes `exit.json` before it
        // exits, so the file of an exited shim cannot be missed in this order.
        let gone = presence(dir);
        if let Ok(Some(record)) = ExitRecord::read(dir) {
            return Ok(record);
        }
        absent += u32::from(gone == Presence::Unknown);
        if gone == Presence::Gone || absent > UNKNOWN_TRIES {
            return Err(error);
        }
        tracing::warn!(dir = %dir.display(), %error, "cannot connect to a shim; retrying");
        tokio::time::sleep(pause).await;
        pause = (pause * 2).min(LONGEST_PAUSE);
    }
}

/// First pause before connecting to an unreachable shim again. The pause doubles up to
/// `LONGEST_PAUSE`.
const FIRST_PAUSE: Duration = Duration::from_millis(10);
const LONGEST_PAUSE: Duration = Duration::from_secs(1);
/// Number of attempts to reach a shim that has not written its process id to `state.json`.
const UNKNOWN_TRIES: u32 = 6;

/// State of a shim's process, determined without connecting to the shim.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// The shim's process runs, or its state could not be read.
    There,
    /// The shim's process has exited.
    Gone,
    /// The shim has not written its process id to `state.json`.
    Unknown,
}

/// Reads from `state.json` in `dir` whether the shim's process still runs.
pub fn presence(dir: &Path) -> Presence {
    match ShimState::read(dir) {
        Ok(Some(state)) => match state.is_gone() {
            Ok(true) => Presence::Gone,
            // If the process state cannot be read, assume that the shim runs, so that nobody cleans
            // up a running container.
            Ok(false) | Err(_) => Presence::There,
        },
        Ok(None) if !dir.exists() => Presence::Gone,
        Ok(None) => Presence::Unknown,
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
            ) =>
        {
            Presence::Unknown
        }
        Err(_) => Presence::There,
    }
}

/// Standard streams that a client attaches to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct AttachOptions {
    /// Whether the client will send stdin.
    pub stdin: bool,
    /// Whether the client receives stdout.
    pub stdout: bool,
    /// Whether the client receives stderr.
    pub stderr: bool,
}

impl Default for AttachOptions {
    fn default() -> Self {
        Self {
            stdin: false,
            stdout: true,
            stderr: true,
        }
    }
}

/// Attached standard streams of a container. Dropping the value detaches.
#[derive(Debug)]
pub struct Attachment {
    pub output: AttachOutput,
    pub input: AttachInput,
}

/// Event on an attached output stream: a piece of output, or the exit of the process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum AttachEvent {
    /// Bytes written to stdout or to the terminal.
    Stdout(Bytes),
    /// Bytes written to stderr.
    Stderr(Bytes),
    /// The process has exited. No event follows.
    Exited(ExitRecord),
}

/// Receives the output of an attached container.
#[derive(Debug)]
pub struct AttachOutput {
    reader: OwnedReadHalf,
    buffer: BytesMut,
}

impl AttachOutput {
    /// Returns the next event. `None` means that the shim closed the connection before the process
    /// exited, because this client read too slowly.
    pub async fn next(&mut self) -> io::Result<Option<AttachEvent>> {
        loop {
            match next_frame(&mut self.reader, &mut self.buffer).await? {
                None => return Ok(None),
                Some((FrameKind::Stdout, bytes)) => return Ok(Some(AttachEvent::Stdout(bytes))),
                Some((FrameKind::Stderr, bytes)) => return Ok(Some(AttachEvent::Stderr(bytes))),
                Some((FrameKind::Message, bytes)) => {
                    if let Ok(Response::Exited(record)) = serde_json::from_slice(&bytes) {
                        return Ok(Some(AttachEvent::Exited(record)));
                    }
                }
                Some((FrameKind::Stdin | FrameKind::StdinClosed, _)) => {}
            }
        }
    }
}

/// Sends stdin to an attached container.
#[derive(Debug)]
pub struct AttachInput {
    writer: OwnedWriteHalf,
}

impl AttachInput {
    /// Sends bytes to the stdin of the process. Waits while the process does not read.
    pub async fn write(&mut self, bytes: &[u8]) -> io::Result<()> {
        for chunk in bytes.chunks(64 * 1024) {
            self.writer
                .write_all(&protocol::frame(FrameKind::Stdin, chunk))
                .await?;
        }
        Ok(())
    }

    /// Closes the container's stdin. Its output continues to arrive.
    pub async fn close(&mut self) -> io::Result<()> {
        self.writer
            .write_all(&protocol::frame(FrameKind::StdinClosed, &[]))
            .await
    }
}

#[derive(Debug)]
struct Connection {
    dir: PathBuf,
    stream: UnixStream,
    buffer: BytesMut,
}

impl Connection {
    fn new(stream: UnixStream, dir: &Path) -> Self {
        Self {
            dir: dir.to_owned(),
            stream,
            buffer: BytesMut::new(),
        }
    }

    /// Connects to `shim.sock` through a file descriptor of the directory, because the directory's
    /// path may be longer than a Unix socket address can hold.
    async fn open(dir: &Path) -> Result<Self, ShimError> {
        use std::os::fd::AsRawFd;
        let failed = |source| ShimError::Connect {
            dir: dir.to_owned(),
            source,
        };
        let handle = std::fs::File::open(dir).map_err(failed)?;
        let path = format!("/proc/self/fd/{}/{SOCKET_FILE}", handle.as_raw_fd());
        let stream = UnixStream::connect(path).await.map_err(failed)?;
        Ok(Self::new(stream, dir))
    }

    async fn request(&mut self, request: &Request) -> Result<Response, ShimError> {
        self.send(request).await?;
        self.response().await
    }

    async fn send(&mut self, request: &Request) -> Result<(), ShimError> {
        let sent = self.stream.write_all(&protocol::message(request)).await;
        sent.map_err(|error| self.gone(&error.to_string()))
    }

    /// Waits for the response to the last request. When `given_up` is cancelled, shuts the sending
    /// side of the socket down, which tells the shim to cancel the request. No further request can
    /// then be sent on this connection.
    async fn response_unless(
        &mut self,
        given_up: &CancellationToken,
    ) -> Result<Response, ShimError> {
        tokio::select! {
            // Cancelling `response` loses no data, because bytes that were already received stay in
            // the buffer.
            response = self.response() => return response,
            () = given_up.cancelled() => {}
        }
        // If the shim has exited, `shutdown` fails, and `response` below returns the error.
        let _gone = self.stream.shutdown().await;
        self.response().await
    }

    async fn response(&mut self) -> Result<Response, ShimError> {
        match next_frame(&mut self.stream, &mut self.buffer).await {
            Ok(Some((FrameKind::Message, bytes))) => {
                serde_json::from_slice(&bytes).map_err(|error| self.gone(&error.to_string()))
            }
            Ok(Some(_)) => Err(self.gone("the shim sent stream data instead of a response")),
            Ok(None) => Err(self.gone("the shim closed the connection")),
            Err(error) => Err(self.gone(&error.to_string())),
        }
    }

    async fn status(&mut self) -> Result<ShimStatus, ShimError> {
        match self.request(&Request::Status).await? {
            Response::Status(status) => Ok(status),
            other => Err(unexpected(&self.dir, other)),
        }
    }

    fn into_attachment(self) -> Attachment {
        let (reader, writer) = self.stream.into_split();
        Attachment {
            output: AttachOutput {
                reader,
                buffer: self.buffer,
            },
            input: AttachInput { writer },
        }
    }

    fn gone(&self, detail: &str) -> ShimError {
        let log = std::fs::read_to_string(self.dir.join(SHIM_LOG_FILE)).unwrap_or_default();
        let tail: Vec<&str> = log.lines().rev().take(3).collect();
        let tail: Vec<&str> = tail.into_iter().rev().collect();
        let detail = if tail.is_empty() {
            detail.to_owned()
        } else {
            format!("{detail}: {}", tail.join("; "))
        };
        ShimError::Gone {
            dir: self.dir.clone(),
            detail,
        }
    }
}

async fn next_frame<R: tokio::io::AsyncRead + Unpin>(
    reader: &mut R,
    buffer: &mut BytesMut,
) -> io::Result<Option<(FrameKind, Bytes)>> {
    loop {
        let found = protocol::split(buffer)
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        if let Some((kind, range)) = found {
            let mut whole = buffer.split_to(range.end).freeze();
            whole.advance(range.start);
            return Ok(Some((kind, whole)));
        }
        // Most connections carry only short messages.
        buffer.reserve(if buffer.is_empty() {
            16 << 10
        } else {
            96 << 10
        });
        if reader.read_buf(buffer).await? == 0 {
            return if buffer.is_empty() {
                Ok(None)
            } else {
                Err(io::ErrorKind::UnexpectedEof.into())
            };
        }
    }
}

fn unexpected(dir: &Path, response: Response) -> ShimError {
    match response {
        Response::Failed(failure) => ShimError::Runtime(failure),
        Response::Exited(_) => ShimError::Runtime(RuntimeFailure::new(
            FailureKind::WrongState,
            "the process has already exited",
        )),
        other => ShimError::Gone {
            dir: dir.to_owned(),
            detail: format!("unexpected response {other:?}"),
        },
    }
}

fn make_dir(dir: &Path) -> Result<(), ShimError> {
    let failed = |source| ShimError::Prepare {
        path: dir.to_owned(),
        source,
    };
    if let Some(parent) = dir.parent() {
        create_private_dir(parent).map_err(failed)?;
    }
    std::fs::DirBuilder::new()
        .mode(0o700)
        .create(dir)
        .map_err(failed)
}

pub(crate) fn write_json<T: Serialize>(path: &Path, value: &T) -> Result<(), ShimError> {
    let bytes = serde_json::to_vec(value).map_err(|error| ShimError::Prepare {
        path: path.to_owned(),
        source: io::Error::from(error),
    })?;
    write_file(path, &bytes)
}

pub(crate) fn write_file(path: &Path, bytes: &[u8]) -> Result<(), ShimError> {
    let write = || {
        let mut file = std::fs::OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o600)
            .open(path)?;
        io::Write::write_all(&mut file, bytes)
    };
    write().map_err(|source| ShimError::Prepare {
        path: path.to_owned(),
        source,
    })
}
