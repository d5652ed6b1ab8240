//! [`Steps`], the steps that one build needs.
//!
//! ## Design notes
//! - Each step is a task of its own, which waits for the tasks of its inputs. Nothing here is recursive,
//!   because a client can send a very long chain of steps.
//! - A step first finds out whether the cache has its result ([`Probe`]), and runs only if another step
//!   needs its files.
//! - A step knows the contents of those inputs that are in the cache. If a result in the middle of a graph was
//!   deleted, the later results are still found by their definitions.

use std::collections::HashMap;
use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::try_join_all;
use parking_lot::{Mutex, MutexGuard};
use shoal_buildkit::pb;
use shoal_image::Digest;
use tokio::sync::OnceCell;
use tokio::task::JoinSet;

use super::graph::{Output, Vertex};
use super::link::Link;
use super::node::{Node, Probe};
use super::runs::defect;
use super::work::{Match, Work};
use crate::cache::key;
use crate::cache::{Description, NewResult, Outputs, RecordId, StepResult};
use crate::operation::source::image;
use crate::operation::{Fetch, Operation, Source, Step, StepContext};
use crate::progress::Progress;
use crate::remote_cache::Hit;
use crate::tree::blocking;
use crate::{BuildError, Job, Services, Tree};

/// The steps of one build. Dropping this value ends them.
#[derive(Debug)]
pub(crate) struct Steps {
    shared: Arc<Shared>,
    tasks: Mutex<JoinSet<()>>,
}

/// What a build knows of an operation.
#[derive(Debug)]
pub(crate) struct KnownStep {
    /// Portable definition of the operation.
    pub(crate) definition: Digest,
    /// Portable definitions of its inputs.
    pub(crate) inputs: Vec<Digest>,
    /// `None` if no step has needed the files.
    pub(crate) found: Option<StepResult>,
    /// The result in a cache outside of this node.
    pub(crate) hit: Option<Hit>,
}

/// How the cache of this node finds a result from a cache elsewhere.
#[derive(Debug, Clone)]
pub(crate) struct HitRecord {
    keys: Vec<Digest>,
    foreign_keys: Vec<Digest>,
    operation: Digest,
    inputs: Vec<Digest>,
    description: Description,
}

impl HitRecord {
    fn new(work: &Work, hit: &Hit) -> Self {
        // The keys in the cache of another builder are not verified, so other builds must not find the result by
        // them.
        let mut keys = Vec::new();
        for key in work.keys.iter().chain([&work.definition]) {
            if !keys.contains(key) {
                keys.push(*key);
            }
        }
        Self {
            keys,
            foreign_keys: hit.keys_of(&work.portable).unwrap_or_default(),
            operation: work.digest(),
            inputs: work.definitions.clone(),
            description: describe(&work.node.vertex),
        }
    }

    fn result(self, tree: Tree) -> NewResult {
        NewResult {
            keys: self.keys,
            foreign_keys: self.foreign_keys,
            operation: Some(self.operation),
            inputs: self.inputs,
            sources: Vec::new(),
            outputs: Arc::from([tree]),
            description: self.description,
            note: String::new(),
        }
    }
}

#[derive(Debug)]
struct Shared {
    services: Arc<Services>,
    job: Arc<Job>,
    nodes: Mutex<HashMap<Digest, Arc<Node>>>,
    /// IDs of the cache mounts of steps that ignore the cache. A cell is set once this build has
    /// emptied the mount.
    to_empty: Mutex<HashMap<String, Arc<OnceCell<()>>>>,
}

impl Steps {
    pub(crate) fn new(services: Arc<Services>, job: Arc<Job>) -> Self {
        Self {
            shared: Arc::new(Shared {
                services,
                job,
                nodes: Mutex::default(),
                to_empty: Mutex::default(),
            }),
            tasks: Mutex::default(),
        }
    }

    /// Adds a step, unless the build has it already. With `link`, another build performs the step.
    pub(crate) fn add(
        &self,
        vertex: Vertex,
        link: Option<Link>,
        step: impl FnOnce(&Vertex, &[&pb::Op]) -> Result<Step, BuildError>,
    ) -> Result<(), BuildError> {
        let mut nodes = self.shared.nodes();
        if nodes.contains_key(&vertex.digest) {
            return Ok(());
        }
        let inputs = vertex.inputs.iter().map(|input| {
            let node = nodes.get(&input.vertex).ok_or_else(|| input.missing())?;
            Ok(&node.vertex.op)
        });
        let inputs = inputs.collect::<Result<Vec<_>, BuildError>>()?;
        let step = step(&vertex, &inputs).map_err(|mut error| {
            error.locations = vertex.locations();
            error.at(vertex.digest)
        })?;
        let progress = match link {
            // The other build shows the step to the same user.
            Some(_) => Arc::new(Progress::new(Arc::clone(
                &self.shared.services.options.clock,
            ))),
            None => Arc::clone(&self.shared.job.progress),
        };
        let mut node = Node::new(vertex, step, progress);
        node.link = link;
        if node.ignores_cache() && node.link.is_none() {
            for id in node.cache_mounts() {
                self.shared.to_empty().entry(id.to_owned()).or_default();
            }
        }
        nodes.insert(node.vertex.digest, Arc::new(node));
        Ok(())
    }

