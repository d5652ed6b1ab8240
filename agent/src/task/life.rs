//! The state machine of a task on its node. It derives the next operation from the present state.
//!
//! ## Design notes
//! The state machine is level-triggered: [`Life::next`] depends only on the actual and the desired
//! state. States only move forward. An operation that changes the engine is always completed before
//! the next one is selected. `Fetch`, `Healthy`, `Wait`, `Delay`, `Announce`, `Hold` and `Idle` can be dropped at any
//! time, which happens when the desired state changes. `Idle` may stop a container, and the next pass repeats that.
//!
//! An end that has taken effect is never taken back: the managers may store it much later, and give the task's
//! addresses away. So the end of a running task is *held* at first, and the task stays `RUNNING`. In a session, the node
//! *announces* the end by reporting that the task is out of service. The end takes effect when a manager has stored
//! that. If the node has no session by the end of the restart delay, the container starts again.
//!
//! An end that a person has caused is not held: the person may be about to promote a copy of the task's data on another
//! node.

use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::object::cause::{Cause, UNHEALTHY};
use shoal_proto::object::{ContainerStatus, TaskState};
use shoal_proto::spec::RestartCondition;

use crate::executor::{Exit, Observed};

/// The next operation of a task's actor.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Operation {
    /// Check whether the container exists.
    Observe,
    /// Obtain the task's image.
    Fetch,
    Prepare,
    Start,
    /// Wait until the container is healthy, or listens.
    Healthy,
    /// Wait until the container exits.
    Wait,
    /// Let the container run until its stop delay has passed.
    Delay,
    Shutdown,
    /// Wait until a manager has stored that the task is out of service.
    Announce,
    /// Wait until the restart delay has passed.
    Hold,
    Restart,
    /// Wait until the desired state changes.
    Idle,
}

impl Operation {
    /// Returns whether the operation can be dropped at any time.
    pub fn is_waiting(self) -> bool {
        matches!(
            self,
            Self::Fetch
                | Self::Healthy
                | Self::Wait
                | Self::Delay
                | Self::Announce
                | Self::Hold
                | Self::Idle
        )
    }
}

/// The result of an operation.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Outcome {
    Observed(Observed),
    Fetched,
    Prepared(ContainerStatus),
    Started(ContainerStatus),
    /// The start has failed. The container's exit code gives the cause.
    Unstarted(Failure, ContainerStatus),
    Healthy,
    /// The running container has begun to listen.
    Listens,
    /// The running container has begun or ceased to lose processes at its memory limit.
    Starving,
    /// The container was paused, or runs again.
    Paused,
    /// The stop delay has passed, or the container cannot serve any more.
    Delayed,
    /// A manager has stored the announcement of the end.
    Announced,
    /// The restart delay has passed.
    Due,
    Restarted(ContainerStatus),
    /// The container has exited, but its last bytes are still under way.
    Delivering(ContainerStatus),
    Exited(Exit),
    Stopped(ContainerStatus),
    /// The container has failed its health check, and still runs.
    Unhealthy,
    Failed(Failure),
}

/// The state of a task on its node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Life {
    /// State in the last report.
    pub state: TaskState,
    /// Description of the state, as text for users.
    pub message: String,
    /// Error text for users; empty if nothing failed.
    pub error: String,
    /// Replaces the error while the task waits for a volume.
    pub wait_reason: Option<String>,
    pub container: Option<ContainerStatus>,
    pub desired: TaskState,
    /// Whether the cluster asks for a delay before the stop.
    pub has_stop_delay: bool,
    is_delay_over: bool,
    observed: bool,
    /// Whether the node has the task's image.
    fetched: bool,
    /// Whether the container is created and not started yet. The task is `STARTING` while it waits for its
    /// predecessors, and an earlier agent may have reported this state just before a crash.
    unstarted: bool,
    pub cause: Option<Cause>,
    /// See `TaskStatus::is_interrupted`.
    pub is_interrupted: bool,
    /// See `TaskStatus::is_shortage`.
    pub is_shortage: bool,
    /// The ends that are held at the moment.
    pub restart: RestartCondition,
    pub has_session: bool,
    /// Whether the container is known to have run, with no end reported. The state of the cluster does not show that.
    pub has_run: bool,
    /// See `TaskStatus::restarts`.
    pub restarts: u32,
    /// `None` unless the running task is being restarted in place.
    revival: Option<Revival>,
}

