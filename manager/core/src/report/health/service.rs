//! The health of a service or a job.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::object::job::RunState;
use shoal_proto::object::rollout::Hold;
use shoal_proto::object::{Service, Task, TaskState, UpdateState, UpdateStatus};
use shoal_proto::spec::ServiceMode;
use shoal_proto::time::Timestamp;

use super::{Condition, Health, TaskHealth, Urgency, tasks};
use crate::network::certificates::Statuses;
use crate::report::trouble::{self, jobs, services, sites};
use crate::services::job::Progress;
use crate::slot::is_up_to_date;
use crate::slot::restart::is_gone;
use crate::store::Store;

const RECENT: Duration = Duration::from_secs(5 * 60);

/// The numbers that `service ls` shows.
#[derive(Debug, Clone, Copy)]
pub struct TaskCounts {
    pub running: u64,
    pub desired: u64,
    pub completed: u64,
}

impl TaskCounts {
    pub fn of(store: &Store, service: &Service) -> Self {
        let progress = Progress::of(store, service);
        let desired = match service.spec.mode {
            ServiceMode::Replicated { replicas } => replicas,
            ServiceMode::Global => store.wanted_nodes(service.id),
            ServiceMode::ReplicatedJob { max_concurrent, .. } => max_concurrent,
            ServiceMode::GlobalJob => progress.total() - progress.completed,
        };
        Self {
            running: store.running_tasks(service.id),
            desired,
            completed: progress.completed,
        }
    }
}

#[derive(Debug)]
pub struct ServiceHealth<'a> {
    pub health: Health,
    pub tasks: TaskCounts,
    /// Number of kept tasks of the current spec that have failed in the last five minutes.
    pub recent_failures: usize,
    /// The error of the newest task that waits or has failed; `None` if there is no such task.
    pub error: Option<&'a str>,
}

impl<'a> ServiceHealth<'a> {
    pub fn of(store: &'a Store, service: &Arc<Service>, hosts: &Statuses, now: Timestamp) -> Self {
        let mut recent_failures = 0;
        let mut newest_error = None;
        for task in store.tasks_with_errors(service.id) {
            let is_old = task.status.state.is_terminal() && now.since(task.ended_at) >= RECENT;
            if is_old && newest_error.is_some() {
                break;
            }
            let error = error_of(store, service, task);
            if !error.is_empty() && is_up_to_date(store, task, service) {
                let has_failed =
                    matches!(task.status.state, TaskState::Failed | TaskState::Rejected);
                recent_failures += usize::from(has_failed && !is_old);
                newest_error = newest_error.max(Some((task.meta.created_at, error)));
            }
        }

        let error = newest_error.map(|(_, error)| error);
        let of_job = jobs::of(store, service).and_then(|one| Health::of(&one));
        let health = of_job.unwrap_or_else(|| {
            let tasks = TaskHealth::of(store, service, now);
            rate(service, &tasks, error.unwrap_or_default())
        });
        // Visitors who get errors matter more than a canary or a missing replica.
        let failing = sites::of(store, service).and_then(|one| Health::of(&one));
        let is_bad = health.condition.name_and_urgency().1 == Urgency::Bad;
        let health = failing.filter(|_| !is_bad).unwrap_or(health);
        Self {
            health: health.or_trouble(trouble::around(store, service, hosts, now)),
            tasks: TaskCounts::of(store, service),
            recent_failures,
            error,
        }
    }
}

/// Returns why a task has ended or cannot start; empty for all other tasks.
fn error_of<'a>(store: &Store, service: &Service, task: &'a Task) -> &'a str {
    let counts = match task.status.state {
        TaskState::Failed | TaskState::Rejected => true,
        TaskState::Shutdown => task.status.is_halted_cleanly(),
        TaskState::Complete => !service.spec.mode.is_job(),
        state => {
            let is_away = task.node_id.is_some() && is_gone(store.node_of(task));
            state < TaskState::Running && task.desired_state < TaskState::Shutdown && !is_away
        }
    };
    match counts {
        true => tasks::error_of(task),
        false => "",
    }
}

