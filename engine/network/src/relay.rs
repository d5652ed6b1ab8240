//! Relays connections and datagrams that reach the socket of a published port to the container.
//!
//! ## Design notes
//! - The kernel translates the usual traffic of ports on IPv4 addresses. It cannot translate between
//!   IPv6 and IPv4, and containers have no IPv6 address, so all traffic of IPv6 addresses is relayed.
//! - The [`Relay`] owns the socket. Its task holds only a weak reference to the socket. Dropping the
//!   relay therefore frees the port at once.

use std::future::poll_fn;
use std::io;
use std::net::{SocketAddr, SocketAddrV4};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, Weak};
use std::task::Poll;
use std::time::Duration;

use rustix::net::sockopt;
use rustix::process::{Resource, getrlimit};
use shoal_engine_sys::datagram;
use shoal_proto::spec::Protocol;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::sync::{Notify, Semaphore};
use tokio::task::{JoinHandle, JoinSet};

use crate::state::lock;

mod udp;

/// Maximum number of UDP clients of a port. A further client replaces the one that was idle for longest.
const MAX_CLIENTS: usize = 1024;
/// Time limit for a connection to the container.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay after an error of the listening socket.
const ERROR_DELAY: Duration = Duration::from_millis(100);
/// Time for which a client may continue to send after the container closed its half of the
/// connection.
const HALF_CLOSED_TIMEOUT: Duration = Duration::from_secs(60);
/// TCP keep-alive: idle time before the first probe, and interval between probes.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
const KEEPALIVE_PROBES: u32 = 9;

/// The containers behind a port, which get new clients in turn. Clones share the list.
#[derive(Debug, Clone)]
struct Targets(Arc<Mutex<Turns>>);

#[derive(Debug, Default)]
struct Turns {
    sorted: Vec<SocketAddrV4>,
    next: usize,
}

impl Targets {
    fn new(targets: &[SocketAddrV4]) -> Self {
        let new = Self(Arc::default());
        new.set(targets);
        new
    }

    fn set(&self, targets: &[SocketAddrV4]) {
        let mut turns = lock(&self.0);
        turns.sorted = targets.to_vec();
        turns.sorted.sort_unstable();
    }

    fn next(&self) -> io::Result<SocketAddrV4> {
        let mut turns = lock(&self.0);
        let place = turns.next.checked_rem(turns.sorted.len());
        let place = place.ok_or(io::ErrorKind::NotConnected)?;
        turns.next = place + 1;
        Ok(turns.sorted[place])
    }

    fn contains(&self, target: SocketAddrV4) -> bool {
        lock(&self.0).sorted.binary_search(&target).is_ok()
    }
}

/// Relay for one published port. Dropping it closes the port and its connections.
#[derive(Debug)]
pub(super) struct Relay {
    targets: Targets,
    socket: Socket,
    /// Tells the task to accept no more connections, and to end after the last one.
    leave: Arc<Notify>,
    /// `None` once the relay gave its task away.
    task: Option<JoinHandle<()>>,
}

#[derive(Debug)]
enum Socket {
    Tcp(Arc<TcpListener>),
    Udp(Arc<UdpSocket>),
}

impl Drop for Relay {
    fn drop(&mut self) {
        if let Some(task) = &self.task {
            task.abort();
        }
    }
}

impl Relay {
    /// Relays the connections or datagrams that arrive at a bound socket. Must be called within a
    /// tokio runtime.
    pub(super) fn start(
        socket: OwnedFd,
        protocol: Protocol,
        targets: &[SocketAddrV4],
    ) -> io::Result<Self> {
        let targets = Targets::new(targets);
        let leave = Arc::new(Notify::new());
        let (socket, task) = if protocol == Protocol::Udp {
            let socket = std::net::UdpSocket::from(socket);
            datagram::report_addresses(&socket)?;
            let socket = Arc::new(UdpSocket::from_std(socket)?);
            let task = tokio::spawn(udp::relay_datagrams(
                Arc::downgrade(&socket),
                targets.clone(),
            ));
            (Socket::Udp(socket), task)
        } else {
            let socket = Arc::new(TcpListener::from_std(socket.into())?);
            let served =
                relay_connections(Arc::downgrade(&socket), targets.clone(), Arc::clone(&leave));
            (Socket::Tcp(socket), tokio::spawn(served))
        };

        Ok(Self {
            targets,
            socket,
            leave,
            task: Some(task),
        })
    }

    /// Replaces the containers that get new clients. Open TCP connections continue.
    pub(super) fn set_targets(&self, targets: &[SocketAddrV4]) {
        self.targets.set(targets);
    }

