//! The messages between a manager and the worker of a node. They travel as JSON.

use std::collections::BTreeMap;
use std::fmt;
use std::fs::File;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::{Hidden, Location};
use crate::error::Failure;
use crate::id::{NodeId, TaskId};
use crate::time::Timestamp;
use crate::volume::{Description, Mark, NeededImage};

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Order {
    /// Makes a consistent point, and offers it.
    Point {
        source: Source,
        items: Vec<Item>,
        ticket: Ticket,
        /// The manager's time, so that the points of all nodes compare.
        now: Timestamp,
    },
    /// Updates the standby copies from a point of another node.
    Standby(Point),
    Save {
        repository: Repository,
        point: Point,
        /// Restic's name for the origin. It compares the data with the last backup of this host.
        host: String,
        tags: Vec<String>,
    },
    /// Restores and verifies volumes, and offers them.
    Restore(Restore),
    /// Takes restored volumes from the node that has the target's folder.
    TakeRestored(Point),
    /// Like `TakeRestored`, but only offers the copies.
    BorrowRestored {
        point: Point,
        ticket: Ticket,
    },
    /// Opens or creates the repository with the user's password, and returns the password and the key of the nodes.
    /// Like all orders with a user's password, it goes only to the manager's own node.
    Prepare {
        repository: Repository,
        /// The reason why a missing repository must not be created; `None` if it may.
        objection: Option<String>,
    },
    /// Adds a key for a user's password, unless the repository has one.
    AddKey {
        repository: Repository,
        password: Hidden,
    },
    /// Returns a key that a user's password opens, or an empty id.
    FindKey {
        repository: Repository,
        password: Hidden,
    },
    RemoveKey {
        repository: Repository,
        id: String,
    },
    /// Adds the missing ones of these files to a folder, and returns its `config` and its keys.
    Keys {
        path: String,
        files: KeyFiles,
    },
    /// Returns the id of the repository. Fails soon if the repository does not answer.
    Open(Repository),
    /// Writes or reads the file by which nodes prove that they share a folder.
    Mark {
        path: String,
        token: String,
        writes: bool,
    },
    List(Repository),
    /// Returns the sizes of these volumes, and in `bytes` the room for their shadows.
    Measure(Vec<String>),
    Check {
        repository: Repository,
        reads_data: bool,
        /// Reads the data of one part: its number from 1, and the number of all parts.
        #[serde(default)]
        part: Option<(u8, u8)>,
    },
    /// Reads all data, and cuts the lost parts out of the snapshots, which get the tag `repaired`. Returns these
    /// snapshots as they were.
    Repair {
        repository: Repository,
        /// Whether the order only names the snapshots, and changes nothing.
        is_dry_run: bool,
    },
    Forget {
        repository: Repository,
        snapshots: Vec<String>,
    },
}

