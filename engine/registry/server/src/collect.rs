//! Deletes content that no repository needs, while the registry serves: at regular intervals, soon after
//! a client has deleted an image, and when the quota is used up.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use shoal_image::Digest;
use tokio::time::Instant;

use crate::index::Record;
use crate::quota::Reservation;
use crate::reply::Refusal;
use crate::server::Shared;
use crate::upload;

/// Time for which a blob stays that no manifest names. Clients push the blobs of an image before its
/// manifest.
const BLOB_GRACE: Duration = Duration::from_secs(24 * 3600);

/// Time for which an interrupted upload stays while the quota is used up.
const UPLOAD_GRACE: Duration = Duration::from_secs(300);

/// Minimum time between two collections because of the quota, unless a client has deleted something.
const PAUSE: Duration = Duration::from_secs(10);

/// What the registry knows of unneeded content.
#[derive(Debug, Default)]
pub(crate) struct Garbage {
    /// Whether clients have deleted something since the last collection.
    is_new: AtomicBool,
    /// Time of the last collection because of the quota.
    last: Mutex<Option<Instant>>,
}

impl Garbage {
    /// Notes that a client has deleted something.
    pub(crate) fn note(&self) {
        self.is_new.store(true, Ordering::Relaxed);
    }

    pub(crate) fn is_new(&self) -> bool {
        self.is_new.load(Ordering::Relaxed)
    }
}

/// Reserves space for content of `size` bytes. If the quota has too few free bytes, deletes unneeded
/// content first. Blocks the calling thread.
pub(crate) fn cover(shared: &Shared, space: &mut Reservation, size: u64) -> Result<(), Refusal> {
    let Err(refusal) = space.cover(size) else {
        return Ok(());
    };
    // Requests that wait here use the space that the first one has freed.
    let last = &shared.garbage.last;
    let mut last = last.lock();
    let is_recent = last.is_some_and(|last| last.elapsed() < PAUSE);
    if !is_recent || shared.garbage.is_new() {
        shared.uploads.expire(UPLOAD_GRACE);
        // A push that the quota has stopped leaves blobs, which would block all others for a day.
        let now = shared.now();
        let running = shared
            .uploads
            .pushes
            .running(now, &shared.uploads.receiving());
        let is_pushed = |repository: &str, since| {
            let begin = running.get(repository);
            begin.is_some_and(|begin| since >= *begin)
        };
        if let Err(error) = collect(shared, is_pushed) {
            let error = error.message;
            tracing::error!(error, "cannot delete unneeded content");
            return Err(refusal);
        }
        *last = Some(Instant::now());
    }
    while shared.cache.is_on()
        && shared.options.quota.is_some_and(|quota| size <= quota)
        && space.cover(size).is_err()
        && shared.uses.evict(&shared.index, shared.now())?
    {
        collect(shared, |_, _| false)?;
    }
    space.cover(size)
}

/// Reserves space like [`cover`] on a thread that may block.
pub(crate) async fn reserve(
    shared: &Arc<Shared>,
    mut space: Reservation,
    size: u64,
) -> (Reservation, Result<(), Refusal>) {
    if space.cover(size).is_ok() {
        return (space, Ok(()));
    }
    let shared = Arc::clone(shared);
    let waiting = tokio::task::spawn_blocking(move || {
        let covered = cover(&shared, &mut space, size);
        (space, covered)
    });
    match waiting.await {
        Ok(result) => result,
        Err(error) => std::panic::resume_unwind(error.into_panic()),
    }
}

/// Deletes unneeded content at regular intervals. Blocks the calling thread.
pub(crate) fn collect_regularly(shared: &Shared) -> Result<(), Refusal> {
    shared.uploads.expire(upload::LIFE);
    let oldest = shared.now().saturating_sub(BLOB_GRACE.as_secs());
    collect(shared, |_, since| since > 0 && since >= oldest)
}

/// Deletes unneeded content once. A blob without a manifest stays if `is_pushed` returns true for its
/// repository and the time at which a client has pushed it or asked for it.
fn collect(shared: &Shared, is_pushed: impl Fn(&str, u64) -> bool) -> Result<(), Refusal> {
    shared.garbage.is_new.store(false, Ordering::Relaxed);
    let now = shared.now();
    // No repository gets content between the question what is needed and the deletion.
    let alone = || shared.links.write();
    if let Some(life) = shared.options.untagged_life {
        let mut last = String::new();
        while let Some(repository) = shared.index.repositories(&last, 1, |_| true)?.names.pop() {
            let _alone = alone();
            let manifests = shared.index.manifests(&repository)?;
            let tagged = shared.index.tagged(&repository)?;
            let needed = needed(&manifests, &tagged);
            let before = now.saturating_sub(life.as_secs());
            shared.index.age(&repository, &needed, now, before)?;
            last = repository;
        }
    }

    let dropped = {
        let _alone = alone();
        let kept = shared.index.keep_needed(is_pushed)?;
        shared.content.withdraw_others(kept)
    };
    // The files have other names by now, so their deletion delays nobody.
    drop(dropped);
    let freed = shared.content.drop_partial(Duration::ZERO);
    freed.map_err(|error| Refusal::internal(&error))?;
    Ok(())
}

