//! Serves DNS queries of one container over UDP and TCP.

use std::io;
use std::net::{SocketAddr, SocketAddrV4, TcpListener, UdpSocket};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwap;
use shoal_kit::entropy::Entropy;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::runtime::Handle;
use tokio::sync::Semaphore;
use tokio::task::JoinHandle;
use tokio::time::timeout;

use super::answer::{Outcome, Transport, answer};
use super::forward::{self, Origin};
use super::zone::View;
use crate::rules::sandbox::NAME_SERVER;

/// Maximum number of forwarded UDP queries that wait for an answer. Further queries are dropped,
/// and the client repeats them.
const MAX_FORWARDED: u32 = 1024;
/// Maximum number of TCP connections.
const MAX_STREAMS: u32 = 64;
/// A TCP connection is closed after this time without a query.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// Data that the tasks of one DNS server share.
#[derive(Debug)]
pub struct Shared {
    /// DNS names that the container can resolve.
    pub view: ArcSwap<View>,
    pub host_servers: Arc<ArcSwap<Vec<SocketAddr>>>,
    /// Source of random query ids, and of the order in which addresses are returned.
    pub entropy: Entropy,
}

impl Shared {
    async fn forward(&self, query: &[u8], transport: Transport) -> Option<Vec<u8>> {
        let host = self.host_servers.load_full();
        let view = self.view.load_full();
        let own = view.resolver.servers.as_slice();
        let (servers, namespace) = if own.is_empty() {
            (host.as_slice(), None)
        } else {
            (own, Some(view.namespace.as_path()))
        };
        let origin = Origin {
            namespace,
            entropy: &self.entropy,
        };

        forward::ask(query, servers, transport, origin).await
    }
}

/// Sockets of a DNS server, opened in the container's network namespace.
#[derive(Debug)]
pub struct Sockets {
    datagrams: UdpSocket,
    streams: TcpListener,
}

impl Sockets {
    /// Opens the sockets in the network namespace of the calling thread. `wanted` contains the
    /// preferred UDP and TCP ports. If a preferred port is in use, another port is chosen.
    pub fn open(wanted: Option<(u16, u16)>) -> io::Result<Self> {
        let (udp, tcp) = wanted.unwrap_or_default();
        let at = |port| SocketAddrV4::new(NAME_SERVER, port);
        let datagrams = UdpSocket::bind(at(udp)).or_else(|_| UdpSocket::bind(at(0)))?;
        let streams = TcpListener::bind(at(tcp)).or_else(|_| TcpListener::bind(at(0)))?;
        datagrams.set_nonblocking(true)?;
        streams.set_nonblocking(true)?;
        Ok(Self { datagrams, streams })
    }

    /// Takes over sockets that another process has opened, first the one for UDP.
    pub fn from_descriptors(datagrams: OwnedFd, streams: OwnedFd) -> Self {
        Self {
            datagrams: datagrams.into(),
            streams: streams.into(),
        }
    }

    /// Returns the sockets for another process, first the one for UDP.
    pub fn into_descriptors(self) -> [OwnedFd; 2] {
        [self.datagrams.into(), self.streams.into()]
    }

    /// Returns the UDP and the TCP port.
    pub fn ports(&self) -> io::Result<(u16, u16)> {
        Ok((
            self.datagrams.local_addr()?.port(),
            self.streams.local_addr()?.port(),
        ))
    }
}

/// A running DNS server. Dropping it stops the server.
#[derive(Debug)]
pub struct NameServer {
    shared: Arc<Shared>,
    datagrams: Arc<tokio::net::UdpSocket>,
    streams: Arc<tokio::net::TcpListener>,
    /// Permits for forwarded UDP queries.
    forwards: Arc<Semaphore>,
    /// Permits for TCP connections.
    connections: Arc<Semaphore>,
    tasks: [JoinHandle<()>; 2],
}

impl Drop for NameServer {
    fn drop(&mut self) {
        self.tasks.iter().for_each(JoinHandle::abort);
    }
}