impl Order {
    /// Returns the repository that the order opens.
    pub const fn repository_mut(&mut self) -> Option<&mut Repository> {
        match self {
            Self::Save { repository, .. }
            | Self::Restore(Restore { repository, .. })
            | Self::Prepare { repository, .. }
            | Self::AddKey { repository, .. }
            | Self::FindKey { repository, .. }
            | Self::RemoveKey { repository, .. }
            | Self::Open(repository)
            | Self::List(repository)
            | Self::Check { repository, .. }
            | Self::Repair { repository, .. }
            | Self::Forget { repository, .. } => Some(repository),
            Self::Point { .. }
            | Self::Standby(_)
            | Self::TakeRestored(_)
            | Self::BorrowRestored { .. }
            | Self::Keys { .. }
            | Self::Mark { .. }
            | Self::Measure(_) => None,
        }
    }
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Restore {
    pub repository: Repository,
    pub snapshot: String,
    /// Size of the whole snapshot; 0 if it is unknown.
    #[serde(default)]
    pub bytes: u64,
    /// Each with its name in the backup.
    pub items: Vec<(String, Item)>,
    pub at: Timestamp,
    pub ticket: Ticket,
    /// Whether the copies stay after the offer, to become the current ones.
    pub stays: bool,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub enum Source {
    Volumes {
        pause_limit: Duration,
        /// The tasks whose anonymous volumes the outcome names.
        #[serde(default)]
        tasks: Vec<TaskId>,
    },
    /// The only item gets the folder or the file at this path of the node.
    Bind { path: String, pause_limit: Duration },
    /// The only item gets the output of a shell command.
    Output { task: TaskId, command: String },
    /// The only item gets the cluster's state. Only the manager's own node takes this order.
    #[serde(skip)]
    State {
        write: WriteState,
        images: Vec<String>,
    },
}

/// The contents of `config` and of the files in `keys`, by their paths in a repository.
pub type KeyFiles = BTreeMap<String, Vec<u8>>;

/// Also gets the digests of the images' archives.
type Write = dyn Fn(&File, BTreeMap<String, String>) -> std::io::Result<()> + Send + Sync;

#[derive(Clone)]
pub struct WriteState(pub Arc<Write>);

impl fmt::Debug for WriteState {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("WriteState")
    }
}

/// A volume, or a folder that is saved like one.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Item {
    pub name: String,
    pub mark: Mark,
    pub description: Description,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Ticket {
    pub number: u64,
    /// The other nodes that may read the offer.
    pub readers: Vec<NodeId>,
    /// `None` if there is no limit.
    pub bytes_per_second: Option<u64>,
}

/// Names an offer.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Point {
    pub ticket: u64,
    /// `None` if the node that gets the order has the offer.
    pub peer: Option<Peer>,
    pub items: Vec<Item>,
    pub at: Timestamp,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
pub struct Peer {
    pub node: NodeId,
    /// `None` until the node has reported it.
    pub addr: Option<IpAddr>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Repository {
    pub location: Location,
    pub image: NeededImage,
    pub password: Hidden,
    /// Id of the password's key, which spares restic the tries of the other keys.
    pub key: Option<String>,
    /// Restic's extended options, each as `KEY=VALUE`.
    #[serde(default)]
    pub options: Vec<String>,
    /// Number of the gateway through which a manager serves the bucket; `None` if the location has the keys.
    #[serde(default)]
    pub gateway: Option<u64>,
}

#[derive(Debug, Clone, Serialize, Deserialize)]
#[expect(
    clippy::large_enum_variant,
    reason = "an order has two events a second"
)]
pub enum Event {
    /// Comes twice a second, also after the end, as a sign of life.
    Progress(Progress),
    End {
        result: Result<Outcome, Failure>,
        /// Time for which tasks were frozen.
        pause: Duration,
        /// Whether the order has failed because the repository is damaged. A lock or a silent server is no damage.
        #[serde(default)]
        has_found_damage: bool,
    },
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub step: String,
    pub done_bytes: u64,
    /// 0 if it is unknown.
    pub total_bytes: u64,
}

/// Each order fills the fields that it has a result for.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Outcome {
    pub point: Option<Point>,
    /// Size of the data.
    pub bytes: u64,
    /// Size of each volume of a point.
    pub sizes: Vec<u64>,
    /// The mount points of the tasks' anonymous volumes that have data.
    pub anonymous: Vec<String>,
    /// Bytes that have crossed the network, or that the target has gained.
    pub sent_bytes: u64,
    /// Id of the repository, or of the new snapshot or key.
    pub id: String,
    #[serde(skip)]
    pub node_password: Hidden,
    /// Whether the order has created the repository.
    pub is_new: bool,
    /// Whether the bucket's keys cannot delete backups.
    pub is_append_only: bool,
    /// See [`Contents::has_blind_pipe`](super::Contents::has_blind_pipe).
    pub has_blind_pipe: bool,
    pub snapshots: Vec<Saved>,
    pub files: KeyFiles,
    /// The parts that a point lacks, each as a message.
    pub gaps: Vec<String>,
}

/// A snapshot, as restic lists it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Saved {
    pub id: String,
    pub time: String,
    pub hostname: String,
    pub paths: Vec<String>,
    /// Id of the root folder.
    pub tree: String,
    pub tags: Vec<String>,
    pub summary: SavedSummary,
}

#[derive(Debug, Clone, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SavedSummary {
    pub total_bytes_processed: u64,
}

/// One line in the answer to a long request about backups.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct BackupEvent {
    /// The subject of the step or message.
    pub name: String,
    /// Empty unless the event tells progress.
    pub step: String,
    pub done_bytes: u64,
    /// 0 if it is unknown.
    pub total_bytes: u64,
    /// A result; empty if the event has none.
    pub message: String,
    /// Empty unless a part of the work has failed.
    pub error: String,
    /// Marks the last event. An answer without it was cut off.
    pub is_end: bool,
}
