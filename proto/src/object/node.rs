//! Nodes, with their status and their description.

pub mod ailment;
pub mod host_network;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

use self::ailment::Ailments;
use self::host_network::HostNetwork;
use super::rollout::{Drain, Steady};
use super::{Meta, is_zero};
use crate::id::NodeId;
use crate::level::Feature;
use crate::network::encryption::{PublicKey, TunnelEnd};
use crate::spec::{NamedResources, NodeRole, NodeSpec, Platform, ResourceAmount};
use crate::time::Timestamp;

/// Reachability of a node, as its managers see it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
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

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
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
    /// Time when this node went down, or returned, as the first one while the managers heard no worker; zero if it
    /// never did.
    #[serde(skip_serializing_if = "Timestamp::is_zero")]
    pub cut_off_at: Timestamp,
    /// Address of a second machine with this node's identity, which gets no session; `None` if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub twin: Option<IpAddr>,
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
#[serde(default, remote = "Self")]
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
    /// `None` until the node has reported it.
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
    /// Generic resources with names. They are not counted in `resources`, because older managers would place
    /// tasks without giving them names.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub named_resources: NamedResources,
    /// Whether the disk of the data root is nearly full. The node then gets no new tasks.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_disk_pressure: bool,
    /// Address on which the daemon serves metrics; `None` if it serves none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub metrics_addr: Option<SocketAddr>,
    /// `None` for a sound node.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ailments: Option<Arc<Ailments>>,
    /// Start of the agent, which tells two machines with one identity apart; zero if it was stored below level 5.
    #[serde(skip_serializing_if = "Timestamp::is_zero")]
    pub started_at: Timestamp,
}

impl NodeDescription {
    /// Returns the number of generic resources of a kind, with or without names.
    pub fn generic_amount(&self, kind: &str) -> i64 {
        match self.named_resources.get(kind) {
            Some(names) => i64::try_from(names.len()).unwrap_or(i64::MAX),
            None => self.resources.generic.get(kind).copied().unwrap_or(0),
        }
    }

    pub fn has_volume_plugin(&self, plugin: &str) -> bool {
        self.plugins
            .iter()
            .any(|(kind, name)| kind == "Volume" && name == plugin)
    }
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
#[serde(default, remote = "Self")]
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
    /// `None` if the node is not drained, or if its tasks have to stop at once.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub drain: Option<Drain>,
    /// Version of the store at which the node last joined, returned, became active or got other labels; `None`
    /// while it takes no tasks. Only the store sets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub offered_in: Option<u64>,
    /// `None` while the node takes no tasks, is silent or restarts. It begins again with other labels, and at the end
    /// of disk pressure. Only the store sets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub steady: Option<Steady>,
    /// `None` until the node has reported a key for an encrypted network. Only the store sets it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tunnel: Option<TunnelEnd>,
    /// Version of the last recovery after which the node has reported its volumes; `None` if there was none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub reported_after: Option<u64>,
}

impl Node {
    /// Returns the key that the node wants to use for its tunnel.
    pub fn reported_key(&self) -> Option<PublicKey> {
        self.description.as_ref()?.host_network.as_ref()?.tunnel_key
    }

    /// Returns whether the node has reported that its disk is nearly full.
    pub fn has_disk_pressure(&self) -> bool {
        self.description.iter().any(|own| own.has_disk_pressure)
    }

    pub fn ailments(&self) -> Option<&Ailments> {
        self.description.as_ref()?.ailments.as_deref()
    }

    /// Returns whether the node has reported that its test write fails.
    pub fn is_unwritable(&self) -> bool {
        self.ailments()
            .is_some_and(|own| !own.write_error.is_empty())
    }

    /// Returns whether the release on the node is known to have a feature.
    pub fn supports(&self, feature: Feature) -> bool {
        let description = self.description.as_ref();
        description.is_some_and(|known| feature.is_in(known.level))
    }
}
