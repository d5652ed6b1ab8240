//! The listener of the cluster port. Each connection gets a TLS handshake with the current
//! credentials of the node.

use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::Stream;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;
use tokio_util::sync::CancellationToken;

use super::revocation::Revocation;
use crate::identity::{CertificateSubject, NodeIdentity};
use crate::transport::{Acceptor, Connection};

#[derive(Debug, Clone)]
pub struct ListenerOptions {
    /// Time limit of a TLS handshake.
    pub handshake_timeout: Duration,
    /// Largest number of open connections, including those in the handshake. Further connections
    /// are closed at once.
    pub max_connections: usize,
}

impl Default for ListenerOptions {
    fn default() -> Self {
        Self {
            handshake_timeout: Duration::from_secs(5),
            max_connections: 16_384,
        }
    }
}

/// The other side of a connection. Every request contains this value in its extensions.
#[derive(Debug, Clone)]
pub struct PeerInfo {
    pub addr: SocketAddr,
    /// Contents of the verified client certificate; `None` if the client sent none.
    pub subject: Option<Arc<CertificateSubject>>,
}

/// A connection after its TLS handshake.
#[derive(Debug)]
pub struct PeerStream {
    stream: TlsStream<Connection>,
    info: PeerInfo,
    revocation: Revocation,
    _permit: OwnedSemaphorePermit,
}

impl PeerStream {
    /// Returns the other side of the connection.
    pub fn info(&self) -> &PeerInfo {
        &self.info
    }

    pub fn connection(&self) -> &Connection {
        self.stream.get_ref().0
    }
}

impl tonic::transport::server::Connected for PeerStream {
    type ConnectInfo = PeerInfo;

    fn connect_info(&self) -> PeerInfo {
        self.info.clone()
    }
}

impl AsyncRead for PeerStream {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = &mut *self;
        if let Some(chain) = this.stream.get_ref().1.peer_certificates() {
            this.revocation.check(chain)?;
        }
        Pin::new(&mut this.stream).poll_read(cx, buf)
    }
}

impl AsyncWrite for PeerStream {
    fn poll_write(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write_vectored(cx, bufs)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }
}

/// Stream of the connections that completed their TLS handshake. It ends when the listener stops.
#[derive(Debug)]
pub struct Incoming(mpsc::Receiver<io::Result<PeerStream>>);

impl Stream for Incoming {
    type Item = io::Result<PeerStream>;

    fn poll_next(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.0.poll_recv(cx)
    }
}

/// The bound cluster port.
#[derive(Debug)]
pub struct Listener {
    acceptor: Acceptor,
    identity: Arc<NodeIdentity>,
    options: ListenerOptions,
}

impl Listener {
    /// Binds the address. Port 0 selects a free port.
    pub fn bind(
        addr: SocketAddr,
        identity: Arc<NodeIdentity>,
        options: ListenerOptions,
    ) -> io::Result<Self> {
        Ok(Self {
            acceptor: identity.transport().listen(addr)?,
            identity,
            options,
        })
    }

    pub fn local_addr(&self) -> io::Result<SocketAddr> {
        self.acceptor.local_addr()
    }

    /// Accepts connections until `stop` is cancelled. Handshakes run concurrently in separate
    /// tasks.
    pub fn incoming(self, stop: CancellationToken) -> Incoming {
        let (sender, receiver) = mpsc::channel(256);
        tokio::spawn(self.accept_loop(sender, stop));
        Incoming(receiver)
    }

    async fn accept_loop(
        mut self,
        sender: mpsc::Sender<io::Result<PeerStream>>,
        stop: CancellationToken,
    ) {
        let slots = Arc::new(Semaphore::new(self.options.max_connections));
        loop {
            let accepted = tokio::select! {
                () = stop.cancelled() => return,
                () = sender.closed() => return,
                accepted = self.acceptor.accept() => accepted,
            };
            let (stream, addr) = match accepted {
                Ok(accepted) => accepted,
                Err(error) => {
                    // Possible reasons are a lack of file descriptors or a client that closed its
                    // connection early. The loop must continue, but not at full speed.
                    tracing::warn!(%error, "cannot accept a connection on the cluster port");
                    tokio::time::sleep(Duration::from_millis(20)).await;
                    continue;
                }
            };
            let Ok(permit) = Arc::clone(&slots).try_acquire_owned() else {
                let limit = self.options.max_connections;
                tracing::warn!(%addr, limit, "too many connections: closed a new one");
                continue;
            };
            let sender = sender.clone();
            let revocation = Revocation::watch(&self.identity);
            let acceptor = TlsAcceptor::from(self.identity.current().server_config());
            let timeout = self.options.handshake_timeout;
            tokio::spawn(async move {
                match tokio::time::timeout(timeout, acceptor.accept(stream)).await {
                    Ok(Ok(stream)) => {
                        if let Some(peer) = admitted(stream, addr, revocation, permit) {
                            let _ = sender.send(Ok(peer)).await;
                        }
                    }
                    Ok(Err(error)) => tracing::info!(%addr, %error, "TLS handshake failed"),
                    Err(_) => tracing::info!(%addr, "TLS handshake took too long"),
                }
            });
        }
    }
}

fn admitted(
    stream: TlsStream<Connection>,
    addr: SocketAddr,
    revocation: Revocation,
    permit: OwnedSemaphorePermit,
) -> Option<PeerStream> {
    let subject = match stream
        .get_ref()
        .1
        .peer_certificates()
        .and_then(|chain| chain.first())
    {
        None => None,
        Some(certificate) => match CertificateSubject::parse(certificate) {
            Ok(subject) => Some(Arc::new(subject)),
            Err(error) => {
                tracing::warn!(%addr, %error, "refused a connection because of its certificate");
                return None;
            }
        },
    };
    Some(PeerStream {
        stream,
        info: PeerInfo { addr, subject },
        revocation,
        _permit: permit,
    })
}
