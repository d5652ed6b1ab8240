//! Copies of images of other registries: what a client asks for is loaded from there, kept, and also
//! served while the other registry is down or refuses more requests.
//!
//! A registry with copies accepts no pushes. Otherwise, a new repository could not be told from one of
//! the other registry.

use std::collections::{HashMap, HashSet};
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::unfold;
use http::{Method, StatusCode};
use parking_lot::{Mutex, MutexGuard};
use shoal_image::content::ContentError;
use shoal_image::{ByteStream, Digest};
use shoal_proto::error::{ErrorKind, Failure};
use shoal_registry::RegistryOptions;
use shoal_registry::upstream::{Origin, Upstreams};
use tokio::time::{Instant, timeout};

use crate::digest::AnyDigest::{Sha256, Sha512};
use crate::reply::{Refusal, Reply, full, streamed};
use crate::route::{Name, Target};
use crate::server::{Call, Shared, blocking};
use crate::{blobs, collect, lists, manifests, upload};

/// Time for which the digest of a tag counts without another question to the other registry.
const TAG_LIFE: Duration = Duration::from_secs(60);

/// Time limit for an answer of the other registry about an image.
const ANSWER_LIMIT: Duration = Duration::from_secs(8);

/// Time for which a registry without an answer is not asked again.
const REST: Duration = Duration::from_secs(5);

/// Time that a client waits until its blob begins to arrive.
const FIRST_BYTE_TIMEOUT: Duration = Duration::from_secs(30);

/// Pause before the store is asked again for a blob that has not begun to arrive.
const PAUSE: Duration = Duration::from_millis(20);

/// Other registries whose images a registry keeps.
#[derive(Debug, Clone, Default)]
pub struct CacheOptions {
    /// Names of the registries in references. Requests that name none of them mean the first one.
    pub registries: Vec<String>,
    pub client: RegistryOptions,
}

#[derive(Debug)]
pub(crate) struct Cache {
    registries: Vec<String>,
    upstreams: Upstreams,
    /// Repositories and tags whose digests were checked, and the second of each check.
    checked: Mutex<HashMap<(String, String), u64>>,
    /// Repositories of other registries that have not answered, with the time and the reason.
    silent: Mutex<HashMap<String, (Instant, Failure)>>,
    /// Blobs that are being loaded.
    loading: Mutex<HashSet<Digest>>,
}

/// Returns the name that the images of another registry have as a folder.
fn folder(registry: &str) -> String {
    registry.replace(':', "_")
}

impl Cache {
    pub(crate) fn new(options: CacheOptions) -> Self {
        Self {
            registries: options.registries,
            upstreams: Upstreams::new(options.client),
            checked: Mutex::default(),
            silent: Mutex::default(),
            loading: Mutex::default(),
        }
    }

    fn loading(&self) -> MutexGuard<'_, HashSet<Digest>> {
        self.loading.lock()
    }

    /// Returns whether this registry keeps images of others.
    pub(crate) fn is_on(&self) -> bool {
        !self.registries.is_empty()
    }

    /// Returns the registry that a request means, and the name of the repository here. `namespace` is
    /// the registry that the client has named in the query.
    pub(crate) fn origin(
        &self,
        repository: &str,
        namespace: Option<&str>,
    ) -> Option<(Origin, String)> {
        let find = |fits: &dyn Fn(&str) -> bool| {
            let mut registries = self.registries.iter();
            registries.find(|registry| fits(registry))
        };
        let inside = repository.split_once('/').and_then(|(first, path)| {
            let registry = find(&|registry| folder(registry) == first)?;
            Some((registry, path))
        });
        let (registry, path) = match (namespace, inside) {
            (Some(namespace), _) => (find(&|registry| registry == namespace)?, repository),
            (None, Some(inside)) => inside,
            (None, None) => (self.registries.first()?, repository),
        };
        let origin = Origin {
            registry: registry.clone(),
            path: path.to_owned(),
        };
        Some((origin, format!("{}/{path}", folder(registry))))
    }

    /// Waits for an answer of the other registry. Fails at once if it has just not answered.
    async fn ask<T>(
        &self,
        origin: &Origin,
        question: impl Future<Output = Result<T, Failure>>,
    ) -> Result<T, Failure> {
        let silent = || self.silent.lock();
        // One repository can fail while the others of its registry answer.
        let registry = &format!("{}/{}", origin.registry, origin.path);
        if let Some((at, failure)) = silent().get(registry)
            && at.elapsed() < REST
        {
            return Err(failure.clone());
        }
        let answer = timeout(ANSWER_LIMIT, question).await.unwrap_or_else(|_| {
            let limit = ANSWER_LIMIT.as_secs();
            let text = format!("no answer within {limit} seconds");
            Err(Failure::unavailable(text))
        });
        match &answer {
            Err(failure)
                if [ErrorKind::Internal, ErrorKind::Unavailable].contains(&failure.kind) =>
            {
                silent().insert(registry.clone(), (Instant::now(), failure.clone()));
            }
            _ => drop(silent().remove(registry)),
        }
        answer
    }

    /// Returns whether the digest of a tag was checked recently.
    fn is_fresh(&self, repository: &str, tag: &str, now: u64) -> bool {
        let mut checked = self.checked.lock();
        checked.retain(|_, at| at.abs_diff(now) < TAG_LIFE.as_secs());
        checked.contains_key(&(repository.to_owned(), tag.to_owned()))
    }

    fn note(&self, repository: &str, tag: &str, now: u64) {
        let key = (repository.to_owned(), tag.to_owned());
        let mut checked = self.checked.lock();
        checked.insert(key, now);
    }
}

