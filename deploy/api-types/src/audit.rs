//! Types of the audit log. Its files hold one [`AuditEntry`] on each line.

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize, IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum AuditOutcome {
    #[default]
    Done,
    /// The caller had the right, but the request ended with an error.
    Failed,
    /// The caller lacked the right.
    Refused,
}

impl AuditOutcome {
    pub const ALL: [Self; 3] = [Self::Done, Self::Failed, Self::Refused];
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct AuditEntry {
    /// Time of the answer in RFC 3339, by the clock of the node.
    pub time: String,
    /// Host name of the node that has received the request.
    pub node: String,
    pub user: String,
    pub role: String,
    /// Kind of the object and a verb, such as `service.update`.
    pub action: String,
    /// Name of the object; empty if the request names none.
    pub object: String,
    pub outcome: AuditOutcome,
    /// HTTP status of the answer; 0 if there was none.
    pub status: u16,
    pub reason: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct AuditList {
    /// The newest entry comes first.
    pub entries: Vec<AuditEntry>,
    /// Reasons why entries may be missing.
    pub warnings: Vec<String>,
}
