//! The containers that run the steps of builds.

use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_build::operation::exec::cache_mounts::{CacheMountRequest, Sharing};
use shoal_build::tree::Lease;
use shoal_build::worker::{
    ContainerMount, ContainerRequest, LackOfMemory, MountSource, ProcessRequest, Worker,
    WorkerContainer,
};
use shoal_build::{Folder, Tree};
use shoal_buildkit::pb;
use shoal_engine::Engine;
use shoal_image::Digest;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream};
use tokio::net::UnixStream;
use tokio::sync::mpsc;

use super::harness::Host;

/// Size of the pipes between a step and the test. Longer output has to wait for its reader.
const PIPE_BYTES: usize = 4096;

fn worker(engine: &Engine) -> &Arc<dyn Worker> {
    &engine.builder().services().worker
}

fn image(engine: &Engine) -> Tree {
    let image = engine.images().resolve("bb").unwrap();
    let layers = engine.images().layers();
    let pins = image.layers.iter().map(|layer| layers.pin(layer).unwrap());
    pins.map(Arc::new).collect()
}

fn mount(target: &str, source: MountSource) -> ContainerMount {
    ContainerMount {
        target: target.to_owned(),
        source,
        selector: String::new(),
        is_read_only: false,
    }
}

/// Returns a request for a container on the test's image, with more mounts.
fn request(engine: &Engine, mounts: Vec<ContainerMount>) -> ContainerRequest {
    let root = mount("/", MountSource::Tree(image(engine)));
    ContainerRequest {
        mounts: std::iter::once(root).chain(mounts).collect(),
        removes_stub_parents: true,
        ..ContainerRequest::default()
    }
}

/// Returns a cache mount at `/cache` that all steps share.
async fn cache_mount(engine: &Engine) -> ContainerMount {
    let request = CacheMountRequest {
        id: "shared",
        base: None,
        sharing: Sharing::Shared,
        description: String::new(),
    };
    let mounts = &engine.builder().services().cache_mounts;
    mount(
        "/cache",
        mounts.open(request, &mut Vec::new()).await.unwrap(),
    )
}

fn process(script: &str) -> (ProcessRequest, DuplexStream) {
    let (stdout, output) = tokio::io::duplex(PIPE_BYTES);
    let request = ProcessRequest {
        meta: pb::Meta {
            args: ["sh", "-c", script].map(str::to_owned).to_vec(),
            cwd: "/".to_owned(),
            ..pb::Meta::default()
        },
        secret_env: Vec::new(),
        has_terminal: false,
        stdin: None,
        stdout: Box::new(stdout),
        stderr: Box::new(tokio::io::sink()),
    };
    (request, output)
}

/// Runs a script to its end. Returns the exit status and the output.
async fn run(container: &dyn WorkerContainer, script: &str) -> (i32, String) {
    let (request, output) = process(script);
    finish(container, request, output).await
}

async fn finish(
    container: &dyn WorkerContainer,
    request: ProcessRequest,
    mut output: DuplexStream,
) -> (i32, String) {
    let started = container.start(request).await.unwrap();
    let mut text = String::new();
    let (code, read) = tokio::join!(started.wait(), output.read_to_string(&mut text));
    read.unwrap();
    (code.unwrap(), text)
}

/// Returns the content of a file of a tree, or `None` if it does not exist.
fn read(engine: &Engine, tree: &Tree, path: &str) -> Option<String> {
    let root = engine.images().open_tree(&tree.layers().unwrap()).unwrap();
    let mut text = String::new();
    let mut file = root.directory().open_file(Path::new(path)).ok()?;
    file.read_to_string(&mut text).unwrap();
    Some(text)
}

/// Returns the paths of the files and folders that a step has added or changed.
fn changed(engine: &Engine, tree: &Tree) -> Vec<String> {
    let layers = tree.layers().unwrap();
    let root = engine.images().layers().files_path(layers.last().unwrap());
    let mut found = Vec::new();
    let mut left: Vec<PathBuf> = vec![root.clone()];
    while let Some(folder) = left.pop() {
        for entry in std::fs::read_dir(folder).unwrap().flatten() {
            let path = entry.path();
            found.push(path.strip_prefix(&root).unwrap().display().to_string());
            if entry.file_type().unwrap().is_dir() {
                left.push(path);
            }
        }
    }
    found.sort();
    found
}

