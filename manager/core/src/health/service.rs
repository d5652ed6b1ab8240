//! The health of a service or a job.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::job::RunState;
use shoal_proto::object::{Service, Task, UpdateState, UpdateStatus};
use shoal_proto::rollout::Hold;
use shoal_proto::spec::ServiceMode;
use shoal_proto::task_state::TaskState;
use shoal_proto::time::Timestamp;

use super::{BackupTrouble, Condition, DataTrouble, Health, JobTrouble};
use crate::certificates;
use crate::job::Progress;
use crate::restart::is_gone;
use crate::slot::is_up_to_date;
use crate::store::Store;

/// A service that crashes again and again has all its tasks now and then. Its failures count for
/// this long, so that it does not look healthy in between.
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
    pub fn of(store: &'a Store, service: &Arc<Service>, now: Timestamp) -> Self {
        let mut recent_failures = 0;
        let mut newest_error = None;
        for task in store.notable_tasks(service.id) {
            let error = error_of(store, service, task);
            if !error.is_empty() && is_up_to_date(store, task, service) {
                recent_failures +=
                    usize::from(has_failed(task) && now.since(task.ended_at) < RECENT);
                newest_error = newest_error.max(Some((task.meta.created_at, error)));
            }
        }

        let tasks = TaskCounts::of(store, service);
        let error = newest_error.map(|(_, error)| error);
        // A job whose task waits for its volume would merely count as running.
        let waiting = store
            .notable_tasks(service.id)
            .filter(|_| service.spec.mode.is_job());
        let waits = waiting.filter_map(|task| DataTrouble::of_task(store, task));
        let trouble = DataTrouble::of_service(store, service).chain(waits).next();
        let unprotected = BackupTrouble::of_service(store, service).into_iter().next();
        let health = match JobTrouble::of(store, service) {
            Some(of_job) => of_job.health(),
            None => rate(service, tasks, recent_failures, error.unwrap_or_default()),
        };
        Self {
            health: health
                .or_trouble(trouble.map(DataTrouble::health))
                .or_trouble(of_certificates(store, service, now))
                .or_trouble(unprotected.map(BackupTrouble::health)),
            tasks,
            recent_failures,
            error,
        }
    }
}

fn of_certificates(store: &Store, service: &Service, now: Timestamp) -> Option<Health> {
    let mut all = certificates::of_spec(store, &service.spec, now);
    let (_, status) = all.find(|(_, status)| status.state.needs_a_person())?;
    Some(Condition::NeedsCertificate.because(status.message))
}

fn has_failed(task: &Task) -> bool {
    matches!(task.status.state, TaskState::Failed | TaskState::Rejected)
}

/// Returns why a task has ended or cannot start; empty for all other tasks.
fn error_of<'a>(store: &Store, service: &Service, task: &'a Task) -> &'a str {
    let is_lost = |node| is_gone(store.node(node).map(Arc::as_ref));
    let is_pending = task.status.state < TaskState::Running
        && task.desired_state < TaskState::Shutdown
        && !task.node_id.is_some_and(is_lost);

    match task.status.state {
        // A program that puts itself into the background exits without an error, again and again.
        TaskState::Complete if !service.spec.mode.is_job() => "the container exited with code 0",
        _ if is_pending || has_failed(task) => &task.status.error,
        _ => "",
    }
}

fn rate(service: &Service, tasks: TaskCounts, recent_failures: usize, error: &str) -> Health {
    match service.spec.mode {
        mode if mode.is_job() => return of_job(service).because(error),
        ServiceMode::Replicated { replicas: 0 } => return Condition::Stopped.into(),
        _ if tasks.running == 0 && !error.is_empty() => return Condition::Down.because(error),
        _ if tasks.desired == 0 => return Condition::Down.because("no node has a task"),
        _ => {}
    }

    let is_short = tasks.running < tasks.desired;
    match service.update_status.as_ref().and_then(of_update) {
        Some((Condition::Updating, _)) => Condition::Updating.because(error),
        Some((update, reason)) if update != Condition::RolledBack => update.because(reason),
        _ if is_short && !error.is_empty() => Condition::Degraded.because(error),
        _ if recent_failures > 1 => Condition::Restarting.because(error),
        _ if is_short => {
            Condition::Starting.because(format!("{} of {} running", tasks.running, tasks.desired))
        }
        Some((rolled_back, reason)) => rolled_back.because(reason),
        None => Condition::Healthy.into(),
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

/// Returns the condition of an update with its reason; `None` if the update has ended as the user wanted.
pub(crate) fn of_update(status: &UpdateStatus) -> Option<(Condition, &str)> {
    Some(match (status.hold, status.state) {
        (Some(Hold::Canary), _) if status.comparison.is_some() => {
            (Condition::Canary, "the canaries lack requests")
        }
        (Some(Hold::Canary), _) => (Condition::Canary, "the update waits for promotion"),
        (Some(Hold::User), _) => (Condition::UpdateHeld, &status.message),
        (_, UpdateState::Paused | UpdateState::RollbackPaused) => {
            (Condition::UpdateFailed, &status.message)
        }
        (_, UpdateState::Updating) => (Condition::Updating, &status.message),
        (_, UpdateState::RollbackStarted) => (Condition::RollingBack, &status.rollback_reason),
        _ if status.rollback_reason.is_empty() => return None,
        _ => (Condition::RolledBack, &status.rollback_reason),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{global, replicated};

    fn web(replicas: u64) -> Service {
        Service {
            spec: replicated("web", replicas),
            ..Service::default()
        }
    }

    fn counts(running: u64, desired: u64) -> TaskCounts {
        TaskCounts {
            running,
            desired,
            completed: 0,
        }
    }

    #[test]
    fn a_service_has_a_problem_only_while_something_is_wrong() {
        for (running, desired, failures, error, expected) in [
            (2, 2, 1, "exit 1", Condition::Healthy),
            (2, 2, 2, "exit 1", Condition::Restarting),
            (0, 2, 0, "", Condition::Starting),
            (0, 2, 0, "no suitable node", Condition::Down),
            (1, 2, 0, "no suitable node", Condition::Degraded),
            (0, 0, 0, "exit 1", Condition::Stopped),
        ] {
            let health = rate(&web(desired), counts(running, desired), failures, error);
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
            assert_eq!(rate(&service, counts(2, 2), 0, "").condition, expected);
        }
    }

    #[test]
    fn a_global_service_needs_a_task_and_a_completed_job_does_not() {
        let rated = |service: &Service| rate(service, counts(0, 0), 0, "").condition;
        let mut service = web(0);
        service.spec = global("agent");
        assert_eq!(rated(&service), Condition::Down);

        service.spec.mode = ServiceMode::GlobalJob;
        service.job.runs.push(Default::default());
        service.job.runs[0].state = RunState::Completed;
        assert_eq!(rated(&service), Condition::Completed);
    }
}