/// Returns whether another registry has answered that a client cannot get something.
fn is_answer(failure: &Failure) -> bool {
    matches!(
        failure.kind,
        ErrorKind::NotFound | ErrorKind::PermissionDenied
    )
}

/// Returns the refusal for a client whose image the other registry does not send.
fn refusal(origin: &Origin, failure: &Failure) -> Refusal {
    let reason = &failure.message;
    if is_answer(failure) {
        return Refusal::missing("MANIFEST_UNKNOWN", reason);
    }
    let registry = &origin.registry;
    let text = format!("this registry has no copy, and {registry} does not send one: {reason}");
    // Docker shows no message after 502 and similar statuses, and other clients repeat the request.
    Refusal::new(StatusCode::FAILED_DEPENDENCY, "UNAVAILABLE", text)
}

/// Answers a request for an image of another registry.
pub(crate) async fn answer(
    cache: &Arc<Cache>,
    call: Call,
    target: Target,
    origin: Origin,
) -> Result<Reply, Refusal> {
    let is_read = matches!(*call.request.method(), Method::GET | Method::HEAD);
    let answer = match target {
        Target::Manifest(Name::Digest(Sha512(_)))
        | Target::Blob(Sha512(_))
        | Target::Referrers(Sha512(_)) => {
            let text = "this registry copies only content with SHA-256 digests";
            Err(Refusal::invalid("UNSUPPORTED", text))
        }
        Target::Manifest(name) if is_read => manifest(cache, call, name, &origin).await,
        Target::Blob(Sha256(digest)) if is_read => blob(cache, call, digest, origin).await,
        // The list contains only what is here.
        Target::Tags if is_read => blocking(move || lists::tags(&call)).await,
        Target::Referrers(Sha256(subject)) if is_read => {
            referrers(cache, call, subject, &origin).await
        }
        _ => {
            let text = "this registry only has copies: push to the original";
            let status = StatusCode::METHOD_NOT_ALLOWED;
            Err(Refusal::new(status, "UNSUPPORTED", text))
        }
    };
    // Only a missing space is refused in this way here. Clients that pull would ask for a password.
    answer.map_err(|refusal| match refusal.status {
        StatusCode::FORBIDDEN => Refusal {
            status: StatusCode::INSUFFICIENT_STORAGE,
            ..refusal
        },
        _ => refusal,
    })
}

/// Lists the referrers that the other registry has, or the copies of them while it does not answer.
async fn referrers(
    cache: &Cache,
    call: Call,
    subject: Digest,
    origin: &Origin,
) -> Result<Reply, Refusal> {
    let question = cache.upstreams.referrers(origin, &subject);
    let answer = cache.ask(origin, question).await;
    blocking(move || {
        let copies = || call.shared.index.referrers(&call.repository, &subject);
        match answer {
            Ok(Some(listed)) => Ok(lists::index_of(&listed)),
            Err(_) if !copies()?.is_empty() => lists::referrers(&call, &subject.into()),
            // Clients then look for signatures under tags.
            _ => {
                let text = "the other registry does not list referrers";
                Err(Refusal::missing("UNSUPPORTED", text))
            }
        }
    })
    .await
}

