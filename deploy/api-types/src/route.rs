//! Shoal's own: the HTTP routes of services, and the certificates of their hosts.

use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RouteList {
    /// Sorted by host and path.
    pub routes: Vec<RouteEntry>,
    /// Number of nodes that serve routes and are not down.
    pub serving_nodes: u64,
    /// The reasons why no route is reachable.
    pub warnings: Vec<String>,
}

/// A route, or a host that is redirected to a route.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RouteEntry {
    #[serde(rename = "URL")]
    pub url: String,
    pub host: String,
    pub path: String,
    /// The host to which the requests are redirected; empty if tasks answer them.
    pub redirects_to: String,
    pub service: String,
    #[serde(rename = "ServiceID")]
    pub service_id: String,
    /// The port of the tasks.
    pub port: u16,
    /// The guard that the nodes enforce, such as `allow=10.0.0.0/8,password`; empty for an open route.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub guard: String,
    pub running_tasks: u64,
    pub desired_tasks: u64,
    /// `None` for a route without TLS.
    pub certificate: Option<RouteCertificate>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct RouteCertificate {
    pub state: String,
    /// Whether the certificate is expired, or the cluster cannot get or renew it.
    pub is_failing: bool,
    pub issuer: String,
    /// `None` while the host has no certificate.
    pub expires_at: Option<String>,
    /// `None` unless the cluster has planned a renewal.
    pub renews_at: Option<String>,
    /// The cause of the state and the next step; may be empty.
    pub message: String,
}

/// The CA for names below `.localhost`, `.test` and `.internal`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct LocalAuthority {
    /// The root in PEM format.
    pub certificate: String,
}
