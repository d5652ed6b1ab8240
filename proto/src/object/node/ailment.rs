//! The faults that a node finds on its own machine.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// Each change is a write to the store, so no field holds a figure that keeps moving.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Ailments {
    /// The error of a test write to the data root; empty if the write succeeds, or the disk is merely full.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub write_error: String,
    /// Whether the kernel has killed a process within the last hour because the node had no memory left.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_memory: bool,
    /// Whether the machine, or its containers together, can start only few further processes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_processes: bool,
    /// Whether the disk pressure is due to inodes.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub lacks_inodes: bool,
    /// The largest users of a nearly full disk, with their bytes. The node measures them only every few minutes.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub disk_users: Vec<(String, u64)>,
    /// The reasons why a manager does not serve users or the dashboard, by the label of the setting.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub access_errors: BTreeMap<String, String>,
}
