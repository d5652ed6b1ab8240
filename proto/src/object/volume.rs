//! The data on the disks of nodes, which is volumes and binds, with their users and their moves.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::Meta;
use crate::codec::is_default;
use crate::id::{NodeId, VolumeId};
use crate::spec::Cover;
use crate::time::Timestamp;
use crate::volume::{Mark, NeededImage, Origin, Storage};

/// A node has at most one volume of each name. Namesakes on other nodes are other volumes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct Volume {
    pub id: VolumeId,
    pub meta: Meta,
    pub name: String,
    /// Node of the current copy. It may have been removed.
    pub node: NodeId,
    /// Users need the name after the node was removed, too. Only the store sets it.
    pub node_name: Arc<str>,
    pub epoch: u64,
    /// Stays `New` for volumes that no node reports, which are those of plugins, and binds.
    pub origin: Origin,
    /// Version of the store at which node, epoch or origin last changed. Only the store sets it.
    pub ordered_in: u64,
    pub storage: Storage,
    pub is_of_plugin: bool,
    pub standing: Standing,
    /// Whether the node lacks the current copy, although no user has removed it.
    pub is_missing: bool,
    /// Other data that the node has in place of a missing copy; `None` if there is none.
    pub substitute: Option<Origin>,
    /// At most one entry for each slot, the newest last.
    pub users: Vec<VolumeUser>,
    /// Version of the store since which the volume has had users that have not left. Only the store sets it.
    pub used_since: u64,
    /// The stack that has used the volume and whose name and `_` begin its name, the longest of several, or
    /// that of an unnamed volume. It keeps the volume from other deployers after the stack's removal.
    pub stack: Option<String>,
    /// The visible copies on other nodes.
    pub copies: Vec<OtherCopy>,
    /// The newest hidden copy that a move has left behind; `None` if it has expired.
    pub retired: Option<OtherCopy>,
    /// `None` unless a move runs.
    pub moving: Option<VolumeMove>,
    /// `None` if there is no failure to tell.
    pub move_failure: Option<MoveFailure>,
    /// The nodes that have a standby copy, or are to get one.
    pub standbys: Vec<StandbyCopy>,
    /// The epoch that the last restore or promotion has begun; 0 if there was none. Older copies are set aside.
    pub replaced_in: u64,
    /// Time at which that epoch began.
    pub replaced_at: Timestamp,
    /// Whether the cluster was restored without the volume's node. The volume's services wait meanwhile.
    pub awaits_restore: bool,
    /// Other nodes that still have a standby copy.
    #[serde(skip_serializing_if = "is_default")]
    pub former_standbys: Vec<StandbyCopy>,
    /// The protection that the volume has had, and whose end no user has accepted.
    #[serde(skip_serializing_if = "is_default")]
    pub cover: Cover,
    /// Time from which an automatic failover has lost the writes; `None` unless that is unsettled.
    #[serde(skip_serializing_if = "is_default")]
    pub lost_since: Option<Timestamp>,
    /// Whether a changed name has given the place of this data to another volume, and no user has settled that.
    #[serde(skip_serializing_if = "is_default")]
    pub is_displaced: bool,
    #[serde(skip_serializing_if = "is_default")]
    pub kind: VolumeKind,
}

/// The way by which a task finds a volume.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum VolumeKind {
    /// A spec has its name.
    #[default]
    Named,
    /// The node has made it for this path of a container, and its slot owns it.
    Unnamed(String),
    /// The name is the path of a folder or a file of the node. It never moves, and has no standby copies.
    Bind,
}

impl Volume {
    /// Returns whether the reports of nodes and the orders to them cover the volume.
    pub fn is_reported(&self) -> bool {
        !self.is_of_plugin && self.kind != VolumeKind::Bind
    }

    /// Returns whether a shadow can hold the data. Plugins, options and shares mount file systems of their own.
    pub fn fits_shadow(&self) -> bool {
        match self.kind {
            VolumeKind::Bind => self.storage != Storage::Shared,
            _ => self.storage == Storage::Folder && !self.is_of_plugin,
        }
    }

    /// Returns whether backups and standby copies can replace the volume.
    pub fn can_be_saved(&self) -> bool {
        self.storage != Storage::Shared && self.kind != VolumeKind::Bind
    }

    /// Returns the words for the volume in a message, such as `the volume rows`.
    pub fn title(&self) -> String {
        let name = &self.name;
        match &self.kind {
            VolumeKind::Named => format!("the volume {name}"),
            VolumeKind::Unnamed(path) => format!("the unnamed volume at {path}"),
            VolumeKind::Bind => format!("the bound path {name}"),
        }
    }

