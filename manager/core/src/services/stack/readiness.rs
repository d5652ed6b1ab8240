//! Judges how far a service has come with the spec that a deployment gave it.

use std::sync::Arc;

use shoal_proto::object::cause::{ADDRESS_PATIENCE, Cause};
use shoal_proto::object::job::RunState;
use shoal_proto::object::stack::{Stack, Step};
use shoal_proto::object::{Service, Task, TaskState, UpdateState};
use shoal_proto::spec::ServiceMode;
use shoal_proto::time::Timestamp;

use crate::services::job;
use crate::services::update;
use crate::slot::crashes::crash_streak;
use crate::slot::direction::hold;
use crate::slot::restart::is_resting;
use crate::slot::{Freshness, Slots, finished, newest};
use crate::store::Store;
use crate::store::fate::has_ended_by_itself;

/// Number of failed attempts after which a slot is stuck.
const ATTEMPTS: u32 = 3;

/// The stages of a slot, in order. A service has the lowest stage of its slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Stage {
    Pending,
    /// The container runs, but has not passed its health check.
    Started,
    /// The task runs, but has not outlived the monitoring time.
    Healthy,
    Done,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Trouble {
    None,
    /// The service is delayed, and may recover.
    Delayed,
    /// Only the progress of another service could help. Many programs crash until their database answers.
    Stuck,
    Failed,
}

#[derive(Debug)]
pub(super) struct Readiness {
    pub(super) stage: Stage,
    pub(super) ready_tasks: u64,
    pub(super) desired_tasks: u64,
    pub(super) trouble: Trouble,
    /// Cause of the trouble, as text for users.
    pub(super) message: String,
    /// Next time at which the result changes by itself.
    pub(super) changes_at: Option<Timestamp>,
}

/// Returns the message of an update or rollback that a failure has paused.
pub(super) fn failed_update(service: &Service) -> Option<&str> {
    let status = service.update_status.as_ref()?;
    let is_paused = matches!(
        status.state,
        UpdateState::Paused | UpdateState::RollbackPaused
    );
    (is_paused && status.hold.is_none()).then_some(status.message.as_str())
}

/// Returns whether a deployment accepts the end of a slot's last task. A failure from before an import may have done
/// half of its work, so only a user may repeat it.
pub(super) fn is_settled(last: &Task) -> bool {
    last.status.state == TaskState::Complete || last.status.is_imported
}

pub(super) fn readiness(
    store: &Store,
    stack: &Stack,
    step: &Step,
    service: &Arc<Service>,
    now: Timestamp,
) -> Readiness {
    let mut judge = Judge {
        store,
        service,
        step_version: step.since_version,
        progress_version: stack.meta.version,
        now,
        result: Readiness {
            stage: Stage::Done,
            ready_tasks: 0,
            desired_tasks: 0,
            trouble: Trouble::None,
            message: String::new(),
            changes_at: None,
        },
    };
    if service.spec.mode.is_job() {
        judge.job();
    } else {
        judge.slots();
        judge.update();
    }
    judge.result
}

struct Judge<'a> {
    store: &'a Store,
    service: &'a Arc<Service>,
    /// Rejections up to this version of the store happened before the step.
    step_version: u64,
    /// Version of the store at the last progress of any step, which may have cured earlier crashes.
    progress_version: u64,
    now: Timestamp,
    result: Readiness,
}

fn stage_of(task: &Task) -> Stage {
    let has_process = task
        .status
        .container
        .as_ref()
        .is_some_and(|container| container.pid != 0);
    if task.is_serving() && task.status.can_serve() {
        Stage::Healthy
    } else if task.is_alive() && task.status.state == TaskState::Starting && has_process {
        Stage::Started
    } else {
        Stage::Pending
    }
}

