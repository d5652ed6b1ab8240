//! Keeps an actor for each assigned task, and passes the assigned state of the networks to the
//! engine.

mod networks;

use std::collections::{HashMap, HashSet};
use std::sync::Arc;
use std::time::Duration;

use shoal_kit::backoff::Backoff;
use shoal_kit::clock::Clock;
use shoal_kit::entropy::Entropy;
use shoal_proto::assignment::AssignmentSet;
use shoal_proto::flaw::Flaw;
use shoal_proto::id::TaskId;
use shoal_proto::object::{Task, TaskState};
use tokio::sync::watch;
use tokio::time::Instant;
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;

use self::networks::Since;
use crate::alone::boot::Boot;
use crate::alone::local::Local;
use crate::alone::recorder::Haste;
use crate::alone::roster::Standing;
use crate::alone::{Basis, LoneState};
use crate::assignments::{Changed, Unusable};
use crate::executor::Executor;
use crate::session_info::SessionInfo;
use crate::task::{Actor, Removal, Shared, Wanted};
use crate::volumes::state::{Orders, VolumeState};

/// Maximum time that a stopping agent waits for the actors of its tasks to end. The recovery of a cluster
/// waits for the agent, and has to be done in ten seconds.
const DRAIN: Duration = Duration::from_secs(2);

pub(crate) struct Worker<E: Executor> {
    executor: Arc<E>,
    local: Arc<Local>,
    networks_since: Since,
    actors: HashMap<TaskId, watch::Sender<Wanted>>,
    tracker: TaskTracker,
    /// Ends the actors in the middle of their operations.
    abandon: CancellationToken,
    shared: Shared,
    swept: bool,
}

impl<E: Executor> Worker<E> {
    /// Creates a worker and starts its network loop.
    pub(crate) fn new(
        executor: Arc<E>,
        local: Arc<Local>,
        clock: Arc<dyn Clock>,
        entropy: Entropy,
        session: watch::Receiver<SessionInfo>,
        volumes: watch::Sender<VolumeState>,
        shutdown: CancellationToken,
    ) -> Self {
        let (networks, wanted) = watch::channel(0);
        let (applied, networks_applied) = watch::channel(0);
        let tracker = TaskTracker::new();
        let backoff = Backoff::new(
            Duration::from_millis(250),
            Duration::from_secs(15),
            entropy.clone(),
        );
        let engine = Arc::clone(&executor);
        let source = Arc::clone(&local.assignments);
        tracker.spawn(networks::run(
            engine,
            source,
            wanted,
            applied,
            backoff,
            shutdown.clone(),
        ));
        let shared = Shared {
            local: Arc::clone(&local),
            clock,
            entropy,
            shutdown,
            networks: networks_applied,
            wanted_networks: networks,
            session,
            volumes,
        };
        Self {
            executor,
            local,
            networks_since: Since::default(),
            actors: HashMap::new(),
            tracker,
            abandon: CancellationToken::new(),
            shared,
            swept: false,
        }
    }

    /// Runs a loop until the agent stops.
    pub(crate) fn spawn(&self, work: impl Future<Output = ()> + Send + 'static) {
        let shutdown = self.shared.shutdown.clone();
        self.tracker
            .spawn(shutdown.run_until_cancelled_owned(Box::pin(work)));
    }

    /// Returns the newest version of the store that this node has seen.
    pub(crate) fn seen_version(&self) -> u64 {
        self.local.assignments.lock().version()
    }

    /// Sets whether the tasks that a complete set lacks keep running. Returns whether they did until now.
    pub(crate) fn keep_missing(&self, keeps: bool) -> bool {
        std::mem::replace(&mut self.local.assignments.lock().keeps_missing, keeps)
    }

    pub(crate) fn lose_session(&self) {
        if self.local.assignments.lock().lose_session() {
            let wanted = &self.shared.wanted_networks;
            wanted.send_modify(|latest| *latest += 1);
        }
    }

