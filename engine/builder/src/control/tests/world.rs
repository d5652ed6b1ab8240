//! [`World`]: a builder, and a worker whose processes only read their command.

use std::net::IpAddr;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::BoxFuture;
use hyper_util::rt::TokioIo;
use parking_lot::Mutex;
use prost::Message;
use shoal_buildkit::content::content_client::ContentClient;
use shoal_buildkit::control::control_client::ControlClient;
use shoal_buildkit::gateway::llb_bridge_client::LlbBridgeClient;
use shoal_buildkit::gateway::{ReturnRequest, SolveRequest};
use shoal_buildkit::pb;
use shoal_image::{Digest, ImageStore, ImageStoreOptions};
use shoal_kit::clock::SystemClock;
use shoal_proto::error::Failure;
use shoal_registry::{Registry, RegistryOptions};
use tokio::io::{AsyncRead, AsyncWrite, AsyncWriteExt, copy, duplex};
use tokio::sync::watch;
use tonic::transport::{Channel, Endpoint, Server};

use crate::worker::{
    ContainerRequest, LackOfMemory, ProcessRequest, Worker, WorkerContainer, WorkerProcess,
};
use crate::{Builder, BuilderOptions, Services, Tree};

pub(crate) struct World {
    builder: Builder,
    worker: Arc<FakeWorker>,
    _folder: tempfile::TempDir,
}

#[derive(Clone)]
pub(crate) struct Client {
    pub(crate) control: ControlClient<Channel>,
    pub(crate) gateway: LlbBridgeClient<Channel>,
    pub(crate) content: ContentClient<Channel>,
}

impl World {
    pub(crate) fn new() -> Self {
        let folder = tempfile::tempdir().unwrap();
        let clock = Arc::new(SystemClock);
        let images = ImageStore::open(ImageStoreOptions {
            root: folder.path().join("image"),
            clock: clock.clone(),
        })
        .unwrap();
        let options = BuilderOptions {
            root: folder.path().join("build"),
            clock,
        };
        let worker = Arc::new(FakeWorker::default());
        let registry = Registry::new(images.clone(), RegistryOptions::default());
        let builder = Builder::open(options, images, registry, worker.clone()).unwrap();
        Self {
            builder,
            worker,
            _folder: folder,
        }
    }

    pub(crate) fn services(&self) -> &Arc<Services> {
        self.builder.services()
    }

    /// Connects a client. The connection ends with it.
    pub(crate) async fn client(&self) -> Client {
        let (near, far) = duplex(1 << 20);
        let routes = crate::control::routes(self.builder.services());
        let server = Server::builder().add_routes(routes);
        let incoming = futures::stream::iter([Ok::<_, std::io::Error>(far)]);
        tokio::spawn(server.serve_with_incoming(incoming));
        let channel = connect(near).await;
        Client {
            control: ControlClient::new(channel.clone()),
            gateway: LlbBridgeClient::new(channel.clone()),
            content: ContentClient::new(channel),
        }
    }

    /// Waits until a number of processes that sleep are running.
    pub(crate) async fn wait_for_processes(&self, number: usize) {
        let mut sleeping = self.worker.sleeping.subscribe();
        sleeping
            .wait_for(|sleeping| *sleeping == number)
            .await
            .unwrap();
    }

    pub(crate) fn end_processes(&self) {
        self.worker.is_over.send_replace(true);
    }

    pub(crate) async fn wait_until(&self, is_so: impl Fn(&Services) -> bool) {
        while !is_so(self.builder.services()) {
            tokio::time::sleep(std::time::Duration::from_millis(2)).await;
        }
    }

    pub(crate) fn containers(&self) -> usize {
        *self.worker.containers.lock()
    }
}

/// Makes a connection of a gRPC client from a stream.
async fn connect(stream: impl AsyncRead + AsyncWrite + Send + Unpin + 'static) -> Channel {
    let mut stream = Some(stream);
    let connect = tower::service_fn(move |_| {
        let stream = stream.take().map(TokioIo::new);
        async move { stream.ok_or_else(|| std::io::Error::other("connected already")) }
    });
    let endpoint = Endpoint::from_static("http://builder");
    endpoint.connect_with_connector(connect).await.unwrap()
}

#[derive(Debug, Default)]
struct FakeWorker {
    containers: Arc<Mutex<usize>>,
    sleeping: watch::Sender<usize>,
    /// Whether processes that sleep end.
    is_over: watch::Sender<bool>,
}

impl Worker for FakeWorker {
    fn create(
        &self,
        _: ContainerRequest,
    ) -> BoxFuture<'_, Result<Arc<dyn WorkerContainer>, Failure>> {
        *self.containers.lock() += 1;
        let container: Arc<dyn WorkerContainer> = Arc::new(FakeContainer {
            containers: Arc::clone(&self.containers),
            sleeping: self.sleeping.clone(),
            is_over: self.is_over.subscribe(),
        });
        async move { Ok(container) }.boxed()
    }

    fn host_gateway(&self) -> Option<IpAddr> {
        None
    }

    fn allows(&self, _: &str) -> bool {
        false
    }
}

#[derive(Debug)]
struct FakeContainer {
    containers: Arc<Mutex<usize>>,
    sleeping: watch::Sender<usize>,
    is_over: watch::Receiver<bool>,
}

impl Drop for FakeContainer {
    fn drop(&mut self) {
        *self.containers.lock() -= 1;
    }
}

