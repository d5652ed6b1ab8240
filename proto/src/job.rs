//! Schedules and runs of jobs. A job is a service whose tasks run until they have completed.

use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

/// The times at which a job runs.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Schedule {
    /// Cron expression; `None` if the job runs at its creation and at each update instead.
    pub cron: Option<String>,
    /// Name in the IANA database; `None` selects UTC.
    pub time_zone: Option<String>,
    pub overlap: Overlap,
    pub missed: Missed,
}

impl Schedule {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The rule for a time that comes while the job is running.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Overlap {
    #[default]
    Skip,
    /// One further run follows the present one.
    Queue,
    /// The present run is stopped.
    Replace,
}

/// The rule for times at which the cluster had no leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Missed {
    /// One run makes up for all of these times.
    #[default]
    Run,
    Skip,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct JobStatus {
    /// The last runs, oldest first. Empty while a scheduled job waits for its first time.
    pub runs: Vec<Run>,
    /// Whether the last creation or update has begun no run because of a schedule, so that its client must not wait.
    pub is_deferred: bool,
    pub schedule: ScheduleStatus,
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
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RunState {
    #[default]
    Running,
    Completed,
    /// All slots have ended, and at least one has not completed.
    Failed,
    /// The next run has stopped this one.
    Replaced,
}

impl RunState {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Running => "running",
            Self::Completed => "completed",
            Self::Failed => "failed",
            Self::Replaced => "replaced",
        }
    }
}

impl JobStatus {
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Returns the latest run, which may have ended.
    pub fn run(&self) -> Option<&Run> {
        self.runs.last()
    }

    pub fn is_running(&self) -> bool {
        self.run().is_some_and(|run| run.state == RunState::Running)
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
