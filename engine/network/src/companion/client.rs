//! The daemon's connection to the companion.

use std::collections::{BTreeMap, BTreeSet};
use std::fs::File;
use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Stdio};
use std::sync::Arc;
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::net::sockopt;
use rustix::process::Signal;
use shoal_engine_sys::namespace;
use shoal_engine_sys::netns::Namespace;
use shoal_engine_sys::process::SealedProgram;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use super::ports::PortKey;
use super::protocol::{
    ContainerTable, Hello, Request, Response, SOCKET_FILE, Served, SocketName, Update, program_id,
    receive, send,
};
use crate::dns::zone::Zone;
use crate::state::Zones;

/// Time limit for a response. The companion only changes its tables for a request, so a companion that
/// takes longer is replaced.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(10);
/// Time limit for the end of a companion that was killed or that has nothing to serve.
const EXIT_TIMEOUT: Timespec = Timespec {
    tv_sec: 5,
    tv_nsec: 0,
};
/// File in the companion's directory that contains its error messages.
const LOG_FILE: &str = "companion.log";

/// The companion as the daemon knows it.
#[derive(Debug)]
pub(crate) struct Companion {
    /// Directory of the companion's socket.
    dir: PathBuf,
    program: SealedProgram,
    program_id: String,
    runtime: Handle,
    connection: Option<Connection>,
    /// Tables and sockets that the companion has confirmed.
    pub(super) known: Known,
    /// Sockets of a companion with another program, for the next one.
    pub(super) inherited: BTreeMap<SocketName, OwnedFd>,
    /// The TUN device and the UDP socket of that companion's WireGuard device.
    pub(crate) inherited_tunnel: Option<[OwnedFd; 2]>,
    /// Ports that are published, but that another program holds.
    pub(super) refused: BTreeSet<PortKey>,
    /// Notified when the companion has ended although the daemon is connected to it.
    pub(crate) lost: Arc<Notify>,
    /// Whether the daemon is stopping. A late request must not start another companion.
    has_left: bool,
}

/// Tables and sockets of the companion.
#[derive(Debug, Default)]
pub(super) struct Known {
    pub(super) host_servers: Option<Arc<Vec<SocketAddr>>>,
    /// Zones as last sent. `None` is a zone that an earlier daemon sent.
    pub(super) zones: BTreeMap<String, Option<Arc<Zone>>>,
    /// The zones as last sent, to notice at once that nothing has changed.
    pub(super) sent_zones: Option<Zones>,
    pub(super) containers: BTreeMap<String, KnownContainer>,
    /// The ports of the routing mesh from which its table was computed.
    pub(super) mesh: crate::rules::mesh::MeshTable,
    pub(super) has_tunnel: bool,
}

#[derive(Debug, Default)]
pub(super) struct KnownContainer {
    pub(super) served: Served,
    /// The table as last sent; `None` if an earlier daemon sent it.
    pub(super) table: Option<ContainerTable>,
}

#[derive(Debug)]
struct Connection {
    stream: UnixStream,
    /// Pidfd of the companion.
    process: OwnedFd,
    /// `None` if an earlier daemon started the companion.
    child: Option<Child>,
    /// Task that waits for the end of the companion.
    watch: AbortHandle,
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.watch.abort();
    }
}

impl Companion {
    /// `dir` is the directory of the companion's files, and `program` the program to run. The program is
    /// opened now, because an upgrade may delete its file.
    pub(crate) fn new(dir: PathBuf, program: &Path, runtime: Handle) -> io::Result<Self> {
        Ok(Self {
            dir,
            program: SealedProgram::open(program)?,
            program_id: program_id(program)?,
            runtime,
            connection: None,
            known: Known::default(),
            inherited: BTreeMap::new(),
            inherited_tunnel: None,
            refused: BTreeSet::new(),
            lost: Arc::default(),
            has_left: false,
        })
    }

    pub(super) fn is_connected(&self) -> bool {
        self.connection.is_some()
    }