/// The steps of a restart in place. The first two have the state in which the task has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Revival {
    Held(TaskState),
    Due(TaskState),
    Started,
}

impl Life {
    /// Creates the state machine of a newly assigned task. `state` is the last state that the
    /// cluster knows.
    pub fn assigned(
        state: TaskState,
        desired: TaskState,
        container: Option<ContainerStatus>,
    ) -> Self {
        let message = if state <= TaskState::Assigned {
            String::new()
        } else {
            state.into_str().to_owned()
        };
        Self {
            state,
            message,
            error: String::new(),
            wait_reason: None,
            container,
            desired,
            has_stop_delay: false,
            is_delay_over: false,
            observed: state.is_terminal(),
            fetched: false,
            unstarted: false,
            cause: None,
            is_interrupted: false,
            is_shortage: false,
            restart: RestartCondition::None,
            has_session: false,
            has_run: false,
            restarts: 0,
            revival: None,
        }
    }

    /// Returns whether the task has ended, and the managers must not take it for ended yet.
    pub fn is_held(&self) -> bool {
        matches!(self.revival, Some(Revival::Held(_) | Revival::Due(_)))
    }

    /// Returns whether the held end is a success.
    pub fn has_completed(&self) -> bool {
        matches!(
            self.revival,
            Some(Revival::Held(TaskState::Complete) | Revival::Due(TaskState::Complete))
        )
    }

    /// Returns whether the task is being restarted in place, and is not ready yet.
    pub fn is_reviving(&self) -> bool {
        self.revival.is_some()
    }

    /// Returns whether the task runs, and does not merely deliver the last bytes of an exited container.
    pub fn is_up(&self) -> bool {
        let exit_code = self.container.as_ref().and_then(|one| one.exit_code);
        self.state == TaskState::Running && exit_code.is_none()
    }

    fn holds(&self, end: TaskState) -> bool {
        let is_replaced = match self.restart {
            RestartCondition::None => false,
            RestartCondition::OnFailure => end != TaskState::Complete,
            RestartCondition::Any => true,
        };
        // A machine that shuts down has no time for two reports.
        let is_urgent = self.has_session && self.is_interrupted;
        is_replaced && self.has_run && self.desired <= TaskState::Running && !is_urgent
    }

    /// Lets a held end take effect unless it can still be held. Returns whether the task has ended by this call.
    pub fn release(&mut self) -> bool {
        match self.revival {
            Some(Revival::Held(end) | Revival::Due(end)) if !self.holds(end) => {
                self.revival = None;
                self.state = end;
                true
            }
            _ => false,
        }
    }

    /// Returns whether the container is unhealthy. The task fails when the container has stopped, so that its
    /// successor does not run beside it. Until then, the cause keeps requests away.
    pub fn is_unhealthy(&self) -> bool {
        self.cause == Some(Cause::Unhealthy)
    }

    pub fn next(&self) -> Operation {
        if self.state.is_terminal() {
            return Operation::Idle;
        }
        if !self.observed {
            return Operation::Observe;
        }
        match self.revival {
            Some(Revival::Held(_) | Revival::Due(_)) if self.has_session => {
                return Operation::Announce;
            }
            Some(Revival::Held(_)) => return Operation::Hold,
            Some(Revival::Due(_)) => return Operation::Restart,
            Some(Revival::Started) | None => {}
        }
        if self.has_stop_delay && !self.is_delay_over && !self.is_unhealthy() {
            return Operation::Delay;
        }
        if self.desired > TaskState::Running || self.is_unhealthy() {
            return Operation::Shutdown;
        }

        match self.state {
            TaskState::Ready if self.desired < TaskState::Running => Operation::Idle,
            TaskState::Ready => Operation::Start,
            TaskState::Starting if self.unstarted => Operation::Start,
            TaskState::Starting => Operation::Healthy,
            TaskState::Running if self.is_reviving() => Operation::Healthy,
            TaskState::Running => Operation::Wait,
            _ if !self.fetched => Operation::Fetch,
            _ => Operation::Prepare,
        }
    }

