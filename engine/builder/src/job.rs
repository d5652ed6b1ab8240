//! [`Job`], one build of a client.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

use crate::progress::Progress;
use crate::remote_cache::ImportedCaches;
use crate::solver::policy::Policies;

mod request;
mod running;

pub use request::{BuildRequest, Finished};
pub(crate) use running::Entry;
pub use running::{Build, Builds};

/// What the steps of one build share. Steps that several builds have in common run for the first of them.
#[derive(Debug, Clone)]
pub struct Job {
    /// The client's name for the build.
    pub id: String,
    /// Sessions that can give files, secrets and credentials, the client's own first.
    pub sessions: Vec<String>,
    pub progress: Arc<Progress>,
    /// Cancelled when the client ends the build.
    pub cancel: CancellationToken,
    /// What the client has allowed: `network.host`, `security.insecure`, `device`.
    pub entitlements: Vec<String>,
    /// Network of the steps that choose none; `None` for the default network of containers.
    pub network: Option<String>,
    /// Rules of the client for the sources of the build.
    pub policies: Policies,
    /// Caches outside of this node that the build reads.
    pub caches: Arc<ImportedCaches>,
    pub versions: Arc<SourceVersions>,
}

/// The commits of a build's repositories and the digests of its downloads, by the identifier of the source.
#[derive(Debug, Default)]
pub struct SourceVersions(Mutex<BTreeMap<String, String>>);

impl SourceVersions {
    pub(crate) fn set(&self, source: &str, version: String) {
        let mut versions = self.0.lock();
        versions.insert(source.to_owned(), version);
    }

    pub(crate) fn get(&self, source: &str) -> Option<String> {
        let versions = self.0.lock();
        versions.get(source).cloned()
    }
}
