//! One reason why a service is not as wanted.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

use shoal_proto::object::Task;
use strum::IntoStaticStr;

use crate::report::trouble::Trouble;
use crate::scheduler::Exclusion;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Severity {
    Problem,
    /// Time alone may end the situation.
    Waiting,
    /// The service is as wanted nevertheless.
    Note,
}

/// Findings of one severity have this order: the whole service, failures of tasks, and their consequences.
/// Scripts read the names, which `docs/operate/troubleshooting.md` explains.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, IntoStaticStr)]
#[strum(serialize_all = "kebab-case", const_into_str)]
pub enum Kind {
    DataLeft,
    VolumeMove,
    JobFailed,
    JobStuck,
    Requests,
    UpdatePaused,
    RolledBack,
    Canary,
    Updating,
    OutOfMemory,
    Unhealthy,
    MissingImage,
    Rejected,
    Crashed,
    Exited,
    NodeDown,
    NoRestart,
    Volume,
    Blocked,
    NoNode,
    RestartDelay,
    NotHealthyYet,
    Starting,
    Port,
    DiskPressure,
    Backup,
    Certificate,
}

impl Kind {
    /// Returns whether the output of the container can tell more.
    pub const fn has_evidence(self) -> bool {
        self.is_about_health() || matches!(self, Self::OutOfMemory | Self::Crashed | Self::Exited)
    }

    pub const fn is_about_health(self) -> bool {
        matches!(self, Self::Unhealthy | Self::NotHealthyYet)
    }
}

#[derive(Debug, Clone)]
pub struct Finding {
    pub severity: Severity,
    pub kind: Kind,
    /// Names neither a task nor a time, so that slots can share the finding.
    pub message: String,
    /// What happens next to the first task, or what the operator can do; may be empty.
    pub advice: String,
    /// A task of each affected slot; empty if the finding is about the whole service.
    pub tasks: Vec<Arc<Task>>,
    pub exclusions: Vec<Exclusion>,
}

impl Finding {
    /// Returns `None` if the diagnosis does not name the kind of the trouble.
    pub(super) fn of(trouble: Trouble) -> Option<Self> {
        Some(Self::problem(trouble.kind.row().why?, trouble.detail).advise(trouble.advice))
    }

    pub(super) fn problem(kind: Kind, message: impl Into<String>) -> Self {
        Self {
            severity: Severity::Problem,
            kind,
            message: message.into(),
            advice: String::new(),
            tasks: Vec::new(),
            exclusions: Vec::new(),
        }
    }

    pub(super) fn waiting(kind: Kind, message: impl Into<String>) -> Self {
        Self {
            severity: Severity::Waiting,
            ..Self::problem(kind, message)
        }
    }

    pub(super) fn note(kind: Kind, message: impl Into<String>) -> Self {
        Self {
            severity: Severity::Note,
            ..Self::problem(kind, message)
        }
    }

    pub(super) fn about(mut self, task: &Arc<Task>) -> Self {
        self.tasks.push(Arc::clone(task));
        self
    }

    pub(super) fn advise(mut self, advice: impl Into<String>) -> Self {
        self.advice = advice.into();
        self
    }

    pub(super) fn is_note(&self) -> bool {
        self.severity == Severity::Note
    }
}

/// Joins equal findings of several slots, and sorts the result.
pub(super) fn merge(findings: Vec<Finding>) -> Vec<Finding> {
    let mut groups = BTreeMap::new();
    for finding in findings {
        // Tasks with different specs may fail different filters.
        let unplaced = finding
            .tasks
            .first()
            .filter(|_| finding.kind == Kind::NoNode);
        let spec_version = unplaced.map(|task| task.spec_version);

        match groups.entry((
            finding.severity,
            finding.kind,
            finding.message.clone(),
            spec_version,
        )) {
            Entry::Vacant(group) => {
                group.insert(finding);
            }
            Entry::Occupied(mut group) => group.get_mut().tasks.extend(finding.tasks),
        }
    }

    let mut merged = Vec::from_iter(groups.into_values());
    for finding in &mut merged {
        finding
            .tasks
            .sort_by_key(|task| (task.slot(), Reverse(task.ended_at)));
        finding.tasks.dedup_by_key(|task| task.slot());
    }
    merged.sort_by_key(|finding| (finding.severity, finding.kind, Reverse(finding.tasks.len())));
    merged
}
