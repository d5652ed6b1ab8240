//! Connections between nodes: TCP, or the network of a simulation.
//!
//! [`NodeIdentity`](crate::identity::NodeIdentity) carries the transport to all parts of a node that connect or
//! listen. TLS runs on top of it in both cases.

use std::fmt::Debug;
use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::mpsc;

/// One end of a simulated connection.
pub trait SimulatedStream: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Debug + Send + Sync + Unpin> SimulatedStream for T {}

/// A new connection, and the address of the other side.
pub type Accepted<S> = (S, SocketAddr);
/// New connections to a simulated listener.
pub type Arrivals = mpsc::Receiver<Accepted<Box<dyn SimulatedStream>>>;
pub type Connecting = Pin<Box<dyn Future<Output = io::Result<Box<dyn SimulatedStream>>> + Send>>;

/// The network of a simulation, as one host sees it.
pub trait SimulatedNetwork: Debug + Send + Sync {
    fn connect(&self, addr: &str) -> Connecting;

    /// Returns the bound address and the queue of new connections.
    fn listen(&self, addr: SocketAddr) -> io::Result<(SocketAddr, Arrivals)>;
}

/// The way in which a node connects to others.
#[derive(Debug, Clone, Default)]
pub enum Transport {
    #[default]
    Tcp,
    Simulated(Arc<dyn SimulatedNetwork>),
}

impl Transport {
    /// Connects to an address of the form `host:port`.
    pub async fn connect(&self, addr: &str) -> io::Result<Connection> {
        match self {
            Self::Tcp => {
                let stream = TcpStream::connect(addr).await?;
                if let Err(error) = tune(&stream).and_then(|()| limit_unsent(&stream)) {
                    tracing::debug!(addr, %error, "cannot set socket options");
                }
                Ok(Connection::Tcp(stream))
            }
            Self::Simulated(network) => network.connect(addr).await.map(Connection::Simulated),
        }
    }

    /// Binds an address. Port 0 selects a free port.
    pub(crate) fn listen(&self, addr: SocketAddr) -> io::Result<Acceptor> {
        match self {
            Self::Tcp => {
                let socket = if addr.is_ipv4() {
                    TcpSocket::new_v4()?
                } else {
                    let socket = TcpSocket::new_v6()?;
                    socket2::SockRef::from(&socket).set_only_v6(false)?;
                    socket
                };
                socket.set_reuseaddr(true)?;
                socket.bind(addr)?;
                Ok(Acceptor::Tcp(socket.listen(4096)?))
            }
            Self::Simulated(network) => {
                let (addr, queue) = network.listen(addr)?;
                Ok(Acceptor::Simulated { addr, queue })
            }
        }
    }
}

/// A listening socket.
#[derive(Debug)]
pub(crate) enum Acceptor {
    Tcp(TcpListener),
    Simulated { addr: SocketAddr, queue: Arrivals },
}

impl Acceptor {
    pub(crate) fn local_addr(&self) -> io::Result<SocketAddr> {
        match self {
            Self::Tcp(listener) => listener.local_addr(),
            Self::Simulated { addr, .. } => Ok(*addr),
        }
    }

    /// Waits for the next connection. The caller may drop the future.
    pub(crate) async fn accept(&mut self) -> io::Result<Accepted<Connection>> {
        match self {
            Self::Tcp(listener) => {
                let (stream, addr) = listener.accept().await?;
                // An IPv6 socket shows a client with IPv4 as `::ffff:192.0.2.1`.
                let addr = SocketAddr::new(addr.ip().to_canonical(), addr.port());
                if let Err(error) = tune(&stream) {
                    tracing::debug!(%addr, %error, "cannot set socket options");
                }
                Ok((Connection::Tcp(stream), addr))
            }
            Self::Simulated { queue, .. } => match queue.recv().await {
                Some((stream, addr)) => Ok((Connection::Simulated(stream), addr)),
                // The simulated host has crashed, and so nobody connects any more.
                None => std::future::pending().await,
            },
        }
    }
}

/// Disables the delay for small messages, and enables the kernel's detection of dead connections.
fn tune(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    let socket = socket2::SockRef::from(stream);
    let keepalive = socket2::TcpKeepalive::new()
        .with_time(Duration::from_secs(15))
        .with_interval(Duration::from_secs(5))
        .with_retries(3);
    socket.set_tcp_keepalive(&keepalive)?;
    limit_unconfirmed(stream, Some(Duration::from_secs(15)))
}

/// Keeps the kernel's queue short. On a slow network, keep-alive messages would otherwise wait behind a large
/// request for so long that the connection counts as dead.
#[cfg(target_os = "linux")]
fn limit_unsent(stream: &TcpStream) -> io::Result<()> {
    socket2::SockRef::from(stream).set_tcp_notsent_lowat(16 << 10)
}

/// Closes the connection if sent bytes stay unconfirmed for so long.
#[cfg(target_os = "linux")]
fn limit_unconfirmed(stream: &TcpStream, limit: Option<Duration>) -> io::Result<()> {
    socket2::SockRef::from(stream).set_tcp_user_timeout(limit)
}

// Other systems run only the client, which opens no connection between nodes.
#[cfg(not(target_os = "linux"))]
fn limit_unsent(_: &TcpStream) -> io::Result<()> {
    Ok(())
}

#[cfg(not(target_os = "linux"))]
fn limit_unconfirmed(_: &TcpStream, _: Option<Duration>) -> io::Result<()> {
    Ok(())
}

/// An open connection.
#[derive(Debug)]
pub enum Connection {
    Tcp(TcpStream),
    Simulated(Box<dyn SimulatedStream>),
}

impl Connection {
    /// Lets the other side read nothing for a long time. The caller then needs its own time limits.
    pub fn allow_stalls(&self) {
        if let Self::Tcp(stream) = self
            && let Err(error) = limit_unconfirmed(stream, None)
        {
            tracing::debug!(%error, "cannot set socket options");
        }
    }
}

impl AsyncRead for Connection {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_read(cx, buf),
            Self::Simulated(stream) => Pin::new(stream).poll_read(cx, buf),
        }
    }
}

impl AsyncWrite for Connection {
    fn poll_write(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write(cx, buf),
            Self::Simulated(stream) => Pin::new(stream).poll_write(cx, buf),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_flush(cx),
            Self::Simulated(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_shutdown(cx),
            Self::Simulated(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Tcp(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
            Self::Simulated(stream) => Pin::new(stream).poll_write_vectored(cx, bufs),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Tcp(stream) => stream.is_write_vectored(),
            Self::Simulated(stream) => stream.is_write_vectored(),
        }
    }
}
