//! Serves a bucket to the restic of one worker for one order, in restic's REST protocol. The keys stay on the manager.
//!
//! ## Design notes
//! - The worker has the repository's password, so it can decrypt whatever it gets. It reads the configuration, the
//!   nodes' key, the locks, the indexes and one snapshot: the one to restore, or the last one of the slot that it saves.
//!   `needs.rs` finds the blobs of that snapshot, and all other bytes of a pack arrive as zeros.
//! - A file's name is the digest of its contents. The gateway checks that, so no upload can change a file.
//! - The same holds for each blob, because other backups and prunes trust the index about a blob's contents.
//! - The new snapshot waits here until the order has succeeded, and its lock stays as long.

mod needs;
mod upload;

use std::collections::{BTreeMap, BTreeSet};
use std::convert::Infallible;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use http::header::{CONTENT_LENGTH, CONTENT_TYPE, RANGE};
use http::{Method, Request, Response, StatusCode};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::server::conn::http1;
use parking_lot::Mutex;
use serde::Deserialize;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::object::backup::order::{Order, Outcome, Repository, Saved};
use shoal_proto::object::backup::{Hidden, Location};
use shoal_proto::time::Timestamp;
use tokio::sync::OnceCell;

use self::needs::{Needs, pack_path};
use crate::bucket::Bucket;
use crate::folder::is_id;
use crate::format::{Blob, Index};
use crate::job::Job;
use crate::reader::Reader;
use crate::restic::{DATA, IDLE_BYTES};

const LISTING: &str = "application/vnd.x.restic.rest.v2";
const LOOK: Duration = Duration::from_secs(20);
/// Restic takes a lock of this age for the leftover of a killed run.
const STALE: Duration = Duration::from_mins(30);

type Body = UnsyncBoxBody<Bytes, Failure>;

/// The snapshot that a save has to make.
struct Expected {
    host: String,
    at: Timestamp,
    tags: Vec<String>,
}

impl Expected {
    fn is(&self, saved: &Saved) -> bool {
        let at = Timestamp::parse(&saved.time).map(Timestamp::whole_seconds);
        (&saved.hostname, &saved.tags) == (&self.host, &self.tags)
            && saved.paths == [DATA]
            && at.is_ok_and(|at| at == self.at.whole_seconds())
    }
}

#[derive(Deserialize)]
struct Lock {
    time: String,
    exclusive: bool,
}

/// The files that the order has added.
#[derive(Default)]
struct Added {
    /// The blobs of the packs that no index has yet.
    packs: BTreeMap<String, Vec<Blob>>,
    locks: BTreeSet<String>,
    snapshot: Option<(String, Bytes)>,
}

pub struct Gateway {
    reader: Reader,
    bucket: Arc<Bucket>,
    /// The folder in which uploads wait for their check.
    spool: PathBuf,
    key_id: String,
    /// `None` for a restore, which adds nothing.
    expected: Option<Expected>,
    readable: OnceCell<Option<Saved>>,
    /// The snapshot of a restore; empty for a save.
    wanted: String,
    needs: OnceCell<Needs>,
    added: Mutex<Added>,
    /// The last reason of a failed request, which restic does not tell.
    failure: Mutex<Option<Failure>>,
}

impl Gateway {
    /// Takes the keys out of an order for a worker, and names the gateway in their place. Returns `None` if the order
    /// has no keys.
    pub(crate) async fn open(
        job: &Job,
        order: &mut Order,
        number: u64,
    ) -> Result<Option<Self>, Failure> {
        let Some(repository) = order
            .repository_mut()
            .and_then(|one| withhold_keys(one, number))
        else {
            return Ok(None);
        };
        let (expected, wanted) = match order {
            Order::Save {
                point, host, tags, ..
            } => {
                let (host, tags) = (host.clone(), tags.clone());
                (
                    Some(Expected {
                        host,
                        at: point.at,
                        tags,
                    }),
                    String::new(),
                )
            }
            Order::Restore(restore) => (None, restore.snapshot.clone()),
            _ => return Err(refusal("only saves and restores run on workers")),
        };

        let reader = Reader::open(job, &repository).await?;
        Ok(reader.bucket().map(|bucket| Self {
            reader,
            bucket,
            spool: job.engine.options().data_root.clone(),
            key_id: repository.key.unwrap_or_default(),
            expected,
            readable: OnceCell::new(),
            wanted,
            needs: OnceCell::new(),
            added: Mutex::default(),
            failure: Mutex::default(),
        }))
    }