impl NameServer {
    /// Serves the sockets with tasks on `runtime`.
    pub fn start(sockets: Sockets, shared: Arc<Shared>, runtime: &Handle) -> io::Result<Self> {
        let _inside = runtime.enter();
        let datagrams = Arc::new(tokio::net::UdpSocket::from_std(sockets.datagrams)?);
        let streams = Arc::new(tokio::net::TcpListener::from_std(sockets.streams)?);
        let forwards = semaphore(MAX_FORWARDED);
        let connections = semaphore(MAX_STREAMS);
        let tasks = [
            runtime.spawn(serve_datagrams(
                Arc::clone(&datagrams),
                Arc::clone(&shared),
                Arc::clone(&forwards),
            )),
            runtime.spawn(serve_streams(
                Arc::clone(&streams),
                Arc::clone(&shared),
                Arc::clone(&connections),
            )),
        ];

        Ok(Self {
            shared,
            datagrams,
            streams,
            forwards,
            connections,
            tasks,
        })
    }

    /// Receives no further queries, and returns when the last one is answered. Another process then
    /// serves the sockets.
    pub async fn retire(self) {
        self.tasks.iter().for_each(JoinHandle::abort);
        // These fail only if a semaphore is closed, which never happens.
        let _answered = self.forwards.acquire_many(MAX_FORWARDED).await;
        let _closed = self.connections.acquire_many(MAX_STREAMS).await;
    }

    /// Returns second handles of the sockets for another process, first the one for UDP.
    pub fn sockets(&self) -> io::Result<[OwnedFd; 2]> {
        Ok([
            self.datagrams.as_fd().try_clone_to_owned()?,
            self.streams.as_fd().try_clone_to_owned()?,
        ])
    }

    /// Returns the UDP and the TCP port.
    pub fn ports(&self) -> io::Result<(u16, u16)> {
        Ok((
            self.datagrams.local_addr()?.port(),
            self.streams.local_addr()?.port(),
        ))
    }

    /// Replaces the DNS names that the container can resolve.
    pub fn set_view(&self, view: View) {
        self.shared.view.store(Arc::new(view));
    }
}

fn semaphore(permits: u32) -> Arc<Semaphore> {
    Arc::new(Semaphore::new(usize::try_from(permits).unwrap_or(1)))
}

async fn serve_datagrams(
    socket: Arc<tokio::net::UdpSocket>,
    shared: Arc<Shared>,
    slots: Arc<Semaphore>,
) {
    let mut buffer = vec![0; 4096];
    loop {
        let (length, client) = match socket.recv_from(&mut buffer).await {
            Ok(received) => received,
            Err(error) => {
                // This error can belong to an earlier answer, whose client had already closed its
                // port. The socket still works, so wait for the next query.
                tracing::debug!(%error, "DNS server: receiving a UDP query failed");
                tokio::task::yield_now().await;
                continue;
            }
        };

        let query = &buffer[..length];
        let rotation = shared.entropy.next_u64();
        match answer(query, &shared.view.load(), rotation, Transport::Datagram) {
            Outcome::Ignore => {}
            Outcome::Answer(bytes) => {
                let _ = socket.send_to(&bytes, client).await;
            }
            Outcome::Forward(failure) => {
                let Ok(slot) = Arc::clone(&slots).try_acquire_owned() else {
                    continue;
                };

                let (socket, shared, query) =
                    (Arc::clone(&socket), Arc::clone(&shared), query.to_vec());
                tokio::spawn(async move {
                    let bytes = shared
                        .forward(&query, Transport::Datagram)
                        .await
                        .unwrap_or(failure);

                    let _ = socket.send_to(&bytes, client).await;
                    drop(slot);
                });
            }
        }
    }
}

