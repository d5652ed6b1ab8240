//! Backups and standby copies of volumes: their settings, their targets, and the record of their runs.

pub mod check;
pub mod order;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::check::{Checks, Finding, Inspection};
use crate::codec::is_default;
use crate::id::{NodeId, ProtectionId, ServiceId, VolumeId};
use crate::object::{Meta, Volume};
use crate::spec::{Cover, Retention, ServiceSpec};
use crate::time::Timestamp;

pub const DEFAULT_IMAGE: &str = "restic/restic:0.18.1";
pub const DEFAULT_SCHEDULE: &str = "0 2 * * *";

/// A password or key, which no log shows.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Hidden(String);

impl Hidden {
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    pub fn reveal(&self) -> &str {
        &self.0
    }
}

impl fmt::Debug for Hidden {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("hidden")
    }
}

/// The place of a repository of restic.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Location {
    S3 {
        /// As restic reads it after `s3:`.
        url: String,
        /// Empty if restic asks the server.
        region: String,
        /// Both keys are values in the syntax of AWS's file of credentials, and may have its quotes.
        key_id: Hidden,
        key: Hidden,
    },
    Folder {
        path: String,
        /// `None` if all nodes share the folder.
        node: Option<NodeId>,
    },
}

impl Location {
    /// Returns the only node that reaches the repository; `None` if all do.
    pub const fn node(&self) -> Option<NodeId> {
        match self {
            Self::Folder { node, .. } => *node,
            Self::S3 { .. } => None,
        }
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::S3 { url, .. } => write!(f, "s3:{url}"),
            Self::Folder { path, .. } => f.write_str(path),
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub location: Location,
    /// Has restic's pinned image. As a spec, it gets its copies on the nodes as the image of a service does.
    pub restic: Arc<ServiceSpec>,
    /// The user's password. It also seals the cluster's state, so no worker gets it.
    pub password: Hidden,
    /// Empty unless a change of `password` has yet to remove their keys.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub former_passwords: Vec<Hidden>,
    /// A second password of the repository, for the nodes.
    pub node_password: Hidden,
    /// Id of the repository's key for `node_password`; `None` until the target has passed its test.
    pub node_key: Option<String>,
    /// The default of its services, and the schedule of the cluster's state.
    pub schedule: String,
    /// `None` selects UTC.
    pub time_zone: Option<String>,
    pub keep: Retention,
    pub has_state: bool,
    /// Restic's id; empty for a target of release 0.4 until its next run.
    #[serde(default, skip_serializing_if = "is_default")]
    pub repository_id: String,
    #[serde(default, skip_serializing_if = "is_default")]
    pub checks: Checks,
    /// Restic's extended options, each as `KEY=VALUE`.
    #[serde(default, skip_serializing_if = "is_default")]
    pub options: Vec<String>,
    /// Whether the bucket's keys cannot delete backups. The cluster then never prunes.
    #[serde(default, skip_serializing_if = "is_default")]
    pub is_append_only: bool,
}

/// The target of the services that name none. The name outlasts the target, which may be added again with new keys.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DefaultTarget {
    pub name: String,
    /// The volumes whose nodes had no room for their shadows.
    pub skipped: BTreeSet<VolumeId>,
}

impl Target {
    /// Returns a target with the default settings, which has not passed its test.
    pub fn at(location: Location) -> Self {
        Self {
            location,
            restic: Arc::default(),
            password: Hidden::default(),
            former_passwords: Vec::new(),
            node_password: Hidden::default(),
            node_key: None,
            schedule: DEFAULT_SCHEDULE.to_owned(),
            time_zone: None,
            keep: Retention::default(),
            has_state: true,
            repository_id: String::new(),
            checks: Checks::default(),
            options: Vec::new(),
            is_append_only: false,
        }
    }
}

/// The runs for one service, or for the cluster's state. It outlasts its service, which may be deployed again.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct Protection {
    pub meta: Meta,
    /// Empty for the cluster itself.
    pub service: String,
    /// By the number of the slot, or by the node of a global service. The cluster has one part for each target.
    pub parts: BTreeMap<String, Part>,
    /// By the id of the repository. Only the cluster's record has these, and they outlast their target.
    #[serde(skip_serializing_if = "is_default")]
    pub inspections: BTreeMap<String, Inspection>,
    /// Times of the last trial restores, by the id of the snapshot.
    #[serde(skip_serializing_if = "is_default")]
    pub trials: BTreeMap<String, Timestamp>,
    /// Mount points of the anonymous volumes, and sources of the binds, whose data a user does not want saved.
    #[serde(skip_serializing_if = "is_default")]
    pub accepted_paths: BTreeSet<String>,
}

