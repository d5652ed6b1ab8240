//! The raft core of this manager. [`RaftNode`] starts the core from disk, monitors it, and starts
//! it again after a disk error.
//!
//! ## Design notes
//! A full or broken disk stops the core, because entries must be synced before they are
//! acknowledged. `RaftNode` then tries to start a new core from the files, with increasing pauses.
//! In the meantime, requests to this manager fail with the reason, the other managers elect a
//! leader, and only redb's own recovery changes the files. When the disk works again, the manager
//! catches up like one that was offline.
//!
//! `raft::elections` sends heartbeats and starts elections; `raft::pace` sets their timing.

use std::collections::BTreeMap;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use arc_swap::ArcSwapOption;
use openraft::Instant as _;
use openraft::async_runtime::WatchReceiver as _;
use openraft::error::{ClientWriteError, Fatal, InitializeError, LinearizableReadError, RaftError};
use openraft::{Config, ConfigError, ReadPolicy, ServerState, SnapshotPolicy};
use parking_lot::Mutex;
use shoal_kit::backoff::Backoff;
use shoal_kit::blocking;
use shoal_kit::entropy::Entropy;
use shoal_manager_core::store::newer;
use shoal_proto::error::{Failure, chain};
use shoal_proto::id::NodeId;
use shoal_proto::level::OLDEST_LEVEL;
use shoal_proto::spec::RaftSpec;
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use super::agreement::{Agreement, OUTVOTED};
use super::peers::Peers;
use super::storage::database::{self, Disk};
use super::storage::log_store::{LogStore, OpenError};
use super::storage::snapshot_file::SnapshotFolder;
use crate::raft::lag::DueEntries;
use crate::raft::network::Network;
use crate::raft::pace::{Pace, Timing, transfer_time};
use crate::raft::pulse::Pulses;
use crate::raft::state::StateCell;
use crate::raft::state_machine::StateMachine;
use crate::raft::types::{Batch, BatchBody, Outcome, RaftMember, StoredMembership, TypeConfig};
use crate::seal::Keyring;

pub type Raft = openraft::Raft<TypeConfig, StateMachine>;

#[derive(Clone)]
pub struct RaftOptions {
    /// Raft id of this manager, new for each join.
    pub id: u64,
    /// Directory of the log and the snapshots.
    pub directory: PathBuf,
    /// Keys that encrypt the log and the snapshots.
    pub keyring: Arc<Keyring>,
    pub timing: Timing,
    /// Opens the files of the log.
    pub disk: Arc<dyn Disk>,
    /// Source of random delays between restarts.
    pub entropy: Entropy,
}

impl std::fmt::Debug for RaftOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftOptions")
            .field("id", &self.id)
            .field("directory", &self.directory)
            .finish_non_exhaustive()
    }
}

/// The state of the raft group as this manager sees it.
#[derive(Debug, Clone, Default)]
pub struct View {
    pub term: u64,
    /// Raft id of the leader, if known.
    pub leader: Option<u64>,
    /// Whether this manager is the leader.
    pub leads: bool,
    /// Whether this manager has a vote and is not the leader.
    pub follows: bool,
    /// The latest members, committed or not.
    pub membership: Arc<StoredMembership>,
    /// The committed members.
    pub committed: Arc<StoredMembership>,
    /// The reason why the core is not running; `None` if it is running.
    pub failure: Option<String>,
    /// Whether the core could not start because of the contents of its files.
    pub is_damaged: bool,
    pub(crate) agreement: Agreement,
}

impl View {
    /// Returns whether a change of members is not committed yet.
    pub fn is_changing(&self) -> bool {
        self.membership.log_id() != self.committed.log_id()
    }

    /// Returns whether the last committed change of members is only half completed, so that both
    /// the old and the new members have to agree. If the manager that started the change has
    /// failed, any leader can complete it.
    pub fn is_joint(&self) -> bool {
        !self.is_changing() && self.committed.membership().get_joint_config().len() > 1
    }

