//! Reserves host ports for containers. A bound socket holds each port, so that no other process can
//! use it. The [companion](crate::companion) gets the sockets of containers.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::os::fd::OwnedFd;

use serde::{Deserialize, Serialize};
use shoal_engine_sys::socket::{Transport, hold_port, serve_port};
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::spec::Protocol;

use crate::types::{PortPublish, PublishedPort};

/// Range of host ports from which the daemon selects free ports.
const DYNAMIC_PORTS: (u16, u16) = (32768, 60999);

const TAKEN_HERE: &str = "port is already allocated";
const TAKEN_ELSEWHERE: &str = "address already in use by another process";

/// Returns whether a port could not be published because a container or a program has it. The
/// failure's kind cannot tell, because clients expect dockerd's status 500.
pub fn is_port_taken(failure: &Failure) -> bool {
    [TAKEN_HERE, TAKEN_ELSEWHERE]
        .iter()
        .any(|cause| failure.message.contains(cause))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct PortKey {
    pub protocol: Protocol,
    pub port: u16,
    /// Host address. An unspecified address means all addresses.
    pub host_ip: IpAddr,
}

impl From<&PublishedPort> for PortKey {
    fn from(port: &PublishedPort) -> Self {
        Self {
            protocol: port.protocol,
            port: port.host_port,
            host_ip: port.host_ip,
        }
    }
}

/// The way in which the network of a container publishes ports.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct PortPlace {
    /// Host address of ports that name none; `None` means all addresses.
    pub address: Option<IpAddr>,
    /// Whether clients of this IP version connect to the container's own address.
    pub routes_ipv4: bool,
    pub routes_ipv6: bool,
}

impl PortPlace {
    /// Returns whether clients reach a port at the container's own address. That is open to everybody, so a port
    /// on one address of the host is translated.
    pub(crate) fn routes(self, host_ip: IpAddr) -> bool {
        if !host_ip.is_unspecified() {
            false
        } else if host_ip.is_ipv4() {
            self.routes_ipv4
        } else {
            self.routes_ipv6
        }
    }
}

impl From<Option<IpAddr>> for PortPlace {
    fn from(address: Option<IpAddr>) -> Self {
        Self {
            address,
            ..Self::default()
        }
    }
}

/// The way in which a host port is reserved.
#[derive(Debug)]
enum Held {
    /// The port is recorded, but the daemon has no socket for it. Usually the companion has the socket.
    /// Otherwise another program uses the port, or the kernel does not support the protocol.
    Recorded,
    /// A bound socket. The companion gets it once the container is connected to its network.
    Socket(OwnedFd),
}

/// Host ports that this daemon has reserved.
#[derive(Debug, Default)]
pub(crate) struct PortTable {
    held: BTreeMap<PortKey, Held>,
    next: u16,
}

fn transport(protocol: Protocol) -> Transport {
    match protocol {
        Protocol::Tcp => Transport::Tcp,
        Protocol::Udp => Transport::Udp,
        Protocol::Sctp => Transport::Sctp,
    }
}

/// Opens the socket of a published port. A TCP socket also starts to listen.
pub(crate) fn open_port(key: PortKey) -> io::Result<OwnedFd> {
    match (key.protocol, key.host_ip) {
        (Protocol::Sctp, IpAddr::V4(addr)) => hold_port(Transport::Sctp, addr, key.port),
        (protocol, addr) => serve_port(transport(protocol), addr, key.port),
    }
}

/// Reason why a port could not be reserved.
pub(crate) enum ReserveError {
    /// This daemon has already reserved the port.
    InUse,
    /// The host refused to bind a socket to the port.
    Bind(io::Error),
}

/// Returns whether the host does not support the IP version or the protocol.
fn has_no_version(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::Unsupported | io::ErrorKind::AddrNotAvailable
    )
}

impl PortTable {
    fn clashes(&self, key: PortKey) -> bool {
        let low = PortKey {
            host_ip: Ipv4Addr::UNSPECIFIED.into(),
            ..key
        };

        let high = PortKey {
            host_ip: Ipv6Addr::from([0xff; 16]).into(),
            ..key
        };

        self.held
            .range(low..=high)
            .filter(|(other, _)| other.host_ip.is_ipv4() == key.host_ip.is_ipv4())
            .any(|(other, _)| {
                other.host_ip == key.host_ip
                    || other.host_ip.is_unspecified()
                    || key.host_ip.is_unspecified()
            })
    }

    pub(crate) fn try_reserve(&mut self, key: PortKey) -> Result<(), ReserveError> {
        if self.clashes(key) {
            return Err(ReserveError::InUse);
        }

        match open_port(key) {
            Ok(socket) => self.held.insert(key, Held::Socket(socket)),
            // The kernel does not support SCTP. No process can bind the port, so recording it is
            // sufficient.
            Err(error) if error.kind() == io::ErrorKind::Unsupported && key.host_ip.is_ipv4() => {
                self.held.insert(key, Held::Recorded)
            }
            Err(error) => return Err(ReserveError::Bind(error)),
        };

        Ok(())
    }

