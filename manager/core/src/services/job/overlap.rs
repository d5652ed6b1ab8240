//! Applies the rule for overlaps to a time of the schedule.
//!
//! ## Design notes
//! In a global job, the rule holds for each node. A time begins a run as soon as one node is free. The nodes that are
//! still at work are *late*: their run goes on beside the new one, with their tasks, their attempts and its deadline.
//! Whether a late node hangs, fails again and again, or is merely slow makes no difference.
//!
//! Each node works for one run at a time (`JobStatus::run_of`). With `skip`, a late node has no part in the new run.
//! With `queue`, the new run awaits it until the next time begins another run. `replace` leaves no node late.

use std::collections::BTreeSet;

use shoal_proto::id::NodeId;
use shoal_proto::object::Service;
use shoal_proto::object::job::{JobFailure, JobStatus, RunState};
use shoal_proto::spec::Overlap;
use shoal_proto::time::Timestamp;

use super::attempts::takes_part;
use super::failure::{self, name_slots};
use super::{Progress, run};
use crate::slot::Eligible;
use crate::store::Store;

/// Begins, queues or skips the run for a time that has come.
pub(super) fn fire(store: &Store, service: &mut Service, time: Timestamp, now: Timestamp) {
    let overlap = service.spec.schedule.overlap;
    if overlap == Overlap::Replace {
        replace(store, service, time, now);
        return;
    }

    for run in service.job.runs.iter_mut().filter(|run| run.is_running()) {
        run.overlapped_times += 1;
    }
    if overlap == Overlap::Skip && service.job.is_running() {
        service.job.schedule.skipped = Some(time);
    }

    if can_begin(store, service) {
        begin_on_free_nodes(store, service, time, now);
    } else if overlap == Overlap::Queue {
        service.job.schedule.queued = Some(time);
    }
}

/// Begins the run for the queued time, if there is one and it can begin.
pub(super) fn dequeue(store: &Store, service: &mut Service, now: Timestamp) {
    if let Some(time) = service.job.schedule.queued
        && can_begin(store, service)
    {
        service.job.schedule.queued = None;
        begin_on_free_nodes(store, service, time, now);
    }
}

/// A run that each time replaces would never fail, and never do its work. So its end counts as a failure of the job.
fn replace(store: &Store, service: &mut Service, time: Timestamp, now: Timestamp) {
    if let Some(run) = service.job.runs.iter().rfind(|run| run.is_running()) {
        let slots = name_slots(store, &Progress::of(store, service).unfinished);
        let stopped = JobFailure {
            iteration: run.iteration,
            reason: format!("the next time has stopped a run with unfinished work in {slots}"),
        };
        failure::record(&mut service.job.failure, stopped);
    }
    run::begin(service, Some(time), now);
}

fn can_begin(store: &Store, service: &Service) -> bool {
    if !service.job.is_running() {
        return true;
    }
    if !service.spec.mode.is_global() {
        return false;
    }

    let busy = Progress::of(store, service).unfinished_nodes();
    let eligible = Eligible::new(service);
    store
        .nodes()
        .any(|node| !busy.contains(&node.id) && takes_part(&eligible, node))
}

fn begin_on_free_nodes(store: &Store, service: &mut Service, time: Timestamp, now: Timestamp) {
    let progress = Progress::of_latest(store, service);
    let awaited = awaited_nodes(&service.job).count() as u64;
    if let Some(run) = service.job.runs.last_mut().filter(|run| run.is_running()) {
        run.skipped_nodes += awaited;
        run.late_nodes = progress.unfinished_nodes();
        run.error = progress.error.unwrap_or_default();
    }

    let mut skipping = BTreeSet::new();
    if service.spec.schedule.overlap == Overlap::Skip {
        let runs = service.job.runs.iter();
        skipping.extend(runs.flat_map(|run| run.late_nodes.iter().copied()));
    }
    run::add(service, Some(time), skipping, now);
}

/// Returns the late nodes that will work for the latest run when they are free.
pub(super) fn awaited_nodes(job: &JobStatus) -> impl Iterator<Item = NodeId> {
    job.late_runs()
        .flat_map(|run| run.late_nodes.iter().copied())
        .filter(move |node| !job.skipping_nodes.contains(node))
}

/// Frees the late nodes whose work has ended, and ends the runs that have none left. Returns whether a node was freed.
pub(super) fn release_nodes(store: &Store, service: &mut Service, now: Timestamp) -> bool {
    let mut has_released = false;
    for index in 0..service.job.runs.len().saturating_sub(1) {
        if !service.job.runs[index].is_running() {
            continue;
        }

        let progress = Progress::of_run(store, service, &service.job.runs[index]);
        let run = &mut service.job.runs[index];
        has_released |= progress.unfinished.len() < run.late_nodes.len();
        run.late_nodes = progress.unfinished_nodes();
        if run.error.is_empty() {
            run.error = progress.error.unwrap_or_default();
        }

        if run.late_nodes.is_empty() {
            let state = if run.error.is_empty() {
                RunState::Completed
            } else {
                RunState::Failed
            };
            run::end(run, state, now);
            failure::note_result(&mut service.job.failure, run);
        }
    }
    has_released
}

/// Returns whether the change of any node can end a late run, or begin a queued one.
pub(super) fn depends_on_nodes(service: &Service) -> bool {
    let job = &service.job;
    service.spec.mode.is_global()
        && (job.schedule.queued.is_some() || job.late_runs().next().is_some())
}
