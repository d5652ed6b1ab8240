//! Downloads.
//!
//! ## Design notes
//! - The key of a download is the digest of its content. Without an expected digest, the file has to be
//!   downloaded to know it. The cache keeps the file's `ETag`, so that the server need not send an unchanged
//!   file again.
//! - `Last-Modified` cannot serve for that. A server calls a file unchanged that was replaced by an older one.

use std::ffi::OsStr;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use http::header::{
    ACCEPT, AUTHORIZATION, CONTENT_DISPOSITION, ETAG, HeaderMap, HeaderName, HeaderValue,
    IF_NONE_MATCH, LAST_MODIFIED, USER_AGENT,
};
use reqwest::{Response, StatusCode, Url};
use serde::{Deserialize, Serialize};
use shoal_buildkit::control::VertexStatus;
use shoal_buildkit::pb;
use shoal_engine_sys::fs;
use shoal_image::Digest;
use shoal_image::Workspace;
use shoal_image::digest::Hasher;
use shoal_kit::blocking;
use shoal_proto::error::{Failure, chain};
use tokio::io::AsyncWriteExt;
use tokio_util::io::ReaderStream;

use super::secret;
use crate::cache::key;
use crate::cache::{Description, NewResult, StepResult};
use crate::operation::{Fetch, Resolved, Source, StepContext};
use crate::session::UPLOAD_HOST;
use crate::{BuildError, Tree};

mod encoding;
#[cfg(test)]
mod tests;

use encoding::Encoding;

/// Permissions of a downloaded file if the client does not choose them, as in BuildKit.
const MODE: u32 = 0o600;

/// Time after which a server that sends nothing has failed.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

/// Minimum number of bytes between two messages about the progress.
const STEP: u64 = 1 << 20;

/// `https://HOST/PATH`.
#[derive(Debug, Clone)]
pub(crate) struct HttpSource {
    url: Url,
    /// Expected digest; `None` for any content.
    checksum: Option<Digest>,
    /// Name of the file; empty for the one that the server or the URL gives.
    name: String,
    mode: u32,
    owner: (u32, u32),
    headers: HeaderMap,
    /// Name of the client's secret that is the header `Authorization`; empty for the secrets of the host.
    authorization: String,
}

/// What the server has said of a file.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
struct Validators {
    etag: String,
    /// Key of the downloaded file.
    key: String,
}

impl HttpSource {
    pub(crate) fn new(source: &pb::SourceOp) -> Result<Self, BuildError> {
        let attribute = |name: &str| source.attrs.get(name).map_or("", String::as_str);
        let invalid = |what: &str, text: &str| {
            BuildError::invalid(format!("invalid {what} {text:?} of {}", source.identifier))
        };
        let number = |name: &str, radix| match attribute(name) {
            "" => Ok(None),
            text => u32::from_str_radix(text, radix)
                .map(Some)
                .map_err(|_| invalid(name, text)),
        };
        let checksum = match attribute("http.checksum") {
            "" => None,
            text => Some(text.parse().map_err(|_| invalid("checksum", text))?),
        };
        let mut headers = HeaderMap::new();
        for (name, value) in &source.attrs {
            let Some(name) = name.strip_prefix("http.header.") else {
                continue;
            };
            let name: HeaderName = name.parse().map_err(|_| invalid("header", name))?;
            // Others could contain credentials, which belong into secrets.
            if ![ACCEPT, USER_AGENT].contains(&name) {
                return Err(invalid("header", name.as_str()));
            }
            let value = HeaderValue::from_str(value).map_err(|_| invalid("header", value))?;
            headers.insert(name, value);
        }
        Ok(Self {
            url: Url::parse(&source.identifier).map_err(|_| invalid("URL", &source.identifier))?,
            checksum,
            name: attribute("http.filename").to_owned(),
            mode: number("http.perm", 8)?.unwrap_or(MODE) & 0o7777,
            owner: (
                number("http.uid", 10)?.unwrap_or(0),
                number("http.gid", 10)?.unwrap_or(0),
            ),
            headers,
            authorization: attribute("http.authheadersecret").to_owned(),
        })
    }

