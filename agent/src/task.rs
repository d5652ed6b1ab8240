//! The actor of an assigned task. It executes the operations that [`life`] selects.

mod data;
pub mod life;
mod listening;
mod restart_delay;
mod starvation;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use shoal_kit::backoff::Backoff;
use shoal_kit::clock::Clock;
use shoal_kit::entropy::Entropy;
use shoal_proto::error::Failure;
use shoal_proto::id::TaskId;
use shoal_proto::level::Feature;
use shoal_proto::object::cause::Cause;
use shoal_proto::object::{Halt, Task, TaskState, TaskStatus};
use shoal_proto::spec::RestartCondition;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout_at};
use tokio_util::sync::CancellationToken;

use self::data::Search;
use self::life::{Life, Operation, Outcome};
use self::listening::Listening;
use self::restart_delay::RestartDelay;
use self::starvation::Starvation;
use crate::alone::LoneState;
use crate::alone::local::Local;
use crate::alone::recorder::Haste;
use crate::alone::roster::{Run, Standing};
use crate::executor::{Controller, End, Observed};
use crate::session_info::SessionInfo;
use crate::volumes::gate;
use crate::volumes::state::VolumeState;

#[derive(Debug, Clone)]
pub(crate) struct Shared {
    pub(crate) local: Arc<Local>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Entropy,
    pub(crate) shutdown: CancellationToken,
    /// Generation of the latest network state.
    pub(crate) wanted_networks: watch::Sender<u64>,
    /// Generation of the network state that was applied last.
    pub(crate) networks: watch::Receiver<u64>,
    pub(crate) session: watch::Receiver<SessionInfo>,
    pub(crate) volumes: watch::Sender<VolumeState>,
}

impl Shared {
    fn backoff(&self) -> Backoff {
        let (first, longest) = (Duration::from_millis(100), Duration::from_secs(10));
        Backoff::new(first, longest, self.entropy.clone())
    }

    fn is_wanted(&self, task: TaskId) -> bool {
        let assignments = self.local.assignments.lock();
        let task = assignments.task(task);
        task.is_some_and(|task| task.desired_state <= TaskState::Running)
    }
}

/// Instructions from the worker to the actor of a task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Wanted {
    pub(crate) desired: TaskState,
    /// Whether the cluster deleted the task. The actor then stops and removes the container, and
    /// ends.
    pub(crate) forgotten: bool,
    /// State of the task that the cluster knows. If it is older than the actual state, the actor
    /// reports the actual state again.
    pub(crate) believed: TaskState,
    /// End of the stop delay; `None` unless the task has to stop with one.
    pub(crate) stop_at: Option<Instant>,
    /// See [`Task::restart_in_place`].
    pub(crate) restart: RestartCondition,
}

/// Everything that can make an actor drop a wait.
struct Inputs {
    wanted: watch::Receiver<Wanted>,
    leaving: watch::Receiver<BTreeSet<TaskId>>,
    session: watch::Receiver<SessionInfo>,
    /// The level that the actor knows; `None` if a change of the level does not matter.
    level: Option<u32>,
    /// Whether the actor knows of a session; `None` if that does not matter.
    has_session: Option<bool>,
    shutdown: CancellationToken,
}

impl Inputs {
    /// Waits for a change. Returns false if the agent stops.
    async fn changed(&mut self) -> bool {
        let level = self.level;
        let has_session = self.has_session;
        let matters = move |info: &SessionInfo| {
            has_session.is_some_and(|known| known != info.connected)
                || level.is_some_and(|level| level != info.level)
        };
        tokio::select! {
            biased;
            () = self.shutdown.cancelled() => false,
            changed = self.wanted.changed() => changed.is_ok(),
            Ok(()) = self.leaving.changed() => true,
            true = async { self.session.wait_for(matters).await.is_ok() }, if has_session.is_some() || level.is_some() => true,
        }
    }
}

pub(crate) struct Actor<C> {
    task: Arc<Task>,
    controller: C,
    life: Life,
    listening: Listening,
    starvation: Starvation,
    is_paused: bool,
    search: Search,
    delay: RestartDelay,
    wanted: Wanted,
    is_leaving: bool,
    /// See [`Controller::is_halted`]. Keeps its value once the task has ended.
    is_halted: bool,
    /// Whether the held end has been passed to the reporter.
    is_announced: bool,
    /// Whether the last restart in place has failed, maybe because of a file in the container, such as a stale pid file.
    needs_reset: bool,
    /// Whether the status has to be reported once the container is observed, even if the state stays.
    is_outdated: bool,
    /// `None` until the task has run.
    run: Option<Run>,
    /// The last entry in the roster, and whether the task could answer then.
    published: Option<(Standing, Option<bool>)>,
    shared: Shared,
}