    /// Connects to the companion of an earlier daemon, if there is one. If it runs another program, this
    /// takes its sockets, and the next request starts a new companion with them.
    pub(super) fn adopt(&mut self) -> io::Result<()> {
        let handle = File::open(&self.dir)?;
        let path = format!("/proc/self/fd/{}/{SOCKET_FILE}", handle.as_raw_fd());
        let stream = match UnixStream::connect(path) {
            Ok(stream) => stream,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return self.kill_strays(),
            // The companion has ended.
            Err(_) => return Ok(()),
        };

        let pid = sockopt::socket_peercred(&stream)?.pid.as_raw_nonzero();
        let Ok(process) = namespace::open_process(pid.get().unsigned_abs()) else {
            return Ok(());
        };

        self.connection = Some(Connection::new(
            stream,
            process,
            None,
            &self.lost,
            &self.runtime,
        )?);
        match self.request(&Request::Hello, &[]) {
            Ok((Response::Hello(hello), _)) if hello.program == self.program_id => {
                self.known = Known::of(hello);
                Ok(())
            }
            Ok((response, _)) => {
                if matches!(response, Response::Hello(hello) if hello.has_tunnel) {
                    self.take_tunnel();
                }
                self.take_sockets();
                Ok(())
            }
            Err(error) => {
                self.discard();
                match error.kind() {
                    // The companion has ended by itself, because no container needs it.
                    io::ErrorKind::UnexpectedEof
                    | io::ErrorKind::ConnectionReset
                    | io::ErrorKind::BrokenPipe => Ok(()),
                    _ => Err(error),
                }
            }
        }
    }

    /// Kills companions whose socket was deleted, and waits until their ports are free.
    fn kill_strays(&self) -> io::Result<()> {
        for process in super::stray::find(&self.dir)? {
            if rustix::process::pidfd_send_signal(&process, Signal::KILL).is_ok() {
                exits(&process);
            }
        }
        Ok(())
    }

    /// Takes the sockets of a companion with another program. Without them, the daemon opens the sockets
    /// again.
    fn take_sockets(&mut self) {
        match self.request(&Request::HandOver, &[]) {
            Ok((Response::HandedOver(names), sockets)) if names.len() == sockets.len() => {
                self.inherited = names.into_iter().zip(sockets).collect();
                // That companion ends with its last open connection.
                self.connection = None;
            }
            other => {
                tracing::warn!(
                    answer = ?other.map(|(response, _)| response),
                    "could not take over the sockets of the network companion, will open them again"
                );
                self.discard();
            }
        }
    }

    /// Starts the companion in the network namespace `host`, unless it is connected.
    pub(crate) fn ensure(&mut self, host: &Namespace) -> io::Result<()> {
        if self.connection.is_some() {
            return Ok(());
        }
        if self.has_left {
            return Err(io::Error::other("the daemon is stopping"));
        }

        let (ours, theirs) = UnixStream::pair()?;
        let log = File::options()
            .create(true)
            .append(true)
            .mode(0o600)
            .open(self.dir.join(LOG_FILE))?;
        let mut command = self.program.command();
        command.arg("companion").arg("--dir").arg(&self.dir);
        command
            .stdin(OwnedFd::from(theirs))
            .stdout(Stdio::null())
            .stderr(log);
        // The child inherits the namespace of the thread that creates it.
        let child = host.enter(|| command.spawn())??;
        let process = namespace::open_process(child.id())?;
        let connection = Connection::new(ours, process, Some(child), &self.lost, &self.runtime)?;
        self.connection = Some(connection);
        self.known = Known::default();
        Ok(())
    }

