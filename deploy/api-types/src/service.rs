//! Types of services.

use serde::{Deserialize, Serialize};
use shoal_proto::object::job::RunState;
use shoal_proto::object::rollout::Hold;

use super::{ContainerSpec, Labels, ObjectMeta, TaskSpec, Version, is_default};

#[serde_with::apply(Option => #[serde(skip_serializing_if = "Option::is_none")])]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Service {
    #[serde(rename = "ID")]
    pub id: String,
    #[serde(flatten)]
    pub meta: ObjectMeta,
    pub spec: ServiceSpec,
    pub previous_spec: Option<ServiceSpec>,
    pub endpoint: Endpoint,
    pub update_status: Option<UpdateStatus>,
    pub service_status: Option<ServiceStatus>,
    pub job_status: Option<JobStatus>,
}

impl Service {
    /// Returns the state of the last update, or an empty text if there was none.
    pub fn update_state(&self) -> &str {
        self.update_status
            .as_ref()
            .map_or("", |status| &status.state)
    }
}

#[serde_with::apply(Option => #[serde(skip_serializing_if = "Option::is_none")])]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceSpec {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub name: String,
    pub labels: Labels,
    pub task_template: TaskSpec,
    pub mode: ServiceMode,
    pub update_config: Option<UpdateConfig>,
    pub rollback_config: Option<UpdateConfig>,
    /// Networks of a service in requests of clients before API 1.25. Newer clients use
    /// `TaskTemplate.Networks`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub networks: Vec<NetworkAttachmentConfig>,
    pub endpoint_spec: Option<EndpointSpec>,
}

impl ServiceSpec {
    /// Returns the settings of the container, and adds them first if they are absent.
    pub fn container_mut(&mut self) -> &mut ContainerSpec {
        self.task_template.container_spec.get_or_insert_default()
    }

    /// Returns the networks of the tasks, from the list that is in effect.
    pub fn attachments(&self) -> &[NetworkAttachmentConfig] {
        if self.task_template.networks.is_empty() {
            &self.networks
        } else {
            &self.task_template.networks
        }
    }
}

/// Body of `POST /shoal/v1/services/import`.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceImport {
    pub spec: ServiceSpec,
    pub ended_tasks: Vec<EndedTask>,
    /// The number of replicas to which the import grows the service; `None` selects that of the spec.
    pub final_replicas: Option<u64>,
}

/// The last task of a slot in another cluster, which its restart policy has not replaced.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct EndedTask {
    /// 0 in a global service.
    pub slot: u64,
    /// Empty if the task has run on no node of this cluster.
    #[serde(rename = "NodeID")]
    pub node_id: String,
    /// Empty if the task has completed.
    pub err: String,
}

#[serde_with::apply(Option => #[serde(skip_serializing_if = "Option::is_none")])]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceMode {
    pub replicated: Option<Replicated>,
    pub global: Option<Global>,
    pub replicated_job: Option<ReplicatedJob>,
    pub global_job: Option<Global>,
}

impl ServiceMode {
    /// Returns the number of replicas, if the service is replicated and names the number.
    pub fn replicas(&self) -> Option<u64> {
        self.replicated.as_ref()?.replicas
    }

    pub fn is_job(&self) -> bool {
        self.replicated_job.is_some() || self.global_job.is_some()
    }
}

#[serde_with::apply(Option => #[serde(skip_serializing_if = "Option::is_none")])]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ReplicatedJob {
    pub max_concurrent: Option<u64>,
    pub total_completions: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Replicated {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub replicas: Option<u64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Global {}

#[serde_with::apply(i64 => #[serde(skip_serializing_if = "is_default")])]
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct UpdateConfig {
    pub parallelism: u64,
    /// Pause between two steps of an update, in nanoseconds.
    pub delay: i64,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub failure_action: String,
    /// Time for which an updated task is watched for failures, in nanoseconds; 0 selects the
    /// default.
    pub monitor: i64,
    #[serde(serialize_with = "short_ratio")]
    pub max_failure_ratio: f32,
    pub order: String,
}

/// Writes whole numbers without a fraction, as Go does.
#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde's signature")]
#[expect(
    clippy::cast_possible_truncation,
    reason = "only whole numbers between 0 and 1 are cast"
)]
fn short_ratio<S: serde::Serializer>(ratio: &f32, serializer: S) -> Result<S::Ok, S::Error> {
    if ratio.fract() == 0.0 {
        serializer.serialize_i64(*ratio as i64)
    } else {
        serializer.serialize_f32(*ratio)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NetworkAttachmentConfig {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub target: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub aliases: Vec<String>,
    #[serde(skip_serializing_if = "is_default")]
    pub driver_opts: Labels,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct EndpointSpec {
    #[serde(skip_serializing_if = "String::is_empty")]
    pub mode: String,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<PortConfig>,
}

#[serde_with::apply(String => #[serde(skip_serializing_if = "String::is_empty")])]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PortConfig {
    pub name: String,
    pub protocol: String,
    #[serde(skip_serializing_if = "is_default")]
    pub target_port: u32,
    #[serde(skip_serializing_if = "is_default")]
    pub published_port: u32,
    pub publish_mode: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Endpoint {
    pub spec: EndpointSpec,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub ports: Vec<PortConfig>,
    #[serde(rename = "VirtualIPs", skip_serializing_if = "Vec::is_empty")]
    pub virtual_ips: Vec<VirtualIp>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct VirtualIp {
    #[serde(rename = "NetworkID")]
    pub network_id: String,
    /// Virtual IP address with the prefix length of its subnet, such as `10.0.1.2/24`.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub addr: String,
}

#[serde_with::apply(Option => #[serde(skip_serializing_if = "Option::is_none")])]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct UpdateStatus {
    pub state: String,
    /// The reason of a pause without a failure. Docker lacks this member.
    pub hold: Option<Hold>,
    /// Whether requests will soon promote the canaries or roll them back. Docker lacks this member.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_comparing: bool,
    pub started_at: Option<String>,
    pub completed_at: Option<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub message: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ServiceStatus {
    pub running_tasks: u64,
    pub desired_tasks: u64,
    pub completed_tasks: u64,
}

#[serde_with::apply(Option => #[serde(skip_serializing_if = "Option::is_none")])]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct JobStatus {
    pub job_iteration: Version,
    pub last_execution: Option<String>,
    /// The next time of the schedule. This member and the following ones are Shoal's own.
    pub next_execution: Option<String>,
    /// A time that waits for the end of the present run.
    pub queued: Option<String>,
    pub last_skipped: Option<String>,
    /// Whether the last creation or update has begun no run because of a schedule.
    #[serde(skip_serializing_if = "is_default")]
    pub deferred: bool,
    /// The last runs, oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub runs: Vec<JobRun>,
    /// `None` if the job is well.
    pub trouble: Option<JobTrouble>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct JobTrouble {
    /// `failed` or `stuck`.
    pub fault: String,
    pub message: String,
    /// The next step, for a shell.
    pub command: String,
}

#[serde_with::apply(Option => #[serde(skip_serializing_if = "Option::is_none")])]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct JobRun {
    pub iteration: u64,
    pub state: RunState,
    /// Number of nodes that have missed the run, because they still worked for an earlier one.
    #[serde(skip_serializing_if = "is_default")]
    pub skipped_nodes: u64,
    pub scheduled_for: Option<String>,
    pub started_at: String,
    pub ended_at: Option<String>,
    #[serde(skip_serializing_if = "String::is_empty")]
    pub error: String,
}