    /// Returns the state and message of the task during an operation; `None` if the operation does
    /// not affect them.
    pub fn state_during(operation: Operation) -> Option<(TaskState, &'static str)> {
        match operation {
            Operation::Fetch | Operation::Prepare => Some((TaskState::Preparing, "preparing")),
            Operation::Start => Some((TaskState::Starting, "starting")),
            _ => None,
        }
    }

    /// Records that an operation starts. Returns whether the state changed.
    pub fn begin(&mut self, operation: Operation) -> bool {
        match Self::state_during(operation) {
            Some((state, message)) if state > self.state => self.enter(state, message),
            _ => false,
        }
    }

    /// Records the result of an operation. Returns whether the task's status has to be reported.
    pub fn finish(&mut self, operation: Operation, outcome: Outcome) -> bool {
        let was_running = self.state == TaskState::Running;
        let is_news = self.advance(operation, outcome);
        if !was_running || !self.state.is_terminal() {
            self.has_run |= self.state == TaskState::Running && self.observed;
            return is_news;
        }

        self.revival = self.holds(self.state).then_some(Revival::Held(self.state));
        if self.is_held() {
            self.state = TaskState::Running;
        }
        !self.is_held()
    }

    fn advance(&mut self, operation: Operation, outcome: Outcome) -> bool {
        match outcome {
            Outcome::Observed(observed) => self.observed(observed),
            Outcome::Fetched => {
                self.fetched = true;
                false
            }
            Outcome::Prepared(container) => {
                self.unstarted = true;
                self.container = Some(container);
                self.enter(TaskState::Ready, "prepared")
            }
            Outcome::Started(container) => {
                self.unstarted = false;
                self.container = Some(container);
                self.state = self.state.max(TaskState::Starting);
                true
            }
            Outcome::Unstarted(failure, container) => {
                self.container = Some(container);
                self.failed(operation, &failure)
            }
            Outcome::Healthy => {
                self.revival.take().is_some() || self.enter(TaskState::Running, "started")
            }
            Outcome::Announced if self.has_session => {
                self.restart = RestartCondition::None;
                self.release()
            }
            Outcome::Announced => false,
            Outcome::Due => {
                if let Some(Revival::Held(end)) = self.revival {
                    self.revival = Some(Revival::Due(end));
                }
                false
            }
            Outcome::Restarted(container) => self.restarted(container),
            Outcome::Listens | Outcome::Starving | Outcome::Paused => true,
            Outcome::Delayed => {
                self.is_delay_over = true;
                false
            }
            Outcome::Delivering(container) => {
                self.container = Some(container);
                true
            }
            Outcome::Exited(exit) => self.exited(exit),
            Outcome::Stopped(container) => {
                if !container.container_id.is_empty() {
                    self.container = Some(container);
                }

                if self.is_unhealthy() {
                    UNHEALTHY.clone_into(&mut self.error);
                    self.enter(TaskState::Failed, "failed")
                } else {
                    self.enter(TaskState::Shutdown, "shutdown")
                }
            }
            Outcome::Unhealthy => {
                self.cause = Some(Cause::Unhealthy);
                UNHEALTHY.clone_into(&mut self.error);
                true
            }
            Outcome::Failed(failure) => self.failed(operation, &failure),
        }
    }

    fn restarted(&mut self, container: ContainerStatus) -> bool {
        // The end of a machine is no failure of its program.
        let is_counted = !std::mem::take(&mut self.is_interrupted);
        self.restarts = self.restarts.saturating_add(is_counted.into());
        self.revival = Some(Revival::Started);
        self.container = Some(container);
        self.cause = None;
        self.is_shortage = false;
        self.error.clear();
        "restarted without a manager".clone_into(&mut self.message);
        true
    }

