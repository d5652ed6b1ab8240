//! Ends the runs that last longer than the job's timeout.
//!
//! ## Design notes
//! The deadline follows from the stored start of the run and the present spec. So a new leader keeps it, and a
//! timeout that a user adds also ends a run that already hangs.
//!
//! The run fails at its deadline, not when its tasks have stopped, because a node may never report their end.

use std::time::Duration;

use shoal_proto::object::Service;
use shoal_proto::object::job::{Run, RunState};
use shoal_proto::syntax::duration;
use shoal_proto::time::Timestamp;

use super::Progress;
use super::failure::{name_slots, note_result};
use super::run::end;
use crate::store::Store;

/// Returns `None` if the run has ended. A node that joins long after the start of a run gets the whole time.
fn deadline(run: &Run, timeout: Duration) -> Option<Timestamp> {
    let start = run.started_at.max(run.resumed_at);
    run.is_running().then_some(start.after(timeout))
}

pub(super) fn next_deadline(service: &Service) -> Option<Timestamp> {
    let timeout = service.spec.job_timeout?;
    let runs = service.job.runs.iter();
    runs.filter_map(|run| deadline(run, timeout)).min()
}

/// Lets the runs fail whose deadline has passed. Returns whether there was one.
pub(super) fn expire(store: &Store, service: &mut Service, now: Timestamp) -> bool {
    let Some(timeout) = service.spec.job_timeout else {
        return false;
    };

    let is_overdue = |run: &Run| deadline(run, timeout).is_some_and(|deadline| deadline <= now);
    let mut has_expired = false;
    while let Some(index) = service.job.runs.iter().position(is_overdue) {
        let progress = Progress::of_run(store, service, &service.job.runs[index]);
        let run = &mut service.job.runs[index];
        run.is_timed_out = true;
        run.error = format!(
            "timed out after {}, with unfinished work in {}",
            duration::show(timeout.as_nanos().try_into().unwrap_or(i64::MAX)),
            name_slots(store, &progress.unfinished)
        );
        end(run, RunState::Failed, now);
        note_result(&mut service.job.failure, run);
        has_expired = true;
    }
    has_expired
}