impl<C: Controller> Actor<C> {
    /// `stored` is `None` unless the task comes from the node's disk.
    pub(crate) fn new(
        task: Arc<Task>,
        controller: C,
        wanted: Wanted,
        stored: Option<Run>,
        shared: Shared,
    ) -> Self {
        let mut life = first_life(&task, wanted.desired);
        life.has_run = stored.is_some();
        let level = shared.session.borrow().level;
        Self {
            life,
            listening: Listening::new(task.awaits_port),
            starvation: Starvation::new(task.status.is_starving),
            is_paused: task.status.is_paused,
            search: Search::new(&task, level),
            delay: RestartDelay::new(&task),
            wanted,
            is_leaving: false,
            is_halted: false,
            is_announced: false,
            needs_reset: false,
            is_outdated: stored.is_some() || task.status.is_out_of_service,
            run: stored,
            published: None,
            controller,
            task,
            shared,
        }
    }

    /// Runs the task until the cluster deletes it or the agent stops. The container keeps running after the agent
    /// stopped. `need` is the generation of the network state that the container needs.
    pub(crate) async fn run(mut self, need: u64, wanted: watch::Receiver<Wanted>) {
        let mut inputs = Inputs {
            wanted,
            leaving: self.shared.local.leaving.subscribe(),
            session: self.shared.session.clone(),
            level: None,
            has_session: None,
            shutdown: self.shared.shutdown.clone(),
        };
        let mut retry = self.shared.backoff();
        let mut is_reported = false;
        while !self.shared.shutdown.is_cancelled() {
            let is_news = self.follow(&mut inputs);
            let is_news = self.follow_data(false).await || is_news;
            inputs.level = self.watched_level();
            inputs.has_session = self.life.is_held().then_some(self.life.has_session);
            if self.wanted.forgotten && self.life.state.is_terminal() {
                return self.remove().await;
            }
            // After the restore of a backup, the cluster knows even less than this actor was told at its start.
            let is_unknown =
                !std::mem::take(&mut is_reported) && self.wanted.believed < self.life.state;
            let operation = self.life.next();
            let has_begun = self.life.begin(operation);
            self.publish(is_news || has_begun || is_unknown).await;

            // If an input changes during a wait, the loop selects a new operation.
            let has_waited = self.await_turn(operation, need, &mut inputs).await;
            let outcome = match has_waited {
                Ok(()) => tokio::select! {
                    biased;
                    goes_on = inputs.changed(), if operation.is_waiting() => Err(goes_on),
                    outcome = self.carry_out_and_look(operation) => Ok(outcome),
                },
                Err(goes_on) => Err(goes_on),
            };
            let outcome = match outcome {
                Ok(outcome) => outcome,
                Err(true) => continue,
                Err(false) => return,
            };

            let failed = matches!(outcome, Outcome::Failed(_));
            is_reported = self.finish(operation, outcome).await && !failed;
            if failed && !self.life.state.is_terminal() && !self.life.is_held() {
                tracing::warn!(
                    task = %self.task.id,
                    ?operation,
                    error = self.life.error,
                    "a task operation failed; trying again"
                );
                tokio::time::sleep(retry.next_delay()).await;
            } else {
                retry.reset();
            }
        }
    }

    /// Passes the inputs to the state machine. Returns whether the status has changed.
    fn follow(&mut self, inputs: &mut Inputs) -> bool {
        self.wanted = *inputs.wanted.borrow_and_update();
        self.life.desired = match self.wanted.forgotten {
            true => TaskState::Remove,
            false => self.wanted.desired,
        };
        self.life.has_stop_delay = self.wanted.stop_at.is_some() && !self.wanted.forgotten;
        self.life.wait_reason = None;
        self.follow_session();

        let is_leaving = inputs.leaving.borrow_and_update().contains(&self.task.id);
        let has_left = std::mem::replace(&mut self.is_leaving, is_leaving) != is_leaving;
        self.life.release() || has_left
    }

