//! The objects of the replicated store. Most consist of a spec from the user and the state that the
//! cluster added.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use crate::cause::Cause;
use crate::host_network::HostNetwork;
use crate::id::{
    AttachmentId, ClusterId, ConfigId, NetworkId, NodeId, SecretId, ServiceId, TaskId,
};
use crate::level::Feature;
use crate::spec::{
    AddressPools, ClusterSpec, ConfigSpec, EndpointMode, Labels, LogDriver, NetworkSpec, NodeRole,
    NodeSpec, Platform, PortConfig, ResourceAmount, SecretSpec, ServiceSpec, TaskSpec,
};
use crate::task_state::TaskState;
use crate::time::Timestamp;

/// Metadata of every object. Only the store sets it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Meta {
    /// Store version of the last change. An update must name this version.
    pub version: u64,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
}

/// The cluster itself. Exactly one exists after the first manager was created.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Cluster {
    /// Id of the cluster, which is the organisation in every certificate.
    pub id: ClusterId,
    pub meta: Meta,
    pub spec: ClusterSpec,
    /// Address pools for networks. They cannot be changed.
    pub pools: AddressPools,
    pub root_ca: RootCa,
    /// Key that unlocks managers if `auto_lock_managers` is on, in the text form `SWMKEY-1-…`.
    pub unlock_key: String,
    /// Nodes that were removed, each with the time when its last certificate expires at the latest.
    /// Until then, no manager accepts the node.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub removed_nodes: BTreeMap<NodeId, Timestamp>,
    /// Longest validity period of certificates that the cluster has had before the present one.
    #[serde(skip_serializing_if = "Duration::is_zero")]
    pub longest_cert_expiry: Duration,
    /// The last recovery of the cluster; `None` if there was none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub recovery: Option<Recovery>,
    /// Level of the cluster: the newest set of formats and rules that all managers support. 0 in clusters
    /// of release 485eb5d; see `shoal_manager_core::store::newer`.
    #[serde(skip_serializing_if = "is_zero")]
    pub level: u32,
}

#[expect(
    clippy::trivially_copy_pass_by_ref,
    reason = "serde requires this type"
)]
const fn is_zero(level: &u32) -> bool {
    *level == 0
}

/// A new start of the cluster with a single manager, from the data of that manager or from a backup.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Recovery {
    /// Version of the store at the new start. It is higher than every version before, so the latest of
    /// two recoveries is the one with the higher version.
    pub version: u64,
    /// The other managers at that time, which are no members any more, each with the address of its
    /// cluster port.
    pub former_managers: BTreeMap<NodeId, SocketAddr>,
}

impl Cluster {
    /// Returns whether a node was removed. Its certificate may still be valid.
    pub fn has_removed(&self, node: NodeId) -> bool {
        self.removed_nodes.contains_key(&node)
    }
}

/// The root certificate of a cluster, and the tokens with which new nodes join.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RootCa {
    /// Root certificate in PEM format.
    pub certificate_pem: String,
    /// Private key of the root certificate in PEM format (PKCS#8). Encrypted on disk like the rest
    /// of the store; never printed.
    pub key_pem: String,
    pub worker_token: String,
    pub manager_token: String,
    /// SHA-256 digests, in hexadecimal, of the tokens that the last rotations replaced. A node that
    /// joins with such a token gets a message that the token was rotated.
    pub retired_tokens: Vec<String>,
}

impl std::fmt::Debug for RootCa {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RootCa")
            .field("certificate_pem", &self.certificate_pem)
            .finish_non_exhaustive()
    }
}

/// Reachability of a node, as its managers see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum NodeState {
    /// The node has had no session yet.
    #[default]
    Unknown,
    /// The heartbeats of the node stopped.
    Down,
    /// The node has a session with a manager.
    Ready,
    /// The node left the cluster on purpose.
    Disconnected,
}