    /// Sends new tables with the sockets for them.
    pub(super) fn update(
        &mut self,
        mut update: Update,
        sockets: &[BorrowedFd<'_>],
    ) -> io::Result<Result<(), String>> {
        update.store_links();
        let host_servers = update.host_servers.clone();
        match self.request(&Request::Update(update), sockets)?.0 {
            Response::Done => {
                if let Some(servers) = host_servers {
                    self.known.host_servers = Some(Arc::new(servers));
                }
                Ok(Ok(()))
            }
            Response::Failed(why) => Ok(Err(why)),
            other => Err(io::Error::other(format!("unexpected response {other:?}"))),
        }
    }

    pub(super) fn request(
        &mut self,
        request: &Request,
        sockets: &[BorrowedFd<'_>],
    ) -> io::Result<(Response, Vec<OwnedFd>)> {
        let connection = self
            .connection
            .as_ref()
            .ok_or(io::ErrorKind::NotConnected)?;
        send(&connection.stream, request, sockets)?;
        receive(&connection.stream)?.ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Kills a companion that has ended or does not answer. A new one then gets the tables of all
    /// containers.
    pub(super) fn replace(&mut self) {
        self.discard();
        self.lost.notify_one();
    }

    /// Kills the companion, and waits until its sockets are closed. Does nothing if it is not connected.
    fn discard(&mut self) {
        self.known = Known::default();
        let Some(mut connection) = self.connection.take() else {
            return;
        };

        // An error means that the process has already ended.
        let _ = rustix::process::pidfd_send_signal(&connection.process, Signal::KILL);
        connection.wait_for_exit();
    }

    /// Forgets the companion if it has ended.
    pub(crate) fn notice_end(&mut self) {
        let connection = self.connection.as_ref();
        if connection.is_some_and(|connection| !namespace::is_alive(&connection.process)) {
            self.discard();
        }
    }

    /// Closes the connection. The companion keeps running if it serves containers or encrypts.
    /// Otherwise it ends, and this waits for its end.
    pub(crate) fn leave(&mut self) {
        self.has_left = true;
        let Some(mut connection) = self.connection.take() else {
            return;
        };

        let _ = connection.stream.shutdown(std::net::Shutdown::Both);
        if self.known.containers.is_empty() && !self.known.has_tunnel {
            connection.wait_for_exit();
        }
    }
}

impl Known {
    fn of(hello: Hello) -> Self {
        let container = |(id, served)| {
            let table = None;
            (id, KnownContainer { served, table })
        };

        Self {
            host_servers: None,
            sent_zones: None,
            zones: hello.zones.into_iter().map(|id| (id, None)).collect(),
            containers: hello.containers.into_iter().map(container).collect(),
            mesh: Default::default(),
            has_tunnel: hello.has_tunnel,
        }
    }
}

impl Connection {
    #[expect(
        deprecated,
        reason = "the descriptor is owned by what is registered and never replaced, so it stays valid"
    )]
    fn new(
        stream: UnixStream,
        process: OwnedFd,
        child: Option<Child>,
        lost: &Arc<Notify>,
        runtime: &Handle,
    ) -> io::Result<Self> {
        stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
        stream.set_write_timeout(Some(RESPONSE_TIMEOUT))?;
        let _inside = runtime.enter();
        // A pidfd becomes readable when its process ends.
        let end = AsyncFd::with_interest(process.try_clone()?, Interest::READABLE)?;
        let lost = Arc::clone(lost);
        let watch = runtime.spawn(async move {
            if end.readable().await.is_ok() {
                lost.notify_one();
            }
        });

        Ok(Self {
            stream,
            process,
            child,
            watch: watch.abort_handle(),
        })
    }

    fn wait_for_exit(&mut self) {
        if exits(&self.process)
            && let Some(child) = &mut self.child
        {
            let _ = child.wait();
        }
    }
}

/// Waits for the end of a process. Returns whether it has ended in time.
fn exits(process: &OwnedFd) -> bool {
    let mut ended = [PollFd::new(process, PollFlags::IN)];
    rustix::io::retry_on_intr(|| poll(&mut ended, Some(&EXIT_TIMEOUT))) == Ok(1)
}
