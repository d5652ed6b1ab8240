use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use futures::{FutureExt, StreamExt};
use parking_lot::Mutex;
use shoal_image::{Digest, ImageStore, ImageStoreOptions};
use shoal_kit::clock::SystemClock;
use shoal_registry::{Registry, RegistryOptions};
use tokio::io::AsyncWriteExt;
use tokio_util::sync::CancellationToken;

use super::*;
use crate::progress::Progress;
use crate::solver::policy::Policies;
use crate::tree::{Folder, Lease};
use crate::worker::{MountSource, WorkerProcess};
use crate::{Builder, BuilderOptions, Job};

#[derive(Debug)]
struct NoLease;
impl Lease for NoLease {}

fn folder(name: &str) -> Tree {
    Tree::Folder(Arc::new(Folder {
        path: name.into(),
        digest: Digest::of(name.as_bytes()),
        lease: Box::new(NoLease),
    }))
}

fn path(tree: &Tree) -> String {
    match tree {
        Tree::Folder(folder) => folder.path.display().to_string(),
        Tree::Layers(layers) => format!("{} layers", layers.len()),
    }
}

/// Runs no process, but writes `x` to its output and ends with `code`.
#[derive(Debug, Default)]
struct FakeWorker {
    code: i32,
    is_out_of_memory: bool,
    /// Whether processes run until they are killed.
    is_endless: bool,
    allowed: Vec<&'static str>,
    requests: Mutex<Vec<ContainerRequest>>,
    environments: Mutex<Vec<Vec<String>>>,
    is_removed: Arc<AtomicBool>,
}

#[derive(Debug)]
struct FakeContainer(Arc<FakeWorker>);

impl Drop for FakeContainer {
    fn drop(&mut self) {
        self.0.is_removed.store(true, Ordering::SeqCst);
    }
}

#[derive(Debug)]
struct WorkerHandle(Arc<FakeWorker>);

impl Worker for WorkerHandle {
    fn create(
        &self,
        request: ContainerRequest,
    ) -> BoxFuture<'_, Result<Arc<dyn WorkerContainer>, Failure>> {
        self.0.requests.lock().push(request);
        let container: Arc<dyn WorkerContainer> = Arc::new(FakeContainer(Arc::clone(&self.0)));
        async move { Ok(container) }.boxed()
    }

    fn host_gateway(&self) -> Option<IpAddr> {
        None
    }

    fn allows(&self, entitlement: &str) -> bool {
        self.0.allowed.contains(&entitlement)
    }
}

impl WorkerContainer for FakeContainer {
    fn start(
        &self,
        mut process: ProcessRequest,
    ) -> BoxFuture<'_, Result<Arc<dyn WorkerProcess>, Failure>> {
        async move {
            self.0.environments.lock().push(process.meta.env);
            process.stdout.write_all(b"x").await.unwrap();
            let process: Arc<dyn WorkerProcess> = Arc::new(FakeProcess(Arc::clone(&self.0)));
            Ok(process)
        }
        .boxed()
    }

    fn changes(&self, mount: usize) -> BoxFuture<'_, Result<Tree, Failure>> {
        async move { Ok(folder(&format!("changed {mount}"))) }.boxed()
    }

    fn remove(&self) -> BoxFuture<'_, Result<(), Failure>> {
        async { Ok(()) }.boxed()
    }
}

#[derive(Debug)]
struct FakeProcess(Arc<FakeWorker>);

impl WorkerProcess for FakeProcess {
    fn wait(&self) -> BoxFuture<'_, Result<i32, Failure>> {
        async move {
            if self.0.is_endless {
                std::future::pending::<()>().await;
            }
            Ok(self.0.code)
        }
        .boxed()
    }

    fn lack_of_memory(&self) -> Option<LackOfMemory> {
        self.0.is_out_of_memory.then_some(LackOfMemory::OfStep)
    }

    fn signal<'a>(&'a self, _: &'a str) -> BoxFuture<'a, Result<(), Failure>> {
        async { Ok(()) }.boxed()
    }

    fn resize(&self, _: u32, _: u32) -> BoxFuture<'_, Result<(), Failure>> {
        async { Ok(()) }.boxed()
    }
}