impl NodeState {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Down => "down",
            Self::Ready => "ready",
            Self::Disconnected => "disconnected",
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeStatus {
    pub state: NodeState,
    /// Reason for the state, as text for users.
    pub message: String,
    /// Remote address of the node's last session; `None` before the first one.
    pub addr: Option<IpAddr>,
    /// Raft id of the manager that holds the node's session; `None` without a session.
    pub session_manager: Option<u64>,
    /// Time when the node entered this state.
    pub since: Timestamp,
    /// Whether the daemon announced a restart. The containers keep running, and the node has more
    /// time to connect again.
    pub restarting: bool,
    /// Whether the heartbeats have stopped. Such a node is suspect while it is ready. The flag stays while the node
    /// is down, unlike after an announced shutdown.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub silent: bool,
}

impl NodeStatus {
    /// Returns whether the node is silent, but not down yet. It keeps its tasks, and gets no traffic and no new tasks.
    pub fn is_suspect(&self) -> bool {
        self.state == NodeState::Ready && self.silent
    }

    /// Returns whether the node is ready and not suspect.
    pub fn is_responsive(&self) -> bool {
        self.state == NodeState::Ready && !self.silent
    }
}

/// The description that a node sends of itself.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NodeDescription {
    pub hostname: String,
    pub platform: Platform,
    /// CPU, memory and generic resources of the node.
    pub resources: ResourceAmount,
    pub engine_version: String,
    /// Labels of the daemon, which `engine.labels.*` constraints match.
    pub engine_labels: BTreeMap<String, String>,
    /// Names of drivers by kind, such as `("Network", "overlay")`.
    pub plugins: Vec<(String, String)>,
    /// Address to which other nodes send overlay traffic.
    pub data_path_addr: Option<IpAddr>,
    /// `None` for nodes and clusters without [`Feature::HostNetworks`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host_network: Option<Arc<HostNetwork>>,
    /// Root certificates that the node trusts, in PEM format.
    pub trust_root_pem: String,
    /// Subject of the issuer of the node's certificate, in DER format.
    pub issuer_subject: Vec<u8>,
    /// Public key of the issuer of the node's certificate, in DER format.
    pub issuer_public_key: Vec<u8>,
    /// Whether the node can load images from other nodes. Nodes of the first release cannot.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub exchanges_images: bool,
    /// Highest level that the node supports; 0 for release 485eb5d. The agent sets it.
    #[serde(skip_serializing_if = "is_zero")]
    pub level: u32,
}

/// A member of the raft group.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagerMember {
    /// Raft id, new for each join and never reused.
    pub raft_id: u64,
    /// Address for other managers.
    pub addr: SocketAddr,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Node {
    /// Id of the node, which is the common name in its certificate.
    pub id: NodeId,
    pub meta: Meta,
    pub spec: NodeSpec,
    /// The description that the node sent; `None` before its first session.
    pub description: Option<NodeDescription>,
    pub status: NodeStatus,
    /// Role in the newest certificate of the node.
    pub certificate_role: NodeRole,
    /// Raft membership of the node; `None` for workers.
    pub manager: Option<ManagerMember>,
    /// Address of the node on the routing mesh; `None` until it is allocated.
    pub ingress_address: Option<Ipv4Addr>,
}

impl Node {
    /// Returns whether the release on the node is known to have a feature.
    pub fn supports(&self, feature: Feature) -> bool {
        let description = self.description.as_ref();
        description.is_some_and(|known| feature.is_in(known.level))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Network {
    pub id: NetworkId,
    pub meta: Meta,
    pub spec: NetworkSpec,
    /// Subnet and VXLAN identifier. `None` until they are allocated; always `None` for the
    /// predefined networks `host` and `bridge`.
    pub allocation: Option<NetworkAllocation>,
    /// Whether this is a predefined network (`host` or `bridge`), which cannot be removed.
    pub predefined: bool,
    /// Whether the removal was requested. The name can be used again at once; the network is
    /// deleted after its last task has stopped.
    pub pending_delete: bool,
}

/// The values that the allocator assigned to a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkAllocation {
    pub subnet: Ipv4Net,
    pub gateway: Ipv4Addr,
    /// VXLAN network identifier, 4096 or larger.
    pub vni: u32,
    /// MTU in bytes that the paths between the nodes carried when the network was created. `None` if the
    /// cluster had older releases then: each node follows its own link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub path_mtu: Option<u32>,
}

/// The virtual IP address of a service on one network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VirtualIp {
    pub network: NetworkId,
    pub addr: Ipv4Addr,
}

