//! The counters of routed requests. Each node's proxy keeps its own, and they never enter raft.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::{ServiceId, TaskId};

/// Upper bounds of the histogram of durations, in milliseconds. One more bucket takes the rest.
pub const BOUNDS_MS: [u64; 13] = [1, 2, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000];

/// Counters that only grow while one proxy process runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    /// Requests whose result is known. Those whose client has left before are not counted.
    pub requests: u64,
    /// Requests without an answer, with a status from 500, or with a gRPC status that blames the server.
    pub errors: u64,
    /// Number of requests in each bucket of [`BOUNDS_MS`], by the time until the head of the answer.
    pub durations: [u64; BOUNDS_MS.len() + 1],
    /// The sum of these times.
    pub duration_us: u64,
    /// The time for which requests were open, including those that still are. Its growth in a second is the mean
    /// number of open requests.
    pub open_us: u64,
}

/// The requests of one service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ServiceCounts {
    /// Empty if the service has lost its routes. A worker has no store that could tell the name.
    pub name: String,
    /// Each request once, with the result that its client saw.
    pub clients: Counts,
    /// Each attempt at a task, because retries would hide a bad one.
    pub tasks: BTreeMap<TaskId, Counts>,
}

/// The counters of one node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeCounts {
    /// A random number of the process; 0 if none runs. Counters of different processes cannot be subtracted.
    pub process: u64,
    /// Time since the start of the process.
    pub uptime: Duration,
    pub services: BTreeMap<ServiceId, ServiceCounts>,
}

impl Counts {
    fn combine(self, other: Self, with: fn(u64, u64) -> u64) -> Self {
        Self {
            requests: with(self.requests, other.requests),
            errors: with(self.errors, other.errors),
            durations: std::array::from_fn(|at| with(self.durations[at], other.durations[at])),
            duration_us: with(self.duration_us, other.duration_us),
            open_us: with(self.open_us, other.open_us),
        }
    }

    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }

    /// Returns the growth since an earlier reading.
    #[must_use]
    pub fn since(self, earlier: Self) -> Self {
        self.combine(earlier, u64::saturating_sub)
    }
}