    /// Returns a link to a step; `None` if this build does not have the step.
    pub(super) fn link(self: &Arc<Self>, step: &Digest) -> Option<Link> {
        Some(Link {
            node: Arc::clone(self.shared.nodes().get(step)?),
            steps: Arc::clone(self),
        })
    }

    /// Returns the files of an output. `steps` are all steps that it needs.
    pub(crate) async fn tree(&self, steps: &[Digest], output: Output) -> Result<Tree, BuildError> {
        let nodes = self.shared.select(steps.iter())?;
        self.start(&nodes);
        let last = self.shared.select([&output.vertex])?.remove(0);
        let found = tokio::select! {
            biased;
            () = self.shared.job.cancel.cancelled() => Err(BuildError::cancelled()),
            found = last.result() => found,
        }?;
        // The cache has made these steps superfluous.
        let unused = nodes.iter().filter(|node| !node.report.has_ended());
        for node in unused.filter(|node| !node.is_needed()) {
            self.shared.keep_hit(node);
            node.report.end_cached();
        }
        let tree = found.outputs.get(output.index).cloned();
        tree.ok_or_else(|| output.missing())
    }

    /// Returns the files of all steps that have any by now, by the digest of the step.
    pub(crate) fn outputs(&self) -> HashMap<Digest, Outputs> {
        let nodes = self.shared.nodes();
        let ended = nodes
            .iter()
            .filter_map(|(digest, node)| Some((*digest, node.ended()?.outputs)));
        ended.collect()
    }

    /// Returns what is known of the operations by now.
    pub(crate) fn known(&self) -> Vec<KnownStep> {
        let nodes = self.shared.nodes();
        let known = nodes.values().filter_map(|node| {
            let Step::Operation(_) = &node.step else {
                return None;
            };
            let inputs = node.vertex.inputs.iter();
            let inputs = inputs.map(|input| nodes.get(&input.vertex)?.portable());
            Some(KnownStep {
                definition: node.portable()?,
                inputs: inputs.collect::<Option<_>>()?,
                found: node.original().ended(),
                hit: node.original().hit(),
            })
        });
        known.collect()
    }

    /// Starts the steps that have not started yet. Clients know all of them before the first one begins.
    pub(super) fn start(&self, nodes: &[Arc<Node>]) {
        let new: Vec<_> = nodes.iter().filter(|node| node.begin()).collect();
        for node in &new {
            node.report.announce();
        }
        let mut tasks = self.tasks.lock();
        while tasks.try_join_next().is_some() {}
        for node in new {
            tasks.spawn(Arc::clone(&self.shared).perform(Arc::clone(node)));
        }
    }
}