    pub const fn mark(&self) -> Mark {
        Mark {
            id: self.id,
            epoch: self.epoch,
        }
    }

    /// Returns whether the node has reported the current copy, and nothing speaks against that copy.
    pub fn is_confirmed(&self) -> bool {
        self.origin == Origin::Copy { epoch: self.epoch }
            && !self.is_missing
            && self.standing != Standing::InDoubt
    }

    /// Returns the standby copies, also those that are no longer updated.
    pub fn spare_copies(&self) -> impl Iterator<Item = &StandbyCopy> {
        self.standbys.iter().chain(&self.former_standbys)
    }

    pub fn usage(&self, service: &str, slot: u64) -> Option<Usage> {
        let user = self.users.iter().find(|user| user.is(service, slot))?;
        Some(user.usage)
    }

    /// Replaces the entry of a slot. `None` removes it.
    pub fn set_usage(&mut self, service: &Arc<str>, slot: u64, usage: Option<Usage>) {
        self.users.retain(|user| !user.is(service, slot));
        self.users.extend(usage.map(|usage| VolumeUser {
            service: Arc::clone(service),
            slot,
            usage,
        }));
    }

    /// Returns whether a slot has gone on without this data, and no user has settled that.
    pub fn is_left(&self) -> bool {
        self.users.iter().any(|user| user.usage == Usage::Left)
    }
}

/// Returns the name that a volume has in backups. That of a bind has no `_`, so it belongs to no stack.
pub fn saved_name(name: &str) -> String {
    if !name.starts_with('/') {
        return name.to_owned();
    }

    let plain = |letter: char| match letter.is_ascii_alphanumeric() {
        true => letter,
        false => '-',
    };
    let path = String::from_iter(name.chars().take(64).map(plain));
    format!("bind{path}-{:.6}", VolumeId::of(name).to_string())
}

/// The worth of a volume's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Standing {
    /// The volume was made for a task, and no task has started with it.
    Blank,
    #[default]
    Ordinary,
    /// A user has preferred the volume to its namesakes.
    Chosen,
    /// A newer copy may exist, so the volume stays closed until a user decides.
    InDoubt,
    /// A user has given the data up.
    Forgotten,
}

/// A slot that uses a volume, or has used it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeUser {
    /// Name of the service. Unlike the id, it is the same when a removed service is created again.
    pub service: Arc<str>,
    /// 0 for global services.
    pub slot: u64,
    pub usage: Usage,
}

impl VolumeUser {
    fn is(&self, service: &str, slot: u64) -> bool {
        self.slot == slot && *self.service == *service
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Usage {
    /// A task was placed on the node, and has not started yet.
    Arriving,
    Using,
    /// The slot was removed at this version of the store.
    Vacated(u64),
    /// The slot no longer mounts the volume. It returns to it after a rollback.
    Unmounted,
    /// The slot has started on another node, without this data.
    Left,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyCopy {
    pub node: NodeId,
    /// Times of the whole copies that the node has, in order. It has two while it applies a new one.
    pub points: Vec<Timestamp>,
}

/// A whole copy with the volume's id on another node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct OtherCopy {
    pub node: NodeId,
    pub epoch: u64,
    /// Whether a move has taken all data from this copy, so that the node may retire it.
    pub is_source: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeMove {
    pub to: NodeId,
    /// Equal for all volumes that move together.
    pub attempt: u64,
    pub cause: MoveCause,
    pub phase: MovePhase,
    /// Start of the phase.
    pub since: Timestamp,
    pub images: Vec<NeededImage>,
    /// The furthest result that the nodes have reported for this attempt.
    pub progress: MoveProgress,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum MoveCause {
    User,
    Drain,
    Constraint,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MovePhase {
    /// The target copies while the tasks run.
    Copying,
    Stopping,
    /// The tasks have ended, and the last pass runs.
    Finishing,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum MoveProgress {
    Begun,
    CaughtUp,
    Verified,
    Failed(String),
}

/// The reason why the last move has failed, or a necessary one cannot begin.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct MoveFailure {
    pub cause: MoveCause,
    pub reason: String,
    pub at: Timestamp,
    /// Targets of the failed attempts, the newest last; empty if no move could begin.
    pub targets: Vec<NodeId>,
    /// Number of these attempts that have stopped tasks.
    pub stops: u32,
}