/// The allocated endpoint of a service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Endpoint {
    /// Published ports, with the numbers that the allocator selected.
    pub ports: Vec<PortConfig>,
    /// One address for each network; empty in DNS round-robin mode.
    pub virtual_ips: Vec<VirtualIp>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum UpdateState {
    #[default]
    Updating,
    /// A failure stopped the update. The next update clears this state.
    Paused,
    Completed,
    RollbackStarted,
    /// A failure stopped the rollback.
    RollbackPaused,
    RollbackCompleted,
}

impl UpdateState {
    /// Returns whether an update or a rollback is replacing tasks.
    pub const fn is_running(self) -> bool {
        matches!(self, Self::Updating | Self::RollbackStarted)
    }

    /// Returns the name of the state in the API.
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Updating => "updating",
            Self::Paused => "paused",
            Self::Completed => "completed",
            Self::RollbackStarted => "rollback_started",
            Self::RollbackPaused => "rollback_paused",
            Self::RollbackCompleted => "rollback_completed",
        }
    }
}

/// Progress of an update, with everything that a new leader needs to continue it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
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
    /// Earliest start of the next batch, after the delay in the update config.
    pub next_batch_at: Timestamp,
    /// Reason why the manager rolls back a failed update; empty if a user has requested the rollback, and
    /// for updates.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub rollback_reason: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Service {
    pub id: ServiceId,
    pub meta: Meta,
    pub spec: ServiceSpec,
    /// Version of the current spec. Every change that affects the tasks increases this number. Each
    /// task stores the version from which it was created.
    pub spec_version: u64,
    /// The spec before the last update; `None` if a rollback is not possible.
    pub previous_spec: Option<Arc<ServiceSpec>>,
    /// The `spec_version` of `previous_spec`.
    pub previous_spec_version: u64,
    pub endpoint: Endpoint,
    /// Status of the last update; `None` if there was none.
    pub update_status: Option<UpdateStatus>,
    /// Whether the removal was requested. The service is deleted after its last task has stopped.
    pub pending_delete: bool,
    /// When the spec got its image; zero if the cluster had the first level then.
    #[serde(skip_serializing_if = "Timestamp::is_zero")]
    pub image_since: Timestamp,
    /// The same for the previous spec.
    #[serde(skip_serializing_if = "Timestamp::is_zero")]
    pub previous_image_since: Timestamp,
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

/// The connection of a task to one network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkAttachment {
    pub network: NetworkId,
    /// Address with the prefix length of the subnet; `None` on predefined networks, which have no
    /// addresses managed by the cluster.
    pub addr: Option<Ipv4Net>,
    /// Additional DNS names on this network.
    pub aliases: Vec<String>,
}

/// State of a task's container, as the agent reports it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerStatus {
    /// Id of the container; empty until it is created.
    pub container_id: String,
    /// Process id on the node; 0 if the container is not running.
    pub pid: u32,
    /// Exit code; `None` while the container is running.
    pub exit_code: Option<i32>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct TaskStatus {
    pub state: TaskState,
    /// Time when the agent or a manager set the status.
    pub timestamp: Timestamp,
    /// Description of the current step, as text for users.
    pub message: String,
    /// Reason why the task waits or has failed; empty if there is no problem.
    pub error: String,
    /// State of the container; `None` before it is created.
    pub container: Option<ContainerStatus>,
    /// Ports published in host mode, with the numbers that the node selected.
    pub ports: Vec<PortConfig>,
    /// Read this field by [`TaskStatus::cause`], which also understands older agents.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<Cause>,
    /// Time on the managers' clock when they learned of the cause; zero if it is not stored.
    #[serde(skip_serializing_if = "Timestamp::is_zero")]
    pub cause_since: Timestamp,
    /// Whether the node has found that none of the task's volumes is on its own disk. The spec does not show this
    /// for volumes that were created beforehand.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_shared_volumes: bool,
}

/// Restart counters of a slot. Each task passes them to its replacement, so no leader has to
/// remember them.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RestartTrack {
    /// Number of restarts in the current window.
    pub attempts: u64,
    /// Start of the current window.
    pub window_start: Timestamp,
    /// Number of consecutive tasks in this slot that failed soon after their start.
    pub crash_streak: u32,
}