struct Fixture {
    worker: Arc<FakeWorker>,
    context: StepContext,
    _folder: tempfile::TempDir,
}

impl Fixture {
    fn new(worker: FakeWorker, entitlements: &[&str]) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let clock = Arc::new(SystemClock);
        let images = ImageStore::open(ImageStoreOptions {
            root: folder.path().join("image"),
            clock: clock.clone(),
        })
        .unwrap();
        let options = BuilderOptions {
            root: folder.path().join("build"),
            clock: clock.clone(),
        };
        let worker = Arc::new(worker);
        let builder = Builder::open(
            options,
            images.clone(),
            Registry::new(images, RegistryOptions::default()),
            Arc::new(WorkerHandle(Arc::clone(&worker))),
        )
        .unwrap();
        let context = StepContext {
            services: Arc::clone(builder.services()),
            job: Arc::new(Job {
                id: "job".to_owned(),
                sessions: Vec::new(),
                progress: Arc::new(Progress::new(clock)),
                cancel: CancellationToken::new(),
                entitlements: entitlements.iter().map(|&name| name.to_owned()).collect(),
                policies: Policies::default(),
                caches: Arc::default(),
                versions: Arc::default(),
                network: None,
            }),
            vertex: Digest::of(b"step"),
            cancel: CancellationToken::new(),
            resources: None,
        };
        Self {
            worker,
            context,
            _folder: folder,
        }
    }

    async fn run(&self, exec: pb::ExecOp) -> Result<Vec<Tree>, BuildError> {
        let operation = ExecOperation::new(exec, None, 2)?;
        let inputs = vec![folder("base"), folder("other")];
        operation.run(&self.context, inputs).await
    }
}

fn mount(dest: &str, input: i64, output: i64) -> pb::Mount {
    pb::Mount {
        dest: dest.to_owned(),
        input,
        output,
        ..pb::Mount::default()
    }
}

/// Returns the step `RUN exit "3"`.
fn exec(mounts: Vec<pb::Mount>) -> pb::ExecOp {
    let args = ["/bin/sh", "-c", "exit \"3\""].map(str::to_owned).to_vec();
    pb::ExecOp {
        meta: Some(pb::Meta {
            args,
            cwd: "/".to_owned(),
            ..pb::Meta::default()
        }),
        mounts,
        ..pb::ExecOp::default()
    }
}

fn changed(change: impl FnOnce(&mut pb::ExecOp)) -> Vec<u8> {
    let mut exec = exec(vec![mount("/", 0, 0), mount("/src", 1, -1)]);
    exec.mounts[1].readonly = true;
    change(&mut exec);
    ExecOperation::new(exec, None, 2).unwrap().key()
}

#[test]
fn the_key_has_only_what_changes_the_result() {
    let plain = changed(|_| {});
    let meta = |change: fn(&mut pb::Meta)| changed(|exec| change(exec.meta.as_mut().unwrap()));
    let host = |ip: &str| pb::HostIp {
        host: "db".to_owned(),
        ip: ip.to_owned(),
    };

    let proxy = pb::ProxyEnv {
        http_proxy: "http://proxy".to_owned(),
        ..pb::ProxyEnv::default()
    };
    assert_eq!(
        plain,
        changed(|exec| exec.meta.as_mut().unwrap().proxy_env = Some(proxy))
    );
    assert_eq!(
        plain,
        meta(|meta| meta.cgroup_parent = "/builds".to_owned())
    );
    assert_eq!(
        changed(|exec| exec
            .meta
            .as_mut()
            .unwrap()
            .extra_hosts
            .push(host("10.0.0.1"))),
        changed(|exec| exec
            .meta
            .as_mut()
            .unwrap()
            .extra_hosts
            .push(host("10.0.0.2"))),
    );
    // Another folder of the same input.
    assert_ne!(
        plain,
        changed(|exec| exec.mounts[1].selector = "/a".to_owned())
    );

    assert_ne!(plain, meta(|meta| meta.args.push("more".to_owned())));
    assert_ne!(plain, meta(|meta| meta.env.push("A=1".to_owned())));
    assert_ne!(plain, meta(|meta| meta.user = "1".to_owned()));
    assert_ne!(
        plain,
        changed(|exec| exec.network = pb::NetMode::None as i32)
    );
    assert_ne!(
        plain,
        changed(|exec| exec.mounts[0].selector = "/a".to_owned())
    );
}