    fn is_same(&self, other: &Self) -> bool {
        (self.term, self.leader, self.leads, self.follows)
            == (other.term, other.leader, other.leads, other.follows)
            && self.membership.log_id() == other.membership.log_id()
            && self.committed.log_id() == other.committed.log_id()
            && self.failure == other.failure
    }

    /// Returns whether the member has a vote, and no change of members is in progress.
    pub fn is_settled_voter(&self, id: u64) -> bool {
        let [config] = self.committed.membership().get_joint_config().as_slice() else {
            return false;
        };
        config.contains(&id)
    }

    /// Returns whether the change of members that gave this member its vote is complete.
    pub fn has_committed_vote(&self, id: u64) -> bool {
        // During a change, the first set has the former voters.
        let voters = self.committed.membership().get_joint_config().first();
        voters.is_some_and(|voters| voters.contains(&id))
    }

    /// Returns whether a member has another state than this manager.
    pub(crate) fn has_differences(&self) -> bool {
        self.agreement
            .differing
            .keys()
            .any(|id| self.member(*id).is_some())
    }

    pub fn member(&self, id: u64) -> Option<&RaftMember> {
        self.membership.membership().get_node(&id)
    }

    /// All members by raft id.
    pub fn members(&self) -> BTreeMap<u64, RaftMember> {
        self.membership
            .nodes()
            .map(|(id, member)| (*id, member.clone()))
            .collect()
    }

    pub(crate) fn is_only_voter(&self, id: u64) -> bool {
        self.membership
            .membership()
            .voter_ids()
            .all(|voter| voter == id)
    }

    /// Returns whether this manager has been the only member of the group, with or without a vote.
    pub(super) fn is_only_member(&self, id: u64) -> bool {
        let mut members = self.membership.nodes().map(|(member, _)| *member);
        members.next() == Some(id) && members.next().is_none()
    }

    pub fn is_voter(&self, id: u64) -> bool {
        self.membership
            .membership()
            .voter_ids()
            .any(|voter| voter == id)
    }
}

