//! [`Server`], which answers the requests on a connection.

use std::convert::Infallible;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use http::header::{AUTHORIZATION, HOST, HeaderName, WWW_AUTHENTICATE};
use http::{Method, Request, StatusCode};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use parking_lot::RwLock;
use shoal_image::content::{ContentError, ContentStore};
use shoal_image::layer::stream::Limits;
use shoal_kit::clock::Clock;
use shoal_kit::folder_format::{self, FormatError};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::access::{Access, AccessError, AccessFiles, TOKEN_LIFE};
use crate::body::RequestBody;
use crate::cache::{Cache, CacheOptions};
use crate::collect::Garbage;
use crate::evict::Uses;
use crate::index::Index;
use crate::quota::Quota;
use crate::reply::{Refusal, Reply, full, json, set};
use crate::route::{Action, Route, Target, parameter};
use crate::upload::Uploads;
use crate::{blobs, cache, collect, lists, manifests, upload};

/// Header by which clients recognise a registry.
const VERSION: HeaderName = HeaderName::from_static("docker-distribution-api-version");
/// Format of the registry's folder.
const FORMAT: u32 = 1;

/// Header in which a proxy tells whether the client uses TLS.
const FORWARDED: HeaderName = HeaderName::from_static("x-forwarded-proto");

/// Page where clients get tokens.
const TOKEN: &str = "/v2/token";

/// Asks a client to send its password with each request.
const BASIC: &str = "Basic realm=\"Shoal registry\"";

/// Time limit for the header of a request, and for an idle connection.
const IDLE: Duration = Duration::from_secs(120);

/// Maximum number of transfers that occupy a thread each. The runtime has 512 such threads.
const TRANSFERS: usize = 256;

/// Number of names in a list if the client does not ask for another one.
const PAGE: usize = 1000;