    fn observed(&mut self, observed: Observed) -> bool {
        self.observed = true;
        match observed {
            // The agent had already started the container. Now the container is missing, so a power
            // cut has lost its record, or somebody removed it while the agent was away.
            Observed::Absent if self.state >= TaskState::Starting => {
                self.is_interrupted = !self.is_unhealthy();
                "container is gone".clone_into(&mut self.error);
                self.enter(TaskState::Failed, "failed")
            }
            // A power cut has lost the record of the start.
            Observed::Created(_) if self.state == TaskState::Running => {
                self.observed(Observed::Absent)
            }
            Observed::Absent => self.enter(TaskState::Accepted, "accepted"),
            Observed::Created(container) => {
                self.unstarted = true;
                self.container = Some(container);
                self.enter(TaskState::Ready, "prepared")
            }
            Observed::Running(container) => {
                self.container = Some(container);
                self.enter(TaskState::Starting, "starting")
            }
            // Whoever ended the container, the task was to stop.
            Observed::Exited(exit) | Observed::Stopped(exit)
                if self.desired > TaskState::Running =>
            {
                self.shut_down(exit)
            }
            // A restored cluster has forgotten that it stopped the task, which has neither completed nor failed.
            Observed::Stopped(exit) if !self.is_unhealthy() => self.shut_down(exit),
            Observed::Exited(exit) | Observed::Stopped(exit) => self.exited(exit),
        }
    }

    fn shut_down(&mut self, exit: Exit) -> bool {
        self.container = Some(exit.container);
        self.enter(TaskState::Shutdown, "shutdown")
    }

    fn exited(&mut self, exit: Exit) -> bool {
        let success = exit.is_success() && !self.is_unhealthy();
        if !self.is_unhealthy() {
            self.error = exit.error();
            self.cause = exit.cause;
            self.is_interrupted = exit.is_interrupted;
            self.is_shortage = exit.is_shortage;
        }
        self.container = Some(exit.container);
        if success {
            self.enter(TaskState::Complete, "finished")
        } else {
            self.enter(TaskState::Failed, "failed")
        }
    }

    fn failed(&mut self, operation: Operation, failure: &Failure) -> bool {
        if !self.is_unhealthy() {
            self.error.clone_from(&failure.message);
        }
        if operation == Operation::Fetch && failure.kind != ErrorKind::InvalidArgument {
            self.cause = Some(Cause::MissingImage);
        }
        match operation {
            // The agent repeats these operations. Until they succeed, the status of the task shows
            // the error.
            Operation::Delay | Operation::Shutdown | Operation::Observe => true,
            // As in Swarm, an error before the start rejects the task, and a later one counts as a
            // failure.
            Operation::Fetch | Operation::Prepare | Operation::Idle => {
                self.enter(TaskState::Rejected, "preparing")
            }
            Operation::Start | Operation::Restart => self.enter(TaskState::Failed, "starting"),
            Operation::Healthy | Operation::Wait | Operation::Announce | Operation::Hold => {
                self.enter(TaskState::Failed, "failed")
            }
        }
    }

