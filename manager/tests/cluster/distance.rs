//! Managers with long round trips between them, with interrupted networks, and with slow disks.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use redb::backends::FileBackend;
use redb::{DatabaseError, StorageBackend};
use shoal_manager::ManagerOptions;
use shoal_proto::object::NodeState;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{RwLock, mpsc};
use tokio::time::Instant;

use crate::disk::copy;
use crate::harness::{Agent, Cluster, WAIT_TIMEOUT, eventually, free_addr, has_secret, write};

/// The network in front of the managers.
#[derive(Clone, Default)]
struct Line {
    /// Each byte arrives this much later, in both directions.
    delay: Duration,
    /// Nothing arrives while a test holds the lock for writing.
    switch: Arc<RwLock<()>>,
}

impl Line {
    fn delayed(millis: u64) -> Self {
        Self {
            delay: Duration::from_millis(millis),
            ..Self::default()
        }
    }

    async fn cluster(&self) -> Cluster {
        let line = self.clone();
        let adjust = move |options| behind_relay(options, line.clone());
        Cluster::with_all(3, Box::new(adjust)).await
    }
}

/// Forwards the connections to `target`.
async fn relay(listener: TcpListener, target: SocketAddr, line: Line) {
    while let Ok((client, _)) = listener.accept().await {
        let line = line.clone();
        tokio::spawn(async move {
            let Ok(server) = TcpStream::connect(target).await else {
                return;
            };
            let (from_client, to_client) = client.into_split();
            let (from_server, to_server) = server.into_split();
            tokio::join!(
                carry(from_client, to_server, &line),
                carry(from_server, to_client, &line)
            );
        });
    }
}

async fn carry(mut from: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin, line: &Line) {
    let (sender, mut receiver) = mpsc::channel::<(Instant, Vec<u8>)>(1024);
    let reading = async move {
        let mut buffer = vec![0; 64 << 10];
        while let Ok(length @ 1..) = from.read(&mut buffer).await {
            let arrival = Instant::now() + line.delay;
            let bytes = buffer[..length].to_vec();
            if sender.send((arrival, bytes)).await.is_err() {
                return;
            }
        }
    };
    let writing = async move {
        while let Some((arrival, bytes)) = receiver.recv().await {
            tokio::time::sleep_until(arrival).await;
            drop(line.switch.read().await);
            if to.write_all(&bytes).await.is_err() {
                return;
            }
        }

        let _ = to.shutdown().await;
    };
    tokio::join!(reading, writing);
}

/// Makes the manager reachable only through a relay.
fn behind_relay(options: ManagerOptions, line: Line) -> ManagerOptions {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    listener.set_nonblocking(true).unwrap();
    let advertise_addr = listener.local_addr().unwrap();
    let listener = TcpListener::from_std(listener).unwrap();
    let listen_addr = free_addr();
    tokio::spawn(relay(listener, listen_addr, line));
    ManagerOptions {
        advertise_addr,
        listen_addr,
        ..options
    }
}

