//! The state that all parts of one manager share.

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver as _;
use parking_lot::Mutex;
use shoal_kit::clock::Clock;
use shoal_kit::entropy::Entropy;
use shoal_kit::identity::NodeIdentity;
use shoal_kit::tls::PeerInfo;
use shoal_manager_core::services::timeline::TOLERANCE;
use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::flaw::Flaw;
use shoal_proto::id::NodeId;
use shoal_proto::level::LEVEL;
use shoal_proto::object::Cluster;
use shoal_proto::spec::NodeRole;
use shoal_proto::time::Timestamp;
use tokio::sync::{Notify, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tonic::{Request, Status};

use crate::ca::Signer;
use crate::ca::service::removed;
use crate::control::confirm::Confirmations;
use crate::dispatcher::Dispatcher;
use crate::duty::Outside;
use crate::images::advisories::MatchSoftware;
use crate::images::copies::Copies;
use crate::images::logins::FindLogin;
use crate::images::spread::Spread;
use crate::images::tags::LocalTags;
use crate::manager::level::RewriteFiles;
use crate::raft::agreement::Comparisons;
use crate::raft::node::RaftNode;
use crate::raft::pace::Timing;
use crate::raft::peers::{Lane, PeerClient, Peers};
use crate::raft::storage::database::{Disk, system_disk};
use crate::seal::autolock::LockState;

#[derive(Clone)]
pub struct ManagerOptions {
    /// Cluster directory of the node, `<data-root>/cluster`. The manager keeps its raft files in
    /// the subdirectory `raft/`.
    pub data_dir: PathBuf,
    /// Identity of the node, with a manager certificate.
    pub identity: Arc<NodeIdentity>,
    /// Address under which other nodes reach the cluster port at the start. Later changes are passed to
    /// [`crate::ManagerHandle::set_advertise_addr`].
    pub advertise_addr: SocketAddr,
    /// Address to which the cluster port is bound.
    pub listen_addr: SocketAddr,
    /// Address to which other nodes send overlay traffic; `None` selects the advertised address.
    pub data_path_addr: Option<IpAddr>,
    pub clock: Arc<dyn Clock>,
    /// Source of ids, keys and random delays.
    pub entropy: Entropy,
    /// Time limits of the raft group.
    pub timing: Timing,
    /// Opens the files of the log.
    pub disk: Arc<dyn Disk>,
    /// Knows new credentials for private images.
    pub logins: Option<Arc<dyn FindLogin>>,
    /// Knows the images of the node.
    pub tags: Option<Arc<dyn LocalTags>>,
    pub advisories: Option<Arc<dyn MatchSoftware>>,
    /// `None` if the leader has no duties.
    pub outside: Option<Arc<dyn Outside>>,
    /// Ends the duties before the manager. A daemon that stops its containers would otherwise make backups fail.
    pub end_of_duties: CancellationToken,
    /// Highest level that this manager supports, and the level of a cluster that it creates. Tests
    /// change it to imitate other releases.
    pub level: u32,
    /// Runs after the format of `data_dir` has risen, before the cluster relies on the new format.
    pub rewrite_files: RewriteFiles,
    /// Returns the free memory of the process to the system. May block.
    pub release_memory: fn(),
}

impl std::fmt::Debug for ManagerOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ManagerOptions")
            .field("data_dir", &self.data_dir)
            .field("advertise_addr", &self.advertise_addr)
            .field("listen_addr", &self.listen_addr)
            .finish_non_exhaustive()
    }
}

impl ManagerOptions {
    /// Creates options with default timing and randomness from the system.
    pub fn new(
        data_dir: PathBuf,
        identity: Arc<NodeIdentity>,
        advertise_addr: SocketAddr,
        listen_addr: SocketAddr,
    ) -> Self {
        let clock = Arc::clone(identity.clock());
        Self {
            data_dir,
            identity,
            advertise_addr,
            listen_addr,
            data_path_addr: None,
            clock,
            entropy: Entropy::from_system(),
            timing: Timing::default(),
            disk: system_disk(),
            logins: None,
            advisories: None,
            tags: None,
            outside: None,
            end_of_duties: CancellationToken::new(),
            level: LEVEL,
            rewrite_files: |_| Ok(()),
            release_memory: || (),
        }
    }

    pub(crate) fn raft_dir(&self) -> PathBuf {
        self.data_dir.join("raft")
    }
}

/// Error messages of the leader's loops; `None` if a loop is running well.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Health {
    pub reconcile: Option<String>,
    pub membership: Option<String>,
}