    /// Answers the requests on one connection of restic.
    pub async fn serve(
        self: Arc<Self>,
        connection: impl hyper::rt::Read + hyper::rt::Write + Unpin,
    ) {
        let answer = hyper::service::service_fn(|request| async {
            Ok::<_, Infallible>(
                self.answer(request)
                    .await
                    .unwrap_or_else(|failure| self.refuse(failure)),
            )
        });
        drop(
            http1::Builder::new()
                .serve_connection(connection, answer)
                .await,
        );
    }

    /// Returns when more data has gone to or from the bucket than the lock of a hanging restic causes.
    pub async fn progressed(&self) {
        let moved = || self.bucket.moved_bytes.load(Ordering::Relaxed);
        let mark = moved() + IDLE_BYTES.unsigned_abs();
        while moved() < mark {
            tokio::time::sleep(LOOK).await;
        }
    }

    /// Stores the snapshot of an order that has succeeded, and removes its locks. Returns the result for the manager.
    pub async fn finish(&self, result: Result<Outcome, Failure>) -> Result<Outcome, Failure> {
        let snapshot = self.added.lock().snapshot.take();
        let result = match (result, snapshot) {
            (Ok(outcome), Some((id, bytes))) => {
                let stored = upload::small(&self.bucket, &format!("snapshots/{id}"), bytes).await;
                stored.map(|()| Outcome { id, ..outcome })
            }
            (Ok(_), None) if self.expected.is_some() => {
                Err(Failure::unavailable("restic has sent no snapshot"))
            }
            (Ok(outcome), None) => Ok(outcome),
            (Err(mut failure), _) => {
                let reason = self.failure.lock().take();
                failure
                    .message
                    .extend(reason.map(|reason| format!("; on the manager: {reason}")));
                Err(failure)
            }
        };
        self.unlock().await;
        result
    }

    fn unlock(&self) -> impl Future<Output = ()> + use<> {
        let locks = std::mem::take(&mut self.added.lock().locks);
        let bucket = Arc::clone(&self.bucket);
        async move {
            for id in locks {
                if let Err(failure) = bucket.delete(&format!("locks/{id}")).await {
                    tracing::warn!(%failure, "cannot remove the lock of a worker's backup");
                }
            }
        }
    }

    /// Restic repeats a request only after an error of the server.
    fn refuse(&self, failure: Failure) -> Response<Body> {
        let mut answer = Response::new(Body::default());
        *answer.status_mut() = match failure.kind {
            ErrorKind::NotFound => StatusCode::NOT_FOUND,
            ErrorKind::PermissionDenied => StatusCode::FORBIDDEN,
            ErrorKind::Conflict => StatusCode::INSUFFICIENT_STORAGE,
            _ => StatusCode::BAD_GATEWAY,
        };
        *self.failure.lock() = Some(failure);
        answer
    }

    async fn answer(&self, request: Request<Incoming>) -> Result<Response<Body>, Failure> {
        let (head, body) = request.into_parts();
        let path = head.uri.path().trim_start_matches('/');
        let (folder, id) = path.split_once('/').unwrap_or((path, ""));
        let range = head
            .headers
            .get(RANGE)
            .and_then(|range| range.to_str().ok());
        let is_save = self.expected.is_some();
        match (&head.method, folder) {
            (&Method::GET | &Method::HEAD, "config") => {
                return self.pass_on(folder, range, None).await;
            }
            (&Method::GET, "keys" | "locks" | "index" | "snapshots") if id.is_empty() => {
                return self.list(folder).await;
            }
            (&Method::GET | &Method::HEAD, "data") if is_id(id) => {
                let ranges = self.needs().await?.in_pack(id);
                let ranges = ranges.ok_or_else(|| refusal("the pack belongs to other backups"))?;
                return self.pass_on(&pack_path(id), range, Some(ranges)).await;
            }
            (&Method::GET | &Method::HEAD, _) if self.is_readable(folder, id).await? => {
                return self.pass_on(path, range, None).await;
            }
            (&Method::POST, "data") if is_save && is_id(id) => {
                let blobs =
                    upload::pack(&self.bucket, self.reader.key(), id, body, &self.spool).await?;
                self.added.lock().packs.insert(id.to_owned(), blobs);
            }
            (&Method::POST, _) if is_save && is_id(id) => {
                self.add(folder, id, upload::receive(id, body).await?)
                    .await?;
            }
            (&Method::DELETE, "locks") if is_save && is_id(id) => self.remove_lock(id).await?,
            (method, _) => {
                return Err(refusal(&format!(
                    "the order does not allow {method} {path:.80}"
                )));
            }
        }
        Ok(Response::new(Body::default()))
    }

