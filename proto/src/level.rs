//! Levels number the formats and rules of a cluster: its files, its messages, and the results of its log
//! entries. A release supports its own level and all lower ones.

/// The level of release 485eb5d. Files and messages without a number have this level.
pub const FIRST_LEVEL: u32 = 1;
/// The level of this release.
pub const LEVEL: u32 = 2;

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

/// Fails if a node cannot be a manager of a cluster with the level `needed`. `supported` is 0 if the node
/// names no level.
pub fn check_manager(supported: u32, needed: u32) -> Result<(), LevelTooLow> {
    let supported = supported.max(FIRST_LEVEL);
    if supported < needed {
        return Err(LevelTooLow { supported, needed });
    }
    Ok(())
}
