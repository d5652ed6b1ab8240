//! Types of drains, rebalancing and the history of a service. Docker has none of them.

use serde::{Deserialize, Serialize};

use super::{ClusterVolume, ServiceSpec, SpecChange};

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DrainStatus {
    /// Whether the node's availability is `drain`.
    pub is_drained: bool,
    /// Time at which the remaining tasks stop; `None` if they stop at once.
    pub deadline: Option<String>,
    /// The tasks that are still on the node.
    pub tasks: Vec<DrainedTask>,
    /// The volumes that have yet to arrive on other nodes.
    pub volumes: Vec<ClusterVolume>,
    /// Whether the drain waits only for volumes that cannot move.
    pub is_stuck: bool,
}

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DrainedTask {
    #[serde(rename = "ID")]
    pub id: String,
    /// Name of the service, with the number of the slot if it has one.
    pub name: String,
    /// The reason why the task is still on the node.
    pub message: String,
}

/// The last rebalancing of a service.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RebalanceStatus {
    pub is_running: bool,
    pub moved_tasks: u64,
    /// Reason for an early end; empty if there was none.
    pub error: String,
}

/// One spec in the history of a service.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Revision {
    pub number: u64,
    pub created_at: String,
    /// The caller's name as in the audit; empty if it is unknown.
    pub author: String,
    /// The person behind an author that is no user, as the client has told it; may be empty.
    pub claimed_author: String,
    /// The author's description of the change; may be empty.
    pub change_message: String,
    pub outcome: String,
    /// Reason of a failure.
    pub message: String,
    /// The spec as a rollback would restore it: with the present number of replicas.
    pub spec: ServiceSpec,
    /// The differences from the revision before; `None` for the oldest one.
    pub changes: Option<Vec<SpecChange>>,
    /// Whether a rollback that names no revision restores this one, because it has worked.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_rollback_target: bool,
    /// `None` unless requests have decided about the revision's canaries.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub comparison: Option<CanaryComparison>,
}

/// The requests that the canaries and the old tasks of an update got in the same time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct CanaryComparison {
    pub canary_requests: u64,
    pub canary_errors: u64,
    pub old_requests: u64,
    pub old_errors: u64,
}

impl Revision {
    /// Fills in the changes of a history. The oldest revision comes first.
    pub fn add_changes(history: &mut [Self]) {
        let mut before = None;
        for Self { spec, changes, .. } in history {
            *changes = before.map(|before| SpecChange::between(before, spec));
            before = Some(&*spec);
        }
    }
}
