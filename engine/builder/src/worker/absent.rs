//! [`NoWorker`], for tests whose builds run no processes.

use std::net::IpAddr;
use std::sync::Arc;

use futures::future::BoxFuture;
use shoal_proto::error::Failure;

use super::{ContainerRequest, Worker, WorkerContainer};

#[derive(Debug)]
pub(crate) struct NoWorker;

impl Worker for NoWorker {
    fn create(
        &self,
        _: ContainerRequest,
    ) -> BoxFuture<'_, Result<Arc<dyn WorkerContainer>, Failure>> {
        Box::pin(async { Err(Failure::unavailable("this test runs no containers")) })
    }

    fn host_gateway(&self) -> Option<IpAddr> {
        None
    }

    fn allows(&self, _: &str) -> bool {
        false
    }
}