/// Returns the manifests that a tag needs, directly or through an index. A manifest that refers to
/// another one, such as a signature, lives as long as its subject.
fn needed(manifests: &BTreeMap<Digest, Record>, tagged: &BTreeSet<Digest>) -> BTreeSet<Digest> {
    let mut waiting: Vec<Digest> = tagged.iter().copied().collect();
    let mut needed = BTreeSet::new();
    let mut by_subject: BTreeMap<Digest, Vec<Digest>> = BTreeMap::new();
    for (manifest, record) in manifests {
        if let Some(subject) = record.subject {
            by_subject.entry(subject).or_default().push(*manifest);
        }
    }
    while let Some(manifest) = waiting.pop() {
        if needed.insert(manifest) {
            let record = manifests.get(&manifest);
            let alias = record.and_then(|record| Some(record.alias?.key()));
            for subject in alias.iter().chain([&manifest]) {
                waiting.extend(by_subject.get(subject).into_iter().flatten());
            }
            waiting.extend(record.into_iter().flat_map(|record| &record.manifests));
        }
    }
    needed
}

/// Returns the manifests to delete together with `deleted`: the images that only this index lists, and the
/// signatures of what is deleted. Manifests with tags of their own stay, and what they need.
pub(crate) fn with_parts(
    manifests: &BTreeMap<Digest, Record>,
    tagged: &BTreeSet<Digest>,
    deleted: Digest,
) -> BTreeSet<Digest> {
    let mut parts = needed(manifests, &BTreeSet::from([deleted]));
    let others = manifests.keys().filter(|other| !parts.contains(other));
    let mut kept: BTreeSet<Digest> = others.chain(tagged).copied().collect();
    kept.remove(&deleted);
    let kept = needed(manifests, &kept);
    parts.retain(|part| *part == deleted || !kept.contains(part));
    parts
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tags_keep_the_images_of_their_index_and_its_signatures() {
        let digest = |name: &str| Digest::of(name.as_bytes());
        let record = |children: &[&str], subject: Option<&str>| Record {
            manifests: children.iter().map(|child| digest(child)).collect(),
            subject: subject.map(digest),
            ..Record::default()
        };
        let manifests = BTreeMap::from([
            (digest("index"), record(&["amd64", "arm64"], None)),
            (digest("amd64"), record(&[], None)),
            (digest("arm64"), record(&[], None)),
            (digest("signature"), record(&[], Some("amd64"))),
            (digest("old"), record(&[], None)),
            (digest("old signature"), record(&[], Some("old"))),
        ]);
        let tagged = BTreeSet::from([digest("index")]);
        let expected = ["index", "amd64", "arm64", "signature"].map(digest);
        assert_eq!(needed(&manifests, &tagged), BTreeSet::from(expected));
    }

    #[test]
    fn an_index_goes_with_the_images_that_nothing_else_needs() {
        let digest = |name: &str| Digest::of(name.as_bytes());
        let record = |children: &[&str], subject: Option<&str>| Record {
            manifests: children.iter().map(|child| digest(child)).collect(),
            subject: subject.map(digest),
            ..Record::default()
        };
        let manifests = BTreeMap::from([
            (digest("index"), record(&["own", "shared", "tagged"], None)),
            (digest("other index"), record(&["shared"], None)),
            (digest("own"), record(&[], None)),
            (digest("shared"), record(&[], None)),
            (digest("tagged"), record(&[], None)),
            (digest("signature"), record(&[], Some("own"))),
            (digest("other signature"), record(&[], Some("shared"))),
        ]);
        let tagged = ["index", "tagged"].map(digest);
        let parts = |name: &str| with_parts(&manifests, &BTreeSet::from(tagged), digest(name));
        let expected = ["index", "own", "signature"].map(digest);
        assert_eq!(parts("index"), BTreeSet::from(expected));
        // The index still lists the image, and the client may push it again.
        assert_eq!(parts("own"), BTreeSet::from([digest("own")]));
    }
}