    /// Reserves a host port for each request. If one port cannot be reserved, releases the other
    /// ports and returns an error with dockerd's message.
    pub(crate) fn reserve(
        &mut self,
        requests: &[PortPublish],
        place: impl Into<PortPlace>,
    ) -> Result<Vec<PublishedPort>, Failure> {
        let place = place.into();
        let mut taken = Vec::with_capacity(requests.len());
        for request in requests {
            match self.reserve_request(request, place) {
                Ok(ports) => taken.extend(ports),
                Err(failure) => {
                    self.release(&taken);
                    return Err(failure);
                }
            }
        }

        Ok(taken)
    }

    /// Reserves the same port on all addresses. Addresses after the first one are skipped if the
    /// host does not support their IP version.
    fn try_reserve_all(
        &mut self,
        request: &PortPublish,
        addrs: &[IpAddr],
        port: u16,
    ) -> Result<Vec<PublishedPort>, (IpAddr, ReserveError)> {
        let mut taken = Vec::new();
        for host_ip in addrs.iter().copied() {
            let key = PortKey {
                protocol: request.protocol,
                port,
                host_ip,
            };
            match self.try_reserve(key) {
                Ok(()) => taken.push(PublishedPort {
                    host_ip,
                    host_port: port,
                    container_port: request.container_port,
                    protocol: request.protocol,
                    follows_network: request.host_ip.is_none(),
                    is_routed: false,
                }),
                Err(ReserveError::Bind(error)) if !taken.is_empty() && has_no_version(&error) => {}
                Err(why) => {
                    self.release(&taken);
                    return Err((host_ip, why));
                }
            }
        }

        Ok(taken)
    }

    fn reserve_request(
        &mut self,
        request: &PortPublish,
        place: PortPlace,
    ) -> Result<Vec<PublishedPort>, Failure> {
        const ALL: [IpAddr; 2] = [
            IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED),
        ];

        let one = request.host_ip.or(place.address).map(|addr| [addr]);
        let addrs = one.as_ref().map_or(&ALL[..], |one| &one[..]);
        let (routed, translated): (Vec<_>, Vec<_>) =
            addrs.iter().partition(|addr| place.routes(**addr));
        let mut ports = Vec::new();
        if !translated.is_empty() {
            ports = self.reserve_on(request, &translated)?;
        }

