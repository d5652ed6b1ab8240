//! A container in memory: its record, its shim, and notifications of its state.

use std::collections::BTreeSet;
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use shoal_proto::error::{ErrorKind, Failure};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::archive::file_access;
use super::lifecycle::Phase;
use super::logs::log_source;
use super::network::delivery::Delivery;
use super::operations::restart::Restarts;
use super::record::{MountKind, Record};
use super::streams::WaitingClient;
use crate::health::{self, HealthState, HealthStatus};
use crate::hold::Holds;
use shoal_runtime::shim::client::Shim;
use shoal_runtime::spec::ExecBasis;

/// State of a container for callers that wait for a change.
///
/// The engine first carries out the commands that follow from a change, and then updates this
/// value. For example, when a caller is notified of the container's exit, the network is already
/// released.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Progress {
    pub(crate) phase: Phase,
    pub(crate) health: HealthStatus,
    /// Number of exits since this daemon loaded the container. A failed start does not count.
    pub(crate) ends: u64,
    pub(crate) exit_code: i32,
    pub(crate) error: String,
    pub(crate) removed: bool,
}

/// A container that the engine manages.
///
/// Locks: `operation` is held during a whole start, exit, removal or other change of state, so that
/// only one happens at a time. All other locks are held briefly, never across an await. Code that
/// needs several of these locks takes them in the order `progress`, `record`, `health`.
#[derive(Debug)]
pub(crate) struct Container {
    pub(crate) id: String,
    pub(crate) folder: PathBuf,
    pub(crate) operation: tokio::sync::Mutex<()>,
    record: Mutex<Record>,
    /// Held while the record is saved. False once the folder is being removed.
    has_folder: Mutex<bool>,
    /// Whether the last attempt to save the record has failed, see [`super::record::unsaved`].
    is_unsaved: AtomicBool,
    progress: watch::Sender<Progress>,
    pub(crate) delivery: watch::Sender<Delivery>,
    run: Mutex<Run>,
    /// Settings that execs inherit from the container. After a restart of the daemon, `None` until
    /// the first exec.
    exec_basis: Mutex<Option<Arc<ExecBasis>>>,
    pub(crate) waiting_clients: Mutex<Vec<WaitingClient>>,
    pub(crate) execs: Mutex<BTreeSet<String>>,
    pub(crate) health: Mutex<HealthState>,
    pub(crate) restarts: Restarts,
    restart_timer: Mutex<Option<CancellationToken>>,
    starting: Mutex<Option<StartTokens>>,
    /// Rises at the beginning and at the end of each freeze for a copy of its volumes.
    pub(crate) freezes: AtomicU64,
    /// Number of [`NoStart`] values that forbid a start.
    refused: AtomicU32,
    /// Lock that keeps the root file system from being mounted twice. Operations such as
    /// `docker cp` hold a read lock while they have it mounted, and a start holds the write lock.
    pub(crate) file_access: Arc<tokio::sync::RwLock<()>>,
    /// Copies and commits hold a read lock, and must not wait for `operation` meanwhile. A removal waits for
    /// them. It cannot use `file_access`: a start holds that lock while it waits for `operation`.
    pub(crate) file_users: Arc<tokio::sync::RwLock<()>>,
    /// Held while an archive is unpacked. Two copies of the same files would get in each other's way.
    pub(crate) unpacking: Arc<tokio::sync::Mutex<()>>,
    /// Mounted files of a stopped container, shared by all operations that read them.
    pub(crate) opened_files: Mutex<Weak<file_access::Tree>>,
    pub(crate) holds: Holds,
    /// Number of `oom` events since the container's start.
    pub(crate) oom_told: AtomicU64,
    /// Number of processes that the kernel killed in a run that has ended.
    pub(crate) oom_kills: AtomicU64,
    /// Number of processes that this daemon has seen die at the container's own memory limit, in all runs.
    pub(crate) kills_at_limit: watch::Sender<u64>,
    /// Whether the container's files are known to equal those of its image: this daemon has created the
    /// container, and has neither started it nor copied files into it.
    pub(crate) is_pristine: AtomicBool,
    /// Whether the container is still to be started together with the daemon.
    pub(crate) boots: AtomicBool,
    /// Whether a client has begun to wait for the container's exit or removal.
    pub(crate) is_awaited: AtomicBool,
    /// Whether the executor has told this daemon that the container's task has ended for good.
    pub(crate) has_task_ended: AtomicBool,
}

/// The present run of a container, or the next one while it has no shim.
#[derive(Debug, Clone, Default)]
pub(crate) struct Run {
    pub(crate) shim: Option<Shim>,
    /// Cancelled when the container drops the shim. After an exit, its record has the exit status by then.
    pub(crate) over: CancellationToken,
}

/// Cancellation tokens of a start in progress.
#[derive(Debug, Clone)]
struct StartTokens {
    /// Cancelled when another operation, such as a stop, cancels the start.
    given_up: CancellationToken,
    /// Cancelled when the start has succeeded or failed.
    over: CancellationToken,
}

