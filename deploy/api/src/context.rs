//! Data that all handlers share. This module imports no handler.

use std::sync::Arc;

use arc_swap::ArcSwap;
use futures::future::BoxFuture;
use shoal_doctor::alone::Alone;
use shoal_doctor::host::Host;
use shoal_engine::Engine;
use shoal_kit::entropy::Entropy;
use shoal_node::control::NodeControl;
use shoal_operations::admission::Admission;
use shoal_operations::advisories::Advisories;
use shoal_operations::audit::AuditLog;
use shoal_operations::backups::Backups;
use shoal_operations::exposure::Monitor;
use shoal_operations::policy::Checker;
use shoal_operations::requests::Counters;
use shoal_operations::usage::services::Recorder;
use tokio::sync::{Notify, watch};

use crate::log_origins::NamedTasks;
use crate::outputs::Outputs;
use crate::user_endpoint::UserEndpoint;

/// A function that describes the daemon's internal state: what its threads and containers are
/// doing.
pub type Dump = Arc<dyn Fn() -> String + Send + Sync>;

/// A function that gathers the facts about the daemon's host. It blocks.
pub type ExamineHost = Arc<dyn Fn() -> Host + Send + Sync>;

/// A function that describes this node if it works without a manager. It asks no other node.
pub type ExamineAlone = Arc<dyn Fn() -> BoxFuture<'static, Option<Alone>> + Send + Sync>;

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

/// The parts of `shoal-operations` that handlers ask. The daemon runs their loops.
pub struct Operations {
    pub admission: Arc<Admission>,
    pub advisories: Arc<Advisories>,
    pub audit_log: Arc<AuditLog>,
    pub backups: Arc<Backups>,
    pub examine_alone: ExamineAlone,
    pub exposure: Arc<Monitor>,
    pub policy: Checker,
    pub requests: Counters,
    pub usage: Arc<Recorder>,
    /// Notified when this node has entered or left a cluster. The result of `NodeControl::manager`
    /// may then have changed.
    pub membership_changed: Arc<Notify>,
}

/// Data that all handlers share. One value serves all requests of the API.
pub(crate) struct Context {
    pub engine: Engine,
    pub node: Arc<dyn NodeControl>,
    pub operations: Operations,
    pub user_endpoint: watch::Receiver<Option<UserEndpoint>>,
    pub version: VersionInfo,
    pub facts: Arc<ArcSwap<DaemonFacts>>,
    pub dump: Dump,
    pub examine_host: ExamineHost,
    pub entropy: Entropy,
    pub outputs: Arc<Outputs>,
    pub named_tasks: NamedTasks,
}

impl Context {
    /// Returns `None` unless this node works without a manager.
    pub(crate) async fn alone(&self) -> Option<Alone> {
        (self.operations.examine_alone)().await
    }
}
