//! The stored state of drains, rebalancing and held updates, and the history of a service.

pub mod note;

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

use self::note::Note;
use crate::id::{NodeId, ServiceId, TaskId};
use crate::network::requests;
use crate::object::Service;
use crate::spec::{PortConfig, ServiceSpec};
use crate::time::Timestamp;

/// The time that a drained node has for moving its tasks in order.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Drain {
    pub since: Timestamp,
    pub deadline: Duration,
    /// Whether a user has chosen the deadline, for this drain or for the cluster.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_deadline_set: bool,
    /// Whether volumes stay, and their tasks wait until the node is active again.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub keeps_volumes: bool,
}

impl Drain {
    pub const DEFAULT_DEADLINE: Duration = Duration::from_secs(600);
    pub const LONGEST_DEADLINE: Duration = Duration::from_secs(24 * 3600);

    /// Returns the time at which the remaining tasks stop.
    pub fn end(self) -> Timestamp {
        self.since.after(self.deadline)
    }
}

/// The purpose of a task that takes its slot to another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Move {
    /// The task that runs until this one takes over.
    pub from: TaskId,
    pub reason: MoveReason,
    /// Whether the move separates replicas, so that this task starts first whatever the update order.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub separates: bool,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum MoveReason {
    Drain,
    Rebalance { to: NodeId },
}

/// The reason why an update is paused although it has not failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Hold {
    /// The canaries wait for their promotion.
    Canary,
    /// A user has paused the update.
    User,
}

/// The last rebalancing of a service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Rebalance {
    pub is_running: bool,
    /// Number of tasks that have left their nodes.
    pub moved: u64,
    /// Reason for an early end, as text for users; empty if there was none.
    pub error: String,
    /// Nodes with a later `offered_in` start another automatic rebalancing.
    pub covers_version: u64,
    /// A running rebalancing has it if it moves only one task, because all replicas share a node. One that has ended
    /// has it if it limits the next separation.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub separation: Option<Separation>,
}

/// The limits of a rebalancing that separates replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Separation {
    /// Number of tasks that this rebalancing has created.
    pub attempts: u32,
    /// Only a node with a later [`Steady::version`] gets a task. The others have had their turn.
    pub covers_version: u64,
}

/// The beginning of the time in which a node has been active and in touch without a break.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Steady {
    pub since: Timestamp,
    /// Version of the store at that time.
    pub version: u64,
}

impl Rebalance {
    pub fn started(covers_version: u64) -> Self {
        Self {
            is_running: true,
            covers_version,
            ..Self::default()
        }
    }
}

/// An operator's command for a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Steering {
    Pause,
    Resume,
    Promote,
    Rebalance,
    /// Returns to the revision with this number.
    RollBackTo(u64),
    RollBackToLastGood,
}

/// The requests that the canaries and the old tasks of an update got in the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Comparison {
    pub canary_requests: u64,
    pub canary_errors: u64,
    pub old_requests: u64,
    pub old_errors: u64,
}

/// The conclusion from a [`Comparison`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Verdict {
    Wait,
    Promote,
    RollBack,
}

/// A verdict about the canaries of the update to `spec_version`, with its figures.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Judgement {
    pub id: ServiceId,
    pub spec_version: u64,
    pub verdict: Verdict,
    pub comparison: Comparison,
    /// The only outcome that the comparison takes for an error; `None` if it counts all failures.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub class: Option<requests::Outcome>,
}

/// The result of deploying a spec.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, IntoStaticStr)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum Outcome {
    /// No task has shown that the spec works.
    #[default]
    Unproven,
    /// The update has not reached all slots.
    Unfinished,
    Good,
    Failed,
    /// A user has rolled the spec back, although it had not failed.
    #[strum(serialize = "rolled back")]
    RolledBack,
}

/// The record of one spec of a service. Scaling makes no new revision.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Revision {
    /// Counts from 1.
    pub number: u64,
    pub created_at: Timestamp,
    /// The caller's name as in the audit; empty if it is unknown.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub author: String,
    #[serde(skip_serializing_if = "Note::is_empty")]
    pub note: Note,
    /// For the current revision, this is the state at the last request. The update status may be newer.
    pub outcome: Outcome,
    /// Reason of a failure, as text for users.
    pub message: String,
    /// `None` unless requests have decided about the revision's canaries.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub comparison: Option<Comparison>,
    /// Whether routed requests began to fail after the update to this revision. Serving well ends the mark.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_failed_requests: bool,
    /// Whether the revision was good when a user rolled it back, so that a second rollback returns to it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub was_good: bool,
}

/// A spec that a service has had before.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct FormerSpec {
    pub revision: Revision,
    pub spec: ServiceSpec,
    /// See [`Service::image_since`].
    pub image_since: Timestamp,
}

/// The spec that worked before an update.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProvenSpec {
    pub spec: ServiceSpec,
    pub spec_version: u64,
    /// The published ports, with the numbers that the allocator had selected.
    pub ports: Vec<PortConfig>,
    /// See [`Service::image_since`].
    pub image_since: Timestamp,
}

impl Service {
    /// Returns the newest former spec that has worked.
    pub fn last_good(&self) -> Option<&Arc<FormerSpec>> {
        self.history
            .iter()
            .rfind(|former| former.revision.outcome == Outcome::Good)
    }

    pub fn is_separating(&self) -> bool {
        let last = self.rebalance.as_ref();
        last.is_some_and(|last| last.is_running && last.separation.is_some())
    }

    pub fn is_rebalancing(&self) -> bool {
        self.rebalance.as_ref().is_some_and(|last| last.is_running)
    }
}

impl crate::object::Service {
    /// Returns the newest revision up to a time that a caller has made. An automatic rollback has only undone it.
    pub fn last_change(&self, until: Timestamp) -> Option<&Revision> {
        let former = self.history.iter().map(|former| &former.revision);
        let mut all = former.chain(&self.revision);
        all.rfind(|one| one.created_at <= until && one.author != note::MANAGERS)
    }
}
