//! Two builders with nothing in common but the folder of a client.

use std::collections::HashMap;
use std::sync::Arc;

use futures::StreamExt;
use futures::stream::BoxStream;
use hyper::server::conn::http2;
use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::service::TowerToHyperService;
use parking_lot::Mutex;
use shoal_buildkit::content::content_server::{Content, ContentServer};
use shoal_buildkit::content::{
    Info, InfoRequest, InfoResponse, ReadContentRequest, ReadContentResponse, WriteAction,
    WriteContentRequest, WriteContentResponse,
};
use shoal_buildkit::pb;
use shoal_image::Digest;
use shoal_image::oci::{Descriptor, Node};
use tokio::net::UnixStream;
use tonic::service::Routes;
use tonic::{Request, Response, Status, Streaming};

use super::options::{CacheExport, CacheSource, CacheTarget};
use super::{ImportedCaches, export};
use crate::session::SessionOffer;
use crate::solver::tests::world::{Files, TestGraph, World, chain, new_file, seen};
use crate::{Job, Tree};

const FOLDER: &str = "/cache";

/// A client that keeps a cache in memory.
#[derive(Debug, Clone, Default)]
struct Folder(Arc<Mutex<HashMap<String, Vec<u8>>>>);

type Answers<T> = BoxStream<'static, Result<T, Status>>;

fn check<T>(request: &Request<T>) {
    let store = request.metadata().get("buildkit-attachable-store-id");
    assert_eq!(store.unwrap(), "local:/cache");
}

#[tonic::async_trait]
impl Content for Folder {
    async fn info(&self, request: Request<InfoRequest>) -> Result<Response<InfoResponse>, Status> {
        check(&request);
        let digest = request.into_inner().digest;
        let contents = self.0.lock();
        let content = contents.get(&digest);
        let content = content.ok_or_else(|| Status::not_found("no such content"))?;
        let size = i64::try_from(content.len()).unwrap();
        let info = Some(Info {
            digest,
            size,
            ..Info::default()
        });
        Ok(Response::new(InfoResponse { info }))
    }

    type ReadStream = Answers<ReadContentResponse>;

    async fn read(
        &self,
        request: Request<ReadContentRequest>,
    ) -> Result<Response<Self::ReadStream>, Status> {
        check(&request);
        let contents = self.0.lock();
        let content = contents.get(&request.into_inner().digest).cloned();
        let content = content.ok_or_else(|| Status::not_found("no such content"))?;
        let parts: Vec<_> = content
            .chunks(1000)
            .map(|part| {
                Ok(ReadContentResponse {
                    offset: 0,
                    data: part.to_vec().into(),
                })
            })
            .collect();
        Ok(Response::new(futures::stream::iter(parts).boxed()))
    }

    type WriteStream = Answers<WriteContentResponse>;

    async fn write(
        &self,
        request: Request<Streaming<WriteContentRequest>>,
    ) -> Result<Response<Self::WriteStream>, Status> {
        check(&request);
        let mut messages = request.into_inner();
        let mut content = Vec::new();
        while let Some(message) = messages.message().await? {
            assert_eq!(usize::try_from(message.offset).unwrap(), content.len());
            content.extend_from_slice(&message.data);
            if message.action() == WriteAction::Commit {
                assert_eq!(usize::try_from(message.total).unwrap(), content.len());
                assert_eq!(Digest::of(&content).to_string(), message.expected);
                let mut contents = self.0.lock();
                contents.insert(message.expected, std::mem::take(&mut content));
                let answer = WriteContentResponse {
                    action: WriteAction::Commit.into(),
                    ..WriteContentResponse::default()
                };
                return Ok(Response::new(futures::stream::iter([Ok(answer)]).boxed()));
            }
        }
        Err(Status::aborted("the content is not complete"))
    }
}

impl Folder {
    /// Connects a client with this folder to a builder.
    async fn connect(&self, world: &World) {
        let (here, there) = UnixStream::pair().unwrap();
        let routes = Routes::new(ContentServer::new(self.clone()));
        tokio::spawn(async move {
            let service = TowerToHyperService::new(routes);
            let connection = http2::Builder::new(TokioExecutor::new());
            // Ends with an error when the test drops the other side.
            let _ = connection
                .serve_connection(TokioIo::new(there), service)
                .await;
        });
        let offer = SessionOffer {
            id: "client".to_owned(),
            ..SessionOffer::default()
        };
        let services = Arc::clone(&world.services);
        tokio::spawn(async move { services.sessions.serve(offer, here).await });
        world.services.sessions.get("client").await.unwrap();
    }

