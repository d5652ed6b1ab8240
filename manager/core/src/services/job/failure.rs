//! Remembers the last failure of a job until a run completes.

use shoal_proto::object::Slot;
use shoal_proto::object::job::{JobFailure, Run, RunState};

use crate::store::Store;

pub(super) fn record(last: &mut Option<JobFailure>, mut failure: JobFailure) {
    let newest = last.as_ref().map_or(0, |last| last.iteration);
    failure.iteration = failure.iteration.max(newest);
    *last = Some(failure);
}

/// Records the failure of a run, or lets its completion end the last failure.
pub(super) fn note_result(last: &mut Option<JobFailure>, run: &Run) {
    match run.state {
        RunState::Failed => {
            let failure = JobFailure {
                iteration: run.iteration,
                reason: describe_failed(run),
            };
            record(last, failure);
        }
        // A run that a node has skipped tells nothing about that node.
        RunState::Completed if run.skipped_nodes == 0 => {
            last.take_if(|failure| failure.iteration <= run.iteration);
        }
        _ => {}
    }
}

pub(crate) fn describe_failed(run: &Run) -> String {
    format!("a run has failed: {}", run.error)
}

/// Returns a text such as `slot 1` or `node w1 and 2 more`.
pub(crate) fn name_slots(store: &Store, slots: &[Slot]) -> String {
    let first = match slots.first() {
        Some(Slot::Numbered(number)) => format!("slot {number}"),
        Some(Slot::OnNode(node)) => format!("node {}", store.node_name(*node)),
        None => return "a node".to_owned(),
    };
    match slots.len() - 1 {
        0 => first,
        others => format!("{first} and {others} more"),
    }
}
