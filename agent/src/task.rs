//! The actor of an assigned task. It executes the operations that [`crate::life`] selects.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_kit::backoff::Backoff;
use shoal_kit::clock::Clock;
use shoal_kit::entropy::Entropy;
use shoal_proto::cause::Cause;
use shoal_proto::error::Failure;
use shoal_proto::id::TaskId;
use shoal_proto::object::{Task, TaskStatus};
use shoal_proto::task_state::TaskState;
use tokio::sync::watch;
use tokio::time::{Instant, timeout_at};
use tokio_util::sync::CancellationToken;

use crate::agent::SessionInfo;
use crate::assignments::Assignments;
use crate::executor::{Controller, End, Observed};
use crate::life::{Life, Operation, Outcome};
use crate::listening::Listening;
use crate::reporter::Reporter;
use crate::volumes::gate;
use crate::volumes::state::VolumeState;

#[derive(Debug, Clone)]
pub(crate) struct Shared {
    pub(crate) reporter: Arc<Reporter>,
    pub(crate) clock: Arc<dyn Clock>,
    pub(crate) entropy: Entropy,
    pub(crate) shutdown: CancellationToken,
    /// Generation of the network state that was applied last.
    pub(crate) networks: watch::Receiver<u64>,
    pub(crate) assignments: Arc<Mutex<Assignments>>,
    pub(crate) session: watch::Receiver<SessionInfo>,
    pub(crate) volumes: watch::Sender<VolumeState>,
}

impl Shared {
    fn backoff(&self) -> Backoff {
        let (first, longest) = (Duration::from_millis(100), Duration::from_secs(10));
        Backoff::new(first, longest, self.entropy.clone())
    }

