//! Compact views of the cluster for the dashboard. They contain no specs, and so no environment.
//!
//! | route below `/shoal/v1` | response |
//! |---|---|
//! | `GET /summary` | [`Summary`] |
//! | `GET /services/ID/tasks`, `GET /nodes/ID/tasks` | [`TaskSummaries`] |

use std::collections::BTreeMap;

use serde::Serialize;

use super::{ManagerStatus, ServiceStatus};

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Summary {
    pub nodes: Vec<NodeSummary>,
    pub services: Vec<ServiceSummary>,
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct NodeSummary {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    pub state: &'static str,
    pub availability: &'static str,
    /// `None` before the node's first session.
    pub addr: Option<std::net::IpAddr>,
    /// `None` for a worker.
    pub manager: Option<ManagerStatus>,
    /// Number of tasks that have not ended.
    pub tasks: u32,
    pub nano_cpus: Reservation,
    pub memory_bytes: Reservation,
    pub problems: Vec<String>,
    pub health: HealthSummary,
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct HealthSummary {
    /// For example `healthy`, `draining` or `update failed`.
    pub state: &'static str,
    /// `bad`, `warn`, `busy`, `idle` or `good`.
    pub urgency: &'static str,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub reason: String,
}

#[derive(Debug, Clone, Copy, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct Reservation {
    pub total: i64,
    pub reserved: i64,
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct ServiceSummary {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    /// `None` if the service belongs to no stack.
    pub stack: Option<String>,
    pub image: String,
    pub mode: &'static str,
    #[serde(flatten)]
    pub status: ServiceStatus,
    /// `None` if the service was never updated.
    pub update: Option<UpdateSummary>,
    /// State of a job's latest run; `None` for other services, and before the first run.
    pub run_state: Option<&'static str>,
    /// Number of kept tasks of the current spec that have failed in the last five minutes.
    pub recent_failures: usize,
    /// The error of the newest task that waits or has failed; `None` if there is no such task.
    pub error: Option<String>,
    pub health: HealthSummary,
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct UpdateSummary {
    pub state: &'static str,
    pub message: String,
    /// `canary` or `user`; `None` unless the update is paused without a failure.
    pub hold: Option<&'static str>,
    /// Empty unless the managers have rolled the update back by themselves.
    pub rollback_reason: String,
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct TaskSummaries {
    /// The number of all tasks in each phase.
    pub phases: BTreeMap<TaskPhase, usize>,
    /// The first 1,000 tasks in the order of the phases.
    pub tasks: Vec<TaskSummary>,
}

/// The part that a task plays in its service now.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum TaskPhase {
    /// The task waits for a node, or for its turn to start.
    Waiting,
    Starting,
    Stopping,
    /// The task runs with an earlier spec.
    Outdated,
    Running,
    /// The task's node is down or has left.
    Lost,
    Failed,
    Ended,
}

#[derive(Debug, Clone, Serialize)]
#[serde(rename_all = "PascalCase")]
pub struct TaskSummary {
    #[serde(rename = "ID")]
    pub id: String,
    pub service: String,
    /// 0 in a global service.
    pub slot: u64,
    /// `None` until the task is scheduled, as is `node`.
    #[serde(rename = "NodeID")]
    pub node_id: Option<String>,
    pub node: Option<String>,
    pub image: String,
    pub phase: TaskPhase,
    pub state: &'static str,
    pub since: String,
    pub error: String,
}
