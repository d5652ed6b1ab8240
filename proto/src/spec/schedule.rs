//! The times at which a job runs by itself.

use serde::{Deserialize, Serialize};
use strum::EnumString;

/// The times at which a job runs.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Schedule {
    /// Cron expression; `None` if the job runs at its creation and at each update instead.
    pub cron: Option<String>,
    /// Name in the IANA database; `None` selects UTC.
    pub time_zone: Option<String>,
    pub overlap: Overlap,
    pub missed: Missed,
}

impl Schedule {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The rule for a time that comes while the job is running. In a global job, it holds for each node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, EnumString)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Overlap {
    #[default]
    Skip,
    /// One further run follows the present one.
    Queue,
    /// The present run is stopped.
    Replace,
}

/// The rule for times at which the cluster had no leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, EnumString)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase")]
pub enum Missed {
    /// One run makes up for all of these times.
    #[default]
    Run,
    Skip,
}
