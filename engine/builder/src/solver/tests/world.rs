//! [`World`]: a builder with steps that only compute texts, and count how often they run.

use std::collections::{BTreeMap, HashMap};
use std::ffi::OsStr;
use std::io::Write;
use std::sync::Arc;

use futures::future::BoxFuture;
use parking_lot::Mutex;
use prost::Message;
use shoal_buildkit::{control, pb};
use shoal_image::{Digest, ImageStore, ImageStoreOptions, Workspace};
use shoal_kit::clock::ManualClock;
use shoal_proto::time::Timestamp;
use shoal_registry::{Registry, RegistryOptions};
use tempfile::TempDir;
use tokio::sync::Semaphore;
use tokio_util::sync::CancellationToken;

use crate::cache::key;
use crate::cache::{Description, kept_layers};
use crate::operation::{Fetch, Operation, Reads, Resolved, Source, Step, StepContext};
use crate::progress::Progress;
use crate::solver::Solution;
use crate::solver::policy::Policies;
use crate::tree::Selector;
use crate::worker::absent::NoWorker;
use crate::{BuildError, Builder, BuilderOptions, Job, Services, Tree};

/// The files of a fake result: a text for each name.
pub(crate) type Files = BTreeMap<String, String>;

#[derive(Debug)]
pub(crate) struct World {
    pub(crate) services: Arc<Services>,
    pub(crate) clock: ManualClock,
    pub(crate) fakes: Arc<Fakes>,
    folder: TempDir,
}

/// What the fake steps share.
#[derive(Debug, Default)]
pub(crate) struct Fakes {
    /// What each source has now.
    pub(crate) sources: Mutex<BTreeMap<String, Files>>,
    /// Names of the steps that have run.
    pub(crate) runs: Mutex<Vec<String>>,
    /// Steps that wait for a permit before they end.
    pub(crate) gates: Mutex<HashMap<String, Arc<Semaphore>>>,
    /// Steps that fail.
    pub(crate) broken: Mutex<Vec<String>>,
    /// Number of steps that were stopped before they ended.
    pub(crate) stopped: Mutex<usize>,
    /// Files of all results by the digest of their tree.
    results: Mutex<HashMap<Digest, Files>>,
}

impl World {
    pub(crate) fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let clock = ManualClock::at(Timestamp(1_000_000_000_000));
        Self {
            services: open(&folder, &clock),
            clock,
            fakes: Arc::default(),
            folder,
        }
    }

    /// Ends the builder as a killed daemon does, and opens it again.
    pub(crate) fn restart(self) -> Self {
        std::mem::forget(Arc::clone(&self.services));
        self.reopen()
    }

    /// Ends the builder as a stopping daemon does, and opens it again.
    pub(crate) fn reopen(self) -> Self {
        drop(self.services);
        Self {
            services: open(&self.folder, &self.clock),
            ..self
        }
    }

    pub(crate) fn set(&self, source: &str, files: &[(&str, &str)]) {
        let files = files
            .iter()
            .map(|(name, text)| ((*name).to_owned(), (*text).to_owned()));
        let mut sources = self.fakes.sources.lock();
        sources.insert(source.to_owned(), files.collect());
    }

    pub(crate) fn job(&self) -> Arc<Job> {
        Arc::new(Job {
            id: "test".to_owned(),
            sessions: Vec::new(),
            progress: Arc::new(Progress::new(Arc::new(self.clock.clone()))),
            cancel: CancellationToken::new(),
            entitlements: Vec::new(),
            policies: Policies::default(),
            caches: Arc::default(),
            versions: Arc::default(),
            network: None,
        })
    }

    /// Returns what a step needs that runs without the solver.
    pub(crate) fn context(&self) -> StepContext {
        let job = self.job();
        StepContext {
            services: Arc::clone(&self.services),
            cancel: job.cancel.clone(),
            job,
            vertex: Digest::of(b"step"),
            resources: None,
        }
    }

    pub(crate) fn load(&self, job: &Arc<Job>, graph: &TestGraph) -> Solution {
        let fakes = Arc::clone(&self.fakes);
        let definition = graph.definition();
        let solver = &self.services.solver;
        let loaded = solver.load_with(&self.services, job, definition, |vertex, _| {
            Ok(fakes.step(&vertex.op))
        });
        loaded.unwrap()
    }

    /// Returns the folder of a layer on the disk.
    pub(crate) fn layer_folder(&self, layer: &Digest) -> std::path::PathBuf {
        self.folder.path().join("image/layers").join(layer.hex())
    }

    /// Builds a graph, and returns the files of its output.
    pub(crate) async fn build(&self, graph: &TestGraph) -> Result<Files, BuildError> {
        let job = self.job();
        let tree = self.load(&job, graph).tree(&self.services, &job).await?;
        Ok(self.fakes.files(&tree))
    }

    /// Returns the names of the steps that have run since the last call.
    pub(crate) fn take_runs(&self) -> Vec<String> {
        let mut runs = std::mem::take(&mut *self.fakes.runs.lock());
        runs.sort();
        runs
    }
}

