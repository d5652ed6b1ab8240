use std::convert::Infallible;

use bytes::Bytes;
use futures::{Stream, StreamExt};
use http::{HeaderValue, StatusCode, header};
use http_body::Frame;
use http_body_util::combinators::UnsyncBoxBody;
use http_body_util::{BodyExt, Empty, Full, StreamBody};
use serde::Serialize;
use shoal_proto::error::Failure;

use crate::error::ApiError;

/// Body of a response. If the stream fails, the connection ends, so that the client does not take
/// the body for complete.
pub(crate) type Body = UnsyncBoxBody<Bytes, Failure>;

pub(crate) type Response = http::Response<Body>;

/// The result of a handler.
pub(crate) type Answer = Result<Response, ApiError>;

fn never(impossible: Infallible) -> Failure {
    match impossible {}
}

pub(crate) fn empty_body() -> Body {
    Empty::new().map_err(never).boxed_unsync()
}

pub(crate) fn full_body(bytes: impl Into<Bytes>) -> Body {
    Full::new(bytes.into()).map_err(never).boxed_unsync()
}

pub(crate) fn empty(status: StatusCode) -> Response {
    let mut response = http::Response::new(empty_body());
    *response.status_mut() = status;
    response
}

pub(crate) fn no_content() -> Response {
    empty(StatusCode::NO_CONTENT)
}

pub(crate) fn json<T: Serialize>(value: &T) -> Result<Response, ApiError> {
    json_status(StatusCode::OK, value)
}

/// Returns a JSON response with a line feed at its end, as Go's encoder writes it.
pub(crate) fn json_status<T: Serialize>(
    status: StatusCode,
    value: &T,
) -> Result<Response, ApiError> {
    let mut text = serde_json::to_vec(value).map_err(|error| Failure::internal(&error))?;
    text.push(b'\n');
    let mut response = http::Response::new(full_body(text));
    *response.status_mut() = status;
    set(&mut response, header::CONTENT_TYPE, "application/json");
    Ok(response)
}

pub(crate) fn text(status: StatusCode, body: impl Into<Bytes>) -> Response {
    let mut response = http::Response::new(full_body(body));
    *response.status_mut() = status;
    set(
        &mut response,
        header::CONTENT_TYPE,
        "text/plain; charset=utf-8",
    );
    response
}

/// Returns a response whose body is produced while it is sent.
pub(crate) fn stream<S>(content_type: &'static str, pieces: S) -> Response
where
    S: Stream<Item = Result<Bytes, Failure>> + Send + 'static,
{
    let body = StreamBody::new(pieces.map(|piece| piece.map(Frame::data)));
    let mut response = http::Response::new(BodyExt::boxed_unsync(body));
    set(&mut response, header::CONTENT_TYPE, content_type);
    response
}

/// Returns the JSON object `{"message": …}` with the error's status. A response with the status 304
/// has no body.
pub(crate) fn error(error: &ApiError) -> Response {
    if error.status() == StatusCode::NOT_MODIFIED {
        return empty(error.status());
    }
    let body = serde_json::json!({ "message": error.message() });
    json_status(error.status(), &body).unwrap_or_else(|_| empty(StatusCode::INTERNAL_SERVER_ERROR))
}

/// Sets a header. The value must be valid.
pub(crate) fn set(response: &mut Response, name: header::HeaderName, value: &'static str) {
    response
        .headers_mut()
        .insert(name, HeaderValue::from_static(value));
}
