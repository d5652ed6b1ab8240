//! Begins and ends the runs of a job.

use std::collections::BTreeSet;

use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::object::Service;
use shoal_proto::object::job::{Run, RunState};
use shoal_proto::spec::{Overlap, ServiceMode, ServiceSpec};
use shoal_proto::time::Timestamp;

use super::Progress;
use super::failure::note_result;
use super::overlap::awaited_nodes;
use crate::slot::direction::{changes_tasks, is_going_back};
use crate::store::calendar::Calendar;

/// Number of runs that a job remembers, unless more than these go on.
const KEPT_RUNS: usize = 10;

/// Completes a request that gives a job a spec; `old` is `None` for a new one. As in Swarm, each such request
/// begins a run, unless the job has or had a schedule, has done this work before its import, or has completed and is
/// only relabelled or rolled back. Does nothing to other services.
pub(crate) fn accept_spec(old: Option<&Service>, service: &mut Service, now: Timestamp) {
    if !service.spec.mode.is_job() {
        return;
    }
    let settled = old.filter(|old| stays_completed(old, service));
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

    service.job.is_imported &= old.is_some_and(|old| does_same_work(old, &service.spec));
    service.job.is_deferred =
        schedule.cron.is_some() || before.cron.is_some() || service.job.is_imported;
    if let Some(old) = settled {
        // Docker's CLI would wait until the run has the completions of the new spec.
        service.job.is_deferred |= old.job.is_deferred || old.spec.mode != service.spec.mode;
    } else if !service.job.is_deferred {
        // The run takes the next version, whether or not the request has changed the tasks.
        service.spec_version = old.map_or(0, |old| old.spec_version);
        begin(service, None, now);
    }
}

/// Returns whether the latest run has completed, and no earlier one goes on.
pub(crate) fn has_completed(service: &Service) -> bool {
    let state = service.job.run().map(|run| run.state);
    state == Some(RunState::Completed) && !service.job.is_running()
}

/// Returns whether the completed run of `old` also counts for `new`. A seed or an old migration would overwrite newer
/// data. An unchanged spec is different, because it is Swarm's way to repeat a job.
fn stays_completed(old: &Service, new: &Service) -> bool {
    let is_relabelled = old.spec.labels != new.spec.labels
        && old.spec.mode == new.spec.mode
        && !changes_tasks(&old.spec, &new.spec);
    has_completed(old) && (is_relabelled || is_going_back(new))
}

/// Takes back the first run of a new job, because the job has run in another cluster, or before its removal.
pub(crate) fn mark_imported(service: &mut Service) {
    service.job.runs.clear();
    service.job.is_deferred = true;
    service.job.is_imported = true;
}

/// Returns whether a spec has the container of a service, and forces no update.
pub(crate) fn does_same_work(service: &Service, spec: &ServiceSpec) -> bool {
    let (old, new) = (&service.spec.task, &spec.task);
    old.container.is_same_container(&new.container) && old.force_update == new.force_update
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

/// Begins a run in place of those that go on.
pub(super) fn begin(service: &mut Service, scheduled_for: Option<Timestamp>, now: Timestamp) {
    for run in service.job.runs.iter_mut().filter(|run| run.is_running()) {
        end(run, RunState::Replaced, now);
    }
    add(service, scheduled_for, BTreeSet::new(), now);
}

pub(super) fn end(run: &mut Run, state: RunState, now: Timestamp) {
    run.state = state;
    run.ended_at = now;
    run.late_nodes.clear();
}

/// Begins a run beside those that go on.
pub(super) fn add(
    service: &mut Service,
    scheduled_for: Option<Timestamp>,
    skipping_nodes: BTreeSet<NodeId>,
    now: Timestamp,
) {
    service.job.is_imported = false;
    let runs = &mut service.job.runs;
    while runs.len() >= KEPT_RUNS
        && let Some(oldest) = runs.iter().position(|run| !run.is_running())
    {
        runs.remove(oldest);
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
        skipped_nodes: skipping_nodes.len() as u64,
        ..Run::default()
    });
    service.job.skipping_nodes = skipping_nodes;
}

/// Sets the state of the latest run. A node that joins or returns can make an ended run go on.
pub(super) fn note(service: &mut Service, progress: &Progress, now: Timestamp) {
    let total = progress.total();
    // A global job that fits no node has done nothing, so it must not count as completed.
    let lacks_nodes = total == 0 && service.spec.mode.is_global();
    let awaits_nodes = awaited_nodes(&service.job).next().is_some();
    let latest = service.job.runs.last_mut();
    let Some(run) = latest.filter(|run| !lacks_nodes && !run.is_timed_out) else {
        return;
    };

    let failed = progress.failed;
    let (state, ended_at, error) = match &progress.error {
        _ if awaits_nodes || progress.completed + failed < total => {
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
        if run.is_running() {
            run.resumed_at = now;
        }
    }
    run.error = error;
    note_result(&mut service.job.failure, run);
}
