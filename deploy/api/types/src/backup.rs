//! Types of the backup of a cluster. Docker has none.

use serde::Deserialize;

/// The answer to `/swarm/restore?check=1`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct CheckedBackup {
    /// Id of the cluster.
    pub cluster: String,
    pub created_at: String,
    pub images: Vec<NeededImage>,
}

/// An image of a service that is in no registry.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NeededImage {
    pub image: String,
    pub services: Vec<String>,
    /// Host names of the ready nodes that keep the image.
    pub nodes: Vec<String>,
}
