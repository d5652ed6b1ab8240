//! [`Work`], the search for the result of one operation in the cache.

use std::sync::Arc;

use futures::future::try_join_all;
use shoal_image::Digest;

use super::node::{Node, Probe};
use crate::cache::key;
use crate::cache::{RecordId, StepResult};
use crate::operation::{Operation, Reads};
use crate::remote_cache::Hit;
use crate::{BuildError, Job, Services, Tree, tree};

/// A result that need not be made.
#[derive(Debug)]
pub(crate) enum Match {
    Here(StepResult),
    /// In a cache that the client has named.
    Elsewhere(Hit),
}

pub(crate) struct Work {
    services: Arc<Services>,
    job: Arc<Job>,
    pub(crate) node: Arc<Node>,
    pub(crate) operation: Arc<dyn Operation>,
    pub(crate) inputs: Vec<Arc<Node>>,
    /// Definitions of the inputs.
    pub(crate) definitions: Vec<Digest>,
    pub(crate) definition: Digest,
    /// Definition in which the files that the step reads of a folder of the client stand for the whole folder.
    /// Caches outside of this node have it as a key, because they may lack the steps before this one, whose
    /// contents are then unknown. Equals `definition` if the build uses no such cache.
    pub(crate) portable: Digest,
    /// Whether this step, or one before it, ignores the cache.
    pub(crate) is_fresh: bool,
    /// Keys of the operation with the contents of its inputs: first with all files, then with those that
    /// the operation reads.
    pub(crate) keys: Vec<Digest>,
    /// Whether `keys` is complete.
    pub(crate) is_read: bool,
    operation_key: Vec<u8>,
    /// Contents of the inputs that `keys` are made of.
    contents: Vec<Digest>,
    /// Whether a cache elsewhere may have the result of each input.
    may_be_elsewhere: bool,
    /// See [`Probe::is_own`].
    pub(crate) is_own: bool,
}

impl Work {
    pub(crate) fn new(
        services: &Arc<Services>,
        job: &Arc<Job>,
        node: &Arc<Node>,
        operation: &Arc<dyn Operation>,
        inputs: Vec<Arc<Node>>,
        probes: &[Probe],
    ) -> Self {
        let operation_key = operation.key();
        let definitions: Vec<_> = probes.iter().map(|probe| probe.definition).collect();
        let outputs = node.vertex.inputs.iter().map(|input| input.index);
        let outputs: Vec<_> = definitions.iter().copied().zip(outputs).collect();
        let definition = key::of_definition(&operation_key, &outputs);
        Self {
            services: Arc::clone(services),
            job: Arc::clone(job),
            node: Arc::clone(node),
            operation: Arc::clone(operation),
            inputs,
            definition,
            portable: definition,
            definitions,
            is_fresh: node.ignores_cache() || probes.iter().any(|probe| probe.is_fresh),
            keys: Vec::new(),
            is_read: false,
            operation_key,
            contents: Vec::new(),
            may_be_elsewhere: probes.iter().all(|probe| !probe.is_own),
            is_own: true,
        }
    }

    /// Returns what the steps behind this one have to know of it.
    pub(crate) fn probe(&self, found: Option<&StepResult>) -> Probe {
        let contents = found.map(|found| found.outputs.iter().map(key::of_tree).collect());
        Probe {
            definition: self.definition,
            portable: self.portable,
            contents,
            is_fresh: self.is_fresh,
            is_own: self.is_own,
        }
    }

    /// Computes [`Self::portable`].
    pub(crate) async fn define(&mut self, probes: &[Probe]) -> Result<(), BuildError> {
        if !self.job.caches.are_used() {
            return Ok(());
        }
        let mut inputs = Vec::with_capacity(probes.len());
        for (number, probe) in probes.iter().enumerate() {
            let mut input = probe.portable;
            if self.inputs[number].is_client_folder()
                && let Reads::Paths(paths) = self.operation.reads(number)
            {
                let (_, tree) = self.source(number).await?;
                // If a file is missing, the step tells it.
                let read = tree::digest_of(&self.services, &tree, &paths).await;
                input = read.unwrap_or(input);
            }
            inputs.push((input, self.node.vertex.inputs[number].index));
        }
        self.portable = key::of_definition(&self.operation_key, &inputs);
        Ok(())
    }

    /// Returns what [`Self::probe`] does for a result whose files need not be here.
    pub(crate) fn probe_elsewhere(&self, hit: &Hit) -> Probe {
        Probe {
            contents: Some(Arc::from([key::of_layers(hit.layers())])),
            is_own: false,
            ..self.probe(None)
        }
    }

    /// Returns the key with which builds find out that they run the same step. A build that ignores the
    /// cache also ignores what other builds have begun.
    pub(crate) fn run_key(&self) -> Option<Digest> {
        let key = self.keys.last().copied();
        key.filter(|_| !self.node.ignores_cache())
    }