impl Shared {
    fn nodes(&self) -> MutexGuard<'_, HashMap<Digest, Arc<Node>>> {
        self.nodes.lock()
    }

    fn to_empty(&self) -> MutexGuard<'_, HashMap<String, Arc<OnceCell<()>>>> {
        self.to_empty.lock()
    }

    fn select<'a>(
        &self,
        steps: impl IntoIterator<Item = &'a Digest>,
    ) -> Result<Vec<Arc<Node>>, BuildError> {
        let nodes = self.nodes();
        let find = |step: &Digest| {
            let missing = || BuildError::invalid(format!("the build graph lacks the step {step}"));
            nodes.get(step).cloned().ok_or_else(missing)
        };
        steps.into_iter().map(find).collect()
    }

    fn context(&self, node: &Node) -> StepContext {
        StepContext {
            services: Arc::clone(&self.services),
            job: Arc::clone(&self.job),
            vertex: node.vertex.digest,
            cancel: self.job.cancel.clone(),
            resources: node.vertex.metadata.linux_resources.clone(),
        }
    }

    /// Finds or makes the result of a step, and tells it to the steps that wait for it.
    async fn perform(self: Arc<Self>, node: Arc<Node>) {
        let work = async {
            if let Some(link) = &node.link
                && let Some(result) = link.follow(&node).await
            {
                return result;
            }
            match &node.step {
                Step::Source(source) => self.load(&node, source).await,
                Step::Operation(operation) => loop {
                    match self.operate(&node, operation).await {
                        Ok(None) => {}
                        Ok(Some(found)) => break Ok(found),
                        Err(error) => break Err(error),
                    }
                },
            }
        };
        let result = tokio::select! {
            biased;
            () = self.job.cancel.cancelled() => Err(BuildError::cancelled()),
            result = AssertUnwindSafe(work).catch_unwind() => result.unwrap_or_else(|_| Err(defect())),
        };
        if matches!(&result, Err(error) if error.is_cancelled) {
            node.report.cancel();
        }
        node.finish(result);
    }

    async fn load(&self, node: &Node, source: &Arc<dyn Source>) -> Result<StepResult, BuildError> {
        let context = self.context(node);
        node.report.start();
        let resolved = source.resolve(&context).await;
        let resolved = resolved.map_err(|error| node.blame(error))?;
        node.report.end();
        if let Some(pb::op::Op::Source(source)) = &node.vertex.op.op
            && let Some(version) = resolved.content.version()
        {
            self.job.versions.set(&source.identifier, version);
        }
        let key = key::of_source(&resolved.key);
        // Equal keys mean equal files, so `ignore_cache` has no meaning here.
        node.publish(Probe {
            definition: key,
            portable: key,
            contents: Some(Arc::from([key])),
            is_fresh: false,
            is_own: false,
        });
        node.until_needed().await;

        if let Some(found) = self.services.cache.find(&key) {
            return Ok(found);
        }
        let content: Arc<dyn Fetch> = Arc::from(resolved.content);
        // Files that are on this node already need no second line in the client's output.
        let is_transfer = content.description().is_some();
        if is_transfer {
            node.report.start();
        }
        let runs = &self.services.solver.runs;
        let found = runs.run(Some(key), &context, &node.report, |context| {
            Box::pin(fetch(key, Arc::clone(&content), context))
        });
        let found = found.await.map_err(|error| node.blame(error))?;
        if is_transfer {
            node.report.end();
        }
        Ok(found)
    }

    /// Finds or makes the result of an operation. Returns `None` if a cache elsewhere has lost a result on which
    /// the search was based, so that it has to begin again.
    async fn operate(
        &self,
        node: &Arc<Node>,
        operation: &Arc<dyn Operation>,
    ) -> Result<Option<StepResult>, BuildError> {
        let vertices = node.vertex.inputs.iter().map(|input| &input.vertex);
        let inputs = self.select(vertices)?;
        let probes = try_join_all(inputs.iter().map(|input| input.probe())).await?;
        let mut work = Work::new(&self.services, &self.job, node, operation, inputs, &probes);
        work.define(&probes).await?;
        let cache = &self.services.cache;
        let is_known = probes.iter().all(|probe| probe.contents.is_some());

        let mut found = if is_known {
            work.find().await?
        } else {
            work.find_defined().await
        };
        if found.is_none() {
            node.publish(work.probe(None));
            // If no later step was ever made from this one, the cache cannot spare it.
            let is_followed =
                cache.is_followed(&work.definition) || self.job.caches.is_followed(&work.portable);
            if !work.is_fresh && is_followed {
                node.until_needed().await;
            }
            if !is_known {
                try_join_all(work.inputs.iter().map(|input| input.result())).await?;
                found = work.find().await?;
            }
        }
        let found = match found {
            Some(Match::Here(found)) => Some(found),
            Some(Match::Elsewhere(hit)) => {
                let Some(found) = self.load_hit(node, &work, &hit).await else {
                    return Ok(None);
                };
                work.is_own = false;
                Some(found)
            }
            None => None,
        };
        if let Some(found) = found {
            cache.add_key(work.definition, &found);
            node.publish_found(work.probe(Some(&found)), &found);
            node.report.end_cached();
            return Ok(Some(found));
        }

        let run = self.new_run(&work).await?;
        if work.is_outdated().await? {
            return Ok(None);
        }
        node.report.start();
        self.empty_cache_mounts(node).await?;
        let runs = &self.services.solver.runs;
        let context = self.context(node);
        let running = runs.run(work.run_key(), &context, &node.report, |context| {
            Box::pin(run.clone().perform(context))
        });
        let found = if work.is_read {
            running.await
        } else {
            // The key for the next build is found out while the step runs.
            match tokio::join!(running, work.read_key()) {
                (Ok(found), Ok(Some(key))) => Ok(work.first_result(key, found)),
                (found, _) => found,
            }
        };
        let found = found.map_err(|error| node.blame(error))?;
        node.publish_found(work.probe(Some(&found)), &found);
        node.report.end();
        Ok(Some(found))
    }

    /// Empties the cache mounts of a step that any step without the cache has, as BuildKit does.
    /// This happens before their first use in the build, so that one step can pass files to
    /// another.
    async fn empty_cache_mounts(&self, node: &Node) -> Result<(), BuildError> {
        for id in node.cache_mounts() {
            let emptied = self.to_empty().get(id).cloned();
            if let Some(emptied) = emptied {
                emptied
                    .get_or_try_init(|| self.empty_cache_mount(id))
                    .await?;
            }
        }
        Ok(())
    }

    /// Deletes the folders of a cache mount, except those that a step is using.
    async fn empty_cache_mount(&self, id: &str) -> Result<(), BuildError> {
        let known = self.services.cache_mounts.list().into_iter();
        for old in known.filter(|known| known.record.id == id) {
            let mounts = self.services.cache_mounts.clone();
            blocking(move || Ok(mounts.remove(&old.name)?)).await?;
        }
        Ok(())
    }

    /// Gets a result from a cache elsewhere as soon as another step needs its files. Returns `None` if the cache
    /// does not give them.
    async fn load_hit(&self, node: &Node, work: &Work, hit: &Hit) -> Option<StepResult> {
        let images = &self.services.images;
        let tree = match hit.present(images) {
            Some(tree) => tree,
            None => {
                node.publish_hit(work.probe_elsewhere(hit), hit, HitRecord::new(work, hit));
                node.until_needed().await;
                node.report.start();
                let context = self.context(node);
                let report = |progress| image::report(&context, &progress);
                let fetched = hit.fetch(images, &report).await;
                fetched
                    .inspect_err(|error| {
                        node.report.warn(&format!("cannot use the cache: {error}"))
                    })
                    .ok()?
            }
        };
        Some(
            self.services
                .cache
                .add(HitRecord::new(work, hit).result(tree)),
        )
    }

    /// Keeps a result from a cache elsewhere whose files no step has needed, if a later result has brought its layers.
    /// Builds that change the later steps then find it without the other cache.
    fn keep_hit(&self, node: &Node) {
        if let Some((hit, record)) = node.unloaded()
            && let Some(tree) = hit.present(&self.services.images)
        {
            self.services.cache.add(record.result(tree));
        }
    }

    /// Collects what a step needs to run. Waits for its inputs.
    async fn new_run(&self, work: &Work) -> Result<NewRun, BuildError> {
        Ok(NewRun {
            operation: Arc::clone(&work.operation),
            digest: work.digest(),
            sources: work.sources().await?,
            keys: [&work.keys[..], &[work.definition]].concat(),
            inputs: work.definitions.clone(),
            description: describe(&work.node.vertex),
        })
    }
}

