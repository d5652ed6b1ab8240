//! Services, with their endpoints and the progress of their updates.

use std::net::Ipv4Addr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

use super::Meta;
use super::job::JobStatus;
use super::rollout::{Comparison, FormerSpec, Hold, ProvenSpec, Rebalance, Revision};
use crate::codec::is_default;
use crate::id::{NetworkId, ServiceId};
use crate::network::requests::SiteFailure;
use crate::spec::autoscale::Step;
use crate::spec::{PortConfig, ServiceSpec};
use crate::time::Timestamp;

/// The virtual IP address of a service on one network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VirtualIp {
    pub network: NetworkId,
    pub addr: Ipv4Addr,
}

/// The allocated endpoint of a service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct Endpoint {
    /// Published ports, with the numbers that the allocator selected.
    pub ports: Vec<PortConfig>,
    /// One address for each network; empty in DNS round-robin mode.
    pub virtual_ips: Vec<VirtualIp>,
}

/// The names are those of Docker's API.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[derive(IntoStaticStr)]
#[strum(serialize_all = "snake_case", const_into_str)]
pub enum UpdateState {
    #[default]
    Updating,
    /// A failure or a [`Hold`] stopped the update.
    Paused,
    Completed,
    RollbackStarted,
    /// A failure or a [`Hold`] stopped the rollback.
    RollbackPaused,
    RollbackCompleted,
}

impl UpdateState {
    /// Returns whether an update or a rollback is replacing tasks.
    pub const fn is_running(self) -> bool {
        matches!(self, Self::Updating | Self::RollbackStarted)
    }

    pub const fn is_completed(self) -> bool {
        matches!(self, Self::Completed | Self::RollbackCompleted)
    }
}

/// Progress of an update, with everything that a new leader needs to continue it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct UpdateStatus {
    pub state: UpdateState,
    pub started_at: Timestamp,
    /// Time when the update was completed; zero while it is running.
    pub completed_at: Timestamp,
    /// Description of the state, as text for users.
    pub message: String,
    /// Number of slots whose new task failed within the monitoring time.
    pub failed_slots: u64,
    /// Number of slots that had to change when the update started.
    pub total_slots: u64,
    /// End of the delay that was running when the service was last scaled down; zero if there was none.
    pub next_batch_at: Timestamp,
    /// Time when a node was lost under a new task; zero if none was, or if a later task has outlived its monitoring.
    #[serde(skip_serializing_if = "Timestamp::is_zero")]
    pub node_lost_at: Timestamp,
    /// Reason why the manager rolls back a failed update; empty if a user has requested the rollback, and
    /// for updates.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub rollback_reason: String,
    /// `None` unless the update is paused without a failure. The new tasks of such an update are still monitored.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub hold: Option<Hold>,
    /// Whether the update may go beyond its canaries.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_promoted: bool,
    /// The figures behind the last verdict about the canaries; `None` if there was none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub comparison: Option<Comparison>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct Service {
    pub id: ServiceId,
    pub meta: Meta,
    pub spec: ServiceSpec,
    /// Version of the current spec. Every change that affects the tasks increases this number. Each
    /// task stores the version from which it was created. Each run of a job increases the number, too.
    pub spec_version: u64,
    /// The target of a rollback, as of the last change; `None` if there was none.
    pub previous_spec: Option<Arc<ServiceSpec>>,
    /// The `spec_version` of a spec that the service has left, so that no later spec gets this number.
    pub previous_spec_version: u64,
    /// The spec for slots that the update has not reached; `None` after the update has completed, or if no spec
    /// has worked.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proven: Option<Arc<ProvenSpec>>,
    pub endpoint: Endpoint,
    /// Status of the last update; `None` if there was none.
    pub update_status: Option<UpdateStatus>,
    /// Whether the removal was requested. The service is deleted after its last task has stopped.
    pub pending_delete: bool,
    /// Removed services that depend on this removed one. It keeps its tasks and names until they have stopped.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub stops_after: Vec<ServiceId>,
    /// Whether tasks of the service have listened on a TCP port. Only the store sets it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub listens: bool,
    /// When the spec got its image; zero if the cluster had the first level then.
    #[serde(skip_serializing_if = "Timestamp::is_zero")]
    pub image_since: Timestamp,
    /// The same for the previous spec.
    #[serde(skip_serializing_if = "Timestamp::is_zero")]
    pub previous_image_since: Timestamp,
    /// When the service last got a new registry login; zero if it has got none since level 6.
    #[serde(skip_serializing_if = "Timestamp::is_zero")]
    pub login_since: Timestamp,
    /// Empty unless the service is a job.
    #[serde(skip_serializing_if = "JobStatus::is_empty")]
    pub job: JobStatus,
    /// The record of the current spec; `None` until the first update that the history has seen.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revision: Option<Revision>,
    /// The specs before the current one, the oldest first.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub history: Vec<Arc<FormerSpec>>,
    /// `None` if the service was never rebalanced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub rebalance: Option<Rebalance>,
    /// The last step of the autoscaler; `None` if it has made none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub autoscaled: Option<Box<Step>>,
    /// `None` unless the routed requests of the service fail.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub site_failure: Option<Box<SiteFailure>>,
    #[serde(skip_serializing_if = "is_default")]
    pub inherited: Inherited,
}

/// The behaviour that a service keeps from before an upgrade or an import. A new affinity ends both failovers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Inherited {
    /// Whether several replicas may write volumes of one name without `shoal.volume-share`.
    pub is_per_node: bool,
    /// Whether a single replica that writes to shared storage is replaced while its node is lost.
    pub leaves_shares: bool,
    /// Whether the default affinity is `preferred`, with which a standby copy takes over.
    pub promotes_standby: bool,
    /// Whether the backups leave out the binds, although the service names a target.
    pub omits_binds: bool,
}

impl Service {
    /// Replaces the spec, and notes the time if that changes the image.
    pub fn set_spec(&mut self, spec: ServiceSpec, now: Timestamp) {
        self.previous_image_since = self.image_since;
        if spec.task.container.image != self.spec.task.container.image {
            self.image_since = now;
        }
        self.spec = spec;
    }

    /// Goes back to the previous spec. Its image keeps its time, so that it does not count as newer than later builds.
    pub fn restore_spec(&mut self, previous: ServiceSpec) {
        if previous.task.container.image != self.spec.task.container.image {
            std::mem::swap(&mut self.image_since, &mut self.previous_image_since);
        }
        self.spec = previous;
    }
}