/// Marks a container as being started, until dropped.
#[derive(Debug)]
pub(crate) struct Starting {
    container: Arc<Container>,
    tokens: StartTokens,
}

impl Starting {
    /// Returns a token that is cancelled when another operation, such as a stop, cancels the start.
    pub(crate) fn given_up(&self) -> &CancellationToken {
        &self.tokens.given_up
    }
}

impl Drop for Starting {
    fn drop(&mut self) {
        *self.container.starting.lock() = None;
        self.tokens.over.cancel();
    }
}

/// Prevents starts of a container, until dropped.
#[derive(Debug)]
pub(crate) struct NoStart(Arc<Container>);

impl Drop for NoStart {
    fn drop(&mut self) {
        self.0.refused.fetch_sub(1, Ordering::SeqCst);
    }
}

impl Container {
    pub(crate) fn new(record: Record, folder: PathBuf) -> Arc<Self> {
        let progress = Progress {
            phase: record.state.phase,
            exit_code: record.state.exit_code,
            error: record.state.error.clone(),
            ..Progress::default()
        };
        Arc::new(Self {
            id: record.id.clone(),
            folder,
            operation: tokio::sync::Mutex::new(()),
            record: Mutex::new(record),
            has_folder: Mutex::new(true),
            is_unsaved: AtomicBool::new(false),
            progress: watch::Sender::new(progress),
            delivery: watch::Sender::default(),
            run: Mutex::default(),
            exec_basis: Mutex::new(None),
            waiting_clients: Mutex::default(),
            execs: Mutex::default(),
            health: Mutex::default(),
            restarts: Restarts::default(),
            restart_timer: Mutex::new(None),
            starting: Mutex::new(None),
            freezes: AtomicU64::new(0),
            refused: AtomicU32::new(0),
            file_access: Arc::default(),
            file_users: Arc::default(),
            unpacking: Arc::default(),
            opened_files: Mutex::default(),
            holds: Holds::default(),
            oom_told: AtomicU64::new(0),
            oom_kills: AtomicU64::new(0),
            kills_at_limit: watch::Sender::new(0),
            is_pristine: AtomicBool::new(false),
            boots: AtomicBool::new(false),
            is_awaited: AtomicBool::new(false),
            has_task_ended: AtomicBool::new(false),
        })
    }

    /// Marks the container as being started. The caller holds `operation`.
    pub(crate) fn begin_start(self: &Arc<Self>) -> Starting {
        let tokens = StartTokens {
            given_up: CancellationToken::new(),
            over: CancellationToken::new(),
        };
        *self.starting.lock() = Some(tokens.clone());
        // `refuse_start` increments `refused` and then cancels the stored tokens. This function
        // stores the tokens and then reads `refused`. So if both run at the same time, at least one
        // of them cancels the start.
        if self.refused.load(Ordering::SeqCst) > 0 {
            tokens.given_up.cancel();
        }
        Starting {
            container: Arc::clone(self),
            tokens,
        }
    }

    /// Cancels a start in progress, and prevents further starts while the returned value lives.
    pub(crate) fn refuse_start(self: &Arc<Self>) -> NoStart {
        self.refused.fetch_add(1, Ordering::SeqCst);
        if let Some(tokens) = &*self.starting.lock() {
            tokens.given_up.cancel();
        }
        NoStart(Arc::clone(self))
    }

    /// Returns a token that is cancelled when the start in progress has succeeded or failed. `None`
    /// if no start is in progress.
    pub(crate) fn start_over(&self) -> Option<CancellationToken> {
        self.starting
            .lock()
            .as_ref()
            .map(|tokens| tokens.over.clone())
    }

