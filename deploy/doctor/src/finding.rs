//! The results of the checks, as the API sends them.

use std::cmp::Reverse;

use serde::{Deserialize, Serialize};
use strum::{EnumString, IntoStaticStr};

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(EnumString, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Severity {
    /// A choice that is often fine.
    Note,
    /// A risk for data, availability or security.
    Warning,
    /// Something fails now.
    Error,
}

impl Severity {
    pub const ALL: [Self; 3] = [Self::Error, Self::Warning, Self::Note];
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Object {
    /// `node`, `cluster`, `network`, `service` or `user`.
    pub kind: String,
    /// Empty for the cluster.
    pub name: String,
}

impl Object {
    pub fn new(kind: &str, name: &str) -> Self {
        Self {
            kind: kind.to_owned(),
            name: name.to_owned(),
        }
    }

    pub(crate) fn node(name: &str) -> Self {
        Self::new("node", name)
    }

    pub(crate) fn cluster() -> Self {
        Self::new("cluster", "")
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Finding {
    /// The stable id of the check.
    pub check: String,
    pub severity: Severity,
    /// Equal for all findings of a check.
    pub message: String,
    pub object: Object,
    /// The facts about this object; may be empty.
    pub detail: String,
    /// A command for the shell of the node if the object is a node, and otherwise for that of a manager.
    pub cure: String,
    /// For the service of a stack: the cure as a piece of its file, because a deployment undoes the command.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_cure: Option<String>,
    /// Whether the cure restarts tasks.
    #[serde(default)]
    pub restarts_tasks: bool,
}

/// The things that a report covers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Scope {
    /// The machine of the client, on which no daemon answers.
    Machine,
    /// The node of the daemon.
    Node,
    Cluster,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Report {
    pub scope: Scope,
    /// The nodes whose hosts were checked.
    pub nodes: Vec<String>,
    /// Sorted by falling severity, then by check and object.
    pub findings: Vec<Finding>,
    /// The dialled TCP ports, by number. A closed one may be closed on purpose, so it is no finding.
    #[serde(default)]
    pub ports: Vec<Port>,
}

/// A TCP port, and the names of the nodes on which it was dialled from outside.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase")]
pub struct Port {
    pub number: u16,
    /// `cluster`, `routes` or `service NAME`.
    pub owner: String,
    pub open: Vec<String>,
    pub closed: Vec<String>,
}

impl Report {
    pub fn new(scope: Scope, nodes: Vec<String>, mut findings: Vec<Finding>) -> Self {
        findings.sort_by_cached_key(|one| {
            (Reverse(one.severity), one.check.clone(), one.object.clone())
        });
        Self {
            scope,
            nodes,
            findings,
            ports: Vec::new(),
        }
    }
}

/// Checks that there is exactly one finding, and that its cure contains `cure`.
#[cfg(test)]
#[track_caller]
pub(crate) fn assert_only(findings: &[Finding], check: &str, cure: &str) {
    let is_expected = matches!(findings, [one] if one.check == check && one.cure.contains(cure));
    assert!(is_expected, "{findings:#?}");
}