pub(crate) async fn steps_leave_only_their_own_files(host: Host) -> Host {
    let engine = &host.engine;
    let secret = MountSource::File {
        data: Arc::from(&b"hunter2"[..]),
        uid: 1000,
        gid: 1000,
        mode: 0o400,
    };
    let mut source = mount("/in/srv", MountSource::Tree(image(engine)));
    source.selector = "/srv".to_owned();
    source.is_read_only = true;
    let mounts = vec![
        mount("/run/secrets/key", secret),
        mount("/root/.cache/x", MountSource::Memory { size: 1 << 20 }),
        source,
    ];
    let container = worker(engine)
        .create(request(engine, mounts))
        .await
        .unwrap();
    let (mut request, output) = process(
        "echo made > /made; cat /run/secrets/key; stat -c %u-%a /run/secrets/key; cat /in/srv/content
         touch /in/srv/x || echo refused; touch /root/.cache/x/y; echo $TOKEN; hostname; pwd
         grep -c eth0 /proc/net/dev; grep Seccomp: /proc/self/status; env | grep -c HOSTNAME",
    );
    request.meta.cwd = "/work".to_owned();
    request.secret_env = vec![("TOKEN".to_owned(), "t0ken".to_owned())];
    let (code, text) = finish(&*container, request, output).await;
    let lines: Vec<_> = text.lines().collect();
    let expected = [
        "hunter21000-400",
        "from the image",
        "refused",
        "t0ken",
        "buildkitsandbox",
        "/work",
        "1",
        "Seccomp:\t2",
        "0",
    ];
    assert_eq!((code, lines), (1, expected.to_vec()));

    // The folders in which mount points were made count as changed, as with dockerd.
    let tree = container.changes(0).await.unwrap();
    assert_eq!(changed(engine, &tree), ["made", "root", "run", "work"]);
    assert_eq!(read(engine, &tree, "/made").as_deref(), Some("made\n"));
    assert_eq!(
        read(engine, &tree, "/srv/content").as_deref(),
        Some("from the image\n")
    );
    assert!(
        engine.containers().overview().is_empty(),
        "no list has steps"
    );

    // The next step sees the files, and can change nothing in a read-only root.
    let mut next = ContainerRequest::default();
    next.mounts.push(mount("/", MountSource::Tree(tree)));
    next.mounts[0].is_read_only = true;
    next.network = pb::NetMode::None;
    let container = worker(engine).create(next).await.unwrap();
    let (_, text) = run(
        &*container,
        "cat /made; touch /x || echo refused; grep -c eth0 /proc/net/dev; grep buildkit /etc/hosts",
    )
    .await;
    assert_eq!(text, "made\nrefused\n0\n127.0.0.1\tbuildkitsandbox\n");
    host
}

#[derive(Debug)]
struct NoLease;

impl Lease for NoLease {}

pub(crate) async fn a_step_can_change_a_build_context(host: Host) -> Host {
    let engine = &host.engine;
    let path = host.options.data_root.join("context");
    std::fs::create_dir(&path).unwrap();
    std::fs::write(path.join("old"), "old\n").unwrap();
    let folder = Tree::Folder(Arc::new(Folder {
        path: path.clone(),
        digest: Digest::of(b"context"),
        lease: Box::new(NoLease),
    }));
    let mounts = vec![mount("/context", MountSource::Tree(folder))];
    let container = worker(engine)
        .create(request(engine, mounts))
        .await
        .unwrap();
    let script = "cd /context; cat old; rm old; echo new > new; ls";
    assert_eq!(run(&*container, script).await.1, "old\nnew\n");

    assert!(path.join("old").exists() && !path.join("new").exists());
    let tree = container.changes(1).await.unwrap();
    assert_eq!(read(engine, &tree, "/new").as_deref(), Some("new\n"));
    assert_eq!(read(engine, &tree, "/old"), None);
    std::fs::remove_dir_all(path).unwrap();
    host
}