#[test]
fn only_mounts_without_changes_are_read_by_content() {
    let mut exec = exec(vec![
        mount("/", 0, 0),
        mount("/src", 1, -1),
        mount("/doc", 1, -1),
    ]);
    exec.mounts[1].selector = "src".to_owned();
    exec.mounts[2].selector = "/src".to_owned();
    let operation = ExecOperation::new(exec.clone(), None, 2).unwrap();
    assert_eq!(operation.reads(0), Reads::All);
    match operation.reads(1) {
        Reads::Paths(paths) => {
            let paths: Vec<_> = paths
                .iter()
                .map(|selector| selector.path.as_str())
                .collect();
            assert_eq!(paths, ["/src"]);
        }
        Reads::All => panic!("the step changes nothing there"),
    }

    exec.mounts[2].output = 1;
    let operation = ExecOperation::new(exec, None, 2).unwrap();
    assert_eq!(operation.reads(1), Reads::All);
}

#[test]
fn contradictory_steps_are_refused() {
    let refused = |exec: pb::ExecOp| ExecOperation::new(exec, None, 1).unwrap_err().to_string();
    assert!(refused(exec(Vec::new())).contains("no root file system"));
    assert!(refused(exec(vec![mount("/", 1, 0)])).contains("input 1"));
    assert!(refused(exec(vec![mount("/", 0, 1)])).contains("numbered from 0"));
    let mut silent = exec(vec![mount("/", 0, 0)]);
    silent.meta = None;
    assert!(refused(silent).contains("no command"));
}

#[tokio::test]
async fn a_step_shows_its_output_and_returns_its_files() {
    let fixture = Fixture::new(FakeWorker::default(), &[]);
    let mut step = exec(vec![
        mount("/src", 1, 1),
        mount("/", 0, 0),
        mount("/fixed", 1, 2),
        mount("/new", -1, -1),
    ]);
    step.mounts[2].readonly = true;
    step.meta.as_mut().unwrap().proxy_env = Some(pb::ProxyEnv {
        no_proxy: "localhost".to_owned(),
        ..pb::ProxyEnv::default()
    });
    let outputs = fixture.run(step).await.unwrap();
    let outputs: Vec<_> = outputs.iter().map(path).collect();
    assert_eq!(outputs, ["changed 1", "changed 0", "other"]);

    {
        let environments = fixture.worker.environments.lock();
        assert_eq!(
            environments[0],
            ["NO_PROXY=localhost", "no_proxy=localhost"]
        );
        let requests = fixture.worker.requests.lock();
        let targets = requests[0].mounts.iter().map(|mount| mount.target.as_str());
        assert_eq!(targets.collect::<Vec<_>>(), ["/src", "/", "/fixed", "/new"]);
    }

    fixture.context.job.progress.finish();
    let messages: Vec<_> = fixture.context.job.progress.subscribe().collect().await;
    let logs: Vec<_> = messages.iter().flat_map(|message| &message.logs).collect();
    assert_eq!((logs[0].stream, &logs[0].msg[..]), (1, &b"x"[..]));
}

#[tokio::test]
async fn a_failure_names_the_process_and_keeps_its_files() {
    let worker = FakeWorker {
        code: 3,
        ..FakeWorker::default()
    };
    let fixture = Fixture::new(worker, &[]);
    let mut step = exec(vec![mount("/", 0, 0)]);
    let error = fixture.run(step.clone()).await.unwrap_err();
    assert_eq!(
        error.to_string(),
        r#"process "/bin/sh -c exit \"3\"" did not complete successfully: exit code: 3"#
    );
    assert_eq!(error.exit_code, Some(3));
    let failed = error.failed_step.unwrap();
    assert_eq!(path(failed.mounts[0].as_ref().unwrap()), "changed 0");
    assert_eq!(failed.inputs.len(), 2);

    step.meta.as_mut().unwrap().valid_exit_codes = vec![0, 3];
    fixture.run(step).await.unwrap();
}

