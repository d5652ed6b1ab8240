//! Tasks and clients on loopback. The tests of the process use this file too.

use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;
use http::{HeaderValue, Request, Response, StatusCode};
use http_body_util::combinators::BoxBody;
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::client::conn::{http1, http2};
use hyper::service::service_fn;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;
use shoal_proto::network::route::{KeyPair, Private};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

pub(crate) const HOST: &str = "shop.test";

pub(crate) type Payload = BoxBody<Bytes, io::Error>;

#[derive(Debug, Default)]
pub(crate) struct Seen {
    /// The method and the target of each request.
    pub(crate) requests: Vec<String>,
    pub(crate) open_connections: usize,
    pub(crate) all_connections: usize,
}

/// A server that answers with the head of the request, except for some paths.
pub(crate) struct Task {
    pub(crate) port: u16,
    pub(crate) seen: watch::Sender<Seen>,
}

impl Task {
    pub(crate) async fn start() -> Self {
        Self::on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).await.unwrap())
    }

    pub(crate) fn on(listener: TcpListener) -> Self {
        let port = listener.local_addr().unwrap().port();
        let seen = watch::Sender::new(Seen::default());
        let shared = seen.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(serve(stream, shared.clone()));
            }
        });
        Self { port, seen }
    }

    pub(crate) fn requests(&self) -> Vec<String> {
        self.seen.borrow().requests.clone()
    }

    pub(crate) async fn until(&self, condition: impl FnMut(&Seen) -> bool) {
        self.seen.subscribe().wait_for(condition).await.unwrap();
    }
}

async fn serve(stream: TcpStream, seen: watch::Sender<Seen>) {
    stream.set_nodelay(true).unwrap();
    seen.send_modify(|seen| {
        seen.open_connections += 1;
        seen.all_connections += 1;
    });
    let service = service_fn(|request: Request<Incoming>| {
        let line = format!("{} {}", request.method(), request.uri().path());
        seen.send_modify(|seen| seen.requests.push(line));
        answer(request)
    });

    let server = auto::Builder::new(TokioExecutor::new());
    let _ = server
        .serve_connection_with_upgrades(TokioIo::new(stream), service)
        .await;
    seen.send_modify(|seen| seen.open_connections -= 1);
}

async fn answer(mut request: Request<Incoming>) -> io::Result<Response<Payload>> {
    let mut response = Response::new(text(""));
    match request.uri().path() {
        "/crash" => return Err(io::ErrorKind::Other.into()),
        "/hang" => std::future::pending().await,
        "/fail" => *response.status_mut() = StatusCode::INTERNAL_SERVER_ERROR,
        "/echo" => {
            let content_type = request.headers_mut().remove("content-type");
            response
                .headers_mut()
                .extend(content_type.map(|value| (http::header::CONTENT_TYPE, value)));
            *response.body_mut() = request.into_body().map_err(io::Error::other).boxed();
        }
        "/socket" => {
            *response.status_mut() = StatusCode::SWITCHING_PROTOCOLS;
            response
                .headers_mut()
                .insert("upgrade", HeaderValue::from_static("websocket"));
            tokio::spawn(async move {
                let stream = TokioIo::new(hyper::upgrade::on(request).await.ok()?);
                let (mut reader, mut writer) = tokio::io::split(stream);
                tokio::io::copy(&mut reader, &mut writer).await.ok()
            });
        }
        _ => {
            let (head, body) = request.into_parts();
            let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
            let mut lines = format!("{} {} {:?}\n", head.method, head.uri, head.version);
            for (name, value) in &head.headers {
                lines += &format!("{name}: {}\n", value.to_str().unwrap());
            }
            *response.body_mut() = text(&format!("{lines}\n{}", body.escape_ascii()));
        }
    }
    Ok(response)
}

pub(crate) fn text(text: &str) -> Payload {
    Full::from(text.to_owned())
        .map_err(io::Error::other)
        .boxed()
}

pub(crate) fn self_signed(host: &str) -> KeyPair {
    let made = rcgen::generate_simple_self_signed([host.to_owned()]).unwrap();
    KeyPair {
        chain: Private(made.cert.pem()),
        key: Private(made.signing_key.serialize_pem()),
    }
}

pub(crate) async fn connect_tls(
    address: SocketAddr,
    host: &str,
    trusted: &KeyPair,
    protocol: &str,
) -> io::Result<TlsStream<TcpStream>> {
    let mut roots = rustls::RootCertStore::empty();
    roots
        .add(CertificateDer::from_pem_slice(trusted.chain.0.as_bytes()).unwrap())
        .unwrap();
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let mut config = rustls::ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .unwrap()
        .with_root_certificates(roots)
        .with_no_client_auth();
    config.alpn_protocols = vec![protocol.into()];

    let stream = TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    let connector = TlsConnector::from(Arc::new(config));
    connector
        .connect(host.to_owned().try_into().unwrap(), stream)
        .await
}

pub(crate) enum Client {
    Http1(http1::SendRequest<Payload>),
    Http2(http2::SendRequest<Payload>),
}

impl Client {
    pub(crate) async fn over(
        stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static,
        is_http2: bool,
    ) -> Self {
        let stream = TokioIo::new(stream);
        if is_http2 {
            let (sender, connection) = http2::handshake(TokioExecutor::new(), stream)
                .await
                .unwrap();
            tokio::spawn(connection);
            return Self::Http2(sender);
        }

        let (sender, connection) = http1::handshake(stream).await.unwrap();
        tokio::spawn(connection.with_upgrades());
        Self::Http1(sender)
    }

    /// Adds the host to a request that has only a path.
    pub(crate) async fn send(&mut self, mut request: Request<Payload>) -> Response<Incoming> {
        match self {
            Self::Http1(sender) => {
                request
                    .headers_mut()
                    .insert("host", HeaderValue::from_static(HOST));
                sender.ready().await.unwrap();
                sender.send_request(request).await.unwrap()
            }
            Self::Http2(sender) => {
                *request.uri_mut() = format!("https://{HOST}{}", request.uri()).parse().unwrap();
                sender.send_request(request).await.unwrap()
            }
        }
    }

    /// Returns the status and the body. A POST gets a body.
    pub(crate) async fn ask(&mut self, method: &str, path: &str) -> (u16, String) {
        let body = text(if method == "POST" { "order" } else { "" });
        let request = Request::builder().method(method).uri(path).body(body);
        read(self.send(request.unwrap()).await).await
    }
}

pub(crate) async fn read(response: Response<Incoming>) -> (u16, String) {
    let status = response.status().as_u16();
    let body = response.into_body().collect().await.unwrap().to_bytes();
    (status, String::from_utf8(body.into()).unwrap())
}