async fn manifest(
    cache: &Cache,
    call: Call,
    name: Name,
    origin: &Origin,
) -> Result<Reply, Refusal> {
    let known = {
        let (shared, repository, name) = (
            Arc::clone(&call.shared),
            call.repository.clone(),
            name.clone(),
        );
        blocking(move || {
            let (digest, _) = manifests::find(&shared, &repository, &name)?;
            // A damaged manifest is loaded again.
            Ok(shared.content.read(&digest).is_ok().then_some(digest))
        })
        .await
    };
    let known = known.ok().flatten();
    let now = call.shared.now();
    let is_fresh = matches!(&name, Name::Tag(tag) if cache.is_fresh(&call.repository, tag, now));
    let is_current = match (&name, known) {
        (_, None) => false,
        (Name::Digest(_), Some(_)) => true,
        (Name::Tag(tag), Some(known)) => {
            is_fresh || {
                let digest = cache.ask(origin, cache.upstreams.digest(origin, tag)).await;
                if let Err(failure) = &digest {
                    let reason = &failure.message;
                    tracing::warn!(reason, "serving {}:{tag} from the cache", call.repository);
                }
                // Without an answer, the copy counts.
                digest.map_or(true, |digest| digest == Some(known))
            }
        }
    };
    let manifest = if is_current {
        None
    } else {
        let name_text = name.to_string();
        let question = cache.upstreams.manifest(origin, &name_text);
        match cache.ask(origin, question).await {
            Ok(manifest) => Some(manifest),
            Err(failure) if known.is_none() => return Err(refusal(origin, &failure)),
            Err(failure) => {
                let reason = failure.message;
                tracing::warn!(reason, "serving {}:{name} from the cache", call.repository);
                None
            }
        }
    };
    let loaded = manifest
        .as_ref()
        .map(|manifest| Digest::of(&manifest.bytes));
    if let Some(digest) = loaded.or(known) {
        call.shared.uses.note(&call.repository, digest, now);
    }
    if let Some(manifest) = manifest {
        let (shared, repository, name) = (
            Arc::clone(&call.shared),
            call.repository.clone(),
            name.clone(),
        );
        blocking(move || {
            let record = manifests::read(&manifest.bytes, &manifest.media_type)?;
            manifests::keep(
                &shared,
                &repository,
                &name,
                &manifest.bytes,
                &record,
                |_| Ok(()),
            )
        })
        .await?;
    }
    if let (Name::Tag(tag), false) = (&name, is_fresh) {
        cache.note(&call.repository, tag, now);
    }
    manifests::get(call, name).await
}

async fn blob(
    cache: &Arc<Cache>,
    call: Call,
    digest: Digest,
    origin: Origin,
) -> Result<Reply, Refusal> {
    let is_here = call.shared.index.has_blob(&call.repository, &digest)?
        && call.shared.content.size(&digest).is_some();
    if is_here {
        return blobs::get(call, digest.into()).await;
    }
    if let Some(pin) = call.shared.content.pin(&digest)
        && is_named(&call.shared, &call.repository, &digest)?
    {
        // Another repository has the same content.
        upload::link(&call.shared, &call.repository, pin)?;
        return blobs::get(call, digest.into()).await;
    }
    let question = cache.upstreams.blob_size(&origin, &digest);
    let size = cache.ask(&origin, question).await;
    let size = size.map_err(|failure| refusal(&origin, &failure))?;
    let range = blobs::range_of(&call, size)?;
    if *call.request.method() == Method::HEAD {
        return Ok(blobs::describe(&digest.into(), size, range, full("")));
    }
    let is_first = cache.loading().insert(digest);
    let loading = is_first.then(|| {
        // The transfer continues if the client goes away, because the next one wants the rest.
        let (cache, shared) = (Arc::clone(cache), Arc::clone(&call.shared));
        let repository = call.repository.clone();
        tokio::spawn(async move {
            let loaded = load(&cache, &shared, &repository, &origin, (digest, size)).await;
            cache.loading().remove(&digest);
            if let Err(refusal) = &loaded {
                let reason = &refusal.message;
                tracing::warn!(reason, "cannot load {digest} for {repository}");
            }
            loaded
        })
    });
    let part = range.clone().unwrap_or(0..size);
    let bytes = arriving(cache, &call.shared, &digest, part, loading).await?;
    Ok(blobs::describe(
        &digest.into(),
        size,
        range,
        streamed(bytes),
    ))
}

