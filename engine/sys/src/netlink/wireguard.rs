//! Keys and peers of the kernel's WireGuard devices, as `linux/wireguard.h` describes them.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use super::{NetlinkError, NetlinkSocket, Request, attribute, attributes};

const GENL_ID_CTRL: u16 = 16;
const CTRL_CMD_GETFAMILY: u8 = 3;
const CTRL_ATTR_FAMILY_ID: u16 = 1;
const CTRL_ATTR_FAMILY_NAME: u16 = 2;
const VERSION: u8 = 1;
const WG_CMD_GET_DEVICE: u8 = 0;
const WG_CMD_SET_DEVICE: u8 = 1;
const WGDEVICE_A_IFNAME: u16 = 2;
const WGDEVICE_A_PRIVATE_KEY: u16 = 3;
const WGDEVICE_A_PUBLIC_KEY: u16 = 4;
const WGDEVICE_A_LISTEN_PORT: u16 = 6;
const WGDEVICE_A_PEERS: u16 = 8;
const WGPEER_A_PUBLIC_KEY: u16 = 1;
const WGPEER_A_FLAGS: u16 = 3;
const WGPEER_A_ENDPOINT: u16 = 4;
const WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL: u16 = 5;
const WGPEER_A_LAST_HANDSHAKE_TIME: u16 = 6;
const WGPEER_A_ALLOWEDIPS: u16 = 9;
const WGPEER_F_REMOVE_ME: u32 = 1;
const WGPEER_F_REPLACE_ALLOWEDIPS: u32 = 2;
const WGPEER_F_UPDATE_ONLY: u32 = 4;
const WGALLOWEDIP_A_FAMILY: u16 = 1;
const WGALLOWEDIP_A_IPADDR: u16 = 2;
const WGALLOWEDIP_A_CIDR_MASK: u16 = 3;
const AF_INET: u16 = 2;
const AF_INET6: u16 = 10;

/// A public or private key.
pub type Key = [u8; 32];

/// A device, without its private key.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Device {
    /// Public key; `None` if the device has no private key.
    pub key: Option<Key>,
    pub port: u16,
    pub peers: BTreeMap<Key, Peer>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Peer {
    /// Address from which the peer's last packet came, or which was set after that packet.
    pub endpoint: Option<SocketAddr>,
    /// Networks from which the peer may send, each with its prefix length.
    pub allowed: Vec<(IpAddr, u8)>,
    /// Interval of keepalive packets; 0 if there are none.
    pub keepalive_seconds: u16,
    /// Time of the last handshake in seconds since 1970; 0 if there was none.
    pub handshake_seconds: i64,
}

/// Builds the requests for one device. They need a socket of [`super::Family::Generic`] in the
/// namespace of the device.
#[derive(Debug, Clone, Copy)]
pub struct WireGuard {
    family: u16,
    name: &'static str,
}

impl WireGuard {
    /// Returns `None` if the kernel has no WireGuard. The kernel loads its module for this request.
    /// The device `name` need not exist yet.
    pub fn find(
        socket: &mut NetlinkSocket,
        name: &'static str,
    ) -> Result<Option<Self>, NetlinkError> {
        let request = Request::new(GENL_ID_CTRL, 0, "look for WireGuard")
            .body(&[CTRL_CMD_GETFAMILY, VERSION])
            .attr_str(CTRL_ATTR_FAMILY_NAME, "wireguard");
        let message = match socket.get(&request) {
            Err(error) if error.missing() => return Ok(None),
            other => other?,
        };

        let family = attribute(after_header(&message.body), CTRL_ATTR_FAMILY_ID);
        Ok(family.map(u16_of).map(|family| Self { family, name }))
    }

    fn request(self, command: u8, what: &'static str) -> Request {
        Request::new(self.family, 0, what)
            .body(&[command, VERSION])
            .attr_str(WGDEVICE_A_IFNAME, self.name)
    }

    pub fn read(self, socket: &mut NetlinkSocket) -> Result<Device, NetlinkError> {
        let request = self.request(WG_CMD_GET_DEVICE, "read the WireGuard device");
        let mut device = Device::default();
        for message in socket.dump(&request)? {
            parse(&mut device, after_header(&message.body));
        }
        Ok(device)
    }

    /// Returns a request that sets the private key, and ends all sessions. The request contains the key,
    /// so it must not be logged.
    pub fn set_key(self, private: &Key) -> Request {
        self.request(WG_CMD_SET_DEVICE, "set the key of WireGuard")
            .attr(WGDEVICE_A_PRIVATE_KEY, private)
    }

    /// Returns a request that lets the device listen on a UDP port of all addresses.
    pub fn set_port(self, port: u16) -> Request {
        self.request(WG_CMD_SET_DEVICE, "set the port of WireGuard")
            .attr(WGDEVICE_A_LISTEN_PORT, &port.to_ne_bytes())
    }

    fn peer(
        self,
        what: &'static str,
        key: &Key,
        flags: u32,
        fill: impl FnOnce(&mut Request),
    ) -> Request {
        let request = self.request(WG_CMD_SET_DEVICE, what);
        request.nest(WGDEVICE_A_PEERS, |peers| {
            peers.put_nest(0, |peer| {
                peer.put(WGPEER_A_PUBLIC_KEY, key);
                peer.put_u32(WGPEER_A_FLAGS, flags);
                fill(peer);
            });
        })
    }