#[derive(Debug, thiserror::Error)]
enum StartError {
    #[error("the raft log {} is missing or empty", .0.display())]
    LostLog(PathBuf),
    #[error(transparent)]
    Log(#[from] OpenError),
    #[error("cannot open the snapshots")]
    Snapshots(#[source] io::Error),
    #[error("invalid raft timing")]
    Config(#[source] ConfigError),
    #[error("cannot start the raft core")]
    Core(#[source] Box<Fatal<TypeConfig>>),
}

impl StartError {
    /// Returns whether the contents of the files are the cause, and not the state of the disk.
    fn is_damage(&self) -> bool {
        match self {
            Self::Log(OpenError { source, .. }) | Self::Snapshots(source) => matches!(
                source.kind(),
                io::ErrorKind::InvalidData | io::ErrorKind::UnexpectedEof
            ),
            // The core keeps only the text of an I/O error. It writes during its start, too: it completes
            // a purge of the log that a full disk has interrupted.
            Self::Core(error) => {
                let text = chain(error);
                !text.contains("os error") && !text.contains("when Write")
            }
            Self::LostLog(_) => true,
            Self::Config(_) => false,
        }
    }
}

#[derive(Debug, thiserror::Error)]
pub enum ProposeError {
    /// This manager is not the leader. The entry was not written.
    #[error("this manager is not the leader")]
    NotLeader,
    /// The entry may have been written, or may still be written.
    #[error("the result is unknown: {0}")]
    Unknown(String),
    /// The core is not running, or the level of the cluster is too low. The entry was not written.
    #[error("{0}")]
    Down(String),
}

/// A running core and its snapshot directory.
#[derive(Debug)]
struct Running {
    raft: Arc<Raft>,
    folder: SnapshotFolder,
}

/// Runs the raft core of this manager, and starts it again after an error.
pub struct RaftNode {
    options: RaftOptions,
    pub(super) peers: Arc<Peers>,
    cell: Arc<StateCell>,
    running: ArcSwapOption<Running>,
    pub(super) view: watch::Sender<View>,
    pub(crate) pace: Arc<Pace>,
    pub(crate) pulses: Pulses,
    pub(super) due: DueEntries,
    /// Time of the last message from a leader.
    pub(super) heard: watch::Sender<Instant>,
    /// Time when the term last changed; `None` if its leader is known.
    pub(super) election_began: Mutex<Option<Instant>>,
    /// Time of the last contact with a leader that has a majority. While this manager is the
    /// leader: time of the last confirmation by a majority.
    contact: Mutex<Option<Instant>>,
    /// Node of the last known leader, and the time of its last message.
    followed: Mutex<Option<(NodeId, Instant)>>,
}

impl std::fmt::Debug for RaftNode {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RaftNode")
            .field("id", &self.options.id)
            .finish_non_exhaustive()
    }
}

impl RaftNode {
    pub(crate) fn new(options: RaftOptions, peers: Arc<Peers>) -> Self {
        let view = View {
            failure: Some("this manager is starting".to_owned()),
            ..View::default()
        };
        Self {
            pace: Arc::new(Pace::new(options.timing.clone())),
            options,
            peers,
            cell: Arc::default(),
            running: ArcSwapOption::empty(),
            view: watch::Sender::new(view),
            pulses: Pulses::default(),
            due: DueEntries::default(),
            heard: watch::Sender::new(Instant::now()),
            election_began: Mutex::default(),
            contact: Mutex::default(),
            followed: Mutex::default(),
        }
    }

    pub fn id(&self) -> u64 {
        self.options.id
    }

    pub fn cell(&self) -> &Arc<StateCell> {
        &self.cell
    }

    pub fn view(&self) -> View {
        self.view.borrow().clone()
    }

    /// Returns a receiver that is notified when the view changes.
    pub fn views(&self) -> watch::Receiver<View> {
        self.view.subscribe()
    }

    /// Changes the result of the comparisons. The core does not run while this manager is outvoted.
    pub(crate) fn update_agreement(&self, change: impl FnOnce(&mut Agreement)) {
        self.view.send_if_modified(|view| {
            let before = view.agreement.clone();
            change(&mut view.agreement);
            view.agreement != before
        });
    }

    async fn until_outvoted_is(&self, wanted: bool) {
        let mut views = self.views();
        drop(
            views
                .wait_for(|view| view.agreement.is_outvoted() == wanted)
                .await,
        );
    }

    /// Returns the term if this manager is the leader and has applied all entries of earlier
    /// leaders, otherwise `None`.
    pub fn leading(&self) -> Option<u64> {
        let view = self.view.borrow();
        let applied = self
            .cell
            .load()
            .applied
            .map_or(0, |id| id.committed_leader_id().term);
        (view.leads && applied == view.term).then_some(view.term)
    }

    /// Returns the core. If it is not running, the error tells the reason.
    pub fn raft(&self) -> Result<Arc<Raft>, Failure> {
        match self.running.load().as_ref() {
            Some(running) => Ok(Arc::clone(&running.raft)),
            None => Err(self.not_running()),
        }
    }

    /// Returns the directory for received snapshots.
    pub(crate) fn snapshots(&self) -> Result<SnapshotFolder, Failure> {
        match self.running.load().as_ref() {
            Some(running) => Ok(running.folder.clone()),
            None => Err(self.not_running()),
        }
    }

    fn not_running(&self) -> Failure {
        let reason = self
            .view
            .borrow()
            .failure
            .clone()
            .unwrap_or_else(|| "the manager is stopping".to_owned());
        Failure::unavailable(format!(
            "this manager cannot take part in the cluster now: {reason}"
        ))
    }

    /// Returns whether this manager follows this leader.
    pub(crate) fn follows(&self, term: u64, leader: u64) -> bool {
        let view = self.view.borrow();
        view.follows && view.term == term && view.leader == Some(leader)
    }

    /// Records that the leader is alive.
    pub(crate) fn postpone_election(&self) {
        self.heard.send_replace(Instant::now());
    }

    /// Records that the leader, which runs on `node`, sent a valid message. A leader that `lacks_majority` is no
    /// contact: the agents of this manager would keep sessions that store nothing, and never work alone.
    pub(crate) fn heard_of_leader(&self, node: NodeId, lacks_majority: bool) {
        let now = Instant::now();
        self.postpone_election();
        *self.followed.lock() = Some((node, now));
        if !lacks_majority {
            *self.contact.lock() = Some(now);
        }
    }

    /// Returns the node of the last known leader.
    pub(crate) fn followed(&self) -> Option<NodeId> {
        self.followed.lock().map(|(node, _)| node)
    }

    /// Returns the time of the last contact, or of a later message of a leader without a majority.
    pub(crate) fn last_heard(&self) -> Option<Instant> {
        let message = self.followed.lock().map(|(_, at)| at);
        self.contact().max(message)
    }

    /// Returns the time of the last contact with a leader that has a majority; `None` if there was
    /// none since the start. While this manager is the leader, confirmations by a majority count as
    /// contacts. The function records these confirmations, so it has to be called regularly.
    pub(crate) fn contact(&self) -> Option<Instant> {
        let confirmed = self.majority_confirmed();
        let mut contact = self.contact.lock();
        *contact = (*contact).max(confirmed);
        *contact
    }

    /// Returns the time at which a majority last confirmed that this manager is the leader.
    fn majority_confirmed(&self) -> Option<Instant> {
        let now = Instant::now();
        // A copy, because `raft` may lock the view again. With a writer waiting in between, that would never end.
        let view = self.view();
        if !view.leads {
            return None;
        }
        if view.is_only_voter(self.options.id) {
            return Some(now);
        }

        let raft = self.raft().ok()?;
        let acknowledged = raft
            .metrics()
            .borrow_watched()
            .last_quorum_acked
            .as_ref()?
            .elapsed();
        now.checked_sub(acknowledged).max(self.pulses.sent())
    }

    /// Appends an entry and waits until this manager has applied it.
    pub async fn propose(
        &self,
        mut body: BatchBody,
        timeout: Duration,
    ) -> Result<Outcome, ProposeError> {
        let store = self.cell.store();
        if let Err(too_old) = store.check_level()
            && newer::level_after(&store, &body.changes) < OLDEST_LEVEL
        {
            return Err(ProposeError::Down(too_old.to_string()));
        }
        newer::restrict(&store, &mut body.changes);
        drop(store);

        let raft = self
            .raft()
            .map_err(|failure| ProposeError::Down(failure.message))?;
        let batch = Batch::new(body);
        let timeout = timeout.saturating_add(transfer_time(batch.encoded_len()));
        let written = tokio::time::timeout(timeout, raft.client_write(batch));
        match unless_stopped(&raft, written).await? {
            Err(_) => Err(ProposeError::Unknown(format!(
                "no majority of the managers confirmed the entry within {} s",
                timeout.as_secs_f32()
            ))),
            Ok(Ok(response)) => Ok(response.data),
            Ok(Err(RaftError::APIError(ClientWriteError::ForwardToLeader(_)))) => {
                Err(ProposeError::NotLeader)
            }
            Ok(Err(RaftError::APIError(error))) => Err(ProposeError::Unknown(chain(&error))),
            Ok(Err(RaftError::Fatal(error))) => Err(ProposeError::Unknown(chain(&error))),
        }
    }

    /// Returns the index that a linearizable read has to wait for. Fails if this manager is not the
    /// leader or cannot reach a majority.
    pub async fn read_index(&self, timeout: Duration) -> Result<u64, ProposeError> {
        let raft = self
            .raft()
            .map_err(|failure| ProposeError::Down(failure.message))?;
        let read = tokio::time::timeout(timeout, raft.get_read_log_id(ReadPolicy::ReadIndex));
        match unless_stopped(&raft, read).await? {
            Err(_) => Err(ProposeError::Unknown(
                "no majority of the managers responds".to_owned(),
            )),
            Ok(Ok((read, _applied))) => Ok(read.index()),
            Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_)))) => {
                Err(ProposeError::NotLeader)
            }
            Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(missing)))) => {
                let answering = missing.got.len();
                Err(ProposeError::Unknown(format!(
                    "only {answering} of the managers respond, which is not a majority"
                )))
            }
            Ok(Err(RaftError::Fatal(error))) => Err(ProposeError::Unknown(chain(&error))),
        }
    }

    /// Creates a new group with this manager as its first member. Does nothing if the group exists.
    pub async fn initialize(&self, member: RaftMember) -> Result<(), Failure> {
        let members = BTreeMap::from([(self.options.id, member)]);
        match self.raft()?.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => Ok(()),
            Err(error) => Err(Failure::internal(&error)),
        }
    }

    /// Waits until the core is running. If it cannot start, the error tells the reason.
    pub async fn wait_running(&self) -> Result<Arc<Raft>, Failure> {
        let mut views = self.view.subscribe();
        loop {
            if let Ok(raft) = self.raft() {
                return Ok(raft);
            }
            if views.changed().await.is_err() {
                return self.raft();
            }

            let failure = views.borrow_and_update().failure.clone();
            if let Some(failure) = failure
                && self.running.load().is_none()
            {
                return Err(Failure::unavailable(failure));
            }
        }
    }

    /// Keeps a core running until `stop` is cancelled.
    pub(crate) async fn run(&self, stop: CancellationToken) {
        let entropy = self.options.entropy.clone();
        let mut backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5), entropy);
        let mut logged = String::new();
        while !stop.is_cancelled() {
            let started = self.start().await;
            let is_damaged = started.as_ref().is_err_and(StartError::is_damage);
            let reason = match started {
                Err(error) if is_damaged => format!("{DAMAGED} ({})", chain(&error)),
                Err(error) => explain(chain(&error)),
                Ok(running) => {
                    let running = Arc::new(running);
                    self.running.store(Some(Arc::clone(&running)));
                    let began = Instant::now();
                    let reason = explain(self.watch(&running, &stop).await);
                    self.running.store(None);
                    self.show_stopped(reason.clone());
                    if let Err(error) = running.raft.shutdown().await {
                        tracing::warn!(%error, "the raft core did not stop cleanly");
                    }
                    if began.elapsed() > Duration::from_secs(10) {
                        backoff.reset();
                        logged.clear();
                    }

                    reason
                }
            };
            if stop.is_cancelled() {
                break;
            }
            if self.view().agreement.is_outvoted() {
                tracing::error!("{OUTVOTED}");
                stop.run_until_cancelled(self.until_outvoted_is(false))
                    .await;
                continue;
            }

            if reason != logged {
                tracing::error!(
                    reason,
                    "the raft core stopped and will be started again from disk"
                );
                logged.clone_from(&reason);
            }

            self.view.send_modify(|view| {
                view.failure = Some(reason);
                view.is_damaged = is_damaged;
            });
            tokio::select! {
                () = stop.cancelled() => break,
                () = tokio::time::sleep(backoff.next_delay()) => {}
            }
        }

        self.show_stopped("this manager was stopped".to_owned());
    }

    /// Records that the core does not run, so that this manager neither leads nor follows.
    fn show_stopped(&self, reason: String) {
        self.pace.set_leads(false);
        self.view.send_modify(|view| {
            view.failure = Some(reason);
            (view.leads, view.follows, view.leader) = (false, false, None);
        });
    }

    async fn start(&self) -> Result<Running, StartError> {
        let options = self.options.clone();
        let cell = Arc::clone(&self.cell);
        let opened = blocking::run(move || {
            let path = options.directory.join("log");
            if database::is_lost(&path) {
                return Err(StartError::LostLog(path));
            }

            let log = LogStore::open(&path, Arc::clone(&options.keyring), &options.disk)?;
            let folder =
                SnapshotFolder::open(&options.directory.join("snapshots"), options.keyring, 0)
                    .map_err(StartError::Snapshots)?;
            let machine =
                StateMachine::open(folder.clone(), cell).map_err(StartError::Snapshots)?;
            Ok::<_, StartError>((log, machine, folder))
        });
        let (log, machine, folder) = opened
            .await
            .map_err(|error| StartError::Snapshots(io::Error::other(error)))??;
        self.pace.watch_disk(log.delays());
        let is_alone = self.view.borrow().is_only_member(self.options.id);
        let config = Arc::new(
            config(&self.options.timing, is_alone)
                .validate()
                .map_err(StartError::Config)?,
        );
        let network = Network {
            own: self.options.id,
            peers: Arc::clone(&self.peers),
            pace: Arc::clone(&self.pace),
        };
        let starting = Raft::new(self.options.id, config, network, log, machine);
        let raft = self
            .pace
            .stretch()
            .scope(starting)
            .await
            .map_err(|error| StartError::Core(Box::new(error)))?;
        Ok(Running {
            raft: Arc::new(raft),
            folder,
        })
    }

    /// Copies the core's metrics to the view, takes snapshots and purges the log until the core
    /// stops. Returns the reason for the stop.
    async fn watch(&self, running: &Running, stop: &CancellationToken) -> String {
        let raft = &*running.raft;
        let mut server = raft.server_metrics();
        let mut compaction_at = Instant::now();
        loop {
            {
                let now = server.borrow_watched();
                let seen = View {
                    term: now.vote.leader_id.term,
                    leader: now.current_leader,
                    leads: now.state == ServerState::Leader,
                    follows: matches!(now.state, ServerState::Follower | ServerState::Candidate),
                    membership: Arc::clone(&now.membership_config),
                    committed: Arc::clone(&now.committed_membership_config),
                    ..View::default()
                };

                // Notify the subscribers of the view only when the raft group has changed.
                self.view.send_if_modified(|view| {
                    let changed = !view.is_same(&seen);
                    if changed {
                        self.follow_changes(view, &seen);
                        *view = View {
                            agreement: std::mem::take(&mut view.agreement),
                            ..seen
                        };
                    }

                    changed
                });
            }
            tokio::select! {
                () = stop.cancelled() => return "this manager was stopped".to_owned(),
                () = self.until_outvoted_is(true) => return OUTVOTED.to_owned(),
                changed = server.changed() => if changed.is_err() { return stop_reason(raft) },
                () = tokio::time::sleep_until(compaction_at) => {
                    compaction_at = self.pace.next(COMPACTION);
                    if raft.metrics().borrow_watched().running_state.is_err() {
                        return stop_reason(raft);
                    }

                    self.due.note(self.applied_index());
                    compact(running, &self.cell, &self.pace).await;
                }
            }
        }
    }
}

