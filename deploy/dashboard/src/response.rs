//! Responses to the browser.

use bytes::Bytes;
use http::{HeaderValue, StatusCode, header};
use http_body_util::{Either, Full};
use hyper::body::Incoming;
use serde_json::{Value, json};

/// A response of the dashboard itself, or one that the daemon is sending.
pub(crate) type Response = http::Response<Either<Full<Bytes>, Incoming>>;

pub(crate) const JSON: &str = "application/json";

/// A failed request, with the message that the pages show.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Error {
    pub status: StatusCode,
    pub message: String,
}

impl Error {
    pub fn new(status: StatusCode, message: impl ToString) -> Self {
        Self {
            status,
            message: message.to_string(),
        }
    }

    pub fn read_only() -> Self {
        Self::new(StatusCode::FORBIDDEN, "this dashboard can only read")
    }

    pub(crate) fn into_response(self) -> Response {
        let mut response = json(&json!({ "message": self.message }));
        *response.status_mut() = self.status;
        response
    }
}

pub(crate) fn typed(content_type: &'static str, body: Either<Full<Bytes>, Incoming>) -> Response {
    let mut response = Response::new(body);
    let content_type = HeaderValue::from_static(content_type);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, content_type);
    response
}

pub(crate) fn full(content_type: &'static str, body: impl Into<Bytes>) -> Response {
    typed(content_type, Either::Left(Full::new(body.into())))
}

pub(crate) fn json(value: &Value) -> Response {
    full(JSON, value.to_string())
}

/// Adds the headers that every response has. The page brings its own content security policy.
pub(crate) fn protect(response: &mut Response) {
    for (name, value) in [
        (
            "content-security-policy",
            "default-src 'none'; frame-ancestors 'none'",
        ),
        ("cache-control", "no-store"),
        ("cross-origin-opener-policy", "same-origin"),
        ("cross-origin-resource-policy", "same-origin"),
        ("referrer-policy", "same-origin"),
        ("x-content-type-options", "nosniff"),
    ] {
        let entry = response.headers_mut().entry(name);
        entry.or_insert(HeaderValue::from_static(value));
    }
}
