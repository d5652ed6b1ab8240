//! The HTTP server: accepts connections, and does the work before and after each handler.

use std::convert::Infallible;
use std::future::poll_fn;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use http::{HeaderValue, Method, header};
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use rustix::net::sockopt;
use shoal_proto::error::{Failure, chain};
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream, UnixListener};
use tokio::sync::{Semaphore, mpsc};
use tokio_util::sync::CancellationToken;
use tokio_util::task::TaskTracker;
use tracing::{debug, warn};

mod activity;
mod connection;
mod handshake;
mod head;
mod http2;
#[cfg(test)]
mod tests;

use self::activity::{Activity, Exchange, GuardedBody, TakeOver};
pub(crate) use self::activity::{BodyWatch, Upgrade};
pub(crate) use self::connection::{ConnectionIo, Transport};
pub use self::handshake::{TlsClient, TlsPolicy};
pub(crate) use self::http2::{Grpc, serve_grpc};
use crate::access::{self, Action, Caller, Directory, Peer};
use crate::audit::{Auditor, Record, Target};
use crate::body::RequestBody;
use crate::error::ApiError;
use crate::query::Query;
use crate::request::Request;
use crate::response::{self, Response};
use crate::router::{Router, decode_path};
use crate::version::split_path;

/// Maximum number of open connections per listener. Further connections wait in the kernel's queue.
const MAX_CONNECTIONS: usize = 4096;
/// Maximum time that a client may take to send the head of its next request.
const HEADER_TIMEOUT: Duration = Duration::from_secs(300);
/// Maximum size of parameters in a body.
const FORM_LIMIT_BYTES: usize = 1 << 20;
/// Time between two TCP keep-alive probes of a silent client, as in dockerd.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(15);
/// How long a shutdown waits for incomplete responses.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(3);
/// Pause after a connection could not be accepted, for example because of too many open files.
const ACCEPT_PAUSE: Duration = Duration::from_millis(200);

/// A socket on which the API listens. The daemon binds the sockets. It also sets the owner and mode
/// of unix sockets.
#[derive(Debug)]
pub enum Listener {
    /// A unix socket, and the path of its file, which is removed when the server ends.
    Unix(UnixListener, Option<PathBuf>),
    /// TCP without TLS, for tests and for the loopback address.
    Tcp(TcpListener),
    /// TCP with TLS. The policy decides which clients are accepted.
    Tls(TcpListener, Arc<dyn TlsPolicy>),
    /// A unix socket for the dashboard's server, whose requests bring the secrets of browsers.
    Dashboard(UnixListener),
}

/// A listener that a setting of the cluster has opened. The token closes it, with its connections.
pub type LateListener = (Listener, CancellationToken);

/// Serves all listeners until `shutdown` is cancelled, and then completes the responses in
/// progress.
pub(crate) async fn run<C: Directory>(
    server: Server<C>,
    listeners: Vec<Listener>,
    mut later: mpsc::Receiver<LateListener>,
    shutdown: CancellationToken,
) {
    let server = Arc::new(server);
    let connections = TaskTracker::new();
    let loops = listeners.into_iter().map(|listener| {
        accept_loop(
            listener,
            Arc::clone(&server),
            connections.clone(),
            shutdown.clone(),
        )
    });
    let follow_settings = async {
        while let Some(Some((listener, closing))) = shutdown.run_until_cancelled(later.recv()).await
        {
            let server = Arc::clone(&server);
            connections.spawn(accept_loop(listener, server, connections.clone(), closing));
        }
    };
    tokio::join!(futures::future::join_all(loops), follow_settings);
    connections.close();
    connections.wait().await;
}

async fn accept_loop<C: Directory>(
    listener: Listener,
    server: Arc<Server<C>>,
    connections: TaskTracker,
    shutdown: CancellationToken,
) {
    let permits = Arc::new(Semaphore::new(MAX_CONNECTIONS));
    loop {
        let accepted = tokio::select! {
            () = shutdown.cancelled() => break,
            accepted = accept(&listener, &permits) => accepted,
        };
        match accepted {
            Ok((permit, accepted)) => {
                let server = Arc::clone(&server);
                let shutdown = shutdown.clone();
                connections.spawn(async move {
                    if let Some((stream, peer)) = accepted.open().await {
                        serve_connection(stream, peer, server, shutdown).await;
                    }
                    drop(permit);
                });
            }
            Err(error) => {
                warn!(%error, "API cannot accept a connection");
                tokio::time::sleep(ACCEPT_PAUSE).await;
            }
        }
    }
    if let Listener::Unix(_, Some(path)) = &listener {
        // Ignore errors, because another daemon that uses the same path may already have removed
        // the file.
        let _ = tokio::fs::remove_file(path).await;
    }
}

