//! Requests that change the cluster. Every manager accepts them; followers forward them to the
//! leader.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::id::{AttachmentId, ConfigId, NetworkId, NodeId, SecretId, ServiceId, TaskId, VolumeId};
use crate::network::requests::SiteFailure;
use crate::object::backup::BackupRequest;
use crate::object::certificate::CertificateRequest;
use crate::object::image::{ImageReport, Tag};
use crate::object::problem::ProblemRequest;
use crate::object::problem::receiver::ReceiverRequest;
use crate::object::rollout::{Judgement, Steering};
use crate::object::stack::StackService;
use crate::object::{
    Attachment, Cluster, Config, Network, Node, NodeDescription, NodeState, Root, Secret, Service,
    TaskStatus, TokenSpec, User, UserCa,
};
use crate::spec::autoscale::Step;
use crate::spec::dashboard::SessionChange;
use crate::spec::{
    ClusterSpec, ConfigSpec, Labels, NetworkSpec, NodeSpec, SecretSpec, ServiceSpec,
};
use crate::volume::VolumeReport;

/// A request to change the cluster. `version` is the version of the object on which the change is
/// based.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum ControlRequest {
    CreateService(Box<ServiceSpec>),
    /// Creates a service that has run in another cluster. A job begins no run.
    ImportService {
        spec: Box<ServiceSpec>,
        ended: Vec<EndedTask>,
        /// The number of replicas at the end of the import; `None` if the spec has it already.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        final_replicas: Option<u64>,
    },
    UpdateService {
        id: ServiceId,
        version: u64,
        spec: Box<ServiceSpec>,
        /// `None` unless the sender has said that it has edited the stored spec. The spec may then come from a file.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        edit: Option<Edit>,
    },
    /// Restores the newest earlier revision that has worked, or else the previous spec.
    RollbackService {
        id: ServiceId,
        version: u64,
    },
    /// Starts a run of a job.
    RunJob {
        id: ServiceId,
        /// Whether a run that has not ended is stopped. Otherwise the request fails.
        replace: bool,
    },
    SteerService {
        id: ServiceId,
        steering: Steering,
    },
    /// Removes a service and its tasks.
    RemoveService(ServiceId),
    /// Begins a deployment.
    DeployStack(Box<StackRequest>),
    RollbackStack {
        name: String,
        /// Number of the revision; `None` selects the last one that has worked.
        to: Option<u64>,
        /// Whether secrets get their old contents, too. Below level 6, they always do.
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        with_secrets: bool,
    },
    /// Removes the stack with this name, and those of its members that nothing else uses.
    RemoveStack(String),
    CreateNetwork(Box<NetworkSpec>),
    /// Removes a network that is not in use.
    RemoveNetwork(NetworkId),
    /// Gives an overlay network further IPv4 subnets.
    AddSubnets {
        id: NetworkId,
        subnets: Vec<ipnet::Ipv4Net>,
    },
    CreateSecret(SecretSpec),
    /// Updates the labels of a secret.
    UpdateSecret {
        id: SecretId,
        version: u64,
        labels: Labels,
    },
    /// Removes a secret that is not in use.
    RemoveSecret(SecretId),
    CreateConfig(ConfigSpec),
    /// Updates the labels of a config.
    UpdateConfig {
        id: ConfigId,
        version: u64,
        labels: Labels,
    },
    /// Removes a config that is not in use.
    RemoveConfig(ConfigId),
    /// Updates the labels, availability or role of a node.
    UpdateNode {
        id: NodeId,
        version: u64,
        spec: NodeSpec,
    },
    /// Drains a node.
    DrainNode {
        id: NodeId,
        /// `None` keeps the deadline of a running drain, and otherwise selects that of the cluster.
        deadline: Option<Duration>,
        #[serde(default, skip_serializing_if = "std::ops::Not::not")]
        keeps_volumes: bool,
    },
    /// Removes a node.
    RemoveNode {
        id: NodeId,
        /// Whether the node is removed even if it is ready.
        force: bool,
    },
    /// Updates the settings of the cluster, and optionally rotates tokens and the unlock key.
    UpdateCluster {
        version: u64,
        spec: Box<ClusterSpec>,
        rotate_worker_token: bool,
        rotate_manager_token: bool,
        rotate_unlock_key: bool,
        /// The root that the cluster should have in the end; `None` changes nothing.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        root: Option<Box<Root>>,
    },
    /// Stores a limited join token by its digest.
    CreateJoinToken {
        digest: String,
        spec: TokenSpec,
    },
    /// Removes the limited join token with this id.
    RemoveJoinToken(String),
    CreateUser {
        user: Box<User>,
        /// The CA that has signed the user's certificate. The cluster keeps the first one, and refuses others.
        ca: Box<UserCa>,
    },
    /// Removes the user with this name.
    RemoveUser(String),
    /// Replaces the hosts that a deployer may route.
    GrantHosts {
        user: String,
        hosts: BTreeSet<String>,
    },
    ChangeSessions {
        user: String,
        change: Box<SessionChange>,
    },
    /// Connects a container to a network. Only the container's own node sends this request; it is
    /// not part of the user API. A repeated request returns the existing attachment with the new
    /// names.
    Attach {
        /// Node of the container.
        node: NodeId,
        #[serde(rename = "wish")]
        spec: Box<AttachmentSpec>,
    },
    /// Disconnects containers from their networks. Only their own node sends this request.
    /// Attachments that do not exist are ignored.
    Detach {
        /// Node of the containers. Attachments of other nodes are ignored.
        node: NodeId,
        ids: Vec<AttachmentId>,
    },
    /// Gives the slot of a task that a person has stopped a new task. Only the task's node sends this request.
    ResumeSlot {
        node: NodeId,
        task: TaskId,
    },
    /// Stores the image that a manager has found for a tag. Not part of the user API.
    StoreTag(Box<Tag>),
    /// Reports of a node about its images. Not part of the user API.
    ReportImages {
        node: NodeId,
        reports: Vec<ImageReport>,
    },
    /// Moves a volume with its tasks.
    MoveVolume {
        id: VolumeId,
        to: NodeId,
    },
    CancelVolumeMove(VolumeId),
    /// Makes the data of this name on this node the current one.
    UseVolume {
        name: String,
        node: NodeId,
    },
    /// Gives the data of a volume up. Nothing is deleted on its node.
    ForgetVolume(VolumeId),
    Backups(BackupRequest),
    Certificates(CertificateRequest),
    /// Stores a verdict about canaries. Not part of the user API.
    JudgeCanaries(Judgement),
    /// Stores that the routed requests of a service fail, or with `None` that this is over. Not part of the user API.
    JudgeSite {
        id: ServiceId,
        failure: Option<SiteFailure>,
        /// The number of a blamed revision that has served well since; `None` if there is none.
        #[serde(default)]
        acquitted: Option<u64>,
    },
    /// Makes a step of the autoscaler, if the service still has the step's first number. Not part of the user API.
    Autoscale {
        id: ServiceId,
        step: Step,
    },
    Problems(ProblemRequest),
    Receivers(ReceiverRequest),
    /// The report of a node about its volumes. Not part of the user API.
    ReportVolumes {
        node: NodeId,
        report: VolumeReport,
    },
    /// Status reports from agents, collected by a dispatcher. Not part of the user API.
    Report(Vec<Report>),
}

