//! The service `LLBBridge`, with which clients and frontends drive a build step by step.
//!
//! [`Bridge`] holds what one of them has made so far. Clients name their build in the metadata of each call;
//! a frontend in a container has a connection of its own.

use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Weak};

use parking_lot::{Mutex, MutexGuard};
use shoal_buildkit::{gateway, pb};
use shoal_proto::error::Failure;
use tokio::sync::SetOnce;
use tracing::warn;

use container::Container;

use crate::solver::Solution;
use crate::{BuildError, Job, Services, Tree};

pub mod capabilities;
mod container;
mod exec;
mod failure;
mod files;
mod image;
mod resolve;
mod result;
mod service;
mod solve;
pub(crate) mod worker;

pub use image::RUN_IMAGE;
pub(crate) use result::references;
pub use service::Gateway;

/// Maximum size of a message that clients send. BuildKit has the same limit.
pub(crate) const MAX_MESSAGE: usize = 16 << 20;

/// A result that a client can name.
#[derive(Debug, Clone)]
pub(crate) enum Reference {
    /// An output of a graph, made on request.
    Solution(Box<Solution>),
    /// Files that exist already, such as those of a failed step.
    Tree(Tree),
}

/// What one client or frontend has made through the gateway. Everything in it ends with the build.
#[derive(Debug)]
pub struct Bridge {
    /// Running builds are a part of the services, which must not keep themselves alive.
    services: Weak<Services>,
    pub(crate) job: Arc<Job>,
    /// Graphs that the frontend can use, by name.
    inputs: BTreeMap<String, pb::Definition>,
    references: Mutex<HashMap<String, Reference>>,
    containers: Mutex<HashMap<String, Arc<Container>>>,
    last_reference: AtomicU64,
    /// Name of the last frontend that the client has asked.
    frontend: Mutex<String>,
    /// The result that the client has returned.
    returned: SetOnce<Result<gateway::Result, BuildError>>,
}

impl Bridge {
    pub(crate) fn new(
        services: &Arc<Services>,
        job: &Arc<Job>,
        inputs: BTreeMap<String, pb::Definition>,
    ) -> Arc<Self> {
        Arc::new(Self {
            services: Arc::downgrade(services),
            job: Arc::clone(job),
            inputs,
            references: Mutex::default(),
            containers: Mutex::default(),
            last_reference: AtomicU64::new(0),
            frontend: Mutex::default(),
            returned: SetOnce::new(),
        })
    }

    fn services(&self) -> Result<Arc<Services>, BuildError> {
        let services = self.services.upgrade();
        services.ok_or_else(|| Failure::unavailable("the daemon is shutting down").into())
    }

    fn references(&self) -> MutexGuard<'_, HashMap<String, Reference>> {
        self.references.lock()
    }

    /// Keeps a result for the client. Returns its name.
    pub(crate) fn keep(&self, reference: Reference) -> String {
        let number = self.last_reference.fetch_add(1, Ordering::Relaxed);
        let id = format!("{}-{number}", self.job.id);
        self.references().insert(id.clone(), reference);
        id
    }

    fn reference(&self, id: &str) -> Result<Reference, BuildError> {
        let reference = self.references().get(id).cloned();
        reference.ok_or_else(|| {
            Failure::not_found(format!("the build has no result with the reference {id:?}")).into()
        })
    }

    /// Returns the files of a result. Runs the steps that make them. An empty name is an empty root directory.
    pub(crate) async fn tree(&self, id: &str) -> Result<Tree, BuildError> {
        if id.is_empty() {
            return Ok(Tree::empty());
        }
        match self.reference(id)? {
            Reference::Tree(tree) => Ok(tree),
            Reference::Solution(solution) => solution.tree(&self.services()?, &self.job).await,
        }
    }

    /// Ends the client's part of the build with a result or an error.
    ///
    /// # Errors
    /// Fails if the client has done so before.
    pub(crate) fn end(&self, request: gateway::ReturnRequest) -> Result<(), BuildError> {
        let result = match (request.error, request.result) {
            (Some(error), _) => Err(crate::error::from_rpc(error)),
            (None, Some(result)) => Ok(result),
            (None, None) => return Err(BuildError::invalid("neither a result nor an error")),
        };
        self.returned
            .set(result)
            .map_err(|_| Failure::conflict("the build has its result already").into())
    }

    /// Returns the name of the frontend that made the result; empty if the client sent only graphs.
    pub(crate) fn frontend(&self) -> String {
        self.frontend.lock().clone()
    }

    pub(crate) fn has_returned(&self) -> bool {
        self.returned.initialized()
    }

    /// Returns the graph of a result; `None` if a client has made it otherwise.
    pub(crate) fn definition(&self, id: &str) -> Option<pb::Definition> {
        match self.reference(id).ok()? {
            Reference::Solution(solution) => Some(solution.definition),
            Reference::Tree(_) => None,
        }
    }

    /// Waits for the result that the client returns.
    pub(crate) async fn returned(&self) -> Result<gateway::Result, BuildError> {
        self.returned.wait().await.clone()
    }

    /// Releases everything.
    pub(crate) async fn close(&self) {
        let containers = std::mem::take(&mut *self.containers.lock());
        for (id, container) in containers {
            if let Err(error) = container.remove().await {
                warn!(id, %error, "cannot remove a container of a build");
            }
        }
        self.references().clear();
    }
}
