//! HTTPS to an ACME server. The client of instant-acme has no timeouts and no bounds, and drops `Retry-After` of errors.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::future::BoxFuture;
use http::header::RETRY_AFTER;
use http::{HeaderValue, Method, Request, Response, StatusCode};
use http_body_util::BodyExt;
use instant_acme::{AccountBuilder, BodyWrapper, BytesResponse, HttpClient, Problem};
use rustls::client::WantsClientCert;
use rustls::{ClientConfig, ConfigBuilder, RootCertStore, WantsVerifier};
use shoal_proto::error::chain;

use crate::error::{Error, Loss, RetryAfter};
use crate::inspect::certificates;

const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
const MAX_ANSWER_BYTES: usize = 256 << 10;
/// The pause between two questions about a renewal, if the server names none.
const DEFAULT_PAUSE: HeaderValue = HeaderValue::from_static("21600");
/// The pause after a rate limit, if the server names none. Other passing errors are repeated within seconds.
const DEFAULT_LIMIT_PAUSE: RetryAfter = RetryAfter::Delay(Duration::from_mins(15));

/// An ACME server, and the means to reach it.
#[derive(Debug, Clone)]
pub struct Server {
    pub(crate) directory: String,
    client: reqwest::Client,
}

impl Server {
    /// Trusts the roots of the system, and `roots` in PEM format. Reads files, so it blocks for a moment.
    pub fn new(directory: &str, roots: Option<&str>) -> Result<Self, Error> {
        // instant-acme panics over an invalid URL.
        let uri = directory.parse::<http::Uri>();
        let uri = uri.map_err(|_| Error::new(format!("{directory:?} is not a URL")))?;

        let mut trusted = RootCertStore::empty();
        trusted.add_parsable_certificates(rustls_native_certs::load_native_certs().certs);
        if let Some(text) = roots
            && trusted.add_parsable_certificates(certificates(text)).0 == 0
        {
            return Err(Error::new(
                "the config of --acme-root has no certificate in PEM format",
            ));
        }

        let mut builder = client_builder(|tls| tls.with_root_certificates(trusted))?;
        if uri.host() == Some("localhost") {
            // The proxy of the environment has another localhost.
            builder = builder.no_proxy();
        }
        let client = builder.https_only(true).timeout(REQUEST_TIMEOUT).build();
        Ok(Self {
            directory: directory.to_owned(),
            client: client.map_err(|error| Error::new(chain(&error)))?,
        })
    }

    pub(crate) fn accounts(&self) -> AccountBuilder {
        instant_acme::Account::builder_with_http(Box::new(self.clone()))
    }

    async fn send(&self, request: Request<BodyWrapper<Bytes>>) -> Result<BytesResponse, Error> {
        let (head, body) = request.into_parts();
        let Ok(body) = body.collect().await;
        let url = head.uri.to_string();
        let unreachable = |error: reqwest::Error| {
            Error::new(format!(
                "cannot reach {url}: {}",
                chain(&error.without_url())
            ))
        };

        let request = self.client.request(head.method.clone(), &url);
        let request = request.headers(head.headers).body(body.to_bytes());
        let mut answer = request.send().await.map_err(unreachable)?;
        let body = read(&mut answer, MAX_ANSWER_BYTES).await;
        let body = body.map_err(unreachable)?;
        let body = body.ok_or_else(|| Error::new(format!("the answer of {url} is too large")))?;

        let header = answer.headers().get(RETRY_AFTER);
        let retry_after = header.and_then(|value| RetryAfter::parse(value.to_str().ok()?));
        if let Some(error) = refusal(&head.method, &url, answer.status(), &body) {
            let is_limit = answer.status() == StatusCode::TOO_MANY_REQUESTS;
            return Err(Error {
                retry_after: retry_after.or(is_limit.then_some(DEFAULT_LIMIT_PAUSE)),
                ..error
            });
        }

        let (mut parts, ()) = Response::new(()).into_parts();
        parts.status = answer.status();
        parts.headers = answer.headers().clone();
        if retry_after.is_none() {
            // instant-acme panics over a huge delay, and refuses information on a renewal that has none.
            parts.headers.remove(RETRY_AFTER);
            if head.method == Method::GET {
                parts.headers.insert(RETRY_AFTER, DEFAULT_PAUSE);
            }
        }
        Ok(BytesResponse {
            parts,
            body: Box::new(body),
        })
    }
}

impl HttpClient for Server {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, instant_acme::Error>> {
        let server = self.clone();
        Box::pin(async move {
            let answer = server.send(request).await;
            answer.map_err(|error| instant_acme::Error::Other(Box::new(error)))
        })
    }
}

/// Returns `None` for the answers that instant-acme must see: a success, and the refusal of a nonce, which it repeats.
fn refusal(method: &Method, url: &str, status: StatusCode, body: &[u8]) -> Option<Error> {
    if status.is_success() {
        return None;
    }

    let problem = serde_json::from_slice::<Problem>(body).ok();
    let error = match problem.filter(|problem| problem.r#type.is_some()) {
        Some(_) if method == Method::POST && status == StatusCode::BAD_REQUEST => return None,
        Some(problem) => Error::from(&problem),
        None => Error::new(format!("{url} answers with {status}")),
    };
    Some(match status {
        StatusCode::NOT_FOUND | StatusCode::GONE if method == Method::POST => match error.loss {
            Loss::Nothing => error.losing(Loss::Order),
            _ => error,
        },
        // Only the server's refusal of a signed request says something about the order.
        _ if method != Method::POST || !status.is_client_error() => error.losing(Loss::Nothing),
        _ => error,
    })
}

/// `trust` chooses the certificates that the client accepts.
pub(crate) fn client_builder(
    trust: impl FnOnce(
        ConfigBuilder<ClientConfig, WantsVerifier>,
    ) -> ConfigBuilder<ClientConfig, WantsClientCert>,
) -> Result<reqwest::ClientBuilder, Error> {
    let provider = Arc::new(rustls::crypto::aws_lc_rs::default_provider());
    let tls = ClientConfig::builder_with_provider(provider)
        .with_safe_default_protocol_versions()
        .map_err(|error| Error::new(chain(&error)))?;
    let tls = trust(tls).with_no_client_auth();
    Ok(reqwest::Client::builder()
        .tls_backend_preconfigured(tls)
        .redirect(reqwest::redirect::Policy::none()))
}

/// Returns `None` if the body is longer than the limit.
pub(crate) async fn read(
    answer: &mut reqwest::Response,
    limit_bytes: usize,
) -> reqwest::Result<Option<Bytes>> {
    let mut body = Vec::new();
    while let Some(chunk) = answer.chunk().await? {
        if body.len() + chunk.len() > limit_bytes {
            return Ok(None);
        }
        body.extend_from_slice(&chunk);
    }
    Ok(Some(body.into()))
}