fn open(folder: &TempDir, clock: &ManualClock) -> Arc<Services> {
    let root = folder.path().join("build");
    let options = ImageStoreOptions {
        root: folder.path().join("image"),
        clock: Arc::new(clock.clone()),
    };
    let images = ImageStore::open_keeping(options, &kept_layers(&root).unwrap()).unwrap();
    let registry = Registry::new(images.clone(), RegistryOptions::default());
    let options = BuilderOptions {
        root,
        clock: Arc::new(clock.clone()),
    };
    let builder = Builder::open(options, images, registry, Arc::new(NoWorker)).unwrap();
    Arc::clone(builder.services())
}

impl Fakes {
    fn step(self: &Arc<Self>, op: &pb::Op) -> Step {
        match op.op.as_ref().unwrap() {
            pb::op::Op::Source(source) => Step::Source(Arc::new(FakeSource {
                name: source.identifier.clone(),
                fakes: Arc::clone(self),
            })),
            pb::op::Op::Exec(exec) => Step::Operation(Arc::new(FakeOperation {
                words: exec.meta.clone().unwrap().args,
                fakes: Arc::clone(self),
            })),
            other => panic!("no fake for {other:?}"),
        }
    }

    pub(crate) fn files(&self, tree: &Tree) -> Files {
        self.results.lock()[&key::of_tree(tree)].clone()
    }

    /// Makes a layer with these files.
    fn tree(&self, images: &ImageStore, files: Files) -> Tree {
        let mut workspace = Workspace::new(images, &[]).unwrap();
        let root = workspace.root().unwrap();
        for (name, text) in &files {
            let mut file = root.create_file(OsStr::new(name), 0o644).unwrap();
            file.write_all(text.as_bytes()).unwrap();
            shoal_engine_sys::fs::set_times(&file, (1, 0)).unwrap();
        }
        shoal_engine_sys::fs::set_times(root, (1, 0)).unwrap();
        let tree = Tree::empty().with(Some(workspace.finish().unwrap()));
        let digest = key::of_tree(&tree);
        self.results.lock().insert(digest, files);
        tree
    }
}

#[derive(Debug)]
struct FakeSource {
    name: String,
    fakes: Arc<Fakes>,
}

#[derive(Debug)]
struct FakeContent {
    name: String,
    files: Files,
    fakes: Arc<Fakes>,
}

impl Source for FakeSource {
    fn resolve<'a>(&'a self, _: &'a StepContext) -> BoxFuture<'a, Result<Resolved, BuildError>> {
        Box::pin(async {
            let files = self.fakes.sources.lock()[&self.name].clone();
            Ok(Resolved {
                key: serde_json::to_vec(&files).unwrap(),
                content: Box::new(FakeContent {
                    name: self.name.clone(),
                    files,
                    fakes: Arc::clone(&self.fakes),
                }),
            })
        })
    }
}