#[derive(Debug, Clone)]
pub struct ServerOptions {
    /// Folder for the content and the database.
    pub root: PathBuf,
    pub access: AccessFiles,
    /// Maximum size of all content in bytes.
    pub quota: Option<u64>,
    /// Other registries whose images this one keeps.
    pub cache: CacheOptions,
    /// Age after which a manifest is deleted that no tag needs. `None` keeps all manifests.
    pub untagged_life: Option<Duration>,
    pub clock: Arc<dyn Clock>,
}

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("cannot open the content of the registry")]
    Content(#[from] ContentError),
    #[error("another registry uses the folder {0}: end it, or choose another folder for this one")]
    InUse(PathBuf),
    #[error("cannot open the database of the registry")]
    Index(#[from] redb::Error),
    #[error(transparent)]
    Format(#[from] FormatError),
    #[error(transparent)]
    Access(#[from] AccessError),
}

/// What all requests share.
#[derive(Debug)]
pub(crate) struct Shared {
    pub(crate) options: ServerOptions,
    pub(crate) content: Arc<ContentStore>,
    pub(crate) index: Index,
    pub(crate) access: Access,
    pub(crate) uploads: Uploads,
    pub(crate) quota: Arc<Quota>,
    pub(crate) cache: Arc<Cache>,
    pub(crate) garbage: Garbage,
    pub(crate) uses: Uses,
    /// Permits for transfers that occupy a thread each.
    pub(crate) transfers: Arc<Semaphore>,
    /// Read lock while a repository gets content, write lock while unneeded content is deleted.
    pub(crate) links: RwLock<()>,
}

impl Shared {
    /// Returns the seconds since the epoch.
    pub(crate) fn now(&self) -> u64 {
        u64::try_from(self.options.clock.now().0 / 1_000_000_000).unwrap_or_default()
    }

    /// Notes a request that belongs to a push. Returns the time at which the push has begun.
    pub(crate) fn note_push(&self, repository: &str) -> u64 {
        let receiving = self.uploads.receiving();
        self.uploads.pushes.note(repository, self.now(), &receiving)
    }
}

/// A request after its route and its user are known.
pub(crate) struct Call {
    pub(crate) shared: Arc<Shared>,
    pub(crate) user: String,
    pub(crate) repository: String,
    pub(crate) request: Request<RequestBody>,
}

impl Call {
    pub(crate) fn parameter(&self, key: &str) -> Option<String> {
        parameter(self.request.uri().query().unwrap_or_default(), key)
    }

    pub(crate) fn header(&self, name: &HeaderName) -> &str {
        let value = self.request.headers().get(name);
        value.and_then(|value| value.to_str().ok()).unwrap_or("")
    }
}

/// Runs blocking work on a thread of the runtime's blocking pool.
pub(crate) async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Refusal> + Send + 'static,
) -> Result<T, Refusal> {
    let done = tokio::task::spawn_blocking(work).await;
    done.unwrap_or_else(|error| Err(Refusal::internal(&error)))
}

/// A registry. Clones are cheap and share the same content.
#[derive(Debug, Clone)]
pub struct Server(Arc<Shared>);

impl Server {
    /// Opens the registry in its folder. Blocks the calling thread.
    ///
    /// # Errors
    /// Fails if the folder cannot be written, or a file with users or rights is invalid.
    pub fn open(options: ServerOptions) -> Result<Self, OpenError> {
        let access = Access::open(options.access.clone())?;
        std::fs::create_dir_all(&options.root).map_err(ContentError::Io)?;
        folder_format::open(&options.root, FORMAT)?;
        // Another process that uses the folder must keep its uploads, so lock the database first.
        let index = Index::open(&options.root.join("registry.redb"));
        let index = index.map_err(|error| match error {
            redb::Error::DatabaseAlreadyOpen => OpenError::InUse(options.root.clone()),
            error => OpenError::Index(error),
        })?;
        let needed = index.content()?;
        let content = ContentStore::open_alone(&options.root, Limits::default())?;
        content.keep_only(needed);
        let cache = Cache::new(options.cache.clone());
        let quota = Quota::new(options.quota, Arc::clone(&content));
        Ok(Self(Arc::new(Shared {
            content,
            index,
            access,
            uploads: Uploads::default(),
            quota: Arc::new(quota),
            cache: Arc::new(cache),
            garbage: Garbage::default(),
            uses: Uses::default(),
            transfers: Arc::new(Semaphore::new(TRANSFERS)),
            links: RwLock::default(),
            options,
        })))
    }

    /// Checks the files with users and rights.
    ///
    /// # Errors
    /// Names the file that cannot be read or has an invalid line.
    pub fn check_access(files: AccessFiles) -> Result<(), AccessError> {
        Access::open(files).map(drop)
    }

    /// Deletes content that no repository needs, and uploads that nobody has continued. Call this at
    /// regular intervals.
    pub async fn collect(&self) {
        let shared = Arc::clone(&self.0);
        if let Err(refusal) = blocking(move || collect::collect_regularly(&shared)).await {
            tracing::error!(error = refusal.message, "cannot delete unneeded content");
        }
    }

    /// Returns whether clients have deleted images since the last [`Self::collect`].
    pub fn has_deletions(&self) -> bool {
        self.0.garbage.is_new()
    }

    /// Lets content that both this registry and another store have occupy the disk only once.
    /// Ends early when `stop` is cancelled.
    pub async fn share_with(&self, images: &Arc<ContentStore>, stop: &CancellationToken) {
        let (own, images) = (Arc::clone(&self.0.content), Arc::clone(images));
        let stop = stop.clone();
        let share = move || images.share(&own, || !stop.is_cancelled());
        let shared = tokio::task::spawn_blocking(share).await;
        if let Ok(Err(error)) = shared {
            tracing::warn!(%error, "cannot share files with the images of this node");
        }
    }

    /// Answers the requests on a connection until it ends. `scheme` is `https` or `http`. After `stop` is
    /// cancelled, only the running request gets an answer.
    pub async fn serve(
        &self,
        stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
        client: SocketAddr,
        scheme: &'static str,
        stop: CancellationToken,
    ) {
        let service = service_fn(move |request| {
            let shared = Arc::clone(&self.0);
            let request = RequestBody::of(request);
            async move { Ok::<_, Infallible>(answer(shared, request, client, scheme).await) }
        });
        let connection = hyper::server::conn::http1::Builder::new()
            // Scripts search the output of curl for `Docker-Content-Digest`.
            .title_case_headers(true)
            .timer(TokioTimer::new())
            .header_read_timeout(IDLE)
            .serve_connection(TokioIo::new(stream), service);
        let mut connection = pin!(connection);
        let served = tokio::select! {
            served = &mut connection => served,
            () = stop.cancelled() => {
                connection.as_mut().graceful_shutdown();
                connection.await
            }
        };
        if let Err(error) = served {
            tracing::debug!(%client, %error, "a connection has ended");
        }
    }
}

/// Answers a request, and writes what it did to the log.
async fn answer(
    shared: Arc<Shared>,
    request: Request<RequestBody>,
    client: SocketAddr,
    scheme: &str,
) -> Reply {
    let method = request.method().clone();
    let path = request.uri().path().to_owned();
    let user = shared.access.user(request.headers()).await;
    let mut realm = realm(&request, scheme);
    if user.is_ok() && request.headers().contains_key(AUTHORIZATION) {
        // The token is valid. Without this, dockerd would repeat a refused request for a minute.
        realm.push_str(",error=\"insufficient_scope\"");
    }
    let name = user.as_ref().map_or("-", String::as_str).to_owned();
    let result = match user {
        Ok(user) => dispatch(Arc::clone(&shared), request, user).await,
        Err(refusal) => Err(refusal),
    };
    let reason = result.as_ref().err().map(|refusal| refusal.message.clone());
    let mut reply = result.unwrap_or_else(|refusal| refusal.reply());
    if reply.status() == StatusCode::UNAUTHORIZED {
        let challenge = if shared.access.has_guests() {
            &realm
        } else {
            BASIC
        };
        set(&mut reply, WWW_AUTHENTICATE, challenge);
    }
    // A full disk is answered with 403 or 507.
    if reply.status().is_server_error() || reply.status() == StatusCode::FORBIDDEN {
        drop(tokio::task::spawn_blocking(move || shared.index.recover()).await);
    }
    set(&mut reply, VERSION, "registry/2.0");
    let status = reply.status().as_u16();
    let is_question = method == Method::HEAD || ["/", "/v2/", TOKEN].contains(&path.as_str());
    if !is_question || reason.is_some() && status != StatusCode::NOT_FOUND {
        tracing::info!(target: "shoal_registry::audit", %client, user = name, %method, path, status, reason);
    }
    if method == Method::HEAD {
        *reply.body_mut() = full("");
    }
    reply
}

async fn dispatch(
    shared: Arc<Shared>,
    request: Request<RequestBody>,
    user: String,
) -> Result<Reply, Refusal> {
    let method = request.method().clone();
    let is_read = matches!(method, Method::GET | Method::HEAD);
    if request.uri().path() == TOKEN {
        // Other methods belong to a protocol that clients try before this one.
        // A token is no proof for the next one, so that it ends with the password.
        let header = request.headers().get(AUTHORIZATION);
        let has_token = header.is_some_and(|header| header.as_bytes().starts_with(b"Bearer"));
        return if is_read && !has_token {
            Ok(token(&shared, &user))
        } else {
            Err(not_allowed())
        };
    }
    let (repository, target) = match Route::parse(request.uri().path())? {
        Route::Root if is_read => return Ok(json(&serde_json::json!({}))),
        Route::Version if is_read => {
            shared.access.check_login(&user, request.headers())?;
            return Ok(json(&serde_json::json!({})));
        }
        Route::Catalog if is_read => {
            shared.access.check_login(&user, request.headers())?;
            let query = request.uri().query().unwrap_or_default().to_owned();
            return blocking(move || lists::catalog(&shared, &user, &query)).await;
        }
        Route::Repository { name, target } => (name, target),
        _ => return Err(not_allowed()),
    };
    let (origin, repository) = if shared.cache.is_on() {
        let namespace = parameter(request.uri().query().unwrap_or_default(), "ns");
        let found = shared.cache.origin(&repository, namespace.as_deref());
        let (origin, repository) = found.ok_or_else(|| {
            let text = "this registry keeps no images of the registry that the client names";
            Refusal::missing("NAME_UNKNOWN", text)
        })?;
        (Some(origin), repository)
    } else {
        (None, repository)
    };
    let action = Action::of(&method, &target);
    shared.access.check(&user, action, &repository)?;
    let call = Call {
        shared,
        user,
        repository,
        request,
    };
    if let Some(origin) = origin {
        let cache = Arc::clone(&call.shared.cache);
        return cache::answer(&cache, call, target, origin).await;
    }
    match (method, target) {
        (Method::GET | Method::HEAD, Target::Manifest(name)) => manifests::get(call, name).await,
        (Method::PUT, Target::Manifest(name)) => manifests::put(call, name).await,
        (Method::DELETE, Target::Manifest(name)) => manifests::delete(call, name).await,
        (Method::GET | Method::HEAD, Target::Blob(digest)) => blobs::get(call, digest).await,
        (Method::DELETE, Target::Blob(digest)) => blobs::delete(call, digest).await,
        (Method::POST, Target::Uploads) => upload::begin(call).await,
        (Method::PATCH, Target::Upload(id)) => upload::append(call, &id).await,
        (Method::PUT, Target::Upload(id)) => upload::finish(call, &id).await,
        (Method::GET | Method::HEAD, Target::Upload(id)) => upload::status(&call, &id).await,
        (Method::DELETE, Target::Upload(id)) => upload::cancel(&call, &id),
        (Method::GET | Method::HEAD, Target::Tags) => blocking(move || lists::tags(&call)).await,
        (Method::GET | Method::HEAD, Target::Referrers(subject)) => {
            blocking(move || lists::referrers(&call, &subject)).await
        }
        _ => Err(not_allowed()),
    }
}

/// Returns where clients get a token for a request, in the form of the header `WWW-Authenticate`.
fn realm(request: &Request<RequestBody>, scheme: &str) -> String {
    let header = |name: HeaderName| {
        let value = request.headers().get(name);
        value.and_then(|value| value.to_str().ok())
    };
    // A proxy that adds TLS tells so.
    let scheme = header(FORWARDED).unwrap_or(scheme);
    let host = header(HOST).unwrap_or_default();
    let mut text = format!("Bearer realm=\"{scheme}://{host}{TOKEN}\",service=\"{host}\"");
    if let Ok(Route::Repository { name, target }) = Route::parse(request.uri().path()) {
        let actions = match Action::of(request.method(), &target) {
            Action::Pull => "pull",
            Action::Push => "pull,push",
            Action::Delete => "delete",
        };
        text.push_str(&format!(",scope=\"repository:{name}:{actions}\""));
    }
    text
}

fn token(shared: &Shared, user: &str) -> Reply {
    let token = shared.access.token(user);
    let life = TOKEN_LIFE.as_secs();
    json(&serde_json::json!({
        "token": token,
        "access_token": token,
        "expires_in": life,
    }))
}

fn not_allowed() -> Refusal {
    let text = "the page does not support this method";
    Refusal::new(StatusCode::METHOD_NOT_ALLOWED, "UNSUPPORTED", text)
}

/// Returns the number of names that a client wants in a list.
pub(crate) fn page_size(query: &str) -> Result<usize, Refusal> {
    match parameter(query, "n") {
        None => Ok(PAGE),
        Some(text) => match text.parse::<usize>() {
            Ok(number) => Ok(number.min(10 * PAGE)),
            Err(_) => {
                let text = format!("invalid number of results {text:?}");
                Err(Refusal::invalid("PAGINATION_NUMBER_INVALID", text))
            }
        },
    }
}
