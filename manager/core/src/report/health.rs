//! Decides how well a service, a node or a volume is. Lists and the dashboard only show the result.
//!
//! ## Design notes
//! The health is the state of the worst [trouble](super::trouble), or else tells what goes on. A list rates every
//! service, so it reads only the store's counters, the volumes and the slots with recent errors. The
//! [diagnosis](super::diagnosis) reads all tasks and nodes, and also explains a single crash or a suspect node.

mod node;
mod service;
mod slot;
mod tasks;
mod volume;

pub use self::node::{ManagerFault, NodeHealth};
pub use self::service::{ServiceHealth, TaskCounts};
pub use self::tasks::{TaskFault, TaskHealth};
pub use self::volume::volume_urgency;

use super::trouble::Trouble;

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Health {
    pub condition: Condition,
    /// Empty if there is nothing to explain.
    pub reason: String,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Condition {
    // Services and nodes
    Down,
    DataLeft,
    Unprotected,
    // Services
    Healthy,
    Stopped,
    Starting,
    Degraded,
    Restarting,
    Failing,
    Updating,
    Canary,
    UpdateHeld,
    UpdateFailed,
    UpdateStuck,
    RollingBack,
    RolledBack,
    MoveFailed,
    NeedsCertificate,
    // Jobs
    Scheduled,
    Running,
    Completed,
    Failed,
    Stuck,
    Replaced,
    // Nodes
    Ready,
    Joining,
    Impaired,
    Unreachable,
    Diverged,
    Unconfirmed,
    Paused,
    Draining,
    Drained,
    Left,
}

/// `Bad` and `Warn` need a person, `Busy` needs time, and `Idle` is out of work on purpose.
#[derive(Debug, Clone, Copy, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Urgency {
    Bad,
    Warn,
    Busy,
    Idle,
    Good,
}

impl Condition {
    pub const fn name_and_urgency(self) -> (&'static str, Urgency) {
        match self {
            Self::Down => ("down", Urgency::Bad),
            Self::DataLeft => ("data left", Urgency::Warn),
            Self::Unprotected => ("unprotected", Urgency::Warn),
            Self::Unconfirmed => ("unconfirmed", Urgency::Warn),
            Self::MoveFailed => ("move failed", Urgency::Warn),
            Self::NeedsCertificate => ("needs certificate", Urgency::Warn),
            Self::Healthy => ("healthy", Urgency::Good),
            Self::Stopped => ("stopped", Urgency::Idle),
            Self::Starting => ("starting", Urgency::Busy),
            Self::Degraded => ("degraded", Urgency::Warn),
            Self::Restarting => ("restarting", Urgency::Warn),
            Self::Failing => ("failing", Urgency::Bad),
            Self::Updating => ("updating", Urgency::Busy),
            Self::Canary => ("canary", Urgency::Warn),
            Self::UpdateHeld => ("paused", Urgency::Warn),
            Self::UpdateFailed => ("update failed", Urgency::Bad),
            Self::UpdateStuck => ("update stuck", Urgency::Warn),
            Self::RollingBack => ("rolling back", Urgency::Busy),
            Self::RolledBack => ("rolled back", Urgency::Warn),
            Self::Scheduled => ("scheduled", Urgency::Idle),
            Self::Running => ("running", Urgency::Busy),
            Self::Completed => ("completed", Urgency::Good),
            Self::Failed => ("failed", Urgency::Bad),
            Self::Stuck => ("stuck", Urgency::Bad),
            Self::Replaced => ("replaced", Urgency::Idle),
            Self::Ready => ("ready", Urgency::Good),
            Self::Joining => ("joining", Urgency::Busy),
            Self::Impaired => ("impaired", Urgency::Warn),
            Self::Unreachable => ("unreachable", Urgency::Bad),
            Self::Diverged => ("diverged", Urgency::Bad),
            Self::Paused => ("paused", Urgency::Idle),
            Self::Draining => ("draining", Urgency::Busy),
            Self::Drained => ("drained", Urgency::Idle),
            Self::Left => ("left", Urgency::Idle),
        }
    }

    pub const fn needs_a_person(self) -> bool {
        matches!(self.name_and_urgency().1, Urgency::Bad | Urgency::Warn)
    }

    fn because(self, reason: impl Into<String>) -> Health {
        Health {
            condition: self,
            reason: reason.into(),
        }
    }
}

impl Health {
    /// Returns `None` if the health does not name the kind of the trouble.
    fn of(trouble: &Trouble) -> Option<Self> {
        let Trouble {
            detail,
            cure,
            advice,
            ..
        } = trouble;
        let condition = trouble.kind.row().health?;
        Some(condition.because(match condition {
            Condition::Unprotected
            | Condition::Unconfirmed
            | Condition::Failed
            | Condition::Stuck => {
                format!("{detail}; next: `{cure}`")
            }
            _ if advice.is_empty() => detail.clone(),
            _ => format!("{detail}; {advice}"),
        }))
    }

    /// Shows the first of some troubles, unless a person is needed for another reason.
    fn or_trouble(self, troubles: impl IntoIterator<Item = Trouble>) -> Self {
        let first = troubles.into_iter().find_map(|one| Self::of(&one));
        first
            .filter(|_| !self.condition.needs_a_person())
            .unwrap_or(self)
    }
}

impl From<Condition> for Health {
    fn from(condition: Condition) -> Self {
        condition.because(String::new())
    }
}
