//! Takes a worker's files to the bucket, if their names are their digests.

use std::io::SeekFrom;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use futures::TryStreamExt;
use http_body_util::{BodyExt, Limited};
use hyper::body::{Body as _, Incoming};
use md5::{Digest, Md5};
use reqwest::Body;
use shoal_copier::{Reserve, require_room};
use shoal_engine::image::digest::Hasher;
use shoal_proto::error::Failure;
use tokio::io::{AsyncSeekExt, AsyncWriteExt, BufWriter};
use tokio_util::io::ReaderStream;

use super::{pack_path, refusal};
use crate::bucket::Bucket;
use crate::format::{Blob, MasterKey};
use crate::job::{blocking, copy_failure};

/// Restic fills a pack to 16 MiB, but the blob of a large folder has no limit.
const LONGEST_PACK_BYTES: u64 = 512 << 20;
const LONGEST_FILE_BYTES: usize = 32 << 20;
const BUFFER_BYTES: usize = 512 << 10;

fn broken(error: impl std::fmt::Display) -> Failure {
    Failure::unavailable(format!("cannot take an upload: {error}"))
}

fn check_name(id: &str, hasher: Hasher) -> Result<(), Failure> {
    let is_equal = hasher.finish().hex() == id;
    is_equal
        .then_some(())
        .ok_or_else(|| refusal("the name of an upload is not its digest"))
}

/// Returns a file that is no pack.
pub(super) async fn receive(id: &str, body: Incoming) -> Result<Bytes, Failure> {
    let body = Limited::new(body, LONGEST_FILE_BYTES).collect().await;
    let bytes = body.map_err(broken)?.to_bytes();
    let mut hasher = Hasher::new();
    hasher.update(&bytes);
    check_name(id, hasher).map(|()| bytes)
}

pub(super) async fn small(bucket: &Bucket, path: &str, bytes: Bytes) -> Result<(), Failure> {
    let (length, md5) = (bytes.len() as u64, Md5::digest(&bytes));
    bucket.put(path, bytes.into(), length, &md5).await
}

/// Returns the blobs. The pack waits in a file without a name, because the packs of all runs would not fit a small
/// manager's memory.
pub(super) async fn pack(
    bucket: &Bucket,
    key: &MasterKey,
    id: &str,
    mut body: Incoming,
    spool: &Path,
) -> Result<Vec<Blob>, Failure> {
    let length = body
        .size_hint()
        .exact()
        .filter(|length| *length <= LONGEST_PACK_BYTES);
    let length = length.ok_or_else(|| refusal("a pack has no length, or more than 512 MiB"))?;
    let spool = spool.to_owned();
    let file = blocking(move || {
        require_room(&spool, length, Reserve::Small).map_err(copy_failure)?;
        tempfile::tempfile_in(spool).map_err(broken)
    });

    let mut file = BufWriter::with_capacity(BUFFER_BYTES, tokio::fs::File::from(file.await?));
    let mut hasher = Hasher::new();
    let mut md5 = Md5::new();
    while let Some(frame) = body.frame().await {
        let chunk = frame.map_err(broken)?.into_data().unwrap_or_default();
        hasher.update(&chunk);
        md5.update(&chunk);
        file.write_all(&chunk).await.map_err(broken)?;
    }
    check_name(id, hasher)?;

    file.flush().await.map_err(broken)?;
    file.seek(SeekFrom::Start(0)).await.map_err(broken)?;
    let (file, key) = (file.into_inner().into_std().await, key.clone());
    let (blobs, file) = blocking(move || Ok((key.verified_blobs(&file, length), file))).await?;
    let blobs = blobs.ok_or_else(|| refusal("a pack has other contents than it names"))?;

    let moved = Arc::clone(&bucket.moved_bytes);
    let chunks = ReaderStream::with_capacity(tokio::fs::File::from(file), BUFFER_BYTES).inspect_ok(
        move |chunk| {
            moved.fetch_add(chunk.len() as u64, Ordering::Relaxed);
        },
    );
    bucket
        .put(
            &pack_path(id),
            Body::wrap_stream(chunks),
            length,
            &md5.finalize(),
        )
        .await?;
    Ok(blobs)
}