pub(crate) struct Inner {
    pub(crate) options: ManagerOptions,
    pub(crate) raft: Arc<RaftNode>,
    pub(crate) peers: Arc<Peers>,
    pub(crate) signer: Signer,
    /// Held while the leader stores the use of a limited join token.
    pub(crate) counting_tokens: tokio::sync::Mutex<()>,
    pub(crate) dispatcher: Dispatcher,
    pub(crate) spread: Spread,
    pub(crate) copies: Copies,
    pub(crate) stop: CancellationToken,
    pub(crate) health: watch::Sender<Health>,
    pub(crate) lock_state: watch::Sender<LockState>,
    /// The reason why this manager is no member of its cluster any more; see `revive::fence`.
    pub(crate) retired: watch::Sender<Option<String>>,
    /// See [`crate::ManagerHandle::set_session_managers`].
    pub(crate) session_managers: watch::Sender<Vec<String>>,
    last_time: Mutex<Timestamp>,
    /// Address under which other nodes reach the cluster port at present.
    pub(crate) advertised: watch::Sender<SocketAddr>,
    /// Held while this manager changes the members of the raft group, so that only one change runs
    /// at a time.
    pub(crate) changing_members: tokio::sync::Mutex<()>,
    pub(crate) confirmations: Confirmations,
    pub(crate) comparisons: Comparisons,
    /// Notified when another manager announces itself, as each one does after its start.
    pub(crate) announced: Notify,
}

impl Inner {
    pub(crate) fn new(options: ManagerOptions, raft: Arc<RaftNode>, peers: Arc<Peers>) -> Self {
        Self {
            signer: Signer::of_manager(&options),
            advertised: watch::Sender::new(options.advertise_addr),
            options,
            raft,
            peers,
            counting_tokens: tokio::sync::Mutex::default(),
            dispatcher: Dispatcher::default(),
            spread: Spread::default(),
            copies: Copies::default(),
            stop: CancellationToken::new(),
            health: watch::Sender::new(Health::default()),
            lock_state: watch::Sender::default(),
            retired: watch::Sender::new(None),
            session_managers: watch::Sender::default(),
            last_time: Mutex::new(Timestamp::ZERO),
            changing_members: tokio::sync::Mutex::default(),
            confirmations: Confirmations::default(),
            comparisons: Comparisons::default(),
            announced: Notify::new(),
        }
    }

    pub(crate) fn identity(&self) -> &Arc<NodeIdentity> {
        &self.options.identity
    }

    pub(crate) fn node_id(&self) -> NodeId {
        self.options.identity.node_id()
    }

    pub(crate) fn entropy(&self) -> Entropy {
        self.options.entropy.clone()
    }

    /// Returns the current time. It stands still while the clock makes up for a small step back. After
    /// a large one, the clock was wrong before, and the time follows it.
    pub(crate) fn now(&self) -> Timestamp {
        let mut last = self.last_time.lock();
        let now = self.options.clock.now();
        if last.since(now) > TOLERANCE && !Flaw::TimeStaysAhead.is_planted() {
            *last = now;
        }

        *last = now.max(*last);
        *last
    }

    /// Returns the address under which other nodes reach this manager.
    pub(crate) fn advertise_addr(&self) -> SocketAddr {
        *self.advertised.borrow()
    }

    /// Returns the latest store of this manager, which may lag behind the leader.
    pub(crate) fn store(&self) -> Store {
        self.raft.cell().store()
    }

    /// Waits until `find` finds a value in the cluster. Returns `None` if the manager has stopped.
    pub(crate) async fn until_cluster<T>(&self, find: fn(&Cluster) -> Option<T>) -> Option<T> {
        let mut states = self.raft.cell().subscribe_to_cluster();
        loop {
            if let Some(found) = self
                .raft
                .cell()
                .load()
                .store
                .cluster()
                .and_then(|cluster| find(cluster))
            {
                return Some(found);
            }
            states.changed().await.ok()?;
        }
    }

    pub(crate) fn heartbeat_period(&self) -> Duration {
        self.raft
            .cell()
            .load()
            .store
            .cluster()
            .map_or(Duration::from_secs(1), |cluster| {
                cluster.spec.heartbeat_period
            })
    }

    /// Returns whether this manager recently had contact with a leader that has a majority.
    pub(crate) fn in_contact(&self, period: Duration) -> bool {
        self.contact_ends(period)
            .is_some_and(|end| Instant::now() < end)
    }

    /// Returns the time until which the last contact with a leader counts; `None` if there was none.
    pub(crate) fn contact_ends(&self, period: Duration) -> Option<Instant> {
        // An election takes less time than this.
        Some(self.raft.contact()? + period.max(self.raft.pace.silence()))
    }