/// Gets the files of a source, and keeps them if the source does not do so itself.
async fn fetch(
    key: Digest,
    content: Arc<dyn Fetch>,
    context: StepContext,
) -> Result<StepResult, BuildError> {
    let tree = content.fetch(&context).await?;
    let outputs = Arc::from([tree]);
    Ok(match content.description() {
        Some(description) => context.services.cache.add(NewResult {
            keys: vec![key],
            foreign_keys: Vec::new(),
            operation: None,
            inputs: Vec::new(),
            sources: Vec::new(),
            outputs,
            description,
            note: String::new(),
        }),
        None => StepResult { id: None, outputs },
    })
}

/// A step that is ready to run.
#[derive(Debug, Clone)]
struct NewRun {
    operation: Arc<dyn Operation>,
    /// Digest of what the step does.
    digest: Digest,
    /// Inputs of the step, with their records.
    sources: Vec<(Option<RecordId>, Tree)>,
    keys: Vec<Digest>,
    inputs: Vec<Digest>,
    description: Description,
}

impl NewRun {
    async fn perform(self, context: StepContext) -> Result<StepResult, BuildError> {
        let trees = self.sources.iter().map(|(_, tree)| tree.clone()).collect();
        let outputs = self.operation.run(&context, trees).await?;
        Ok(context.services.cache.add(NewResult {
            keys: self.keys,
            foreign_keys: Vec::new(),
            operation: Some(self.digest),
            inputs: self.inputs,
            sources: self.sources,
            outputs: outputs.into(),
            description: self.description,
            note: String::new(),
        }))
    }
}

/// Returns what the list of the cache shows for a step, in the words of BuildKit.
fn describe(vertex: &Vertex) -> Description {
    let text = match &vertex.op.op {
        Some(pb::op::Op::Exec(exec)) => {
            let arguments = exec.meta.as_ref().map(|meta| meta.args.join(" "));
            format!("mount / from exec {}", arguments.unwrap_or_default())
        }
        _ => vertex.name(),
    };
    Description {
        kind: "regular".to_owned(),
        text,
    }
}