impl Fetch for FakeContent {
    fn fetch<'a>(&'a self, context: &'a StepContext) -> BoxFuture<'a, Result<Tree, BuildError>> {
        Box::pin(async {
            self.fakes.runs.lock().push(self.name.clone());
            Ok(self
                .fakes
                .tree(&context.services.images, self.files.clone()))
        })
    }

    fn description(&self) -> Option<Description> {
        Some(Description {
            kind: "regular".to_owned(),
            text: format!("pulled from {}", self.name),
        })
    }
}

/// A step whose files depend on its words, and on what it reads. The words behind the first are the file
/// that it reads of each input; `*` stands for all.
#[derive(Debug)]
struct FakeOperation {
    words: Vec<String>,
    fakes: Arc<Fakes>,
}

/// Returns the files that a fake step makes of its inputs.
pub(crate) fn output(words: &[String], inputs: &[Files]) -> Files {
    let mut read = words.join(" ");
    for (files, wanted) in inputs.iter().zip(&words[1..]) {
        let mut files = files.clone();
        files.retain(|name, _| wanted == "*" || wanted == name);
        read.push_str(&format!("{files:?}"));
    }
    // The second file changes less often than the first.
    let digest = Digest::of(read.as_bytes()).hex();
    let second = format!("{} {}", words[0], &digest[..1]);
    Files::from([("a".to_owned(), digest), ("b".to_owned(), second)])
}

/// Counts a step that ends before its time.
struct Stopped<'a>(Option<&'a Fakes>);

impl Drop for Stopped<'_> {
    fn drop(&mut self) {
        if let Some(fakes) = self.0 {
            *fakes.stopped.lock() += 1;
        }
    }
}

impl Operation for FakeOperation {
    fn key(&self) -> Vec<u8> {
        self.words.join(" ").into_bytes()
    }

    fn reads(&self, input: usize) -> Reads {
        match self.words[input + 1].as_str() {
            "*" => Reads::All,
            name => Reads::Paths(vec![Selector {
                path: format!("/{name}"),
                has_wildcard: false,
                follows_links: false,
                include: Vec::new(),
                exclude: Vec::new(),
            }]),
        }
    }

    fn run<'a>(
        &'a self,
        context: &'a StepContext,
        inputs: Vec<Tree>,
    ) -> BoxFuture<'a, Result<Vec<Tree>, BuildError>> {
        Box::pin(async move {
            let name = &self.words[0];
            self.fakes.runs.lock().push(name.clone());
            let mut stopped = Stopped(Some(&self.fakes));
            let vertex = context.vertex.to_string();
            context
                .job
                .progress
                .log(&vertex, 1, format!("hello from {name}"));
            let gate = self.fakes.gates.lock().get(name).cloned();
            if let Some(gate) = gate {
                gate.acquire().await.unwrap().forget();
            }
            stopped.0 = None;
            if self.fakes.broken.lock().contains(name) {
                return Err(BuildError::invalid(format!("{name} is broken")));
            }
            let inputs: Vec<_> = inputs.iter().map(|tree| self.fakes.files(tree)).collect();
            let files = output(&self.words, &inputs);
            Ok(vec![self.fakes.tree(&context.services.images, files)])
        })
    }
}

/// Returns a graph in which each step has the one before it as its input.
pub(crate) fn chain(steps: Vec<pb::op::Op>) -> pb::Definition {
    let mut definition = pb::Definition::default();
    let mut last = None;
    for step in steps.into_iter().map(Some).chain([None]) {
        let inputs = last.map(|digest: Digest| pb::Input {
            digest: digest.to_string(),
            index: 0,
        });
        let step = pb::Op {
            op: step,
            inputs: inputs.into_iter().collect(),
            ..pb::Op::default()
        };
        let step = step.encode_to_vec();
        last = Some(Digest::of(&step));
        definition.def.push(step.into());
    }
    definition
}

