//! The Docker Engine HTTP API of a Shoal node.
//!
//! ## Design notes
//! - `server` accepts connections, and lets attach, exec and build clients take them over.
//! - `routes` is the table of routes. It leads each request, after version negotiation, to one
//!   handler. The handler asks the engine, the manager or the daemon, and returns a response or an
//!   error.
//! - `access` identifies the caller, and checks the action that the route names.
//! - `remote` passes requests about tasks to their nodes, and `usage` collects figures from the nodes.
//! - `audit` records changes and refusals.
//! - `policy` checks the images of new services and containers.
//! - `error` alone maps kinds of errors to HTTP statuses.
//! - The JSON types of containers, images, networks and volumes belong to the engine. The JSON
//!   types of cluster objects are in `shoal-api-types`, and their conversions in `swarm`.

use std::future::Future;
use std::sync::Arc;

use arc_swap::ArcSwap;
use http::HeaderValue;
use shoal_engine::Engine;
use shoal_kit::byte_stream::ByteStream;
use shoal_kit::entropy::Entropy;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

mod access;
mod advisories;
mod audit;
mod body;
mod client;
mod context;
mod doctor;
mod error;
mod exposure;
mod gate;
mod hijack;
mod outputs;
mod policy;
mod query;
mod remote;
mod request;
mod response;
mod router;
mod routes;
mod server;
mod signatures;
mod software;
mod stdcopy;
mod swarm;
mod tags;
mod usage;
mod version;
mod websocket;

pub use advisories::{AdvisoryOptions, AdvisoryStore, Ecosystem};
pub use context::{DaemonFacts, Dump, VersionInfo};
pub use doctor::ExamineHost;
pub use error::ApiError;
pub use server::{Listener, TlsClient, TlsPolicy};
pub use shoal_api_types::Exposure;
pub use shoal_node::control::NodeControl;
pub use swarm::users::UserEndpoint;
pub use version::ApiVersion;

/// Options of the API service.
pub struct ApiOptions {
    pub engine: Engine,
    /// Joins, leaves and manages the cluster for the `/swarm` routes. The daemon implements it.
    pub node: Arc<dyn NodeControl>,
    pub advisories: Arc<AdvisoryStore>,
    /// Sockets to serve, which the daemon has already bound.
    pub listeners: Vec<Listener>,
    /// Streams on which the managers ask about this node and its tasks.
    pub manager_streams: mpsc::Receiver<ByteStream>,
    /// `None` if no listener accepts users.
    pub user_endpoint: Option<UserEndpoint>,
    pub shutdown: CancellationToken,
    pub version: VersionInfo,
    /// Options of the daemon that `info` shows.
    pub facts: Arc<ArcSwap<DaemonFacts>>,
    /// Receives the vulnerabilities of the running services, for the metrics.
    pub exposure: Arc<ArcSwap<Exposure>>,
    /// Describes the daemon's internal state, for `/debug`.
    pub dump: Dump,
    pub examine_host: ExamineHost,
    /// Source of randomness for generated names of services.
    pub entropy: Entropy,
}

/// Serves the API until `shutdown` is cancelled. Then waits at most 3 s for incomplete responses.
pub fn serve(options: ApiOptions) -> impl Future<Output = ()> {
    let ApiOptions {
        engine,
        node,
        advisories,
        listeners,
        manager_streams,
        user_endpoint,
        shutdown,
        version,
        facts,
        exposure,
        dump,
        examine_host,
        entropy,
    } = options;
    let name = HeaderValue::try_from(format!(
        "Shoal/{} ({})",
        version.version,
        std::env::consts::OS
    ))
    .unwrap_or(HeaderValue::from_static("Shoal"));
    let experimental = facts.load().experimental;
    let grpc = routes::build::grpc_of(engine.builder());
    let audit_log = Arc::new(audit::AuditLog::new(
        &engine.options().data_root.join("audit"),
    ));
    let context = Arc::new(context::Context {
        advisories: advisories::Advisories::new(advisories, Arc::clone(&node)),
        engine,
        node,
        user_endpoint,
        version,
        facts,
        dump,
        examine_host,
        entropy,
        audit_log: Arc::clone(&audit_log),
        exposure: exposure::Monitor::new(exposure),
        outputs: outputs::Outputs::default(),
        tag_answers: tags::Answers::default(),
        named_tasks: swarm::logs::NamedTasks::default(),
        usage: parking_lot::Mutex::default(),
        membership_changed: tokio::sync::Notify::new(),
    });
    let advisories = advisories::maintain(Arc::clone(&context), shutdown.clone());
    tokio::spawn(swarm::events::follow(
        Arc::clone(&context),
        shutdown.clone(),
    ));
    let recording = usage::services::record(Arc::clone(&context));
    let recording = shutdown.clone().run_until_cancelled_owned(recording);
    let matching = exposure::follow(Arc::clone(&context));
    tokio::spawn(shutdown.clone().run_until_cancelled_owned(matching));
    let managers = remote::serve(Arc::clone(&context), manager_streams, shutdown.clone());
    let server = server::Server {
        auditor: Some(audit::Auditor(Arc::clone(&context))),
        context,
        router: routes::router(),
        grpc,
        name,
        experimental,
    };
    async move {
        tokio::join!(
            advisories,
            recording,
            managers,
            audit_log.write_during(server::run(server, listeners, shutdown)),
        );
    }
}
