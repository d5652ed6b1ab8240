//! HTTP/2 on the API's sockets, which gRPC needs.
//!
//! A connection becomes one in two ways: by a request with `Upgrade: h2c` (`POST /grpc`), or because the
//! client begins with HTTP/2 at once.

use std::convert::Infallible;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use http::header;
use hyper::body::Incoming;
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use shoal_proto::error::chain;
use tokio_util::sync::CancellationToken;
use tracing::debug;

use super::activity::Activity;
use super::{ConnectionIo, DRAIN_TIMEOUT, Server};
use crate::access::{Directory, Peer};
use crate::error::ApiError;
use crate::response::{self, Response};

/// Bytes that a client may send ahead on one stream. Build contexts arrive as fast as the socket is only
/// if the client need not wait for permission.
const STREAM_WINDOW_BYTES: u32 = 8 << 20;
/// Bytes that a client may send ahead on all streams.
const CONNECTION_WINDOW_BYTES: u32 = 32 << 20;
/// Longest list of headers that a client may send. The metadata of a session lists all its methods.
const HEADERS_LIMIT_BYTES: u32 = 1 << 20;

/// Answers the gRPC requests of all connections.
pub(crate) type Grpc =
    Arc<dyn Fn(http::Request<Incoming>) -> BoxFuture<'static, Response> + Send + Sync>;

/// Serves a connection on which the client begins with HTTP/2, without an upgrade. It carries gRPC and
/// every other request of the API that does not take its connection over.
pub(super) async fn serve<C: Directory>(
    io: ConnectionIo,
    peer: Peer,
    server: Arc<Server<C>>,
    shutdown: CancellationToken,
) {
    let answer = move |request: http::Request<Incoming>| {
        let server = Arc::clone(&server);
        let peer = peer.clone();
        if is_grpc(&request) {
            return async move { server.answer_grpc(&peer, request).await }.boxed();
        }
        let exchange = Arc::new(Activity::default()).begin(&request);
        async move { server.answer(&peer, request, exchange.watch, None).await }.boxed()
    };
    run(io, answer, shutdown).await;
}

/// Serves a connection that carries only gRPC.
pub(crate) async fn serve_grpc(io: ConnectionIo, grpc: Grpc) {
    let answer = move |request: http::Request<Incoming>| {
        if is_grpc(&request) {
            return grpc(request);
        }
        let refused = ApiError::invalid("only gRPC requests are possible on this connection");
        futures::future::ready(response::error(&refused)).boxed()
    };
    run(io, answer, CancellationToken::new()).await;
}

async fn run(
    io: ConnectionIo,
    answer: impl Fn(http::Request<Incoming>) -> BoxFuture<'static, Response>,
    shutdown: CancellationToken,
) {
    let service = service_fn(move |request| answer(request).map(Ok::<_, Infallible>));
    let connection = http2::Builder::new(TokioExecutor::new())
        .initial_stream_window_size(STREAM_WINDOW_BYTES)
        .initial_connection_window_size(CONNECTION_WINDOW_BYTES)
        .max_header_list_size(HEADERS_LIMIT_BYTES)
        .serve_connection(TokioIo::new(io), service);
    tokio::pin!(connection);

    let ended = tokio::select! {
        ended = &mut connection => ended,
        () = shutdown.cancelled() => {
            connection.as_mut().graceful_shutdown();
            match tokio::time::timeout(DRAIN_TIMEOUT, connection).await {
                Ok(ended) => ended,
                Err(_) => return,
            }
        }
    };
    if let Err(error) = ended {
        debug!(error = chain(&error), "HTTP/2 connection ended");
    }
}

fn is_grpc(request: &http::Request<Incoming>) -> bool {
    request
        .headers()
        .get(header::CONTENT_TYPE)
        .is_some_and(|kind| kind.as_bytes().starts_with(b"application/grpc"))
}
