//! [`Caller`], which sends gRPC requests to a client over the connection of its session.

use std::fmt;
use std::task::{Context, Poll};

use futures::FutureExt;
use futures::future::BoxFuture;
use http::Uri;
use hyper::body::Incoming;
use hyper::client::conn::http2::SendRequest;
use shoal_proto::error::{ErrorKind, Failure};
use tonic::{Code, Status};
use tower::Service;

use crate::BuildError;

/// Maximum size of a message that a client sends. BuildKit has the same limit.
pub(super) const MAX_MESSAGE: usize = 16 << 20;

/// Sends requests to a client. Clones share the connection.
#[derive(Clone)]
pub(super) struct Caller(SendRequest<tonic::body::Body>);

impl fmt::Debug for Caller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Caller")
    }
}

impl Caller {
    pub(super) fn new(sender: SendRequest<tonic::body::Body>) -> Self {
        Self(sender)
    }

    pub(super) fn is_closed(&self) -> bool {
        self.0.is_closed()
    }

    /// Address that requests name. Clients ignore it, because the connection leads to nobody else.
    pub(super) fn origin() -> Uri {
        Uri::from_static("http://localhost")
    }
}

impl Service<http::Request<tonic::body::Body>> for Caller {
    type Response = http::Response<Incoming>;
    type Error = hyper::Error;
    type Future = BoxFuture<'static, Result<Self::Response, Self::Error>>;

    fn poll_ready(&mut self, task: &mut Context<'_>) -> Poll<Result<(), hyper::Error>> {
        self.0.poll_ready(task)
    }

    fn call(&mut self, request: http::Request<tonic::body::Body>) -> Self::Future {
        self.0.send_request(request).boxed()
    }
}

/// Turns an error of the client into one of the build.
pub(super) fn refused(what: &str, status: &Status) -> BuildError {
    let kind = match status.code() {
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            ErrorKind::InvalidArgument
        }
        Code::NotFound => ErrorKind::NotFound,
        Code::PermissionDenied | Code::Unauthenticated => ErrorKind::PermissionDenied,
        Code::Unimplemented => ErrorKind::NotImplemented,
        Code::Unavailable | Code::Cancelled => ErrorKind::Unavailable,
        _ => ErrorKind::Internal,
    };
    Failure::new(kind, format!("{what}: {}", status.message())).into()
}