    /// Returns a request that adds or changes a peer, which may send only from `address`. An existing
    /// peer keeps its session.
    pub fn put_peer(self, key: &Key, endpoint: SocketAddr, address: Ipv4Addr) -> Request {
        let what = "set a peer of WireGuard";
        self.peer(what, key, WGPEER_F_REPLACE_ALLOWEDIPS, |peer| {
            peer.put(WGPEER_A_ENDPOINT, &socket_address(endpoint));
            peer.put_nest(WGPEER_A_ALLOWEDIPS, |list| {
                list.put_nest(0, |allowed| {
                    allowed.put(WGALLOWEDIP_A_FAMILY, &AF_INET.to_ne_bytes());
                    allowed.put(WGALLOWEDIP_A_IPADDR, &address.octets());
                    allowed.put(WGALLOWEDIP_A_CIDR_MASK, &[32]);
                });
            });
        })
    }

    /// Returns a request that sets the interval of a peer's keepalive packets; 0 ends them. When the
    /// interval changes from 0, the kernel sends a packet at once, after a handshake if it needs one.
    pub fn set_keepalive(self, key: &Key, seconds: u16) -> Request {
        let what = "set the keepalive interval of WireGuard";
        self.peer(what, key, WGPEER_F_UPDATE_ONLY, |peer| {
            peer.put(
                WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL,
                &seconds.to_ne_bytes(),
            );
        })
    }

    pub fn remove_peer(self, key: &Key) -> Request {
        self.peer(
            "remove a peer of WireGuard",
            key,
            WGPEER_F_REMOVE_ME,
            |_| {},
        )
    }
}

fn after_header(body: &[u8]) -> &[u8] {
    body.get(4..).unwrap_or_default()
}

fn u16_of(bytes: &[u8]) -> u16 {
    bytes.first_chunk().map_or(0, |b| u16::from_ne_bytes(*b))
}

/// Encodes a `sockaddr_in` or a `sockaddr_in6`.
fn socket_address(address: SocketAddr) -> Vec<u8> {
    let port = address.port().to_be_bytes();
    match address {
        SocketAddr::V4(address) => {
            let family = AF_INET.to_ne_bytes();
            [&family[..], &port, &address.ip().octets(), &[0; 8]].concat()
        }
        SocketAddr::V6(address) => {
            let family = AF_INET6.to_ne_bytes();
            let scope = address.scope_id().to_ne_bytes();
            [&family[..], &port, &[0; 4], &address.ip().octets(), &scope].concat()
        }
    }
}

fn parse_socket_address(bytes: &[u8]) -> Option<SocketAddr> {
    let port = u16::from_be_bytes(*bytes.get(2..)?.first_chunk()?);
    let address = match u16_of(bytes) {
        AF_INET => bytes.get(4..8),
        _ => bytes.get(8..24),
    };
    Some(SocketAddr::new(parse_address(address?)?, port))
}

fn parse_address(bytes: &[u8]) -> Option<IpAddr> {
    let short = <[u8; 4]>::try_from(bytes).map(IpAddr::from);
    short.or(<[u8; 16]>::try_from(bytes).map(IpAddr::from)).ok()
}

/// Adds one message of a dump. The kernel spreads the peers, and even one peer, over several messages.
fn parse(device: &mut Device, bytes: &[u8]) {
    for (kind, value) in attributes(bytes) {
        match kind {
            WGDEVICE_A_PUBLIC_KEY => device.key = value.try_into().ok(),
            WGDEVICE_A_LISTEN_PORT => device.port = u16_of(value),
            WGDEVICE_A_PEERS => attributes(value).for_each(|(_, peer)| parse_peer(device, peer)),
            _ => {}
        }
    }
}

fn parse_peer(device: &mut Device, bytes: &[u8]) {
    let Some(Ok(key)) = attribute(bytes, WGPEER_A_PUBLIC_KEY).map(Key::try_from) else {
        return;
    };
    let network = |(_, bytes)| {
        let address = parse_address(attribute(bytes, WGALLOWEDIP_A_IPADDR)?)?;
        Some((
            address,
            *attribute(bytes, WGALLOWEDIP_A_CIDR_MASK)?.first()?,
        ))
    };

    let peer = device.peers.entry(key).or_default();
    for (kind, value) in attributes(bytes) {
        match kind {
            WGPEER_A_ENDPOINT => peer.endpoint = parse_socket_address(value),
            WGPEER_A_PERSISTENT_KEEPALIVE_INTERVAL => peer.keepalive_seconds = u16_of(value),
            WGPEER_A_LAST_HANDSHAKE_TIME => {
                peer.handshake_seconds = value.first_chunk().map_or(0, |b| i64::from_ne_bytes(*b));
            }
            WGPEER_A_ALLOWEDIPS => peer.allowed.extend(attributes(value).filter_map(network)),
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::netlink::HEADER;

    #[test]
    fn a_device_is_read_from_several_messages() {
        let wireguard = WireGuard {
            family: 30,
            name: "wg0",
        };
        let address = Ipv4Addr::new(10, 0, 0, 7);
        for endpoint in ["192.0.2.1:4790", "[2001:db8::1]:4790"] {
            let endpoint = endpoint.parse().unwrap();
            let mut device = Device::default();
            // Requests and answers have the same attributes.
            for request in [
                wireguard.set_port(4790),
                wireguard.put_peer(&[7; 32], endpoint, address),
                wireguard.set_keepalive(&[7; 32], 25),
            ] {
                parse(&mut device, after_header(&request.bytes[HEADER..]));
            }

            let peer = Peer {
                endpoint: Some(endpoint),
                allowed: vec![(address.into(), 32)],
                keepalive_seconds: 25,
                handshake_seconds: 0,
            };
            assert_eq!(device.port, 4790);
            assert_eq!(device.peers, BTreeMap::from([([7; 32], peer)]));
        }
    }
}