impl Protection {
    pub fn id(&self) -> ProtectionId {
        ProtectionId::of(&self.service)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Part {
    pub runs: BTreeMap<Chore, Runs>,
    /// No scheduled run pauses the tasks before this time.
    pub rests_until: Timestamp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Chore {
    Backup,
    /// Updates the standby copies.
    Copy,
    /// Removes the backups of a target that no retention keeps.
    Prune,
    /// Checks the repository of a target.
    Check,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Runs {
    /// The target to which the other fields refer; empty for standby copies.
    pub target: String,
    /// Time from which the schedule counts until the first success.
    pub since: Timestamp,
    /// Time of the data of the last success; `None` if there was none.
    pub succeeded_at: Option<Timestamp>,
    /// Size of that data.
    pub bytes: u64,
    /// `None` unless the last run has failed.
    pub failure: Option<FailedRuns>,
    pub is_late: bool,
    /// Id of the repository that has the backups; empty if that is the present one of the target.
    #[serde(skip_serializing_if = "is_default")]
    pub repository_id: String,
    /// Whether the repository may lack the backups of earlier runs, because it was replaced or repaired.
    #[serde(skip_serializing_if = "is_default")]
    pub is_missing: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub contents: Contents,
}

/// The data that the last point has found, and the data that it has left out.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Contents {
    /// The volumes of the last good run, each with its epoch.
    pub epochs: BTreeMap<VolumeId, u64>,
    /// Names of the volumes that had data.
    pub filled: BTreeSet<String>,
    /// Names of the volumes that have become empty. They stay out of the backups until a user accepts that.
    pub emptied: BTreeSet<String>,
    /// Mount points of the anonymous volumes that had data.
    pub anonymous: BTreeSet<String>,
    /// Whether a pipe in the command could have hidden a failure, because the shell lacks `pipefail`.
    #[serde(skip_serializing_if = "is_default")]
    pub has_blind_pipe: bool,
}

impl Contents {
    /// Returns whether a restore or a promotion has replaced the data of a volume since that run.
    pub fn is_replaced(&self, volume: &Volume) -> bool {
        let saved = self.epochs.get(&volume.id);
        saved.is_some_and(|epoch| *epoch < volume.replaced_in)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedRuns {
    pub at: Timestamp,
    pub reason: String,
    /// Number of failures in a row.
    pub count: u32,
    /// Whether the point has failed, and not its way to another place.
    pub is_of_point: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BackupRequest {
    /// Adds a target, or replaces one that has not passed its test.
    PutTarget {
        name: String,
        target: Box<Target>,
    },
    RemoveTarget(String),
    /// Chooses the target of the services that name none. `None` ends their backups.
    SetDefault(Option<DefaultTarget>),
    /// Names the place from which the cluster was restored, which may differ from that in the backup.
    RelocateTarget {
        name: String,
        location: Location,
    },
    /// Makes the newest standby copy of a volume the current one, with the other volumes of its tasks.
    Promote {
        id: VolumeId,
        node: NodeId,
        /// Time of the copy, which the user has accepted.
        at: Timestamp,
    },
    /// Accepts that the volumes of a service have lost a protection.
    Accept {
        service: ServiceId,
        /// `None` accepts the end of all protection, and also empty volumes, anonymous volumes and lost writes.
        only: Option<Cover>,
    },
    /// Ends the caution of a cluster that was restored from a target.
    Confirm,
    /// Makes the data that a node has restored the current one. Not part of the user API, like all that follow.
    Switch {
        /// A volume with an unknown id is created.
        volumes: BTreeMap<VolumeId, String>,
        node: NodeId,
        at: Timestamp,
    },
    /// Records a step in a change of a target's password.
    Password {
        name: String,
        password: Hidden,
        step: PasswordStep,
    },
    Note(Box<RunNote>),
    Finding {
        repository_id: String,
        finding: Finding,
    },
    /// Stores what the passing of time and changes of services and nodes mean for the records and the standbys.
    Review,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum PasswordStep {
    /// The password opens the repository, and becomes that of the target.
    Added,
    /// The password no longer opens the repository.
    Removed,
}

/// The reason why a volume in use has no backup, although that is no problem.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Omission {
    /// The volume is new.
    NotYet,
    NoTarget,
    /// See [`Volume::fits_shadow`].
    NoShadow,
    /// See [`DefaultTarget::skipped`].
    NoRoom,
}

/// The end of a run.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RunNote {
    pub service: String,
    pub part: String,
    pub chore: Chore,
    pub target: String,
    /// Time for which the tasks were frozen.
    pub pause: Duration,
    pub has_point_failed: bool,
    /// The time and the size of the data, or the reason of the failure.
    pub result: Result<(Timestamp, u64), String>,
    /// Empty if the run has opened no repository, or its node has not named it.
    #[serde(default)]
    pub repository_id: String,
    /// `None` if the run has taken no point of volumes.
    #[serde(default)]
    pub contents: Option<Contents>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_retention_names_each_unit_at_most_once() {
        let parsed = |text| Retention::parse(text).map(|keep| keep.to_string());
        assert_eq!(parsed("7d,4w,6m").as_deref(), Some("7d,4w,6m"));
        assert_eq!(parsed("12M, 30d").as_deref(), Some("30d,0w,12m"));
        for bad in ["", "7", "d", "0d", "1d,2d", "1y", "-1d", "7d,", "7é"] {
            assert_eq!(parsed(bad), None, "{bad}");
        }
    }
}