fn rate(service: &Service, tasks: &TaskHealth, error: &str) -> Health {
    let TaskHealth {
        running, needed, ..
    } = *tasks;
    match service.spec.mode {
        mode if mode.is_job() => return of_job(service).because(error),
        mode if mode.is_stopped() => return Condition::Stopped.into(),
        _ => {}
    }

    let failure = services::of_update(service);
    let update = match &failure {
        Some(trouble) => trouble.kind.row().health.zip(Some(trouble.detail.as_str())),
        None => service.update_status.as_ref().and_then(of_update),
    };
    match (tasks.trouble().and_then(|kind| kind.row().health), update) {
        (Some(worst @ (Condition::UpdateStuck | Condition::Down)), _) => {
            worst.because(tasks.reason())
        }
        (None, Some((Condition::Updating, _))) => Condition::Updating.because(error),
        (None, Some((Condition::RollingBack, reason))) => Condition::RollingBack.because(reason),
        (_, Some((halted, reason)))
            if halted.needs_a_person() && halted != Condition::RolledBack =>
        {
            halted.because(reason)
        }
        (Some(condition), _) => condition.because(tasks.reason()),
        _ if running < needed => {
            Condition::Starting.because(format!("{running} of {needed} running"))
        }
        (None, Some((rolled_back, reason))) => rolled_back.because(reason),
        (None, None) if needed == 0 => Condition::Completed.into(),
        (None, None) => Condition::Healthy.into(),
    }
}

fn of_job(job: &Service) -> Condition {
    match job.job.run().map(|run| run.state) {
        _ if job.job.is_running() => Condition::Running,
        None => Condition::Scheduled,
        Some(RunState::Running) => Condition::Running,
        Some(RunState::Completed) => Condition::Completed,
        Some(RunState::Failed) => Condition::Failed,
        Some(RunState::Replaced) => Condition::Replaced,
    }
}

/// Returns the condition of an update without a trouble, with its reason; `None` if the update has ended.
fn of_update(status: &UpdateStatus) -> Option<(Condition, &str)> {
    Some(match (status.hold, status.state) {
        (Some(Hold::Canary), _) if status.comparison.is_some() => {
            (Condition::Canary, "the canaries lack requests")
        }
        (Some(Hold::Canary), _) => (Condition::Canary, "the update waits for promotion"),
        (Some(Hold::User), _) => (Condition::UpdateHeld, &status.message),
        (_, UpdateState::Updating) => (Condition::Updating, &status.message),
        (_, UpdateState::RollbackStarted) => (Condition::RollingBack, &status.rollback_reason),
        _ => return None,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::health::TaskFault;
    use crate::testing::{global, replicated};

    fn web(replicas: u64) -> Service {
        Service {
            spec: replicated("web", replicas),
            ..Service::default()
        }
    }

    fn tasks(running: u64, needed: u64, fault: Option<TaskFault>) -> TaskHealth {
        TaskHealth {
            running,
            needed,
            fault,
            ..TaskHealth::default()
        }
    }

    #[test]
    fn a_service_has_a_problem_only_while_something_is_wrong() {
        use TaskFault::{Looping, Missing};

        for (running, desired, fault, expected) in [
            (2, 2, None, Condition::Healthy),
            (2, 2, Some(Looping), Condition::Restarting),
            (0, 2, None, Condition::Starting),
            (0, 2, Some(Missing), Condition::Down),
            (1, 2, Some(Missing), Condition::Degraded),
            (0, 0, None, Condition::Stopped),
        ] {
            let health = rate(&web(desired), &tasks(running, desired, fault), "");
            assert_eq!(health.condition, expected);
        }
    }

    #[test]
    fn an_update_counts_although_all_tasks_run() {
        use UpdateState::{Paused, RollbackCompleted};

        for (state, hold, reason, expected) in [
            (Paused, Some(Hold::Canary), "", Condition::Canary),
            (Paused, None, "", Condition::UpdateFailed),
            (RollbackCompleted, None, "exit 1", Condition::RolledBack),
            (RollbackCompleted, None, "", Condition::Healthy),
        ] {
            let mut service = web(2);
            service.update_status = Some(UpdateStatus {
                state,
                hold,
                rollback_reason: reason.to_owned(),
                ..UpdateStatus::default()
            });
            assert_eq!(rate(&service, &tasks(2, 2, None), "").condition, expected);
        }
    }

    #[test]
    fn a_global_service_needs_a_task_and_a_completed_job_does_not() {
        let rated =
            |service: &Service| rate(service, &tasks(0, 0, Some(TaskFault::Missing)), "").condition;
        let mut service = web(0);
        service.spec = global("agent");
        assert_eq!(rated(&service), Condition::Down);

        service.spec.mode = ServiceMode::GlobalJob;
        service.job.runs.push(Default::default());
        service.job.runs[0].state = RunState::Completed;
        assert_eq!(rated(&service), Condition::Completed);
    }
}
