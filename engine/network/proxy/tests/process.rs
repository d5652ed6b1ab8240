//! Tests of real proxy processes. This program is also the proxy, if its first argument says so.

#![expect(clippy::unwrap_used, reason = "the whole program is a test")]

#[path = "../src/tests/peers.rs"]
mod peers;

use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use http::Request;
use http_body_util::BodyExt;
use http_body_util::channel::Channel;
use libtest_mimic::{Arguments, Trial};
use rustix::process::{Pid, Signal};
use shoal_proto::network::route::{CertificateRecord, parse_routes};
use shoal_proxy::{Backend, Options, Place, Ports, Proxy, Service, Wanted};
use tempfile::TempDir;
use tokio::net::TcpStream;

use self::peers::{Client, HOST, Task, connect_tls, read, self_signed, text};

const THIS_PROGRAM: &str = "/proc/self/exe";
const TIME_LIMIT: Duration = Duration::from_secs(60);

fn main() {
    let arguments = Vec::from_iter(std::env::args_os().skip(1));
    if arguments.first().is_some_and(|verb| verb == "proxy") {
        std::process::exit(shoal_proxy::main(&arguments[1..]));
    }

    macro_rules! trials {
        ($($test:ident),*) => { vec![$(Trial::test(stringify!($test), || run($test))),*] };
    }
    let trials = trials![
        a_process_without_privileges_outlives_its_daemon,
        numbered_posts_survive_upgrades,
        a_retired_process_follows_the_tables,
        clients_wait_while_a_crashed_process_is_replaced,
        a_taken_port_is_named_and_the_other_one_serves,
        a_program_that_fails_leaves_the_old_process_serving,
        a_process_that_no_daemon_can_find_ends,
        a_state_without_keys_takes_none_from_a_surviving_process,
        a_shutdown_fails_the_check_and_lets_open_requests_end
    ];
    // A child that one test starts has the sockets of all others until it runs its program.
    let arguments = Arguments {
        test_threads: Some(1),
        ..Arguments::from_args()
    };
    libtest_mimic::run(&arguments, trials).exit();
}

fn run(test: impl AsyncFnOnce(Node)) -> Result<(), libtest_mimic::Failed> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let test = async { tokio::time::timeout(TIME_LIMIT, test(Node::new().await)).await };
    Ok(runtime.block_on(test)?)
}

/// Its processes end by themselves once the folder is deleted.
struct Node {
    folder: TempDir,
    task: Task,
    wanted: Wanted,
    ports: Ports,
}

impl Node {
    async fn new() -> Self {
        let free = [(); 2].map(|()| listen(0));
        let [http, https] = free.map(|listener| listener.local_addr().unwrap().port());
        let ports = Ports { http, https };
        let certificate = CertificateRecord {
            host: HOST.into(),
            pair: self_signed(HOST),
        };
        let wanted = Wanted {
            certificates: vec![certificate.into()],
            public: Some(ports),
            ..Wanted::default()
        };

        let mut node = Self {
            folder: tempfile::tempdir().unwrap(),
            task: Task::start().await,
            wanted,
            ports,
        };
        node.route_to(node.task.port);
        node
    }

