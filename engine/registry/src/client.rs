//! Requests to one repository of a registry: authentication, redirects, and the requests of the OCI
//! distribution specification.

mod lists;

use std::time::Duration;

use http::header::{
    ACCEPT, AUTHORIZATION, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, HeaderMap, HeaderName,
    HeaderValue, LINK, LOCATION, RANGE,
};
use http::{Method, StatusCode};
use reqwest::{Body, Response, Url};
use shoal_image::Digest;
use shoal_image::oci::document::LONGEST_DOCUMENT;
use shoal_image::oci::{DOCKER_INDEX, DOCKER_MANIFEST, Descriptor, INDEX, MANIFEST};
use shoal_kit::call_format;
use shoal_proto::error::Failure;
use shoal_proto::level::LEVEL;
use tokio::sync::OnceCell;
use tokio::time::timeout;

use crate::auth::Auth;
use crate::body::next_chunk;
use crate::challenge::Challenge;
use crate::endpoint::{Endpoint, Role, host_of};
use crate::error::{RegistryError, read_error};
use crate::scope::repository_at;

/// Time to wait for the beginning of an answer.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(60);

/// Time to wait for the beginning of a blob from the registry itself, which may first load it or scan it for viruses.
const BLOB_TIMEOUT: Duration = Duration::from_secs(300);

/// Time to wait for the next bytes of an answer.
pub(crate) const READ_TIMEOUT: Duration = Duration::from_secs(30);

/// Maximum size of a manifest in bytes. Registries have the same limit.
const LONGEST_MANIFEST: usize = 4 << 20;

/// Longest time that a busy registry can delay a request or a download, all attempts together.
pub(crate) const LONGEST_WAIT: Duration = Duration::from_secs(300);

/// Maximum number of redirects for one request.
const MAX_REDIRECTS: usize = 5;

/// Header with the digest of a manifest.
pub(crate) const DIGEST: HeaderName = HeaderName::from_static("docker-content-digest");

/// Header by which a node tells that it has signatures for a manifest.
pub(crate) const SIGNED: HeaderName = HeaderName::from_static("shoal-signed");

/// One repository at one server.
#[derive(Debug)]
pub(crate) struct Repository {
    endpoint: Endpoint,
    /// Name without the registry, such as `library/busybox`.
    path: String,
    auth: Auth,
    /// Maximum number of attempts while the registry is busy.
    attempts: usize,
    /// The URL to which `/v2/` leads, and its challenge; `None` if it asks for no login.
    root: OnceCell<Option<(Url, Challenge)>>,
}

/// A manifest or an index as the registry has sent it.
#[derive(Debug, Clone)]
pub(crate) struct Manifest {
    /// Media type that the registry has announced; empty if that is no type of a manifest.
    pub(crate) media_type: String,
    pub(crate) digest: Digest,
    pub(crate) bytes: Vec<u8>,
    /// Whether the sender is another node, and has announced signatures.
    pub(crate) is_signed: bool,
}

/// Place for a new blob.
#[derive(Debug)]
pub(crate) enum Upload {
    /// The registry has taken the blob from another repository.
    Mounted,
    /// The blob must be sent to this URL.
    At(Url),
}

/// Creates the body of a request. Called again if the request must be repeated.
type NewBody<'a> = &'a (dyn Fn() -> Result<Body, Failure> + Send + Sync);

struct Call<'a> {
    method: Method,
    url: Url,
    headers: HeaderMap,
    /// Rights that the request needs.
    scopes: Vec<String>,
    body: Option<NewBody<'a>>,
    /// Whether the body is a whole blob. The caller watches its progress.
    is_upload: bool,
    /// Whether the caller itself repeats the request after a failure.
    is_single: bool,
}

impl Call<'_> {
    fn get(url: Url, scopes: Vec<String>) -> Self {
        Self {
            method: Method::GET,
            url,
            headers: HeaderMap::new(),
            scopes,
            body: None,
            is_upload: false,
            is_single: false,
        }
    }
}

impl Repository {
    pub(crate) fn new(endpoint: Endpoint, path: &str, auth: Auth, attempts: usize) -> Self {
        Self {
            endpoint,
            path: path.to_owned(),
            auth,
            attempts,
            root: OnceCell::new(),
        }
    }

