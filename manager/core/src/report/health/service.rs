//! The health of a service or a job.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::job::RunState;
use shoal_proto::object::{Service, Task, UpdateState, UpdateStatus};
use shoal_proto::rollout::Hold;
use shoal_proto::spec::ServiceMode;
use shoal_proto::task_state::TaskState;
use shoal_proto::time::Timestamp;

use super::tasks;
use super::{BackupTrouble, Condition, DataTrouble, Health, JobTrouble, TaskFault, TaskHealth};
use crate::network::certificates;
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
            None => rate(
                service,
                &TaskHealth::of(store, service, now),
                error.unwrap_or_default(),
            ),
        };
        Self {
            health: health
                .or_trouble(trouble.map(DataTrouble::health))
                .or_trouble(of_certificates(store, service, now))
                .or_trouble(unprotected.map(BackupTrouble::health)),
            tasks: TaskCounts::of(store, service),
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
    let has_exited = task.status.state == TaskState::Complete && !service.spec.mode.is_job();

    match is_pending || has_exited || has_failed(task) {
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
        ServiceMode::Replicated { replicas: 0 } => return Condition::Stopped.into(),
        _ => {}
    }

    let update = service.update_status.as_ref().and_then(of_update);
    match (tasks.fault, update) {
        (Some(TaskFault::StuckUpdate), _) => Condition::UpdateStuck.because(tasks.reason()),
        (Some(_), _) if running == 0 || needed == 0 => Condition::Down.because(tasks.reason()),
        (None, Some((Condition::Updating, _))) => Condition::Updating.because(error),
        (None, Some((Condition::RollingBack, reason))) => Condition::RollingBack.because(reason),
        (_, Some((halted, reason)))
            if halted.needs_a_person() && halted != Condition::RolledBack =>
        {
            halted.because(reason)
        }
        (Some(_), _) if running < needed => Condition::Degraded.because(tasks.reason()),
        (Some(_), _) => Condition::Restarting.because(tasks.reason()),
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
