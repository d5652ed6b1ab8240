//! Types of backups. Docker has none.

use serde::{Deserialize, Serialize};
use shoal_proto::object::backup::Hidden;
pub use shoal_proto::object::backup::order::BackupEvent;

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

/// The way into a repository.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct BackupAccess {
    /// `s3:` with an address and a bucket, or the absolute path of a folder.
    pub location: String,
    pub password: Hidden,
    /// Opens the states from before a change of the password, in a restore; empty if there is none.
    pub former_password: Hidden,
    #[serde(rename = "AccessKeyID")]
    pub access_key_id: Hidden,
    pub secret_access_key: Hidden,
    /// Empty if restic asks the server.
    pub region: String,
    /// The image with restic; empty selects the default.
    pub image: String,
    /// Restic's extended options, each as `KEY=VALUE`.
    pub options: Vec<String>,
}

/// Empty texts select the defaults.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NewBackupTarget {
    pub name: String,
    pub access: BackupAccess,
    /// The node that has the folder; empty if all nodes share it.
    pub node: String,
    pub schedule: String,
    pub time_zone: String,
    pub keep: String,
    /// The weekly check: `data`, `structure` or `none`.
    pub check: String,
    /// Whether the cluster's state stays out of this target.
    pub without_state: bool,
    /// Whether the password's file has further lines. Such a password only opens a repository that exists.
    pub has_further_lines: bool,
    /// Whether the target saves the services that name none. `None` means yes for a cluster's first target, if its
    /// repository is new.
    pub all_services: Option<bool>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NewBackupPassword {
    pub password: Hidden,
}

impl NewBackupPassword {
    /// Ends the refusal of a password.
    pub const CURE: &str = "give --password-file a file with one secret line, or the name of a missing file, \
        which gets a new password unless --password-saved is set";
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct BackupTarget {
    pub name: String,
    pub location: String,
    /// Empty unless one node has the folder.
    pub node: String,
    #[serde(rename = "NodeID")]
    pub node_id: String,
    pub image: String,
    pub schedule: String,
    pub time_zone: String,
    pub keep: String,
    /// Whether the target has passed its test.
    pub is_ready: bool,
    pub has_state: bool,
    /// Time of the last backup of the cluster's state; empty if there is none.
    pub state_saved_at: String,
    pub options: Vec<String>,
    /// The weekly check: `data`, `structure` or `none`.
    pub check: String,
    /// Time of the last check that has passed; empty if there is none.
    pub checked_at: String,
    pub is_damaged: bool,
    pub services: Vec<String>,
    /// Whether the target saves the services that name none.
    pub all_services: bool,
    /// Whether the keys cannot delete, so that the cluster does not prune.
    pub is_append_only: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Backup {
    /// Id of restic's snapshot.
    #[serde(rename = "ID")]
    pub id: String,
    pub target: String,
    pub created_at: String,
    /// Empty for the cluster's state.
    pub service: String,
    /// Number of the slot, or the node's id in a global service.
    pub slot: String,
    pub volumes: Vec<String>,
    pub size_bytes: u64,
    /// Time at which the backup was last restored on trial; empty if it never was.
    pub tried_at: String,
    /// Whether a repair has cut lost parts out of its files.
    pub is_repaired: bool,
}

/// The standby copy that a promotion would take.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Promotion {
    #[serde(rename = "NodeID")]
    pub node_id: String,
    pub node: String,
    /// Later writes are lost.
    pub copied_at: String,
    /// Whether the copy has the data that the last restore or promotion has replaced.
    pub is_replaced: bool,
    /// All volumes that go on from this copy.
    pub volumes: Vec<String>,
}
