//! Problems: the faults of a cluster that need a person, and the records of their course.
//!
//! ## Design notes
//! Receivers get names, but no errors or output of programs: the `detail` of a problem is never stored, and messages
//! are made from the store.

pub mod receiver;

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::id::ProblemId;
use crate::object::Meta;
use crate::time::Timestamp;

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Problem {
    pub kind: Kind,
    /// The name of the object, whose type follows from the kind; empty for the cluster.
    pub name: String,
    /// Whether something fails now. Other problems are risks.
    pub is_bad: bool,
    /// Has only names, numbers and Shoal's own words, so it may leave the cluster.
    pub summary: String,
    /// May quote a program or a spec, so it is neither stored nor sent to receivers. May be empty.
    #[serde(skip)]
    pub detail: String,
    /// A command for a shell.
    pub next: String,
}

#[derive(
    Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize,
)]
#[serde(rename_all = "kebab-case")]
pub enum Kind {
    // Causes come before their consequences, in lists and in messages.
    NoLeader,
    Majority,
    Diverged,
    NodeLost,
    Twin,
    Unwritable,
    Disk,
    NodeMemory,
    Processes,
    NodeFault,
    Network,
    Unencrypted,
    DataAwaited,
    Update,
    MemoryLimit,
    CrashLoop,
    #[default]
    Replicas,
    Requests,
    JobFailed,
    JobStuck,
    Certificate,
    DataLeft,
    Move,
    Backup,
    BackupNode,
    Standby,
    Unconfirmed,
    Receiver,
    Firewall,
}

impl Kind {
    /// Returns the name for scripts, which `docs/monitor/problems.md` explains.
    pub const fn as_str(self) -> &'static str {
        self.names().0
    }

    /// Returns the name of the kind, and the type of its objects.
    const fn names(self) -> (&'static str, &'static str) {
        match self {
            Self::NoLeader => ("no-leader", "cluster"),
            Self::Majority => ("majority", "cluster"),
            Self::Diverged => ("diverged", "node"),
            Self::NodeLost => ("node-lost", "node"),
            Self::Twin => ("twin", "node"),
            Self::Unwritable => ("unwritable", "node"),
            Self::Disk => ("disk", "node"),
            Self::NodeMemory => ("node-memory", "node"),
            Self::Processes => ("processes", "node"),
            Self::NodeFault => ("node-fault", "node"),
            Self::Network => ("network", "network"),
            Self::Unencrypted => ("unencrypted", "cluster"),
            Self::DataAwaited => ("data-awaited", "volume"),
            Self::Update => ("update", "service"),
            Self::MemoryLimit => ("memory-limit", "service"),
            Self::CrashLoop => ("crash-loop", "service"),
            Self::Replicas => ("replicas", "service"),
            Self::Requests => ("requests", "service"),
            Self::JobFailed => ("job-failed", "service"),
            Self::JobStuck => ("job-stuck", "service"),
            Self::Certificate => ("certificate", "host"),
            Self::DataLeft => ("data-left", "volume"),
            Self::Move => ("move", "volume"),
            Self::Backup => ("backup", "service"),
            Self::BackupNode => ("backup-node", "service"),
            Self::Standby => ("standby", "service"),
            Self::Unconfirmed => ("unconfirmed", "cluster"),
            Self::Receiver => ("receiver", "receiver"),
            Self::Firewall => ("firewall", "node"),
        }
    }
}

/// The name of a problem for users, such as `replicas:web`. It stays while the figures and the cause change.
#[derive(Debug, Clone, Copy)]
pub struct Key<'a>(&'a Problem);

impl fmt::Display for Key<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.name.as_str() {
            "" => f.write_str(self.0.kind.as_str()),
            name => write!(f, "{}:{name}", self.0.kind.as_str()),
        }
    }
}

impl Problem {
    pub const fn key(&self) -> Key<'_> {
        Key(self)
    }

    pub fn id(&self) -> ProblemId {
        ProblemId::of(&self.key().to_string())
    }

    /// Returns `service`, `node`, `cluster`, `network`, `volume`, `host` or `receiver`.
    pub fn object_kind(&self) -> &'static str {
        match self.name.is_empty() {
            true => "cluster",
            false => self.kind.names().1,
        }
    }

    pub const fn urgency(&self) -> &'static str {
        if self.is_bad { "bad" } else { "warn" }
    }

    /// Returns the summary with the detail.
    pub fn cause(&self) -> String {
        match self.detail.is_empty() {
            true => self.summary.clone(),
            false => format!("{}: {}", self.summary, self.detail),
        }
    }
}

/// The facts about a problem that no other object has.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default, remote = "Self")]
pub struct ProblemRecord {
    pub meta: Meta,
    /// The problem at its start, or at its message.
    pub problem: Problem,
    /// `None` if the problem has ended, and only its mute lasts.
    pub since: Option<Timestamp>,
    /// The first look that did not find the problem; `None` while it is there.
    pub absent_since: Option<Timestamp>,
    /// Whether the receivers have got a message, and so need one at the end.
    pub is_told: bool,
    pub muted_until: Option<Timestamp>,
}

impl ProblemRecord {
    pub fn id(&self) -> ProblemId {
        self.problem.id()
    }

    /// Returns the end of a mute that lasts.
    pub fn mute(&self, now: Timestamp) -> Option<Timestamp> {
        self.muted_until.filter(|end| now < *end)
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ProblemRequest {
    /// All present problems, as the leader sees them. Not part of the user API.
    Observe(Vec<Problem>),
    /// A time that has passed ends the mute.
    Mute { problem: Problem, until: Timestamp },
}
