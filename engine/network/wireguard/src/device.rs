//! Finds the peer for each packet, and lets a peer send only from its own address.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::time::Duration;

use bytes::BytesMut;
use gotatun::noise::TunnResult;
use gotatun::noise::handshake::parse_handshake_anon;
use gotatun::packet::{Packet, WgKind};

use crate::batch::{Incoming, Outgoing, Output, Path};
use crate::checksum::{IPV4_BYTES, get};
use crate::header::Header;
use crate::key::PublicKey;
use crate::peer::{Identity, PeerState};
use crate::plan::{Change, Peer, Settings};
use crate::segment;

/// Handshakes that one call of [`Device::greet`] begins. They take about two milliseconds.
const GREETINGS_AT_ONCE: usize = 8;

/// A WireGuard device for IPv4 packets.
///
/// Packets collect in batches. Call [`Self::flush`] before waiting for more packets.
pub struct Device {
    /// `None` until the device gets a key.
    identity: Option<Identity>,
    keepalive: bool,
    mtu: usize,
    peers: BTreeMap<PublicKey, PeerState>,
    by_address: BTreeMap<Ipv4Addr, PublicKey>,
    /// Peers with which a handshake is yet to begin.
    ungreeted: BTreeSet<PublicKey>,
    sender: Sender,
    incoming: Incoming,
}

/// Sends datagrams, and notes the sessions that they announce.
#[derive(Default)]
struct Sender {
    outgoing: Outgoing,
    /// Peers by the index of a session, which their datagrams carry.
    by_index: BTreeMap<u32, PublicKey>,
}

impl Sender {
    fn send(&mut self, key: &PublicKey, path: Path, message: WgKind, output: &mut dyn Output) {
        let index = match &message {
            WgKind::HandshakeInit(message) => Some(message.sender_idx.get()),
            WgKind::HandshakeResp(message) => Some(message.sender_idx.get()),
            WgKind::CookieReply(_) | WgKind::Data(_) => None,
        };
        if let Some(index) = index {
            self.by_index.insert(index, *key);
        }
        self.outgoing.push(path, &Packet::from(message), output);
    }
}

impl Device {
    /// Interval at which [`Self::tick`] must be called.
    pub const TICK: Duration = Duration::from_millis(250);

    /// `joins` tells whether the TUN device accepts several UDP datagrams in one packet.
    pub fn new(joins: bool) -> Self {
        Self {
            identity: None,
            keepalive: false,
            mtu: 0,
            peers: BTreeMap::new(),
            by_address: BTreeMap::new(),
            ungreeted: BTreeSet::new(),
            sender: Sender::default(),
            incoming: Incoming::new(joins),
        }
    }

    pub fn settings(&self) -> Settings {
        let peers = self.peers.iter();
        Settings {
            key: self.identity.as_ref().map(|own| own.public.to_bytes()),
            keepalive: self.keepalive,
            peers: peers.map(|(key, peer)| (*key, peer.settings)).collect(),
        }
    }

    pub fn has_key(&self) -> bool {
        self.identity.is_some()
    }

    /// Sets the length in bytes beyond which no packet is padded.
    pub fn set_mtu(&mut self, mtu: usize) {
        self.mtu = mtu;
    }

    /// Applies changes. Call [`Self::greet`] next.
    pub fn change(&mut self, changes: Vec<Change>) {
        for change in changes {
            match change {
                Change::Remove(key) => drop(self.peers.remove(&key)),
                Change::Key(key) => {
                    self.identity = Some(Identity::new(&key));
                    self.sender.by_index.clear();
                    self.peers.values_mut().for_each(PeerState::end_sessions);
                    self.ungreeted.extend(self.peers.keys());
                }
                Change::Keepalive(keepalive) => self.keepalive = keepalive,
                Change::Put(key, settings) => {
                    self.put(key, settings);
                    self.ungreeted.insert(key);
                }
                Change::PutQuietly(key, settings) => self.put(key, settings),
            }
        }

        let peers = self.peers.iter();
        self.by_address = peers
            .map(|(key, peer)| (peer.settings.address, *key))
            .collect();
    }

    fn put(&mut self, key: PublicKey, settings: Peer) {
        let peer = self.peers.entry(key);
        peer.or_insert_with(|| PeerState::new(key, settings))
            .change(settings);
    }

    /// Begins a few of the handshakes that changes have made necessary. Returns whether more are left.
    pub fn greet(&mut self, output: &mut dyn Output) -> bool {
        let Some(identity) = &self.identity else {
            return false;
        };

        for key in std::iter::from_fn(|| self.ungreeted.pop_first()).take(GREETINGS_AT_ONCE) {
            if let Some(peer) = self.peers.get_mut(&key)
                && let Some(handshake) = peer.greet(identity)
            {
                self.sender.send(&key, peer.path, handshake, output);
            }
        }
        !self.ungreeted.is_empty()
    }