    fn follow_session(&mut self) {
        if (TaskState::Starting..=TaskState::Running).contains(&self.life.state) {
            self.is_halted = self.controller.is_halted();
        }

        let info = self.shared.session.borrow();
        let may_hold = info.autonomy.is_some_and(|autonomy| autonomy.restarts)
            && (!info.connected || Feature::Ends.is_in(info.level));
        // The cluster may have started a replacement that writes to the same files.
        let is_rival = || {
            self.task.spec.container.writes_data() && self.run.is_some_and(|run| run.shares_data)
        };
        self.life.restart = match may_hold && !is_rival() && !self.is_halted {
            true => self.wanted.restart,
            false => RestartCondition::None,
        };
        self.life.has_session = info.connected;
    }

    /// Prepares the restart in place of a task whose end has just been held. `was_reviving` tells whether the task has
    /// ended before it was ready after an earlier restart.
    fn hold(&mut self, operation: Operation, was_reviving: bool) {
        let life = &self.life;
        if let Some(run) = self.run.as_mut().filter(|_| life.restarts == 0) {
            run.first_run = self.shared.clock.now().since(run.since);
        }
        self.is_announced = false;
        self.needs_reset = !life.is_interrupted && (was_reviving || self.delay.is_recent());

        let is_boot = operation == Operation::Observe && life.is_interrupted;
        let delay = self.delay.begin(is_boot);
        if !life.has_session {
            tracing::warn!(
                task = self.task.name(),
                error = life.error,
                ?delay,
                "a task has ended while this node has no manager; will restart it"
            );
        }
    }

    /// Records and publishes the result of an operation. Returns whether it was news.
    async fn finish(&mut self, operation: Operation, outcome: Outcome) -> bool {
        self.follow_session();
        let was_reviving = self.life.is_reviving();
        let is_news = self.life.finish(operation, outcome);
        let life = &self.life;
        if life.is_held() && !matches!(operation, Operation::Announce | Operation::Hold) {
            self.hold(operation, was_reviving);
        } else if is_news && matches!(life.state, TaskState::Failed | TaskState::Rejected) {
            // The managers keep only the last few tasks of a slot.
            tracing::warn!(
                task = self.task.name(),
                error = life.error,
                "a task has failed"
            );
        }

        let is_new = matches!(
            operation,
            Operation::Observe | Operation::Start | Operation::Restart
        );
        let is_news = self.follow_data(is_new).await || is_news;
        let is_news = std::mem::take(&mut self.is_outdated) || is_news;
        self.publish(is_news).await;
        if self.life.has_run && self.run.is_none() {
            let known = &self.task.status;
            self.run = Some(Run {
                since: match known.state {
                    TaskState::Running => known.timestamp,
                    _ => self.shared.clock.now(),
                },
                first_run: known.first_run,
                listens: false,
                shares_data: self.controller.shares_data().await,
            });
        }
        is_news
    }

    /// Waits until the container has everything that an operation needs. Fails with the result of `Inputs::changed`.
    async fn await_turn(
        &mut self,
        operation: Operation,
        need: u64,
        inputs: &mut Inputs,
    ) -> Result<(), bool> {
        let starts = matches!(operation, Operation::Start | Operation::Restart);
        if !starts && operation != Operation::Prepare {
            return Ok(());
        }

        let is_possible = async {
            drop(
                self.shared
                    .networks
                    .wait_for(|applied| *applied >= need)
                    .await,
            );
            if starts {
                let is_wanted = |other| self.shared.is_wanted(other);
                self.controller.await_predecessors(&is_wanted).await;
            }
            self.await_volumes().await;
            self.life.wait_reason = None;
        };
        tokio::select! {
            biased;
            goes_on = inputs.changed() => Err(goes_on),
            () = is_possible => Ok(()),
        }
    }

    /// Waits for the current copies of the task's volumes, and reports each new reason.
    async fn await_volumes(&mut self) {
        let mut changes = self.shared.volumes.subscribe();
        let names = self.controller.volume_names();
        loop {
            let verdict = gate::check(&changes.borrow_and_update(), &names);
            match verdict {
                // The worker may not have told this actor yet that its task has gone together with a record.
                Ok(()) if self.shared.is_wanted(self.task.id) => return,
                Err(reason @ Some(_)) if reason != self.life.wait_reason => {
                    self.life.wait_reason = reason;
                    self.report();
                }
                _ => {}
            }
            // `shared` keeps the channel open.
            let _ = changes.changed().await;
        }
    }