pub(crate) async fn all_output_of_steps_arrives(host: Host) -> Host {
    let container = worker(&host.engine)
        .create(request(&host.engine, Vec::new()))
        .await
        .unwrap();
    let (code, text) = run(&*container, "seq 1 100000; exit 7").await;
    let expected: String = (1..=100_000).map(|number| format!("{number}\n")).collect();
    assert_eq!(code, 7);
    assert!(
        text == expected,
        "{} of {} bytes",
        text.len(),
        expected.len()
    );
    host
}

pub(crate) async fn processes_of_a_step_end_together(host: Host) -> Host {
    let engine = &host.engine;
    // A process in the background does not delay the end.
    let container = worker(engine)
        .create(request(engine, Vec::new()))
        .await
        .unwrap();
    assert_eq!(
        run(&*container, "sleep 1000 & echo on").await,
        (0, "on\n".to_owned())
    );
    container.remove().await.unwrap();
    assert!(host.cgroup_left().is_empty());

    // Others run beside the first, with their own input.
    let container = worker(engine)
        .create(request(engine, Vec::new()))
        .await
        .unwrap();
    let (first, _output) = process("sleep 1000");
    let first = container.start(first).await.unwrap();
    let (mut second, output) = process("cat; id -u");
    let (mut typed, stdin) = tokio::io::duplex(PIPE_BYTES);
    second.stdin = Some(Box::new(stdin));
    second.meta.user = "ann".to_owned();
    typed.write_all(b"typed\n").await.unwrap();
    drop(typed);
    let ended = finish(&*container, second, output).await;
    assert_eq!(ended, (0, "typed\n1000\n".to_owned()));

    // A terminal has the size that its client says.
    let (mut third, mut output) = process("read line; stty size");
    let (mut typed, stdin) = tokio::io::duplex(PIPE_BYTES);
    third.has_terminal = true;
    third.stdin = Some(Box::new(stdin));
    let third = container.start(third).await.unwrap();
    third.resize(33, 99).await.unwrap();
    typed.write_all(b"go\n").await.unwrap();
    let mut text = String::new();
    output.read_to_string(&mut text).await.unwrap();
    assert!(text.ends_with("33 99\r\n"), "{text:?}");
    assert_eq!(third.wait().await.unwrap(), 0);

    first.signal("SIGKILL").await.unwrap();
    assert_eq!(first.wait().await.unwrap(), 137);

    // A cancelled build drops the container.
    let container = worker(engine)
        .create(request(engine, Vec::new()))
        .await
        .unwrap();
    let (endless, _output) = process("sleep 1000");
    let endless = container.start(endless).await.unwrap();
    drop(container);
    // The shim may still report the kill before it ends.
    assert!(matches!(endless.wait().await, Err(_) | Ok(137)));
    host.until("the step is gone", async || host.cgroup_left().is_empty())
        .await;
    host
}

pub(crate) async fn failures_of_steps_have_reasons(host: Host) -> Host {
    let engine = &host.engine;
    let container = worker(engine)
        .create(request(engine, Vec::new()))
        .await
        .unwrap();
    let (mut missing, _output) = process("");
    missing.meta.args = vec!["/nowhere".to_owned()];
    let failure = container.start(missing).await.unwrap_err();
    assert!(failure.message.contains("/nowhere"), "{failure}");

    let container = worker(engine)
        .create(request(engine, Vec::new()))
        .await
        .unwrap();
    let (mut unknown, _output) = process("true");
    unknown.meta.user = "bob".to_owned();
    let failure = container.start(unknown).await.unwrap_err();
    assert!(
        failure.message.contains("unable to find user bob"),
        "{failure}"
    );

    let mut limited = request(engine, Vec::new());
    limited.resources = Some(pb::LinuxResources {
        memory: 16 << 20,
        memory_swap: 16 << 20,
        ..pb::LinuxResources::default()
    });
    let container = worker(engine).create(limited).await.unwrap();
    let (greedy, _output) = process("exec dd if=/dev/zero of=/dev/null bs=200M count=1");
    let greedy = container.start(greedy).await.unwrap();
    assert_eq!(greedy.wait().await.unwrap(), 137);
    assert_eq!(greedy.lack_of_memory(), Some(LackOfMemory::OfStep));
    host
}