/// Returns a step that adds a file to the input with this number; to an empty root directory if it is negative.
pub(crate) fn new_file(input: i64, path: &str, data: Vec<u8>) -> pb::op::Op {
    let file = pb::FileActionMkFile {
        path: path.to_owned(),
        mode: 0o644,
        data: data.into(),
        timestamp: -1,
        owner: None,
    };
    pb::op::Op::File(pb::FileOp {
        actions: vec![pb::FileAction {
            input,
            secondary_input: -1,
            output: 0,
            action: Some(pb::file_action::Action::Mkfile(file)),
        }],
    })
}

/// A graph in the making. Steps are numbered in the order of their addition.
#[derive(Debug, Clone, Default)]
pub(crate) struct TestGraph {
    steps: Vec<pb::Op>,
    fresh: Vec<usize>,
}

impl TestGraph {
    pub(crate) fn source(&mut self, name: &str) -> usize {
        let source = pb::SourceOp {
            identifier: name.to_owned(),
            ..pb::SourceOp::default()
        };
        self.add(pb::op::Op::Source(source), &[])
    }

    /// Adds a step. `inputs` are earlier steps, with the file that the step reads.
    pub(crate) fn step(&mut self, name: &str, inputs: &[(usize, &str)]) -> usize {
        let reads = inputs.iter().map(|(_, file)| *file);
        let args = [name].into_iter().chain(reads).map(str::to_owned).collect();
        let exec = pb::ExecOp {
            meta: Some(pb::Meta {
                args,
                ..pb::Meta::default()
            }),
            ..pb::ExecOp::default()
        };
        let inputs: Vec<_> = inputs.iter().map(|(input, _)| *input).collect();
        self.add(pb::op::Op::Exec(exec), &inputs)
    }

    fn add(&mut self, op: pb::op::Op, inputs: &[usize]) -> usize {
        let inputs = inputs.iter().map(|input| pb::Input {
            digest: self.digest(*input).to_string(),
            index: 0,
        });
        self.steps.push(pb::Op {
            inputs: inputs.collect(),
            op: Some(op),
            ..pb::Op::default()
        });
        self.steps.len() - 1
    }

    /// Lets a step ignore the cache.
    pub(crate) fn ignore_cache(&mut self, step: usize) {
        self.fresh.push(step);
    }

    pub(crate) fn digest(&self, step: usize) -> Digest {
        Digest::of(&self.steps[step].encode_to_vec())
    }

    /// Returns the graph. The last step is its output.
    pub(crate) fn definition(&self) -> pb::Definition {
        let output = pb::Op {
            inputs: vec![pb::Input {
                digest: self.digest(self.steps.len() - 1).to_string(),
                index: 0,
            }],
            ..pb::Op::default()
        };
        let metadata = (0..self.steps.len()).map(|step| {
            let metadata = pb::OpMetadata {
                ignore_cache: self.fresh.contains(&step),
                ..pb::OpMetadata::default()
            };
            (self.digest(step).to_string(), metadata)
        });
        pb::Definition {
            def: self
                .steps
                .iter()
                .chain([&output])
                .map(|op| op.encode_to_vec().into())
                .collect(),
            metadata: metadata.collect(),
            source: None,
        }
    }
}

/// Returns the last state of each step that a client has seen, by its digest.
pub(crate) async fn seen(job: &Job) -> BTreeMap<String, control::Vertex> {
    use futures::StreamExt;

    job.progress.finish();
    let messages: Vec<_> = job.progress.subscribe().collect().await;
    let vertexes = messages.into_iter().flat_map(|message| message.vertexes);
    vertexes
        .map(|vertex| (vertex.digest.clone(), vertex))
        .collect()
}