    /// Returns the key of the file with a content.
    fn key(&self, digest: &Digest, name: &str, time: i64) -> String {
        let (uid, gid) = self.owner;
        format!("http {digest} {name:?} {:o} {uid}:{gid} {time}", self.mode)
    }

    /// Returns the key under which the cache has the last download of this URL.
    fn request_key(&self) -> Digest {
        let Self { mode, owner, .. } = self;
        let text = format!(
            "{} {:?} {mode} {owner:?} {:?}",
            self.url, self.name, self.headers
        );
        key::digest_of("download", [text.as_bytes()])
    }

    /// Returns the URL without user and password.
    fn shown(&self) -> String {
        let mut url = self.url.clone();
        // This fails only for URLs without a host, which have no user.
        let _ = url.set_username("");
        let _ = url.set_password(None);
        url.to_string()
    }

    /// Returns the header `Authorization` that the client's secrets give for the server.
    async fn authorization(&self, context: &StepContext) -> Result<Option<String>, BuildError> {
        if !self.authorization.is_empty() {
            return secret(context, &self.authorization).await;
        }
        let host = self.url.host_str().unwrap_or_default();
        match secret(context, &format!("HTTP_AUTH_TOKEN_{host}")).await? {
            Some(token) => Ok(Some(format!("Bearer {token}"))),
            None => secret(context, &format!("HTTP_AUTH_HEADER_{host}")).await,
        }
    }

    /// Asks the server for the file. Returns `None` if `known` is still true.
    async fn request(
        &self,
        context: &StepContext,
        known: Option<&Validators>,
    ) -> Result<Option<Response>, BuildError> {
        if self.url.host_str() == Some(UPLOAD_HOST) {
            // An upload can be read once. Another build can have another one with the same address.
            let name = self.url.path().trim_start_matches('/');
            let is_new = context.services.sessions.has_given_context(name);
            return match known {
                Some(_) if !is_new => Ok(None),
                _ => self.upload(context).await.map(Some),
            };
        }
        let mut headers = self.headers.clone();
        if let Some(value) = self.authorization(context).await? {
            let value = HeaderValue::from_str(&value).map_err(|_| {
                let text = format!("the secret for {} is no valid header", self.shown());
                BuildError::invalid(text)
            })?;
            headers.insert(AUTHORIZATION, value);
        }
        let tag = known.and_then(|known| HeaderValue::from_str(&known.etag).ok());
        if let Some(tag) = tag.filter(|tag| !tag.is_empty()) {
            headers.insert(IF_NONE_MATCH, tag);
        }

        let client = context.services.registry.web_client()?;
        let request = client.get(self.url.clone()).headers(headers).send();
        let answer = tokio::time::timeout(IDLE_TIMEOUT, request).await;
        let answer = answer
            .map_err(|_| self.failure("the server does not answer"))?
            .map_err(|error| self.failure(&chain(&error.without_url())))?;
        match answer.status() {
            StatusCode::NOT_MODIFIED if known.is_some() => Ok(None),
            status if status.is_success() => Ok(Some(answer)),
            status => Err(self.failure(&format!("the server answers {status}"))),
        }
    }

    /// Reads an archive that the client holds ready, as the answer of a server.
    async fn upload(&self, context: &StepContext) -> Result<Response, BuildError> {
        let path = self.url.path();
        let sessions = &context.services.sessions;
        let given = sessions.given_context(path.trim_start_matches('/'));
        let body = match (given, context.job.sessions.first()) {
            (Some(given), _) => reqwest::Body::wrap_stream(given),
            (None, Some(session)) => {
                let upload = sessions.get(session).await?.upload(path).await?;
                reqwest::Body::wrap_stream(ReaderStream::new(upload))
            }
            (None, None) => return Err(self.failure("the client has not sent it")),
        };
        let mut answer = http::Response::new(body);
        let tag = HeaderValue::from_str(path).map_err(|_| self.failure("invalid address"))?;
        answer.headers_mut().insert(ETAG, tag);
        Ok(Response::from(answer))
    }

