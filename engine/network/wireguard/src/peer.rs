//! The sessions with one peer.

use std::collections::VecDeque;
use std::sync::Arc;

use gotatun::noise::Tunn;
use gotatun::noise::index_table::IndexTable;
use gotatun::noise::rate_limiter::RateLimiter;
use gotatun::packet::{Packet, WgKind};
use gotatun::tun::MtuWatcher;
use gotatun::x25519;

use crate::batch::Path;
use crate::key::{PrivateKey, PublicKey};
use crate::plan::{KEEPALIVE_SECONDS, Peer};

/// Handshakes that one address may begin in a second before it must prove that it is no forgery.
const HANDSHAKES_PER_SECOND: u64 = 100;
/// Maximum number of packets that wait for the handshake with one peer, as in the kernel.
const MAX_WAITING: usize = 128;

/// The device's key, and the state that all its sessions share.
pub(crate) struct Identity {
    pub private: x25519::StaticSecret,
    pub public: x25519::PublicKey,
    pub limiter: Arc<RateLimiter>,
    pub indexes: IndexTable,
}

impl Identity {
    pub(crate) fn new(key: &PrivateKey) -> Self {
        let public = key.public().into();
        Self {
            private: key.secret(),
            public,
            limiter: Arc::new(RateLimiter::new(&public, HANDSHAKES_PER_SECOND)),
            indexes: IndexTable::from_os_rng(),
        }
    }
}

pub(crate) struct PeerState {
    key: PublicKey,
    pub settings: Peer,
    /// Path of the last authentic packet, or to the endpoint of the settings.
    pub path: Path,
    /// `None` until the first handshake. Creating sessions for thousands of peers at once would stop
    /// all packets for a second.
    sessions: Option<Box<Tunn>>,
    /// Packets that wait for a session.
    waiting: VecDeque<Packet>,
}

impl PeerState {
    pub(crate) fn new(key: PublicKey, settings: Peer) -> Self {
        Self {
            key,
            settings,
            path: path_to(settings),
            sessions: None,
            waiting: VecDeque::new(),
        }
    }

    pub(crate) fn change(&mut self, settings: Peer) {
        if settings.endpoint != self.settings.endpoint {
            self.path = path_to(settings);
        }
        self.settings = settings;
    }

    pub(crate) fn end_sessions(&mut self) {
        self.sessions = None;
    }

    pub(crate) fn sessions(&mut self, identity: &Identity) -> &mut Tunn {
        self.sessions.get_or_insert_with(|| {
            Box::new(Tunn::new(
                identity.private.clone(),
                self.key.into(),
                None,
                None,
                identity.indexes.clone(),
                Arc::clone(&identity.limiter),
            ))
        })
    }

    /// Returns the encrypted packet. Without a session, the packet waits, and this returns the start of
    /// a handshake unless one is under way.
    pub(crate) fn encrypt(&mut self, identity: &Identity, packet: Packet) -> Option<WgKind> {
        let sessions = self.sessions(identity);
        let packet = match sessions.encapsulate_with_session(packet) {
            Ok(encrypted) => return Some(encrypted.into()),
            Err(packet) => packet,
        };

        let handshake = sessions.format_handshake_initiation(false);
        if self.waiting.len() == MAX_WAITING {
            self.waiting.pop_front();
        }
        self.waiting.push_back(packet);
        handshake.map(Into::into)
    }

    /// Returns the packets that have waited for a session, encrypted.
    pub(crate) fn release(&mut self, identity: &Identity) -> Vec<WgKind> {
        if self.waiting.is_empty() {
            return Vec::new();
        }

        let waiting = std::mem::take(&mut self.waiting).into_iter();
        let encrypted = waiting.filter_map(|packet| self.encrypt(identity, packet));
        encrypted.collect()
    }

    /// Drops the keepalive packets that have waited for the session that has just begun.
    pub(crate) fn drop_keepalives(&mut self, identity: &Identity) {
        let mut mtu = MtuWatcher::new(0);
        let sessions = self.sessions(identity);
        if sessions.has_active_session() {
            sessions.get_queued_packets(&mut mtu).for_each(drop);
        }
    }

    /// Returns the start of a handshake, unless the peer has a session.
    pub(crate) fn greet(&mut self, identity: &Identity) -> Option<WgKind> {
        let sessions = self.sessions(identity);
        if sessions.has_active_session() {
            return None;
        }
        sessions.format_handshake_initiation(true).map(Into::into)
    }

    /// Returns a handshake or a keepalive packet if one is due.
    pub(crate) fn tick(&mut self, keepalive: bool) -> Option<WgKind> {
        let sessions = self.sessions.as_mut()?;
        let interval = keepalive.then_some(KEEPALIVE_SECONDS);
        if sessions.persistent_keepalive() != interval {
            sessions.set_persistent_keepalive(interval);
        }

        if let Ok(due) = sessions.update_timers() {
            return due;
        }

        // The handshakes have been given up. Behind NAT they go on, because the peer cannot begin one.
        self.waiting.clear();
        self.path = path_to(self.settings);
        let handshake = keepalive.then(|| sessions.format_handshake_initiation(false));
        handshake.flatten().map(Into::into)
    }
}

fn path_to(peer: Peer) -> Path {
    Path {
        remote: peer.endpoint,
        local: None,
    }
}