    /// Repeats handshakes, renews and ends sessions, and sends keepalive packets.
    pub fn tick(&mut self, output: &mut dyn Output) {
        let Some(identity) = &self.identity else {
            return;
        };

        identity.limiter.try_reset_count();
        let indexes = &identity.indexes;
        self.sender
            .by_index
            .retain(|index, _| indexes.in_use(*index));
        for (key, peer) in &mut self.peers {
            if let Some(message) = peer.tick(self.keepalive) {
                self.sender.send(key, peer.path, message, output);
            }
        }
    }

    /// Encrypts a packet of the TUN device, which begins with its header. Drops a packet that is for
    /// no peer.
    pub fn encrypt(&mut self, frame: &[u8], output: &mut dyn Output) {
        if let Some((header, packet)) = frame.split_first_chunk()
            && let Some((_, destination)) = addresses(packet)
            && let Some(identity) = &self.identity
            && let Some(key) = self.by_address.get(&destination)
            && let Some(peer) = self.peers.get_mut(key)
        {
            segment::split(&Header::parse(header), packet, |mut packet| {
                let padded = packet.len().next_multiple_of(16).min(self.mtu);
                packet.resize(padded.max(packet.len()), 0);
                if let Some(message) = peer.encrypt(identity, Packet::from_bytes(packet)) {
                    self.sender.send(key, peer.path, message, output);
                }
            });
        }
    }

    /// Decrypts a batch of datagrams with `size` bytes each. Drops those that are not authentic.
    pub fn decrypt(&mut self, path: Path, datagrams: &[u8], size: usize, output: &mut dyn Output) {
        for datagram in datagrams.chunks(size.max(1)) {
            self.receive(path, datagram, output);
        }
    }

    fn receive(&mut self, path: Path, datagram: &[u8], output: &mut dyn Output) -> Option<()> {
        let identity = self.identity.as_ref()?;
        let datagram = Packet::from_bytes(BytesMut::from(datagram));
        let message = match identity.limiter.verify_packet(path.remote, datagram) {
            Ok(message) => message,
            Err(TunnResult::WriteToNetwork(cookie)) => {
                self.sender
                    .outgoing
                    .push(path, &Packet::from(cookie), output);
                return None;
            }
            Err(_) => return None,
        };

        let key = self.claimed_sender(identity, &message)?;
        let peer = self.peers.get_mut(&key)?;
        let is_response = matches!(message, WgKind::HandshakeResp(_));
        match peer.sessions(identity).handle_incoming_packet(message) {
            // A cookie does not prove who has sent it.
            TunnResult::Done | TunnResult::Err(_) => return None,
            TunnResult::WriteToNetwork(answer) => {
                peer.path = path;
                self.sender.send(&key, path, answer, output);
                // The responder may use a session only after the first packet has arrived in it.
                if !is_response {
                    return None;
                }
                peer.drop_keepalives(identity);
            }
            TunnResult::WriteToTunnel(padded) => {
                peer.path = path;
                if let Some(packet) = sent_from(peer.settings.address, &padded) {
                    self.incoming.push(packet, output);
                }
            }
        }

        for message in peer.release(identity) {
            self.sender.send(&key, path, message, output);
        }
        Some(())
    }

    /// Returns the peer whose sessions can tell whether a message is authentic.
    fn claimed_sender(&self, identity: &Identity, message: &WgKind) -> Option<PublicKey> {
        let index = match message {
            WgKind::HandshakeInit(message) => {
                let half = parse_handshake_anon(&identity.private, &identity.public, message);
                return Some(half.ok()?.peer_static_public);
            }
            WgKind::HandshakeResp(message) => message.receiver_idx,
            WgKind::CookieReply(message) => message.receiver_idx,
            WgKind::Data(message) => message.header.receiver_idx,
        };
        self.sender.by_index.get(&index.get()).copied()
    }

    /// Passes the unfinished batches on.
    pub fn flush(&mut self, output: &mut dyn Output) {
        self.sender.outgoing.flush(output);
        self.incoming.flush(output);
    }
}

/// Returns the source and the destination of an IPv4 packet.
fn addresses(packet: &[u8]) -> Option<(Ipv4Addr, Ipv4Addr)> {
    let header = packet.first_chunk::<IPV4_BYTES>()?;
    let [first, .., a, b, c, d, e, f, g, h] = *header;
    (first >> 4 == 4).then_some(([a, b, c, d].into(), [e, f, g, h].into()))
}

/// Returns a decrypted packet without its padding, if its source is `allowed`.
fn sent_from(allowed: Ipv4Addr, padded: &[u8]) -> Option<&[u8]> {
    addresses(padded).filter(|(source, _)| *source == allowed)?;
    let packet = padded.get(..usize::from(get(padded, 2)));
    packet.filter(|packet| packet.len() >= IPV4_BYTES)
}

#[cfg(test)]
mod tests;