    fn route_to(&mut self, port: u16) {
        let task = Backend {
            id: Default::default(),
            ports: vec![port],
            place: Place::Local(Ipv4Addr::LOCALHOST.into()),
            is_silent: false,
        };
        self.wanted.table.services = vec![Service {
            routes: parse_routes("http://shop.test:1").unwrap(),
            tasks: vec![task],
            ..Service::default()
        }];
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn daemon(&self, program: impl Into<PathBuf>) -> Proxy {
        Proxy::new(Options {
            program: program.into(),
            folder: self.path("run"),
            log_folder: self.path("log"),
        })
    }

    async fn start(&self, program: impl Into<PathBuf>) -> Proxy {
        let proxy = self.daemon(program);
        proxy.apply(&self.wanted).await.unwrap();
        proxy
    }

    fn other_release(&self) -> PathBuf {
        std::fs::copy(THIS_PROGRAM, self.path("other")).unwrap();
        self.path("other")
    }

    fn pid(&self) -> i32 {
        let pid = std::fs::read_to_string(self.path("run/proxy.pid")).unwrap();
        pid.trim().parse().unwrap()
    }

    async fn client(&self) -> Client {
        let pair = &self.wanted.certificates[0].pair;
        let stream = connect_tls(local(self.ports.https), HOST, pair, "http/1.1").await;
        Client::over(stream.unwrap(), false).await
    }
}

fn local(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

fn listen(port: u16) -> TcpListener {
    TcpListener::bind(local(port)).unwrap()
}

async fn until_ended(pid: i32) {
    while Path::new(&format!("/proc/{pid}")).exists() {
        tokio::time::sleep(Duration::from_millis(10)).await;
    }
}

async fn a_process_without_privileges_outlives_its_daemon(mut node: Node) {
    node.wanted.table.settings.has_access_log = true;
    let hop = node
        .wanted
        .hop
        .insert(Arc::new(listen(0)))
        .local_addr()
        .unwrap();
    drop(node.start(THIS_PROGRAM).await);
    node.wanted.hop = None;
    let pid = node.pid();
    let mut client = node.client().await;
    assert_eq!(client.ask("GET", "/").await.0, 200);

    for thread in std::fs::read_dir(format!("/proc/{pid}/task")).unwrap() {
        // The thread that has served the daemon may end just now.
        if let Ok(status) = std::fs::read_to_string(thread.unwrap().path().join("status")) {
            assert!(
                status.contains("CapPrm:\t0000000000000000") && status.contains("NoNewPrivs:\t1")
            );
            assert!(
                !status.contains("Uid:\t0\t") && !status.contains("Gid:\t0\t"),
                "{status}"
            );
        }
    }

    let next = node.daemon(THIS_PROGRAM);
    node.wanted.hop = next.hop_listener().await;
    assert_eq!(node.wanted.hop.as_ref().unwrap().local_addr().unwrap(), hop);
    next.apply(&node.wanted).await.unwrap();
    let counts = next.counts().await.unwrap();
    assert_eq!(counts.services[&Default::default()].clients.requests, 1);
    assert_eq!(node.pid(), pid);
    drop(next);

    let last = node.daemon(THIS_PROGRAM);
    last.stop().await.unwrap();
    assert!(TcpStream::connect(local(node.ports.http)).await.is_err());
    assert_eq!(last.counts().await.unwrap().process, 0);
    until_ended(pid).await;
    assert_eq!(std::fs::read_dir(node.path("run")).unwrap().count(), 0);
    assert_eq!(
        std::fs::read_to_string(node.path("log/access.log"))
            .unwrap()
            .lines()
            .count(),
        1
    );
}

async fn numbered_posts_survive_upgrades(node: Node) {
    const POSTS: usize = 400;
    let programs = [node.other_release(), THIS_PROGRAM.into()];
    drop(node.start(THIS_PROGRAM).await);
    let is_upgraded = std::cell::Cell::new(false);
    let post = async |name: &str, keeps_alive: bool| {
        let mut client = node.client().await;
        let mut sent = Vec::new();
        while !is_upgraded.get() {
            let path = format!("/{name}/{}", sent.len());
            let response = client
                .send(Request::post(&path).body(text("order")).unwrap())
                .await;
            let is_closed = response.headers().contains_key("connection");
            assert_eq!(read(response).await.0, 200);
            sent.push(format!("POST {path}"));
            if is_closed || !keeps_alive {
                client = node.client().await;
            }
        }
        sent
    };
    let upgrade = async {
        for program in programs.iter().cycle().take(4) {
            let before = node.task.seen.borrow().requests.len();
            node.task
                .until(|seen| seen.requests.len() > before + POSTS / 4)
                .await;
            let old = node.pid();
            drop(node.start(program).await);
            until_ended(old).await;
        }
        is_upgraded.set(true);
    };

    let (first, second, third, ()) =
        tokio::join!(post("a", true), post("b", true), post("c", false), upgrade);
    let mut sent = [first, second, third].concat();
    let mut arrived = node.task.requests();
    sent.sort();
    arrived.sort();
    assert!(sent == arrived);
    node.daemon(THIS_PROGRAM).stop().await.unwrap();
}

async fn a_retired_process_follows_the_tables(mut node: Node) {
    drop(node.start(THIS_PROGRAM).await);
    let old = node.pid();
    let mut idle = node.client().await;
    idle.ask("GET", "/").await;
    let other = node.other_release();
    drop(node.start(&other).await);

    let next = Task::start().await;
    node.route_to(next.port);
    let proxy = node.start(&other).await;
    assert_eq!(idle.ask("POST", "/late").await.0, 200);
    assert_eq!(next.requests(), ["POST /late"]);
    until_ended(old).await;
    proxy.stop().await.unwrap();
}

async fn clients_wait_while_a_crashed_process_is_replaced(node: Node) {
    let proxy = node.start(THIS_PROGRAM).await;
    let first = proxy.counts().await.unwrap().process;
    rustix::process::kill_process(Pid::from_raw(node.pid()).unwrap(), Signal::KILL).unwrap();
    proxy.ended().await;

    let waiting = TcpStream::connect(local(node.ports.http)).await.unwrap();
    proxy.apply(&node.wanted).await.unwrap();
    assert_eq!(
        Client::over(waiting, false).await.ask("POST", "/").await.0,
        200
    );
    assert_ne!(proxy.counts().await.unwrap().process, first);
    proxy.stop().await.unwrap();
}

async fn a_taken_port_is_named_and_the_other_one_serves(mut node: Node) {
    let taken = listen(node.ports.http);
    let proxy = node.daemon(THIS_PROGRAM);
    let refusal = proxy.apply(&node.wanted).await.unwrap_err();
    assert!(
        refusal
            .message
            .contains(&format!("port {}", node.ports.http)),
        "{refusal}"
    );
    assert_eq!(node.client().await.ask("GET", "/").await.0, 200);

    drop(taken);
    proxy.apply(&node.wanted).await.unwrap();
    assert!(TcpStream::connect(local(node.ports.http)).await.is_ok());
    node.wanted.public = None;
    proxy.apply(&node.wanted).await.unwrap();
    assert!(TcpStream::connect(local(node.ports.http)).await.is_err());
    proxy.stop().await.unwrap();
}

async fn a_program_that_fails_leaves_the_old_process_serving(node: Node) {
    drop(node.start(THIS_PROGRAM).await);
    let broken = node.daemon("/bin/false");
    let refusal = broken.apply(&node.wanted).await.unwrap_err();
    assert!(refusal.message.contains("proxy.log"), "{refusal}");
    assert_eq!(node.client().await.ask("GET", "/").await.0, 200);
    broken.stop().await.unwrap();
}

async fn a_process_that_no_daemon_can_find_ends(node: Node) {
    drop(node.start(THIS_PROGRAM).await);
    let pid = node.pid();
    std::fs::remove_dir_all(node.path("run")).unwrap();
    until_ended(pid).await;
    node.start(THIS_PROGRAM).await.stop().await.unwrap();
}

async fn a_state_without_keys_takes_none_from_a_surviving_process(mut node: Node) {
    drop(node.start(THIS_PROGRAM).await);
    let pid = node.pid();
    let mut stored = Wanted {
        certificates: Vec::new(),
        ..node.wanted.clone()
    };

    for program in [THIS_PROGRAM.into(), node.other_release()] {
        node.task = Task::start().await;
        node.route_to(node.task.port);
        stored.table = node.wanted.table.clone();
        stored.table.lacks_keys = true;
        let proxy = node.daemon(program);
        proxy.apply(&stored).await.unwrap();

        assert_eq!(node.client().await.ask("GET", "/").await.0, 200);
        assert_eq!((node.pid(), node.task.requests().len()), (pid, 1));
        let keys = proxy.keys().await.unwrap();
        assert!(!keys.are_missing && keys.certificates.len() == 1);
    }
}

async fn a_shutdown_fails_the_check_and_lets_open_requests_end(mut node: Node) {
    const READY: &str = "/.well-known/shoal/ready";
    node.daemon(THIS_PROGRAM).announce_shutdown().await;
    node.wanted.is_current = true;
    let proxy = node.start(THIS_PROGRAM).await;
    let pid = node.pid();
    let mut client = node.client().await;
    for _ in 0..2 {
        assert_eq!(client.ask("GET", READY).await.0, 200);
    }

    proxy.announce_shutdown().await;
    proxy.apply(&node.wanted).await.unwrap();
    assert_eq!(client.ask("GET", READY).await.0, 503);

    // The machine has not gone down after all.
    drop(proxy);
    let proxy = node.start(THIS_PROGRAM).await;
    assert_eq!(client.ask("GET", READY).await.0, 200);

    proxy.announce_shutdown().await;
    let (mut sender, body) = Channel::new(1);
    let request = Request::post("/").body(body.boxed()).unwrap();
    let finish = async {
        node.task.until(|seen| !seen.requests.is_empty()).await;
        let upload = async {
            while TcpStream::connect(local(node.ports.http)).await.is_ok() {
                tokio::time::sleep(Duration::from_millis(10)).await;
            }
            sender.send_data("order".into()).await.unwrap();
            drop(sender);
        };
        tokio::join!(proxy.stop(), upload).0.unwrap();
    };
    let ((status, seen), ()) =
        tokio::join!(async { read(client.send(request).await).await }, finish);
    assert!(status == 200 && seen.ends_with("order"));
    until_ended(pid).await;
}