    async fn carry_out(&mut self, operation: Operation) -> Outcome {
        let controller = &mut self.controller;
        let ended = |end| match end {
            End::Exited(exit) => Outcome::Exited(exit),
            End::Delivering(container) => Outcome::Delivering(container),
            End::Unhealthy => Outcome::Unhealthy,
        };
        let result = match operation {
            Operation::Observe => controller.observe().await.map(Outcome::Observed),
            Operation::Fetch => controller.fetch().await.map(|()| Outcome::Fetched),
            Operation::Prepare => controller.prepare().await.map(Outcome::Prepared),
            Operation::Start => start(controller).await,
            Operation::Healthy => {
                let end = self.listening.until_ready(controller).await;
                end.map(|end| end.map_or(Outcome::Healthy, ended))
            }
            Operation::Wait => {
                let kills = controller.kills_at_limit();
                let pause = controller.pause_changes(self.is_paused);
                tokio::select! {
                    biased;
                    end = self.listening.watch(controller) => {
                        end.map(|end| end.map_or(Outcome::Listens, ended))
                    }
                    () = self.starvation.changed(kills) => Ok(Outcome::Starving),
                    () = pause => {
                        self.is_paused = !self.is_paused;
                        Ok(Outcome::Paused)
                    }
                }
            }
            Operation::Delay => {
                // The stop that follows finds out how the container has fared.
                let stop_at = self.wanted.stop_at.unwrap_or_else(Instant::now);
                drop(timeout_at(stop_at, controller.wait()).await);
                Ok(Outcome::Delayed)
            }
            Operation::Shutdown => {
                // The successor may be waiting, so the flush does not add to the time of the stop.
                let unmark = Box::pin(self.shared.local.unmark(self.task.id));
                let ((), stopped) = tokio::join!(biased; unmark, controller.shutdown());
                stopped.map(Outcome::Stopped)
            }
            Operation::Announce => {
                if !std::mem::replace(&mut self.is_announced, true) {
                    self.send_status();
                }
                self.shared.local.reporter.await_stored(self.task.id).await;
                Ok(Outcome::Announced)
            }
            Operation::Hold => {
                sleep_until(self.delay.end()).await;
                Ok(Outcome::Due)
            }
            Operation::Restart => {
                self.listening.reset();
                if self.needs_reset {
                    controller.reset().await;
                }
                controller.restart().await.map(Outcome::Restarted)
            }
            Operation::Idle => {
                if self.life.state.is_terminal() {
                    controller.keep_stopped().await;
                }
                std::future::pending().await
            }
        };
        result.unwrap_or_else(Outcome::Failed)
    }

    fn standing(&self) -> Standing {
        let life = &self.life;
        let state = match life.state {
            TaskState::Running if life.is_reviving() => LoneState::Starting,
            TaskState::Running => LoneState::Running,
            state if !state.is_terminal() => LoneState::Starting,
            _ if life.error.is_empty() => LoneState::Down("it has ended".to_owned()),
            _ => LoneState::Down(life.error.clone()),
        };
        let may_restart = life.state == TaskState::Running
            && life.desired <= TaskState::Running
            && !life.has_completed()
            && self.wanted.restart != RestartCondition::None;
        let run = self.run.map(|run| Run {
            listens: self.listening.is_expected(),
            ..run
        });
        Standing {
            state,
            restarts: life.restarts,
            run: run.filter(|_| may_restart),
        }
    }

    /// Tells the node's networks, its disk, and then the managers. When this returns, a task that has ended can no
    /// longer boot.
    async fn publish(&mut self, is_news: bool) {
        if self.life.next() == Operation::Observe {
            if is_news {
                self.report();
            }
            return;
        }

        let id = self.task.id;
        let local = Arc::clone(&self.shared.local);
        let before = self.published.take();
        let answered = before.as_ref().map(|(_, answers)| *answers);
        let is_out = match self.life.state.is_terminal() {
            true => answered == Some(Some(false)) || !self.shared.session.borrow().connected,
            false => self.is_out_of_service() || self.life.is_unhealthy(),
        };
        let answers = (is_out || self.life.is_up()).then_some(!is_out);
        if answered != Some(answers) && local.assignments.lock().set_answers(id, answers) {
            self.shared
                .wanted_networks
                .send_modify(|latest| *latest += 1);
        }

        let standing = self.standing();
        if before.is_none_or(|(former, _)| former != standing) {
            local.roster.lock().tasks.insert(id, standing.clone());
            if standing.run.is_some() {
                local.recorder.note(Haste::Soon);
            }
        }
        // A starting task does not wait for the disk.
        let life = &self.life;
        if life.state.is_terminal() || life.has_completed() || life.next() == Operation::Delay {
            Box::pin(local.unmark(id)).await;
        }
        self.published = Some((standing, answers));
        if is_news {
            self.report();
        }
    }

    fn is_out_of_service(&self) -> bool {
        !self.life.state.is_terminal() && (self.is_leaving || self.life.is_reviving())
    }