    /// Applies an assignment message: first volumes and networks, then the tasks that may need them. Does
    /// not wait for the engine.
    pub(crate) fn apply(&mut self, message: AssignmentSet) -> Result<(), Unusable> {
        let changed = self.local.assignments.lock().apply(message)?;
        if changed.volumes || changed.complete {
            let assignments = self.local.assignments.lock();
            let orders = Orders::new(assignments.version(), assignments.volumes().cloned());
            self.shared
                .volumes
                .send_modify(|state| state.orders = Some(orders));
        }
        if changed.complete {
            let mut roster = self.local.roster.lock();
            roster.basis = Basis::Session;
            roster.others.clear();
        }
        self.follow(&changed);
        self.settle(&changed);
        self.local.recorder.note(match changed.is_urgent {
            true => Haste::Urgent,
            false => Haste::Later,
        });
        Ok(())
    }

    /// Takes the stored assignments. Only a manager's set removes containers, or gives orders about volumes.
    pub(crate) fn boot(&mut self, boot: Boot) {
        let mut assignments = self.local.assignments.lock();
        let Ok(changed) = assignments.apply(boot.set) else {
            return;
        };
        assignments.lacks_keys = !boot.has_secrets;
        assignments.lose_session();
        for task in &boot.stopped {
            assignments.set_answers(*task, Some(false));
        }

        let standings = Vec::from_iter(assignments.tasks().map(|task| {
            let standing = Standing {
                state: LoneState::Starting,
                restarts: task.status.restarts,
                run: boot.runs.get(&task.id).copied(),
            };
            (task.id, standing)
        }));
        drop(assignments);
        let mut roster = self.local.roster.lock();
        roster.tasks.extend(standings);
        roster.others = boot.others;
        roster.basis = Basis::Stored {
            has_keys: boot.has_secrets,
        };
        drop(roster);
        self.follow(&changed);
        self.local.recorder.note(Haste::Later);
    }

    fn follow(&mut self, changed: &Changed) {
        if changed.networks {
            let mut generation = 0;
            self.shared.wanted_networks.send_modify(|latest| {
                *latest += 1;
                generation = *latest;
            });
            let assignments = self.local.assignments.lock();
            self.networks_since
                .note(generation, &changed.new_networks, |network| {
                    assignments.has_network(network)
                });
        }

        for id in &changed.gone {
            self.forget(*id);
        }

        for id in &changed.tasks {
            let task = self.local.assignments.lock().task(*id).cloned();
            if let Some(task) = task {
                self.assign(task);
            }
        }
    }

    /// Completes the work on a manager's message.
    fn settle(&mut self, changed: &Changed) {
        if changed.complete {
            self.repeat_statuses(changed);
            if !self.local.assignments.lock().keeps_missing {
                self.sweep(&changed.gone);
            }
        }
    }

    /// Passes the desired state to the task's actor, and starts the actor if there is none.
    fn assign(&mut self, task: Arc<Task>) {
        let actor = self.actors.get(&task.id).filter(|actor| !actor.is_closed());
        let known_stop = actor.and_then(|actor| actor.borrow().stop_at);
        let stop_at = || known_stop.unwrap_or_else(|| Instant::now() + task.stop_delay());
        // After a restart of the daemon, the rest of a delay is unknown. The successor would not wait for a second one.
        let is_delayed = task.stop_delay_ms.is_some()
            && actor.is_some_and(|actor| {
                known_stop.is_some() || actor.borrow().desired <= TaskState::Running
            });
        let wanted = Wanted {
            desired: task.desired_state,
            forgotten: false,
            believed: task.status.state,
            stop_at: is_delayed.then(stop_at),
            restart: task.restart_in_place(),
        };
        if let Some(actor) = actor {
            actor.send_replace(wanted);
            return;
        }

        // Terminated tasks get an actor, too: it removes the container when the cluster deletes the
        // task.
        let (sender, receiver) = watch::channel(wanted);
        self.actors.insert(task.id, sender);
        let dependencies = self.local.assignments.lock().dependencies(&task);
        let controller = self.executor.controller(Arc::clone(&task), dependencies);
        let networks = task.networks.iter().map(|attachment| attachment.network);
        let need = self
            .networks_since
            .needed(networks, *self.shared.wanted_networks.borrow());
        let stored = self
            .local
            .roster
            .lock()
            .tasks
            .get(&task.id)
            .and_then(|known| known.run);
        let actor = Actor::new(task, controller, wanted, stored, self.shared.clone());
        let actor = actor.run(need, receiver);

        // The actor is large. Without the box, each wrapper would copy it on the stack.
        let abandon = self.abandon.clone();
        self.tracker
            .spawn(abandon.run_until_cancelled_owned(Box::pin(actor)));
    }