    fn enter(&mut self, state: TaskState, message: &str) -> bool {
        if state <= self.state {
            return false;
        }

        self.state = state;
        message.clone_into(&mut self.message);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn container(exit_code: Option<i32>) -> ContainerStatus {
        ContainerStatus {
            container_id: "c1".to_owned(),
            pid: 7,
            check_time: None,
            exit_code,
        }
    }

    fn step(life: &mut Life, expected: Operation, outcome: Outcome) {
        let operation = life.next();
        assert_eq!(operation, expected);
        life.begin(operation);
        life.finish(operation, outcome);
    }

    #[test]
    fn an_unhealthy_task_fails_only_when_its_container_has_stopped() {
        let mut life = running();
        step(&mut life, Operation::Wait, Outcome::Unhealthy);
        assert_eq!((life.state, &*life.error), (TaskState::Running, UNHEALTHY));
        let stopped = container(Some(137));
        step(
            &mut life,
            Operation::Shutdown,
            Outcome::Stopped(stopped.clone()),
        );
        assert_eq!((life.state, &*life.error), (TaskState::Failed, UNHEALTHY));
        assert_eq!(life.container, Some(stopped));
    }

    #[test]
    fn a_start_whose_wait_was_interrupted_is_taken_up_again() {
        let mut life = prepared(TaskState::Running);
        life.begin(Operation::Start);
        step(
            &mut life,
            Operation::Start,
            Outcome::Started(container(None)),
        );
        assert_eq!(life.next(), Operation::Healthy);
    }

    fn fresh(desired: TaskState) -> Life {
        Life::assigned(TaskState::Assigned, desired, None)
    }

    fn fetched(desired: TaskState) -> Life {
        let mut life = fresh(desired);
        step(
            &mut life,
            Operation::Observe,
            Outcome::Observed(Observed::Absent),
        );
        step(&mut life, Operation::Fetch, Outcome::Fetched);
        life
    }

    fn prepared(desired: TaskState) -> Life {
        let mut life = fetched(desired);
        step(
            &mut life,
            Operation::Prepare,
            Outcome::Prepared(container(None)),
        );
        life
    }

    fn running() -> Life {
        let mut life = fresh(TaskState::Running);
        step(
            &mut life,
            Operation::Observe,
            Outcome::Observed(Observed::Absent),
        );
        assert_eq!(life.state, TaskState::Accepted);
        step(&mut life, Operation::Fetch, Outcome::Fetched);
        step(
            &mut life,
            Operation::Prepare,
            Outcome::Prepared(container(None)),
        );
        assert_eq!(life.state, TaskState::Ready);
        step(
            &mut life,
            Operation::Start,
            Outcome::Started(container(None)),
        );
        step(&mut life, Operation::Healthy, Outcome::Healthy);
        assert_eq!(life.state, TaskState::Running);
        life
    }

    #[test]
    fn a_task_that_an_earlier_agent_has_stopped_is_not_complete() {
        let mut life = Life::assigned(TaskState::Running, TaskState::Running, None);
        let exit = Exit {
            container: container(Some(0)),
            ..Exit::default()
        };
        life.finish(
            Operation::Observe,
            Outcome::Observed(Observed::Stopped(exit)),
        );
        assert_eq!(life.state, TaskState::Shutdown);
    }

    #[test]
    fn a_start_that_a_crash_interrupted_is_repeated() {
        let container = ContainerStatus::default();
        let mut life = Life::assigned(TaskState::Starting, TaskState::Running, None);
        life.finish(
            Operation::Observe,
            Outcome::Observed(Observed::Created(container.clone())),
        );
        assert_eq!(life.next(), Operation::Start);
        life.finish(Operation::Start, Outcome::Started(container));
        assert_eq!(life.next(), Operation::Healthy);
    }

    #[test]
    fn a_power_cut_interrupts_a_task_whatever_it_leaves_of_the_container() {
        let exit = Exit {
            container: container(Some(255)),
            is_interrupted: true,
            ..Exit::default()
        };
        for left in [
            Observed::Exited(exit),
            Observed::Created(container(None)),
            Observed::Absent,
        ] {
            let mut life = Life::assigned(TaskState::Running, TaskState::Running, None);
            life.finish(Operation::Observe, Outcome::Observed(left));
            assert_eq!((life.state, life.is_interrupted), (TaskState::Failed, true));
        }
    }

    #[test]
    fn a_task_runs_and_completes() {
        let mut life = running();
        let exit = Exit {
            container: container(Some(0)),
            ..Exit::default()
        };
        step(&mut life, Operation::Wait, Outcome::Exited(exit));
        assert_eq!((life.state, life.error.as_str()), (TaskState::Complete, ""));
        assert_eq!(life.next(), Operation::Idle);
    }

    #[test]
    fn a_kill_for_memory_is_a_failure_with_a_cause() {
        let mut life = running();
        let exit = Exit {
            container: container(Some(137)),
            reason: "out of memory".to_owned(),
            cause: Some(Cause::OutOfMemory),
            is_interrupted: false,
            is_shortage: true,
        };
        step(&mut life, Operation::Wait, Outcome::Exited(exit));
        assert_eq!(life.state, TaskState::Failed);
        assert_eq!(life.cause, Some(Cause::OutOfMemory));
        assert!(life.is_shortage);
    }

    #[test]
    fn a_failed_exit_names_its_status() {
        let mut life = running();
        let exit = Exit {
            container: container(Some(3)),
            ..Exit::default()
        };
        step(&mut life, Operation::Wait, Outcome::Exited(exit));
        assert_eq!(
            (life.state, life.error.as_str()),
            (TaskState::Failed, "task: non-zero exit (3)")
        );
    }

    #[test]
    fn it_waits_in_ready_until_running_is_desired() {
        let mut life = prepared(TaskState::Ready);
        assert_eq!(life.next(), Operation::Idle);
        life.desired = TaskState::Running;
        assert_eq!(life.next(), Operation::Start);
    }

    #[test]
    fn a_shutdown_is_chosen_from_every_state() {
        for desired in [TaskState::Shutdown, TaskState::Remove] {
            let mut life = running();
            life.desired = desired;
            step(
                &mut life,
                Operation::Shutdown,
                Outcome::Stopped(container(Some(143))),
            );
            assert_eq!(life.state, TaskState::Shutdown);
        }

        let mut never_started = fresh(TaskState::Shutdown);
        step(
            &mut never_started,
            Operation::Observe,
            Outcome::Observed(Observed::Absent),
        );
        step(
            &mut never_started,
            Operation::Shutdown,
            Outcome::Stopped(ContainerStatus::default()),
        );
        assert_eq!(never_started.state, TaskState::Shutdown);
        assert_eq!(never_started.container, None);
    }

    #[test]
    fn errors_before_the_start_reject_and_after_it_fail() {
        let mut life = fetched(TaskState::Running);
        step(
            &mut life,
            Operation::Prepare,
            Outcome::Failed(Failure::not_found("No such image: x:latest")),
        );
        assert_eq!(
            (life.state, life.error.as_str()),
            (TaskState::Rejected, "No such image: x:latest")
        );

        let mut life = running();
        step(
            &mut life,
            Operation::Wait,
            Outcome::Failed(Failure::unavailable("shim is gone")),
        );
        assert_eq!(life.state, TaskState::Failed);
    }

    #[test]
    fn a_restarted_agent_adopts_what_runs() {
        let mut life = Life::assigned(TaskState::Running, TaskState::Running, None);
        step(
            &mut life,
            Operation::Observe,
            Outcome::Observed(Observed::Running(container(None))),
        );
        assert_eq!(
            (life.state, life.next()),
            (TaskState::Running, Operation::Wait)
        );

        let mut gone = Life::assigned(TaskState::Running, TaskState::Running, None);
        step(
            &mut gone,
            Operation::Observe,
            Outcome::Observed(Observed::Absent),
        );
        assert_eq!(
            (gone.state, gone.error.as_str()),
            (TaskState::Failed, "container is gone")
        );
    }

    #[test]
    fn a_pull_is_dropped_when_the_task_is_no_longer_wanted() {
        let mut life = fresh(TaskState::Running);
        step(
            &mut life,
            Operation::Observe,
            Outcome::Observed(Observed::Absent),
        );
        assert!(life.next() == Operation::Fetch && life.next().is_waiting());
        life.begin(Operation::Fetch);
        assert_eq!(life.state, TaskState::Preparing);
        life.desired = TaskState::Shutdown;
        assert_eq!(life.next(), Operation::Shutdown);
    }

    #[test]
    fn a_failed_stop_is_tried_again() {
        let mut life = running();
        life.desired = TaskState::Shutdown;
        step(
            &mut life,
            Operation::Shutdown,
            Outcome::Failed(Failure::unavailable("busy")),
        );
        assert_eq!(
            (life.state, life.next()),
            (TaskState::Running, Operation::Shutdown)
        );
    }

    #[test]
    fn states_never_go_back() {
        let mut life = running();
        assert!(!life.finish(Operation::Prepare, Outcome::Prepared(container(None))));
        assert_eq!(life.state, TaskState::Running);
    }
}