impl WorkerContainer for FakeContainer {
    fn start(
        &self,
        mut process: ProcessRequest,
    ) -> BoxFuture<'_, Result<Arc<dyn WorkerProcess>, Failure>> {
        async move {
            let args: Vec<_> = process.meta.args.iter().map(String::as_str).collect();
            let mut ended = FakeProcess::default();
            match args[..] {
                ["exit", code] => ended.code = code.parse().unwrap(),
                ["missing"] => return Err(Failure::invalid("no such program")),
                ["greet"] => process.stdout.write_all(b"hello").await.unwrap(),
                ["sleep", _] => {
                    ended.sleeping = Some((self.sleeping.clone(), self.is_over.clone()));
                }
                _ => {
                    ended.is_frontend = args == ["frontend"];
                    let stdin = process.stdin.take().unwrap();
                    ended.streams = Mutex::new(Some((stdin, process.stdout)));
                }
            }
            let process: Arc<dyn WorkerProcess> = Arc::new(ended);
            Ok(process)
        }
        .boxed()
    }

    fn changes(&self, _: usize) -> BoxFuture<'_, Result<Tree, Failure>> {
        async { Ok(Tree::empty()) }.boxed()
    }

    fn remove(&self) -> BoxFuture<'_, Result<(), Failure>> {
        async { Ok(()) }.boxed()
    }
}

#[derive(Default)]
struct FakeProcess {
    code: i32,
    /// Streams of a process that repeats its input.
    streams: Mutex<Option<(Input, Output)>>,
    /// Whether the process calls the gateway over its streams instead.
    is_frontend: bool,
    sleeping: Option<(watch::Sender<usize>, watch::Receiver<bool>)>,
}

type Input = Box<dyn AsyncRead + Send + Unpin>;
type Output = Box<dyn AsyncWrite + Send + Unpin>;

impl std::fmt::Debug for FakeProcess {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("FakeProcess").finish_non_exhaustive()
    }
}

/// Answers with a graph that makes a file, as a frontend in an image does.
async fn frontend(input: Input, output: Output) {
    let mut gateway = LlbBridgeClient::new(connect(tokio::io::join(input, output)).await);
    let request = SolveRequest {
        definition: Some(file("/etc/name", "text")),
        allow_result_array_ref: true,
        ..SolveRequest::default()
    };
    let answer = gateway.solve(request).await.unwrap().into_inner();
    let result = ReturnRequest {
        result: answer.result,
        error: None,
    };
    gateway.r#return(result).await.unwrap();
}

/// Counts a process that sleeps.
struct Sleeping(watch::Sender<usize>);

impl Drop for Sleeping {
    fn drop(&mut self) {
        self.0.send_modify(|sleeping| *sleeping -= 1);
    }
}

impl WorkerProcess for FakeProcess {
    fn wait(&self) -> BoxFuture<'_, Result<i32, Failure>> {
        async move {
            if let Some((count, is_over)) = &self.sleeping {
                count.send_modify(|sleeping| *sleeping += 1);
                let _sleeping = Sleeping(count.clone());
                is_over.clone().wait_for(|is_over| *is_over).await.unwrap();
            }
            let streams = self.streams.lock().take();
            match streams {
                Some((input, output)) if self.is_frontend => frontend(input, output).await,
                Some((mut input, mut output)) => {
                    copy(&mut input, &mut output).await.unwrap();
                }
                None => {}
            }
            Ok(self.code)
        }
        .boxed()
    }

    fn lack_of_memory(&self) -> Option<LackOfMemory> {
        None
    }

    fn signal<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<(), Failure>> {
        async { Ok(()) }.boxed()
    }

    fn resize(&self, _: u32, _: u32) -> BoxFuture<'_, Result<(), Failure>> {
        async { Ok(()) }.boxed()
    }
}

pub(crate) fn meta(args: &[&str]) -> pb::Meta {
    pb::Meta {
        args: args.iter().map(|arg| (*arg).to_owned()).collect(),
        cwd: "/".to_owned(),
        ..pb::Meta::default()
    }
}

fn definition(op: pb::op::Op) -> pb::Definition {
    let step = pb::Op {
        op: Some(op),
        ..pb::Op::default()
    };
    let step = step.encode_to_vec();
    let output = pb::Op {
        inputs: vec![pb::Input {
            digest: Digest::of(&step).to_string(),
            index: 0,
        }],
        ..pb::Op::default()
    };
    pb::Definition {
        def: vec![step.into(), output.encode_to_vec().into()],
        ..pb::Definition::default()
    }
}

/// Returns a graph that makes a file.
pub(crate) fn file(path: &str, text: &str) -> pb::Definition {
    let folder = pb::FileActionMkDir {
        path: "/etc".to_owned(),
        mode: 0o755,
        make_parents: true,
        timestamp: -1,
        ..pb::FileActionMkDir::default()
    };
    let file = pb::FileActionMkFile {
        path: path.to_owned(),
        mode: 0o644,
        data: text.to_owned().into(),
        timestamp: -1,
        ..pb::FileActionMkFile::default()
    };
    let action = |input, output, action| pb::FileAction {
        input,
        secondary_input: -1,
        output,
        action: Some(action),
    };
    definition(pb::op::Op::File(pb::FileOp {
        actions: vec![
            action(-1, -1, pb::file_action::Action::Mkdir(folder)),
            action(0, 0, pb::file_action::Action::Mkfile(file)),
        ],
    }))
}

/// Returns a graph that runs a process.
pub(crate) fn process(args: &[&str]) -> pb::Definition {
    definition(pb::op::Op::Exec(pb::ExecOp {
        meta: Some(meta(args)),
        mounts: vec![pb::Mount {
            input: -1,
            dest: "/".to_owned(),
            ..pb::Mount::default()
        }],
        ..pb::ExecOp::default()
    }))
}
