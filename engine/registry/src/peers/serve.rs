//! Answers the requests of other nodes for images. Only reading is possible.

use std::convert::Infallible;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::TryStreamExt;
use http::header::{
    ACCEPT_RANGES, CONTENT_LENGTH, CONTENT_RANGE, CONTENT_TYPE, HeaderValue, RANGE, RETRY_AFTER,
};
use http::{HeaderMap, Method, Request, Response, StatusCode, Uri};
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Full, StreamBody};
use hyper::body::{Frame, Incoming};
use hyper::service::service_fn;
use hyper_util::rt::{TokioIo, TokioTimer};
use reqwest::Url;
use shoal_image::reference::Reference;
use shoal_image::{ByteStream, Digest};
use shoal_kit::call_format;
use shoal_proto::error::Failure;
use shoal_proto::level::{FIRST_LEVEL, LEVEL};
use shoal_signature::Signature;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::Instant;

use crate::client::{DIGEST, SIGNED};
use crate::peers::offers::{Answer, Contents};
use crate::peers::{IMAGE, PeerGuard};
use crate::registry::Shared;

/// Time limit for the header of a request, and for an idle connection.
const IDLE: Duration = Duration::from_secs(60);

/// Time that a request for a layer waits until the layer begins to arrive here. It must be shorter than
/// the time that a client waits for an answer.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(40);

/// Pause before the store is asked again for a layer that has not begun to arrive.
const PAUSE: Duration = Duration::from_millis(50);

/// Reason for a later answer while this node is busy with the image.
const NOT_ARRIVED: &str = "the image has not arrived here yet";

type Body = UnsyncBoxBody<Bytes, io::Error>;

/// Serves one connection until the other node closes it.
pub(crate) async fn serve(
    shared: Arc<Shared>,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    guard: Arc<dyn PeerGuard>,
) {
    let service = service_fn(move |request| {
        let shared = Arc::clone(&shared);
        let guard = Arc::clone(&guard);
        async move {
            let mut response = answer(&shared, &*guard, &request).await;
            call_format::set(response.headers_mut(), FIRST_LEVEL);
            Ok::<_, Infallible>(response)
        }
    });
    let served = hyper::server::conn::http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(IDLE)
        .serve_connection(TokioIo::new(stream), service)
        .await;
    if let Err(error) = served {
        tracing::debug!(%error, "a connection of another node has ended");
    }
}

/// The content that a request names.
#[derive(Debug, PartialEq, Eq)]
enum Resource {
    /// A manifest. `None` stands for the one that the image's reference points to.
    Manifest(Option<Digest>),
    Blob(Digest),
    /// The signatures of a manifest. Registries have no such request.
    Signatures(Digest),
}

/// Reads the path `/v2/NAME/KIND/REFERENCE`, and the image in the query.
fn parse_resource(uri: &Uri) -> Option<(Reference, Resource)> {
    let mut parts = uri.path().strip_prefix("/v2/")?.rsplitn(3, '/');
    let (last, kind, _) = (parts.next()?, parts.next()?, parts.next()?);
    let resource = match (kind, last.parse::<Digest>()) {
        ("manifests", digest) => Resource::Manifest(digest.ok()),
        ("blobs", Ok(digest)) => Resource::Blob(digest),
        ("signatures", Ok(digest)) => Resource::Signatures(digest),
        _ => return None,
    };
    let url = Url::parse("https://node/")
        .ok()?
        .join(&uri.to_string())
        .ok()?;
    let (_, image) = url.query_pairs().find(|(key, _)| key == IMAGE)?;
    Some((Reference::parse(&image).ok()?, resource))
}

