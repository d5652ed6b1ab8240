//! Specs of services and their tasks.

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use strum::{EnumString, IntoStaticStr};

use super::autoscale::Autoscale;
use super::network::{EndpointSpec, NetworkAttachmentSpec};
use super::volume::{VolumeAffinity, VolumeShare};
use super::{BackupSpec, ContainerSpec, DigestSource, Labels, Schedule};
use crate::network::route::Route;
use crate::syntax::platform::go_architecture;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct ServiceSpec {
    /// Unique name, which must be a valid DNS label.
    pub name: String,
    /// Labels of the service. A change restarts no task.
    pub labels: Labels,
    /// Spec of each task, shared with all tasks created from it.
    pub task: Arc<TaskSpec>,
    /// Origin of the digest in the task's image. The API sets it, and does not show it.
    #[serde(skip_serializing_if = "DigestSource::is_unknown")]
    pub digest_source: DigestSource,
    pub mode: ServiceMode,
    #[serde(skip_serializing_if = "Schedule::is_default")]
    pub schedule: Schedule,
    /// Time after which a run of a job is stopped and fails; `None` if there is no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job_timeout: Option<Duration>,
    /// Settings for updates; `None` selects the defaults of [`UpdateConfig`].
    pub update: Option<UpdateConfig>,
    /// Settings for rollbacks; `None` selects the defaults of [`UpdateConfig`].
    pub rollback: Option<UpdateConfig>,
    pub endpoint: EndpointSpec,
    /// `None` if the user has not chosen one, which selects that of the cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume_affinity: Option<VolumeAffinity>,
    /// `None` if the user has not allowed several writers.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub volume_share: Option<VolumeShare>,
    /// Whether the request contained the networks outside the task template, as clients did before
    /// API 1.25. The networks are stored in the template, but the API shows them where the user
    /// gave them.
    pub networks_beside: bool,
    /// Whether release 57f86ad shows only one of the limits and the reservations. Later releases show both, and
    /// keep the field only so that the stores of all managers are equal.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lone_amount: bool,
    /// Number of slots that an update replaces before it waits for its promotion; `None` if it does not wait.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub canaries: Option<u64>,
    /// Whether tasks move to nodes that join or return.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub rebalances: bool,
    /// Whether new tasks count as running before they listen.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub skips_port_wait: bool,
    /// Whether `tasks.<service>` names tasks that have started, but are not healthy yet.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lists_starting_tasks: bool,
    /// Time that a task keeps running after it has left DNS and the load balancers; `None` if it stops at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_delay_ms: Option<NonZeroU32>,
    /// Whether tasks stay down after a reboot until a manager answers, even if the cluster lets nodes boot alone.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_manager_to_boot: bool,
    #[serde(skip_serializing_if = "BackupSpec::is_default")]
    pub backup: BackupSpec,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub routes: Vec<Route>,
    /// Whether the errors of the canaries' requests promote an update or roll it back.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub promotes_itself: bool,
    /// The share of routed requests that have to fail for a problem; `None` for the default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failure_percent: Option<u8>,
    #[serde(skip_serializing_if = "Autoscale::is_default")]
    pub autoscale: Autoscale,
}

/// The rule that determines the number of tasks in a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, IntoStaticStr)]
#[serde(rename_all = "kebab-case")]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum ServiceMode {
    /// A fixed number of slots, numbered from 1.
    Replicated { replicas: u64 },
    /// One task on every suitable node.
    Global,
    /// A job that completes one task in each of a number of slots, which are numbered from 1.
    ReplicatedJob {
        completions: u64,
        max_concurrent: u64,
    },
    /// A job that completes one task on every suitable node.
    GlobalJob,
}

impl ServiceMode {
    /// Returns whether each slot is bound to a node.
    pub const fn is_global(self) -> bool {
        match self {
            Self::Replicated { .. } | Self::ReplicatedJob { .. } => false,
            Self::Global | Self::GlobalJob => true,
        }
    }

    pub const fn is_job(self) -> bool {
        matches!(self, Self::ReplicatedJob { .. } | Self::GlobalJob)
    }

    /// Returns whether the service is scaled to 0.
    pub const fn is_stopped(self) -> bool {
        matches!(self, Self::Replicated { replicas: 0 })
    }
}

impl Default for ServiceMode {
    fn default() -> Self {
        Self::Replicated { replicas: 1 }
    }
}

/// Spec of a task. Every change of the spec replaces the task, unless only the placement changes
/// and the task's node satisfies the new placement.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct TaskSpec {
    pub container: ContainerSpec,
    pub resources: Resources,
    /// Restart policy; `None` selects the defaults of [`RestartPolicy`].
    pub restart: Option<RestartPolicy>,
    pub placement: Placement,
    /// Networks in the order of the container's interfaces.
    pub networks: Vec<NetworkAttachmentSpec>,
    /// Log driver; `None` selects the default of the cluster. If the cluster has no default, the
    /// node's default applies.
    pub log_driver: Option<LogDriver>,
    /// A counter. Increasing it replaces all tasks even if nothing else changed.
    pub force_update: u64,
    /// Runtime from the API; empty means `container`.
    pub runtime: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct LogDriver {
    /// Name, for example `json-file`.
    pub name: String,
    /// Options, for example `max-size`.
    pub options: BTreeMap<String, String>,
}

