//! The service with which the daemon checks that the client is alive.

use std::convert::Infallible;
use std::task::{Context, Poll};

use futures::future::BoxFuture;
use tonic::body::Body;
use tonic::server::NamedService;
use tonic::{Request, Response, Status};

use super::call;

/// Value of [`Answer::status`] for a client that works.
const SERVING: i32 = 1;

#[derive(Clone, PartialEq, prost::Message)]
struct Question {}

#[derive(Clone, PartialEq, prost::Message)]
struct Answer {
    #[prost(int32, tag = "1")]
    status: i32,
}

/// Answers each check. BuildKit ends a session that fails two of them.
#[derive(Debug, Clone)]
pub(super) struct Health;

impl NamedService for Health {
    const NAME: &'static str = "grpc.health.v1.Health";
}

async fn check(_: Request<Question>) -> Result<Response<Answer>, Status> {
    Ok(Response::new(Answer { status: SERVING }))
}

impl tower::Service<http::Request<Body>> for Health {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: http::Request<Body>) -> Self::Future {
        Box::pin(async move {
            if !request.uri().path().ends_with("/Check") {
                return Ok(Status::unimplemented("only Check is supported").into_http());
            }
            let check = tower::service_fn(check);
            Ok(call::grpc().unary(check, request).await)
        })
    }
}
