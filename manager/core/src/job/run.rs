//! Begins and ends the runs of a job.

use shoal_proto::error::Failure;
use shoal_proto::job::{Overlap, Run, RunState};
use shoal_proto::object::Service;
use shoal_proto::spec::ServiceMode;
use shoal_proto::time::Timestamp;

use super::Progress;
use crate::calendar::Calendar;

/// Number of runs that a job remembers.
const KEPT_RUNS: usize = 10;

/// Completes a request that gives a job a spec; `old` is `None` for a new one. As in Swarm, each such request
/// begins a run, unless the job has or had a schedule. Does nothing to other services.
pub(crate) fn accept_spec(old: Option<&Service>, service: &mut Service, now: Timestamp) {
    if !service.spec.mode.is_job() {
        return;
    }
    service.update_status = None;

    let before = old.map(|old| old.spec.schedule.clone()).unwrap_or_default();
    let schedule = &service.spec.schedule;
    let status = &mut service.job.schedule;
    if schedule.cron != before.cron || schedule.time_zone != before.time_zone {
        // The spec was validated, so only a job without a schedule has no calendar.
        let calendar = Calendar::of(schedule).ok().flatten();
        status.next_at = calendar.and_then(|calendar| calendar.upcoming(now, &status.passed));
    }
    if schedule.cron.is_none() || schedule.overlap != Overlap::Queue {
        status.queued = None;
    }

    service.job.is_deferred = schedule.cron.is_some() || before.cron.is_some();
    if !service.job.is_deferred {
        // The run takes the next version, whether or not the request has changed the tasks.
        service.spec_version = old.map_or(0, |old| old.spec_version);
        begin(service, None, now);
    }
}

/// Returns the job with a new run that a user has requested.
pub(crate) fn run_now(
    service: &Service,
    replace: bool,
    now: Timestamp,
) -> Result<Service, Failure> {
    let name = &service.spec.name;
    if !service.spec.mode.is_job() {
        return Err(Failure::invalid(format!(
            "service {name} is not a job: use `service update --force` to restart its tasks"
        )));
    }
    if service.job.is_running() && !replace {
        return Err(Failure::conflict(format!(
            "job {name} is still running: wait for its end, or stop that run with --replace"
        )));
    }

    let mut service = service.clone();
    begin(&mut service, None, now);
    Ok(service)
}

pub(super) fn begin(service: &mut Service, scheduled_for: Option<Timestamp>, now: Timestamp) {
    let runs = &mut service.job.runs;
    if let Some(run) = runs.last_mut().filter(|run| run.state == RunState::Running) {
        run.state = RunState::Replaced;
        run.ended_at = now;
    }
    if runs.len() >= KEPT_RUNS {
        runs.remove(0);
    }

    service.spec_version += 1;
    runs.push(Run {
        iteration: service.spec_version,
        completions: match service.spec.mode {
            ServiceMode::ReplicatedJob { completions, .. } => completions,
            _ => 0,
        },
        scheduled_for,
        started_at: now,
        ..Run::default()
    });
}

/// Sets the state of the latest run. A node that joins or returns can make an ended run go on.
pub(super) fn note(service: &mut Service, progress: &Progress, now: Timestamp) {
    let total = progress.total();
    // A global job that fits no node has done nothing, so it must not count as completed.
    let lacks_nodes = total == 0 && service.spec.mode.is_global();
    let Some(run) = service.job.runs.last_mut().filter(|_| !lacks_nodes) else {
        return;
    };

    let failed = progress.failed;
    let (state, ended_at, error) = match &progress.error {
        _ if progress.completed + failed < total => {
            (RunState::Running, Timestamp::ZERO, String::new())
        }
        Some(error) => (
            RunState::Failed,
            now,
            format!("{failed} of {total} tasks did not complete; {error}"),
        ),
        None => (RunState::Completed, now, String::new()),
    };
    if run.state != state {
        run.state = state;
        run.ended_at = ended_at;
    }
    run.error = error;
}