    /// Returns whether a leader would count this manager as reachable.
    pub(crate) fn has_leader(&self) -> bool {
        let silence = self.raft.pace.silence();
        let heard = self.raft.last_heard();
        heard.is_some_and(|at| at.elapsed() < silence)
    }

    /// Returns a client for the leader, if it is another manager.
    pub(crate) fn leader_client(&self, lane: Lane) -> Option<PeerClient> {
        let view = self.raft.view();
        let leader = view.leader.filter(|id| *id != self.raft.id())?;
        let member = view.member(leader)?;
        self.peers.client(member.node_id, member.addr, lane).ok()
    }

    /// Returns the raft ids of the managers that responded to this leader recently, including its
    /// own.
    pub(crate) fn reachable(&self) -> Vec<u64> {
        let mut reachable = vec![self.raft.id()];
        let Ok(raft) = self.raft.raft() else {
            return reachable;
        };
        let limit = self.raft.pace.silence();
        let metrics = raft.metrics();
        let now = metrics.borrow_watched();
        let pulse = self.raft.pulses.sent();
        let has_pulse = pulse.is_some_and(|sent| sent.elapsed() < limit);
        for (id, heard) in now.heartbeat.iter().flatten() {
            let heard = heard.as_ref();
            let is_recent = heard.is_some_and(|heard| has_pulse || heard.elapsed() < limit);
            if *id != self.raft.id() && is_recent {
                reachable.push(*id);
            }
        }

        reachable
    }

    /// Returns when each manager has last answered this leader, by raft id.
    pub(crate) fn last_answers(&self) -> HashMap<u64, Instant> {
        let Ok(raft) = self.raft.raft() else {
            return HashMap::new();
        };
        let now = Instant::now();
        let metrics = raft.metrics();
        let metrics = metrics.borrow_watched();
        let answers = metrics.heartbeat.iter().flatten();
        answers
            .filter_map(|(id, heard)| Some((*id, now.checked_sub(heard.as_ref()?.elapsed())?)))
            .collect()
    }

    /// Returns the nodes of the managers with these raft ids.
    pub(crate) fn nodes_of(&self, members: &[u64]) -> Vec<NodeId> {
        let view = self.raft.view();
        let members = members.iter().filter_map(|id| view.member(*id));
        members.map(|member| member.node_id).collect()
    }

    /// Returns the nodes whose managers have a vote.
    pub(crate) fn voting_nodes(&self) -> Vec<NodeId> {
        let view = self.raft.view();
        let voters = view.membership.membership().voter_ids();
        voters
            .filter_map(|id| view.member(id).map(|member| member.node_id))
            .collect()
    }

    /// Returns the caller of a request. Fails unless the caller has a valid certificate of this
    /// cluster, and its node was not removed.
    pub(crate) fn caller<T>(
        &self,
        request: &Request<T>,
    ) -> Result<(PeerInfo, NodeId, NodeRole), Status> {
        let info = request
            .extensions()
            .get::<PeerInfo>()
            .cloned()
            .ok_or_else(|| Status::internal("the connection has no peer information"))?;
        let subject = info.subject.as_ref().ok_or_else(|| {
            Status::unauthenticated("this call needs a certificate of the cluster")
        })?;
        if subject.cluster_id != self.options.identity.cluster_id() {
            return Err(Status::unauthenticated(
                "the certificate belongs to another cluster",
            ));
        }

        // A connection may outlive its certificate, so each request checks the expiry time.
        if self.options.clock.now() > subject.not_after {
            return Err(Status::unauthenticated(
                "the certificate has expired: reconnect with a new one",
            ));
        }

        let node = subject.node_id;
        let role = subject.role;
        let store = &self.raft.cell().load().store;
        if store
            .cluster()
            .is_some_and(|cluster| cluster.has_removed(node))
        {
            return Err(removed());
        }

        Ok((info, node, role))
    }

    /// Returns the caller's node. Fails unless the caller is a manager.
    pub(crate) fn manager_caller<T>(&self, request: &Request<T>) -> Result<NodeId, Status> {
        let (_, node, role) = self.caller(request)?;
        if role != NodeRole::Manager {
            return Err(Status::permission_denied("only managers may call this"));
        }

        Ok(node)
    }
}

/// Converts an error for the response to another manager.
pub(crate) fn unavailable(failure: &Failure) -> Status {
    Status::unavailable(failure.message.clone())
}

/// A handle to a running manager. Cloning is cheap.
#[derive(Clone)]
pub struct ManagerHandle {
    pub(crate) inner: Arc<Inner>,
    /// The only term in which a handle of the leader's duties writes; `None` if it forwards to any leader.
    pub(crate) term: Option<u64>,
}
