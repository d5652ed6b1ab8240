//! The spec of a node.

use serde::{Deserialize, Serialize};
use strum::{EnumString, IntoStaticStr};

use super::Labels;

#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(rename_all = "lowercase")]
#[derive(EnumString, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum NodeRole {
    /// The node only runs tasks.
    #[default]
    Worker,
    /// The node is a member of the raft group and also runs tasks.
    Manager,
}

/// Whether tasks can be placed on a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(EnumString, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Availability {
    /// The node accepts tasks.
    #[default]
    Active,
    /// The node accepts no new tasks, but keeps the present ones.
    Pause,
    /// The node accepts no tasks, and the present ones move to other nodes.
    Drain,
}

/// The label of a node that holds the ssh login of its machine, as `user@host[:port]`.
pub const LOGIN_LABEL: &str = "shoal.login";

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct NodeSpec {
    /// Optional name that the operator selected; independent of the host name.
    pub name: String,
    /// Labels from the operator, which `node.labels.*` constraints match.
    pub labels: Labels,
    /// Desired role. The present role is in the node's certificate.
    pub role: NodeRole,
    pub availability: Availability,
}