        let host_port = ports
            .first()
            .map_or(request.host_port, |port| port.host_port);
        ports.extend(routed.into_iter().map(|host_ip| PublishedPort {
            host_ip,
            host_port,
            container_port: request.container_port,
            protocol: request.protocol,
            follows_network: request.host_ip.is_none(),
            is_routed: true,
        }));
        Ok(ports)
    }

    fn reserve_on(
        &mut self,
        request: &PortPublish,
        addrs: &[IpAddr],
    ) -> Result<Vec<PublishedPort>, Failure> {
        if request.host_port == 0 {
            return self.choose(request, addrs);
        }

        let last = request.host_port_end.max(request.host_port);
        let mut refusal = None;
        for port in request.host_port..=last {
            match self.try_reserve_all(request, addrs, port) {
                Ok(taken) => return Ok(taken),
                Err(why) => refusal = Some((port, why)),
            }
        }

        let (port, (host_ip, why)) =
            refusal.unwrap_or((request.host_port, (addrs[0], ReserveError::InUse)));
        let why = match why {
            ReserveError::InUse => TAKEN_HERE.to_owned(),
            ReserveError::Bind(error) if error.kind() == io::ErrorKind::AddrInUse => {
                TAKEN_ELSEWHERE.to_owned()
            }
            ReserveError::Bind(error) if error.kind() == io::ErrorKind::Unsupported => {
                "the host does not support this protocol on this address \
                 (SCTP ports are published on IPv4 only)"
                    .to_owned()
            }
            ReserveError::Bind(error) => error.to_string(),
        };

        let host_ip = if host_ip.is_ipv6() {
            format!("[{host_ip}]")
        } else {
            host_ip.to_string()
        };

        let range = if last == port {
            port.to_string()
        } else {
            format!("{}-{last}", request.host_port)
        };

        Err(Failure::new(
            ErrorKind::Internal,
            format!("Bind for {host_ip}:{range} failed: {why}"),
        ))
    }

    fn choose(
        &mut self,
        request: &PortPublish,
        addrs: &[IpAddr],
    ) -> Result<Vec<PublishedPort>, Failure> {
        let (first, last) = DYNAMIC_PORTS;
        for _ in first..=last {
            let port = self.next.clamp(first, last);
            self.next = if port == last { first } else { port + 1 };
            match self.try_reserve_all(request, addrs, port) {
                Ok(taken) => return Ok(taken),
                // The host does not support the IP version or the protocol, so all other ports
                // would fail too.
                Err((_, ReserveError::Bind(error))) if has_no_version(&error) => {
                    return Err(Failure::new(
                        ErrorKind::Internal,
                        format!("cannot publish on {}: {error}", addrs[0]),
                    ));
                }
                Err(_) => {}
            }
        }

        Err(Failure::new(ErrorKind::Internal, "all ports are allocated"))
    }

    /// Records the ports of a container that kept running while the daemon restarted. The companion has
    /// their sockets.
    pub(crate) fn record(&mut self, ports: &[PublishedPort]) {
        for port in ports.iter().filter(|port| !port.is_routed) {
            self.held.entry(port.into()).or_insert(Held::Recorded);
        }
    }

    /// Takes the socket of a reserved port, which remains reserved. Returns `None` if the socket was
    /// already taken or could not be opened.
    pub(crate) fn take(&mut self, key: PortKey) -> Option<OwnedFd> {
        match std::mem::replace(self.held.get_mut(&key)?, Held::Recorded) {
            Held::Socket(socket) => Some(socket),
            Held::Recorded => None,
        }
    }

    /// Reserves a port of the routing mesh. Fails if a container of this node publishes the port,
    /// or if another process uses it.
    pub(crate) fn reserve_mesh(
        &mut self,
        protocol: Protocol,
        port: u16,
    ) -> Result<(), ReserveError> {
        let [ipv4, ipv6] = mesh_keys(protocol, port);
        self.try_reserve(ipv4)?;

        // The mesh also works without IPv6. If another program has the port now, the companion tries
        // again later.
        if let Err(ReserveError::Bind(error)) = self.try_reserve(ipv6)
            && error.kind() == io::ErrorKind::AddrInUse
        {
            self.held.insert(ipv6, Held::Recorded);
        }

        Ok(())
    }

    /// Records a port of the routing mesh after a restart of the daemon. The companion has its sockets.
    /// Returns false if a container of this node publishes the port.
    pub(crate) fn record_mesh(&mut self, protocol: Protocol, port: u16) -> bool {
        let [ipv4, ipv6] = mesh_keys(protocol, port);
        let is_free = self.record_key(ipv4);
        if is_free {
            self.record_key(ipv6);
        }
        is_free
    }

    /// Records a port whose socket the companion has. Returns false if the port is already reserved.
    pub(crate) fn record_key(&mut self, key: PortKey) -> bool {
        let is_free = !self.clashes(key);
        if is_free {
            self.held.insert(key, Held::Recorded);
        }
        is_free
    }

    pub(crate) fn release_key(&mut self, key: PortKey) {
        self.held.remove(&key);
    }

    /// Returns the reserved keys of a port of the routing mesh.
    pub(crate) fn mesh(&self, protocol: Protocol, port: u16) -> impl Iterator<Item = PortKey> {
        let keys = mesh_keys(protocol, port).into_iter();
        keys.filter(move |key| self.held.contains_key(key))
    }

    /// Releases ports.
    pub(crate) fn release(&mut self, ports: &[PublishedPort]) {
        for port in ports.iter().filter(|port| !port.is_routed) {
            self.held.remove(&PortKey::from(port));
        }
    }

    /// Releases a port of the routing mesh.
    pub(crate) fn release_mesh(&mut self, protocol: Protocol, port: u16) {
        for key in mesh_keys(protocol, port) {
            self.held.remove(&key);
        }
    }
}