/// One instance of a service.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Task {
    pub id: TaskId,
    pub meta: Meta,
    pub service_id: ServiceId,
    /// Name of the service when the task was created.
    pub service_name: Arc<str>,
    /// Number of the slot, from 1; 0 for global services.
    pub slot: u64,
    /// Node of the task; `None` until it is scheduled. Tasks of global services have a node from
    /// the start.
    pub node_id: Option<NodeId>,
    /// Spec of the task, shared with the service.
    pub spec: Arc<TaskSpec>,
    /// Version of the service's spec from which the task was created.
    pub spec_version: u64,
    pub desired_state: TaskState,
    pub status: TaskStatus,
    /// Connections in the order of the spec's networks. The routing mesh comes first if it is used.
    pub networks: Vec<NetworkAttachment>,
    /// Published ports of the service. The task's node publishes the ports in host mode; the
    /// routing mesh publishes the others.
    pub ports: Vec<PortConfig>,
    /// Earliest start time (restart delay); zero allows a start at once.
    pub not_before: Timestamp,
    /// Restart counters of the slot.
    pub restart: RestartTrack,
    /// Endpoint mode of the service when the task was created.
    pub endpoint_mode: EndpointMode,
    /// Whether an update or a rollback created the task or a predecessor that it replaces. A
    /// failure of such a task counts as a failure of the update.
    pub by_update: bool,
    /// Time on the managers' clock when they learned that the task is running; zero if it has never
    /// run.
    pub running_since: Timestamp,
    /// Time on the managers' clock when they learned that the task terminated; zero before that.
    pub ended_at: Timestamp,
    /// Default log driver of the cluster when the task was created. Used only if the spec names no
    /// log driver; `None` selects the node's default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub default_log_driver: Option<Arc<LogDriver>>,
    /// Labels of the service when the task was created; `None` if there are none or no template of
    /// the task uses them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub service_labels: Option<Arc<Labels>>,
    /// Name of the node that has the slot's volumes, if the task was placed on another node. Only the store sets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub data_left_on: Option<Arc<str>>,
}

/// A place in a service for one task at a time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Slot {
    /// A slot of a global service.
    OnNode(NodeId),
    /// A slot of a replicated service, from 1.
    Numbered(u64),
}

impl Slot {
    /// Returns the number that tasks store, which is 0 in global services.
    pub const fn number(self) -> u64 {
        match self {
            Self::OnNode(_) => 0,
            Self::Numbered(number) => number,
        }
    }

    /// Returns the node to which the slot is bound; `None` in replicated services.
    pub const fn node(self) -> Option<NodeId> {
        match self {
            Self::OnNode(node) => Some(node),
            Self::Numbered(_) => None,
        }
    }
}

impl Task {
    pub const fn slot(&self) -> Slot {
        match (self.slot, self.node_id) {
            (0, Some(node)) => Slot::OnNode(node),
            (number, _) => Slot::Numbered(number),
        }
    }

    /// Returns the name of the task as in Swarm: `<service>.<slot>.<task id>`, or `<service>.<node
    /// id>.<task id>` for global services.
    pub fn name(&self) -> String {
        match self.slot() {
            Slot::OnNode(node) => format!("{}.{}.{}", self.service_name, node, self.id),
            Slot::Numbered(slot) => format!("{}.{}.{}", self.service_name, slot, self.id),
        }
    }
}

/// The connection of a plain container, which is not a task, to an attachable network. The node of
/// the container requests and releases the connection.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Attachment {
    pub id: AttachmentId,
    pub meta: Meta,
    /// Node of the container.
    pub node_id: NodeId,
    pub network: NetworkId,
    /// Id of the container. A container has at most one attachment to a network.
    pub container_id: String,
    /// Name of the container, which other containers on the network can resolve.
    pub name: String,
    /// Additional DNS names on this network.
    pub aliases: Vec<String>,
    /// Address with the prefix length of the subnet.
    pub addr: Ipv4Net,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Secret {
    pub id: SecretId,
    pub meta: Meta,
    pub spec: SecretSpec,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Config {
    pub id: ConfigId,
    pub meta: Meta,
    pub spec: ConfigSpec,
}
