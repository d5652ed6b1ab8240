//! Data that all handlers share.

use std::sync::Arc;

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use shoal_engine::Engine;
use shoal_kit::entropy::Entropy;
use shoal_node::control::NodeControl;
use tokio::sync::Notify;

use crate::advisories::Advisories;
use crate::audit::AuditLog;
use crate::doctor::ExamineHost;
use crate::exposure::Monitor;
use crate::outputs::Outputs;
use crate::swarm::logs::NamedTasks;
use crate::swarm::users::UserEndpoint;
use crate::tags::Answers;
use crate::usage::History;

/// A function that describes the daemon's internal state: what its threads and containers are
/// doing.
pub type Dump = Arc<dyn Fn() -> String + Send + Sync>;

/// Version of the product, for the routes `version` and `info` and the `Server` header.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct VersionInfo {
    /// Version of the release, such as `0.1.0`.
    pub version: String,
    /// Commit that the binary was built from; empty if unknown.
    pub git_commit: String,
    /// Time of the build in RFC 3339; empty if unknown.
    pub build_time: String,
}

/// Options of the daemon that `info` shows. They may change while the API runs.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct DaemonFacts {
    /// Whether the daemon runs in debug mode. Only then `/debug` is served.
    pub debug: bool,
    /// Whether experimental features are enabled. Shoal has the same experimental features as
    /// dockerd.
    pub experimental: bool,
    /// Mirrors of Docker Hub.
    pub mirrors: Vec<String>,
    /// Names of registries that may be used without valid TLS.
    pub insecure_hosts: Vec<String>,
    /// Subnets whose registries may be used without valid TLS.
    pub insecure_subnets: Vec<String>,
    /// The HTTP proxy, the HTTPS proxy, and the hosts that are reached without a proxy. Passwords
    /// are hidden.
    pub proxies: [String; 3],
    /// Warnings about dangerous options.
    pub warnings: Vec<String>,
}

/// Data that all handlers share. One value serves all requests of the API.
pub(crate) struct Context {
    pub engine: Engine,
    pub node: Arc<dyn NodeControl>,
    pub advisories: Advisories,
    pub user_endpoint: Option<UserEndpoint>,
    pub version: VersionInfo,
    pub facts: Arc<ArcSwap<DaemonFacts>>,
    pub dump: Dump,
    pub examine_host: ExamineHost,
    pub entropy: Entropy,
    pub audit_log: Arc<AuditLog>,
    pub exposure: Monitor,
    pub outputs: Outputs,
    pub tag_answers: Answers,
    pub named_tasks: NamedTasks,
    pub usage: Mutex<History>,
    /// Notified when this node has entered or left a cluster. The result of `NodeControl::manager`
    /// may then have changed.
    pub membership_changed: Notify,
}