    fn report(&self) {
        if !self.life.is_held() && !self.withholds_status() {
            self.send_status();
        }
    }

    fn send_status(&self) {
        let life = &self.life;
        let has_exited = matches!(life.state, TaskState::Complete | TaskState::Failed);
        let is_paused = self.is_paused && life.next() == Operation::Wait;
        let status = TaskStatus {
            state: life.state,
            timestamp: self.shared.clock.now(),
            message: life.message.clone(),
            error: match is_paused {
                true => "the container is paused: run `shoal unpause` on its node".to_owned(),
                false => life.wait_reason.as_ref().unwrap_or(&life.error).clone(),
            },
            is_paused,
            container: life.container.clone(),
            ports: self.controller.ports(),
            listens: self.listening.is_seen(),
            cause: life.cause,
            is_interrupted: life.is_interrupted,
            is_shortage: life.is_shortage,
            is_starving: life.state == TaskState::Running && self.starvation.is_present(),
            has_shared_volumes: self.controller.has_shared_volumes(),
            shared_mounts: self.controller.shared_mounts(),
            found: self.controller.found(),
            restarts: life.restarts,
            first_run: self
                .run
                .filter(|_| life.restarts > 0)
                .map_or(Duration::ZERO, |run| run.first_run),
            is_out_of_service: self.is_out_of_service(),
            halt: (has_exited && self.is_halted).then_some(Halt::Stopped),
            ..TaskStatus::default()
        };

        // A state lasts if the next operation is `Wait` or `Idle`. Other components wait for such a
        // state, so it is reported at once. All other states are only displayed to users, so their
        // report may be delayed.
        let lasts = matches!(life.next(), Operation::Wait | Operation::Idle);
        let passing = !lasts && !life.is_unhealthy() && !life.is_held();
        let reporter = &self.shared.local.reporter;
        reporter.report(self.task.id, status, passing);
    }

    async fn remove(mut self) {
        let id = self.task.id;
        let local = &self.shared.local;
        local.roster.lock().tasks.remove(&id);
        local.assignments.lock().set_answers(id, None);
        local.unmark(id).await;
        local.reporter.forget(id);

        let mut removal = Removal::new(id, &self.shared);
        while removal.is_repeated(self.controller.remove().await).await {}
    }
}

/// Returns the life of a task as the cluster knows it.
fn first_life(task: &Task, desired: TaskState) -> Life {
    let mut life = Life::assigned(task.status.state, desired, task.status.container.clone());
    life.restarts = task.status.restarts;
    if life.state.is_terminal() {
        life.error.clone_from(&task.status.error);
        life.cause = task.status.cause;
        life.is_interrupted = task.status.is_interrupted;
        life.is_shortage = task.status.is_shortage;
        // Only managers may call a task orphaned.
        if life.state == TaskState::Orphaned {
            life.state = TaskState::Shutdown;
        }
    } else if task.status.cause() == Some(Cause::Unhealthy) {
        // An earlier agent has taken the task out of service, and could not finish its stop.
        life.finish(Operation::Wait, Outcome::Unhealthy);
    }
    life
}

async fn start<C: Controller>(controller: &mut C) -> Result<Outcome, Failure> {
    let failure = match controller.start().await {
        Ok(container) => return Ok(Outcome::Started(container)),
        Err(failure) => failure,
    };
    // Scripts take the exit code 0 of a finished task for a success.
    match controller.observe().await {
        Ok(Observed::Created(container)) => Ok(Outcome::Unstarted(failure, container)),
        _ => Err(failure),
    }
}

/// The attempts to remove a task's container. They go on until the agent ends: other tasks may wait for its address.
pub(crate) struct Removal<'a> {
    task: TaskId,
    retry: Backoff,
    shared: &'a Shared,
}

impl<'a> Removal<'a> {
    pub(crate) fn new(task: TaskId, shared: &'a Shared) -> Self {
        let retry = shared.backoff();
        Self {
            task,
            retry,
            shared,
        }
    }

    /// Takes the result of an attempt. Returns whether to try again, once it is time for that.
    pub(crate) async fn is_repeated(&mut self, result: Result<(), Failure>) -> bool {
        let Err(failure) = result else { return false };
        tracing::warn!(
            task = %self.task,
            error = failure.message,
            "cannot remove the container of a task; trying again"
        );
        let pause = tokio::time::sleep(self.retry.next_delay());
        self.shared
            .shutdown
            .run_until_cancelled(pause)
            .await
            .is_some()
    }
}