    fn failure(&self, reason: &str) -> BuildError {
        let text = format!("cannot download {}: {reason}", self.shown());
        Failure::unavailable(text).into()
    }

    /// Downloads the file of an answer. Returns its tree and its key.
    async fn receive(
        &self,
        context: &StepContext,
        mut answer: Response,
    ) -> Result<(Tree, String), BuildError> {
        let name = self.file_name(answer.headers());
        let time = modified(answer.headers());
        let images = context.services.images.clone();
        let target = name.clone();
        let (workspace, file) = blocking::try_run(move || {
            let mut workspace = Workspace::new(&images, &[])?;
            let file = workspace.root()?.create_file(OsStr::new(&target), 0o600);
            Ok((workspace, file.map_err(|error| cannot_store(&error))?))
        })
        .await?;

        let total = answer.content_length().unwrap_or(0);
        let mut output = tokio::fs::File::from_std(file);
        let mut hasher = Hasher::new();
        let mut encoding = Encoding::of(answer.headers());
        let damaged = |error: io::Error| self.failure(&format!("invalid gzip encoding: {error}"));
        let (mut current, mut shown) = (0, 0);
        loop {
            let chunk = tokio::time::timeout(IDLE_TIMEOUT, answer.chunk()).await;
            let chunk = chunk
                .map_err(|_| self.failure("the server has stopped sending"))?
                .map_err(|error| self.failure(&chain(&error.without_url())))?;
            let Some(chunk) = chunk else { break };
            for piece in chunk.chunks(encoding.piece_bytes()) {
                let piece = encoding.decode(piece).map_err(damaged)?;
                hasher.update(piece);
                output.write_all(piece).await?;
            }
            current += chunk.len() as u64;
            if current - shown >= STEP {
                shown = current;
                self.report(context, current, total, false);
            }
        }
        encoding.finish().map_err(damaged)?;
        output.flush().await?;
        self.report(context, current, total, true);
        let digest = hasher.finish();
        if let Some(expected) = self.checksum.filter(|expected| *expected != digest) {
            let text = format!("it has the digest {digest}, but the build expects {expected}");
            return Err(self.failure(&text));
        }

        let key = self.key(
            &digest,
            &name,
            if self.checksum.is_some() { 0 } else { time },
        );
        let file = output.into_std().await;
        let (mode, (uid, gid)) = (self.mode, self.owner);
        let tree = blocking::try_run(move || {
            let mut workspace = workspace;
            let set = || -> io::Result<()> {
                // A change of the owner removes special bits of the mode.
                fs::set_owner(&file, uid, gid)?;
                fs::set_mode(&file, mode)?;
                fs::set_times(&file, (time, 0))
            };
            set().map_err(|error| cannot_store(&error))?;
            let root = fs::set_times(workspace.root()?, (time, 0));
            root.map_err(|error| cannot_store(&error))?;
            Ok(workspace.adopt()?.into_iter().map(Arc::new).collect())
        });
        Ok((tree.await?, key))
    }

    /// Chooses the name of the file: that of the client, of the server, or of the URL.
    fn file_name(&self, headers: &HeaderMap) -> String {
        let given = headers
            .get(CONTENT_DISPOSITION)
            .and_then(|value| value.to_str().ok())
            .and_then(disposition_name);
        let path = self.url.path().rsplit('/').next().unwrap_or_default();
        let path = percent_encoding::percent_decode_str(path).decode_utf8_lossy();
        let names = [Some(self.name.clone()), given, Some(path.into_owned())];
        let mut names = names.into_iter().flatten();
        let is_name = |name: &String| {
            !["", ".", ".."].contains(&name.as_str()) && !name.contains(['/', '\0'])
        };
        names.find(is_name).unwrap_or_else(|| "download".to_owned())
    }

    fn report(&self, context: &StepContext, current: u64, total: u64, is_done: bool) {
        let now = context.job.progress.now();
        let number = |bytes| i64::try_from(bytes).unwrap_or(i64::MAX);
        context.job.progress.status(VertexStatus {
            id: format!("downloading {}", self.shown()),
            vertex: context.vertex.to_string(),
            current: number(current),
            total: number(total),
            timestamp: Some(now),
            started: Some(now),
            completed: is_done.then_some(now),
            ..VertexStatus::default()
        });
    }

