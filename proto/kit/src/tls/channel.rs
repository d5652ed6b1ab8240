//! Connections to managers: TCP, TLS, and a tonic channel over them.

use std::future::Future;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use http::Uri;
use hyper_util::rt::TokioIo;
use rustls_pki_types::ServerName;
use shoal_proto::id::NodeId;
use shoal_proto::spec::NodeRole;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tonic::transport::{Channel, Endpoint};
use tower::Service;

use crate::clock::Clock;
use crate::identity::{NodeIdentity, role_name};
use crate::tls::verifier::{Expectation, NodeVerifier, Reason, TrustError};
use crate::tls::{KEEPALIVE_INTERVAL, KEEPALIVE_TIMEOUT, client_config};
use crate::transport::{Connection, Transport};

#[derive(Debug, thiserror::Error)]
pub enum DialError {
    #[error("cannot connect to {addr}")]
    Connect {
        addr: String,
        #[source]
        source: io::Error,
    },
    #[error("no answer from {addr} within {} ms", timeout.as_millis())]
    Timeout { addr: String, timeout: Duration },
    /// The certificate of the other side was not accepted.
    #[error("cannot verify the manager at {addr}")]
    Untrusted {
        addr: String,
        #[source]
        source: TrustError,
    },
    /// The TLS handshake failed, but not because of the manager's certificate.
    #[error("the TLS handshake with {addr} failed")]
    Handshake {
        addr: String,
        #[source]
        source: io::Error,
    },
    /// The address does not have the form `host:port`.
    #[error("invalid address {addr:?}")]
    InvalidAddress { addr: String },
    #[error("cannot open an HTTP/2 connection to {addr}")]
    Http {
        addr: String,
        #[source]
        source: tonic::transport::Error,
    },
    /// The credentials of this node cannot be used.
    #[error("the credentials of this node are unusable")]
    Credentials(#[source] rustls::Error),
}

#[derive(Debug, Clone)]
pub struct DialOptions {
    /// Required node; `None` accepts every manager of the cluster.
    pub node: Option<NodeId>,
    /// Time limit for TCP and TLS together.
    pub connect_timeout: Duration,
    /// Idle time before a keep-alive message.
    pub keepalive_interval: Duration,
    /// Time limit for the response to a keep-alive message. After that, the connection is closed.
    pub keepalive_timeout: Duration,
    /// Whether keep-alive messages are also sent while no request waits for an answer. Otherwise, only the
    /// kernel notices that an idle connection is dead, which costs nothing but takes 30 seconds.
    pub keepalive_while_idle: bool,
}

impl Default for DialOptions {
    fn default() -> Self {
        Self {
            node: None,
            connect_timeout: Duration::from_secs(5),
            keepalive_interval: KEEPALIVE_INTERVAL,
            keepalive_timeout: KEEPALIVE_TIMEOUT,
            keepalive_while_idle: true,
        }
    }
}

impl DialOptions {
    /// Returns the options for the session of an agent. The agent watches its manager itself, and tells a silent
    /// manager from a stall of its own. Short keep-alives cannot, and would cut all agents off a busy manager.
    pub fn for_sessions() -> Self {
        Self {
            connect_timeout: Duration::from_secs(2),
            keepalive_interval: Duration::from_secs(60),
            keepalive_timeout: Duration::from_secs(30),
            ..Self::default()
        }
    }
}

/// A TLS connection to a verified manager.
pub type ManagerStream = TlsStream<Connection>;

async fn handshake(
    transport: &Transport,
    addr: &str,
    config: Arc<rustls::ClientConfig>,
    reason: Reason,
    timeout: Duration,
) -> Result<ManagerStream, DialError> {
    let connect = async {
        let stream = transport
            .connect(addr)
            .await
            .map_err(|source| DialError::Connect {
                addr: addr.to_owned(),
                source,
            })?;
        let name = ServerName::try_from(role_name(NodeRole::Manager)).map_err(|_| {
            DialError::InvalidAddress {
                addr: addr.to_owned(),
            }
        })?;
        TlsConnector::from(config)
            .connect(name, stream)
            .await
            .map_err(|source| match reason.take() {
                Some(source) => DialError::Untrusted {
                    addr: addr.to_owned(),
                    source,
                },
                None => DialError::Handshake {
                    addr: addr.to_owned(),
                    source,
                },
            })
    };
    match tokio::time::timeout(timeout, connect).await {
        Ok(done) => done,
        Err(_) => Err(DialError::Timeout {
            addr: addr.to_owned(),
            timeout,
        }),
    }
}

/// Opens a connection to a manager of this node's cluster, with this node's certificate. A certificate
/// that has run out is not sent, because it would end the handshake; the manager then accepts only a
/// request for a new one.
pub async fn dial(
    identity: &NodeIdentity,
    addr: &str,
    options: &DialOptions,
) -> Result<ManagerStream, DialError> {
    let credentials = identity.current();
    let reason = Reason::default();
    let verifier = NodeVerifier {
        expectation: Expectation::Manager {
            roots: Arc::clone(&credentials.roots),
            cluster: credentials.subject.cluster_id,
            node: options.node,
        },
        reason: reason.clone(),
    };
    let key = identity
        .is_valid()
        .then(|| Arc::clone(&credentials.client_key));
    let config = client_config(key, Arc::new(verifier), Arc::clone(identity.clock()))
        .map_err(DialError::Credentials)?;
    let transport = identity.transport();
    let timeout = options.connect_timeout;
    handshake(transport, addr, Arc::new(config), reason, timeout).await
}

/// Returns the TLS settings for requests to one node of this node's cluster, whatever its role. They
/// are for protocols other than HTTP/2, and prove this node's identity.
pub fn node_client_config(
    identity: &NodeIdentity,
    node: NodeId,
) -> Result<rustls::ClientConfig, DialError> {
    let credentials = identity.current();
    let verifier = NodeVerifier {
        expectation: Expectation::Node {
            roots: Arc::clone(&credentials.roots),
            cluster: credentials.subject.cluster_id,
            node,
        },
        reason: Reason::default(),
    };
    let key = Some(Arc::clone(&credentials.client_key));
    let mut config = client_config(key, Arc::new(verifier), Arc::clone(identity.clock()))
        .map_err(DialError::Credentials)?;
    config.alpn_protocols.clear();
    Ok(config)
}

/// Opens a connection with the settings of [`node_client_config`].
pub async fn dial_node(
    identity: &NodeIdentity,
    node: NodeId,
    addr: &str,
    timeout: Duration,
) -> Result<TlsStream<Connection>, DialError> {
    let config = Arc::new(node_client_config(identity, node)?);
    handshake(
        identity.transport(),
        addr,
        config,
        Reason::default(),
        timeout,
    )
    .await
}

pub(crate) async fn dial_by_digest(
    transport: &Transport,
    digest: [u8; 32],
    clock: Arc<dyn Clock>,
    addr: &str,
    timeout: Duration,
) -> Result<ManagerStream, DialError> {
    let reason = Reason::default();
    let verifier = NodeVerifier {
        expectation: Expectation::RootDigest(digest),
        reason: reason.clone(),
    };
    let config = client_config(None, Arc::new(verifier), clock).map_err(DialError::Credentials)?;
    handshake(transport, addr, Arc::new(config), reason, timeout).await
}

type Dialling = Pin<Box<dyn Future<Output = Result<TokioIo<ManagerStream>, DialError>> + Send>>;

/// Opens a new connection whenever a channel needs one, with the current credentials.
#[derive(Debug, Clone)]
pub struct Connector {
    identity: Arc<NodeIdentity>,
    addr: Arc<str>,
    options: DialOptions,
}

impl Service<Uri> for Connector {
    type Response = TokioIo<ManagerStream>;
    type Error = DialError;
    type Future = Dialling;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), DialError>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _uri: Uri) -> Dialling {
        let this = self.clone();
        Box::pin(async move {
            dial(&this.identity, &this.addr, &this.options)
                .await
                .map(TokioIo::new)
        })
    }
}

