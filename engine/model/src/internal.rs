//! Options that the cluster's executor sets on a container and that the Docker API does not have.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};
use shoal_proto::id::{NetworkId, ServiceId, TaskId};
use shoal_proto::object::backup::Hidden;
use shoal_proto::volume::Found;

/// Options of a container that only the cluster's executor can set.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct InternalOptions {
    /// Secrets and configs. The engine stores them in a memory file system, never on a disk.
    #[serde(skip)]
    pub files: Vec<InternalFile>,
    /// Variables as `NAME=value` that `docker inspect` does not show. They last only as long as the daemon runs.
    #[serde(skip)]
    pub secret_env: Vec<Hidden>,
    /// Volumes that the container gets in place of new anonymous ones, if they fit its image. `None` if no slot will
    /// keep its anonymous volumes.
    #[serde(skip)]
    pub slot_volumes: Option<Vec<Found>>,
    /// Cluster networks that the container connects to.
    pub attachments: Vec<ClusterAttachment>,
    /// Task that the container runs; `None` for a container outside the cluster's services.
    pub task: Option<TaskId>,
    /// Labels for the executor's own use. `docker inspect` does not show them.
    pub task_labels: BTreeMap<String, String>,
    /// Whether the container was created while its node had a budget for its log. The engine sets it, also for
    /// plain containers, which have had no budget up to release 0.5.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_log_budget: bool,
}

/// A file that the engine places in the container, such as a secret.
#[derive(Clone, PartialEq, Eq, Default)]
pub struct InternalFile {
    /// Absolute path in the container.
    pub path: String,
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
    pub data: Vec<u8>,
}

impl std::fmt::Debug for InternalFile {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("InternalFile")
            .field("path", &self.path)
            .field("bytes", &self.data.len())
            .finish_non_exhaustive()
    }
}

/// The endpoint of a task on a cluster network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ClusterAttachment {
    pub network: NetworkId,
    /// Name of the network, for display.
    pub network_name: String,
    /// Address of the task on the network; unspecified if the node assigns it.
    pub addr: Ipv4Addr,
    /// Prefix length of the network's subnet.
    pub prefix_len: u8,
    pub task: TaskId,
    /// Service that the task belongs to; `None` for a container without a service.
    pub service: Option<ServiceId>,
    /// Additional DNS names of the task on the network.
    pub aliases: Vec<String>,
    /// Driver options of the endpoint. Earlier versions stored none.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub driver_options: BTreeMap<String, String>,
    /// Whether the routing mesh shows the task the addresses of its clients.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sees_clients: bool,
}
