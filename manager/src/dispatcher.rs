//! Sessions with agents. Each agent keeps one stream to a manager of its choice.
//!
//! ## Design notes
//! The work is divided among four kinds of async tasks:
//!
//! - A session ([`session`]) reads the stream of one agent and monitors its heartbeats.
//! - The hub ([`hub`]) follows the store for all sessions of this manager, so that the cost of a
//!   change depends only on the number of affected nodes.
//! - The reporter ([`reporter`]) merges the reports of all sessions into few requests to the
//!   leader.
//! - The sweep ([`sweep`]) compares the node states in the store with the open sessions, and
//!   reports nodes that connected or fell silent. The leader does the same for the nodes of failed
//!   managers ([`orphans`]).
//!
//! Every queue is bounded. An agent that reads too slowly skips changes, and gets its complete set
//! when it has caught up.

mod absence;
mod allowance;
mod doubt;
mod flood;
pub(crate) mod framing;
pub(crate) mod hub;
mod incidents;
pub(crate) mod logs;
pub(crate) mod orphans;
mod overload;
pub(crate) mod questions;
pub(crate) mod reporter;
pub(crate) mod service;
pub(crate) mod session;
pub(crate) mod stall;
pub(crate) mod standing;
pub(crate) mod streams;
pub(crate) mod sweep;
mod twins;
mod volumes;

use std::collections::HashMap;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::{Mutex, MutexGuard};
use shoal_proto::id::NodeId;
use shoal_proto::object::NodeDescription;
use shoal_proto::wire::ManagerMessage;
use shoal_proto::wire::manager_message::Message;
use tokio::sync::{Notify, mpsc, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::Status;

use crate::dispatcher::hub::Command;
use crate::dispatcher::logs::LogBroker;
use crate::dispatcher::overload::Overload;
use crate::dispatcher::questions::Questions;
use crate::dispatcher::reporter::Queues;
use crate::dispatcher::standing::Standing;
use crate::dispatcher::streams::Streams;

/// Size of each agent's queue, in messages.
pub(crate) const OUTBOUND: usize = 64;

/// Even an empty queue has room for 32 items, so they are boxes.
pub(crate) type Outbound = mpsc::Sender<Result<Box<ManagerMessage>, Status>>;

pub(crate) fn message(message: Message) -> Box<ManagerMessage> {
    Box::new(ManagerMessage {
        message: Some(message),
    })
}

/// An open session, as seen by the rest of the manager.
#[derive(Debug, Clone)]
pub(crate) struct SessionHandle {
    /// Number that distinguishes several sessions of one node.
    pub(crate) id: u64,
    pub(crate) outbound: Outbound,
    /// The reason for closing the session. It is set only once.
    pub(crate) closing: watch::Sender<Option<Status>>,
    /// The latest description that the node sent.
    pub(crate) description: Arc<NodeDescription>,
    /// Remote address of the connection.
    pub(crate) addr: std::net::IpAddr,
    /// Level that the cluster had for the node's stored description; `None` until the leader has stored that the
    /// node is ready.
    pub(crate) confirmed_level: Option<u32>,
    attempts: Arc<Mutex<twins::Attempts>>,
}

impl SessionHandle {
    pub(crate) fn close(&self, status: Status) {
        self.closing.send_if_modified(|closing| {
            let first = closing.is_none();
            if first {
                *closing = Some(status);
            }

            first
        });
    }
}

/// A node whose session with this manager has ended or is silent.
#[derive(Debug, Clone)]
pub(crate) struct Absence {
    /// Time of the last sign of life.
    pub(crate) since: Instant,
    pub(crate) message: String,
}

#[derive(Debug, Default)]
pub(crate) struct Sessions {
    pub(crate) live: HashMap<NodeId, SessionHandle>,
    pub(crate) absent: HashMap<NodeId, Absence>,
}

impl Sessions {
    fn responsive(&self) -> impl Iterator<Item = &SessionHandle> {
        let heard = self
            .live
            .iter()
            .filter(|(node, _)| !self.absent.contains_key(node));
        heard.map(|(_, session)| session)
    }

    /// Returns a node's session with this id, unless a newer one has replaced it.
    fn current(&mut self, node: NodeId, id: u64) -> Option<&mut SessionHandle> {
        self.live.get_mut(&node).filter(|live| live.id == id)
    }
}

/// The sessions of this manager, and the queues of the dispatcher's async tasks.
#[derive(Debug, Default)]
pub(crate) struct Dispatcher {
    sessions: Mutex<Sessions>,
    next_id: AtomicU64,
    /// Whether the log has said that an agent knows a newer state than this manager.
    told_of_old_state: AtomicBool,
    standing: Mutex<Standing>,
    /// Cancelled when another manager says that this one is no member any more.
    pub(crate) disowned: CancellationToken,
    /// Wakes the sweep.
    session_changed: Notify,
    overload: Overload,
    overdue: stall::Overdue,
    stretch: absence::StretchInUse,
    pub(crate) hub: OnceLock<mpsc::Sender<Command>>,
    pub(crate) reports: OnceLock<Queues>,
    pub(crate) logs: Arc<LogBroker>,
    pub(crate) questions: Questions,
    pub(crate) streams: Streams,
}

impl Dispatcher {
    pub(crate) fn sessions(&self) -> MutexGuard<'_, Sessions> {
        self.sessions.lock()
    }

    /// Returns the state that decides whether this manager may hold sessions and declare nodes as
    /// down.
    pub(crate) fn standing(&self) -> MutexGuard<'_, Standing> {
        self.standing.lock()
    }

    pub(crate) fn new_session_id(&self) -> u64 {
        self.next_id.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Returns the number of sessions whose agents send heartbeats.
    pub(crate) fn session_count(&self) -> usize {
        self.sessions().responsive().count()
    }

    pub(crate) fn session(&self, node: NodeId) -> Option<SessionHandle> {
        self.sessions().live.get(&node).cloned()
    }

    /// Returns the session of a node, unless the node is silent.
    fn responsive_session(&self, node: NodeId) -> Option<SessionHandle> {
        self.session(node)
            .filter(|_| !self.sessions().absent.contains_key(&node))
    }

    /// Records that the machine at `addr` claims to be a node.
    pub(crate) fn note_rival(&self, node: NodeId, addr: std::net::IpAddr) {
        if let Some(session) = self.session(node) {
            session.attempts.lock().note(addr);
        }
    }

    /// Closes all sessions, because the manager is stopping or cannot commit.
    pub(crate) fn close_all(&self, status: &Status) {
        for session in self.sessions().live.values() {
            session.close(status.clone());
        }
    }
}