/// An update by hand. It lifts the guards that it takes from the spec.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Edit {
    /// Further guards to lift, which the spec may lack already: `HOST[/PATH]`, `PORT[/PROTOCOL]`, or `*` for all ports.
    pub lifted: Vec<String>,
}

/// The last task of a slot in another cluster, which its restart policy has not replaced.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct EndedTask {
    /// 0 in a global service.
    pub slot: u64,
    /// `None` if the task has run on no node of this cluster.
    pub node: Option<NodeId>,
    /// Empty if the task has completed.
    pub error: String,
}

/// The desired objects of a stack. The leader gives each of them the label of the stack.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct StackRequest {
    pub name: String,
    /// The specs refer to secrets and configs by name alone, because the leader chooses their versions.
    pub services: Vec<StackService>,
    /// The stack's own networks, each under a provisional id by which the specs refer to it.
    pub networks: BTreeMap<NetworkId, NetworkSpec>,
    pub secrets: Vec<SecretSpec>,
    pub configs: Vec<ConfigSpec>,
    /// Whether members of the stack that the request lacks are removed.
    pub prune: bool,
    /// If not empty, the request prunes, but keeps these services. `prune` is then false, so that a leader of
    /// release 0.5, which skips this field, removes nothing.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub prune_except: BTreeSet<String>,
}