impl Judge<'_> {
    fn note(&mut self, trouble: Trouble, message: &str) {
        if trouble > self.result.trouble {
            self.result.trouble = trouble;
            message.clone_into(&mut self.result.message);
        }
    }

    fn blame(&mut self, trouble: Trouble, task: &Task) {
        if trouble > self.result.trouble {
            self.note(
                trouble,
                &format!("{}: {}", self.store.place(task), update::error(task)),
            );
        }
    }

    /// Returns whether a time has come, and otherwise asks for another look then.
    fn has_come(&mut self, time: Timestamp) -> bool {
        if time > self.now {
            self.result.changes_at =
                Some(self.result.changes_at.map_or(time, |other| other.min(time)));
        }
        time <= self.now
    }

    fn job(&mut self) {
        let service = self.service;
        let Some(run) = service.job.run().filter(|_| !service.job.is_deferred) else {
            return;
        };
        let progress = job::Progress::of(self.store, service);
        self.result.ready_tasks = progress.completed;
        self.result.desired_tasks = progress.total();
        if run.state == RunState::Completed {
            return;
        }

        self.result.stage = Stage::Pending;
        if run.state == RunState::Failed {
            self.note(Trouble::Failed, &run.error);
        } else if progress.total() == 0 {
            self.note(Trouble::Stuck, "no node can run the job");
        }
        for (_, slot) in Slots::read(self.store, service.id).iter() {
            let attempts = Vec::from_iter(
                slot.iter()
                    .filter(|task| service.job.is_current(task.spec_version)),
            );
            // The slots of a job may run one after the other, so the foremost one counts.
            self.result.stage = attempts
                .iter()
                .map(|task| stage_of(task))
                .fold(self.result.stage, Stage::max);
            if attempts.iter().any(|task| task.is_runnable()) {
                self.diagnose(&attempts);
            }
        }
    }

    fn slots(&mut self) {
        let mut freshness = Freshness::new(self.service);
        for (_, slot) in Slots::read(self.store, self.service.id).iter() {
            if let Some(stage) = self.slot(slot, &mut freshness) {
                self.result.stage = self.result.stage.min(stage);
                self.result.ready_tasks += u64::from(stage >= Stage::Healthy);
                self.result.desired_tasks += 1;
            }
        }

        if let ServiceMode::Replicated { replicas } = self.service.spec.mode {
            if self.result.desired_tasks < replicas {
                self.result.stage = Stage::Pending;
            }
            self.result.desired_tasks = replicas;
        }
    }

    /// Returns the stage of a slot; `None` if the service has left the slot.
    fn slot(&mut self, slot: &[Arc<Task>], freshness: &mut Freshness) -> Option<Stage> {
        let service = self.service;
        let is_global = service.spec.mode.is_global();
        let last = newest(slot)?;
        let has_ended = finished(slot, self.now).is_some()
            && (!is_global || has_ended_by_itself(last) || last.status.is_interrupted);
        if !has_ended && !slot.iter().any(|task| task.is_runnable()) {
            return None;
        }

        let current = Vec::from_iter(
            slot.iter()
                .filter(|task| !freshness.is_dirty(self.store, task)),
        );
        if !current
            .iter()
            .any(|task| task.is_runnable() || task.id == last.id)
        {
            // An update leaves out some slots, such as those on paused nodes.
            let is_left_out =
                !update::is_running(service) && (is_global || service.update_status.is_some());
            return Some(if is_left_out {
                Stage::Done
            } else {
                Stage::Pending
            });
        }
        if !current.iter().any(|task| task.is_runnable()) {
            if is_settled(last) {
                return Some(Stage::Done);
            }
            self.blame(Trouble::Failed, last);
            return Some(Stage::Pending);
        }

        let stages = current.iter().map(|task| self.monitored_stage(task));
        let stage = stages.max().unwrap_or(Stage::Pending);
        if stage < Stage::Done {
            self.diagnose(&current);
        }
        Some(stage)
    }

    fn monitored_stage(&mut self, task: &Task) -> Stage {
        let monitor = self.service.spec.update.clone().unwrap_or_default().monitor;
        // The updater monitors its own tasks, and those of a rollback have another monitoring time.
        let is_of_update = task.by_update && task.restart.attempts == 0;
        match stage_of(task) {
            Stage::Healthy if is_of_update || self.has_come(task.running_since.after(monitor)) => {
                Stage::Done
            }
            Stage::Pending if is_resting(task) && task.restart.crash_streak == 0 => Stage::Done,
            stage => stage,
        }
    }

    /// Looks for the reason why a slot is not done, among its tasks with the current spec.
    fn diagnose(&mut self, tasks: &[&Arc<Task>]) {
        let failures = tasks.iter().filter(|task| has_ended_by_itself(task));
        let failure = failures.max_by_key(|task| (task.meta.version, task.restart.attempts));
        let waiting = tasks
            .iter()
            .find(|task| task.is_alive() && task.status.state < TaskState::Starting);
        let is_long_wait = waiting.is_some_and(|task| is_resting(task));
        let has_failed_often =
            |attempts: u64, crashes: u32| attempts >= u64::from(ATTEMPTS) || crashes >= ATTEMPTS;

        if let Some(task) = failure {
            let is_looping = task.meta.version > self.progress_version
                && has_failed_often(task.restart.attempts + 1, crash_streak(task));
            if task.status.state == TaskState::Rejected && task.meta.version > self.step_version {
                self.blame(Trouble::Failed, task);
            } else if is_long_wait || is_looping {
                self.blame(Trouble::Stuck, task);
            } else if waiting.is_some() {
                self.blame(Trouble::Delayed, task);
            }
        }

        let Some(task) = waiting else {
            return;
        };
        // With a short history of tasks, only the counters of the replacement tell of the failures.
        let is_new_restart =
            task.desired_state == TaskState::Ready && task.meta.version > self.progress_version;
        let follows_loss = tasks.iter().any(|task| task.is_on_standby);
        let is_looping = is_new_restart
            && !follows_loss
            && has_failed_often(task.restart.attempts, task.restart.crash_streak);
        if failure.is_none() && (is_long_wait || is_looping) {
            self.note(
                Trouble::Stuck,
                &format!("{}: the task keeps failing", self.store.place(task)),
            );
        } else if task.status.cause == Some(Cause::NoAddress)
            && self.has_come(task.status.cause_since.after(ADDRESS_PATIENCE))
        {
            self.blame(Trouble::Failed, task);
        } else if self.has_come(update::deadline(task)) {
            self.blame(Trouble::Stuck, task);
        } else if !task.status.error.is_empty() {
            self.blame(Trouble::Delayed, task);
        }
    }

    /// Leaves the verdict on a running update to the updater, which knows how many failures the user accepts.
    fn update(&mut self) {
        let service = self.service;
        if let Some(message) = failed_update(service) {
            self.result.stage = Stage::Pending;
            self.result.trouble = Trouble::Failed;
            message.clone_into(&mut self.result.message);
        } else if update::is_running(service) {
            self.result.stage = self.result.stage.min(Stage::Started);
            self.result.trouble = self.result.trouble.min(Trouble::Delayed);
            if let Some(status) = hold(service).and(service.update_status.as_ref()) {
                self.result.message.clone_from(&status.message);
            }
        }
    }
}