enum Accepted {
    Ready(Box<dyn Transport>, Peer),
    Tls(TcpStream, Arc<dyn TlsPolicy>),
}

impl Accepted {
    /// Returns `None` if the TLS handshake fails.
    async fn open(self) -> Option<(Box<dyn Transport>, Peer)> {
        match self {
            Self::Ready(stream, peer) => Some((stream, peer)),
            Self::Tls(stream, policy) => {
                let (stream, peer) = handshake::accept(stream, &*policy).await?;
                Some((Box::new(stream), peer))
            }
        }
    }
}

async fn accept(
    listener: &Listener,
    permits: &Arc<Semaphore>,
) -> std::io::Result<(tokio::sync::OwnedSemaphorePermit, Accepted)> {
    let permit = Arc::clone(permits)
        .acquire_owned()
        .await
        .map_err(std::io::Error::other)?;
    let accepted = match listener {
        Listener::Unix(listener, _) => {
            let (stream, _) = listener.accept().await?;
            let uid = stream.peer_cred().ok().map(|peer| peer.uid());
            Accepted::Ready(Box::new(stream), Peer::Known(Caller::Socket { uid }))
        }
        Listener::Dashboard(listener) => {
            let (stream, _) = listener.accept().await?;
            Accepted::Ready(Box::new(stream), Peer::Dashboard(Default::default()))
        }
        Listener::Tcp(listener) => Accepted::Ready(
            Box::new(accept_tcp(listener).await?),
            Peer::Known(Caller::Tcp),
        ),
        Listener::Tls(listener, policy) => {
            Accepted::Tls(accept_tcp(listener).await?, Arc::clone(policy))
        }
    };
    Ok((permit, accepted))
}

/// Accepts a connection that ends by itself when the client's machine disappears. Otherwise the session of a
/// build client would stay for ever.
async fn accept_tcp(listener: &TcpListener) -> std::io::Result<TcpStream> {
    let (stream, _) = listener.accept().await?;
    stream.set_nodelay(true)?;
    sockopt::set_socket_keepalive(&stream, true)?;
    sockopt::set_tcp_keepidle(&stream, KEEPALIVE_INTERVAL)?;
    sockopt::set_tcp_keepintvl(&stream, KEEPALIVE_INTERVAL)?;
    Ok(stream)
}

/// Answers the requests of one connection. A session that takes the connection over continues in its own task.
pub(crate) async fn serve_connection<C: Directory>(
    stream: Box<dyn Transport>,
    peer: Peer,
    server: Arc<Server<C>>,
    shutdown: CancellationToken,
) {
    let serving = serve_http(stream, peer.clone(), Arc::clone(&server), shutdown);
    peer.while_valid(&*server.context, Box::pin(serving)).await;
}

async fn serve_http<C: Directory>(
    stream: Box<dyn Transport>,
    peer: Peer,
    server: Arc<Server<C>>,
    shutdown: CancellationToken,
) {
    let activity = Arc::new(Activity::default());
    let mut io = ConnectionIo::new(stream, Arc::clone(&activity));
    let begins_http2 = tokio::time::timeout(HEADER_TIMEOUT, io.begins_http2());
    let begins_http2 = tokio::select! {
        () = shutdown.cancelled() => return,
        begins = begins_http2 => begins,
    };
    match begins_http2 {
        Ok(Ok(false)) => {}
        Ok(Ok(true)) => {
            io.take_over(&[]);
            return http2::serve(io, peer, server, shutdown).await;
        }
        Ok(Err(_)) | Err(_) => return,
    }

    let service = {
        let activity = Arc::clone(&activity);
        let server = Arc::clone(&server);
        let peer = peer.clone();
        service_fn(move |request| {
            let exchange = activity.begin(&request);
            respond(
                Arc::clone(&server),
                peer.clone(),
                Arc::clone(&activity),
                request,
                exchange,
            )
            .boxed()
        })
    };
    let mut connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .half_close(false)
        .title_case_headers(true)
        .serve_connection(TokioIo::new(io), service);

    let ended = tokio::select! {
        ended = poll_fn(|task| connection.poll_without_shutdown(task)) => ended,
        () = shutdown.cancelled() => {
            std::pin::Pin::new(&mut connection).graceful_shutdown();
            let rest = poll_fn(|task| connection.poll_without_shutdown(task));
            match tokio::time::timeout(DRAIN_TIMEOUT, rest).await {
                Ok(ended) => ended,
                Err(_) => return,
            }
        }
    };

    let parts = connection.into_parts();
    let mut io = parts.io.into_inner();
    match (ended, activity.take_over()) {
        (Ok(()), Some(take_over)) => {
            io.take_over(&parts.read_buf);
            let session = run_session(io, take_over);
            tokio::spawn(async move { peer.while_valid(&*server.context, session).await });
        }
        (ended, _) => {
            if let Err(error) = ended {
                debug!(error = chain(&error), "API connection ended");
            }
            // Ignore errors, because closing the connection fails if the client has already closed
            // it.
            let _ = tokio::time::timeout(DRAIN_TIMEOUT, io.shutdown()).await;
        }
    }
}

