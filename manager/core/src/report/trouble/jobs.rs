//! Finds the troubles of jobs.
//!
//! ## Design notes
//! The planner reads all tasks of a job anyway, and stores failures and overlapped times as facts. So a trouble
//! outlasts the history of tasks and runs, and the check of a healthy job reads no task.

use shoal_proto::object::job::RunState;
use shoal_proto::object::{Service, Slot};

use super::services::about;
use super::{Kind, Trouble};
use crate::services::job::{describe_failed, fits_a_node, name_slots};
use crate::slot::wait::awaited_writer;
use crate::store::Store;
use crate::volumes::wait_of;

/// Returns `None` for a job that is well, and for all other services. A failure comes before other troubles.
pub fn of(store: &Store, service: &Service) -> Option<Trouble> {
    if service.pending_delete {
        return None;
    }
    let mut of_runs = of_runs(store, service);
    of_runs.next().or_else(|| hindered(store, service))
}

/// Returns the troubles that the present tasks of a job do not show.
pub(crate) fn of_runs(store: &Store, service: &Service) -> impl Iterator<Item = Trouble> {
    failed(service).into_iter().chain(skipping(store, service))
}

fn failed(service: &Service) -> Option<Trouble> {
    let reason = match &service.job.failure {
        Some(failure) => failure.reason.clone(),
        // Below level 4, the store has only the results of the runs.
        None => {
            let mut runs = service.job.runs.iter();
            let last =
                runs.rfind(|run| matches!(run.state, RunState::Completed | RunState::Failed));
            describe_failed(last.filter(|last| last.state == RunState::Failed)?)
        }
    };
    let advice = format!(
        "the problem ends when a run completes; `shoal service logs {}` shows the output",
        service.spec.name
    );
    Some(about(service, Kind::JobFailed, "fails", &reason).with_advice(advice))
}

fn skipping(store: &Store, service: &Service) -> Option<Trouble> {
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
    let detail = format!(
        "the run of {} has not ended{place}, and has made the schedule skip {times}",
        run.started_at.whole_seconds()
    );
    let cure = format!("shoal service run --replace {}", service.spec.name);
    let advice = format!("`{cure}` stops it and begins another; --job-timeout limits each run");
    let trouble = about(service, Kind::JobSkipping, "is stuck", &detail);
    Some(trouble.with_cure(cure).with_advice(advice))
}

fn hindered(store: &Store, service: &Service) -> Option<Trouble> {
    let is_global = service.spec.mode.is_global();
    // The tasks of a replicated job may only wait for the room that its running ones use.
    if !service.job.is_running() || !is_global && store.running_tasks(service.id) > 0 {
        return None;
    }

    let detail = if is_global && store.wanted_nodes(service.id) == 0 && !fits_a_node(store, service)
    {
        "no node suits the job".to_owned()
    } else {
        let mut tasks = store.hindered_tasks(service.id);
        // A wait for a volume ends by itself, or is a trouble with data.
        let task = tasks.find(|task| {
            store
                .ties(task)
                .volumes
                .iter()
                .all(|one| one.moving.is_none())
                && wait_of(store, task).is_none()
                && awaited_writer(store, task).is_none()
        })?;
        let slot = name_slots(store, &[task.slot()]);
        format!("the task of {slot} cannot start: {}", task.status.error)
    };
    Some(about(service, Kind::JobHindered, "is stuck", &detail))
}
