//! Uploads of blobs: in one piece, in several pieces, continued after a broken connection, and taken
//! from another repository.

use std::collections::{BTreeSet, HashMap};
use std::io::Write;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use http::header::{CONTENT_LENGTH, CONTENT_RANGE, HeaderName, LOCATION, RANGE};
use http::{Request, StatusCode};
use http_body_util::BodyExt;
use hyper::body::Body;
use parking_lot::{Mutex, MutexGuard};
use shoal_image::content::{ContentError, ContentPin, NewContent};
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout};

use crate::body::RequestBody;
use crate::collect;
use crate::digest::{AnyDigest, check_algorithm};
use crate::pushes::Pushes;
use crate::quota::Reservation;
use crate::reply::{DIGEST, Refusal, Reply, empty, set};
use crate::route::Action;
use crate::server::{Call, Shared, blocking};

/// Time after which an upload is deleted that nobody has continued.
pub(crate) const LIFE: Duration = Duration::from_secs(3600);

/// Time to wait for the next bytes of a client.
const READ_TIMEOUT: Duration = Duration::from_secs(60);

/// Code for an upload that has ended early.
const CUT: &str = "BLOB_UPLOAD_INVALID";

/// Number of received chunks that may wait for the disk.
const QUEUE: usize = 16;

/// Maximum number of unfinished uploads. Each has an open file, and a process can usually have 1,024.
const MAX_UPLOADS: usize = 500;

/// Header with the id of an upload, which old clients expect.
const UPLOAD_ID: HeaderName = HeaderName::from_static("docker-upload-uuid");

/// Received bytes, and their part of the quota.
#[derive(Debug)]
struct Received {
    /// Comes first, so that the file is deleted before others can use its space.
    content: NewContent,
    space: Reservation,
}

impl Received {
    fn add(&mut self, shared: &Shared, chunk: &[u8]) -> Result<(), Refusal> {
        let size = self.content.written() + chunk.len() as u64;
        collect::cover(shared, &mut self.space, size)?;
        self.content.write_all(chunk).map_err(ContentError::Io)?;
        Ok(())
    }
}

/// An unfinished upload.
#[derive(Debug)]
struct Upload {
    repository: String,
    touched: Instant,
    /// Number of received bytes. Only this number is known while a request adds bytes.
    written: u64,
    /// `None` while a request adds bytes.
    received: Option<Received>,
}

/// All unfinished uploads. They end with the process; clients then begin again.
#[derive(Debug, Default)]
pub(crate) struct Uploads {
    unfinished: Mutex<HashMap<String, Upload>>,
    pub(crate) pushes: Pushes,
}

impl Uploads {
    fn lock(&self) -> MutexGuard<'_, HashMap<String, Upload>> {
        self.unfinished.lock()
    }

    /// Deletes the uploads that nobody has continued for the time `life`.
    pub(crate) fn expire(&self, life: Duration) {
        self.lock()
            .retain(|_, upload| upload.received.is_none() || upload.touched.elapsed() < life);
    }

    /// Returns the repositories to which clients are sending bytes now.
    pub(crate) fn receiving(&self) -> BTreeSet<String> {
        let uploads = self.lock();
        let receiving = uploads.values().filter(|upload| upload.received.is_none());
        receiving.map(|upload| upload.repository.clone()).collect()
    }

    /// Adds an upload, and returns its id.
    fn insert(&self, repository: &str, received: Option<Received>) -> Result<String, Refusal> {
        let id = new_id();
        let upload = Upload {
            repository: repository.to_owned(),
            touched: Instant::now(),
            written: 0,
            received,
        };
        let mut uploads = self.lock();
        if uploads.len() >= MAX_UPLOADS {
            let text = "too many unfinished uploads";
            let status = StatusCode::TOO_MANY_REQUESTS;
            return Err(Refusal::new(status, "TOOMANYREQUESTS", text));
        }
        uploads.insert(id.clone(), upload);
        Ok(id)
    }

    /// Takes the content of an upload, so that one request can add bytes.
    fn take(&self, repository: &str, id: &str) -> Result<Received, Refusal> {
        let mut uploads = self.lock();
        let upload = uploads
            .get_mut(id)
            .filter(|upload| upload.repository == repository)
            .ok_or_else(unknown)?;
        upload.received.take().ok_or_else(|| {
            let text = "another request is adding bytes to this upload";
            Refusal::new(StatusCode::CONFLICT, "BLOB_UPLOAD_INVALID", text)
        })
    }

    fn written(&self, repository: &str, id: &str) -> Result<u64, Refusal> {
        let uploads = self.lock();
        let upload = uploads.get(id);
        let own = upload.filter(|upload| upload.repository == repository);
        own.map(|upload| upload.written).ok_or_else(unknown)
    }
}

