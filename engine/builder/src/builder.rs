//! [`Builder`], the entry point of this crate.

use std::sync::Arc;

use shoal_image::ImageStore;
use shoal_proto::error::Failure;
use shoal_registry::Registry;
use tonic::service::Routes;
use tower::ServiceExt;

use crate::cache::Cache;
use crate::control;
use crate::history::History;
use crate::operation::exec::cache_mounts::CacheMounts;
use crate::operation::source::git;
use crate::session::Sessions;
use crate::software::Scanner;
use crate::solver::Solver;
use crate::tree::Digests;
use crate::{BuilderOptions, Worker};

/// What the parts of the builder share.
#[derive(Debug)]
pub struct Services {
    pub options: BuilderOptions,
    pub images: ImageStore,
    pub registry: Registry,
    pub worker: Arc<dyn Worker>,
    pub sessions: Sessions,
    pub cache: Cache,
    pub history: History,
    pub cache_mounts: CacheMounts,
    pub solver: Solver,
    pub digests: Digests,
    pub scanner: Scanner,
}

impl Services {
    /// Empties the cache when a layer turns out to be damaged. Any result may hold copies of the wrong files.
    fn watch_damage(services: &Arc<Self>) {
        let weak = Arc::downgrade(services);
        services.images.layers().on_damage(move || {
            if let Some(services) = weak.upgrade() {
                services.digests.clear();
                services.cache.clear();
            }
        });
    }
}

/// Builds images. Clones are cheap and share everything.
#[derive(Debug, Clone)]
pub struct Builder {
    services: Arc<Services>,
    /// The gRPC services that build clients call.
    routes: Routes,
}

impl Builder {
    /// Opens the builder, and removes the remains of interrupted builds.
    ///
    /// # Errors
    /// Fails if the disk cannot be read or written.
    pub fn open(
        options: BuilderOptions,
        images: ImageStore,
        registry: Registry,
        worker: Arc<dyn Worker>,
    ) -> Result<Self, Failure> {
        if let Err(error) = git::clean(&options.root) {
            tracing::warn!(root = %options.root.display(), %error, "cannot delete old folders of git");
        }

        let services = Arc::new(Services {
            sessions: Sessions::open(&options)?,
            cache: Cache::open(&options, &images)?,
            history: History::open(&options)?,
            cache_mounts: CacheMounts::load(
                options.root.join("cache-mounts"),
                images.clone(),
                Arc::clone(&options.clock),
            )?,
            solver: Solver::default(),
            digests: Digests::default(),
            scanner: Scanner::new(Arc::clone(images.layers())),
            options,
            images,
            registry,
            worker,
        });
        services.cache.start_collector(&services);
        Services::watch_damage(&services);
        Ok(Self {
            routes: control::routes(&services).prepare(),
            services,
        })
    }

    pub fn services(&self) -> &Arc<Services> {
        &self.services
    }

    /// Answers a gRPC call of a build client.
    pub async fn answer(
        &self,
        request: http::Request<hyper::body::Incoming>,
    ) -> http::Response<tonic::body::Body> {
        match self.routes.clone().oneshot(request).await {
            Ok(response) => response,
            Err(error) => tonic::Status::from_error(error.into()).into_http(),
        }
    }
}
