//! Forwards DNS queries for names outside Shoal to other name servers.

use std::io;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, SocketAddrV6};
use std::path::Path;
use std::time::Duration;

use shoal_engine_sys::netns::Namespace;
use shoal_kit::entropy::Entropy;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, UdpSocket};
use tokio::time::timeout;

use super::answer::Transport;
use crate::rules::sandbox::NAME_SERVER;

/// Time limit for the answer of one name server. It is dockerd's, and leaves the next server one of the five
/// seconds that most clients wait.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(4);
const MAX_SERVERS: usize = 3;
const SERVFAIL: u8 = 2;
const REFUSED: u8 = 5;

/// Place from which queries are sent.
#[derive(Debug, Clone, Copy)]
pub struct Origin<'a> {
    /// Path of the network namespace; `None` for the host's.
    pub namespace: Option<&'a Path>,
    /// Source of random query ids.
    pub entropy: &'a Entropy,
}

impl Origin<'_> {
    /// Creates a socket in the network namespace.
    async fn open<T: Send + 'static>(
        &self,
        open: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let Some(path) = self.namespace.map(Path::to_owned) else {
            return open();
        };
        let opened = move || Namespace::open(&path)?.enter(open)?;
        tokio::task::spawn_blocking(opened).await?
    }
}

/// Sends the query to the servers one after the other, until a server returns a useful answer. If
/// all servers fail, returns the last error response, or `None` if no server answered.
pub async fn ask(
    query: &[u8],
    servers: &[SocketAddr],
    transport: Transport,
    origin: Origin<'_>,
) -> Option<Vec<u8>> {
    let mut failed = None;
    for server in servers.iter().take(MAX_SERVERS) {
        let answer = match transport {
            Transport::Datagram => {
                timeout(ANSWER_TIMEOUT, by_datagram(query, *server, origin)).await
            }
            Transport::Stream => timeout(ANSWER_TIMEOUT, by_stream(query, *server, origin)).await,
        };

        match answer {
            Ok(Ok(answer)) => match answer.get(3).map(|flags| flags & 0x0f) {
                Some(SERVFAIL | REFUSED) | None => failed = Some(answer),
                Some(_) => return Some(answer),
            },
            Ok(Err(error)) => tracing::debug!(%server, %error, "forwarding a DNS query failed"),
            Err(_) => {
                tracing::debug!(%server, "name server did not answer a forwarded DNS query in time")
            }
        }
    }

    failed
}

async fn by_datagram(query: &[u8], server: SocketAddr, origin: Origin<'_>) -> io::Result<Vec<u8>> {
    let local: IpAddr = if server.is_ipv4() {
        Ipv4Addr::UNSPECIFIED.into()
    } else {
        [0u16; 8].into()
    };

    // Each query uses a new source port and a new id. An attacker has to guess both to forge an
    // answer.
    let socket = origin
        .open(move || std::net::UdpSocket::bind((local, 0)))
        .await?;
    socket.set_nonblocking(true)?;
    let socket = UdpSocket::from_std(socket)?;
    socket.connect(server).await?;
    let mut id = [0; 2];
    origin.entropy.fill(&mut id);
    let mut packet = query.to_vec();
    let original = [
        packet.first().copied().unwrap_or_default(),
        packet.get(1).copied().unwrap_or_default(),
    ];

    packet
        .get_mut(..2)
        .ok_or(io::ErrorKind::InvalidData)?
        .copy_from_slice(&id);

    socket.send(&packet).await?;
    let mut buffer = vec![0; 65536];
    loop {
        let length = socket.recv(&mut buffer).await?;
        if length >= 12 && buffer[..2] == id {
            buffer.truncate(length);
            buffer[..2].copy_from_slice(&original);
            return Ok(buffer);
        }
    }
}

async fn by_stream(query: &[u8], server: SocketAddr, origin: Origin<'_>) -> io::Result<Vec<u8>> {
    let create = if server.is_ipv4() {
        TcpSocket::new_v4
    } else {
        TcpSocket::new_v6
    };
    let mut stream = origin.open(create).await?.connect(server).await?;
    let length = u16::try_from(query.len()).map_err(|_| io::ErrorKind::InvalidInput)?;
    let mut packet = length.to_be_bytes().to_vec();
    packet.extend_from_slice(query);
    stream.write_all(&packet).await?;
    let mut length = [0; 2];
    stream.read_exact(&mut length).await?;
    let mut answer = vec![0; usize::from(u16::from_be_bytes(length))];
    stream.read_exact(&mut answer).await?;
    Ok(answer)
}

/// Returns the name servers for the addresses of `--dns`, without the embedded server, which would ask itself.
pub fn chosen_servers(addrs: impl IntoIterator<Item = IpAddr>) -> Vec<SocketAddr> {
    let others = addrs
        .into_iter()
        .filter(|addr| addr.to_canonical() != NAME_SERVER);
    others.map(|addr| SocketAddr::new(addr, 53)).collect()
}

/// Returns the name servers in the text of a `resolv.conf`.
pub fn servers_of(resolv_conf: &str) -> Vec<SocketAddr> {
    let server = |line: &str| {
        let mut words = line.split_whitespace();
        let addr = (words.next()? == "nameserver")
            .then(|| words.next())
            .flatten()?;
        let (addr, zone) = addr.split_once('%').unwrap_or((addr, "0"));
        Some(match addr.parse().ok()? {
            IpAddr::V4(addr) => (addr, 53).into(),
            IpAddr::V6(addr) => SocketAddrV6::new(addr, 53, 0, link_index(zone)?).into(),
        })
    };

    resolv_conf.lines().filter_map(server).collect()
}

/// Returns the index of the link in an address such as `fe80::1%eth0`, which routers announce.
fn link_index(zone: &str) -> Option<u32> {
    if let Ok(index) = zone.parse() {
        return Some(index);
    }
    let socket = std::os::unix::net::UnixDatagram::unbound().ok()?;
    rustix::net::netdevice::name_to_index(socket, zone).ok()
}
