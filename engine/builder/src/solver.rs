//! Finds or makes the results of the steps of a build graph.
//!
//! [`Solver::load`] reads the graph ([`graph`]). [`Solution::tree`] starts its steps ([`steps`]), which look
//! for their results in the cache ([`work`]) under several keys ([`crate::cache::key`]), or run ([`runs`]).

use std::collections::HashMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use shoal_buildkit::pb;
use shoal_image::Digest;

use crate::cache::Outputs;
use crate::operation::dispatch;
use crate::operation::source::image::FoundImages;
use crate::{BuildError, Job, Services, Tree};

mod graph;
mod link;
mod node;
pub mod policy;
mod report;
mod runs;
mod steps;
#[cfg(test)]
pub(crate) mod tests;
mod work;

use graph::{Graph, Output, Vertex};
use runs::Runs;
pub(crate) use steps::KnownStep;
use steps::Steps;

/// Runs the steps of all builds. A step that several builds need at the same time runs once.
#[derive(Debug, Default)]
pub struct Solver {
    runs: Runs,
    pub(crate) images: FoundImages,
    builds: Mutex<Vec<(Weak<Job>, Weak<Steps>)>>,
}

/// An output of a graph, made on request. Clones share the result.
#[derive(Debug, Clone)]
pub struct Solution {
    /// The graph up to this output, as other builds can use it.
    pub definition: pb::Definition,
    /// Digest of the step that makes it; `None` for an empty root directory.
    pub vertex: Option<Digest>,
    output: Option<Output>,
    /// Digests of all steps that the output needs.
    order: Arc<[Digest]>,
    steps: Arc<Steps>,
}

impl Solver {
    /// Reads a graph and checks it, without running anything. An empty definition is an empty root
    /// directory.
    ///
    /// # Errors
    /// Fails if the graph is damaged, or needs something that this builder does not offer.
    pub fn load(
        &self,
        services: &Arc<Services>,
        job: &Arc<Job>,
        definition: pb::Definition,
    ) -> Result<Solution, BuildError> {
        self.load_with(services, job, definition, |vertex, inputs| {
            dispatch::step(&vertex.op, inputs, services, job)
        })
    }

    /// Reads a graph like [`Self::load`]. If another build has the graph, that build performs the steps for as
    /// long as the solution lives.
    pub(crate) fn load_linked(
        &self,
        services: &Arc<Services>,
        job: &Arc<Job>,
        definition: pb::Definition,
    ) -> Result<Solution, BuildError> {
        let graph = Graph::read(&definition)?;
        let steps = self.steps(services, job);
        if let Some(owner) = graph.output.and_then(|last| self.owner_of(&last.vertex)) {
            for vertex in graph.steps {
                let link = owner.link(&vertex.digest);
                steps.add(vertex, link, |vertex, inputs| {
                    dispatch::step(&vertex.op, inputs, services, job)
                })?;
            }
        }
        self.load(services, job, definition)
    }

    /// Returns the steps of the newest build that performs a step itself.
    fn owner_of(&self, step: &Digest) -> Option<Arc<Steps>> {
        let builds = self.builds.lock();
        let mut builds = builds.iter().rev().filter_map(|(_, steps)| steps.upgrade());
        builds.find(|steps| {
            steps
                .link(step)
                .is_some_and(|found| found.node.link.is_none())
        })
    }

    /// Reads a graph like [`Self::load`]. `step` decides what each step does.
    fn load_with(
        &self,
        services: &Arc<Services>,
        job: &Arc<Job>,
        definition: pb::Definition,
        step: impl Fn(&Vertex, &[&pb::Op]) -> Result<crate::operation::Step, BuildError>,
    ) -> Result<Solution, BuildError> {
        let graph = Graph::read(&definition)?;
        let steps = self.steps(services, job);
        let order = graph.steps.iter().map(|vertex| vertex.digest).collect();
        for vertex in graph.steps {
            steps.add(vertex, None, &step)?;
        }
        Ok(Solution {
            definition,
            vertex: graph.output.map(|output| output.vertex),
            output: graph.output,
            order,
            steps,
        })
    }

    /// Returns what a build knows of its operations.
    pub(crate) fn known(&self, services: &Arc<Services>, job: &Arc<Job>) -> Vec<KnownStep> {
        self.steps(services, job).known()
    }

    /// Returns the files of all steps that have any by now, by the digest of the step.
    pub(crate) fn outputs(
        &self,
        services: &Arc<Services>,
        job: &Arc<Job>,
    ) -> HashMap<Digest, Outputs> {
        self.steps(services, job).outputs()
    }

    /// Returns the steps that other graphs of the same build have started.
    fn steps(&self, services: &Arc<Services>, job: &Arc<Job>) -> Arc<Steps> {
        let mut builds = self.builds.lock();
        builds.retain(|(job, steps)| job.strong_count() > 0 && steps.strong_count() > 0);
        let known = builds
            .iter()
            .find(|(known, _)| known.as_ptr() == Arc::as_ptr(job));
        if let Some(steps) = known.and_then(|(_, steps)| steps.upgrade()) {
            return steps;
        }
        let steps = Arc::new(Steps::new(Arc::clone(services), Arc::clone(job)));
        builds.push((Arc::downgrade(job), Arc::downgrade(&steps)));
        steps
    }
}

impl Solution {
    /// Returns the files of the output. Runs the steps that the cache does not have.
    ///
    /// # Errors
    /// Fails if a step fails. The error names the step, and the lines of the Dockerfile.
    pub async fn tree(
        &self,
        _services: &Arc<Services>,
        _job: &Arc<Job>,
    ) -> Result<Tree, BuildError> {
        match self.output {
            Some(output) => self.steps.tree(&self.order, output).await,
            None => Ok(Tree::empty()),
        }
    }
}
