//! Shoal's own: the problems of a cluster, and the receivers that hear of them.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ListedProblem {
    /// The kind, and after a colon the name of the object.
    #[serde(rename = "ID")]
    pub id: String,
    pub kind: String,
    /// `bad` if something fails now, and `warn` for a risk.
    pub urgency: String,
    pub object: ProblemObject,
    /// `None` if the leader has not recorded the problem yet.
    pub since: Option<String>,
    pub cause: String,
    /// A command for a shell.
    pub next: String,
    pub muted_until: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ProblemObject {
    pub kind: String,
    /// Empty for the cluster.
    pub name: String,
}

#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct NewReceiver {
    #[serde(rename = "URL")]
    pub url: String,
    /// `json`, `slack`, `discord`, `ntfy` or `heartbeat`; empty lets the URL decide.
    #[serde(rename = "Type")]
    pub form: String,
}

/// A receiver without its URL, which is a secret.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ListedReceiver {
    pub name: String,
    #[serde(rename = "Type")]
    pub form: String,
    /// Number of messages that have not arrived yet.
    pub waiting: u64,
    pub delivered_at: Option<String>,
    /// The reason why the last attempt has failed; empty after a success.
    pub error: String,
    pub retry_at: Option<String>,
}