/// Makes a call to the raft core. If the core has stopped, for example on a full disk, and another caller was
/// cancelled while it waited for the reason, the library panics instead of returning that reason.
async fn unless_stopped<T>(raft: &Raft, call: impl Future<Output = T>) -> Result<T, ProposeError> {
    let result = futures::FutureExt::catch_unwind(std::panic::AssertUnwindSafe(call)).await;
    result.map_err(|_| ProposeError::Unknown(stop_reason(raft)))
}

fn stop_reason(raft: &Raft) -> String {
    match &raft.metrics().borrow_watched().running_state {
        Ok(()) => "the raft core stopped".to_owned(),
        Err(error) => chain(error),
    }
}

const DAMAGED: &str = "the files of this manager are damaged: it replaces them when the other managers \
    have a leader. Without other managers, run `swarm restore --force` with a backup";

/// Appends advice for the operator to the reason.
fn explain(reason: String) -> String {
    // The raft core does not preserve the kind of an I/O error, so a full disk is recognised by the
    // text of the error.
    let causes = [
        "No space left on device",
        "no storage space",
        "quota exceeded",
    ];
    match causes.iter().find(|cause| reason.contains(*cause)) {
        Some(cause) => format!("{FULL_DISK} ({cause})"),
        None => reason,
    }
}