async fn respond<C: Directory>(
    server: Arc<Server<C>>,
    peer: Peer,
    activity: Arc<Activity>,
    request: http::Request<Incoming>,
    exchange: Exchange,
) -> Result<http::Response<GuardedBody>, Infallible> {
    let Exchange {
        guard,
        watch,
        upgrade,
    } = exchange;
    let response = server.answer(&peer, request, watch, upgrade).await;
    Ok(activity.respond(response).map(|body| GuardedBody {
        body,
        _guard: guard,
    }))
}

/// Serves a connection that a handler has taken over.
async fn run_session(mut io: ConnectionIo, take_over: TakeOver) {
    match io.send_head(&take_over.head, take_over.reader).await {
        Ok(()) => (take_over.session)(io).await,
        Err(error) => debug!(%error, "API client left before its connection was taken over"),
    }
}

/// Data that all connections share. `C` is the context that all handlers share.
pub(crate) struct Server<C> {
    pub context: Arc<C>,
    pub router: Router<C>,
    /// `None` for requests from a manager, which has recorded them with their real caller.
    pub auditor: Option<Auditor>,
    pub grpc: Grpc,
    /// Value of the `Server` header.
    pub name: HeaderValue,
    /// Whether experimental features are enabled. If not, clients hide the commands that need them.
    pub experimental: bool,
}

impl<C: Directory> Server<C> {
    async fn answer(
        &self,
        peer: &Peer,
        request: http::Request<Incoming>,
        watch: BodyWatch,
        upgrade: Option<Upgrade>,
    ) -> Response {
        let method = request.method().clone();
        let path = request.uri().path().to_owned();
        let result = match AssertUnwindSafe(self.dispatch(peer, request, watch, upgrade))
            .catch_unwind()
            .await
        {
            Ok(result) => result,
            Err(_) => Err(Failure::new(
                shoal_proto::error::ErrorKind::Internal,
                format!(
                    "internal error while answering {method} {path}: see the log of the daemon"
                ),
            )
            .into()),
        };
        let mut answer = result.unwrap_or_else(|error| {
            let status = error.status().as_u16();
            let reason = error.message();
            if error.status().is_server_error() {
                warn!(%method, path, status, error = reason, "API request failed");
            } else {
                debug!(%method, path, status, error = reason, "API request refused");
            }
            response::error(&error)
        });
        self.stamp(&mut answer);
        answer
    }

    async fn dispatch(
        &self,
        peer: &Peer,
        request: http::Request<Incoming>,
        watch: BodyWatch,
        upgrade: Option<Upgrade>,
    ) -> Result<Response, ApiError> {
        let decoded = decode_path(request.uri().path());
        let (version, path) = split_path(&decoded);
        let version = version.check()?;
        let method = request.method().clone();
        debug!(%method, path, %version, "API request");
        let Some((route, mut params)) = self.router.find(&method, path) else {
            return Err(ApiError::not_found("page not found"));
        };
        let target = Target {
            method: &method,
            pattern: route.pattern,
            action: route.action,
            params: &mut params,
        };
        let (caller, record) = self.admit(peer, request.headers(), target).await?;

        let mut query = Query::parse(request.uri().query().unwrap_or(""));
        let outlives_client = outlives_client(&method, path);
        let (parts, body) = request.into_parts();
        let mut body = RequestBody::new(body, watch);
        if method == http::Method::POST && has_form(path, &query, &parts.headers) {
            query.prepend(&body.read(FORM_LIMIT_BYTES).await?);
        }
        let request = Request {
            caller,
            record: record.clone(),
            params,
            query,
            headers: parts.headers,
            version,
            body,
            upgrade,
        };
        let answer = (route.handler)(Arc::clone(&self.context), request);
        let answer = async move {
            let answer = answer.await;
            record.finish(answer.as_ref().map(Response::status));
            answer
        };
        if !outlives_client {
            return answer.await;
        }
        match tokio::spawn(answer).await {
            Ok(result) => result,
            Err(error) => match error.try_into_panic() {
                Ok(panic) => std::panic::resume_unwind(panic),
                Err(_) => Err(Failure::unavailable("the daemon is shutting down").into()),
            },
        }
    }