/// The right to add bytes to an upload. If the request ends early, dropping the value deletes the upload,
/// because nobody else could continue it.
struct Lease {
    shared: Arc<Shared>,
    id: String,
    is_over: bool,
}

impl Lease {
    /// Ends the request. Other requests can add more bytes.
    fn give_back(mut self, mut received: Received) {
        self.is_over = true;
        let written = received.content.written();
        // The client has announced more bytes if its connection broke.
        received.space.trim(written);
        if let Some(upload) = self.shared.uploads.lock().get_mut(&self.id) {
            upload.touched = Instant::now();
            upload.written = written;
            upload.received = Some(received);
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if !self.is_over {
            self.shared.uploads.lock().remove(&self.id);
        }
    }
}

fn unknown() -> Refusal {
    Refusal::missing("BLOB_UPLOAD_UNKNOWN", "blob upload unknown to registry")
}

/// Describes how far an upload is.
fn progress(status: StatusCode, repository: &str, id: &str, written: u64) -> Reply {
    let mut reply = empty(status);
    set(
        &mut reply,
        LOCATION,
        &format!("/v2/{repository}/blobs/uploads/{id}"),
    );
    // The specification cannot express that no byte has arrived.
    set(
        &mut reply,
        RANGE,
        &format!("0-{}", written.saturating_sub(1)),
    );
    set(&mut reply, UPLOAD_ID, id);
    reply
}

fn created(repository: &str, digest: &AnyDigest) -> Reply {
    let mut reply = empty(StatusCode::CREATED);
    set(
        &mut reply,
        LOCATION,
        &format!("/v2/{repository}/blobs/{digest}"),
    );
    set(&mut reply, DIGEST, &digest.to_string());
    reply
}

/// Begins an upload, receives a whole blob at once, or takes the blob from another repository.
pub(crate) async fn begin(call: Call) -> Result<Reply, Refusal> {
    check_algorithm(call.parameter("digest-algorithm").as_deref())?;
    if let Some(mounted) = call.parameter("mount") {
        let blob = AnyDigest::parse(&mounted)?;
        let source = call.parameter("from");
        let may_read = |source: &String| {
            let access = &call.shared.access;
            access.allows(&call.user, Action::Pull, source)
        };
        if let Some(source) = source.filter(may_read) {
            let (shared, repository) = (Arc::clone(&call.shared), call.repository.clone());
            let is_there = blocking(move || mount(&shared, &source, &repository, &blob)).await?;
            if is_there {
                return Ok(created(&call.repository, &blob));
            }
        }
    }

    call.shared.note_push(&call.repository);
    let received = Received {
        content: call.shared.content.create()?,
        space: call.shared.quota.begin(),
    };
    if let Some(expected) = call.parameter("digest") {
        let expected = AnyDigest::parse(&expected)?;
        let Call {
            shared,
            repository,
            request,
            ..
        } = call;
        // The client does not learn the id, so nobody can continue this upload.
        let _lease = Lease {
            id: shared.uploads.insert(&repository, None)?,
            shared: Arc::clone(&shared),
            is_over: false,
        };
        let (received, result) = receive(&shared, request, received).await;
        result.inspect_err(|refusal| shared.uploads.pushes.refuse(&repository, refusal))?;
        return store(shared, repository, received, expected).await;
    }
    let id = call
        .shared
        .uploads
        .insert(&call.repository, Some(received))?;
    Ok(progress(StatusCode::ACCEPTED, &call.repository, &id, 0))
}

/// Returns an id that nobody can guess.
fn new_id() -> String {
    let bits: u128 = rand::random();
    format!("{bits:032x}")
}

/// Adds a blob of the repository `source` to another one. Returns whether `source` has it.
fn mount(
    shared: &Shared,
    source: &str,
    repository: &str,
    name: &AnyDigest,
) -> Result<bool, Refusal> {
    let Some(blob) = &shared.index.resolve(source, name)? else {
        return Ok(false);
    };
    let Some(pin) = shared.content.pin(blob) else {
        return Ok(false);
    };
    if !shared.index.has_blob(source, blob)? {
        return Ok(false);
    }
    link(shared, repository, pin)?;
    shared.index.add_name(repository, name, blob)?;
    Ok(true)
}

/// Adds a stored blob to a repository.
pub(crate) fn link(shared: &Shared, repository: &str, pin: ContentPin) -> Result<(), Refusal> {
    shared.note_push(repository);
    let _together = shared.links.read();
    shared
        .index
        .add_blob(repository, &pin.digest(), shared.now())?;
    pin.keep();
    Ok(())
}

/// Receives the body of a request. Keeps what has arrived if the connection breaks.
async fn receive(
    shared: &Arc<Shared>,
    request: Request<RequestBody>,
    received: Received,
) -> (Received, Result<(), Refusal>) {
    // Each transfer occupies a thread, and other requests need threads, too.
    let _permit = shared.transfers.acquire().await;
    let mut body = request.into_body();
    // Refuse content that is too large before the client sends it.
    let announced = body.size_hint().lower();
    let size = received.content.written().saturating_add(announced);
    let Received { content, space } = received;
    let (space, reserved) = collect::reserve(shared, space, size).await;
    let mut received = Received { content, space };
    let has_space = || Ok(shared.content.check_space(announced)?);
    if let Err(refusal) = reserved.and_then(|()| has_space()) {
        return (received, Err(refusal));
    }
    let (send, mut chunks) = mpsc::channel::<Bytes>(QUEUE);
    let owner = Arc::clone(shared);
    let writer = tokio::task::spawn_blocking(move || {
        while let Some(chunk) = chunks.blocking_recv() {
            if let Err(refusal) = received.add(&owner, &chunk) {
                return (received, Err(refusal));
            }
        }
        (received, Ok(()))
    });
    let cut = |reason: String| Refusal::invalid(CUT, reason);
    let sent = loop {
        let Ok(frame) = timeout(READ_TIMEOUT, body.frame()).await else {
            break Err(cut("the client stopped sending".to_owned()));
        };
        let chunk = match frame {
            None => break Ok(()),
            Some(Err(error)) => break Err(cut(error.to_string())),
            Some(Ok(frame)) => frame.into_data().unwrap_or_default(),
        };
        // The writer has failed if nobody receives the chunk. Its error comes below.
        if send.send(chunk).await.is_err() {
            break Ok(());
        }
    };
    drop(send);
    match writer.await {
        Ok((received, written)) => (received, written.and(sent)),
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

/// Checks a complete blob and adds it to the repository.
async fn store(
    shared: Arc<Shared>,
    repository: String,
    received: Received,
    expected: AnyDigest,
) -> Result<Reply, Refusal> {
    blocking(move || {
        let Received { content, space } = received;
        content.sync()?;
        let pin = space.exchange(|| content.finish())?;
        let actual = pin.digest();
        expected.check(&actual, shared.content.open_content(&actual)?)?;
        shared.content.sync_names()?;
        link(&shared, &repository, pin)?;
        shared.index.add_name(&repository, &expected, &actual)?;
        Ok(created(&repository, &expected))
    })
    .await
}

/// Returns the first position in a header such as `0-1023`.
fn start_of(range: &str) -> Option<u64> {
    let range = range.strip_prefix("bytes ").unwrap_or(range);
    range.split('-').next()?.trim().parse().ok()
}

/// Takes an upload, and adds the body of the request to it.
async fn add(call: Call, id: &str) -> Result<(Lease, String, Received), Refusal> {
    let written = call.shared.uploads.written(&call.repository, id)?;
    let begin = start_of(call.header(&CONTENT_RANGE));
    if begin.is_some_and(|begin| begin != written) {
        let text = format!("the next byte of this upload has the number {written}");
        let status = StatusCode::RANGE_NOT_SATISFIABLE;
        let range = format!("0-{}", written.saturating_sub(1));
        let location = format!("/v2/{}/blobs/uploads/{id}", call.repository);
        let refusal = Refusal::new(status, "BLOB_UPLOAD_INVALID", text);
        return Err(refusal.with(RANGE, range).with(LOCATION, location));
    }
    let length = call.header(&CONTENT_LENGTH).parse::<u64>().ok();
    let received = call.shared.uploads.take(&call.repository, id)?;
    let Call {
        shared,
        repository,
        request,
        ..
    } = call;
    let lease = Lease {
        shared: Arc::clone(&shared),
        id: id.to_owned(),
        is_over: false,
    };
    let (received, result) = if length == Some(0) {
        (received, Ok(()))
    } else {
        receive(&shared, request, received).await
    };
    match result {
        Ok(()) => Ok((lease, repository, received)),
        Err(refusal) => {
            lease.shared.uploads.pushes.refuse(&repository, &refusal);
            // The client can continue after a broken connection. After other errors, the content would
            // only occupy space.
            if refusal.code == CUT {
                lease.give_back(received);
            }
            Err(refusal)
        }
    }
}

/// Adds a piece to an upload.
pub(crate) async fn append(call: Call, id: &str) -> Result<Reply, Refusal> {
    let (lease, repository, received) = add(call, id).await?;
    let written = received.content.written();
    lease.give_back(received);
    Ok(progress(StatusCode::ACCEPTED, &repository, id, written))
}

/// Adds the last piece to an upload, and checks the digest of the whole blob.
pub(crate) async fn finish(call: Call, id: &str) -> Result<Reply, Refusal> {
    let expected = call
        .parameter("digest")
        .ok_or_else(|| Refusal::invalid("DIGEST_INVALID", "the parameter \"digest\" is missing"))?;
    let expected = AnyDigest::parse(&expected)?;
    let (lease, repository, received) = add(call, id).await?;
    store(Arc::clone(&lease.shared), repository, received, expected).await
}

pub(crate) async fn status(call: &Call, id: &str) -> Result<Reply, Refusal> {
    let written = call.shared.uploads.written(&call.repository, id)?;
    Ok(progress(
        StatusCode::NO_CONTENT,
        &call.repository,
        id,
        written,
    ))
}

pub(crate) fn cancel(call: &Call, id: &str) -> Result<Reply, Refusal> {
    call.shared.uploads.written(&call.repository, id)?;
    call.shared.uploads.lock().remove(id);
    Ok(empty(StatusCode::NO_CONTENT))
}

#[cfg(test)]
mod tests {
    use shoal_image::content::ContentStore;
    use shoal_image::layer::stream::Limits;

    use super::*;
    use crate::quota::Quota;

    #[test]
    fn expired_uploads_release_their_space() {
        let folder = tempfile::tempdir().expect("folder");
        let content = ContentStore::open_alone(folder.path(), Limits::default()).expect("store");
        let quota = Arc::new(Quota::new(Some(10), Arc::clone(&content)));
        let mut received = Received {
            content: content.create().expect("file"),
            space: quota.begin(),
        };
        received.space.cover(10).expect("it fits");
        let upload = Upload {
            repository: "app".to_owned(),
            touched: Instant::now(),
            written: 10,
            received: Some(received),
        };
        let uploads = Uploads::default();
        uploads.lock().insert("id".to_owned(), upload);

        let mut other = quota.begin();
        uploads.expire(LIFE);
        assert!(other.cover(1).is_err());
        uploads.expire(Duration::ZERO);
        assert_eq!(other.cover(10), Ok(()));
        assert_eq!(uploads.written("app", "id"), Err(unknown()));
    }
}