/// The routing mesh publishes a port on all addresses of the host.
fn mesh_keys(protocol: Protocol, port: u16) -> [PortKey; 2] {
    let addresses: [IpAddr; 2] = [Ipv4Addr::UNSPECIFIED.into(), Ipv6Addr::UNSPECIFIED.into()];
    addresses.map(|host_ip| PortKey {
        protocol,
        port,
        host_ip,
    })
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    fn free_port() -> u16 {
        TcpListener::bind("127.0.0.1:0")
            .unwrap()
            .local_addr()
            .unwrap()
            .port()
    }

    #[test]
    fn a_port_is_given_once_and_all_or_none() {
        let mut table = PortTable::default();
        let one = free_port();
        let two = free_port();
        let first = table
            .reserve(&[PortPublish::new(one, 80, Protocol::Tcp)], None)
            .unwrap();
        let requests = [
            PortPublish::new(two, 81, Protocol::Tcp),
            PortPublish::new(one, 80, Protocol::Tcp),
        ];

        let failure = table.reserve(&requests, None).unwrap_err();
        assert_eq!(
            failure.message,
            format!("Bind for 0.0.0.0:{one} failed: port is already allocated")
        );
        assert!(is_port_taken(&failure));

        table
            .reserve(&[PortPublish::new(two, 81, Protocol::Tcp)], None)
            .unwrap();
        table.release(&first);
        table
            .reserve(&[PortPublish::new(one, 80, Protocol::Tcp)], None)
            .unwrap();
    }

    #[test]
    fn one_address_clashes_with_all_addresses_but_not_with_another() {
        let mut table = PortTable::default();
        let port = free_port();
        let at = |addr: [u8; 4]| PortPublish {
            host_ip: Some(Ipv4Addr::from(addr).into()),
            ..PortPublish::new(port, 80, Protocol::Tcp)
        };

        table.reserve(&[at([127, 0, 0, 1])], None).unwrap();
        table.reserve(&[at([127, 0, 0, 2])], None).unwrap();
        assert!(table.reserve(&[at([127, 0, 0, 1])], None).is_err());
        assert!(
            table
                .reserve(&[PortPublish::new(port, 80, Protocol::Tcp)], None)
                .is_err()
        );

        table
            .reserve(&[PortPublish::new(port, 80, Protocol::Udp)], None)
            .unwrap();
    }

    #[test]
    fn every_address_is_of_both_versions() {
        let mut table = PortTable::default();
        let port = free_port();
        let shown = |ports: &[PublishedPort]| -> Vec<String> {
            ports.iter().map(|port| port.host_ip.to_string()).collect()
        };

        let both = table
            .reserve(&[PortPublish::new(port, 80, Protocol::Tcp)], None)
            .unwrap();
        assert_eq!(shown(&both), ["0.0.0.0", "::"]);
        let local = PortPublish {
            host_ip: Some(Ipv6Addr::LOCALHOST.into()),
            ..PortPublish::new(port, 80, Protocol::Tcp)
        };

        let failure = table
            .reserve(std::slice::from_ref(&local), None)
            .unwrap_err();
        assert_eq!(
            failure.message,
            format!("Bind for [::1]:{port} failed: port is already allocated")
        );

        table.release(&both);
        let one = table.reserve(&[local], None).unwrap();
        assert_eq!(shown(&one), ["::1"]);
        // The selected port is the same for both IP versions.
        let chosen = table
            .reserve(&[PortPublish::new(0, 80, Protocol::Udp)], None)
            .unwrap();
        assert!(
            chosen.len() == 2 && chosen[0].host_port == chosen[1].host_port,
            "{chosen:?}"
        );

        // SCTP ports are published on IPv4 only.
        assert_eq!(
            shown(
                &table
                    .reserve(&[PortPublish::new(port, 80, Protocol::Sctp)], None)
                    .unwrap()
            ),
            ["0.0.0.0"]
        );

        let sctp = PortPublish {
            host_ip: Some(Ipv6Addr::LOCALHOST.into()),
            ..PortPublish::new(port, 80, Protocol::Sctp)
        };

        assert!(
            table
                .reserve(&[sctp], None)
                .unwrap_err()
                .message
                .contains("SCTP ports are published on IPv4 only")
        );
    }

    #[test]
    fn ports_of_the_mesh_are_recorded_unless_a_container_has_them() {
        let mut table = PortTable::default();
        let port = free_port();
        let request = [PortPublish::new(port, 80, Protocol::Tcp)];
        assert!(table.record_mesh(Protocol::Tcp, port));
        assert!(table.reserve(&request, None).is_err());
        table.release_mesh(Protocol::Tcp, port);
        table.reserve(&request, None).unwrap();
        assert!(!table.record_mesh(Protocol::Tcp, port));
    }

    #[test]
    fn other_processes_count() {
        let listener = TcpListener::bind("0.0.0.0:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        let failure = PortTable::default()
            .reserve(&[PortPublish::new(port, 80, Protocol::Tcp)], None)
            .unwrap_err();
        assert_eq!(
            failure.message,
            format!("Bind for 0.0.0.0:{port} failed: address already in use by another process")
        );
    }

    #[test]
    fn ranges_and_free_choice_skip_what_is_taken() {
        let mut table = PortTable::default();
        let chosen: Vec<_> = (0..3)
            .map(|_| {
                table
                    .reserve(&[PortPublish::new(0, 80, Protocol::Tcp)], None)
                    .unwrap()[0]
                    .host_port
            })
            .collect();

        assert!(
            chosen.windows(2).all(|pair| pair[0] < pair[1]) && chosen[0] >= 32768,
            "{chosen:?}"
        );

        let first = chosen[0];
        let range = PortPublish {
            host_port: first,
            host_port_end: first + 20,
            ..PortPublish::new(0, 80, Protocol::Tcp)
        };

        let port = table.reserve(&[range], None).unwrap()[0].host_port;
        assert!(!chosen.contains(&port) && port > first);
    }
}
