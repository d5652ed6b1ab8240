//! The builder of images: all of [`shoal_build`], and the worker that runs the steps of builds in
//! containers of this engine.

use std::net::IpAddr;
use std::sync::{Arc, OnceLock, Weak};

use futures::FutureExt;
use futures::future::BoxFuture;
use shoal_build::worker::{ContainerRequest, WorkerContainer};
use shoal_proto::error::Failure;

use crate::engine::Inner;

mod container;
mod disk;
mod plan;
mod process;
mod stubs;

use container::StepContainer;
pub use shoal_build::*;

/// Creates the containers of builds.
#[derive(Debug, Default)]
pub(crate) struct EngineWorker {
    /// The engine, which opens the builder before it exists itself.
    engine: OnceLock<Weak<Inner>>,
}

impl EngineWorker {
    /// Lets the worker use the engine. Builds before this call fail.
    pub(crate) fn connect(&self, engine: &Arc<Inner>) {
        // The engine calls this once, so the value is never set before.
        let _ = self.engine.set(Arc::downgrade(engine));
    }
}

impl EngineWorker {
    fn engine(&self) -> Result<Arc<Inner>, Failure> {
        let engine = self.engine.get().and_then(Weak::upgrade);
        engine.ok_or_else(|| Failure::unavailable("the engine does not run"))
    }
}

impl Worker for EngineWorker {
    fn create(
        &self,
        request: ContainerRequest,
    ) -> BoxFuture<'_, Result<Arc<dyn WorkerContainer>, Failure>> {
        async move {
            let engine = self.engine()?;
            let tasks = engine.tasks.clone();
            // The container is complete or removed, even if the caller stops waiting.
            let created = tasks.spawn(async move { StepContainer::create(&engine, request).await });
            let created = created.await.map_err(|error| Failure::internal(&error))??;
            let container: Arc<dyn WorkerContainer> = created;
            Ok(container)
        }
        .boxed()
    }

    fn host_gateway(&self) -> Option<IpAddr> {
        self.engine()
            .ok()?
            .networks
            .host_gateways()
            .first()
            .copied()
    }

    fn allows(&self, entitlement: &str) -> bool {
        let allows = |engine: Arc<Inner>| {
            let current = engine.current();
            let allowed = &current.build_steps.entitlements;
            allowed.iter().any(|allowed| allowed == entitlement)
        };
        self.engine().is_ok_and(allows)
    }
}
