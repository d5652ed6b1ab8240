//! The network as the programs of one host use it.

use std::io::{self, ErrorKind};
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::Pin;
use std::task::{Context, Poll};

use shoal_kit::transport::{Arrivals, Connecting, SimulatedNetwork, SimulatedStream};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;

use super::{Content, Network, Socket};

/// Number of connections that may wait for a listener.
const BACKLOG: usize = 128;
/// Local port of all outgoing connections. Their ids tell them apart.
const OUTGOING_PORT: u16 = 40_000;

/// The connection of a host to the network.
#[derive(Debug, Clone)]
pub(crate) struct Interface {
    pub(super) network: Network,
    pub(crate) host: usize,
}

impl Interface {
    pub(crate) fn address(&self) -> Ipv4Addr {
        self.network.0.lock().addresses[self.host]
    }

    /// Returns the host with this address, if packets get there and back.
    pub(crate) fn reach(&self, addr: IpAddr) -> Option<usize> {
        let state = self.network.0.lock();
        let host = state.addresses.iter().position(|held| *held == addr)?;
        let is_cut =
            state.cuts.contains(&(self.host, host)) || state.cuts.contains(&(host, self.host));
        (!is_cut && !state.silent.contains(&host)).then_some(host)
    }

    /// Gives the host an address that no host has had before.
    pub(crate) fn change_address(&self) {
        let addr = &mut self.network.0.lock().addresses[self.host];
        *addr = Ipv4Addr::from_bits(addr.to_bits() + 20);
    }

    /// Breaks all connections of the host. Each other end notices this when it sends something.
    pub(crate) fn reset(&self) {
        let mut state = self.network.0.lock();
        for socket in state
            .sockets
            .values_mut()
            .filter(|one| one.host == self.host)
        {
            socket.fail(ErrorKind::ConnectionReset);
        }
    }

    pub(crate) fn switch_off(&self) {
        self.reset();
        self.network.0.lock().silent.insert(self.host);
    }

    pub(crate) fn switch_on(&self) {
        self.network.0.lock().silent.remove(&self.host);
    }

    pub(crate) fn socket_count(&self) -> usize {
        let state = self.network.0.lock();
        state
            .sockets
            .values()
            .filter(|one| one.host == self.host)
            .count()
    }

    fn dial(&self, remote: SocketAddr) -> Stream {
        let local = if remote.ip().is_loopback() {
            remote.ip()
        } else {
            self.address().into()
        };
        let socket = Socket::new(self.host, (local, OUTGOING_PORT).into(), remote);

        let mut state = self.network.0.lock();
        let id = state.next_socket;
        state.next_socket += 2;
        state.sockets.insert(id, socket);
        state.send(id, Content::Connect);
        Stream {
            network: self.network.clone(),
            id,
        }
    }
}

impl SimulatedNetwork for Interface {
    fn connect(&self, addr: &str) -> Connecting {
        let stream = addr.parse().map(|remote| self.dial(remote));
        Box::pin(async move {
            let stream = stream.map_err(io::Error::other)?;
            std::future::poll_fn(|cx| stream.poll(cx, |socket| socket.is_established)).await?;
            Ok(Box::new(stream) as Box<dyn SimulatedStream>)
        })
    }

    fn listen(&self, addr: SocketAddr) -> io::Result<(SocketAddr, Arrivals)> {
        let mut state = self.network.0.lock();
        let key = (self.host, addr.port());
        if state
            .listeners
            .get(&key)
            .is_some_and(|one| !one.is_closed())
        {
            return Err(ErrorKind::AddrInUse.into());
        }

        let (listener, arrivals) = mpsc::channel(BACKLOG);
        state.listeners.insert(key, listener);
        Ok((addr, arrivals))
    }
}

/// An open socket.
#[derive(Debug)]
pub(super) struct Stream {
    pub(super) network: Network,
    pub(super) id: u64,
}

impl Stream {
    /// Waits until `attempt` returns true, or the connection breaks.
    fn poll(
        &self,
        cx: &Context<'_>,
        attempt: impl FnOnce(&mut Socket) -> bool,
    ) -> Poll<io::Result<()>> {
        let mut state = self.network.0.lock();
        let socket = state
            .sockets
            .get_mut(&self.id)
            .ok_or(ErrorKind::NotConnected)?;
        if attempt(socket) {
            return Poll::Ready(Ok(()));
        }

        socket.reader = Some(cx.waker().clone());
        socket
            .error
            .map_or(Poll::Pending, |error| Poll::Ready(Err(error.into())))
    }

    fn send(&self, content: Content) -> io::Result<()> {
        let mut state = self.network.0.lock();
        state.send(self.id, content);
        let error = state.sockets.get(&self.id).and_then(|socket| socket.error);
        error.map_or(Ok(()), |error| Err(error.into()))
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.poll(cx, |socket| {
            let (first, _) = socket.received.as_slices();
            let length = first.len().min(buffer.remaining());
            buffer.put_slice(&first[..length]);
            socket.received.drain(..length);
            length > 0 || socket.has_ended
        })
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        _: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Poll::Ready(
            self.send(Content::Data(bytes.to_vec()))
                .map(|()| bytes.len()),
        )
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(self.send(Content::Close))
    }
}

impl Drop for Stream {
    fn drop(&mut self) {
        let mut state = self.network.0.lock();
        state.send(self.id, Content::Close);
        if let Some(socket) = state.sockets.get_mut(&self.id) {
            socket.is_dropped = true;
        }
    }
}
