//! The members of `/info` that clients of a cluster read.

use serde::Deserialize;

use super::ClusterInfo;

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Info {
    /// Host name of the daemon's machine.
    pub name: String,
    pub swarm: SwarmInfo,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct SwarmInfo {
    /// Empty outside a cluster.
    #[serde(rename = "NodeID")]
    pub node_id: String,
    /// Whether the node is a manager. Only managers tell `nodes` and `cluster`.
    pub control_available: bool,
    pub nodes: u64,
    pub cluster: ClusterInfo,
    pub warnings: Vec<String>,
}