/// Beginning of the reason why a manager with a full disk has stopped.
pub(crate) const FULL_DISK: &str = "the disk is full: free some space";

/// Interval between two checks whether a snapshot is due.
const COMPACTION: Duration = Duration::from_secs(1);
/// Total size of new entries, in bytes, that triggers a snapshot even if there are only a few
/// entries. If the last snapshot is larger than this limit, its size is the limit.
const SNAPSHOT_BYTES: u64 = 64 << 20;

/// Applies the raft settings of the cluster: Takes a snapshot if the number or the total size of
/// new entries is large enough. Then purges log entries that no follower should need.
async fn compact(running: &Running, cell: &StateCell, pace: &Pace) {
    let raft = &*running.raft;
    let spec = cell
        .load()
        .store
        .cluster()
        .map_or_else(RaftSpec::default, |cluster| cluster.spec.raft.clone());
    running.folder.set_keep_old(spec.keep_old_snapshots);
    pace.set_ticks(&spec);
    let (applied, snapshot, purged) = {
        let metrics = raft.metrics();
        let now = metrics.borrow_watched();
        let index = |id: &Option<crate::raft::types::LogId>| id.map_or(0, |id| id.index);
        (
            index(&now.last_applied),
            index(&now.snapshot),
            index(&now.purged),
        )
    };
    let many = applied.saturating_sub(snapshot) >= spec.snapshot_interval.max(1);
    let unsaved = cell.unsaved_bytes();
    if many || unsaved >= SNAPSHOT_BYTES && unsaved >= running.folder.newest_bytes() {
        let _ = raft.trigger().snapshot().await;
    }

    let keep_from = snapshot.saturating_sub(spec.log_entries_for_slow_followers);
    if keep_from > purged.saturating_add(100) {
        let _ = raft.trigger().purge_log(keep_from).await;
    }
}

