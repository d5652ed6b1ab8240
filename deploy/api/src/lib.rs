//! The Docker Engine HTTP API of a Shoal node.
//!
//! ## Where to begin
//! - A user enters a task on another node, or asks for its usage: `remote.rs`, then
//!   `manager/src/handle/stream_relay.rs` and `agent/src/session/streams.rs`.
//! - A user connects with a certificate: `deploy/src/daemon/tls/policy.rs`, then `access.rs`.
//! - Versions of the API differ: `gate.rs`.
//!
//! ## Design notes
//! - `server` accepts connections, and lets attach, exec and build clients take them over.
//! - `routes` is the table of routes. It leads each request, after version negotiation, to one
//!   handler. The handler asks the engine, the manager or the daemon, and returns a response or an
//!   error.
//! - `access` identifies the caller, and checks the action that the route names.
//! - `remote` passes requests about tasks to their nodes.
//! - `audit` records changes and refusals.
//! - Handlers only translate. Loops, and work that needs both engine and manager, belong to `shoal-operations`.
//! - `error` alone maps kinds of errors to HTTP statuses.
//! - The JSON types of containers, images, networks and volumes belong to the engine. The JSON
//!   types of cluster objects are in `shoal-api-types`, and their conversions in `swarm`.

// An optimised build computes the layouts of deeply nested futures.
#![recursion_limit = "256"]

use std::sync::Arc;

use arc_swap::ArcSwap;
use http::HeaderValue;
use shoal_engine::Engine;
use shoal_kit::byte_stream::ByteStream;
use shoal_kit::entropy::Entropy;
use tokio::sync::{mpsc, watch};
use tokio_util::sync::CancellationToken;

mod access;
mod audit;
mod body;
mod client;
mod context;
mod doctor;
mod error;
mod gate;
mod hijack;
mod log_origins;
mod outputs;
mod query;
mod remote;
mod request;
mod response;
mod router;
mod routes;
mod server;
mod stdcopy;
mod swarm;
mod user_endpoint;
mod version;
mod websocket;

pub use context::{DaemonFacts, Dump, ExamineAlone, ExamineHost, Operations, VersionInfo};
pub use doctor::knocks::knock;
pub use error::ApiError;
pub use server::{LateListener, Listener, TlsClient, TlsPolicy};
pub use shoal_node::control::NodeControl;
pub use user_endpoint::UserEndpoint;
pub use version::ApiVersion;

/// Options of the API service.
pub struct ApiOptions {
    pub engine: Engine,
    /// Joins, leaves and manages the cluster for the `/swarm` routes. The daemon implements it.
    pub node: Arc<dyn NodeControl>,
    pub operations: Operations,
    /// Sockets to serve, which the daemon has already bound.
    pub listeners: Vec<Listener>,
    /// Further sockets. Their tokens must be children of `shutdown`.
    pub late_listeners: mpsc::Receiver<LateListener>,
    /// Streams on which the managers ask about this node and its tasks.
    pub manager_streams: mpsc::Receiver<ByteStream>,
    /// `None` if no listener accepts users.
    pub user_endpoint: watch::Receiver<Option<UserEndpoint>>,
    pub shutdown: CancellationToken,
    pub version: VersionInfo,
    /// Options of the daemon that `info` shows.
    pub facts: Arc<ArcSwap<DaemonFacts>>,
    /// Describes the daemon's internal state, for `/debug`.
    pub dump: Dump,
    pub examine_host: ExamineHost,
    /// Source of randomness for generated names of services.
    pub entropy: Entropy,
}

/// Serves the API until `shutdown` is cancelled. Then waits at most 3 s for incomplete responses.
pub async fn serve(options: ApiOptions) {
    let name = format!(
        "Shoal/{} ({})",
        options.version.version,
        std::env::consts::OS
    );
    let context = Arc::new(context::Context {
        engine: options.engine,
        node: options.node,
        operations: options.operations,
        user_endpoint: options.user_endpoint,
        version: options.version,
        facts: options.facts,
        dump: options.dump,
        examine_host: options.examine_host,
        entropy: options.entropy,
        outputs: Arc::default(),
        named_tasks: log_origins::NamedTasks::default(),
    });
    let server = server::Server {
        auditor: Some(audit::Auditor(Arc::clone(&context))),
        context: Arc::clone(&context),
        router: routes::router(),
        grpc: routes::build::grpc_of(context.engine.builder()),
        name: HeaderValue::try_from(name).unwrap_or(HeaderValue::from_static("Shoal")),
        experimental: context.facts.load().experimental,
    };

    tokio::join!(
        remote::serve(context, options.manager_streams, options.shutdown.clone()),
        server::run(
            server,
            options.listeners,
            options.late_listeners,
            options.shutdown
        ),
    );
}