    /// Returns a second handle of the socket.
    pub(super) fn socket(&self) -> io::Result<OwnedFd> {
        match &self.socket {
            Socket::Tcp(socket) => socket.as_fd().try_clone_to_owned(),
            Socket::Udp(socket) => socket.as_fd().try_clone_to_owned(),
        }
    }

    /// Closes this handle of the port, and lets open connections continue. The returned task ends
    /// with the last connection.
    pub(super) fn retire(mut self) -> Option<JoinHandle<()>> {
        self.leave.notify_one();
        match self.socket {
            Socket::Tcp(_) => self.task.take(),
            Socket::Udp(_) => None,
        }
    }
}

/// Returns the maximum number of TCP connections of a port; further ones wait. One port may take a quarter
/// of the open files, two for each connection.
fn most_connections() -> usize {
    let files = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
    usize::try_from(files.min(1 << 20) / 8).map_or(MAX_CLIENTS, |most| most.max(MAX_CLIENTS))
}

/// Accepts connections and relays them. When the relay is dropped, its task is cancelled, and all
/// connections are closed.
async fn relay_connections(listener: Weak<TcpListener>, targets: Targets, leave: Arc<Notify>) {
    let free = Arc::new(Semaphore::new(most_connections()));
    let mut connections = JoinSet::new();
    loop {
        while connections.try_join_next().is_some() {}
        let accepted = async {
            let permit = Arc::clone(&free).acquire_owned().await.ok()?;
            let accepted = poll_fn(|context| match listener.upgrade() {
                None => Poll::Ready(None),
                Some(listener) => listener.poll_accept(context).map(Some),
            });
            Some((permit, accepted.await?))
        };
        let accepted = tokio::select! {
            accepted = accepted => accepted,
            () = leave.notified() => None,
        };

        let (permit, client) = match accepted {
            None => break,
            Some((permit, Ok((client, _)))) => (permit, client),
            Some((_, Err(error))) => {
                tracing::debug!(%error, "cannot accept a connection for a published port");
                tokio::time::sleep(ERROR_DELAY).await;
                continue;
            }
        };

        let target = targets.next();
        connections.spawn(async move {
            let _permit = permit;
            let server = async { TcpStream::connect(SocketAddr::from(target?)).await };
            match tokio::time::timeout(CONNECT_TIMEOUT, server).await {
                Ok(Ok(server)) => relay_connection(client, server).await,
                Ok(Err(_)) | Err(_) => refuse(&client),
            }
        });
    }

    while connections.join_next().await.is_some() {}
}

/// Makes the client see a reset connection, as if no program listened in the container.
fn refuse(client: &TcpStream) {
    // Without this option the client sees a connection that was closed in the usual way.
    let _ = sockopt::set_socket_linger(client, Some(Duration::ZERO));
}

/// Relays both directions of a TCP connection.
///
/// Returns when both sides have closed the connection or a peer has disappeared. After the
/// container has closed its half, the client has at most [`HALF_CLOSED_TIMEOUT`] to close the other
/// half.
async fn relay_connection(client: TcpStream, server: TcpStream) {
    for stream in [&client, &server] {
        enable_keepalive(stream);
        // The second part of a message would otherwise wait 40 ms for an acknowledgement.
        let _ = stream.set_nodelay(true);
    }
    let ((mut from_client, mut to_client), (mut from_server, mut to_server)) =
        (client.into_split(), server.into_split());
    let up = async {
        let _copied = tokio::io::copy(&mut from_client, &mut to_server).await;
        let _closed = to_server.shutdown().await;
    };

    let down = async {
        let _copied = tokio::io::copy(&mut from_server, &mut to_client).await;
        let _closed = to_client.shutdown().await;
    };

    tokio::pin!(up, down);
    tokio::select! {
        () = &mut up => down.await,
        () = &mut down => {
            let _timed_out = tokio::time::timeout(HALF_CLOSED_TIMEOUT, up).await;
        }
    }
}

/// Enables TCP keep-alive, as Docker's proxy does. The relay also works without it, so errors are
/// ignored.
fn enable_keepalive(stream: &TcpStream) {
    let _ = sockopt::set_socket_keepalive(stream, true);
    let _ = sockopt::set_tcp_keepidle(stream, KEEPALIVE_INTERVAL);
    let _ = sockopt::set_tcp_keepintvl(stream, KEEPALIVE_INTERVAL);
    let _ = sockopt::set_tcp_keepcnt(stream, KEEPALIVE_PROBES);
}
