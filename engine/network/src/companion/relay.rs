//! Relays connections and datagrams that reach the socket of a published port to the container.
//!
//! ## Design notes
//! - The kernel translates the usual traffic of ports. It cannot translate between IPv6 and IPv4, so a port is
//!   relayed if its container has no address of the same version. So is the traffic of link-local clients, and that of
//!   loopback addresses, which the host's firewall expects to stay on `lo`.
//! - The [`Relay`] owns the socket. Its task holds only a weak reference to the socket. Dropping the
//!   relay therefore frees the port at once.

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_engine_sys::datagram;
use shoal_proto::spec::Protocol;
use tokio::net::{TcpListener, UdpSocket};
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

mod tcp;
mod udp;

/// Maximum number of UDP clients of a port. A further client replaces the one that was idle for longest.
const MAX_CLIENTS: usize = 1024;
/// Time in which a slow client can still read the last bytes of a container that has exited.
const LINGER: Duration = Duration::from_secs(30);

/// The containers behind a port, which get new clients in turn. Clones share the list.
#[derive(Debug, Clone)]
struct Targets(Arc<Mutex<Turns>>);

#[derive(Debug, Default)]
struct Turns {
    sorted: Vec<SocketAddr>,
    next: usize,
}

impl Targets {
    fn new(targets: &[SocketAddr]) -> Self {
        let new = Self(Arc::default());
        new.set(targets);
        new
    }

    fn set(&self, targets: &[SocketAddr]) {
        let mut turns = self.0.lock();
        turns.sorted = targets.to_vec();
        turns.sorted.sort_unstable();
    }

    fn next(&self) -> io::Result<SocketAddr> {
        let mut turns = self.0.lock();
        let place = turns.next.checked_rem(turns.sorted.len());
        let place = place.ok_or(io::ErrorKind::NotConnected)?;
        turns.next = place + 1;
        Ok(turns.sorted[place])
    }

    fn contains(&self, target: SocketAddr) -> bool {
        self.0.lock().sorted.binary_search(&target).is_ok()
    }
}

/// Relay for one published port. Dropping it closes the port at once, and its connections after [`LINGER`].
#[derive(Debug)]
pub(crate) struct Relay {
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
        self.leave.notify_one();
        let Some(mut task) = self.task.take() else {
            return;
        };
        match (&self.socket, Handle::try_current()) {
            (Socket::Tcp(_), Ok(runtime)) => drop(runtime.spawn(async move {
                let _ended = tokio::time::timeout(LINGER, &mut task).await;
                task.abort();
            })),
            _ => task.abort(),
        }
    }
}

impl Relay {
    /// Relays the connections or datagrams that arrive at a bound socket. Must be called within a
    /// tokio runtime.
    pub(crate) fn start(
        socket: OwnedFd,
        protocol: Protocol,
        targets: &[SocketAddr],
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
            let served = tcp::relay_connections(
                Arc::downgrade(&socket),
                targets.clone(),
                Arc::clone(&leave),
            );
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
    pub(crate) fn set_targets(&self, targets: &[SocketAddr]) {
        self.targets.set(targets);
    }

    /// Returns a second handle of the socket.
    pub(crate) fn socket(&self) -> io::Result<OwnedFd> {
        match &self.socket {
            Socket::Tcp(socket) => socket.as_fd().try_clone_to_owned(),
            Socket::Udp(socket) => socket.as_fd().try_clone_to_owned(),
        }
    }

    /// Closes this handle of the port, and lets open connections continue. The returned task ends
    /// with the last connection.
    pub(crate) fn retire(mut self) -> Option<JoinHandle<()>> {
        match self.socket {
            Socket::Tcp(_) => self.task.take(),
            Socket::Udp(_) => None,
        }
    }
}

/// Lets time pass for the tasks of a test. The clock runs as usual afterwards, or each wait for a
/// socket would advance it.
#[cfg(test)]
async fn skip(time: Duration) {
    tokio::time::pause();
    tokio::time::sleep(time).await;
    tokio::time::resume();
}
