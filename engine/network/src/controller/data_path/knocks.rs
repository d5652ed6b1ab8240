//! Checks that the tunnel's port admits new senders.
//!
//! ## Design notes
//! All tunnels send from the port on which they listen. A stateful firewall therefore takes a neighbour's probes for
//! answers, although the port is closed to nodes that this one has not contacted. So neighbours also knock from other
//! ports. WireGuard drops these datagrams, but a raw socket gets a copy of those that the firewalls have admitted. Such
//! a socket slows all UDP input down, and is open only while a knock is missing.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{self, Read as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use shoal_proto::id::NodeId;
use socket2::{Domain, Protocol, SockFilter, Socket, Type};

use super::READ_LIMIT;
use super::findings::ROUNDS;
use crate::error::{NetworkError, Result};
use crate::state::core::Core;

/// The start of a knock, which the sender's id follows. No message of WireGuard begins so.
const TAG: [u8; 4] = *b"shkn";
/// Number of rounds after which the knocks have to arrive again.
const VALID_ROUNDS: u32 = 150;

#[derive(Debug, Default)]
pub(super) struct Knocks {
    port: u16,
    /// For each neighbour, the number of rounds without its knock; `None` once one has arrived.
    awaited: BTreeMap<NodeId, Option<u32>>,
    /// Number of rounds since all knocks have arrived.
    age: u32,
    socket: Option<Socket>,
}

impl Knocks {
    /// Returns the neighbours whose knocks have been missing for several rounds.
    pub(super) fn blocked(&self) -> impl Iterator<Item = NodeId> {
        let all = self.awaited.iter();
        all.filter_map(|(id, rounds)| (*rounds >= Some(ROUNDS)).then_some(*id))
    }

    pub(super) fn have_arrived(&self) -> bool {
        self.awaited.values().all(Option::is_none)
    }

    /// Knocks at the neighbours, and reads their knocks.
    pub(super) fn round(mut self, core: &Core) -> Result<Self> {
        let cluster = core.state.lock().cluster.clone();
        let Some((cluster, record)) = cluster
            .as_ref()
            .and_then(|all| Some((all, all.tunnel.as_ref()?)))
        else {
            return Ok(Self::default());
        };

        let port = record.spec.port;
        let local = cluster.data_path_addr;
        let mut neighbours = record.neighbours.clone();
        neighbours.retain(|_, one| one.answers_probes);
        // A node behind NAT keeps its way to every peer open by itself.
        let senders = neighbours.keys().filter(|_| !local.is_unspecified());
        let heard = self.read();
        self.note(port, senders.copied(), &heard);

        let knock = [&TAG[..], &cluster.node_id.bits().to_be_bytes()].concat();
        let opened = core.host.enter(|| {
            for neighbour in neighbours.values() {
                // The neighbour reports a knock that could not be sent as missing.
                let _ = send(&knock, (neighbour.addr, port).into());
            }
            let socket = self.socket.take();
            let open = || socket.map_or_else(|| listen(local, port), Ok);
            (!self.have_arrived()).then(open).transpose()
        })?;
        self.socket = opened.map_err(NetworkError::io("listen for the knocks of other nodes"))?;
        Ok(self)
    }

    fn note(&mut self, port: u16, senders: impl Iterator<Item = NodeId>, heard: &BTreeSet<NodeId>) {
        self.age += u32::from(self.have_arrived());
        if self.port != port || self.age > VALID_ROUNDS {
            *self = Self {
                port,
                ..Self::default()
            };
        }

        let next = |id| match self.awaited.get(&id) {
            Some(known) => known
                .filter(|_| !heard.contains(&id))
                .map(|rounds| rounds.saturating_add(1)),
            None => Some(0),
        };
        self.awaited = senders.map(|id| (id, next(id))).collect();
    }

    fn read(&self) -> BTreeSet<NodeId> {
        let mut packet = [0; 128];
        let mut receive = || {
            let length = self.socket.as_ref()?.read(&mut packet).ok()?;
            Some(packet[..length].last_chunk().copied())
        };
        let ids = std::iter::from_fn(&mut receive).take(READ_LIMIT).flatten();
        ids.map(|id| NodeId::from_bits(u128::from_be_bytes(id)))
            .collect()
    }
}

fn send(knock: &[u8], target: SocketAddr) -> io::Result<usize> {
    let any: IpAddr = match target {
        SocketAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        SocketAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    };
    UdpSocket::bind((any, 0))?.send_to(knock, target)
}

fn listen(local: IpAddr, port: u16) -> io::Result<Socket> {
    // Only IPv4 passes its own header to a raw socket. The first instruction loads its length.
    let (domain, load_offset) = match local {
        IpAddr::V4(_) => (Domain::IPV4, 0xb1),
        IpAddr::V6(_) => (Domain::IPV6, 0x01),
    };
    let socket = Socket::new(domain, Type::RAW.nonblocking(), Some(Protocol::UDP))?;
    socket.attach_filter(&[
        SockFilter::new(load_offset, 0, 0, 0),
        // Compare the destination port, and then the start of the payload.
        SockFilter::new(0x48, 0, 0, 2),
        SockFilter::new(0x15, 0, 3, port.into()),
        SockFilter::new(0x40, 0, 0, 8),
        SockFilter::new(0x15, 0, 1, u32::from_be_bytes(TAG)),
        // Accept the packet, or refuse it.
        SockFilter::new(0x06, 0, 0, u32::MAX),
        SockFilter::new(0x06, 0, 0, 0),
    ])?;
    Ok(socket)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_missing_knock_stays_a_fault_and_an_old_one_expires() {
        let peer = NodeId::from_bits(2);
        let mut knocks = Knocks::default();
        for (rounds, port, is_heard, expected) in [
            (1, 7946, false, (false, 0)),
            (ROUNDS, 7946, false, (false, 1)),
            (2 * VALID_ROUNDS, 7946, false, (false, 1)),
            (1, 7946, true, (true, 0)),
            (ROUNDS, 7946, false, (true, 0)),
            (VALID_ROUNDS + ROUNDS, 7946, false, (false, 1)),
            (1, 7946, true, (true, 0)),
            (1, 7947, true, (false, 0)),
        ] {
            let heard = BTreeSet::from_iter(is_heard.then_some(peer));
            for _ in 0..rounds {
                knocks.note(port, [peer].into_iter(), &heard);
            }
            let found = (knocks.have_arrived(), knocks.blocked().count());
            assert_eq!(found, expected, "{rounds} rounds on port {port}");
        }
    }
}