#[tokio::test]
async fn a_kill_for_memory_is_said_in_words() {
    let worker = FakeWorker {
        code: 137,
        is_out_of_memory: true,
        ..FakeWorker::default()
    };
    let fixture = Fixture::new(worker, &[]);
    let error = fixture.run(exec(vec![mount("/", 0, 0)])).await.unwrap_err();
    assert!(
        error
            .to_string()
            .contains("exit code: 137: the kernel killed a process"),
        "{error}"
    );
}

#[tokio::test]
async fn a_cancelled_step_removes_its_container() {
    let worker = FakeWorker {
        is_endless: true,
        ..FakeWorker::default()
    };
    let fixture = Fixture::new(worker, &[]);
    let step = fixture.run(exec(vec![mount("/", 0, 0)]));
    let cancel = async { fixture.context.cancel.cancel() };
    let (ended, ()) = tokio::join!(step, cancel);
    assert!(ended.unwrap_err().is_cancelled);
    assert!(fixture.worker.is_removed.load(Ordering::SeqCst));
}

#[tokio::test]
async fn rights_need_the_client_and_the_daemon() {
    let mut step = exec(vec![mount("/", 0, 0)]);
    step.network = pb::NetMode::Host as i32;
    let allowing = || FakeWorker {
        allowed: vec!["network.host"],
        ..FakeWorker::default()
    };
    let error = |worker, given: &'static [&'static str]| {
        let step = step.clone();
        async move {
            let ended = Fixture::new(worker, given).run(step).await;
            ended.map_err(|error| error.to_string())
        }
    };

    let by_daemon = error(FakeWorker::default(), &["network.host"])
        .await
        .unwrap_err();
    assert!(by_daemon.contains("daemon's configuration"), "{by_daemon}");
    let by_client = error(allowing(), &[]).await.unwrap_err();
    assert!(by_client.contains("--allow network.host"), "{by_client}");
    error(allowing(), &["network.host"]).await.unwrap();
}

#[tokio::test]
async fn a_missing_secret_is_named_unless_it_is_optional() {
    let fixture = Fixture::new(FakeWorker::default(), &[]);
    let step = |is_optional| {
        // Clients leave the numbers of secrets at 0.
        let mut secret = mount("", 0, 0);
        secret.mount_type = pb::MountType::Secret as i32;
        secret.secret_opt = Some(pb::SecretOpt {
            id: "token".to_owned(),
            optional: is_optional,
            ..pb::SecretOpt::default()
        });
        exec(vec![mount("/", 0, 0), secret])
    };
    let error = fixture.run(step(false)).await.unwrap_err();
    assert!(
        error.to_string().starts_with("secret token: not found"),
        "{error}"
    );

    fixture.run(step(true)).await.unwrap();
    let requests = fixture.worker.requests.lock();
    assert_eq!(requests[0].mounts.len(), 1);
}

#[tokio::test]
async fn cache_mounts_are_free_after_the_step() {
    let fixture = Fixture::new(FakeWorker::default(), &[]);
    let mut cache = mount("/cache", -1, -1);
    cache.mount_type = pb::MountType::Cache as i32;
    cache.cache_opt = Some(pb::CacheOpt {
        id: "npm".to_owned(),
        sharing: pb::CacheSharingOpt::Locked as i32,
    });
    fixture
        .run(exec(vec![mount("/", 0, 0), cache]))
        .await
        .unwrap();
    {
        let requests = fixture.worker.requests.lock();
        assert!(matches!(
            requests[0].mounts[1].source,
            MountSource::Path { .. }
        ));
    }
    assert!(
        fixture.context.services.cache_mounts.list()[0].is_in_use,
        "the worker has the lease"
    );
    fixture.worker.requests.lock().clear();
    assert!(!fixture.context.services.cache_mounts.list()[0].is_in_use);
}
