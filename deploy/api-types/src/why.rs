//! The answer of `GET /shoal/v1/services/{id}/why`: the reasons why a service is not as wanted.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Diagnosis {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    /// Whether all findings are only notes.
    pub is_as_wanted: bool,
    /// The state in one line, such as `2 of 3 tasks running`.
    pub summary: String,
    /// The most severe finding comes first.
    pub findings: Vec<Finding>,
    /// Number of findings that the list leaves out, because it has a limit.
    pub omitted_findings: u64,
}

/// One reason, for all slots that share it.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Finding {
    /// A fixed word for scripts, such as `no-node`, `crashed`, `unhealthy` or `out-of-memory`.
    pub kind: String,
    /// `problem`; `waiting` if time alone may end it; or `note` if the service is as wanted despite it.
    pub severity: String,
    pub message: String,
    /// What happens next, or what the operator can do; may be empty.
    pub advice: String,
    /// Number of affected slots; 0 if the finding is about the whole service.
    pub task_count: u64,
    /// The tasks of the first few of these slots.
    pub tasks: Vec<DiagnosedTask>,
    /// The nodes that cannot take the tasks, grouped by the filter that excludes them.
    pub exclusions: Vec<Exclusion>,
    /// `None` if the finding is not about a container.
    pub evidence: Option<Evidence>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DiagnosedTask {
    #[serde(rename = "ID")]
    pub id: String,
    /// Name of the service, with the number of the slot if it has one.
    pub name: String,
    /// Name of the node; empty if the task has none.
    pub node: String,
}

/// The nodes that fail the same filter of the scheduler.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Exclusion {
    /// A fixed word for scripts, such as `constraint`, `memory` or `disk`.
    pub filter: String,
    /// For example `2 nodes have insufficient memory (needs 4 GiB, at most 1 GiB free)`.
    pub message: String,
    /// All of these nodes. Those that lack the least come first.
    pub nodes: Vec<ExcludedNode>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ExcludedNode {
    #[serde(rename = "ID")]
    pub id: String,
    pub name: String,
    /// The node's own figure or state, such as `512 MiB free` or `drained`; may be empty.
    pub detail: String,
}

/// The output of the container of a finding's first task. The texts may contain any character.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct Evidence {
    /// The last health check that failed; `None` if there is none, or if the finding is not about health.
    pub health_check: Option<FailedCheck>,
    /// The last lines of the log, the oldest first.
    pub log_lines: Vec<String>,
    /// The reason why evidence is missing, such as a node that does not answer; empty if nothing is missing.
    pub error: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct FailedCheck {
    /// -1 if the command did not start, or took too long.
    pub exit_code: i64,
    pub output: String,
}