pub(crate) async fn many_steps_run_at_once(host: Host) -> Host {
    let engine = &host.engine;
    let mounts = engine.builder().services().cache_mounts.clone();
    let step = async |number: usize| {
        let request = request(engine, vec![cache_mount(engine).await]);
        let container = worker(engine).create(request).await.unwrap();
        let script = format!("echo {number} | tee -a /cache/log > /made; ping -c 1 127.0.0.1");
        assert_eq!(run(&*container, &script).await.0, 0);
        let tree = container.changes(0).await.unwrap();
        assert_eq!(read(engine, &tree, "/made"), Some(format!("{number}\n")));
    };
    futures::future::join_all((0..20).map(step)).await;

    let listed = mounts.list();
    assert_eq!(listed.len(), 1, "{listed:?}");
    let root = host.options.data_root.join("build/cache-mounts");
    let log = std::fs::read_to_string(root.join(&listed[0].name).join("files/log")).unwrap();
    assert_eq!(log.lines().count(), 20);
    host.until("the cache mount is free", async || {
        !mounts.list()[0].is_in_use
    })
    .await;
    host
}

pub(crate) async fn sockets_lead_to_the_client(host: Host) -> Host {
    let (connections, mut received) = mpsc::channel(1);
    let socket = MountSource::Socket {
        connections,
        uid: 0,
        gid: 0,
        mode: 0o600,
    };
    let request = request(&host.engine, vec![mount("/run/agent", socket)]);
    let container = worker(&host.engine).create(request).await.unwrap();
    let (waiting, _output) = process("sleep 1000");
    container.start(waiting).await.unwrap();
    let cgroups = host.cgroup_left();
    let processes = std::fs::read_to_string(cgroups[0].join("cgroup.procs")).unwrap();
    let socket = format!("/proc/{}/root/run/agent", processes.lines().next().unwrap());
    let mut client = UnixStream::connect(socket).await.unwrap();

    received
        .recv()
        .await
        .unwrap()
        .write_all(b"key")
        .await
        .unwrap();
    let mut key = String::new();
    client.read_to_string(&mut key).await.unwrap();
    assert_eq!(key, "key");
    host
}

pub(crate) async fn steps_have_mapped_users(host: Host) -> Host {
    let host = super::remap::remapped(host).await;
    let engine = &host.engine;
    let mut tree = image(engine);
    for _ in 0..2 {
        let mut cache = cache_mount(engine).await;
        cache.target = "/new/cache".to_owned();
        let mut request = request(engine, vec![cache]);
        request.mounts[0].source = MountSource::Tree(tree);
        let container = worker(engine).create(request).await.unwrap();
        let script = "echo x >> /made; echo x >> /new/cache/log; \
                      stat -c %u /made /new /new/cache/log /srv/content";
        assert_eq!(run(&*container, script).await, (0, "0\n".repeat(4)));
        tree = container.changes(0).await.unwrap();
    }
    assert_eq!(read(engine, &tree, "/made").as_deref(), Some("x\nx\n"));
    host
}

/// Main function of a daemon that runs an endless step until it is killed.
pub(crate) async fn endless_step(engine: Engine) {
    let container = worker(&engine)
        .create(request(&engine, Vec::new()))
        .await
        .unwrap();
    let (endless, _output) = process("sleep 1000");
    let endless = container.start(endless).await.unwrap();
    let _never = endless.wait().await;
}

pub(crate) async fn a_killed_daemon_leaves_no_step(mut host: Host) -> Host {
    host.engine.shutdown().await;
    let mut daemon = super::chaos::spawn(&host, "step");
    host.until("the step runs", async || {
        host.cgroup_left().iter().any(|cgroup| {
            let processes = std::fs::read_to_string(cgroup.join("cgroup.procs"));
            processes.is_ok_and(|processes| !processes.is_empty())
        })
    })
    .await;
    daemon.kill().unwrap();
    daemon.wait().unwrap();
    host.until("the step is dead", async || host.cgroup_left().is_empty())
        .await;

    host.engine = Engine::open(host.options.clone()).await.unwrap();
    let staging = host.options.data_root.join("image/staging");
    assert_eq!(std::fs::read_dir(staging).unwrap().count(), 0);
    host
}
