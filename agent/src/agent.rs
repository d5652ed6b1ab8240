//! The agent as a component: the running service, and the handle for the rest of the node.

use std::sync::Arc;

use parking_lot::Mutex;
use shoal_kit::ca_client::CaError;
use tokio::sync::{oneshot, watch};
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;

use crate::alone::boot::{self, Boot};
use crate::alone::local::Local;
use crate::alone::recorder;
use crate::executor::Executor;
use crate::options::AgentOptions;
use crate::session::retry::Retry;
use crate::session::{self, Context, SessionError};
use crate::session_info::{Autonomy, CurrentManager, SessionInfo};
use crate::volumes::state::VolumeState;
use crate::worker::Worker;

/// The agent as a service; see [`Agent::run`].
pub struct Agent<E: Executor> {
    options: AgentOptions,
    executor: Arc<E>,
    info: watch::Sender<SessionInfo>,
    current_manager: watch::Sender<CurrentManager>,
    volumes: watch::Sender<VolumeState>,
    handle: AgentHandle,
}

/// A handle to the agent for the rest of the node.
#[derive(Debug, Clone)]
pub struct AgentHandle {
    info: watch::Receiver<SessionInfo>,
    current_manager: watch::Receiver<CurrentManager>,
    pub(crate) volumes: watch::Receiver<VolumeState>,
    pub(crate) local: Arc<Local>,
    reconnect: Arc<Mutex<CancellationToken>>,
    suggested_managers: Arc<Mutex<Vec<String>>>,
    leave: CancellationToken,
}

impl AgentHandle {
    /// Returns a receiver for the state of the session.
    pub fn session(&self) -> watch::Receiver<SessionInfo> {
        self.info.clone()
    }

    pub(crate) fn current_manager(&self) -> watch::Receiver<CurrentManager> {
        self.current_manager.clone()
    }

    /// Closes the session and opens a new one with the node's current certificate.
    pub fn reconnect(&self) {
        self.reconnect.lock().cancel();
    }

    /// Makes the agent try these addresses instead of the known ones, until it is given an empty list.
    pub fn suggest_managers(&self, managers: Vec<String>) {
        *self.suggested_managers.lock() = managers;
    }

    /// Announces that the node leaves the cluster or shuts down, so that the manager does not wait for further
    /// heartbeats.
    pub fn announce_leave(&self) {
        self.leave.cancel();
    }
}

impl<E: Executor> Agent<E> {
    pub fn new(options: AgentOptions, executor: Arc<E>) -> (Self, AgentHandle) {
        let (info, receiver) = watch::channel(SessionInfo::default());
        let (current_manager, manager_receiver) = watch::channel(None);
        let volumes = watch::Sender::default();
        let handle = AgentHandle {
            info: receiver,
            current_manager: manager_receiver,
            volumes: volumes.subscribe(),
            local: Local::new(options.storage.clone(), &*options.clock),
            reconnect: Arc::default(),
            suggested_managers: Arc::default(),
            leave: CancellationToken::new(),
        };
        (
            Self {
                options,
                executor,
                info,
                current_manager,
                volumes,
                handle: handle.clone(),
            },
            handle,
        )
    }

    /// Runs until shutdown. The containers keep running afterwards.
    pub async fn run(self, shutdown: CancellationToken) {
        let recording = recorder::run(
            Arc::clone(&self.handle.local),
            Arc::clone(&self.executor),
            self.options.clone(),
            self.info.subscribe(),
            shutdown.clone(),
        );
        tokio::join!(self.keep_session(&shutdown), Box::pin(recording));
    }

    async fn keep_session(&self, shutdown: &CancellationToken) {
        let started_at = self.options.clock.now();
        let mut worker = self.start_worker(shutdown);
        let mut stored = self.await_boot(&worker);
        // Managers that failed since the last session, in the order of their attempts.
        let mut failed: Vec<String> = Vec::new();
        let mut retry = Retry::new(self.options.entropy.clone());
        // The log says once that the node has lost the managers, and once that it has found one again.
        let mut is_told = false;
        let mut is_removed = false;
        while !shutdown.is_cancelled() {
            let until = self.session_token(shutdown);
            if let Ok(boot) = stored.try_recv() {
                self.boot(&mut worker, boot);
            }
            let manager = self.choose_manager(&mut failed);
            let context = Context {
                manager: &manager,
                options: &self.options,
                started_at,
                executor: &self.executor,
                worker: &mut worker,
                slack: &mut retry.slack,
                reporter: &self.handle.local.reporter,
                info: &self.info,
                current_manager: &self.current_manager,
                until: &until,
                shutdown,
                leave: &self.handle.leave,
            };
            let ended = match (self.options.dialer)(&manager) {
                Ok(channel) => {
                    let ended = session::run(channel, context).await;
                    let is_removal = ended.as_ref().is_err_and(SessionError::is_removal);
                    is_removed |= is_removal;
                    if is_removal || ended.as_ref().is_err_and(SessionError::is_twin) {
                        worker.forget_all();
                    }
                    if ended.as_ref().is_err_and(SessionError::is_overload) {
                        retry.slow_down();
                    }

                    ended.map_err(|error| session::describe(&error))
                }
                Err(failure) => Err(failure.message),
            };
            self.current_manager.send_replace(None);
            let had_session = self.info.borrow().connected;
            let mut reason = ended.err().unwrap_or_default();
            // No removal is taken back, and the silence of another manager must not hide it.
            if is_removed && !reason.is_empty() {
                reason = CaError::NodeRemoved.to_string();
            }
            self.info.send_modify(|info| {
                info.connected = false;
                info.error.clone_from(&reason);
                info.is_removed = is_removed;
            });
            if had_session {
                worker.lose_session();
                self.handle.local.roster.lock().since = (self.options.clock.now(), Instant::now());
                retry.reset();
                failed.clear();
            }
            if !reason.is_empty() {
                failed.push(manager.clone());
                let was_told = std::mem::replace(&mut is_told, true);
                if had_session || !was_told {
                    tracing::info!(manager, reason, "no session with a manager");
                }
                let round = if had_session {
                    1
                } else {
                    self.known_managers().len()
                };
                until.run_until_cancelled(retry.pause(round)).await;
            }
        }

        worker.drain().await;
    }

