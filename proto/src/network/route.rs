//! HTTP routes: the settings of services and of the cluster, and the records that nodes get.

mod guard;
mod parse;

use std::collections::BTreeMap;
use std::fmt;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

pub use self::guard::{
    CLOSED_PATH, Gate, Guard, HostGuards, StoredGuard, Users, guard_at, parse_users,
};
pub use self::parse::{parse_host, parse_routes, parse_subnet};
use crate::id::{NodeId, ServiceId, TaskId};

pub const HTTP_PORT: u16 = 80;
pub const HTTPS_PORT: u16 = 443;
/// The port on a node's address in the routing mesh, at which its proxy takes connections from other proxies.
pub const HOP_PORT: u16 = 7443;
/// The domains for which the cluster's own CA signs. No public authority does.
pub const LOCAL_DOMAINS: [&str; 3] = ["localhost", "test", "internal"];

/// Leads the requests for a host and a path to a port of a service's tasks.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Route {
    /// In lower case. `*.example.com` matches one label in the place of the star.
    pub host: String,
    /// Empty, or whole segments with a slash before each.
    pub path: String,
    pub port: u16,
    /// Whether HTTP is served instead of redirected. Such a route needs no certificate.
    pub is_plain: bool,
    pub strips_prefix: bool,
    /// Whether tasks get HTTP/2 without TLS.
    pub uses_http2: bool,
    /// Hosts whose requests are redirected to `host`.
    pub redirected: Vec<String>,
    pub certificate: Option<OwnCertificate>,
    /// Whether a cookie keeps a browser with one task.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_sticky: bool,
    /// The subnets whose visitors may use the route. Empty for all.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub allowed: Vec<IpNet>,
    /// The service's secret with the users and their passwords; `None` if the route needs no login.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    /// Whether the route asks to inherit no guard of a shorter path. Only an admin's request has that effect.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_open: bool,
}

/// Two secrets of the service, or the same one twice. Each is named by its target or by its own name.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct OwnCertificate {
    pub chain: String,
    pub key: String,
}

impl Route {
    /// Returns the route's host, and then those that are redirected to it.
    pub fn hosts(&self) -> impl Iterator<Item = &str> {
        std::iter::once(&self.host)
            .chain(&self.redirected)
            .map(String::as_str)
    }

    /// Returns whether the route has `allow` or `password`.
    pub fn is_guarded(&self) -> bool {
        !self.allowed.is_empty() || self.password.is_some()
    }

    /// Returns whether both routes take the same requests.
    pub fn has_place_of(&self, other: &Self) -> bool {
        self.host == other.host && self.path == other.path
    }
}

/// Writes the URL of the route.
impl fmt::Display for Route {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let scheme = if self.is_plain { "http" } else { "https" };
        write!(formatter, "{scheme}://{}{}", self.host, self.path)
    }
}

/// Returns whether a host gets its certificate from the cluster's own CA.
pub fn is_local(host: &str) -> bool {
    let top = host.rsplit('.').next().unwrap_or(host);
    LOCAL_DOMAINS.contains(&top)
}

/// Returns whether a host is the pattern itself, or lies at any depth below a pattern such as `*.example.com`.
pub fn is_within(host: &str, pattern: &str) -> bool {
    let suffix = pattern.strip_prefix('*');
    host == pattern || suffix.is_some_and(|suffix| host.ends_with(suffix))
}

/// Returns whether a path begins with all segments of a route's path.
pub fn is_below(path: &str, prefix: &str) -> bool {
    let rest = path.strip_prefix(prefix);
    rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// The cluster's settings for routes.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RoutingSpec {
    /// Constraints for the nodes that serve routes.
    pub nodes: Vec<String>,
    /// Whether requests may cross between nodes in clear.
    pub allows_clear: bool,
    /// Clients that are believed about the visitor's address and scheme.
    pub trusted_proxies: Vec<IpNet>,
    /// Whether trusted proxies are also believed about `X-Forwarded-Host`, `X-Forwarded-Prefix` and `Forwarded`.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub believes_forwarded_host: bool,
    /// Clients that must begin each connection with a header of the PROXY protocol.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub proxy_protocol: Vec<IpNet>,
    pub has_access_log: bool,
    /// Patterns of hosts on which several stacks may have routes, see [`is_within`].
    pub shared_hosts: Vec<String>,
    #[serde(skip_serializing_if = "AcmeSpec::is_default")]
    pub acme: AcmeSpec,
}

impl RoutingSpec {
    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

/// The part of a node in routing. Nodes get this record only while routes exist.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProxyRecord {
    /// Whether the node opens the ports 80 and 443.
    pub serves: bool,
    pub is_draining: bool,
    /// Whether the proxy connects to the tasks on other nodes itself, without encryption of its own.
    pub is_direct: bool,
    /// `None` until the leader has made it.
    pub hop: Option<KeyPair>,
    pub acme_thumbprint: Option<String>,
    pub trusted_proxies: Vec<IpNet>,
    /// Whether trusted proxies lose `X-Forwarded-Host`, `X-Forwarded-Prefix` and `Forwarded`. Managers below level 6
    /// never set it.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub drops_forwarded_host: bool,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub proxy_protocol: Vec<IpNet>,
    pub has_access_log: bool,
}

/// The routes of a service. They lead to its endpoints on the routing mesh.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct RouteRecord {
    pub service: ServiceId,
    pub name: String,
    pub routes: Vec<Route>,
    /// The tasks that listen on other ports than the routes name now, each with its port for every route. This
    /// happens only during an update.
    pub former_ports: BTreeMap<TaskId, Vec<u16>>,
    /// By the index of their route.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub gates: BTreeMap<usize, Gate>,
    /// Whether no task serves, but one is on its way. Requests then wait longer.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_starting: bool,
    /// The nodes that answer in place of tasks. Only the dashboard has any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub managers: Vec<NodeId>,
}

impl RouteRecord {
    /// Removes the hashes of passwords. A proxy serves no host whose passwords it lacks.
    pub fn forget_passwords(&mut self) {
        let guards = self.gates.values_mut().map(|gate| &mut gate.guard);
        for users in guards.filter_map(|guard| guard.users.as_mut()) {
            users.clear();
        }
    }
}

/// The certificate that a serving node presents for a host.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CertificateRecord {
    pub host: String,
    pub pair: KeyPair,
}

/// Text with a private key, which logs do not show.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Private(pub String);

impl fmt::Debug for Private {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("<private>")
    }
}

/// A chain of certificates, the leaf first, and its key. Both are PEM, and may have other blocks beside theirs.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct KeyPair {
    /// A secret can have the key and the chain in one text.
    pub chain: Private,
    pub key: Private,
}

/// The cluster's settings for ACME.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct AcmeSpec {
    pub agrees_to_terms: bool,
    /// `None` selects Let's Encrypt.
    pub directory: Option<String>,
    pub email: Option<String>,
    /// Name of a config with further roots for the connection to the directory.
    pub root: Option<String>,
    /// Name of a secret with `KEY-ID:HMAC-KEY`.
    pub external_account: Option<String>,
}

impl AcmeSpec {
    pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";

    pub fn is_default(&self) -> bool {
        *self == Self::default()
    }

    pub fn directory(&self) -> &str {
        self.directory.as_deref().unwrap_or(Self::LETS_ENCRYPT)
    }
}
