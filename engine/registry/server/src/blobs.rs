//! Reads and deletes blobs: layers, configurations and the content of other artifacts.

use std::ops::Range;

use http::header::{ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, ETAG, RANGE};
use http::{Method, Response, StatusCode};
use shoal_image::Digest;

use crate::digest::AnyDigest;
use crate::reply::{Body, DIGEST, Refusal, Reply, empty, set, streamed};
use crate::server::{Call, blocking};

pub(crate) fn unknown(digest: &AnyDigest) -> Refusal {
    let text = format!("blob unknown to registry: {digest}");
    Refusal::missing("BLOB_UNKNOWN", text)
}

fn resolve(call: &Call, name: &AnyDigest) -> Result<Digest, Refusal> {
    let digest = call.shared.index.resolve(&call.repository, name)?;
    digest.ok_or_else(|| unknown(name))
}

pub(crate) async fn get(call: Call, name: AnyDigest) -> Result<Reply, Refusal> {
    blocking(move || {
        let digest = resolve(&call, &name)?;
        if !call.shared.index.has_blob(&call.repository, &digest)? {
            return Err(unknown(&name));
        }
        let size = call.shared.content.size(&digest);
        let size = size.ok_or_else(|| unknown(&name))?;
        if *call.request.method() == Method::HEAD {
            // The client is about to push a manifest that names this blob.
            let shared = &call.shared;
            let begin = shared.note_push(&call.repository);
            shared
                .index
                .renew(&call.repository, &digest, begin, shared.now())?;
        }
        let range = range_of(&call, size)?;
        let part = range.clone().unwrap_or(0..size);
        let (_, bytes) = call.shared.content.stream(&digest, part)?;
        Ok(describe(&name, size, range, streamed(bytes)))
    })
    .await
}

/// Returns the response with a blob, or with the part `range` of it.
pub(crate) fn describe(
    digest: &AnyDigest,
    size: u64,
    range: Option<Range<u64>>,
    body: Body,
) -> Reply {
    let mut reply = Response::new(body);
    let length = range.as_ref().map_or(size, |part| part.end - part.start);
    set(&mut reply, CONTENT_TYPE, "application/octet-stream");
    set(&mut reply, CONTENT_LENGTH, &length.to_string());
    set(&mut reply, ACCEPT_RANGES, "bytes");
    set(&mut reply, DIGEST, &digest.to_string());
    set(&mut reply, ETAG, &format!("\"{digest}\""));
    if let Some(range) = range {
        let text = format!("bytes {}-{}/{size}", range.start, range.end - 1);
        set(&mut reply, CONTENT_RANGE, &text);
        *reply.status_mut() = StatusCode::PARTIAL_CONTENT;
    }
    reply
}

/// Returns the part of a blob that a request asks for; `None` for the whole blob.
pub(crate) fn range_of(call: &Call, size: u64) -> Result<Option<Range<u64>>, Refusal> {
    range(call.header(&RANGE), size)
}

/// Reads the header `Range`. Returns `None` if it asks for the whole blob, or for several parts, which
/// a server may ignore.
fn range(header: &str, size: u64) -> Result<Option<Range<u64>>, Refusal> {
    let Some((first, last)) = header
        .strip_prefix("bytes=")
        .filter(|range| !range.contains(','))
        .and_then(|range| range.split_once('-'))
    else {
        return Ok(None);
    };
    let range = match (first.parse::<u64>(), last.parse::<u64>()) {
        (Ok(first), Ok(last)) if first <= last => first..last.saturating_add(1).min(size),
        (Ok(first), Err(_)) if last.is_empty() => first..size,
        (Err(_), Ok(length)) if first.is_empty() => size.saturating_sub(length)..size,
        _ => return Ok(None),
    };
    if range.is_empty() {
        let text = format!("the blob has only {size} bytes");
        let refusal = Refusal::new(StatusCode::RANGE_NOT_SATISFIABLE, "SIZE_INVALID", text);
        return Err(refusal.with(CONTENT_RANGE, format!("bytes */{size}")));
    }
    Ok(Some(range))
}

pub(crate) async fn delete(call: Call, name: AnyDigest) -> Result<Reply, Refusal> {
    blocking(move || {
        let digest = resolve(&call, &name)?;
        if call.shared.index.remove_blob(&call.repository, &digest)? {
            call.shared.garbage.note();
            Ok(empty(StatusCode::ACCEPTED))
        } else {
            Err(unknown(&name))
        }
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_read_as_http_defines_them() {
        for (header, expected) in [
            ("", Some(None)),
            ("bytes=0-9", Some(Some(0..10))),
            ("bytes=5-", Some(Some(5..10))),
            ("bytes=5-100", Some(Some(5..10))),
            ("bytes=-3", Some(Some(7..10))),
            ("bytes=-100", Some(Some(0..10))),
            ("bytes=1-2,4-5", Some(None)),
            ("bytes=5-2", Some(None)),
            ("lines=1-2", Some(None)),
            ("bytes=10-", None),
            ("bytes=10-12", None),
            ("bytes=-0", None),
        ] {
            assert_eq!(range(header, 10).ok(), expected, "{header}");
        }
    }
}