    /// Interrupts the search for a manager when the node has to boot alone.
    fn await_boot(&self, worker: &Worker<E>) -> oneshot::Receiver<Boot> {
        let (sender, receiver) = oneshot::channel();
        let handle = self.handle.clone();
        let executor = Arc::clone(&self.executor);
        let options = self.options.clone();
        worker.spawn(async move {
            let boot = boot::await_boot(&handle.local, &*executor, &options, handle.session());
            if let Some(boot) = boot.await
                && sender.send(boot).is_ok()
                && !handle.info.borrow().connected
            {
                handle.reconnect();
            }
        });
        receiver
    }

    fn boot(&self, worker: &mut Worker<E>, boot: Boot) {
        let info = self.info.borrow().clone();
        // A manager may have answered meanwhile.
        let autonomy = info.autonomy.unwrap_or(Autonomy {
            restarts: true,
            boots: true,
            stores_secrets: boot.has_secrets,
        });
        if info.is_removed || !autonomy.boots || self.handle.local.roster.lock().has_assignments() {
            return;
        }

        tracing::warn!(
            starting = boot.stopped.len(),
            "no manager answers: this node works by its stored assignments"
        );
        self.info.send_modify(|info| info.autonomy = Some(autonomy));
        worker.boot(boot);
    }

    fn start_worker(&self, shutdown: &CancellationToken) -> Worker<E> {
        let entropy = &self.options.entropy;
        let worker = Worker::new(
            Arc::clone(&self.executor),
            Arc::clone(&self.handle.local),
            Arc::clone(&self.options.clock),
            entropy.clone(),
            self.info.subscribe(),
            self.volumes.clone(),
            shutdown.clone(),
        );
        if let Some(disk) = self.executor.volumes() {
            let handle = self.handle.clone();
            worker.spawn(handle.run_volumes(disk, self.volumes.clone(), entropy.clone()));
        }
        worker
    }

    /// Creates a cancellation token for the next session. Cancelling the token does not stop the
    /// agent.
    fn session_token(&self, shutdown: &CancellationToken) -> CancellationToken {
        let token = shutdown.child_token();
        *self.handle.reconnect.lock() = token.clone();
        token
    }

    /// Returns the list of managers that the last session provided. Before the first session, the list is that
    /// of the options. A suggested list overrides both.
    fn known_managers(&self) -> Vec<String> {
        let suggested = self.handle.suggested_managers.lock().clone();
        let info = self.info.borrow();
        if !suggested.is_empty() {
            suggested
        } else if info.managers.is_empty() {
            self.options.managers.clone()
        } else {
            info.managers.clone()
        }
    }

    /// Selects the manager on this node, or else another known one.
    fn choose_manager(&self, failed: &mut Vec<String>) -> String {
        let known = self.known_managers();
        let own = (self.options.own_manager)();
        let own = own.filter(|own| known.contains(own) && !failed.contains(own));
        own.unwrap_or_else(|| choose(&known, failed, self.options.entropy.next_u64()))
    }
}

/// Selects a random manager that has not failed. If all have failed, takes the one that failed first out of
/// `failed`, so that each waits equally long for its next turn. Returns an empty text if no manager is known.
fn choose(known: &[String], failed: &mut Vec<String>, random: u64) -> String {
    failed.retain(|manager| known.contains(manager));
    let mut others: Vec<&String> = known.iter().collect();
    others.retain(|manager| !failed.contains(manager));
    match random.checked_rem(others.len() as u64) {
        Some(index) => others[usize::try_from(index).unwrap_or_default()].clone(),
        None if failed.is_empty() => String::new(),
        None => failed.remove(0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_manager_gets_its_turn_before_one_is_asked_again() {
        let known = ["a", "b", "c"].map(str::to_owned);
        for random in 0..9 {
            let mut failed = Vec::new();
            let mut asked = Vec::new();
            for _ in 0..6 {
                let manager = choose(&known, &mut failed, random);
                failed.push(manager.clone());
                asked.push(manager);
            }

            let (first, second) = asked.split_at(3);
            assert!(known.iter().all(|one| first.contains(one)), "{asked:?}");
            assert_eq!(first, second, "a manager must not wait for two rounds");
        }

        let mut failed = vec!["a".to_owned()];
        assert_eq!(
            choose(&known[..1], &mut failed, 5),
            "a",
            "there is no other"
        );
        assert_eq!(choose(&[], &mut failed, 5), "");
    }
}
