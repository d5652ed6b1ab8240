//! Schedules and runs of jobs. A job is a service whose tasks run until they have completed.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

use crate::id::NodeId;
use crate::object::{Slot, Task};
use crate::spec::Overlap;
use crate::time::Timestamp;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct JobStatus {
    /// The last runs, oldest first. Empty while a scheduled job waits for its first time.
    pub runs: Vec<Run>,
    /// Whether the last creation or update has no run of its own, as with a schedule. Its client must not wait.
    pub is_deferred: bool,
    /// Whether the job has done its work before its import or its return in a rollback, and has had no run since.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_imported: bool,
    pub schedule: ScheduleStatus,
    /// The nodes that have no part in the latest run, because they were late when it began.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub skipping_nodes: BTreeSet<NodeId>,
    /// `None` if no run has failed since the last one that completed on all its nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure: Option<JobFailure>,
}

/// The last failure of a job, which outlasts the record of its run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct JobFailure {
    /// The newest run that has failed. The completion of an older one does not end the failure.
    pub iteration: u64,
    /// Text for users.
    pub reason: String,
}

/// Progress of a schedule, with everything that a new leader needs to fire each time once.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ScheduleStatus {
    /// `None` if there is no schedule or no further time.
    pub next_at: Option<Timestamp>,
    /// A time that waits for the end of the present run.
    pub queued: Option<Timestamp>,
    /// The last time that a rule has skipped.
    pub skipped: Option<Timestamp>,
    /// First and last time of each unbroken series of times that have come. They do not come again if a clock
    /// goes back.
    pub passed: Vec<(Timestamp, Timestamp)>,
}

/// One execution of a job, which Swarm calls an iteration.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Run {
    /// The `spec_version` that the service got for this run. Tasks of earlier runs have lower versions.
    pub iteration: u64,
    /// Number of slots; 0 for a global job.
    pub completions: u64,
    /// `None` if a user has started the run.
    pub scheduled_for: Option<Timestamp>,
    pub started_at: Timestamp,
    /// Zero while the run goes on.
    pub ended_at: Timestamp,
    pub state: RunState,
    /// Reason why the run has failed, as text for users.
    pub error: String,
    /// The last time at which a node has made the ended run go on; zero if none has.
    #[serde(skip_serializing_if = "Timestamp::is_zero")]
    pub resumed_at: Timestamp,
    /// Whether the timeout has stopped the run. Such a run stays failed.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_timed_out: bool,
    /// Number of the schedule's times that have come during the run.
    #[serde(skip_serializing_if = "is_zero")]
    pub overlapped_times: u64,
    /// The nodes that still work for this run of a global job, although a later one has begun.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub late_nodes: BTreeSet<NodeId>,
    /// Number of nodes that have missed the run, because they still worked for an earlier one.
    #[serde(skip_serializing_if = "is_zero")]
    pub skipped_nodes: u64,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

impl Run {
    pub fn is_running(&self) -> bool {
        self.state == RunState::Running
    }

    /// Returns the number of later times that the run has made the schedule skip, on one node or on all.
    pub fn skipped_times(&self, overlap: Overlap) -> u64 {
        let queued = u64::from(overlap == Overlap::Queue);
        self.overlapped_times.saturating_sub(queued)
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum RunState {
    #[default]
    Running,
    Completed,
    /// All slots have ended and at least one has not completed, or the timeout has stopped the run.
    Failed,
    /// The next run has stopped this one.
    Replaced,
}

impl JobStatus {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the latest run, which may have ended.
    pub fn run(&self) -> Option<&Run> {
        self.runs.last()
    }

    /// Returns whether the latest run or an earlier one goes on.
    pub fn is_running(&self) -> bool {
        self.runs.iter().any(Run::is_running)
    }

    /// Returns the runs before the latest one that go on, because they have late nodes.
    pub fn late_runs(&self) -> impl Iterator<Item = &Run> {
        let earlier = self.runs.len().saturating_sub(1);
        self.runs
            .iter()
            .take(earlier)
            .filter(|run| run.is_running())
    }

    /// Returns the run for which a slot works; `None` before the first run, and for a node that skips the latest one.
    pub fn run_of(&self, slot: Slot) -> Option<&Run> {
        let Some(node) = slot.node() else {
            return self.run();
        };
        let late = self.late_runs().find(|run| run.late_nodes.contains(&node));
        late.or_else(|| self.run().filter(|_| !self.skipping_nodes.contains(&node)))
    }

    /// Returns whether a task belongs to the run for which its slot works.
    pub fn counts(&self, task: &Task) -> bool {
        self.run_of(task.slot())
            .is_some_and(|run| run.iteration <= task.spec_version)
    }

    /// Returns whether a task with this `spec_version` belongs to the latest run.
    pub fn is_current(&self, spec_version: u64) -> bool {
        self.run().is_some_and(|run| run.iteration <= spec_version)
    }

    /// Returns the iteration of a task with this `spec_version`.
    pub fn iteration_of(&self, spec_version: u64) -> u64 {
        let run = self.runs.iter().rfind(|run| run.iteration <= spec_version);
        run.map_or(spec_version, |run| run.iteration)
    }
}