    fn is_wanted(&self, task: TaskId) -> bool {
        let assignments = self.assignments.lock();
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
}

/// Runs a task until the cluster deletes it or the agent stops. The containers keep running after
/// the agent stopped.
pub(crate) async fn run<C: Controller>(
    task: Arc<Task>,
    mut controller: C,
    need: u64,
    mut wanted: watch::Receiver<Wanted>,
    shared: Shared,
) {
    let mut networks = shared.networks.clone();
    let mut life = first_life(&task, wanted.borrow().desired);
    let mut listening = Listening::new(task.awaits_port, shared.session.clone());
    let mut retry = shared.backoff();
    let mut is_reported = false;
    loop {
        let now_wanted = *wanted.borrow_and_update();
        life.desired = if now_wanted.forgotten {
            TaskState::Remove
        } else {
            now_wanted.desired
        };
        let stop_at = now_wanted.stop_at.filter(|_| !now_wanted.forgotten);
        life.has_stop_delay = stop_at.is_some();
        if now_wanted.forgotten && life.state.is_terminal() {
            remove(&mut controller, task.id, &shared).await;
            return;
        }
        // After the restore of a backup, the cluster knows even less than this actor was told at its start.
        let is_unknown = !std::mem::take(&mut is_reported) && now_wanted.believed < life.state;
        let operation = life.next();
        if life.begin(operation) || is_unknown {
            report(&life, &controller, &listening, task.id, &shared);
        }

        // If the desired state changes during this wait, the loop selects a new operation.
        if matches!(operation, Operation::Prepare | Operation::Start) {
            let is_possible = async {
                drop(networks.wait_for(|applied| *applied >= need).await);
                if operation == Operation::Start {
                    controller
                        .await_predecessors(&|other| shared.is_wanted(other))
                        .await;
                }
                await_volumes(&mut life, &mut controller, &listening, task.id, &shared).await;
            };
            tokio::select! {
                biased;
                () = shared.shutdown.cancelled() => return,
                () = is_possible => {}
                changed = wanted.changed() => match changed {
                    Ok(()) => continue,
                    Err(_) => return,
                },
            }
        }

        life.wait_reason = None;
        let work = carry_out(operation, &life, stop_at, &mut listening, &mut controller);
        let outcome = tokio::select! {
            biased;
            () = shared.shutdown.cancelled(), if operation.is_waiting() => return,
            changed = wanted.changed(), if operation.is_waiting() => match changed {
                Ok(()) => continue,
                Err(_) => return,
            },
            outcome = work => outcome,
        };
        let failed = matches!(outcome, Outcome::Failed(_));
        let before = life.state;
        if life.finish(operation, outcome) {
            report(&life, &controller, &listening, task.id, &shared);
            log_failure(&task, before, &life);
            is_reported = !failed;
        }
        if failed && !life.state.is_terminal() {
            tracing::warn!(
                task = %task.id,
                ?operation,
                error = life.error,
                "a task operation failed; trying again"
            );
            tokio::time::sleep(retry.next_delay()).await;
        } else {
            retry.reset();
        }
        if shared.shutdown.is_cancelled() {
            return;
        }
    }
}

/// Waits for the current copies of the task's volumes, and reports each new reason.
async fn await_volumes<C: Controller>(
    life: &mut Life,
    controller: &mut C,
    listening: &Listening,
    task: TaskId,
    shared: &Shared,
) {
    let mut changes = shared.volumes.subscribe();
    let names = controller.volume_names();
    loop {
        let verdict = gate::check(&changes.borrow_and_update(), &names);
        match verdict {
            // The worker may not have told this actor yet that its task has gone together with a record.
            Ok(()) if shared.is_wanted(task) => return,
            Err(reason @ Some(_)) if reason != life.wait_reason => {
                life.wait_reason = reason;
                report(life, controller, listening, task, shared);
            }
            _ => {}
        }
        // `shared` keeps the channel open.
        let _ = changes.changed().await;
    }
}

/// Logs why a task has just failed. The managers keep only the last few tasks of a slot.
fn log_failure(task: &Task, before: TaskState, life: &Life) {
    if !before.is_terminal() && matches!(life.state, TaskState::Failed | TaskState::Rejected) {
        tracing::warn!(task = task.name(), error = life.error, "a task has failed");
    }
}

/// Returns the life of a task as the cluster knows it.
fn first_life(task: &Task, desired: TaskState) -> Life {
    let mut life = Life::assigned(task.status.state, desired, task.status.container.clone());
    if life.state.is_terminal() {
        life.error.clone_from(&task.status.error);
        life.cause = task.status.cause;
        life.is_interrupted = task.status.is_interrupted;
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

async fn carry_out<C: Controller>(
    operation: Operation,
    life: &Life,
    stop_at: Option<Instant>,
    listening: &mut Listening,
    controller: &mut C,
) -> Outcome {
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
            let end = listening.until_ready(controller).await;
            end.map(|end| end.map_or(Outcome::Healthy, ended))
        }
        Operation::Wait => {
            let end = listening.watch(controller).await;
            end.map(|end| end.map_or(Outcome::Listens, ended))
        }
        Operation::Delay => {
            // The stop that follows finds out how the container has fared.
            let stop_at = stop_at.unwrap_or_else(Instant::now);
            drop(timeout_at(stop_at, controller.wait()).await);
            Ok(Outcome::Delayed)
        }
        Operation::Shutdown => controller.shutdown().await.map(Outcome::Stopped),
        Operation::Idle => {
            if life.state.is_terminal() {
                controller.keep_stopped().await;
            }
            std::future::pending().await
        }
    };
    result.unwrap_or_else(Outcome::Failed)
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

async fn remove<C: Controller>(controller: &mut C, task: TaskId, shared: &Shared) {
    shared.reporter.forget(task);
    let mut removal = Removal::new(task, shared);
    while removal.is_repeated(controller.remove().await).await {}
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

fn report<C: Controller>(
    life: &Life,
    controller: &C,
    listening: &Listening,
    task: TaskId,
    shared: &Shared,
) {
    let status = TaskStatus {
        state: life.state,
        timestamp: shared.clock.now(),
        message: life.message.clone(),
        error: life.wait_reason.as_ref().unwrap_or(&life.error).clone(),
        container: life.container.clone(),
        ports: controller.ports(),
        listens: listening.is_seen(),
        cause: life.cause,
        is_interrupted: life.is_interrupted,
        has_shared_volumes: controller.has_shared_volumes(),
        shared_mounts: controller.shared_mounts(),
        ..TaskStatus::default()
    };

    // A state lasts if the next operation is `Wait` or `Idle`. Other components wait for such a
    // state, so it is reported at once. All other states are only displayed to users, so their
    // report may be delayed.
    let passing = !life.is_unhealthy() && !matches!(life.next(), Operation::Wait | Operation::Idle);
    shared.reporter.report(task, status, passing);
}