async fn answer(
    shared: &Shared,
    guard: &dyn PeerGuard,
    request: &Request<Incoming>,
) -> Response<Body> {
    if let Err(error) = call_format::check(request.headers(), LEVEL) {
        return refusal(StatusCode::BAD_REQUEST, "UNSUPPORTED", &error.to_string());
    }

    let is_read = matches!(*request.method(), Method::GET | Method::HEAD);
    let Some((image, resource)) = parse_resource(request.uri()).filter(|_| is_read) else {
        return refusal(StatusCode::NOT_FOUND, "UNSUPPORTED", "unknown request");
    };
    let offered = match permitted(shared, guard, &image).await {
        Ok(offered) => offered,
        Err(refused) => return *refused,
    };
    let contents = match shared.offers.contents(&shared.images, &offered).await {
        Answer::Known(contents) => contents,
        Answer::Later => return later(NOT_ARRIVED),
        Answer::Failed(failure) => {
            let status = StatusCode::INTERNAL_SERVER_ERROR;
            return refusal(status, "UNKNOWN", &failure.message);
        }
        Answer::NotOffered => return not_offered(&image, ""),
    };
    let response = match resource {
        Resource::Manifest(digest) => manifest(shared, &contents, digest.as_ref()).await,
        Resource::Blob(digest) => blob(shared, &contents, digest, request.headers()).await,
        Resource::Signatures(digest) => signatures(shared, &contents, digest).await.map(listed),
    };
    let mut response = response.unwrap_or_else(|failure| {
        let status = StatusCode::INTERNAL_SERVER_ERROR;
        refusal(status, "UNKNOWN", &failure.message)
    });
    if *request.method() == Method::HEAD {
        *response.body_mut() = full(Bytes::new());
    }
    response
}

/// Returns the reference under which this node offers an image, if the other node may load it.
async fn permitted(
    shared: &Shared,
    guard: &dyn PeerGuard,
    image: &Reference,
) -> Result<Reference, Box<Response<Body>>> {
    let mut reason = "";
    for (offered, names) in shared.offers.matching(image) {
        match guard.allows(names).await {
            Some(true) => return Ok(offered),
            Some(false) => reason = " to a node without a task for it",
            None => return Err(Box::new(later("no manager of the cluster answers"))),
        }
    }
    Err(Box::new(not_offered(image, reason)))
}

fn not_offered(image: &Reference, reason: &str) -> Response<Body> {
    let text = format!("this node does not offer {}{reason}", image.familiar());
    refusal(StatusCode::NOT_FOUND, "NAME_UNKNOWN", &text)
}

/// Asks the other node to repeat its request.
fn later(reason: &str) -> Response<Body> {
    let mut response = refusal(StatusCode::SERVICE_UNAVAILABLE, "UNAVAILABLE", reason);
    let headers = response.headers_mut();
    headers.insert(RETRY_AFTER, HeaderValue::from_static("1"));
    response
}

async fn manifest(
    shared: &Shared,
    contents: &Contents,
    digest: Option<&Digest>,
) -> Result<Response<Body>, Failure> {
    let mut documents = contents.documents.iter();
    let document = match digest {
        Some(digest) => documents.find(|document| document.digest == *digest),
        None => documents.next_back(),
    };
    let Some(document) = document else {
        let text = "this node has another version of the image";
        return Ok(refusal(StatusCode::NOT_FOUND, "MANIFEST_UNKNOWN", text));
    };
    let signatures = signatures(shared, contents, document.digest).await?;

    let mut response = Response::new(full(Bytes::from(document.bytes.clone())));
    let headers = response.headers_mut();
    headers.insert(CONTENT_LENGTH, HeaderValue::from(document.bytes.len()));
    if let Ok(media_type) = HeaderValue::from_str(&document.media_type) {
        headers.insert(CONTENT_TYPE, media_type);
    }
    if let Ok(digest) = HeaderValue::from_str(&document.digest.to_string()) {
        headers.insert(DIGEST, digest);
    }
    if !signatures.is_empty() {
        headers.insert(SIGNED, HeaderValue::from_static("1"));
    }
    Ok(response)
}

/// Returns the signatures of a manifest or an index, if it belongs to the offered image.
async fn signatures(
    shared: &Shared,
    contents: &Contents,
    digest: Digest,
) -> Result<Vec<Signature>, Failure> {
    let mut documents = contents.documents.iter().rev();
    match documents.position(|document| document.digest == digest) {
        Some(0) if contents.is_arriving() => Ok(contents.signatures.clone()),
        Some(_) => shared.images.signatures(digest).await,
        None => Ok(Vec::new()),
    }
}

fn listed(signatures: Vec<Signature>) -> Response<Body> {
    let list = serde_json::json!({ "signatures": signatures });
    Response::new(full(Bytes::from(list.to_string())))
}

