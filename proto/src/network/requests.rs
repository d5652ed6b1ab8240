//! The counters of routed requests. Each node's proxy keeps its own, and they never enter raft.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use strum::{EnumCount, EnumIter, IntoEnumIterator, IntoStaticStr};

use crate::id::{ServiceId, TaskId};
use crate::time::Timestamp;

/// Upper bounds of the histogram of durations, in milliseconds. One more bucket takes the rest.
pub const BOUNDS_MS: [u64; 13] = [1, 2, 5, 10, 25, 50, 100, 250, 500, 1000, 2500, 5000, 10_000];

/// The way in which a request, or an attempt at a task, has ended.
/// Metrics and the access log show the names.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[derive(EnumCount, EnumIter, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum Outcome {
    /// The status is below 400. The client may have left during the body.
    Success,
    /// The status is 4xx, a gRPC status blames the client, or the client has broken off its upload.
    ClientError,
    /// The status is 5xx, or a gRPC status blames the server.
    ServerError,
    /// The task has got the request, and has given no answer or only a part of one.
    BrokenOff,
    /// The task has not accepted the connection.
    Refused,
    /// The client has left while it was waiting for the head of the answer.
    Abandoned,
}

impl Outcome {
    pub const fn of_status(status: u16) -> Self {
        match status {
            400..500 => Self::ClientError,
            500..600 => Self::ServerError,
            _ => Self::Success,
        }
    }

    /// Returns whether the service is at fault, whatever the client has done.
    pub const fn is_failure(self) -> bool {
        matches!(self, Self::ServerError | Self::BrokenOff | Self::Refused)
    }
}

/// The numbers of requests or attempts by their outcomes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Outcomes {
    /// Includes those that are still open.
    pub begun: u64,
    /// In the order of the variants of [`Outcome`].
    pub ended: [u64; Outcome::COUNT],
}

impl Outcomes {
    /// Returns the counters of `count` requests that have begun and ended.
    pub fn of(outcome: Outcome, count: u64) -> Self {
        let mut ended = [0; Outcome::COUNT];
        ended[outcome as usize] = count;
        Self {
            begun: count,
            ended,
        }
    }

    pub const fn get(self, outcome: Outcome) -> u64 {
        self.ended[outcome as usize]
    }

    pub fn all_ended(self) -> u64 {
        self.ended.into_iter().fold(0, u64::saturating_add)
    }

    pub fn failures(self) -> u64 {
        let failures = Outcome::iter().filter(|one| one.is_failure());
        failures.fold(0, |sum, one| sum.saturating_add(self.get(one)))
    }

    fn combine(self, other: Self, with: fn(u64, u64) -> u64) -> Self {
        Self {
            begun: with(self.begun, other.begun),
            ended: std::array::from_fn(|at| with(self.ended[at], other.ended[at])),
        }
    }

    #[must_use]
    pub fn plus(self, other: Self) -> Self {
        self.combine(other, u64::saturating_add)
    }
}

/// Counters that only grow while one proxy process runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Counts {
    /// Requests whose status is known. Those whose client has left before are not counted.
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
    /// Those of a task leave out the attempts that a cookie has pinned to it. Old tasks have the visitors with
    /// sessions, who ask for other things than new ones do.
    pub outcomes: Outcomes,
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
    /// Set by every process, because release 0.5 ignores the outcomes otherwise.
    pub has_outcomes: bool,
    pub services: BTreeMap<ServiceId, ServiceCounts>,
}

/// The leader's finding that the routed requests of a service fail. Unlike the counters, it is stored.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SiteFailure {
    /// The time of the first failures.
    pub since: Timestamp,
    /// Whether the tasks refuse every connection.
    pub is_refusing: bool,
    /// The requests in the minute before the finding.
    pub requests: u64,
    pub failures: u64,
    /// The revision whose update came shortly before the failures; `None` if there was no such update, or if a
    /// dependency of the service is at fault.
    pub revision: Option<u64>,
}

impl Counts {
    fn combine(self, other: Self, with: fn(u64, u64) -> u64) -> Self {
        Self {
            requests: with(self.requests, other.requests),
            errors: with(self.errors, other.errors),
            durations: std::array::from_fn(|at| with(self.durations[at], other.durations[at])),
            duration_us: with(self.duration_us, other.duration_us),
            open_us: with(self.open_us, other.open_us),
            outcomes: self.outcomes.combine(other.outcomes, with),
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
