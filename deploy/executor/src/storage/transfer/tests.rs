use std::future::ready;
use std::path::PathBuf;

use futures::future::try_join_all;
use futures::{FutureExt, StreamExt, stream};
use shoal_agent::volumes::Pass;
use shoal_engine::model::VolumeCreate;
use shoal_engine::volume::VolumeStoreOptions;
use shoal_kit::clock::ManualClock;
use shoal_kit::entropy::Entropy;
use shoal_proto::error::ErrorKind;
use shoal_proto::id::{NodeId, VolumeId};
use shoal_proto::time::Timestamp;
use shoal_proto::volume::{CopyState, Mark, Transfer};

use super::*;

const MARK: Mark = Mark {
    id: VolumeId::from_bits(1),
    epoch: 1,
};

struct Move {
    folder: tempfile::TempDir,
    source: Arc<Transfers>,
    target: Arc<Transfers>,
    revoke: CancellationToken,
    cancel: CancellationToken,
}

fn node(root: PathBuf, seconds: i64) -> Arc<Transfers> {
    let store = VolumeStore::open(VolumeStoreOptions {
        root,
        entropy: Entropy::from_system(),
        clock: Arc::new(ManualClock::at(Timestamp::from_seconds(seconds))),
        plugin_folders: Vec::new(),
        owner: (0, 0),
    });
    Transfers::new(store.unwrap(), None, None, TaskTracker::new())
}

fn pass(is_last_pass: bool) -> Pass {
    Pass {
        name: "db".to_owned(),
        mark: MARK,
        images: Vec::new(),
        transfer: Transfer {
            peer: NodeId::default(),
            peer_addr: None,
            attempt: 5,
            is_last_pass,
            bytes_per_second: None,
        },
    }
}

impl Move {
    fn new(options: &[(&str, &str)]) -> Self {
        // The copier flushes the whole file system.
        let folder = tempfile::tempdir_in("/dev/shm").unwrap();
        let source = node(folder.path().join("source"), 1000);
        let options = options
            .iter()
            .map(|&(key, value)| (key.into(), value.into()));
        let request = VolumeCreate {
            name: "db".to_owned(),
            labels: Some([("stack".to_owned(), "shop".to_owned())].into()),
            driver_opts: Some(options.collect()),
            ..VolumeCreate::default()
        };
        let store = &source.store;
        store.create(request).unwrap();
        store.open_copy(&store.copies()[0], MARK).unwrap();
        Self {
            source,
            target: node(folder.path().join("target"), 2000),
            folder,
            revoke: CancellationToken::new(),
            cancel: CancellationToken::new(),
        }
    }

    fn rows(&self, node: &str) -> PathBuf {
        self.folder.path().join(node).join("db/_data/rows")
    }

    fn order(&self, limit: Option<u64>) -> Order {
        let revoked = self.revoke.clone().cancelled_owned();
        Order {
            name: "db".to_owned(),
            limit,
            later_limits: stream::pending().take_until(revoked).boxed(),
        }
    }

    async fn run(&self, pass: Pass, order: Result<Order, Failure>) -> Result<u64, Failure> {
        let (near, far) = tokio::io::duplex(1 << 16);
        let sending = self.source.send(far, NodeId::default(), |_| ready(order));
        tokio::join!(self.target.receive(near, &pass, &self.cancel), sending).0
    }

    async fn pass(&self, is_last_pass: bool) -> Result<u64, Failure> {
        self.run(pass(is_last_pass), Ok(self.order(None))).await
    }

    fn state(&self) -> Option<CopyState> {
        self.target.store.copies().pop().map(|copy| copy.state)
    }
}

#[tokio::test]
async fn a_volume_arrives_with_its_last_write_its_labels_and_its_age() {
    let moving = Move::new(&[]);
    let source = &moving.source.store;
    let target = &moving.target.store;
    std::fs::write(moving.rows("source"), "early").unwrap();
    assert_eq!(moving.pass(false).await, Ok(5));
    assert_eq!(moving.pass(false).await, Ok(0));
    assert_eq!(
        moving.pass(true).await.unwrap_err().kind,
        ErrorKind::Unavailable
    );
    assert_eq!(moving.state(), Some(CopyState::Partial));

    std::fs::write(moving.rows("source"), "later").unwrap();
    source.close_copy("db", MARK).unwrap();
    moving.pass(true).await.unwrap();
    assert_eq!(moving.state(), Some(CopyState::Verified { attempt: 5 }));

    target
        .open_copy(&target.copies()[0], Mark { epoch: 2, ..MARK })
        .unwrap();
    assert_eq!(std::fs::read(moving.rows("target")).unwrap(), b"later");
    let [before, after] = [source, target].map(|store| store.inspect("db").unwrap());
    assert_eq!(
        (before.labels, before.created_at),
        (after.labels, after.created_at)
    );
}

#[tokio::test]
async fn the_reason_of_a_refusal_reaches_the_target_in_the_first_pass() {
    let mut moving = Move::new(&[("type", "ext4"), ("device", "/nowhere")]);
    let unknown = Failure::unavailable("no such move");
    assert_eq!(
        moving.run(pass(false), Err(unknown.clone())).await,
        Err(unknown)
    );

    let refusal = moving.pass(false).await.unwrap_err();
    assert!(refusal.message.contains("has options"), "{refusal}");

    Arc::get_mut(&mut moving.target).unwrap().id_map = Some(IdMap {
        uids: Vec::new(),
        gids: Vec::new(),
    });
    let refusal = moving.pass(false).await.unwrap_err();
    assert!(refusal.message.contains("another id map"), "{refusal}");
    assert_eq!(moving.state(), None);
}

#[tokio::test]
async fn a_slow_pass_ends_with_the_record_of_either_node() {
    for side in 0..2 {
        let moving = Move::new(&[]);
        std::fs::write(moving.rows("source"), vec![1; 1 << 20]).unwrap();
        let mut changes = moving.target.store.changes();
        let end = changes
            .changed()
            .map(|_| [&moving.revoke, &moving.cancel][side].cancel());
        let slow = moving.run(pass(false), Ok(moving.order(Some(20_000))));
        assert_eq!(
            tokio::join!(slow, end).0.unwrap_err().kind,
            ErrorKind::Unavailable
        );
        assert_eq!(moving.state(), Some(CopyState::Partial));
        moving.source.store.remove("db", false).unwrap();
    }
}

#[tokio::test(start_paused = true)]
async fn a_target_waits_for_a_busy_source_but_not_for_a_silent_one() {
    let moving = Move::new(&[]);
    let turns = (0..SENT_AT_ONCE).map(|_| moving.source.turn(false));
    let turns = try_join_all(turns).await.unwrap();
    let queued = tokio::time::timeout(greeting::SILENCE * 3, moving.pass(false));
    queued.await.unwrap_err();

    let last = moving.source.turn(true).now_or_never().unwrap().unwrap();
    assert_eq!(last.part_of(Some(1000)), Some(200));
    drop(turns);
    assert_eq!(last.part_of(Some(1000)), Some(1000));

    let (near, _silent) = tokio::io::duplex(1 << 16);
    let ended = moving
        .target
        .receive(near, &pass(false), &moving.cancel)
        .await;
    assert_eq!(ended.unwrap_err().kind, ErrorKind::Unavailable);
}
