//! Messages between the daemon and the companion.
//!
//! A message is a header, a body and file descriptors. The header has two big-endian numbers of four
//! bytes: the length of the body in bytes, and the number of descriptors. The descriptors follow in
//! groups, each attached to one byte.
//!
//! Daemon and companion can have different versions. [`Request::Hello`], [`Request::HandOver`] and
//! [`Request::HandOverTunnel`], and their responses, must therefore stay readable for all versions. All
//! other messages are only sent to a companion with the same program.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, IoSlice, IoSliceMut, Read, Write};
use std::mem::MaybeUninit;
use std::net::SocketAddr;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags,
};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use shoal_proto::codec;
use shoal_wireguard::plan::{Change, Settings};

use super::ports::PortKey;
use crate::dns::zone::{Resolver, ZoneChange};

/// Name of the companion's socket in its directory.
pub(super) const SOCKET_FILE: &str = "companion.sock";
/// Maximum number of descriptors in one group. The kernel allows 253.
const GROUP: usize = 250;
/// Maximum length of a body in bytes.
const MAX_BODY: usize = 1 << 30;

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Request {
    /// Asks which sockets the companion has.
    Hello,
    /// Asks for all sockets. The companion then serves only connections that are already open.
    HandOver,
    /// Changes tables.
    Update(Update),
    /// Stops the WireGuard device, and asks for its TUN device and its UDP socket. Only sent to a
    /// companion whose [`Hello`] tells of a device.
    HandOverTunnel,
    Tunnel(TunnelRequest),
}

/// A request for the WireGuard device.
#[derive(Debug, Serialize, Deserialize)]
pub(super) enum TunnelRequest {
    /// Starts a device. A TUN device and a UDP socket come with this message.
    Open,
    Read,
    Change {
        mtu: u32,
        changes: Vec<Change>,
    },
    Close,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RunningTunnel {
    pub(crate) port: u16,
    pub(crate) settings: Settings,
}

#[derive(Debug, Serialize, Deserialize)]
pub(super) enum Response {
    Hello(Hello),
    /// The companion's sockets, in the order of the descriptors.
    HandedOver(Vec<SocketName>),
    /// The tables were changed.
    Done,
    Failed(String),
    /// The WireGuard device; `None` if none runs.
    Tunnel(Option<RunningTunnel>),
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Hello {
    /// Program of the companion, see [`program_id`].
    pub(super) program: String,
    /// Ids of the zones.
    pub(super) zones: BTreeSet<String>,
    /// Sockets of each container.
    pub(super) containers: BTreeMap<String, Served>,
    /// Whether the companion has a WireGuard device.
    #[serde(default)]
    pub(super) has_tunnel: bool,
}

/// Sockets of one container that the companion has.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Served {
    /// UDP port and TCP port of the DNS server.
    pub(super) names: Option<(u16, u16)>,
    pub(super) ports: BTreeSet<PortKey>,
}

/// New tables. Tables that are missing here stay as they are; `None` removes a table.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Update {
    /// Name servers of the host.
    pub(super) host_servers: Option<Vec<SocketAddr>>,
    /// Index of the link of each of these servers, or 0. The encoding of an address leaves it out.
    #[serde(default)]
    pub(super) server_links: Vec<u32>,
    /// Changed DNS names of the networks, by the id of the zone.
    pub(super) zones: BTreeMap<String, Option<ZoneChange>>,
    /// New targets for ports that a table has already, by the id of the table.
    pub(super) targets: BTreeMap<String, BTreeMap<PortKey, Vec<SocketAddr>>>,
    pub(super) containers: BTreeMap<String, Option<ContainerTable>>,
    /// The sockets that come with this message, in the order of the descriptors.
    pub(super) sockets: Vec<SocketName>,
}

impl Update {
    /// Fills `server_links` before the update is sent.
    pub(super) fn store_links(&mut self) {
        let link = |server: &SocketAddr| match server {
            SocketAddr::V4(_) => 0,
            SocketAddr::V6(server) => server.scope_id(),
        };
        self.server_links = self.host_servers.iter().flatten().map(link).collect();
    }

    /// Returns the host's name servers of a received update, with their links.
    pub(super) fn linked_servers(&self) -> Option<Vec<SocketAddr>> {
        let mut servers = self.host_servers.clone()?;
        for (server, link) in servers.iter_mut().zip(&self.server_links) {
            if let SocketAddr::V6(server) = server {
                server.set_scope_id(*link);
            }
        }
        Some(servers)
    }
}

/// Everything that the companion does for one container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ContainerTable {
    /// Path of the container's network namespace.
    pub(crate) namespace: PathBuf,
    /// The names that the container can resolve; `None` if it needs no DNS server.
    pub(crate) names: Option<Resolver>,
    /// Published ports, each with the addresses in containers to which it leads. A port without addresses is
    /// only reserved.
    pub(crate) ports: BTreeMap<PortKey, Vec<SocketAddr>>,
}