    /// Answers a call of the builder on a connection that began with HTTP/2.
    async fn answer_grpc(&self, peer: &Peer, request: http::Request<Incoming>) -> Response {
        // A build makes many calls, and only these change something.
        let (pattern, action) = match request.uri().path().rsplit('/').next() {
            Some("Solve") => ("/build", Action::Admin),
            Some("Prune") => ("/build/prune", Action::Admin),
            Some("UpdateBuildHistory") => ("/build/history/update", Action::Admin),
            _ => ("/grpc", Action::AdminRead),
        };
        let target = Target {
            method: &Method::POST,
            pattern,
            action,
            params: &mut [],
        };

        match self.admit(peer, request.headers(), target).await {
            Ok((_, record)) => {
                record.finish(Ok(http::StatusCode::OK));
                (self.grpc)(request).await
            }
            Err(error) => response::error(&error),
        }
    }

    /// Identifies the caller, checks its rights and begins its record. Every request passes here before its handler.
    async fn admit(
        &self,
        peer: &Peer,
        headers: &http::HeaderMap,
        target: Target<'_>,
    ) -> Result<(Caller, Record), ApiError> {
        let identity = peer.identify(&*self.context, headers).await;
        let caller = identity.as_ref().ok().map(|identity| &identity.caller);
        let record = match &self.auditor {
            Some(auditor) => auditor.begin(peer, caller, &target).await,
            None => Record::default(),
        };

        let refuse = |error: &ApiError| record.finish(Err(error));
        let identity = identity.inspect_err(refuse)?;
        access::check(&identity, target.action, target.params).inspect_err(refuse)?;
        Ok((identity.caller, record))
    }

    /// Adds the headers that every response has.
    fn stamp(&self, response: &mut Response) {
        let headers = response.headers_mut();
        headers.insert("api-version", HeaderValue::from_static(const_version()));
        headers.insert(
            "docker-experimental",
            HeaderValue::from_static(if self.experimental { "true" } else { "false" }),
        );
        headers.insert("ostype", HeaderValue::from_static(std::env::consts::OS));
        headers.insert(header::SERVER, self.name.clone());
    }
}

/// Returns [`crate::ApiVersion::MAX`] as text. A test checks that both are equal.
const fn const_version() -> &'static str {
    "1.51"
}

/// Returns whether the body of a `POST` request has parameters, as `curl -d signal=HUP` sends them. curl gives
/// archives and JSON the same content type, so only routes without such a body count.
fn has_form(path: &str, query: &Query, headers: &http::HeaderMap) -> bool {
    let kind = headers.get(header::CONTENT_TYPE).map(HeaderValue::as_bytes);
    let has_no_body = match path.rsplit('/').next() {
        Some("kill" | "stop" | "restart" | "rename" | "resize" | "wait" | "tag" | "prune") => true,
        _ => path == "/images/create" && query.get("fromSrc").is_none(),
    };
    has_no_body && kind.is_some_and(|kind| kind.starts_with(b"application/x-www-form-urlencoded"))
}

/// Returns whether a request is processed to its end even if its client disconnects. Requests that
/// change something are processed to their end, because an interrupted change, such as a
/// half-started container, would leave an incomplete state behind. Requests that read or wait end
/// when the client disconnects, and so do builds and plans.
fn outlives_client(method: &Method, path: &str) -> bool {
    let only_answers = path.ends_with("/wait") || path.ends_with("/plan") || path == "/build";
    match *method {
        Method::GET | Method::HEAD => false,
        Method::POST => !only_answers,
        _ => true,
    }
}