    /// Deletes everything but manifests and lists.
    fn lose_layers(&self) {
        let mut contents = self.0.lock();
        contents.retain(|_, content| content.starts_with(b"{"));
    }
}

/// A builder that uses the steps of another one, and has none of its results.
fn other_world(world: &World) -> World {
    let mut other = World::new();
    other.fakes = Arc::clone(&world.fakes);
    other
}

fn job(world: &World, sources: Vec<CacheSource>) -> Arc<Job> {
    Arc::new(Job {
        sessions: vec!["client".to_owned()],
        caches: Arc::new(ImportedCaches::new(sources, true)),
        ..Job::clone(&world.job())
    })
}

/// Builds a graph and writes its cache. Returns the manifest of the cache.
async fn write(world: &World, graph: &TestGraph, job: &Arc<Job>, has_all_steps: bool) -> Digest {
    let solution = world.load(job, graph);
    let tree = solution.tree(&world.services, job).await.unwrap();
    send(world, job, tree, has_all_steps).await
}

/// Writes the cache of a build with this result. Returns the manifest.
async fn send(world: &World, job: &Arc<Job>, tree: Tree, has_all_steps: bool) -> Digest {
    let request = CacheExport {
        target: CacheTarget::Client(FOLDER.to_owned()),
        has_all_steps,
        layers: shoal_image::LayerForm::default(),
        is_image: true,
        is_oci: true,
        ignores_errors: false,
    };
    let response = export(&world.services, job, &request, &[tree])
        .await
        .unwrap();
    let descriptor: Descriptor = serde_json::from_str(&response["cache.manifest"]).unwrap();
    descriptor.digest
}

fn source(manifest: Digest) -> Vec<CacheSource> {
    let folder = FOLDER.to_owned();
    vec![CacheSource::Client { folder, manifest }]
}

async fn read(world: &World, graph: &TestGraph, manifest: Digest) -> Files {
    let job = job(world, source(manifest));
    let tree = world.load(&job, graph).tree(&world.services, &job).await;
    world.fakes.files(&tree.unwrap())
}

/// Two stages: `last` only reads the file `a` of `compile`, and `other` the file `b` of the context.
fn example() -> TestGraph {
    let mut graph = TestGraph::default();
    let base = graph.source("base");
    let context = graph.source("local://context");
    let tools = graph.step("tools", &[(base, "*")]);
    let compile = graph.step("compile", &[(tools, "*"), (context, "a")]);
    let other = graph.step("other", &[(base, "*"), (context, "b")]);
    graph.step("last", &[(other, "*"), (compile, "a")]);
    graph
}

async fn example_world(folder: &Folder) -> World {
    let world = World::new();
    world.set("base", &[("a", "base")]);
    world.set("local://context", &[("a", "1"), ("b", "1")]);
    folder.connect(&world).await;
    world
}

#[tokio::test]
async fn another_builder_runs_no_step_again() {
    let folder = Folder::default();
    let first = example_world(&folder).await;
    for has_all_steps in [false, true] {
        let graph = example();
        let job = job(&first, Vec::new());
        let manifest = write(&first, &graph, &job, has_all_steps).await;
        let expected = first.build(&graph).await.unwrap();
        first.take_runs();

        let second = other_world(&first);
        folder.connect(&second).await;
        assert_eq!(read(&second, &graph, manifest).await, expected);
        // The files that the steps read of the folder are a part of their keys.
        assert_eq!(second.take_runs(), ["local://context"], "{has_all_steps}");
    }
}