fn config(timing: &Timing, is_alone: bool) -> Config {
    let millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let lease = millis(timing.lease);
    Config {
        cluster_name: "shoal".to_owned(),
        // Without ticks, the core uses these times only as limits: for the answer to a heartbeat,
        // for the answer to a vote, and for the leader's lease. `raft::elections` replaces the
        // ticks. The network has slightly shorter limits, so that it can report a silent member.
        enable_tick: false,
        heartbeat_interval: millis(timing.answer) + 10,
        election_timeout_min: lease.saturating_sub(1),
        election_timeout_max: lease,
        enable_pre_vote: Some(true),
        // The last entries of a stopped leader may be on the disks of the others only. If it
        // continued in the same term, it would write other entries with the same ids. A manager
        // without others continues, so that it can be read while its disk is full.
        enable_leader_restore: Some(is_alone),
        // The database cannot tell a damaged last transaction from an interrupted one, and drops both. The
        // leader then has to send these entries again, although the follower has confirmed them.
        allow_log_reversion: Some(true),
        // Disable the automatic snapshots and purges of the raft core. The function `compact` does
        // both, because the settings for them can change while the cluster is running.
        snapshot_policy: SnapshotPolicy::Never,
        max_in_snapshot_log_to_keep: u64::MAX,
        replication_lag_threshold: u64::MAX,
        install_snapshot_timeout: 60_000,
        broadcast_submitted_on_append: Some(true),
        backoff: "50ms 100ms 200ms ...1s".to_owned(),
        ..Config::default()
    }
}
