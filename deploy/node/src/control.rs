//! The interface through which the API controls this node's membership in a cluster.

use std::net::IpAddr;

use futures::future::BoxFuture;
use shoal_agent::AgentHandle;
use shoal_manager::ManagerHandle;
use shoal_manager::backup::Backup;
use shoal_manager::ca::CaConfig;
use shoal_proto::error::Failure;
use shoal_proto::id::NodeId;
use shoal_proto::spec::{AddressPools, Availability, ClusterSpec, ImagePolicy};
use strum::IntoStaticStr;

/// Warning for a node whose folder `cluster` was removed while it had tasks.
pub const STRAY_TASKS: &str = "this node is in no cluster but has containers of tasks, which the cluster may have \
    started elsewhere, too: put the folder `cluster` back, join again, or remove them with `swarm leave --force`";

/// Membership of this node in a cluster, in Docker's words.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum LocalNodeState {
    /// The node is not in a cluster.
    #[default]
    Inactive,
    /// The node is joining a cluster, or starting as a member.
    Pending,
    /// The node is a working member.
    Active,
    /// The node is a member but could not start.
    Error,
    /// The node is a manager whose store waits for the unlock key.
    Locked,
}

/// A manager that this node can connect to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RemoteManager {
    /// Id of the manager's node; `None` while only the address is known.
    pub node_id: Option<NodeId>,
    /// Address of the manager's cluster port, `host:port`.
    pub addr: String,
}

/// Data of the `Swarm` member of `info` that the node knows without asking a manager.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct LocalNodeStatus {
    pub state: LocalNodeState,
    /// Id of this node; `None` while it is not in a cluster.
    pub node_id: Option<NodeId>,
    pub node_addr: Option<IpAddr>,
    /// Reason why the state is `Error`, as a message for the user; empty in other states.
    pub error: String,
    /// Whether this node is a manager that can answer requests about the cluster.
    pub control_available: bool,
    /// Level of the cluster; `None` until a manager has told it.
    pub level: Option<u32>,
    pub remote_managers: Vec<RemoteManager>,
    /// The loss of the recovery that started this membership; `None` without one, and after a restart.
    pub recovery_loss: Option<String>,
}

/// A request to create a cluster (`swarm init`). Addresses are as the user gave them: an IP address
/// or the name of a network interface, optionally with `:port`. Empty addresses select the default.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct InitRequest {
    /// Address on which the cluster port listens. The default is `0.0.0.0:2377`, as in Docker.
    pub listen_addr: String,
    /// Address that other nodes connect to.
    pub advertise_addr: String,
    /// Address for overlay traffic. The default is the advertised address.
    pub data_path_addr: String,
    /// Whether to start a new cluster from the local store, with this node as the only manager.
    pub force_new_cluster: bool,
    pub availability: Availability,
    /// Address pools for the subnets of cluster networks, and the port for overlay traffic.
    pub pools: AddressPools,
    pub spec: ClusterSpec,
    pub ca: CaConfig,
}

/// A request to join a cluster (`swarm join`). Addresses have the same form as in [`InitRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct JoinRequest {
    /// Address on which the cluster port listens.
    pub listen_addr: String,
    /// Address that other nodes connect to.
    pub advertise_addr: String,
    /// Address for overlay traffic. The default is the advertised address.
    pub data_path_addr: String,
    /// Addresses of managers, `host:port`; never empty.
    pub remote_addrs: Vec<String>,
    /// Token that admits this node to the cluster and decides its role.
    pub join_token: String,
    pub availability: Availability,
}

/// A request to start a cluster from a backup (`swarm restore`). Addresses have the same form as in
/// [`InitRequest`]. A node that is already a manager of this cluster keeps its own.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RestoreRequest {
    /// Address on which the cluster port listens.
    pub listen_addr: String,
    /// Address that other nodes connect to.
    pub advertise_addr: String,
    /// Address for overlay traffic. The default is the advertised address.
    pub data_path_addr: String,
    /// Whether to replace the cluster if this node is one of its managers, or if others still run.
    pub force: bool,
}

/// Operations of the `/swarm` routes on this node's cluster membership. [`crate::Node`] implements them.
/// One value serves all requests while the API runs.
///
/// The API does not serialise calls. The daemon refuses a change that conflicts with one in
/// progress.
pub trait NodeControl: Send + Sync + 'static {
    /// Returns the current membership. Must not ask another node, because every `_ping` request
    /// calls this function, and because some requests must be answered while the cluster has no
    /// leader.
    fn status(&self) -> LocalNodeStatus;

    /// Returns the image policy of the cluster as this node last knew it. Asks no other node.
    fn image_policy(&self) -> Result<ImagePolicy, Failure>;

    /// Creates a cluster with this node as its first manager. Returns when the node is active.
    fn init(&self, request: InitRequest) -> BoxFuture<'_, Result<NodeId, Failure>>;

    /// Starts a cluster with the state in a backup, with this node as its only manager. Returns when the
    /// cluster accepts requests.
    fn restore(
        &self,
        request: RestoreRequest,
        backup: Backup,
    ) -> BoxFuture<'_, Result<NodeId, Failure>>;

    /// Records that this node has just completed a backup. A failure is only logged, because the backup is good.
    fn note_backup(&self) -> BoxFuture<'_, ()>;

    /// Fails if one of these former managers accepts connections.
    fn refuse_living(
        &self,
        managers: Vec<std::net::SocketAddr>,
    ) -> BoxFuture<'_, Result<(), Failure>>;

    /// Joins a cluster. Returns when the node is active.
    fn join(&self, request: JoinRequest) -> BoxFuture<'_, Result<(), Failure>>;

    /// Tells a member new addresses of its managers, `host[:port]`. Returns when the node has a session.
    fn reconnect(&self, remote_addrs: Vec<String>) -> BoxFuture<'_, Result<(), Failure>>;

    /// Leaves the cluster and deletes the cluster's data on this node. A manager needs `force`.
    fn leave(&self, force: bool) -> BoxFuture<'_, Result<(), Failure>>;

    /// Unlocks the store of a locked manager.
    fn unlock(&self, key: String) -> BoxFuture<'_, Result<(), Failure>>;

    /// Returns the key that unlocks managers after a restart; empty if autolock is off.
    fn unlock_key(&self) -> BoxFuture<'_, Result<String, Failure>>;

    /// Returns this node's manager. `None` on workers, outside a cluster, and while the manager is
    /// locked.
    fn manager(&self) -> Option<ManagerHandle>;

    /// Returns the agent, through which a worker asks its manager; `None` outside a cluster.
    fn agent(&self) -> Option<AgentHandle>;
}