#[tokio::test]
async fn only_changed_steps_run_and_the_next_cache_is_complete() {
    let folder = Folder::default();
    let first = example_world(&folder).await;
    let graph = example();
    let manifest = write(&first, &graph, &job(&first, Vec::new()), true).await;

    let second = other_world(&first);
    folder.connect(&second).await;
    second.set("local://context", &[("a", "1"), ("b", "2")]);
    first.take_runs();
    let job = job(&second, source(manifest));
    let manifest = write(&second, &graph, &job, true).await;
    let runs = second.take_runs();
    assert!(runs.contains(&"other".to_owned()), "{runs:?}");
    assert!(!runs.contains(&"compile".to_owned()), "{runs:?}");
    assert!(!runs.contains(&"tools".to_owned()), "{runs:?}");
    let steps = seen(&job).await;
    let tools = &steps[&graph.digest(2).to_string()];
    assert!(tools.cached && tools.error.is_empty());

    // The second cache has the step that nobody has loaded.
    let third = other_world(&first);
    folder.connect(&third).await;
    third.set("local://context", &[("a", "2"), ("b", "2")]);
    read(&third, &graph, manifest).await;
    let runs = third.take_runs();
    assert!(runs.contains(&"compile".to_owned()), "{runs:?}");
    assert!(!runs.contains(&"tools".to_owned()), "{runs:?}");
    assert!(!runs.contains(&"other".to_owned()), "{runs:?}");
}

/// Returns a graph that writes one file after another.
fn written(names: &[&str]) -> pb::Definition {
    let steps = names.iter().enumerate().map(|(number, name)| {
        let input = if number == 0 { -1 } else { 0 };
        new_file(input, &format!("/{name}"), Vec::new())
    });
    chain(steps.collect())
}

async fn solve(world: &World, job: &Arc<Job>, definition: pb::Definition) -> Tree {
    let services = &world.services;
    let solution = services.solver.load(services, job, definition).unwrap();
    solution.tree(services, job).await.unwrap()
}

#[tokio::test]
async fn the_own_cache_gets_all_steps_that_a_cache_elsewhere_has_spared() {
    let folder = Folder::default();
    let first = World::new();
    folder.connect(&first).await;
    let writing = job(&first, Vec::new());
    let tree = solve(&first, &writing, written(&["a", "b", "c"])).await;
    let manifest = send(&first, &writing, tree, true).await;

    let second = World::new();
    folder.connect(&second).await;
    let reading = job(&second, source(manifest));
    solve(&second, &reading, written(&["a", "b", "c"])).await;

    let changed = written(&["a", "b", "other"]);
    let plain = second.job();
    solve(&second, &plain, changed.clone()).await;
    let steps = seen(&plain).await;
    let cached = changed.def[..3]
        .iter()
        .map(|step| steps[&Digest::of(step).to_string()].cached);
    assert_eq!(cached.collect::<Vec<_>>(), [true, true, false]);
}

#[tokio::test]
async fn a_cache_that_has_lost_its_layers_only_costs_time() {
    let folder = Folder::default();
    let first = example_world(&folder).await;
    let graph = example();
    let manifest = write(&first, &graph, &job(&first, Vec::new()), true).await;
    let expected = first.build(&graph).await.unwrap();
    folder.lose_layers();
    first.take_runs();

    let second = other_world(&first);
    folder.connect(&second).await;
    assert_eq!(read(&second, &graph, manifest).await, expected);
    let runs = second.take_runs();
    assert!(runs.contains(&"last".to_owned()), "{runs:?}");

    // Nor does a cache that does not exist.
    let third = other_world(&first);
    folder.connect(&third).await;
    assert_eq!(read(&third, &graph, Digest::of(b"none")).await, expected);
}

#[tokio::test]
async fn the_folder_contains_a_manifest_with_its_layers() {
    let folder = Folder::default();
    let world = example_world(&folder).await;
    let manifest = write(&world, &example(), &job(&world, Vec::new()), true).await;
    let contents = folder.0.lock();
    let text = &contents[&manifest.to_string()];
    let Node::Manifest { config, layers } = Node::parse(text, "").unwrap() else {
        panic!("no manifest");
    };
    assert_eq!(config.media_type, super::format::CONFIG);
    for part in layers.iter().chain([&config]) {
        let content = &contents[&part.digest.to_string()];
        assert_eq!(content.len() as u64, part.size);
    }
    let list = String::from_utf8_lossy(&contents[&config.digest.to_string()]).into_owned();
    for word in ["compile", "tools", "context"] {
        assert!(!list.contains(word), "lists contain digests only");
    }
}