    /// Locks the record. The caller must not hold the guard across an await.
    pub(crate) fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock()
    }

    pub(crate) fn phase(&self) -> Phase {
        self.record().state.phase
    }

    /// Returns whether the container has volumes mounted, which must be released after its exit.
    pub(crate) fn has_volumes(&self) -> bool {
        self.record()
            .mounts
            .iter()
            .any(|mount| mount.kind == MountKind::Volume)
    }

    pub(crate) fn name(&self) -> String {
        self.record().name.clone()
    }

    pub(crate) fn log_path(&self) -> PathBuf {
        log_source::json_file(&self.folder, &self.id)
    }

    /// Saves the current record to disk. Logs the first of several failures in a row. Blocks.
    pub(crate) fn save(&self) -> io::Result<()> {
        let has_folder = self.has_folder.lock();
        if !*has_folder {
            return Ok(());
        }
        let record = self.record().clone();
        let saved = record.save(&self.folder);
        let had_failed = self.is_unsaved.swap(saved.is_err(), Ordering::Relaxed);
        match (&saved, had_failed) {
            (Err(error), false) => tracing::error!(
                container = %self.id, folder = %self.folder.display(), %error,
                "cannot save the container, will try again"
            ),
            (Ok(()), true) => tracing::info!(container = %self.id, "saved the container again"),
            _ => {}
        }
        saved
    }

    /// Runs `remove` while no save is in progress. If it succeeds, later saves do nothing. Blocks.
    pub(crate) fn end_saving(
        &self,
        remove: fn(&Self) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let mut has_folder = self.has_folder.lock();
        remove(self)?;
        *has_folder = false;
        Ok(())
    }

    async fn save_in_thread(self: &Arc<Self>) -> io::Result<()> {
        let container = Arc::clone(self);
        tokio::task::spawn_blocking(move || container.save()).await?
    }

    /// Saves the current record to disk. Returns whether this has succeeded. If not, the engine tries again
    /// later.
    pub(crate) async fn store(self: &Arc<Self>) -> bool {
        self.save_in_thread().await.is_ok()
    }

    /// Fails if the record cannot be saved at present, as on a full disk. A user's change begins with this
    /// check, because it would be lost if the daemon ended before the disk has space. The caller holds `operation`.
    pub(crate) async fn check_saving(self: &Arc<Self>) -> Result<(), Failure> {
        if !self.keeps_record() {
            return Ok(());
        }
        self.save_in_thread().await.map_err(|error| {
            let folder = self.folder.display();
            let message = format!("cannot save container {} in {folder}: {error}", self.name());
            Failure::new(ErrorKind::Internal, message)
        })
    }

    /// Returns whether the record on disk may be older than the one in memory.
    pub(crate) fn is_unsaved(&self) -> bool {
        self.is_unsaved.load(Ordering::Relaxed) && self.keeps_record()
    }

    /// Returns whether the record has to be on disk. A removal deletes it.
    fn keeps_record(&self) -> bool {
        !matches!(self.phase(), Phase::Removing | Phase::Dead)
    }

    /// Publishes the current phase, health and error to waiting callers. `run_ended` tells whether
    /// the state has changed because the container exited.
    pub(crate) fn notify(&self, run_ended: bool) {
        self.progress.send_modify(|progress| {
            {
                let record = self.record();
                progress.phase = record.state.phase;
                progress.exit_code = record.state.exit_code;
                progress.error.clone_from(&record.state.error);
            }
            progress.health = health::status(self);
            progress.ends += u64::from(run_ended);
        });
    }

    /// Publishes the result of a health check to waiting callers.
    ///
    /// Does nothing after the container has exited, because [`Self::notify`] then publishes phase
    /// and health together. If the health were published separately, a waiting caller would see a
    /// running, unhealthy container at each exit.
    pub(crate) fn notify_health(&self) {
        self.progress.send_if_modified(|progress| {
            let Some(health) = health::checked_status(self) else {
                return false;
            };
            let before = std::mem::replace(&mut progress.health, health);
            before != health
        });
    }

    /// Tells waiting callers that the container was removed.
    pub(crate) fn notify_removed(&self) {
        self.progress
            .send_modify(|progress| progress.removed = true);
    }

    pub(crate) fn progress(&self) -> watch::Receiver<Progress> {
        self.progress.subscribe()
    }

    /// Waits until the container has no process, or was removed.
    pub(crate) async fn ended(&self) {
        let mut progress = self.progress();
        // Waiting fails only if the channel closes, which cannot happen while `self` owns the
        // sender.
        let _never_closed = progress
            .wait_for(|progress| progress.removed || !progress.phase.has_process())
            .await
            .is_ok();
    }

    pub(crate) fn shim(&self) -> Option<Shim> {
        self.run.lock().shim.clone()
    }

    pub(crate) fn run(&self) -> Run {
        self.run.lock().clone()
    }

    pub(crate) fn set_shim(&self, shim: Option<Shim>) {
        if shim.is_some() {
            self.run.lock().shim = shim;
            return;
        }
        *self.exec_basis.lock() = None;
        std::mem::take(&mut *self.run.lock()).over.cancel();
    }

    pub(crate) fn set_exec_basis(&self, basis: Arc<ExecBasis>) {
        *self.exec_basis.lock() = Some(basis);
    }

    pub(crate) fn exec_basis(&self) -> Option<Arc<ExecBasis>> {
        self.exec_basis.lock().clone()
    }

    /// Returns the shim of a running or paused container. The error message is dockerd's.
    pub(crate) fn running_shim(&self) -> Result<Shim, Failure> {
        let running = self.phase().has_process();
        let shim = if running { self.shim() } else { None };
        shim.ok_or_else(|| Failure::conflict(format!("container {} is not running", self.id)))
    }

    /// Stores the token that cancels the container's pending restart; `None` if no restart is
    /// pending. Cancels the restart that was pending before.
    pub(crate) fn set_restart_timer(&self, timer: Option<CancellationToken>) {
        if let Some(before) = std::mem::replace(&mut *self.restart_timer.lock(), timer) {
            before.cancel();
        }
    }
}