impl ContainerTable {
    pub(crate) fn is_empty(&self) -> bool {
        self.names.is_none() && self.ports.is_empty()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(super) enum SocketName {
    /// UDP socket of the DNS server of the container with this id.
    Datagrams(String),
    /// TCP socket of the DNS server of the container with this id.
    Streams(String),
    /// Socket of a published port.
    Port(PortKey),
}

/// Identifies the file of a program, so that a daemon notices a companion of an earlier version.
pub(super) fn program_id(path: &Path) -> io::Result<String> {
    let file = std::fs::metadata(path)?;
    Ok(format!(
        "{}:{}:{}.{}:{}",
        file.dev(),
        file.ino(),
        file.mtime(),
        file.mtime_nsec(),
        file.len()
    ))
}

/// Sends a message. `descriptors` stay open in this process.
pub(super) fn send(
    mut stream: &UnixStream,
    message: &impl Serialize,
    descriptors: &[BorrowedFd<'_>],
) -> io::Result<()> {
    let body = codec::encode(message);
    let length = |length: usize| {
        u32::try_from(length)
            .map(u32::to_be_bytes)
            .map_err(io::Error::other)
    };
    let head = [length(body.len())?, length(descriptors.len())?].concat();
    stream.write_all(&[head, body].concat())?;

    for group in descriptors.chunks(GROUP) {
        let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(GROUP))];
        let mut ancillary = SendAncillaryBuffer::new(&mut space);
        ancillary.push(SendAncillaryMessage::ScmRights(group));
        let byte = [IoSlice::new(&[0])];
        rustix::io::retry_on_intr(|| {
            rustix::net::sendmsg(stream, &byte, &mut ancillary, SendFlags::NOSIGNAL)
        })?;
    }

    Ok(())
}

/// Receives a message. Returns `None` at the end of the connection.
///
/// There are fewer descriptors than the sender sent if this process reached its limit of open files.
pub(super) fn receive<T: DeserializeOwned>(
    mut stream: &UnixStream,
) -> io::Result<Option<(T, Vec<OwnedFd>)>> {
    let mut head = [0; 8];
    match stream.read_exact(&mut head) {
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => return Ok(None),
        other => other?,
    }

    let [a, b, c, d, e, f, g, h] = head;
    let length = usize::try_from(u32::from_be_bytes([a, b, c, d])).map_err(io::Error::other)?;
    let count = usize::try_from(u32::from_be_bytes([e, f, g, h])).map_err(io::Error::other)?;
    if length > MAX_BODY {
        return Err(io::ErrorKind::InvalidData.into());
    }

    let mut body = vec![0; length];
    stream.read_exact(&mut body)?;
    let mut descriptors = Vec::new();
    for _ in 0..count.div_ceil(GROUP) {
        receive_group(stream, &mut descriptors)?;
    }

    let message = codec::decode(&body).map_err(io::Error::other)?;
    Ok(Some((message, descriptors)))
}

fn receive_group(stream: &UnixStream, descriptors: &mut Vec<OwnedFd>) -> io::Result<()> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(GROUP))];
    let mut ancillary = RecvAncillaryBuffer::new(&mut space);
    let mut byte = [0];
    let received = rustix::io::retry_on_intr(|| {
        let buffers = &mut [IoSliceMut::new(&mut byte)];
        rustix::net::recvmsg(
            stream.as_fd(),
            buffers,
            &mut ancillary,
            RecvFlags::CMSG_CLOEXEC,
        )
    })?;

    if received.bytes == 0 {
        return Err(io::ErrorKind::UnexpectedEof.into());
    }

    for message in ancillary.drain() {
        if let RecvAncillaryMessage::ScmRights(received) = message {
            descriptors.extend(received);
        }
    }

    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn messages_arrive_with_all_their_descriptors() {
        let (here, there) = UnixStream::pair().unwrap();
        let file = std::fs::File::open("/dev/null").unwrap();
        let many = vec![file.as_fd(); 2 * GROUP + 1];
        let sender = std::thread::scope(|scope| {
            let sender = scope.spawn(|| {
                send(&here, &Request::Hello, &many)?;
                send(&here, &Request::HandOver, &[])
            });
            let (first, descriptors) = receive::<Request>(&there).unwrap().unwrap();
            assert!(matches!(first, Request::Hello));
            assert_eq!(descriptors.len(), many.len());
            let (second, descriptors) = receive::<Request>(&there).unwrap().unwrap();
            assert!(matches!(second, Request::HandOver) && descriptors.is_empty());
            sender.join().unwrap()
        });
        sender.unwrap();
        drop(here);
        assert!(receive::<Request>(&there).unwrap().is_none());
    }

    #[test]
    fn a_table_is_read_as_it_was_written() {
        let key = PortKey {
            protocol: shoal_proto::spec::Protocol::Tcp,
            port: 80,
            host_ip: [0; 4].into(),
        };
        let target = SocketAddr::new([172, 17, 0, 2].into(), 8080);
        let mut zone = crate::dns::zone::Zone::new("lan");
        zone.add("web", [10, 0, 0, 1]);
        let table = ContainerTable {
            namespace: "/run/netns/1".into(),
            names: Some(Resolver::default()),
            ports: BTreeMap::from([(key, vec![target])]),
        };
        let update = Update {
            zones: BTreeMap::from([("1".to_owned(), zone.change_from(None))]),
            containers: BTreeMap::from([("a".to_owned(), Some(table.clone()))]),
            ..Update::default()
        };
        let mut read: Update = codec::decode(&codec::encode(&update)).unwrap();
        assert_eq!(read.containers["a"], Some(table));
        let change = read.zones.remove("1").flatten().unwrap();
        assert_eq!(zone.changed(change), zone);
    }
}
