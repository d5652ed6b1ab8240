//! The connections of users, on a cluster that the test changes.

use std::sync::atomic::AtomicBool;

use shoal_manager_core::store::Store;
use shoal_manager_core::store::change::Change;
use shoal_proto::object::Cluster;
use shoal_proto::time::Timestamp;
use tokio::sync::watch;
use tokio::time::Instant;

use super::*;
use crate::access::testing;

const EVENTS: &str = "GET /events HTTP/1.1\r\nHost: d\r\n\r\n";
const ATTACH: &str =
    "POST /containers/a/attach HTTP/1.1\r\nHost: d\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n";

pub(super) struct FakeCluster {
    store: watch::Sender<Store>,
    is_cut_off: AtomicBool,
    start: Instant,
}

impl Default for FakeCluster {
    fn default() -> Self {
        Self {
            store: watch::Sender::new(testing::store()),
            is_cut_off: AtomicBool::new(false),
            start: Instant::now(),
        }
    }
}

impl Directory for Probe {
    async fn confirmed(&self) -> Result<Store, ApiError> {
        if self.cluster.is_cut_off.load(Ordering::SeqCst) {
            return std::future::pending().await;
        }
        Ok(self.cluster.store.borrow().clone())
    }

    async fn after(&self, version: u64) -> Option<Store> {
        let mut stores = self.cluster.store.subscribe();
        let newer = stores
            .wait_for(|store| store.version() > version)
            .await
            .ok()?;
        Some(newer.clone())
    }

    fn now(&self) -> Timestamp {
        Timestamp::ZERO.after(self.cluster.start.elapsed())
    }
}

/// A connection in memory. The paused clock would advance while a real socket delivers.
type Pipe = tokio::io::BufReader<tokio::io::DuplexStream>;

impl Transport for Pipe {
    fn is_gone(&self) -> Option<bool> {
        None
    }
}

fn connect(probe: &Arc<Probe>, digest: &str) -> Pipe {
    let (near, far) = tokio::io::duplex(1 << 16);
    let server = Arc::new(test_server(probe));
    tokio::spawn(serve_connection(
        Box::new(Pipe::new(far)),
        Peer::user("ann", digest),
        server,
        CancellationToken::new(),
    ));
    Pipe::new(near)
}

async fn ask(probe: &Arc<Probe>, digest: &str, request: &str, status: u16) -> Pipe {
    let mut stream = connect(probe, digest);
    stream.write_all(request.as_bytes()).await.expect("write");
    let mut head = [0; 12];
    stream.read_exact(&mut head).await.expect("head");
    assert_eq!(String::from_utf8_lossy(&head), format!("HTTP/1.1 {status}"));
    stream
}

/// Asserts the time from an incident to the end of open streams, and the status of later requests.
async fn assert_streams_end(incident: fn(&FakeCluster), seconds: u32, status: u16) {
    for (request, accepted) in [(EVENTS, 200), (ATTACH, 101)] {
        let probe = Arc::new(Probe::default());
        let mut stream = ask(&probe, "admin", request, accepted).await;
        incident(&probe.cluster);

        let limit = Duration::from_secs(u64::from(seconds) + 1);
        let ended = tokio::time::timeout(limit, stream.read_to_end(&mut Vec::new())).await;
        ended.expect("the stream ends").expect("read");
        assert_eq!(probe.cluster.start.elapsed().as_secs(), u64::from(seconds));
        ask(&probe, "admin", request, status).await;
    }
}

#[tokio::test(start_paused = true)]
async fn a_removal_ends_streams_at_once() {
    fn remove(cluster: &FakeCluster) {
        cluster
            .store
            .send_modify(|store| testing::apply(store, &[Change::put(Cluster::default())]));
    }
    assert_streams_end(remove, 0, 401).await;
}

#[tokio::test(start_paused = true)]
async fn streams_last_until_their_user_expires() {
    assert_streams_end(|_| {}, testing::VALID_SECONDS, 401).await;
}

#[tokio::test(start_paused = true)]
async fn a_manager_without_a_leader_serves_no_user() {
    assert_streams_end(
        |cluster| cluster.is_cut_off.store(true, Ordering::SeqCst),
        12,
        503,
    )
    .await;
}

#[tokio::test]
async fn the_socket_needs_no_leader() {
    let fixture = start();
    fixture
        .probe
        .cluster
        .is_cut_off
        .store(true, Ordering::SeqCst);
    let answer = fixture
        .exchange("GET /hello/a HTTP/1.1\r\nHost: d\r\n\r\n")
        .await;
    assert!(answer.starts_with("HTTP/1.1 200"), "{answer}");
}

#[tokio::test]
async fn every_protocol_passes_the_check() {
    let probe = Arc::new(Probe::default());
    ask(&probe, "viewer", ATTACH, 403).await;
    for (digest, statuses) in [
        ("unknown", [401, 401]),
        ("deployer", [403, 403]),
        ("admin", [200, 400]),
    ] {
        let mut sender = http2::connect(connect(&probe, digest)).await;
        let (call, _) = http2::ask(&mut sender, "/a.Service/Call", "application/grpc").await;
        let (route, _) = http2::ask(&mut sender, "/refuses", "").await;
        assert_eq!([call.as_u16(), route.as_u16()], statuses, "{digest}");
    }
}
