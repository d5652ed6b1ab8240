//! A pool of connections to the other managers. Each connection checks the identity of the manager.

use std::collections::{BTreeSet, HashMap};
use std::fmt::Display;
use std::net::SocketAddr;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use shoal_kit::call_format::{CallFormat, FormatChannel};
use shoal_kit::identity::NodeIdentity;
use shoal_kit::tls::{self, DialError, DialOptions};
use shoal_proto::id::NodeId;
use shoal_proto::wire::manager_peer_client::ManagerPeerClient;
use tokio::time::Instant;
use tonic::transport::Channel;

use crate::raft::notices::Notices;
use crate::raft::state::StateCell;

/// Largest message between managers in bytes. A raft entry can contain a large batch of changes, or
/// a config of up to 1000 KiB.
pub(crate) const MESSAGE_LIMIT: usize = 64 << 20;

pub(crate) type PeerClient = ManagerPeerClient<FormatChannel>;

/// The purpose of a connection. Each purpose has its own connection, so that heartbeats and votes
/// do not wait behind log entries, and log entries do not wait behind snapshots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Lane {
    Entries,
    Urgent,
    /// Snapshots, and the logs of services.
    Bulk,
    /// Forwarded requests.
    Requests,
    /// Byte streams to the nodes of the other manager.
    Streams,
}

impl Lane {
    const fn keepalive_timeout(self) -> Duration {
        match self {
            // Nobody can repeat a terminal session, so it has to outlast a short stall.
            Self::Streams => Duration::from_secs(15),
            Self::Entries | Self::Urgent | Self::Bulk | Self::Requests => Duration::from_secs(2),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Hash)]
struct Key {
    node: NodeId,
    addr: SocketAddr,
    lane: Lane,
}

/// Time without an answer after which the log says that a manager is away.
const AWAY_AFTER: Duration = Duration::from_secs(2);

/// A manager that does not answer.
#[derive(Debug)]
struct Silence {
    since: Instant,
    is_told: bool,
}

/// Managers that do not answer.
#[derive(Debug, Default)]
struct Silences(HashMap<NodeId, Silence>);

impl Silences {
    /// Records whether a manager has answered. Returns whether the log has to say so.
    fn note(&mut self, node: NodeId, has_answered: bool, now: Instant) -> bool {
        if has_answered {
            return self.0.remove(&node).is_some_and(|silence| silence.is_told);
        }
        let silence = self.0.entry(node).or_insert(Silence {
            since: now,
            is_told: false,
        });
        let is_away = now.duration_since(silence.since) >= AWAY_AFTER;
        is_away && !std::mem::replace(&mut silence.is_told, is_away)
    }
}

/// The present address of a manager whose address in the raft group is outdated.
#[derive(Debug)]
struct Move {
    now: SocketAddr,
    /// Outdated addresses.
    former: BTreeSet<SocketAddr>,
}

/// Managers that announced another address than the one in the raft group.
#[derive(Debug, Default)]
struct Moves(HashMap<NodeId, Move>);

impl Moves {
    /// Records that a manager has the address `now`, and `recorded` in the raft group. Returns whether
    /// this was unknown.
    fn note(&mut self, node: NodeId, recorded: SocketAddr, now: SocketAddr) -> bool {
        if !self.0.contains_key(&node) && recorded == now {
            return false;
        }

        let entry = self.0.entry(node).or_insert_with(|| Move {
            now: recorded,
            former: BTreeSet::new(),
        });
        let before = std::mem::replace(&mut entry.now, now);
        entry.former.extend([before, recorded]);
        entry.former.remove(&now);
        before != now
    }

    /// Returns the present address of a manager that had the address `addr`.
    fn resolve(&self, node: NodeId, addr: SocketAddr) -> SocketAddr {
        match self.0.get(&node) {
            Some(entry) if entry.former.contains(&addr) => entry.now,
            _ => addr,
        }
    }
}

/// The connection pool. Each connection is opened on first use and reconnects automatically. A new
/// certificate of this node replaces all connections, because an open connection keeps using the
/// old certificate.
#[derive(Debug)]
pub(crate) struct Peers {
    identity: Arc<NodeIdentity>,
    channels: Mutex<(u64, HashMap<Key, Channel>)>,
    connect_timeout: Duration,
    silences: Mutex<Silences>,
    moves: Mutex<Moves>,
    /// Highest level that this manager supports.
    level: u32,
    /// The store, with the names of the nodes and the level of the cluster.
    state: OnceLock<Arc<StateCell>>,
    pub(crate) notices: Arc<Notices>,
    /// Whether this manager leads without a majority. Its messages tell the followers, which cannot see that.
    pub(crate) lacks_majority: AtomicBool,
}

impl Peers {
    pub(crate) fn new(identity: Arc<NodeIdentity>, connect_timeout: Duration, level: u32) -> Self {
        Self {
            identity,
            channels: Mutex::default(),
            connect_timeout,
            silences: Mutex::default(),
            moves: Mutex::default(),
            level,
            state: OnceLock::new(),
            notices: Arc::default(),
            lacks_majority: AtomicBool::new(false),
        }
    }

    /// Sets the store from which the log takes the names of nodes, and calls take their format.
    pub(crate) fn use_state(&self, state: &Arc<StateCell>) {
        self.state.get_or_init(|| Arc::clone(state));
    }

