//! The kinds of steps: [`Operation`] and [`Source`].

use std::sync::Arc;

use futures::future::BoxFuture;
use shoal_buildkit::pb;
use shoal_image::Digest;
use tokio_util::sync::CancellationToken;

use crate::cache::Description;
use crate::tree::Selector;
use crate::{BuildError, Job, Services, Tree};

pub mod diff;
pub(crate) mod dispatch;
pub mod exec;
pub mod file;
pub mod merge;
mod nested;
pub mod source;

/// What a running step needs to know.
#[derive(Debug, Clone)]
pub struct StepContext {
    pub services: Arc<Services>,
    /// The build that the step runs for. Other builds may wait for its result, too.
    pub job: Arc<Job>,
    /// Digest of the step, with which `job.progress` names it.
    pub vertex: Digest,
    /// Cancelled when no build needs the step any more.
    pub cancel: CancellationToken,
    /// Limits of processor and memory from the metadata of the step.
    pub resources: Option<pb::LinuxResources>,
}

/// Files of an input that a step reads. The step has the same result for inputs that are equal there.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reads {
    /// All files, or nobody knows which. The input counts as changed whenever the steps before it changed.
    All,
    /// These paths. Their content decides, and not how it was made.
    Paths(Vec<Selector>),
}

/// A step that works on the results of others.
pub trait Operation: std::fmt::Debug + Send + Sync {
    /// Returns bytes that are equal for steps that do the same with equal inputs. They leave out what does
    /// not change the result, such as the values of secrets and proxies.
    fn key(&self) -> Vec<u8>;

    /// Returns what the step reads of its input number `input`.
    fn reads(&self, _input: usize) -> Reads {
        Reads::All
    }

    /// Performs the step. Returns one tree for each output.
    fn run<'a>(
        &'a self,
        context: &'a StepContext,
        inputs: Vec<Tree>,
    ) -> BoxFuture<'a, Result<Vec<Tree>, BuildError>>;
}

/// A step without inputs, which gets files from outside.
pub trait Source: std::fmt::Debug + Send + Sync {
    /// Finds out what the source has now, such as the digest of an image or a commit. Equal keys mean equal
    /// files.
    fn resolve<'a>(
        &'a self,
        context: &'a StepContext,
    ) -> BoxFuture<'a, Result<Resolved, BuildError>>;
}

/// Result of [`Source::resolve`].
#[derive(Debug)]
pub struct Resolved {
    pub key: Vec<u8>,
    pub content: Box<dyn Fetch>,
}

/// Gets the files of a resolved source. The solver does not call it if the cache has them, or if no step
/// needs them.
pub trait Fetch: std::fmt::Debug + Send + Sync {
    fn fetch<'a>(&'a self, context: &'a StepContext) -> BoxFuture<'a, Result<Tree, BuildError>>;

    /// Returns the commit of a repository or the digest of a download; `None` for other sources.
    fn version(&self) -> Option<String> {
        None
    }

    /// Describes the files for the list of the cache. Returns `None` if the cache shall not keep them,
    /// because somebody else does.
    fn description(&self) -> Option<Description> {
        None
    }
}

/// A step of any kind.
#[derive(Debug, Clone)]
pub(crate) enum Step {
    Operation(Arc<dyn Operation>),
    Source(Arc<dyn Source>),
}