async fn serves_and_replaces_its_leader(mut cluster: Cluster) {
    for number in 0..5 {
        write(&cluster.any(), &format!("before-{number}"))
            .await
            .unwrap();
    }

    let leader = cluster.leader().await;
    cluster.members[leader].kill().await;
    let killed = Instant::now();
    eventually("a new leader takes writes", async || {
        write(&cluster.any(), "after").await.ok()
    })
    .await;
    println!("a write after a kill: {:?}", killed.elapsed());
    let store = cluster.any().read().await.unwrap();
    assert!(has_secret(&store, "before-4") && has_secret(&store, "after"));
    cluster.members[leader].start().await;
    let returned = cluster.members[leader].handle();
    eventually("the old leader follows", async || {
        has_secret(&returned.local(), "after").then_some(())
    })
    .await;
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn managers_far_apart_serve_and_replace_their_leader() {
    serves_and_replaces_its_leader(Line::delayed(150).cluster().await).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn in_long_runs_managers_at_twice_that_distance_do_so_too() {
    serves_and_replaces_its_leader(Line::delayed(300).cluster().await).await;
}

/// Between two heartbeats, the leader does not know that it is cut off as well.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn no_node_is_down_because_the_whole_network_was_away() {
    let line = Line::default();
    let cluster = line.cluster().await;
    let identity = cluster.worker().await;
    let leader = &cluster.members[cluster.leader().await];
    let addr = leader.options.advertise_addr.to_string();
    let _first = Agent::connect(&identity, &addr).await.unwrap();
    let before = cluster
        .wait_node(identity.node_id(), NodeState::Ready)
        .await;
    let follower = cluster.members[cluster.follower().await].handle();
    eventually("pulses begin", async || {
        follower.feels_pulse().then_some(())
    })
    .await;

    let sessions = leader.handle().session_count();
    let away = line.switch.write().await;
    eventually("the session ends", async || {
        (leader.handle().session_count() < sessions).then_some(())
    })
    .await;
    tokio::time::sleep(Duration::from_millis(700)).await;
    drop(away);
    let _second = eventually("a new session", async || {
        Agent::connect(&identity, &addr).await.ok()
    })
    .await;
    write(&cluster.any(), "after").await.unwrap();
    let after = cluster
        .wait_node(identity.node_id(), NodeState::Ready)
        .await;
    assert_eq!(after.status.since, before.status.since, "it was down");
    cluster.shutdown().await;
}

#[derive(Debug)]
struct Slow {
    inner: FileBackend,
    /// Time that each sync takes, in milliseconds.
    delay: Arc<AtomicU64>,
}

impl StorageBackend for Slow {
    fn len(&self) -> std::io::Result<u64> {
        self.inner.len()
    }
    fn read(&self, offset: u64, out: &mut [u8]) -> std::io::Result<()> {
        self.inner.read(offset, out)
    }
    fn set_len(&self, len: u64) -> std::io::Result<()> {
        self.inner.set_len(len)
    }
    #[expect(clippy::disallowed_methods, reason = "simulates the time of a sync")]
    fn sync_data(&self) -> std::io::Result<()> {
        let mut waited = 0;
        while waited < self.delay.load(Ordering::SeqCst) {
            std::thread::sleep(Duration::from_millis(10));
            waited += 10;
        }

        self.inner.sync_data()
    }
    fn write(&self, offset: u64, data: &[u8]) -> std::io::Result<()> {
        self.inner.write(offset, data)
    }
    fn close(&self) -> std::io::Result<()> {
        self.inner.close()
    }
}

fn on_slow_disk(options: ManagerOptions, delay: &Arc<AtomicU64>) -> ManagerOptions {
    let delay = Arc::clone(delay);
    ManagerOptions {
        disk: Arc::new(move |path: &std::path::Path| {
            let file = std::fs::OpenOptions::new()
                .read(true)
                .write(true)
                .create(true)
                .truncate(false)
                .open(path);
            let file = file.map_err(|error| DatabaseError::Storage(error.into()))?;
            Ok(Slow {
                inner: FileBackend::new(file)?,
                delay: Arc::clone(&delay),
            })
        }),
        ..options
    }
}

/// The disks become slow while the cluster runs, so the timing has to adapt during the election.
async fn elect_on_slow_disks(millis: u64) {
    let delay = Arc::new(AtomicU64::new(0));
    let switch = Arc::clone(&delay);
    let adjust = move |options| on_slow_disk(options, &switch);
    let mut cluster = Cluster::with_all(3, Box::new(adjust)).await;
    let leader = cluster.leader().await;
    cluster.members[leader].kill().await;
    delay.store(millis, Ordering::SeqCst);
    let killed = Instant::now();
    // Each election that fails before the timing has adapted takes several seconds.
    while let Err(failure) = write(&cluster.any(), "after").await {
        assert!(
            killed.elapsed() < WAIT_TIMEOUT * 3,
            "no new leader: {failure}"
        );
        if has_secret(&cluster.any().local(), "after") {
            break;
        }
    }
    println!(
        "a write after a kill, {millis} ms a sync: {:?}",
        killed.elapsed()
    );
    delay.store(0, Ordering::SeqCst);
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disks_that_take_200_ms_elect_a_leader() {
    elect_on_slow_disks(200).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn disks_that_take_a_second_elect_a_leader() {
    elect_on_slow_disks(1000).await;
}

/// The other managers commit entries that the leader's disk never gets. After its restart, the leader
/// must not write other entries in their place.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_leader_killed_while_its_disk_stalls_loses_nothing() {
    let disks: [Arc<AtomicU64>; 3] = Default::default();
    let switches = disks.clone();
    let next = AtomicU64::new(0);
    let adjust = move |options| {
        let number = next.fetch_add(1, Ordering::SeqCst);
        on_slow_disk(options, &switches[usize::try_from(number).unwrap()])
    };
    let mut cluster = Cluster::with_all(3, Box::new(adjust)).await;
    let leader = cluster.leader().await;
    disks[leader].store(u64::MAX, Ordering::SeqCst);
    for number in 0..3 {
        let name = format!("during-{number}");
        write(&cluster.any(), &name).await.unwrap();
    }

    let image = cluster.folder.path().join("image");
    copy(&cluster.members[leader].root, &image);
    disks[leader].store(0, Ordering::SeqCst);
    cluster.members[leader].kill().await;
    cluster.members[leader].use_files(image);
    cluster.members[leader].start().await;

    eventually("writes work", async || {
        write(&cluster.any(), "after").await.ok()
    })
    .await;
    for member in &cluster.members {
        let store = member.handle().read().await.unwrap();
        for name in ["during-0", "during-1", "during-2", "after"] {
            assert!(has_secret(&store, name), "{name} is lost");
        }
    }

    cluster.shutdown().await;
}