async fn serve_streams(
    listener: Arc<tokio::net::TcpListener>,
    shared: Arc<Shared>,
    slots: Arc<Semaphore>,
) {
    loop {
        let Ok(slot) = Arc::clone(&slots).acquire_owned().await else {
            return;
        };

        match listener.accept().await {
            Ok((stream, _)) => {
                let shared = Arc::clone(&shared);
                tokio::spawn(async move {
                    let _ = serve_stream(stream, &shared).await;
                    drop(slot);
                });
            }
            Err(error) => {
                tracing::debug!(%error, "DNS server: accepting a TCP connection failed");
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        }
    }
}

async fn serve_stream(mut stream: tokio::net::TcpStream, shared: &Shared) -> io::Result<()> {
    loop {
        let mut length = [0; 2];
        timeout(IDLE_TIMEOUT, stream.read_exact(&mut length)).await??;
        let mut query = vec![0; usize::from(u16::from_be_bytes(length))];
        timeout(IDLE_TIMEOUT, stream.read_exact(&mut query)).await??;
        let outcome = answer(
            &query,
            &shared.view.load(),
            shared.entropy.next_u64(),
            Transport::Stream,
        );

        let bytes = match outcome {
            Outcome::Ignore => return Ok(()),
            Outcome::Answer(bytes) => bytes,
            Outcome::Forward(failure) => shared
                .forward(&query, Transport::Stream)
                .await
                .unwrap_or(failure),
        };

        let mut packet = u16::try_from(bytes.len())
            .unwrap_or(0)
            .to_be_bytes()
            .to_vec();

        packet.extend_from_slice(&bytes);
        timeout(IDLE_TIMEOUT, stream.write_all(&packet)).await??;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::dns::zone::{Resolver, Zone};
    use hickory_proto::op::{Message, MessageType, OpCode, Query, ResponseCode};
    use hickory_proto::rr::{Name, RecordType};

    fn query(name: &str) -> Vec<u8> {
        let mut message = Message::new(5, MessageType::Query, OpCode::Query);
        message.add_query(Query::query(Name::from_ascii(name).unwrap(), RecordType::A));
        message.to_vec().unwrap()
    }

    /// Starts a name server that answers every query with "no such name". Returns its address.
    async fn upstream() -> SocketAddr {
        let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        let addr = socket.local_addr().unwrap();
        tokio::spawn(async move {
            let mut buffer = [0; 512];
            while let Ok((length, client)) = socket.recv_from(&mut buffer).await {
                let request = Message::from_vec(&buffer[..length]).unwrap();
                let mut response =
                    Message::error_msg(request.metadata.id, OpCode::Query, ResponseCode::NXDomain);
                response.queries = request.queries;
                socket
                    .send_to(&response.to_vec().unwrap(), client)
                    .await
                    .unwrap();
            }
        });

        addr
    }

    async fn ask(port: u16, name: &str) -> Message {
        let client = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
        client
            .send_to(&query(name), (NAME_SERVER, port))
            .await
            .unwrap();

        let mut buffer = [0; 512];
        let (length, _) = timeout(Duration::from_secs(5), client.recv_from(&mut buffer))
            .await
            .unwrap()
            .unwrap();

        Message::from_vec(&buffer[..length]).unwrap()
    }

    #[tokio::test]
    async fn own_names_are_answered_and_others_forwarded() {
        let sockets = Sockets::open(None).unwrap();
        let (udp, tcp) = sockets.ports().unwrap();
        let mut zone = Zone::new("lan");
        zone.add("web", [10, 0, 0, 5]);
        let resolver = Resolver {
            forward: true,
            servers: vec![upstream().await],
            ..Resolver::default()
        };
        let view = View {
            zones: vec![Arc::new(ArcSwap::from_pointee(zone))],
            resolver,
            namespace: "/proc/self/ns/net".into(),
        };

        let shared = Arc::new(Shared {
            view: ArcSwap::from_pointee(view.clone()),
            host_servers: Arc::default(),
            entropy: Entropy::from_seed(1),
        });

        let server = NameServer::start(sockets, shared, &Handle::current()).unwrap();
        assert_eq!(ask(udp, "web.").await.answers.len(), 1);
        let other = ask(udp, "example.com.").await;
        assert_eq!(
            (other.metadata.id, other.metadata.response_code),
            (5, ResponseCode::NXDomain)
        );

        let mut stream = tokio::net::TcpStream::connect((NAME_SERVER, tcp))
            .await
            .unwrap();
        for _ in 0..2 {
            let bytes = query("web.lan.");
            stream
                .write_u16(u16::try_from(bytes.len()).unwrap())
                .await
                .unwrap();

            stream.write_all(&bytes).await.unwrap();
            let mut answer = vec![0; usize::from(stream.read_u16().await.unwrap())];
            stream.read_exact(&mut answer).await.unwrap();
            assert_eq!(Message::from_vec(&answer).unwrap().answers.len(), 1);
        }

        server.set_view(View {
            resolver: Resolver::default(),
            ..view
        });

        assert_eq!(
            ask(udp, "example.com.").await.metadata.response_code,
            ResponseCode::ServFail
        );
    }
}
