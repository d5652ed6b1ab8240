//! The settings of a service that scales itself, and its last step.

use serde::{Deserialize, Serialize};

use crate::time::Timestamp;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Autoscale {
    /// `None` if the service does not scale itself.
    pub bounds: Option<Bounds>,
    /// `None` selects 70 % of the task's limit of processors, else of its reservation, else of one processor.
    pub target: Option<Target>,
}

impl Autoscale {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The lowest and the highest number of replicas.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Bounds {
    pub min: u64,
    pub max: u64,
}

/// The wanted load of one task.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Target {
    MilliCpus(u32),
    OpenRequests(u32),
}

/// A change of the number of replicas that the autoscaler has made.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Step {
    /// The leader sets the time.
    pub at: Timestamp,
    pub from: u64,
    pub to: u64,
    /// Text for users.
    pub reason: String,
}