    fn name(&self, node: NodeId) -> String {
        self.state
            .get()
            .map_or_else(|| node.to_string(), |state| state.store().node_name(node))
    }

    /// Records whether a manager has answered. The log says once that a manager is away, and once that it
    /// is back.
    pub(crate) fn note(&self, node: NodeId, addr: SocketAddr, problem: Option<&impl Display>) {
        let mut silences = self.silences.lock();
        if !silences.note(node, problem.is_none(), Instant::now()) {
            return;
        }
        drop(silences);
        let manager = self.name(node);
        match problem {
            Some(error) => tracing::warn!(manager, %addr, %error, "a manager does not answer"),
            None => tracing::info!(manager, %addr, "a manager answers again"),
        }
    }

    /// Records the present address of a manager. `recorded` is its address in the raft group.
    pub(crate) fn moved(&self, node: NodeId, recorded: SocketAddr, now: SocketAddr) {
        if self.moves.lock().note(node, recorded, now) {
            let manager = self.name(node);
            tracing::info!(manager, former = %recorded, addr = %now, "a manager has another address");
        }
    }

    /// Returns the present address of the manager that has `addr` in the raft group.
    pub(crate) fn present_addr(&self, node: NodeId, addr: SocketAddr) -> SocketAddr {
        self.moves.lock().resolve(node, addr)
    }

    /// Returns a client for the manager of `node`, which has the address `addr` in the raft group.
    pub(crate) fn client(
        &self,
        node: NodeId,
        addr: SocketAddr,
        lane: Lane,
    ) -> Result<PeerClient, DialError> {
        self.client_at(node, self.present_addr(node, addr), lane)
    }

    /// Returns a client that looks for the manager of `node` at exactly this address.
    pub(crate) fn client_at(
        &self,
        node: NodeId,
        addr: SocketAddr,
        lane: Lane,
    ) -> Result<PeerClient, DialError> {
        let generation = *self.identity.generations().borrow();
        let mut channels = self.channels.lock();
        if channels.0 != generation {
            channels.0 = generation;
            channels.1.clear();
        }

        let key = Key { node, addr, lane };
        let channel = match channels.1.get(&key) {
            Some(channel) => channel.clone(),
            None => {
                let options = DialOptions {
                    node: Some(node),
                    connect_timeout: self.connect_timeout,
                    keepalive_interval: Duration::from_secs(2),
                    keepalive_timeout: lane.keepalive_timeout(),
                    keepalive_while_idle: false,
                };
                let channel = tls::lazy_channel(&self.identity, &addr.to_string(), options)?;
                channels.1.insert(key, channel.clone());
                channel
            }
        };
        drop(channels);
        let mut format = CallFormat::oldest(self.level);
        if let Some(state) = self.state.get() {
            format.format = format.format.max(state.load().store.level());
        }
        Ok(client_over(channel, format))
    }

    /// Drops the connections to a removed manager.
    pub(crate) fn forget(&self, node: NodeId) {
        let mut silences = self.silences.lock();
        silences.0.remove(&node);
        drop(silences);
        self.moves.lock().0.remove(&node);
        self.channels.lock().1.retain(|key, _| key.node != node);
    }
}

pub(crate) fn client_over(channel: Channel, format: CallFormat) -> PeerClient {
    ManagerPeerClient::new(format.on(channel))
        .max_decoding_message_size(MESSAGE_LIMIT)
        .max_encoding_message_size(MESSAGE_LIMIT)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_log_says_once_that_a_manager_is_away_and_once_that_it_is_back() {
        let mut silences = Silences::default();
        let node = NodeId::from_bits(1);
        let start = Instant::now();
        let told: Vec<_> = (0..50_u32)
            .map(|step| silences.note(node, false, start + step * Duration::from_millis(100)))
            .collect();
        assert_eq!(told.iter().position(|told| *told), Some(20));
        assert_eq!(told.iter().filter(|told| **told).count(), 1);
        assert!(silences.note(node, true, start));
        assert!(!silences.note(node, true, start));
        // A single lost message is not worth a line.
        assert!(!silences.note(node, false, start));
        assert!(!silences.note(node, true, start));
    }
    #[test]
    fn a_manager_is_found_at_its_newest_address() {
        let mut moves = Moves::default();
        let node = NodeId::from_bits(1);
        let addr = |last: u8| SocketAddr::from(([10, 0, 0, last], 2377));
        assert!(!moves.note(node, addr(1), addr(1)));
        assert!(moves.note(node, addr(1), addr(2)));
        assert!(!moves.note(node, addr(1), addr(2)));
        assert_eq!(moves.resolve(node, addr(1)), addr(2));
        assert_eq!(moves.resolve(NodeId::from_bits(2), addr(1)), addr(1));

        // It moves on before the raft group knows the second address.
        assert!(moves.note(node, addr(1), addr(3)));
        assert_eq!(moves.resolve(node, addr(1)), addr(3));
        assert_eq!(moves.resolve(node, addr(2)), addr(3));

        // It returns to the first one.
        assert!(moves.note(node, addr(3), addr(1)));
        assert_eq!(moves.resolve(node, addr(3)), addr(1));
        assert_eq!(moves.resolve(node, addr(1)), addr(1));
    }
}