/// The requested connection of a container to a network.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AttachmentSpec {
    /// Id or name of the network.
    pub network: String,
    pub container_id: String,
    /// Name of the container.
    pub name: String,
    /// Additional DNS names.
    pub aliases: Vec<String>,
    /// Required address; `None` allows any.
    pub addr: Option<Ipv4Addr>,
    /// Required IPv6 address, which determines the IPv4 address; `None` allows any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ipv6_addr: Option<Ipv6Addr>,
    /// Last address of the container, which it gets again if the address is free; `None` if it had
    /// none.
    pub last_addr: Option<Ipv4Addr>,
}

/// A request from a node about the attachments of its containers.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AttachmentRequest {
    /// Connects a container to a network.
    Attach(AttachmentSpec),
    /// Disconnects containers from their networks.
    Detach(Vec<AttachmentId>),
}

/// A report from a dispatcher.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub enum Report {
    /// The status of a task, from its node.
    Task {
        /// Node that sent the status. The task must be assigned to it.
        node: NodeId,
        id: TaskId,
        /// The new status. States that move backwards are ignored.
        status: TaskStatus,
    },
    /// A node opened a session, or its description changed.
    NodeReady {
        id: NodeId,
        description: Arc<NodeDescription>,
        /// Remote address of the session.
        addr: Option<std::net::IpAddr>,
        /// Raft id of the manager that holds the session.
        session_manager: u64,
    },
    /// The session of a node ended.
    NodeGone {
        id: NodeId,
        /// `Down` or `Disconnected`.
        state: NodeState,
        /// Reason for the end of the session, as text for users.
        message: String,
        /// Raft id of the reporting manager. The report is ignored if another manager holds the
        /// session now.
        session_manager: u64,
    },
    /// The heartbeats of a node have stopped.
    NodeSilent {
        id: NodeId,
        /// Whether the time to return is over. The leader may still keep the node suspect.
        is_overdue: bool,
        /// Description of the silence, as text for users.
        message: String,
        /// Raft id of the manager with the node's last session. The report is ignored if another manager holds the
        /// session now.
        session_manager: u64,
    },
    /// The daemon of a node is restarting; its containers keep running.
    NodeRestarting {
        id: NodeId,
        /// Raft id of the reporting manager. The report is ignored if another manager holds the
        /// session now.
        session_manager: u64,
    },
    /// A second machine uses the identity of a node, or with `None` no longer does.
    NodeTwin {
        id: NodeId,
        addr: Option<std::net::IpAddr>,
        /// Raft id of the manager that holds the session of the first machine.
        session_manager: u64,
    },
}

/// The response to a successful request, with the object after the change.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum ControlResponse {
    /// The request was executed, and there is no object to return.
    Done,
    /// The service, and warnings for the user.
    Service(Arc<Service>, Vec<String>),
    Network(Arc<Network>),
    Attachment(Arc<Attachment>),
    Secret(Arc<Secret>),
    Config(Arc<Config>),
    Node(Arc<Node>),
    Cluster(Arc<Cluster>),
    Stack {
        /// The revision that the request deploys; 0 after a removal.
        revision: u64,
        warnings: Vec<String>,
    },
}