    fn forget(&mut self, id: TaskId) {
        if let Some(actor) = self.actors.remove(&id) {
            actor.send_modify(|wanted| wanted.forgotten = true);
        }
    }

    /// Stops all tasks, because this node was removed or is a twin, and other machines run the tasks now.
    pub(crate) fn forget_all(&mut self) {
        if !self.actors.is_empty() {
            let tasks = self.actors.len();
            tracing::warn!(
                tasks,
                "the cluster has no place for this machine: stopping its tasks"
            );
        }
        self.keep_missing(false);
        let nothing = AssignmentSet {
            complete: true,
            ..AssignmentSet::default()
        };
        let changed = self.local.assignments.lock().apply(nothing);
        match changed {
            Ok(changed) => {
                self.follow(&changed);
                self.settle(&changed);
            }
            Err(error) => tracing::error!(%error, "cannot stop the tasks of the former cluster"),
        }

        // Empty orders would let prunes delete data for which the cluster still waits.
        self.shared.volumes.send_modify(|state| state.orders = None);
    }

    /// Tells the actors of unchanged tasks which state the cluster knows. An actor whose task has a
    /// newer state reports it again. This is necessary after each complete assignment set.
    fn repeat_statuses(&self, changed: &Changed) {
        for task in self
            .local
            .assignments
            .lock()
            .tasks()
            .filter(|task| !changed.tasks.contains(&task.id))
        {
            if let Some(actor) = self.actors.get(&task.id) {
                actor.send_modify(|wanted| wanted.believed = task.status.state);
            }
        }
    }

    /// Removes the containers of tasks that the cluster deleted while the agent was not running.
    /// Does so only once per agent process. The tasks that are `gone` have actors, which remove them.
    fn sweep(&mut self, gone: &[TaskId]) {
        if std::mem::replace(&mut self.swept, true) || Flaw::OrphanedContainers.is_planted() {
            return;
        }

        let assigned: HashSet<TaskId> = self
            .local
            .assignments
            .lock()
            .tasks()
            .map(|task| task.id)
            .chain(gone.iter().copied())
            .collect();
        let executor = Arc::clone(&self.executor);
        let shared = self.shared.clone();
        let sweep = async move {
            let known = match executor.known_tasks().await {
                Ok(known) => known,
                Err(failure) => {
                    tracing::warn!(
                        error = failure.message,
                        "cannot list the containers of earlier \
                     tasks"
                    );
                    return;
                }
            };
            let deleted = known.into_iter().filter(|task| !assigned.contains(task));
            // Each container may take its whole grace period.
            let removals = deleted.map(async |task| {
                tracing::info!(%task, "removing the container of a deleted task");
                let mut removal = Removal::new(task, &shared);
                while removal
                    .is_repeated(executor.remove_leftover(task).await)
                    .await
                {}
            });
            futures::future::join_all(removals).await;
        };
        let abandon = self.abandon.clone();
        self.tracker.spawn(abandon.run_until_cancelled_owned(sweep));
    }

    /// Waits until the actors have ended after a shutdown. An actor that takes too long, for
    /// example because of a large image, is ended. The next agent checks the containers and
    /// continues. It may run in this process, and would miss a container that an old actor creates later.
    pub(crate) async fn drain(self) {
        self.tracker.close();
        drop(self.actors);
        if tokio::time::timeout(DRAIN, self.tracker.wait())
            .await
            .is_err()
        {
            tracing::warn!(
                tasks = self.tracker.len(),
                "the agent ends while some tasks are still starting or stopping"
            );
            self.abandon.cancel();
        }
    }
}

#[cfg(test)]
mod tests;
