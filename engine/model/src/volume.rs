//! Requests about volumes and the replies to them.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::model;

model! {
    /// Description of a volume.
    pub struct Volume {
        /// Creation time in RFC 3339 format.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub created_at: String,
        /// Volume driver: `local`, or the name of a plugin.
        pub driver: String,
        /// Labels; null if the user gave none.
        pub labels: Option<BTreeMap<String, String>>,
        /// Host directory that contains the volume's files.
        pub mountpoint: String,
        pub name: String,
        /// Driver options; null if the user gave none.
        pub options: Option<BTreeMap<String, String>>,
        /// `global` if a plugin shows the volume to all nodes, or else `local`.
        pub scope: String,
        /// Details from the volume's plugin.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub status: Option<serde_json::Value>,
        /// Usage of the volume; set only in the reply to `/system/df`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub usage_data: Option<VolumeUsage>,
    }
}

impl Volume {
    /// Returns a warning if this existing volume has other options than the wanted ones. The warning shows no values,
    /// because they may contain passwords.
    pub fn ignored_options(&self, wanted: &BTreeMap<String, String>) -> Option<String> {
        let none = BTreeMap::new();
        // Only the node that has created the volume of a plugin knows its options.
        let present = self
            .options
            .as_ref()
            .or((self.driver == "local").then_some(&none))?;
        let keys = wanted
            .keys()
            .chain(present.keys().filter(|key| !wanted.contains_key(*key)));
        let differing = keys.filter(|key| wanted.get(*key) != present.get(*key));
        let differing = Vec::from_iter(differing.map(String::as_str)).join(", ");

        (!differing.is_empty()).then(|| {
            format!(
                "the volume {} exists and keeps its old options ({differing}): choose another name, or remove the volume first",
                self.name
            )
        })
    }
}

/// Usage of a volume. A value of -1 means unknown.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct VolumeUsage {
    /// Number of containers that refer to the volume.
    pub ref_count: i64,
    /// Size of the volume's files in bytes.
    pub size: i64,
}

model! {
    /// A request to create a volume.
    pub struct VolumeCreate {
        /// Name of the volume. If empty, the volume is anonymous and gets a random name.
        pub name: String,
        /// Volume driver. An empty value selects the driver that has the name, or else `local`.
        pub driver: String,
        /// Options for the volume driver. Those of `local` are `type`, `device` and `o`.
        pub driver_opts: Option<BTreeMap<String, String>>,
        pub labels: Option<BTreeMap<String, String>>,
    }
}

model! {
    /// Reply to a request that lists volumes.
    pub struct VolumeList {
        /// Volumes that pass the filters, sorted by name.
        pub volumes: Vec<Volume>,
        /// The plugins that could not list their volumes; null if all could.
        pub warnings: Option<Vec<String>>,
    }
}

model! {
    /// Result of removing unused volumes.
    pub struct VolumesPruneReport {
        /// Names of the removed volumes; null if no volume was removed.
        pub volumes_deleted: Option<Vec<String>>,
        /// Disk space in bytes that the removal freed.
        pub space_reclaimed: u64,
        /// Names of the volumes that stay only because the cluster needs them. Docker lacks this field.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub volumes_spared: Vec<String>,
    }
}