    /// Downloads the file, unless the server says that it is unchanged. Returns its key.
    async fn update(&self, context: &StepContext) -> Result<String, BuildError> {
        let cache = &context.services.cache;
        let known = cache.find_noted(&self.request_key());
        let known = known.and_then(|(_, note)| serde_json::from_str::<Validators>(&note).ok());
        let answer = self.request(context, known.as_ref()).await?;
        let answer = match (answer, known) {
            (None, Some(known)) => return Ok(known.key),
            (None, None) => return Err(self.failure("the server sends no file")),
            (Some(answer), _) => answer,
        };
        let etag = answer.headers().get(ETAG).and_then(|tag| tag.to_str().ok());
        let mut validators = Validators {
            etag: etag.unwrap_or_default().to_owned(),
            key: String::new(),
        };
        let (tree, file_key) = self.receive(context, answer).await?;
        validators.key.clone_from(&file_key);
        let mut keys = vec![key::of_source(file_key.as_bytes())];
        if !validators.etag.is_empty() {
            keys.push(self.request_key());
        }
        let note = serde_json::to_string(&validators).map_err(|error| Failure::internal(&error))?;
        let _: StepResult = cache.add(NewResult {
            keys,
            foreign_keys: Vec::new(),
            operation: None,
            inputs: Vec::new(),
            sources: Vec::new(),
            outputs: Arc::from([tree]),
            description: self.description(),
            note,
        });
        Ok(file_key)
    }

    fn description(&self) -> Description {
        Description {
            kind: "regular".to_owned(),
            text: format!("http url {}", self.shown()),
        }
    }
}

/// Returns the file name in a header such as `attachment; filename="a.tar"`.
fn disposition_name(value: &str) -> Option<String> {
    let mut parameters = value.split(';').skip(1);
    let name = parameters.find_map(|parameter| {
        let (name, value) = parameter.split_once('=')?;
        name.trim()
            .eq_ignore_ascii_case("filename")
            .then_some(value)
    })?;
    Some(name.trim().trim_matches('"').to_owned())
}

/// Returns the time of a file in seconds; 0 if the server does not tell it.
fn modified(headers: &HeaderMap) -> i64 {
    let text = headers
        .get(LAST_MODIFIED)
        .and_then(|text| text.to_str().ok());
    let time = text.and_then(|text| httpdate::parse_http_date(text).ok());
    let since = time.and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
    since.map_or(0, |since| i64::try_from(since.as_secs()).unwrap_or(0))
}

fn cannot_store(error: &io::Error) -> Failure {
    Failure::unavailable(format!("cannot store a download: {error}"))
}

impl Source for HttpSource {
    fn resolve<'a>(
        &'a self,
        context: &'a StepContext,
    ) -> BoxFuture<'a, Result<Resolved, BuildError>> {
        Box::pin(async {
            let key = match &self.checksum {
                // The content is known, so there is nothing to ask.
                Some(digest) => self.key(digest, &self.file_name(&HeaderMap::new()), 0),
                None => self.update(context).await?,
            };
            Ok(Resolved {
                content: Box::new(Download {
                    source: self.clone(),
                    key: key.clone(),
                }),
                key: key.into_bytes(),
            })
        })
    }
}

/// A file that is not in the cache.
#[derive(Debug)]
struct Download {
    source: HttpSource,
    /// See [`HttpSource::key`].
    key: String,
}

impl Fetch for Download {
    fn fetch<'a>(&'a self, context: &'a StepContext) -> BoxFuture<'a, Result<Tree, BuildError>> {
        Box::pin(async {
            let answer = self.source.request(context, None).await?;
            let answer = answer.ok_or_else(|| self.source.failure("the server sends no file"))?;
            Ok(self.source.receive(context, answer).await?.0)
        })
    }

    fn version(&self) -> Option<String> {
        // For an unchanged file, the cache only has the key.
        self.key.split(' ').nth(1).map(str::to_owned)
    }

    fn description(&self) -> Option<Description> {
        Some(self.source.description())
    }
}