    async fn readable(&self) -> Result<Option<&Saved>, Failure> {
        let find = async || {
            let mut all = self.reader.snapshots().await?;
            let time = |one: &Saved| Timestamp::parse(&one.time).ok();
            all.retain(|one| match &self.expected {
                Some(new) => one.hostname == new.host && time(one) <= Some(new.at),
                None => one.id == self.wanted,
            });
            Ok::<_, Failure>(all.into_iter().max_by_key(time))
        };
        Ok(self.readable.get_or_try_init(find).await?.as_ref())
    }

    /// A save mostly has its folders in restic's cache, and then never asks.
    async fn needs(&self) -> Result<&Needs, Failure> {
        let find = async || match self.readable().await? {
            Some(snapshot) => {
                Needs::of(
                    &self.reader,
                    &self.bucket,
                    &snapshot.tree,
                    self.expected.is_none(),
                )
                .await
            }
            None => Ok(Needs::default()),
        };
        self.needs.get_or_try_init(find).await
    }

    async fn is_readable(&self, folder: &str, id: &str) -> Result<bool, Failure> {
        Ok(match folder {
            "locks" | "index" => is_id(id),
            "keys" => id == self.key_id,
            "snapshots" => self.readable().await?.is_some_and(|one| one.id == id),
            _ => false,
        })
    }

    async fn list(&self, folder: &str) -> Result<Response<Body>, Failure> {
        let mut shown = Vec::new();
        let files: BTreeMap<_, _> = self.bucket.list(folder).await?;
        for (name, size) in files {
            if self.is_readable(folder, &name).await? {
                shown.push(serde_json::json!({"name": name, "size": size}));
            }
        }
        let body = Full::from(serde_json::Value::from(shown).to_string());
        let answer = Response::builder().header(CONTENT_TYPE, LISTING);
        let answer = answer.body(Body::new(body.map_err(|never| match never {})));
        answer.map_err(|error| Failure::internal(&error))
    }

    /// Sends a file, or with `ranges` only these parts of it.
    async fn pass_on(
        &self,
        path: &str,
        range: Option<&str>,
        ranges: Option<needs::Ranges>,
    ) -> Result<Response<Body>, Failure> {
        let range = range
            .map(needs::parse_range)
            .map(|parsed| parsed.ok_or_else(|| refusal("the range is invalid")));
        let range = range.transpose()?;
        let file = self
            .bucket
            .get(path, range.as_ref().map(|(_, text)| text.as_str()))
            .await?;
        let is_part = file.status() == StatusCode::PARTIAL_CONTENT;
        let mut offset = range.filter(|_| is_part).map_or(0, |(start, _)| start);

        let mut answer = Response::builder().status(file.status());
        if let Some(length) = file.content_length() {
            answer = answer.header(CONTENT_LENGTH, length);
        }
        let frames = file.bytes_stream().map_ok(move |chunk| {
            let start = offset;
            offset += chunk.len() as u64;
            Frame::data(match &ranges {
                Some(ranges) => needs::masked(&chunk, start, ranges),
                None => chunk,
            })
        });
        let frames = frames.map_err(|error| Failure::internal(&error.without_url()));
        answer
            .body(Body::new(StreamBody::new(frames)))
            .map_err(|error| Failure::internal(&error))
    }

