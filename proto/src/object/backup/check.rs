//! The checks of a repository, and their results.

use serde::{Deserialize, Serialize};
use strum::{EnumString, IntoStaticStr};

use crate::time::Timestamp;

/// Each weekly check reads one of so many parts, so all data is read within three months.
pub const PARTS: u8 = 13;

/// The weekly checks of a target.
#[derive(EnumString, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
pub enum Checks {
    None,
    /// The targets of release 0.4 have this value, because nobody has agreed to the cost of reading their data.
    #[default]
    Structure,
    Data,
}

impl Checks {
    pub const ALL: [Self; 3] = [Self::Data, Self::Structure, Self::None];
}

/// The data that a check reads. Every check reads the structure.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Extent {
    Structure,
    /// A number from 1 to [`PARTS`].
    Part(u8),
    All,
}

impl Extent {
    pub fn covers(self, other: Self) -> bool {
        self == other || self == Self::All || other == Self::Structure
    }

    /// Returns the smallest extent that covers both.
    pub fn with(self, other: Self) -> Self {
        match (self.covers(other), other.covers(self)) {
            (true, _) => self,
            (_, true) => other,
            _ => Self::All,
        }
    }
}

/// The results of the checks of one repository.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Inspection {
    /// Time of the last check that has passed; `None` if there was none.
    pub passed_at: Option<Timestamp>,
    /// The last part that was read and found whole; 0 before the first.
    pub last_part: u8,
    pub damage: Option<Damage>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Damage {
    /// Time of the first finding.
    pub at: Timestamp,
    pub reason: String,
    /// Only a check that covers this extent ends the damage.
    pub extent: Extent,
}

/// A fact that a run or a command has learned about a repository.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Finding {
    /// The target has this repository, unless it was added again and has another key by now.
    Opened {
        target: String,
        node_key: Option<String>,
    },
    Passed(Extent),
    Damaged {
        extent: Extent,
        reason: String,
    },
    /// The repository lacks the snapshot of a last backup.
    Lacking,
    /// A snapshot of the service was restored and verified.
    Tried {
        service: String,
        snapshot: String,
    },
}