/// Loads a blob of `size` bytes from the other registry.
async fn load(
    cache: &Cache,
    shared: &Arc<Shared>,
    repository: &str,
    origin: &Origin,
    (digest, size): (Digest, u64),
) -> Result<(), Refusal> {
    let (space, reserved) = collect::reserve(shared, shared.quota.begin(), size).await;
    reserved?;
    let content = Arc::clone(&shared.content);
    let pin = match content.pin(&digest) {
        // Another repository has the same content.
        Some(pin) => pin,
        None => {
            let loaded = cache.upstreams.load(origin, digest, size, content).await;
            loaded.map_err(|failure| refusal(origin, &failure))?
        }
    };
    // The blob is stored content now. For a moment, both have counted.
    drop(space);
    let (shared, repository) = (Arc::clone(shared), repository.to_owned());
    blocking(move || {
        let file = shared.content.open_content(&digest)?;
        file.sync_data().map_err(ContentError::Io)?;
        shared.content.sync_names()?;
        upload::link(&shared, &repository, pin)
    })
    .await
}

/// Returns whether a manifest of a repository names a blob.
fn is_named(shared: &Shared, repository: &str, blob: &Digest) -> Result<bool, Refusal> {
    let manifests = shared.index.manifests(repository)?;
    let mut records = manifests.values();
    Ok(records.any(|record| record.blobs.contains(blob)))
}

/// Returns the bytes of a blob that is arriving or has just arrived.
async fn arriving(
    cache: &Cache,
    shared: &Arc<Shared>,
    digest: &Digest,
    part: Range<u64>,
    mut loading: Option<tokio::task::JoinHandle<Result<(), Refusal>>>,
) -> Result<ByteStream, Refusal> {
    let permit = Arc::clone(&shared.transfers).acquire_owned().await;
    let deadline = Instant::now() + FIRST_BYTE_TIMEOUT;
    while Instant::now() < deadline {
        let is_loading = cache.loading().contains(digest);
        if let Some((_, bytes)) = shared.content.stream_arriving(digest, part.clone()) {
            // The stream holds its permit until its end.
            let state = (bytes, permit);
            return Ok(Box::pin(unfold(state, |(mut bytes, permit)| async {
                Some((bytes.next().await?, (bytes, permit)))
            })));
        }
        if shared.content.size(digest).is_some() {
            return Ok(shared.content.stream(digest, part)?.1);
        }
        if loading.as_ref().is_some_and(|task| task.is_finished())
            && let Some(task) = loading.take()
        {
            task.await.map_err(|error| Refusal::internal(&error))??;
        }
        if !is_loading && shared.content.size(digest).is_none() {
            // The request that has begun the transfer got the reason.
            break;
        }
        tokio::time::sleep(PAUSE).await;
    }
    let text = "the other registry does not send the content";
    Err(Refusal::new(
        StatusCode::GATEWAY_TIMEOUT,
        "UNAVAILABLE",
        text,
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_name_the_other_registry_in_three_ways() {
        let cache = Cache::new(CacheOptions {
            registries: ["docker.io", "reg.test:5000"].map(str::to_owned).to_vec(),
            client: RegistryOptions::default(),
        });
        for (repository, namespace, expected) in [
            ("library/app", None, Some(("docker.io", "library/app"))),
            (
                "team/app",
                Some("reg.test:5000"),
                Some(("reg.test:5000", "team/app")),
            ),
            ("team/app", Some("other.test"), None),
            (
                "reg.test_5000/team/app",
                None,
                Some(("reg.test:5000", "team/app")),
            ),
            ("app", None, Some(("docker.io", "app"))),
        ] {
            let found = cache.origin(repository, namespace).map(|(origin, local)| {
                let folder = folder(&origin.registry);
                assert_eq!(local, format!("{folder}/{}", origin.path));
                (origin.registry, origin.path)
            });
            let expected = expected.map(|(registry, path)| (registry.to_owned(), path.to_owned()));
            assert_eq!(found, expected, "{repository} {namespace:?}");
        }
    }
}
