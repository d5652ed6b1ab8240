//! HTTP connections to the daemon. Idle connections are kept for later requests.

use anyhow::Context as _;
use http_body_util::BodyExt as _;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::Incoming;
use hyper::client::conn::http1::{SendRequest, handshake};
use hyper_util::rt::TokioIo;
use tokio::sync::Mutex;

use super::endpoint::{Endpoint, Stream};
use super::request::Payload;

pub(super) type Body = UnsyncBoxBody<bytes::Bytes, std::io::Error>;

/// Most connections that are kept. The dashboard sends several requests at a time, and over ssh each
/// new connection is a login.
const KEPT_LIMIT: usize = 8;

/// Opens connections to one daemon, and uses them again.
#[derive(Debug)]
pub(super) struct Connections {
    endpoint: Endpoint,
    /// The connection that was used last is at the end. Some may still be receiving a body.
    kept: Mutex<Vec<SendRequest<Body>>>,
}

impl Connections {
    pub(super) fn new(endpoint: Endpoint) -> Self {
        Self {
            endpoint,
            kept: Mutex::default(),
        }
    }

    /// Sends a request and returns the response's headers and unread body. The connection can be
    /// used again after the body has been read to its end.
    pub(super) async fn send(
        &self,
        method: http::Method,
        path_and_query: &str,
        headers: &[(&str, String)],
        payload: Payload,
    ) -> anyhow::Result<http::Response<Incoming>> {
        let mut builder = http::Request::builder()
            .method(method)
            .uri(format!("{}{path_and_query}", self.endpoint.base_path()))
            .header("host", self.endpoint.host_header())
            .header("user-agent", "shoal");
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

        let mut kept = self.kept.lock().await;
        if kept.len() == KEPT_LIMIT {
            kept.remove(0);
        }
        kept.push(sender);
        Ok(response)
    }

    /// Returns a kept connection if one can take a request, otherwise opens a new connection.
    async fn sender(&self) -> anyhow::Result<SendRequest<Body>> {
        let mut kept = self.kept.lock().await;
        kept.retain(|sender| !sender.is_closed());
        if let Some(index) = kept.iter().rposition(SendRequest::is_ready) {
            return Ok(kept.remove(index));
        }
        drop(kept);

        start(self.endpoint.connect().await?).await
    }
}

async fn start(stream: Box<dyn Stream>) -> anyhow::Result<SendRequest<Body>> {
    let (sender, connection) = handshake(TokioIo::new(stream))
        .await
        .context("cannot start HTTP on the connection")?;
    tokio::spawn(async move {
        // Ignore the error here, because the request that uses the connection also returns it.
        let _ = connection.with_upgrades().await;
    });
    Ok(sender)
}

pub(super) fn full(bytes: bytes::Bytes) -> Body {
    http_body_util::Full::new(bytes)
        .map_err(|never| match never {})
        .boxed_unsync()
}