/// An amount of resources of a node.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ResourceAmount {
    /// CPU time in billionths of a core; 0 means no limit or reservation.
    pub nano_cpus: i64,
    /// Memory in bytes; 0 means no limit or reservation.
    pub memory_bytes: i64,
    /// Number of processes, for limits only; 0 means no limit.
    pub pids: i64,
    /// Number of generic resources by kind, for reservations only. A request for one name is stored
    /// with the kind `kind=name`, which no node offers: as in Swarm, the scheduler chooses names.
    pub generic: BTreeMap<String, i64>,
}

/// Resource limits and reservations of a task.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Resources {
    /// Limits that the node enforces with cgroups.
    pub limits: ResourceAmount,
    /// Reservations that the scheduler takes into account.
    pub reservations: ResourceAmount,
    /// Limit of memory and swap together, in bytes; 0 selects the default, -1 means unlimited.
    pub memory_swap_bytes: i64,
}

/// The condition for replacing a terminated task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[derive(EnumString, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum RestartCondition {
    /// A terminated task is not replaced.
    None,
    /// Only a failed task is replaced.
    OnFailure,
    /// Every terminated task is replaced.
    #[default]
    Any,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct RestartPolicy {
    pub condition: RestartCondition,
    /// Shortest time before the replacement starts. It grows while tasks keep crashing.
    pub delay: Duration,
    /// Largest number of replacements within the window; 0 means no limit.
    pub max_attempts: u64,
    /// Window in which replacements count; zero means that all of them count.
    pub window: Duration,
    /// Whether the user set the window to zero explicitly, so that the API shows it. This is a
    /// separate field, not an `Option` in `window`, because older versions of Shoal must be able to
    /// read the policy.
    pub window_given: bool,
}

impl RestartPolicy {
    /// Returns the restart window that the user set; `None` if the user set none.
    pub fn shown_window(&self) -> Option<Duration> {
        (self.window_given || !self.window.is_zero()).then_some(self.window)
    }
}

impl Default for RestartPolicy {
    fn default() -> Self {
        Self {
            condition: RestartCondition::Any,
            delay: Duration::from_secs(5),
            max_attempts: 0,
            window: Duration::ZERO,
            window_given: false,
        }
    }
}

/// Rules for the nodes on which a task can run.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Placement {
    /// Constraints in the form `key==value` or `key!=value`. All of them must hold.
    pub constraints: Vec<String>,
    /// Spread descriptors in order, for example `node.labels.zone`.
    pub spread: Vec<String>,
    /// Largest number of the service's tasks on one node; 0 means no limit.
    pub max_replicas: u64,
    /// Platforms for which the image exists; empty means any.
    pub platforms: Vec<Platform>,
}

/// Architecture and operating system, with Go's names (`amd64`, `linux`).
#[derive(Debug, Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Platform {
    /// Architecture; empty means any.
    pub architecture: String,
    /// Operating system; empty means any.
    pub os: String,
}

impl Platform {
    /// Converts the kernel's name of the architecture to Go's.
    #[must_use]
    pub fn normalized(&self) -> Self {
        let architecture = self.architecture.to_ascii_lowercase();
        Self {
            architecture: go_architecture(&architecture).to_owned(),
            os: self.os.to_ascii_lowercase(),
        }
    }
}

/// The reaction to a failed update.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(EnumString, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum FailureAction {
    /// Pause the update.
    #[default]
    Pause,
    /// Continue the update.
    Continue,
    /// Restore the previous spec.
    Rollback,
}

/// The order in which an update stops the old task and starts the new one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
#[derive(EnumString, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum UpdateOrder {
    /// Stop the old task first.
    #[default]
    StopFirst,
    /// Start the new task first.
    StartFirst,
}

/// Settings for updates and rollbacks.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub struct UpdateConfig {
    /// Number of slots that are updated at the same time; 0 means all.
    pub parallelism: u64,
    /// Time between two batches.
    pub delay: Duration,
    pub failure_action: FailureAction,
    /// Time after the start of a task in which its failure counts as a failure of the update.
    pub monitor: Duration,
    /// Share of failed tasks, from 0 to 1, above which the update fails.
    pub max_failure_ratio: f32,
    pub order: UpdateOrder,
}

/// The control API accepts only finite ratios, so equality is reflexive.
impl Eq for UpdateConfig {}

impl Default for UpdateConfig {
    fn default() -> Self {
        Self {
            parallelism: 1,
            delay: Duration::ZERO,
            failure_action: FailureAction::Pause,
            monitor: Duration::from_secs(5),
            max_failure_ratio: 0.0,
            order: UpdateOrder::StopFirst,
        }
    }
}
