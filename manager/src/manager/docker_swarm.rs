//! An answer to Docker nodes that try to join this cluster.

use std::convert::Infallible;
use std::future::{Ready, ready};
use std::task::{Context, Poll};

use tonic::Status;
use tonic::body::Body;
use tonic::codegen::{Service, http};
use tonic::server::NamedService;

const MESSAGE: &str = "this cluster consists of Shoal nodes, and Docker nodes cannot join it: run \
    the Shoal daemon on this machine and join with that";

/// Refuses the first request of a joining Docker node. Docker shows the message to its user.
#[derive(Debug, Clone, Copy)]
pub(crate) struct RefuseDocker;

impl NamedService for RefuseDocker {
    const NAME: &'static str = "docker.swarmkit.v1.CA";
}

impl Service<http::Request<Body>> for RefuseDocker {
    type Response = http::Response<Body>;
    type Error = Infallible;
    type Future = Ready<Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _context: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, _request: http::Request<Body>) -> Self::Future {
        ready(Ok(Status::failed_precondition(MESSAGE).into_http()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn docker_nodes_learn_why_they_cannot_join() {
        let request = http::Request::new(Body::empty());
        let answer = RefuseDocker.call(request).await.unwrap();
        let status = Status::from_header_map(answer.headers()).unwrap();
        assert_eq!(status.message(), MESSAGE);
    }
}
