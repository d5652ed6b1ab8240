//! Levels number the formats and rules of a cluster: its files, its messages, and the results of its log
//! entries. A release opens the data of all lower levels, but works only at its own level and the one before.

use crate::error::Failure;

/// The level of release 485eb5d. Files and messages without a number have this level.
pub const FIRST_LEVEL: u32 = 1;
/// The level of this release.
pub const LEVEL: u32 = 6;
/// The level of the previous release. No node works beside older ones.
pub const OLDEST_LEVEL: u32 = 5;

/// Returns the release of a node that supports the levels up to `level`; `None` for a later release than this one.
/// Nodes report no release, and a held level could not store one.
pub const fn release_of(level: u64) -> Option<&'static str> {
    match level {
        1 => Some("0.1"),
        2 => Some("0.2"),
        3 => Some("0.3"),
        4 => Some("0.4"),
        5 => Some("0.5"),
        6 => Some("0.6"),
        _ => None,
    }
}

/// Stored fields, messages or rules that the previous release lacks. Ask `Store::allows` before the managers use a
/// feature, and `Node::supports` before an agent has to understand it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Feature {
    /// Unnamed volumes and binds tie their slots, `follow` is the default of all services, and data has one writer.
    Data,
    /// All networks are encrypted by default, and a running cluster switches only after a trial of the tunnels.
    Encryption,
    /// Nodes report the published ports that bypass their firewalls, and these are a problem.
    Firewall,
    /// Nodes announce the end of a task before they report it. A task that a person has stopped has not completed, and
    /// the start of its container brings its slot back.
    Ends,
    /// Trusted proxies are believed about the host and the prefix only on request.
    ForwardedHost,
    /// The cluster stores all guards of routes and ports, and longer routes inherit them unless they are `open`.
    Guards,
    /// A rollback leads to a revision that has worked, and keeps replicas, logins and secrets. The name of a stack's
    /// secret or config means its newest version.
    Rollbacks,
    /// A task tells its node whether an update tries a new image, which then has to suit the node's processor.
    NewImages,
    /// Nodes keep copies of the images that need a login.
    PrivateImages,
    /// A target can save all services and their binds, workers reach buckets through a manager, and paused tasks count
    /// as missing.
    Backups,
    /// After a recovery, slots begin no volumes until the nodes have reported theirs.
    Census,
}

impl Feature {
    /// Returns the level that introduced the feature.
    pub const fn level(self) -> u32 {
        LEVEL
    }

    /// Returns whether a cluster or a node of this level has the feature.
    pub const fn is_in(self, level: u32) -> bool {
        self.level() <= level
    }
}

/// A newer release has written a file or a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "a newer release of Shoal wrote it in format {found}, but this release reads only formats up to \
     {known}: install the newer release"
)]
pub struct NewerFormat {
    pub found: u32,
    pub known: u32,
}

/// Fails if a reader of the formats up to `known` cannot read the format `found`.
pub const fn check_format(found: u32, known: u32) -> Result<(), NewerFormat> {
    if found > known {
        return Err(NewerFormat { found, known });
    }
    Ok(())
}

/// The release of a node is too old for a manager of its cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error(
    "the cluster has level {needed}, but the release of Shoal on the node supports only level \
     {supported}: upgrade the node, or use it as a worker"
)]
pub struct LevelTooLow {
    pub supported: u32,
    pub needed: u32,
}

/// Fails if a node cannot be a manager of a cluster with the level `needed`.
pub fn check_manager(supported: u32, needed: u32) -> Result<(), LevelTooLow> {
    if supported < needed {
        return Err(LevelTooLow { supported, needed });
    }
    Ok(())
}

/// A node or a cluster is below [`OLDEST_LEVEL`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TooOld {
    #[error(
        "the node supports only level {0}, but Shoal 0.6 needs level {OLDEST_LEVEL} of all nodes: upgrade it to \
         Shoal 0.5 or 0.6"
    )]
    Node(u32),
    #[error(
        "the cluster has level {0}, but Shoal 0.6 needs level {OLDEST_LEVEL}: start all managers with 0.5 or 0.6, \
         or finish the upgrade with Shoal 0.5"
    )]
    Cluster(u32),
    #[error(
        "the cluster is held at level {0}, but Shoal 0.6 needs level {OLDEST_LEVEL}: finish the upgrade with \
         Shoal 0.5, and run `shoal swarm update --hold-level=false` with it"
    )]
    Held(u32),
}

impl From<TooOld> for Failure {
    fn from(too_old: TooOld) -> Self {
        Self::unavailable(too_old.to_string())
    }
}
