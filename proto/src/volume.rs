//! What managers and nodes tell each other about named local volumes.
//!
//! ## Design notes
//! Both directions carry whole states, so a lost message, a new leader or a restarted daemon needs no special handling.
//! Sizes, lists of files and progress are not here, because they stay out of raft.

use std::collections::BTreeMap;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use crate::id::{NodeId, VolumeId};
use crate::spec::RegistryAuth;
use crate::time::Timestamp;

/// The part of a volume's record that moves with the data.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Description {
    pub created: Timestamp,
    pub labels: Option<BTreeMap<String, String>>,
}

/// Identifies the data of a copy. A node stores the mark beside the copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Mark {
    pub id: VolumeId,
    /// Rises whenever another copy becomes the current one.
    pub epoch: u64,
}

/// The leader's order about one volume for one node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct VolumeRecord {
    pub name: String,
    /// Mark of the current copy.
    pub mark: Mark,
    pub duty: Duty,
    /// Version of the store from which the node's reports count. A change causes a report, even if the duty stays.
    pub ordered_in: u64,
    /// Images that the target of a move fetches before it reports `CaughtUp`; empty for other duties.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub images: Vec<NeededImage>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NeededImage {
    pub name: String,
    pub auth: RegistryAuth,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Duty {
    /// The node has the current copy, and keeps it open.
    Hold {
        origin: Origin,
        /// Whether a service needs the volume or has left data in it. Prunes then spare it.
        is_needed: bool,
    },
    /// The node has the current copy, and lets the peer read it. It closes the copy before the last pass.
    Send(Transfer),
    /// The node loads the volume from the peer into a hidden copy.
    Receive(Transfer),
    /// Another node has confirmed the current copy, so this node hides its own for a week.
    Retire,
    /// The node's hidden copies do not expire: it is a standby, or the current copy may be lost.
    Keep,
    /// Another copy is current or may be. This one stays closed and untouched.
    Close,
    /// A backup or a standby copy has replaced this copy, which becomes a volume of another name.
    SetAside,
    /// The store was recovered, and may lack a move that has closed this copy. It stays as it is, and the node reports.
    Report,
}

/// The way to the current copy for a node that has no copy with the record's mark.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Origin {
    /// No data is expected. A task may create the volume, and an unmarked volume of this name gets the mark.
    #[default]
    New,
    /// The unmarked volume of this name gets the mark. Without one, tasks wait.
    Unmarked,
    /// The whole copy of this epoch gets the mark and the name, even if it is hidden. Without one, tasks wait.
    Copy { epoch: u64 },
    /// The standby or restored copy of this time, or else of a later one, gets the mark and the name. An older copy
    /// that has the name is set aside.
    Point { at: Timestamp },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    pub peer: NodeId,
    /// `None` until the peer has reported its address.
    pub peer_addr: Option<IpAddr>,
    /// Differs for each try to move the volume, so the results of an earlier try never count.
    pub attempt: u64,
    /// Whether the tasks have stopped, and the last pass is due.
    pub is_last_pass: bool,
    /// `None` if there is no limit.
    pub bytes_per_second: Option<u64>,
}

/// All named volumes of the driver `local` on a node, with its hidden copies.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct VolumeReport {
    /// Version of the store whose records the node had acted on before it looked at its disk.
    pub seen_version: u64,
    pub copies: Vec<CopyReport>,
    pub transfers: Vec<TransferReport>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyReport {
    pub name: String,
    /// `None` until the node has got a record for the volume.
    pub mark: Option<Mark>,
    pub state: CopyState,
    pub storage: Storage,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum CopyState {
    Open,
    /// No container can start with the volume.
    Closed,
    /// Hidden, and not known to be whole. It has the mark of its source.
    Partial,
    /// Hidden, flushed, and equal to its closed source, whose mark it has.
    Verified {
        attempt: u64,
    },
    /// Hidden and whole, but outdated.
    Retired,
    /// Hidden, and equal to the volume at this time.
    Standby {
        at: Timestamp,
    },
    /// Hidden, and equal to a backup. The time is that of the request.
    Restored {
        at: Timestamp,
    },
    /// A user has removed the volume. The node remembers that while it has a record, because a volume that is
    /// merely missing was not given up.
    Removed,
}

impl CopyState {
    /// Returns the time of a copy that [`Origin::Point`] with the time `wanted` may open.
    pub fn point_for(self, wanted: Timestamp) -> Option<Timestamp> {
        match self {
            Self::Standby { at } if at >= wanted => Some(at),
            Self::Restored { at } if at == wanted => Some(at),
            _ => None,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Storage {
    /// A folder below the data root. Only such a volume can move.
    #[default]
    Folder,
    /// A device or another folder of the node, which the volume's options name.
    Mounted,
    /// NFS or the like, which ties no task to the node.
    Shared,
}

/// Number of mounts that one status reports.
pub const MAX_FOUND: usize = 64;

/// Returns whether a name has the form that nodes give to unnamed volumes.
pub fn is_random_name(name: &str) -> bool {
    name.len() == 64 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// A writable mount of a task whose data its spec does not show.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Found {
    pub kind: FoundKind,
    /// Name of the volume, or source of the bind with its templates expanded.
    pub source: String,
    /// Path in the container.
    pub target: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum FoundKind {
    /// An unnamed volume that the task, or an earlier one of its slot, has changed.
    Unnamed,
    /// An unnamed volume of the slot that the task has not got, because its image has other files at that path.
    Renewed,
    /// A bind of a folder or a regular file on a disk of the node.
    Bind,
    /// A bind that other machines can write, too.
    SharedBind,
}

/// Positions among the first 64 of a task's `named_volumes`. Names would enlarge the status of every task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct MountSet(u64);

impl MountSet {
    pub const fn is_empty(&self) -> bool {
        self.0 == 0
    }

    pub const fn contains(self, position: usize) -> bool {
        self.0 & Self::bit(position) != 0
    }

    pub const fn insert(&mut self, position: usize) {
        self.0 |= Self::bit(position);
    }

    const fn bit(position: usize) -> u64 {
        if position < 64 { 1 << position } else { 0 }
    }
}

/// The result of a node's part in a move. There is none while a pass runs, and [`CopyState::Verified`] ends the last.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TransferReport {
    pub id: VolumeId,
    pub attempt: u64,
    pub outcome: Outcome,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The target has all that it can get while the tasks run.
    CaughtUp,
    /// The text is the reason, for users.
    Failed(String),
}