    /// Looks for a result that was made from inputs with equal contents. The contents must be known.
    pub(crate) async fn find(&mut self) -> Result<Option<Match>, BuildError> {
        self.contents = self.contents().await?;
        let key = key::of_contents(&self.operation_key, &self.contents);
        self.keys = vec![key];
        if let Some(found) = self.look_up(&key) {
            return Ok(Some(Match::Here(found)));
        }
        // The files of the inputs may be elsewhere, too, so they are read last.
        let keys = [key, self.portable];
        let keys = &keys[..if self.may_be_elsewhere { 2 } else { 1 }];
        if let Some(hit) = self.look_elsewhere(keys).await {
            return Ok(Some(Match::Elsewhere(hit)));
        }
        let is_known =
            || self.services.cache.knows(&self.digest()) || self.job.caches.has_imports();
        // Reading the files would find nothing.
        if self.node.ignores_cache() || !is_known() {
            return Ok(None);
        }
        self.is_read = true;
        let Some(key) = self.read_key().await? else {
            return Ok(None);
        };
        // An input may have been made again in the meantime, with other files.
        if self.is_outdated().await? {
            return Ok(None);
        }
        self.keys.push(key);
        if let Some(found) = self.look_up(&key) {
            self.services.cache.add_key(self.keys[0], &found);
            return Ok(Some(Match::Here(found)));
        }
        Ok(self.look_elsewhere(&[key]).await.map(Match::Elsewhere))
    }

    /// Looks for a result by its definition, because the contents of the inputs are unknown.
    pub(crate) async fn find_defined(&self) -> Option<Match> {
        if self.is_fresh {
            return None;
        }
        if let Some(found) = self.services.cache.find(&self.definition) {
            return Some(Match::Here(found));
        }
        let hit = self.look_elsewhere(&[self.portable]).await;
        hit.map(Match::Elsewhere)
    }

    /// Looks for a result in the caches that the client has named.
    async fn look_elsewhere(&self, keys: &[Digest]) -> Option<Hit> {
        if self.node.ignores_cache() || !self.job.caches.has_imports() {
            return None;
        }
        // A definition says nothing behind a step that ignores the cache.
        let keys = keys
            .iter()
            .filter(|key| !self.is_fresh || **key != self.portable);
        let keys: Vec<_> = keys.copied().collect();
        let caches = &self.job.caches;
        caches.find(&self.services, &self.job, &keys).await
    }

    /// Returns whether the inputs are others than those that [`Self::find`] has seen: a cache has lost a result,
    /// and the step that has made it ran again.
    pub(crate) async fn is_outdated(&self) -> Result<bool, BuildError> {
        Ok(self.contents().await? != self.contents)
    }

    /// Returns the digest of what the step does.
    pub(crate) fn digest(&self) -> Digest {
        key::digest_of("operation", [self.operation_key.as_slice()])
    }

    /// Returns the key of the operation with the files that it reads. Returns `None` if it reads all, or files
    /// that do not exist.
    pub(crate) async fn read_key(&self) -> Result<Option<Digest>, BuildError> {
        let whole = &self.contents;
        let read = self.read_contents(whole).await?;
        let read = read.filter(|read| read != whole);
        Ok(read.map(|read| key::of_contents(&self.operation_key, &read)))
    }

    /// Stores a new result under its [`Self::read_key`]. If another build has finished the same
    /// step meanwhile, returns that result instead, so that both builds share their later steps.
    pub(crate) fn first_result(&self, read_key: Digest, new: StepResult) -> StepResult {
        let first = self.look_up(&read_key).unwrap_or(new);
        for key in [&read_key, &self.definition].into_iter().chain(&self.keys) {
            self.services.cache.add_key(*key, &first);
        }
        first
    }

    fn look_up(&self, key: &Digest) -> Option<StepResult> {
        if self.node.ignores_cache() {
            return None;
        }
        self.services.cache.find(key)
    }

    /// Returns the contents of the inputs.
    async fn contents(&self) -> Result<Vec<Digest>, BuildError> {
        let probes = try_join_all(self.inputs.iter().map(|input| input.probe())).await?;
        let contents = probes.iter().zip(&self.node.vertex.inputs);
        let contents = contents.map(|(probe, input)| {
            let known = probe.contents.as_ref();
            let known = known.and_then(|contents| contents.get(input.index));
            known.copied().ok_or_else(|| input.missing())
        });
        contents.collect()
    }

    /// Returns the contents of the inputs, each limited to the files that the operation reads. Returns `None`
    /// if there are no such files. The operation then finds out whether this is an error.
    async fn read_contents(&self, whole: &[Digest]) -> Result<Option<Vec<Digest>>, BuildError> {
        let digests = whole.iter().enumerate().map(|(number, whole)| async move {
            let paths = match self.operation.reads(number) {
                Reads::All => return Ok(Some(*whole)),
                Reads::Paths(paths) => paths,
            };
            let (_, tree) = self.source(number).await?;
            match tree::digest_of(&self.services, &tree, &paths).await {
                Ok(digest) => Ok(Some(digest)),
                Err(error) => {
                    tracing::debug!(%error, "a build step reads files that do not exist");
                    Ok::<_, BuildError>(None)
                }
            }
        });
        Ok(try_join_all(digests).await?.into_iter().collect())
    }

    /// Returns all inputs with their records. Runs the steps that make them, if necessary.
    pub(crate) async fn sources(&self) -> Result<Vec<(Option<RecordId>, Tree)>, BuildError> {
        try_join_all((0..self.inputs.len()).map(|number| self.source(number))).await
    }

    async fn source(&self, number: usize) -> Result<(Option<RecordId>, Tree), BuildError> {
        let found = self.inputs[number].result().await?;
        let output = &self.node.vertex.inputs[number];
        let tree = found.outputs.get(output.index).cloned();
        Ok((found.id, tree.ok_or_else(|| output.missing())?))
    }
}
