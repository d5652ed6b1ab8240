//! The people and programs that use the API of the managers with limited rights.

use std::collections::BTreeSet;
use std::fmt;

use serde::{Deserialize, Serialize};
use strum::{EnumString, IntoStaticStr};

use crate::spec::dashboard::Session;
use crate::time::Timestamp;

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(EnumString, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum UserRole {
    /// Reads the cluster, without secrets, tokens and values of the environment.
    #[default]
    Viewer,
    /// Also changes and enters the stacks in [`UserSpec::stacks`].
    Deployer,
    Admin,
}

impl UserRole {
    pub const ALL: [Self; 3] = [Self::Viewer, Self::Deployer, Self::Admin];
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UserSpec {
    pub name: String,
    pub role: UserRole,
    /// Names of a deployer's stacks; empty for the other roles.
    pub stacks: BTreeSet<String>,
    /// Patterns of the hosts that a deployer may route, see [`is_within`](crate::network::route::is_within).
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub hosts: BTreeSet<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct User {
    pub spec: UserSpec,
    /// SHA-256 of the user's certificate in DER format, in hexadecimal digits. A new user with the name of a
    /// removed one has another certificate, so the old one stays refused.
    pub certificate_digest: String,
    pub created_at: Timestamp,
    pub expires_at: Timestamp,
    /// Oldest first. Some may have expired.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub sessions: Vec<Session>,
}

/// The CA of the users' certificates. No node trusts it on the cluster port, and a rotation of the root keeps it.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct UserCa {
    pub certificate_pem: String,
    pub key_pem: String,
}

/// Leaves out the key.
impl fmt::Debug for UserCa {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("UserCa").finish_non_exhaustive()
    }
}
