//! Shoal's own: the resource usage that a manager collects from the nodes.

use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The task that a name such as `web` or `web.2` stands for.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TaskTarget {
    #[serde(rename = "ID")]
    pub id: String,
    /// `SERVICE.SLOT`, or `SERVICE.NODE` in a global service.
    pub name: String,
    /// Host name of the task's node.
    pub node: String,
}

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct TaskStats {
    pub task: TaskTarget,
    /// The answer of `/containers/{id}/stats`; `null` for a task that was not measured.
    pub stats: Value,
    /// The attempts at this task; `None` if its service has no routes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests: Option<RequestRates>,
}

/// The routed requests in a span of time, summed over the serving nodes.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RequestRates {
    pub per_second: f64,
    pub errors_per_second: f64,
    /// Mean number of open requests.
    pub open: f64,
    /// Time until the head of the answer, estimated from a histogram. This and the next two are `None` without requests.
    pub median_seconds: Option<f64>,
    pub p95_seconds: Option<f64>,
    pub p99_seconds: Option<f64>,
}

/// The requests of a routed service, as its clients saw them.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceRequests {
    pub name: String,
    pub requests: RequestRates,
    /// This and the next number count from the start of each node's proxy.
    pub total_requests: u64,
    pub total_errors: u64,
}

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ClusterStats {
    pub tasks: Vec<TaskStats>,
    /// The selected services that have routes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub services: Vec<ServiceRequests>,
    /// One for each node that has not answered.
    pub warnings: Vec<String>,
}

/// The last hour of a service.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceUsage {
    pub interval_seconds: u64,
    /// The oldest first.
    pub points: Vec<UsagePoint>,
    /// One for each node that has tasks or serves the routes, and has not answered.
    pub warnings: Vec<String>,
}

/// The sum over the tasks of a service in one interval.
#[derive(Debug, Clone, Copy, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct UsagePoint {
    /// End of the interval, in seconds since 1970.
    pub time: i64,
    pub tasks: u64,
    pub cpus: f64,
    pub memory_bytes: u64,
    pub received_bytes_per_second: f64,
    pub sent_bytes_per_second: f64,
    /// `None` if the service has no routes, or no serving node has answered.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub requests: Option<RequestRates>,
}

#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NodeUsage {
    #[serde(rename = "ID")]
    pub id: String,
    pub hostname: String,
    /// Number of tasks that should run on the node.
    pub tasks: u32,
    pub cpus: Capacity<f64>,
    pub memory_bytes: Capacity<i64>,
    /// The file system of the data root.
    pub disk_bytes: Capacity<i64>,
    /// Reason why the node has not answered; empty if it has.
    pub error: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Capacity<T> {
    pub total: T,
    /// The sum of the tasks' reservations.
    pub reserved: T,
    /// The use by all programs of the machine; `None` if the node has not answered.
    pub used: Option<T>,
}
