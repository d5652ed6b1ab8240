//! A registry in memory. A test can read the requests that it has received, and can answer some of
//! them itself.

use std::collections::HashMap;
use std::convert::Infallible;
use std::io;
use std::sync::Arc;

use bytes::Bytes;
use futures::StreamExt;
use http::{HeaderMap, Method, Request, Response, StatusCode};
use http_body_util::{BodyExt, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use serde_json::{Value, json};
use shoal_image::Digest;
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

/// A request that the registry has received.
#[derive(Debug, Clone)]
pub(crate) struct Seen {
    pub(crate) method: Method,
    pub(crate) path: String,
    pub(crate) query: String,
    pub(crate) headers: HeaderMap,
    pub(crate) body: Bytes,
}

impl Seen {
    pub(crate) fn header(&self, name: &str) -> &str {
        let value = self.headers.get(name);
        value.and_then(|value| value.to_str().ok()).unwrap_or("")
    }

    /// Returns whether the request downloads the blob with the given digest.
    pub(crate) fn gets(&self, digest: &Digest) -> bool {
        self.method == Method::GET && self.path.ends_with(&digest.to_string())
    }
}

/// An answer of the registry.
#[derive(Debug, Clone, Default)]
pub(crate) struct Reply {
    pub(crate) status: StatusCode,
    pub(crate) headers: Vec<(&'static str, String)>,
    pub(crate) body: Bytes,
    /// Number of bytes of the body after which the connection breaks.
    pub(crate) cut: Option<usize>,
}

impl Reply {
    pub(crate) fn new(status: u16, body: impl Into<Bytes>) -> Self {
        Self {
            status: StatusCode::from_u16(status).unwrap(),
            body: body.into(),
            ..Self::default()
        }
    }

    pub(crate) fn error(status: u16, code: &str) -> Self {
        let body = json!({ "errors": [{ "code": code, "message": code.to_lowercase() }] });
        Self::new(status, body.to_string())
    }

    pub(crate) fn header(mut self, name: &'static str, value: impl ToString) -> Self {
        self.headers.push((name, value.to_string()));
        self
    }
}

type Fault = Box<dyn FnMut(&Seen) -> Option<Reply> + Send>;

#[derive(Default)]
struct State {
    blobs: HashMap<String, Bytes>,
    /// Media type and content by repository and reference.
    manifests: HashMap<(String, String), (String, Bytes)>,
    seen: Vec<Seen>,
    fault: Option<Fault>,
}

pub(crate) struct Server {
    /// Address as it appears in references, such as `127.0.0.1:40000`.
    pub(crate) address: String,
    state: Arc<Mutex<State>>,
    _task: tokio_util::task::AbortOnDropHandle<()>,
}

/// A layer of a test image.
#[derive(Debug, Clone)]
pub(crate) struct TestLayer {
    pub(crate) unpacked: Digest,
    pub(crate) packed: Bytes,
}

impl TestLayer {
    pub(crate) fn digest(&self) -> Digest {
        Digest::of(&self.packed)
    }
}

impl Server {
    pub(crate) async fn start() -> Self {
        Self::with_tls("127.0.0.1", None).await
    }

    pub(crate) async fn with_tls(host: &str, tls: Option<TlsAcceptor>) -> Self {
        let listener = TcpListener::bind((host, 0)).await.unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let state: Arc<Mutex<State>> = Arc::default();
        let shared = Arc::clone(&state);
        let task = tokio::spawn(async move {
            loop {
                let Ok((stream, _)) = listener.accept().await else {
                    continue;
                };
                let (state, tls) = (Arc::clone(&shared), tls.clone());
                tokio::spawn(async move {
                    match tls {
                        Some(tls) => {
                            if let Ok(stream) = tls.accept(stream).await {
                                serve(TokioIo::new(stream), state).await;
                            }
                        }
                        None => serve(TokioIo::new(stream), state).await,
                    }
                });
            }
        });
        Self {
            address,
            state,
            _task: tokio_util::task::AbortOnDropHandle::new(task),
        }
    }

    /// Lets `fault` answer the requests for which it returns a reply.
    pub(crate) fn on_request(&self, fault: impl FnMut(&Seen) -> Option<Reply> + Send + 'static) {
        self.state.lock().fault = Some(Box::new(fault));
    }

    pub(crate) fn seen(&self) -> Vec<Seen> {
        self.state.lock().seen.clone()
    }

    /// Returns a full reference to an image in this registry.
    pub(crate) fn name(&self, rest: &str) -> String {
        format!("{}/{rest}", self.address)
    }

    pub(crate) fn blob(&self, bytes: impl Into<Bytes>) -> Value {
        let bytes = bytes.into();
        let digest = Digest::of(&bytes).to_string();
        let descriptor = json!({ "digest": digest, "size": bytes.len() });
        self.state.lock().blobs.insert(digest, bytes);
        descriptor
    }

    /// Stores a manifest or an index. Returns its descriptor.
    pub(crate) fn manifest(&self, repository: &str, tag: &str, kind: &str, text: String) -> Value {
        let digest = Digest::of(text.as_bytes()).to_string();
        let descriptor = json!({ "mediaType": kind, "digest": digest, "size": text.len() });
        let mut state = self.state.lock();
        for reference in [tag.to_owned(), digest] {
            let key = (repository.to_owned(), reference);
            let value = (kind.to_owned(), Bytes::from(text.clone()));
            state.manifests.insert(key, value);
        }
        descriptor
    }

    pub(crate) fn stored(&self, repository: &str, reference: &str) -> Option<(String, Bytes)> {
        let key = (repository.to_owned(), reference.to_owned());
        self.state.lock().manifests.get(&key).cloned()
    }

    /// Stores an image for the given architecture. Returns the descriptor of its manifest.
    pub(crate) fn image(
        &self,
        repository: &str,
        tag: &str,
        architecture: &str,
        layers: &[TestLayer],
    ) -> Value {
        let unpacked: Vec<_> = layers.iter().map(|layer| layer.unpacked).collect();
        let config = json!({
            "architecture": architecture,
            "os": "linux",
            "config": { "Labels": { "of": repository } },
            "rootfs": { "type": "layers", "diff_ids": unpacked },
        });
        let mut config = self.blob(config.to_string());
        config["mediaType"] = json!("application/vnd.oci.image.config.v1+json");
        let layers = layers.iter().map(|layer| {
            let mut layer = self.blob(layer.packed.clone());
            layer["mediaType"] = json!("application/vnd.oci.image.layer.v1.tar+gzip");
            layer
        });
        // Spaces and an annotation show whether the manifest keeps its bytes.
        let text = serde_json::to_string_pretty(&json!({
            "schemaVersion": 2,
            "mediaType": shoal_image::oci::MANIFEST,
            "config": config,
            "layers": layers.collect::<Vec<_>>(),
            "annotations": { "z": "1", "a": "2" },
        }));
        self.manifest(repository, tag, shoal_image::oci::MANIFEST, text.unwrap())
    }
}

async fn serve<I>(stream: I, state: Arc<Mutex<State>>)
where
    I: hyper::rt::Read + hyper::rt::Write + Unpin + Send + 'static,
{
    let service = service_fn(move |request: Request<Incoming>| {
        let state = Arc::clone(&state);
        async move {
            let (head, body) = request.into_parts();
            let body = body.collect().await.map(|body| body.to_bytes());
            let seen = Seen {
                method: head.method,
                path: head.uri.path().to_owned(),
                query: head.uri.query().unwrap_or_default().to_owned(),
                headers: head.headers,
                body: body.unwrap_or_default(),
            };
            let reply = state.lock().answer(&seen);
            Ok::<_, Infallible>(response(&seen.method, reply))
        }
    });
    // A broken connection is what some tests want.
    drop(
        hyper::server::conn::http1::Builder::new()
            .serve_connection(stream, service)
            .await,
    );
}

fn response(
    method: &Method,
    reply: Reply,
) -> Response<StreamBody<impl futures::Stream<Item = io::Result<Frame<Bytes>>> + use<>>> {
    let length = reply.body.len();
    let end = reply.cut.unwrap_or(length).min(length);
    let body = if *method == Method::HEAD {
        Bytes::new()
    } else {
        reply.body.slice(..end)
    };
    let mut response = Response::builder().status(reply.status);
    if !reply
        .headers
        .iter()
        .any(|(name, _)| *name == "transfer-encoding")
    {
        response = response.header("content-length", length);
    }
    for (name, value) in reply.headers {
        response = response.header(name, value);
    }
    let mut parts = vec![Ok(Frame::data(body))];
    if reply.cut.is_some() {
        parts.push(Err(io::ErrorKind::ConnectionReset.into()));
    }
    // A pause lets the client receive the first part before the connection breaks.
    let parts = futures::stream::iter(parts).then(|part| async {
        if part.is_err() {
            tokio::time::sleep(std::time::Duration::from_millis(20)).await;
        }
        part
    });
    response.body(StreamBody::new(parts)).unwrap()
}

impl State {
    fn answer(&mut self, seen: &Seen) -> Reply {
        self.seen.push(seen.clone());
        if let Some(fault) = &mut self.fault
            && let Some(reply) = fault(seen)
        {
            return reply;
        }
        let Some(rest) = seen.path.strip_prefix("/v2/") else {
            return Reply::error(404, "NOT_FOUND");
        };
        if rest.is_empty() {
            return Reply::new(200, "{}");
        }
        if let Some((repository, reference)) = rest.split_once("/manifests/") {
            return self.manifests(seen, repository, reference);
        }
        if let Some((repository, _)) = rest.split_once("/blobs/uploads/") {
            return self.uploads(seen, repository);
        }
        if let Some((_, digest)) = rest.split_once("/blobs/") {
            return match self.blobs.get(digest) {
                Some(bytes) => part(seen, bytes),
                None => Reply::error(404, "BLOB_UNKNOWN"),
            };
        }
        if let Some(repository) = rest.strip_suffix("/tags/list") {
            let tags = self.manifests.keys().filter(|(name, _)| name == repository);
            let tags = tags.map(|(_, tag)| tag).filter(|tag| !tag.contains(':'));
            return Reply::new(200, json!({ "tags": tags.collect::<Vec<_>>() }).to_string());
        }
        Reply::error(404, "NOT_FOUND")
    }

    fn manifests(&mut self, seen: &Seen, repository: &str, reference: &str) -> Reply {
        if seen.method == Method::PUT {
            let digest = Digest::of(&seen.body).to_string();
            let value = (seen.header("content-type").to_owned(), seen.body.clone());
            for reference in [reference.to_owned(), digest] {
                let key = (repository.to_owned(), reference);
                self.manifests.insert(key, value.clone());
            }
            return Reply::new(201, "");
        }
        match self
            .manifests
            .get(&(repository.to_owned(), reference.to_owned()))
        {
            Some((kind, bytes)) => Reply::new(200, bytes.clone())
                .header("content-type", kind)
                .header("docker-content-digest", Digest::of(bytes)),
            None => Reply::error(404, "MANIFEST_UNKNOWN"),
        }
    }

    fn uploads(&mut self, seen: &Seen, repository: &str) -> Reply {
        let value = |name: &str| {
            let mut pairs = seen
                .query
                .split('&')
                .filter_map(|pair| pair.split_once('='));
            let found = pairs.find(|(key, _)| *key == name);
            found.map(|(_, value)| value.replace("%3A", ":").replace("%2F", "/"))
        };
        if seen.method == Method::POST {
            let mounted = value("mount").filter(|digest| self.blobs.contains_key(digest));
            return match mounted {
                Some(_) => Reply::new(201, ""),
                None => {
                    let place = format!("/v2/{repository}/blobs/uploads/1?state=a%2Bb");
                    Reply::new(202, "").header("location", place)
                }
            };
        }
        let digest = Digest::of(&seen.body).to_string();
        if value("digest").as_ref() != Some(&digest) || value("state").as_deref() != Some("a%2Bb") {
            return Reply::error(400, "DIGEST_INVALID");
        }
        self.blobs.insert(digest, seen.body.clone());
        Reply::new(201, "")
    }
}

/// Answers a request for a blob or for a range of it.
pub(crate) fn part(seen: &Seen, bytes: &Bytes) -> Reply {
    let range = seen.header("range").strip_prefix("bytes=");
    let Some((start, end)) = range.and_then(|range| range.split_once('-')) else {
        return Reply::new(200, bytes.clone());
    };
    let start: usize = start.parse().unwrap();
    let end: usize = end.parse().unwrap();
    let range = format!("bytes {start}-{end}/{}", bytes.len());
    Reply::new(206, bytes.slice(start..=end)).header("content-range", range)
}