    pub(crate) fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    pub(crate) fn auth(&self) -> &Auth {
        &self.auth
    }

    fn call(&self, method: Method, rest: &str, actions: &str) -> Result<Call<'_>, RegistryError> {
        let url = self.endpoint.url(&format!("{}/{rest}", self.path));
        let mut url = url.ok_or(RegistryError::Redirect)?;
        if let Some((key, value)) = &self.endpoint.parameter {
            url.query_pairs_mut().append_pair(key, value);
        }
        let name = repository_at(&self.endpoint, &self.path);
        let scopes = vec![format!("repository:{name}:{actions}")];
        Ok(Call {
            method,
            ..Call::get(url, scopes)
        })
    }

    /// Sends a request, and returns the answer when its head has arrived.
    async fn send(&self, call: Call<'_>) -> Result<Response, RegistryError> {
        self.repeat(call, |response| std::future::ready(Ok(response)))
            .await
    }

    /// Sends a request, and returns the headers and the body of the answer, which has at most `limit` bytes.
    async fn fetch(
        &self,
        call: Call<'_>,
        limit: usize,
    ) -> Result<(HeaderMap, Vec<u8>), RegistryError> {
        let read = |response: Response| async move {
            let headers = response.headers().clone();
            Ok((headers, read_whole(response, limit).await?))
        };
        self.repeat(call, read).await
    }

    /// Sends a request and reads the answer. Repeats both after a broken connection, and while the registry is busy,
    /// for as long as the registry asks for. Mirrors get one attempt, because the registry itself has the same images.
    async fn repeat<T, F: Future<Output = Result<T, RegistryError>>>(
        &self,
        call: Call<'_>,
        read: impl Fn(Response) -> F,
    ) -> Result<T, RegistryError> {
        let mut attempt = 1;
        let mut waited = Duration::ZERO;
        loop {
            let error = match self.authenticated(&call).await {
                Ok(response) => match read(response).await {
                    Ok(answer) => return Ok(answer),
                    Err(error) => error,
                },
                Err(error) => error,
            };
            let wait = match &error {
                RegistryError::Refused { retry_after, .. } if error.is_temporary() => {
                    retry_after.unwrap_or_else(|| backoff(attempt))
                }
                RegistryError::Broken { .. } => backoff(attempt),
                _ => return Err(error),
            };
            waited = waited.saturating_add(wait);
            let is_patient = match self.endpoint.role {
                Role::Registry => true,
                Role::Mirror => false,
                // Another node asks for a retry while the image is still arriving there.
                Role::Peer => error.retry_after().is_some(),
            };
            if !is_patient || call.is_single || attempt >= self.attempts || waited > LONGEST_WAIT {
                return Err(error);
            }
            tracing::info!(registry = self.endpoint.host(), %error, ?wait, "repeating a request");
            tokio::time::sleep(wait).await;
            attempt += 1;
        }
    }

    /// Sends a request and authenticates if the registry asks for it.
    async fn authenticated(&self, call: &Call<'_>) -> Result<Response, RegistryError> {
        let mut refusals = 0;
        loop {
            let header = self.auth.header(&self.endpoint, &call.scopes).await?;
            let response = self.follow(call, header.as_ref()).await?;
            if self.endpoint.role == Role::Peer {
                call_format::check(response.headers(), LEVEL)?;
            }

            let status = response.status();
            if status.is_success() {
                return Ok(response);
            }
            // A token may have expired, so the second refusal is worth another attempt.
            let challenge = self.challenge(&response, header.is_some()).await;
            if refusals == 2 || !self.auth.learn(challenge, header.as_ref()) {
                return Err(read_error(&self.endpoint, response).await);
            }
            refusals += 1;
        }
    }

    /// Returns how to log in after a refusal; `None` if a login would not help.
    async fn challenge(&self, refusal: &Response, was_logged_in: bool) -> Option<Challenge> {
        let named = match refusal.status() {
            StatusCode::UNAUTHORIZED => challenge_of(refusal),
            // Some registries hide their repositories from anonymous clients, and ask for a login only at `/v2/`.
            StatusCode::FORBIDDEN | StatusCode::NOT_FOUND
                if !was_logged_in && !self.auth.is_anonymous() =>
            {
                None
            }
            _ => return None,
        };
        if named.is_some() && self.is_own(refusal.url()) {
            return named;
        }
        let (_, of_root) = self.root.get_or_init(|| self.ask_root()).await.as_ref()?;
        // Other servers must not name a token service, which would get the password.
        self.is_own(refusal.url())
            .then(|| named.unwrap_or_else(|| of_root.clone()))
    }

    async fn ask_root(&self) -> Option<(Url, Challenge)> {
        let call = Call::get(self.endpoint.url("")?, Vec::new());
        let response = self.follow(&call, None).await.ok()?;
        // A mirror may lead to the registry, which must not get the mirror's password.
        let has_moved = response.url().origin() != self.endpoint.base.origin();
        if has_moved && self.endpoint.headers.contains_key(AUTHORIZATION) {
            return None;
        }
        let challenge = challenge_of(&response)?;
        (response.status() == StatusCode::UNAUTHORIZED).then(|| (response.url().clone(), challenge))
    }

    /// Returns whether a URL belongs to the registry. As in dockerd, a registry has moved if `/v2/` itself leads to
    /// another server. A server to which only blobs lead is not the registry.
    fn is_own(&self, url: &Url) -> bool {
        let root = self.root.get().and_then(Option::as_ref);
        url.origin() == root.map_or(&self.endpoint.base, |(url, _)| url).origin()
    }

    /// Sends a request and follows redirects. Only [the registry](Self::is_own) sees the credentials.
    async fn follow(
        &self,
        call: &Call<'_>,
        authorization: Option<&HeaderValue>,
    ) -> Result<Response, RegistryError> {
        let is_read = matches!(call.method, Method::GET | Method::HEAD);
        let is_download = is_read && call.url.path().rsplit('/').nth(1) == Some("blobs");
        let is_last_source = call.method == Method::GET && self.endpoint.role == Role::Registry;
        let limit = if is_download && is_last_source {
            BLOB_TIMEOUT
        } else {
            ANSWER_TIMEOUT
        };
        let mut url = call.url.clone();
        for _ in 0..=MAX_REDIRECTS {
            let host = host_of(&url);
            let mut request = self
                .endpoint
                .http
                .request(call.method.clone(), url.clone())
                .headers(call.headers.clone());
            if url.origin() == self.endpoint.base.origin() {
                request = request.headers(self.endpoint.headers.clone());
            }
            if let Some(header) = authorization.filter(|_| self.is_own(&url)) {
                request = request.headers(HeaderMap::from_iter([(AUTHORIZATION, header.clone())]));
            }
            if let Some(body) = call.body {
                request = request.body(body()?);
            }
            let answer = if call.is_upload {
                request.send().await
            } else {
                timeout(limit, request.send())
                    .await
                    .map_err(|_| RegistryError::Silent(host.clone()))?
            };
            let response =
                answer.map_err(|error| RegistryError::unanswered(&self.endpoint, &host, error))?;
            let status = response.status();
            let keeps_method = matches!(
                status,
                StatusCode::TEMPORARY_REDIRECT | StatusCode::PERMANENT_REDIRECT
            );
            if !(keeps_method || is_read && status.is_redirection()) {
                return Ok(response);
            }
            // The digest protects a blob, and other servers get no credentials.
            url = self.location(&response, is_download)?;
        }
        Err(RegistryError::Redirect)
    }

    /// Returns the URL in the header `Location`. Refuses to leave TLS, unless the registry may lack
    /// it, or `may_be_plain` is true.
    fn location(&self, response: &Response, may_be_plain: bool) -> Result<Url, RegistryError> {
        let text = response.headers().get(LOCATION);
        let text = text.and_then(|text| text.to_str().ok());
        let url = text
            .and_then(|text| response.url().join(text).ok())
            .ok_or(RegistryError::Redirect)?;
        let url = self.endpoint.with_tls(url);
        match url.scheme() {
            "https" => Ok(url),
            "http" if self.endpoint.insecure || may_be_plain => Ok(url),
            "http" => Err(RegistryError::PlainRedirect(host_of(&url))),
            _ => Err(RegistryError::Redirect),
        }
    }

    /// Returns the digest of a manifest; `None` if the registry does not tell it.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached or refuses the request.
    pub(crate) async fn manifest_digest(
        &self,
        reference: &str,
    ) -> Result<Option<Digest>, RegistryError> {
        let mut call = self.call(Method::HEAD, &format!("manifests/{reference}"), "pull")?;
        accept_manifests(&mut call.headers);
        let response = self.send(call).await?;
        let digest = response.headers().get(DIGEST);
        Ok(digest.and_then(|digest| digest.to_str().ok()?.parse().ok()))
    }

    /// Downloads a manifest or an index. `expected` is its digest, if it is known.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached, refuses the request, or sends other bytes than
    /// expected.
    pub(crate) async fn manifest(
        &self,
        reference: &str,
        expected: Option<&Digest>,
    ) -> Result<Manifest, RegistryError> {
        let mut call = self.call(Method::GET, &format!("manifests/{reference}"), "pull")?;
        accept_manifests(&mut call.headers);
        let (headers, bytes) = self.fetch(call, LONGEST_MANIFEST).await?;
        let media_type = headers.get(CONTENT_TYPE);
        let media_type = media_type.and_then(|text| text.to_str().ok());
        let media_type = media_type.and_then(|text| text.split(';').next());
        let media_type = media_type.unwrap_or_default().trim().to_owned();
        let is_known =
            [MANIFEST, INDEX, DOCKER_MANIFEST, DOCKER_INDEX].contains(&media_type.as_str());
        // Plain file servers announce any type for a valid manifest, so the content decides.
        if !is_known && !bytes.trim_ascii_start().starts_with(b"{") {
            let text = format!(
                "{} has sent content of type {media_type:?} in place of a manifest: check the registry's address, \
                 and whether a proxy or a login page answers for it",
                self.endpoint.host()
            );
            return Err(Failure::invalid(text).into());
        }

        let digest = Digest::of(&bytes);
        if let Some(expected) = expected.filter(|expected| **expected != digest) {
            let text = format!("manifest verification failed for digest {expected}");
            return Err(Failure::invalid(text).into());
        }
        Ok(Manifest {
            media_type: if is_known { media_type } else { String::new() },
            digest,
            bytes,
            is_signed: self.endpoint.role == Role::Peer && headers.contains_key(SIGNED),
        })
    }

    /// Begins to download a blob at `offset`. Returns the answer, and the position in the blob at
    /// which its body begins: a registry may send the whole blob instead of its end. The caller
    /// repeats the request after a failure.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached or refuses the request.
    pub(crate) async fn blob(
        &self,
        digest: &Digest,
        offset: u64,
        size: u64,
    ) -> Result<(Response, u64), RegistryError> {
        let call = || {
            let mut call = self.call(Method::GET, &format!("blobs/{digest}"), "pull")?;
            call.is_single = true;
            Ok::<_, RegistryError>(call)
        };
        if offset > 0 {
            let mut call = call()?;
            // Some registries refuse ranges without an end.
            let range = format!("bytes={offset}-{}", size.saturating_sub(1));
            if let Ok(range) = HeaderValue::from_str(&range) {
                call.headers.insert(RANGE, range);
            }
            match self.send(call).await {
                Ok(response) => {
                    if let Some(start) = start_of(&response).filter(|start| *start <= offset) {
                        return Ok((response, start));
                    }
                }
                Err(error) if error.status() == Some(StatusCode::RANGE_NOT_SATISFIABLE) => {}
                Err(error) => return Err(error),
            }
        }
        Ok((self.send(call()?).await?, 0))
    }

    /// Downloads a small blob, such as an image's configuration, and verifies it.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached, refuses the request, or sends other bytes than
    /// expected.
    pub(crate) async fn small_blob(
        &self,
        descriptor: &Descriptor,
    ) -> Result<Vec<u8>, RegistryError> {
        let limit = usize::try_from(LONGEST_DOCUMENT).unwrap_or(usize::MAX);
        let call = self.call(Method::GET, &format!("blobs/{}", descriptor.digest), "pull")?;
        let (_, bytes) = self.fetch(call, limit).await?;
        if Digest::of(&bytes) == descriptor.digest {
            return Ok(bytes);
        }
        let text = format!("verification failed for digest {}", descriptor.digest);
        Err(Failure::invalid(text).into())
    }

    /// Returns the size of a blob in bytes.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached, or does not have the blob or tell its size.
    pub(crate) async fn blob_size(&self, digest: &Digest) -> Result<u64, RegistryError> {
        let call = self.call(Method::HEAD, &format!("blobs/{digest}"), "pull")?;
        let response = self.send(call).await?;
        let size = response.headers().get(CONTENT_LENGTH);
        let size = size.and_then(|size| size.to_str().ok()?.parse().ok());
        size.ok_or_else(|| {
            Failure::not_found(format!("the registry does not tell the size of {digest}")).into()
        })
    }

    /// Returns whether the repository has a blob. A registry that does not answer this question has
    /// not got the blob.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached.
    pub(crate) async fn has_blob(&self, digest: &Digest) -> Result<bool, RegistryError> {
        let call = self.call(Method::HEAD, &format!("blobs/{digest}"), "pull,push")?;
        match self.send(call).await {
            Ok(_) => Ok(true),
            Err(RegistryError::Refused { .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Asks for a place for a new blob. `mount` is another repository of the registry that has the
    /// blob.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached or refuses the request.
    pub(crate) async fn begin_upload(
        &self,
        digest: &Digest,
        mount: Option<&str>,
    ) -> Result<Upload, RegistryError> {
        let mut call = self.call(Method::POST, "blobs/uploads/", "pull,push")?;
        call.headers
            .insert(CONTENT_LENGTH, HeaderValue::from_static("0"));
        // The caller repeats the whole upload, but without the mount.
        call.is_single = mount.is_none();
        if let Some(source) = mount {
            let source = repository_at(&self.endpoint, source);
            call.url
                .query_pairs_mut()
                .append_pair("mount", &digest.to_string())
                .append_pair("from", &source);
            call.scopes.push(format!("repository:{source}:pull"));
        }
        let response = self.send(call).await?;
        if response.status() == StatusCode::CREATED {
            return Ok(Upload::Mounted);
        }
        Ok(Upload::At(self.location(&response, false)?))
    }

    /// Sends a whole blob to the place that [`Self::begin_upload`] has returned.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached or refuses the blob.
    pub(crate) async fn upload(
        &self,
        place: &Url,
        digest: &Digest,
        size: u64,
        body: NewBody<'_>,
    ) -> Result<(), RegistryError> {
        let mut call = self.call(Method::PUT, "", "pull,push")?;
        call.url = place.clone();
        call.url
            .query_pairs_mut()
            .append_pair("digest", &digest.to_string());
        call.headers.insert(CONTENT_LENGTH, HeaderValue::from(size));
        let kind = HeaderValue::from_static("application/octet-stream");
        call.headers.insert(CONTENT_TYPE, kind);
        call.body = Some(body);
        call.is_upload = true;
        call.is_single = true;
        let Err(error) = self.send(call).await else {
            return Ok(());
        };
        // Registries with several replicas or a slow storage lose uploads now and then.
        match error.status() {
            Some(
                StatusCode::BAD_REQUEST | StatusCode::NOT_FOUND | StatusCode::RANGE_NOT_SATISFIABLE,
            ) => Err(RegistryError::UploadLost {
                digest: *digest,
                message: error.to_string(),
            }),
            _ => Err(error),
        }
    }

    /// Stores a manifest or an index under a tag or its digest.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached or refuses the manifest.
    pub(crate) async fn put_manifest(
        &self,
        reference: &str,
        media_type: &str,
        bytes: &[u8],
    ) -> Result<(), RegistryError> {
        let mut call = self.call(Method::PUT, &format!("manifests/{reference}"), "pull,push")?;
        if let Ok(kind) = HeaderValue::from_str(media_type) {
            call.headers.insert(CONTENT_TYPE, kind);
        }
        let body = || Ok(Body::from(bytes.to_vec()));
        call.body = Some(&body);
        let response = self.send(call).await?;
        // A proxy may answer every request with a page about maintenance.
        if response.status() == StatusCode::OK && !response.headers().contains_key(DIGEST) {
            return Err(RegistryError::Unconfirmed(self.endpoint.host().to_owned()));
        }
        Ok(())
    }

    /// Asks the registry for its version. This fails if the registry refuses the credentials.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached or refuses the request.
    pub(crate) async fn ping(&self) -> Result<(), RegistryError> {
        let url = self.endpoint.url("").ok_or(RegistryError::Redirect)?;
        self.get(url, Vec::new()).await.map(drop)
    }

    /// Requests a URL of the server that belongs to no repository. `scopes` are the rights that the
    /// request needs.
    ///
    /// # Errors
    /// Fails if the registry cannot be reached or refuses the request.
    pub(crate) async fn get(
        &self,
        url: Url,
        scopes: Vec<String>,
    ) -> Result<Response, RegistryError> {
        self.send(Call::get(url, scopes)).await
    }
}

/// Returns the challenge of an answer. A relative URL in it belongs to the server that has answered.
fn challenge_of(response: &Response) -> Option<Challenge> {
    let mut challenge = Challenge::of(response.headers())?;
    if let Challenge::Bearer { realm, .. } = &mut challenge
        && let Ok(url) = response.url().join(realm)
    {
        *realm = url.into();
    }
    Some(challenge)
}

fn accept_manifests(headers: &mut HeaderMap) {
    for media_type in [MANIFEST, INDEX, DOCKER_MANIFEST, DOCKER_INDEX] {
        headers.append(ACCEPT, HeaderValue::from_static(media_type));
    }
}

/// Returns the time to wait after a failed attempt; `number` counts from one. Five attempts give a
/// registry 20 seconds to start again.
pub(crate) fn backoff(number: usize) -> Duration {
    let exponent = u32::try_from(number.clamp(1, 5) - 1).unwrap_or_default();
    Duration::from_millis(500 * 3_u64.pow(exponent))
}

/// Returns the time to wait after a failed upload. The registry may ask for more, up to a share of the longest wait.
pub(crate) fn pause_after(error: &RegistryError, failures: usize) -> Duration {
    let asked = error.retry_after().filter(|wait| *wait <= LONGEST_WAIT / 4);
    asked.unwrap_or_default().max(backoff(failures))
}

/// Returns the position at which the answer to a request with a range begins. Returns `None` if the
/// answer does not state it.
fn start_of(response: &Response) -> Option<u64> {
    if response.status() != StatusCode::PARTIAL_CONTENT {
        return Some(0);
    }
    let range = response.headers().get(CONTENT_RANGE)?.to_str().ok()?;
    let range = range.trim().strip_prefix("bytes")?.trim_start();
    range.split('-').next()?.trim().parse().ok()
}

/// Returns the URL of the next page in the header `Link`.
fn next_page(response: &Response) -> Option<Url> {
    let links = response.headers().get(LINK)?.to_str().ok()?;
    let next = links.split(',').find(|link| {
        link.split(';')
            .any(|part| part.replace('"', "").trim() == "rel=next")
    })?;
    let (_, rest) = next.split_once('<')?;
    response.url().join(rest.split_once('>')?.0).ok()
}

/// Reads the body of an answer into memory.
///
/// # Errors
/// Fails if the body is longer than `limit` bytes, or if the server stops sending.
pub(crate) async fn read_whole(
    mut response: Response,
    limit: usize,
) -> Result<Vec<u8>, RegistryError> {
    let host = host_of(response.url());
    let mut bytes = Vec::new();
    loop {
        let chunk = timeout(READ_TIMEOUT, next_chunk(&mut response))
            .await
            .map_err(|_| RegistryError::Silent(host.clone()))?
            .map_err(|error| RegistryError::unreachable(&host, error))?;
        let Some(chunk) = chunk else {
            return Ok(bytes);
        };
        if bytes.len() + chunk.len() > limit {
            return Err(RegistryError::TooLong(limit));
        }
        bytes.extend_from_slice(&chunk);
    }
}
