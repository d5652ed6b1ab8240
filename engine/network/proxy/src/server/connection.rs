//! Serves one connection of a client.

use std::io::{self, Cursor};
use std::net::IpAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use http::{HeaderMap, HeaderValue, StatusCode};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use rustls::ServerConfig;
use rustls::server::Acceptor;
use shoal_proto::network::route::ProxyRecord;
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::time::{sleep, timeout};
use tokio_rustls::LazyConfigAcceptor;
use tokio_util::sync::CancellationToken;

use super::activity::Activity;
use super::http2::Http2;
use super::quota::{Exceeded, Permit};
use super::visitor::visitor;
use super::{Server, Stream, is_trusted};
use crate::limits;
use crate::request::decision::{Origin, Reply};
use crate::request::handle;
use crate::request::upload::Received;

const NO_CERTIFICATE: Reply = Reply::Text(
    StatusCode::SERVICE_UNAVAILABLE,
    "the host has no certificate yet\n",
);

type Serving = Pin<Box<dyn Future<Output = ()> + Send>>;

pub(crate) struct Connection {
    pub(crate) server: Arc<Server>,
    /// The index of the thread that serves the connection.
    pub(crate) worker: usize,
    pub(crate) activity: Activity,
    /// Cancelled when the client has to connect again, as when the process has lost the listener.
    pub(crate) closing: CancellationToken,
    pub(crate) address_text: HeaderValue,
    /// The peer, or the address that a TCP balancer has named.
    pub(super) address: IpAddr,
    pub(super) has_tls: bool,
    /// Whether a client that is no trusted proxy has got the provisional certificate.
    pub(super) is_only_for_challenges: AtomicBool,
    pub(super) _permit: Permit,
}

/// A request that is open until this is dropped.
pub(crate) struct OpenRequest {
    pub(crate) connection: Arc<Connection>,
    _permit: Permit,
}

impl Drop for OpenRequest {
    fn drop(&mut self) {
        self.connection.activity.close();
    }
}

impl Connection {
    pub(crate) fn origin(&self, settings: &ProxyRecord, headers: &HeaderMap) -> Origin {
        let is_trusted = is_trusted(settings, self.address);
        Origin {
            address: self.address,
            visitor: match is_trusted {
                true => visitor(self.address, headers, settings),
                false => self.address,
            },
            has_tls: self.has_tls,
            is_trusted,
            may_name_host: is_trusted && !settings.drops_forwarded_host,
            https_port: self.server.https_port.load(Relaxed),
        }
    }

    pub(crate) fn open_request(self: &Arc<Self>, origin: Origin) -> Result<OpenRequest, Reply> {
        if self.is_only_for_challenges.load(Relaxed) {
            // The next connection may get the real certificate.
            self.closing.cancel();
            return Err(NO_CERTIFICATE);
        }

        let client = (!origin.is_trusted).then_some(self.address);
        let permit = self.server.requests.take(client).map_err(|exceeded| {
            let status = match exceeded {
                Exceeded::Total => StatusCode::SERVICE_UNAVAILABLE,
                Exceeded::Client => StatusCode::TOO_MANY_REQUESTS,
            };
            Reply::Text(status, "too many requests are open\n")
        })?;

        self.activity.open();
        Ok(OpenRequest {
            connection: Arc::clone(self),
            _permit: permit,
        })
    }

    /// Each phase is boxed, so that an idle connection keeps only the memory of its protocol.
    pub(super) async fn serve(self: Arc<Self>, stream: TcpStream) {
        match Box::pin(timeout(limits::HANDSHAKE, self.negotiate(stream))).await {
            Ok(Ok((stream, true))) => self.serve_http2(stream).await,
            Ok(Ok((stream, false))) => self.serve_http1(stream).await,
            // Scanners fail all day, so this is not worth a line in a log.
            Ok(Err(_)) | Err(_) => {}
        }
    }

    /// Returns the stream of HTTP, and whether the client speaks HTTP/2.
    async fn negotiate(&self, mut stream: TcpStream) -> io::Result<(Box<dyn Stream>, bool)> {
        if self.has_tls {
            let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await?;
            let config = self.choose_tls(start.client_hello().server_name());
            let stream = start.into_stream(config).await?;
            let is_http2 = stream.get_ref().1.alpn_protocol() == Some(b"h2");
            return Ok((Box::new(stream), is_http2));
        }

        // Clients of gRPC begin with the preface of HTTP/2 even without TLS.
        let mut start = [0; 4];
        stream.read_exact(&mut start).await?;
        let (reader, writer) = stream.into_split();
        let stream = tokio::io::join(Cursor::new(start).chain(reader), writer);
        Ok((Box::new(stream), start == *b"PRI "))
    }

    /// Returns the provisional certificate's settings if the cluster has none for the name, and the
    /// client is a trusted proxy or could be a CDN that passes the authority's challenge on.
    fn choose_tls(&self, name: Option<&str>) -> Arc<ServerConfig> {
        let server = &self.server;
        if name.is_some_and(|name| server.certificates.find(name).is_some()) {
            return Arc::clone(&server.tls);
        }

        let routing = server.routing.load();
        if is_trusted(&routing.settings, self.address) {
            return Arc::clone(&server.provisional_tls);
        }

        let site = name.and_then(|name| routing.sites.find(name.trim_end_matches('.')));
        if routing.settings.acme_thumbprint.is_some() && site.is_some_and(|site| site.uses_acme) {
            self.is_only_for_challenges.store(true, Relaxed);
            return Arc::clone(&server.provisional_tls);
        }
        Arc::clone(&server.tls)
    }

    fn serve_http1(self: &Arc<Self>, stream: Box<dyn Stream>) -> Serving {
        let connection = Arc::clone(self);
        let service = service_fn(move |request: http::Request<_>| {
            handle(Arc::clone(&connection), request.map(Received::Http1))
        });
        let served = http1::Builder::new()
            // `Activity` limits the time for a head, without a timer for each request.
            .header_read_timeout(None)
            .max_header_size(limits::HEAD_BYTES)
            .max_buf_size(limits::BUFFER_BYTES)
            .serve_connection(TokioIo::new(stream), service)
            .with_upgrades();

        // While the process has routes, the next answer tells the client of a closed listener.
        let stopped = self.server.stopped.child_token();
        self.drive(served, stopped, |served| served.graceful_shutdown())
    }

    fn serve_http2(self: &Arc<Self>, stream: Box<dyn Stream>) -> Serving {
        let served = Http2::new(Arc::clone(self), stream);
        self.drive(served, self.closing.clone(), |served| {
            served.graceful_shutdown()
        })
    }

    /// Serves until the client closes. After `end` or too much idle time, open requests finish.
    fn drive<F: Future + Send + 'static>(
        self: &Arc<Self>,
        served: F,
        end: CancellationToken,
        shut_down: fn(Pin<&mut F>),
    ) -> Serving {
        let connection = Arc::clone(self);
        let mut served = Box::pin(served);
        Box::pin(async move {
            let activity = &connection.activity;
            let grace = tokio::select! {
                biased;
                _ = &mut served => return,
                () = activity.expired(limits::IDLE) => limits::GOODBYE,
                // A slow client can still be reading the last answer from the buffers.
                () = end.cancelled() => limits::IDLE,
            };

            shut_down(served.as_mut());
            let expired = async {
                // A request can have crossed the GOAWAY.
                sleep(limits::GOODBYE).await;
                activity.expired(grace).await;
            };
            tokio::select! {
                biased;
                _ = served => {}
                () = expired => {}
            }
        })
    }
}
