//! The troubles of jobs. The health, the diagnosis and the API's status of a job share them.
//!
//! ## Design notes
//! The planner reads all tasks of a job anyway, and stores failures and overlapped times as facts. So a trouble
//! outlasts the history of tasks and runs, and the check of a healthy job reads no task.

use shoal_proto::job::RunState;
use shoal_proto::object::{Service, Slot, Task};

use super::{Condition, Health};
use crate::services::job::{describe_failed, fits_a_node, name_slots};
use crate::slot::wait::awaited_writer;
use crate::store::Store;
use crate::volumes::wait_of;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobFault {
    /// A run has failed or keeps failing, and none has completed since.
    Failed,
    /// A run has made the schedule skip later times, or its tasks cannot be placed or started.
    Stuck,
}

impl JobFault {
    pub const fn as_str(self) -> &'static str {
        self.condition().name_and_urgency().0
    }

    const fn condition(self) -> Condition {
        match self {
            Self::Failed => Condition::Failed,
            Self::Stuck => Condition::Stuck,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobTrouble {
    pub fault: JobFault,
    pub message: String,
    /// The next step.
    pub command: String,
}

impl JobTrouble {
    /// Returns `None` for a job that is well, and for all other services. A failure comes before other troubles.
    pub fn of(store: &Store, service: &Service) -> Option<Self> {
        if service.pending_delete {
            return None;
        }
        Self::failed(service)
            .or_else(|| Self::skipping(store, service))
            .or_else(|| Self::hindered(store, service))
    }

    /// Returns the troubles that the present tasks of a job do not show.
    pub(crate) fn of_runs(store: &Store, service: &Service) -> Vec<Self> {
        let failed = Self::failed(service);
        Vec::from_iter(failed.into_iter().chain(Self::skipping(store, service)))
    }

    fn failed(service: &Service) -> Option<Self> {
        if let Some(failure) = &service.job.failure {
            return Some(Self::new(JobFault::Failed, failure.reason.clone(), service));
        }

        // Below level 4, the store has only the results of the runs.
        let mut runs = service.job.runs.iter();
        let last = runs.rfind(|run| matches!(run.state, RunState::Completed | RunState::Failed))?;
        (last.state == RunState::Failed)
            .then(|| Self::new(JobFault::Failed, describe_failed(last), service))
    }

    fn skipping(store: &Store, service: &Service) -> Option<Self> {
        let schedule = &service.spec.schedule;
        let run = service.job.runs.iter().find(|run| run.is_running())?;
        let times = match run.skipped_times(schedule.overlap) {
            _ if schedule.cron.is_none() => return None,
            0 => return None,
            1 => "1 time".to_owned(),
            count => format!("{count} times"),
        };

        let late = Vec::from_iter(run.late_nodes.iter().copied().map(Slot::OnNode));
        let place = if late.is_empty() {
            String::new()
        } else {
            format!(" on {}", name_slots(store, &late))
        };
        Some(Self {
            fault: JobFault::Stuck,
            message: format!(
                "the run of {} has not ended{place}, and has made the schedule skip {times}",
                run.started_at.whole_seconds()
            ),
            command: format!("shoal service run --replace {}", service.spec.name),
        })
    }

    fn hindered(store: &Store, service: &Service) -> Option<Self> {
        let is_global = service.spec.mode.is_global();
        // The tasks of a replicated job may only wait for the room that its running ones use.
        if !service.job.is_running() || !is_global && store.running_tasks(service.id) > 0 {
            return None;
        }
        if is_global && store.wanted_nodes(service.id) == 0 && !fits_a_node(store, service) {
            let message = "no node suits the job".to_owned();
            return Some(Self::new(JobFault::Stuck, message, service));
        }

        let mut tasks = store.hindered_tasks(service.id);
        let task = tasks.find(|task| !waits_for_data(store, task))?;
        let slot = name_slots(store, &[task.slot()]);
        let message = format!("the task of {slot} cannot start: {}", task.status.error);
        Some(Self::new(JobFault::Stuck, message, service))
    }

    fn new(fault: JobFault, message: String, service: &Service) -> Self {
        Self {
            fault,
            message,
            command: format!("shoal service why {}", service.spec.name),
        }
    }

    pub(super) fn health(self) -> Health {
        let condition = self.fault.condition();
        condition.because(format!("{}; next: `{}`", self.message, self.command))
    }
}

/// Returns whether the task waits for a volume. Such a wait ends by itself, or is a trouble with data.
fn waits_for_data(store: &Store, task: &Task) -> bool {
    let ties = store.ties(task);
    ties.volumes.iter().any(|volume| volume.moving.is_some())
        || wait_of(store, task).is_some()
        || awaited_writer(store, task).is_some()
}