    /// A file that restic could not read would stop all runs, and so would an exclusive lock.
    async fn add(&self, folder: &str, id: &str, bytes: Bytes) -> Result<(), Failure> {
        let key = self.reader.key();
        match folder {
            "locks" if key.file(&bytes).is_some_and(|lock: Lock| !lock.exclusive) => {
                // The worker may send the lock of another run, which it must not remove then.
                if !self.bucket.list(folder).await?.contains_key(id) {
                    self.added.lock().locks.insert(id.to_owned());
                }
            }
            // An entry for the pack of another backup would open that pack to the worker.
            "index"
                if let Some(index) = key
                    .file(&bytes)
                    .filter(|index| self.has_only_own_packs(index)) =>
            {
                upload::small(&self.bucket, &format!("index/{id}"), bytes).await?;
                let mut added = self.added.lock();
                index
                    .packs
                    .iter()
                    .for_each(|pack| drop(added.packs.remove(&pack.id)));
                return Ok(());
            }
            "snapshots"
                if key
                    .file(&bytes)
                    .zip(self.expected.as_ref())
                    .is_some_and(|(saved, new)| new.is(&saved)) =>
            {
                self.added.lock().snapshot = Some((id.to_owned(), bytes));
                return Ok(());
            }
            _ => {
                return Err(refusal(&format!(
                    "the new file in {folder:.20} does not belong to the order"
                )));
            }
        }
        upload::small(&self.bucket, &format!("{folder}/{id}"), bytes).await
    }

    fn has_only_own_packs(&self, index: &Index) -> bool {
        let added = self.added.lock();
        let mut packs = index.packs.iter();
        packs.all(|pack| {
            let mut listed = Vec::from_iter(&pack.blobs);
            listed.sort_by_key(|blob| blob.range().start);
            added
                .packs
                .get(&pack.id)
                .is_some_and(|blobs| blobs.iter().eq(listed))
        })
    }

    async fn remove_lock(&self, id: &str) -> Result<(), Failure> {
        let path = format!("locks/{id}");
        let is_own = self.added.lock().locks.contains(id);
        if is_own && self.added.lock().snapshot.is_some() {
            return Ok(());
        }

        if !is_own {
            let lock = self.reader.file::<Lock>(path.clone()).await?;
            let time = lock.and_then(|lock| lock.time.parse::<jiff::Timestamp>().ok());
            if time.is_some_and(|time| time > jiff::Timestamp::now() - STALE) {
                return Err(refusal("the lock belongs to another run"));
            }
        }
        self.bucket.delete(&path).await?;
        self.added.lock().locks.remove(id);
        Ok(())
    }
}

impl Drop for Gateway {
    fn drop(&mut self) {
        if let Ok(runtime) = tokio::runtime::Handle::try_current() {
            runtime.spawn(self.unlock());
        }
    }
}

/// Returns the repository with its keys; `None` for a folder.
fn withhold_keys(repository: &mut Repository, number: u64) -> Option<Repository> {
    let whole = repository.clone();
    let Location::S3 { key_id, key, .. } = &mut repository.location else {
        return None;
    };
    *key_id = Hidden::default();
    *key = Hidden::default();
    repository.options.clear();
    repository.gateway = Some(number);
    Some(whole)
}

fn refusal(reason: &str) -> Failure {
    Failure::new(ErrorKind::PermissionDenied, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_has_to_have_the_host_the_time_and_the_volumes_of_its_run() {
        let expected = Expected {
            host: "blog.1".to_owned(),
            at: Timestamp::parse("2027-01-04T02:00:00.25Z").unwrap(),
            tags: vec!["volume=posts=1".to_owned()],
        };
        let good = Saved {
            hostname: expected.host.clone(),
            time: "2027-01-04T02:00:00Z".to_owned(),
            tags: expected.tags.clone(),
            paths: vec![DATA.to_owned()],
            ..Saved::default()
        };
        assert!(expected.is(&good));

        let changes: [fn(&mut Saved); 4] = [
            |one| one.hostname.push('0'),
            |one| one.time = "2027-01-05T02:00:00Z".to_owned(),
            |one| one.tags.push("volume=payroll=2".to_owned()),
            |one| one.paths.clear(),
        ];
        for change in changes {
            let mut forged = good.clone();
            change(&mut forged);
            assert!(!expected.is(&forged), "{forged:?}");
        }
    }
}