/// Maximum size of the data that a stream receives before its reader takes it.
pub const STREAM_WINDOW: u32 = 1 << 20;
/// Maximum number of streams of a connection to a manager.
pub const MAX_STREAMS: u32 = 1024;
/// Maximum size of the unread data of all streams of a connection together. It has room for the full window of each
/// stream. Otherwise, clients that stop reading the logs of services would hold up the heartbeats of an agent.
pub const CONNECTION_WINDOW: u32 = MAX_STREAMS * STREAM_WINDOW;

fn endpoint(addr: &str, options: &DialOptions) -> Result<Endpoint, DialError> {
    let invalid = |_| DialError::InvalidAddress {
        addr: addr.to_owned(),
    };
    Ok(Endpoint::from_shared(format!("http://{addr}"))
        .map_err(invalid)?
        .http2_keep_alive_interval(options.keepalive_interval)
        .keep_alive_timeout(options.keepalive_timeout)
        .keep_alive_while_idle(options.keepalive_while_idle)
        .initial_stream_window_size(STREAM_WINDOW)
        .initial_connection_window_size(CONNECTION_WINDOW))
}

/// Creates a channel that connects on first use, and reconnects after each interruption.
pub fn lazy_channel(
    identity: &Arc<NodeIdentity>,
    addr: &str,
    options: DialOptions,
) -> Result<Channel, DialError> {
    let endpoint = endpoint(addr, &options)?;
    let connector = Connector {
        identity: Arc::clone(identity),
        addr: addr.into(),
        options,
    };
    Ok(endpoint.connect_with_connector_lazy(connector))
}

/// Connects to a manager and returns a channel over this connection. The channel does not
/// reconnect.
pub async fn connect(
    identity: &Arc<NodeIdentity>,
    addr: &str,
    options: DialOptions,
) -> Result<Channel, DialError> {
    let endpoint = endpoint(addr, &options)?;
    let stream = dial(identity, addr, &options).await?;
    over(endpoint, addr, stream).await
}

pub(crate) async fn connect_by_digest(
    transport: &Transport,
    digest: [u8; 32],
    clock: Arc<dyn Clock>,
    addr: &str,
    timeout: Duration,
) -> Result<Channel, DialError> {
    let endpoint = endpoint(addr, &DialOptions::default())?;
    let stream = dial_by_digest(transport, digest, clock, addr, timeout).await?;
    over(endpoint, addr, stream).await
}

async fn over(endpoint: Endpoint, addr: &str, stream: ManagerStream) -> Result<Channel, DialError> {
    let mut stream = Some(TokioIo::new(stream));
    let connector = tower::service_fn(move |_: Uri| {
        let stream = stream
            .take()
            .ok_or_else(|| io::Error::from(io::ErrorKind::NotConnected));
        std::future::ready(stream)
    });
    endpoint
        .connect_with_connector(connector)
        .await
        .map_err(|source| DialError::Http {
            addr: addr.to_owned(),
            source,
        })
}
