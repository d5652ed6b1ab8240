//! Types of Shoal's own routes for join tokens and for the rotation of the root.

use serde::{Deserialize, Serialize};

use super::Labels;

/// A misspelt limit would give a token without limits, so unknown members are refused.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
pub struct TokenSpec {
    pub role: String,
    /// Validity period in nanoseconds; `None` if the token does not expire.
    #[serde(rename = "TTL")]
    pub ttl: Option<i64>,
    /// Number of nodes that may join; `None` for any number.
    pub uses: Option<u32>,
    pub labels: Labels,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct LimitedToken {
    #[serde(rename = "ID")]
    pub id: String,
    /// Only the answer to the creation has the token itself.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub token: String,
    pub spec: TokenSpec,
    pub created_at: String,
    /// `None` if the token does not expire.
    pub expires_at: Option<String>,
    /// `None` if the uses have no limit.
    pub uses_left: Option<u32>,
}

/// The task that the nodes have in a rotation of the root.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RotationStep {
    /// The nodes add the new root to the trusted ones.
    Trust,
    /// The nodes get certificates from the new root.
    Renew,
    /// The cluster has one root, and the nodes drop any others.
    #[default]
    Done,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RootRotation {
    pub step: RotationStep,
    /// Names of the nodes that have not confirmed the step.
    pub waiting: Vec<String>,
}