async fn blob(
    shared: &Shared,
    contents: &Contents,
    digest: Digest,
    headers: &HeaderMap,
) -> Result<Response<Body>, Failure> {
    let mut configs = contents.configs.iter();
    if let Some((_, bytes)) = configs.find(|(config, _)| *config == digest) {
        return Ok(Response::new(full(Bytes::from(bytes.clone()))));
    }
    if !contents.blobs.iter().any(|blob| blob.digest == digest) {
        let text = "the content does not belong to the image";
        return Ok(refusal(StatusCode::NOT_FOUND, "BLOB_UNKNOWN", text));
    }

    let offset = headers.get(RANGE).and_then(start_of).unwrap_or_default();
    let deadline = Instant::now() + ARRIVAL_TIMEOUT;
    let (size, bytes) = loop {
        let images = shared.images.clone();
        let reading = tokio::task::spawn_blocking(move || images.read_content(&digest, offset));
        if let Some(found) = reading.await.map_err(|error| Failure::internal(&error))?? {
            break found;
        }
        if shared.images.is_dropped(&digest) {
            let text = "this node does not keep packed layers";
            return Ok(refusal(StatusCode::NOT_FOUND, "BLOB_UNKNOWN", text));
        }
        if !contents.is_arriving() {
            let text = "this node has lost the content";
            return Ok(refusal(StatusCode::NOT_FOUND, "BLOB_UNKNOWN", text));
        }
        if Instant::now() > deadline {
            return Ok(later(NOT_ARRIVED));
        }
        tokio::time::sleep(PAUSE).await;
    };
    if offset > size {
        let status = StatusCode::RANGE_NOT_SATISFIABLE;
        let text = "the content is shorter than the offset";
        return Ok(refusal(status, "SIZE_INVALID", text));
    }
    let mut response = Response::new(streamed(shared, bytes));
    let headers = response.headers_mut();
    headers.insert(ACCEPT_RANGES, HeaderValue::from_static("bytes"));
    headers.insert(CONTENT_LENGTH, HeaderValue::from(size - offset));
    if offset > 0 {
        let range = format!("bytes {offset}-{}/{size}", size.saturating_sub(1));
        if let Ok(range) = HeaderValue::from_str(&range) {
            headers.insert(CONTENT_RANGE, range);
        }
        *response.status_mut() = StatusCode::PARTIAL_CONTENT;
    }
    Ok(response)
}

/// Returns the first position of a range. The end is ignored: other nodes always ask for all bytes up
/// to the end.
fn start_of(range: &HeaderValue) -> Option<u64> {
    let range = range.to_str().ok()?.strip_prefix("bytes=")?;
    range.split('-').next()?.parse().ok()
}

fn full(bytes: Bytes) -> Body {
    let body = Full::new(bytes).map_err(|never: Infallible| match never {});
    body.boxed_unsync()
}

fn streamed(shared: &Shared, bytes: ByteStream) -> Body {
    let pace = Arc::clone(&shared.pace);
    let rate = shared.settings.load().options.send_rate;
    let frames = bytes.and_then(move |chunk| {
        let pace = Arc::clone(&pace);
        async move {
            pace.wait(chunk.len(), rate).await;
            Ok(Frame::data(chunk))
        }
    });
    StreamBody::new(frames).boxed_unsync()
}

fn refusal(status: StatusCode, code: &str, message: &str) -> Response<Body> {
    let text = serde_json::json!({ "errors": [{ "code": code, "message": message }] });
    let mut response = Response::new(full(Bytes::from(text.to_string())));
    *response.status_mut() = status;
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_name_the_image() {
        let digest = Digest::of(b"x");
        let app = Reference::parse("[fd00::1]:5000/team/app:1").unwrap();
        let image = "image=%5Bfd00%3A%3A1%5D%3A5000%2Fteam%2Fapp%3A1";
        for (uri, expected) in [
            (
                format!("/v2/team/app/manifests/1?{image}"),
                Some((app.clone(), Resource::Manifest(None))),
            ),
            (
                format!("/v2/team/app/manifests/{digest}?a=b&{image}"),
                Some((app.clone(), Resource::Manifest(Some(digest)))),
            ),
            (
                format!("/v2/team/app/blobs/{digest}?{image}"),
                Some((app.clone(), Resource::Blob(digest))),
            ),
            (format!("/v2/team/app/blobs/{digest}"), None),
            (format!("/v2/team/app/tags/list?{image}"), None),
            ("/v2/".to_owned(), None),
        ] {
            assert_eq!(parse_resource(&uri.parse().unwrap()), expected, "{uri}");
        }
    }
}
