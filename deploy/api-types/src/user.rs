//! Types of Shoal's own routes for users.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

/// A misspelt limit would give a user more than was meant, so unknown members are refused.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
pub struct UserRequest {
    pub name: String,
    pub role: String,
    pub stacks: BTreeSet<String>,
    /// Hosts, or patterns such as `*.example.com`, that a deployer may route.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub route_hosts: BTreeSet<String>,
    /// Whether the user needs no listener, because it only signs in to the dashboard.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub dashboard_only: bool,
    /// Validity period in nanoseconds; `None` for a year.
    #[serde(rename = "TTL")]
    pub ttl: Option<i64>,
    /// A PKCS#10 request in PEM format, of which only the public key is used.
    pub certificate_request: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct User {
    pub name: String,
    pub role: String,
    pub stacks: BTreeSet<String>,
    pub route_hosts: BTreeSet<String>,
    pub created_at: String,
    pub expires_at: String,
}

/// Changes the hosts that a deployer may route. Removals come first.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default, deny_unknown_fields)]
pub struct RouteHostsChange {
    pub add: Vec<String>,
    pub remove: Vec<String>,
}

/// A new user, and the contents of its context apart from the private key.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct CreatedUser {
    pub user: User,
    /// Address of the manager, as `tcp://host:port`.
    pub host: String,
    /// Addresses of the other managers that accept users.
    pub other_hosts: Vec<String>,
    #[serde(rename = "ClusterID")]
    pub cluster_id: String,
    /// The user's certificate in PEM format.
    pub certificate: String,
    /// Certificates by which the user recognises managers, in PEM format.
    pub authorities: String,
}

/// The listener at which a manager accepts users.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ManagerAddress {
    #[serde(rename = "NodeID")]
    pub node_id: String,
    /// Address as `tcp://host:port`. Empty if the manager has no such listener.
    pub host: String,
    /// Certificates that vouch for an operator's certificate of the listener, in PEM format. Empty
    /// if its certificate is from the users' authority.
    pub authorities: String,
}

/// A link with which one browser signs in to the dashboard.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DashboardLink {
    #[serde(rename = "URL")]
    pub url: String,
}

/// A browser that has signed in to the dashboard, or an unused link.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct DashboardSession {
    #[serde(rename = "ID")]
    pub id: String,
    pub user: String,
    pub is_link: bool,
    /// The address from which the browser has signed in; empty for a link.
    pub visitor: String,
    pub created_at: String,
    pub expires_at: String,
}
