//! HTTP connections to the daemon. Idle connections are kept for later requests.

use anyhow::Context as _;
use futures::FutureExt as _;
use http_body_util::BodyExt as _;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use super::escape;
use super::request::Payload;
use crate::endpoint::{Endpoint, Stream};

pub(super) type Body = UnsyncBoxBody<bytes::Bytes, std::io::Error>;
pub(super) type Response = http::Response<Incoming>;

/// Most connections that are kept. The dashboard sends several requests at a time, and over ssh each
/// new connection starts a program on both machines.
const KEPT_LIMIT: usize = 8;

/// Opens connections to one daemon, and uses them again.
#[derive(Debug)]
pub(super) struct Connections {
    endpoint: Endpoint,
    /// The connection that was used last is at the end. Some may still be receiving a body.
    kept: Mutex<Vec<SendRequest<Body>>>,
    /// Closes the connections that have been opened so far.
    closing: Mutex<CancellationToken>,
}

impl Connections {
    pub(super) fn new(endpoint: Endpoint) -> Self {
        Self {
            endpoint,
            kept: Mutex::default(),
            closing: Mutex::default(),
        }
    }

    pub(super) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// Returns whether the daemon has left a kept connection open.
    pub(super) fn has_open(&self) -> bool {
        self.kept.lock().iter().any(|sender| !sender.is_closed())
    }

    /// Makes all unfinished requests and responses fail. Hijacked connections stay open.
    pub(super) fn close_all(&self) {
        std::mem::take(&mut *self.closing.lock()).cancel();
    }

    /// Sends a request and returns the response's headers and unread body. The connection can be
    /// used again after the body has been read to its end.
    pub(super) async fn send(
        &self,
        method: http::Method,
        path_and_query: &str,
        headers: &[(&str, String)],
        payload: Payload,
    ) -> anyhow::Result<Response> {
        let author = (method == http::Method::POST).then(|| escape(&self.endpoint.author()));
        let mut builder = http::Request::builder()
            .method(method)
            .uri(format!("{}{path_and_query}", self.endpoint.base_path()))
            .header("host", self.endpoint.host_header())
            .header("user-agent", "shoal");
        if let Some(author) = author {
            builder = builder.header("shoal-author", author);
        }
        for (name, value) in headers {
            builder = builder.header(*name, value);
        }

        if let Some(kind) = payload.content_type() {
            builder = builder.header("content-type", kind);
        }

        let request = builder
            .body(payload.into_body())
            .context("cannot build the request")?;
        let mut sender = self.sender().await?;
        let response = sender
            .send_request(request)
            .await
            .map_err(|error| self.endpoint.explain(error.into()))?;

        let mut kept = self.kept.lock();
        if kept.len() == KEPT_LIMIT {
            kept.remove(0);
        }
        kept.push(sender);
        Ok(response)
    }

    /// Returns a kept connection if one can take a request, otherwise opens a new connection.
    async fn sender(&self) -> anyhow::Result<SendRequest<Body>> {
        if let Some(sender) = self.take_idle() {
            return Ok(sender);
        }

        let closing = self.closing.lock().clone();
        start(self.endpoint.connect().await?, closing).await
    }

    fn take_idle(&self) -> Option<SendRequest<Body>> {
        let mut kept = self.kept.lock();
        kept.retain(|sender| !sender.is_closed());
        let index = kept.iter().rposition(SendRequest::is_ready)?;
        Some(kept.remove(index))
    }
}

async fn start(
    stream: Box<dyn Stream>,
    closing: CancellationToken,
) -> anyhow::Result<SendRequest<Body>> {
    let (sender, connection) = handshake(TokioIo::new(stream))
        .await
        .context("cannot start HTTP on the connection")?;
    // Ignore the error here, because the request that uses the connection also returns it.
    let served = connection.with_upgrades().map(drop).boxed();
    tokio::spawn(closing.run_until_cancelled_owned(served));
    Ok(sender)
}

pub(super) fn full(bytes: bytes::Bytes) -> Body {
    http_body_util::Full::new(bytes)
        .map_err(|never| match never {})
        .boxed_unsync()
}
