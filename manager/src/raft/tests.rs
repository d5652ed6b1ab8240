//! Runs openraft's conformance suite on the log store and the state machine, and tests the log
//! after crashes.

use std::sync::Arc;

use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{RaftLogReader, StorageError};
use shoal_kit::entropy::Entropy;
use tempfile::TempDir;

use super::storage::database::{Disk, system_disk};
use super::storage::log_store::LogStore;
use super::storage::snapshot_file::SnapshotFolder;
use crate::raft::state::StateCell;
use crate::raft::state_machine::StateMachine;
use crate::raft::types::{Batch, BatchBody, Entry, TypeConfig};
use crate::seal::Keyring;

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let directory = tempfile::tempdir().unwrap();
        let keyring = Arc::new(Keyring::ephemeral(Entropy::from_seed(1)));
        let log = LogStore::open(
            &directory.path().join("log"),
            Arc::clone(&keyring),
            &system_disk(),
        )
        .unwrap();
        let folder = SnapshotFolder::open(&directory.path().join("snapshots"), keyring, 0).unwrap();
        let machine = StateMachine::open(folder, Arc::new(StateCell::default())).unwrap();
        Ok((directory, log, machine))
    }
}

#[tokio::test]
async fn openraft_suite() {
    Suite::test_all(Builder).await.unwrap();
}

fn log_id(term: u64, index: u64) -> crate::raft::types::LogId {
    openraft::testing::log_id::<TypeConfig>(term, 0, index)
}

fn entry(index: u64) -> Entry {
    let batch = Batch::new(BatchBody {
        fence: index,
        ..BatchBody::default()
    });
    Entry {
        log_id: log_id(1, index),
        payload: openraft::EntryPayload::Normal(batch),
    }
}

fn open(directory: &TempDir, keyring: &Arc<Keyring>) -> LogStore {
    open_with(directory, keyring, &system_disk())
}

/// Opens the log, and waits while the thread of the previous store still has the file open.
fn open_with(directory: &TempDir, keyring: &Arc<Keyring>, database: &Arc<dyn Disk>) -> LogStore {
    for _ in 0..500 {
        match LogStore::open(&directory.path().join("log"), Arc::clone(keyring), database) {
            Ok(store) => return store,
            Err(_) => std::thread::yield_now(),
        }
    }

    LogStore::open(&directory.path().join("log"), Arc::clone(keyring), database).unwrap()
}

#[tokio::test]
async fn what_was_acknowledged_survives_a_copy_of_the_files() {
    let directory = tempfile::tempdir().unwrap();
    let keyring = Arc::new(Keyring::ephemeral(Entropy::from_seed(2)));
    let mut store = open(&directory, &keyring);
    store.blocking_append((0..50).map(entry)).await.unwrap();
    store.save_vote(&openraft::Vote::new(3, 7)).await.unwrap();
    store.truncate_after(Some(log_id(1, 39))).await.unwrap();
    store.purge(log_id(1, 9)).await.unwrap();

    // Copy the files while the first store is still running. The copies are in the same state as
    // the files after a kill.
    let copy = tempfile::tempdir().unwrap();
    std::fs::copy(directory.path().join("log"), copy.path().join("log")).unwrap();
    let mut again = open(&copy, &keyring);
    let state = again.get_log_state().await.unwrap();
    assert_eq!(state.last_purged_log_id, Some(log_id(1, 9)));
    assert_eq!(state.last_log_id, Some(log_id(1, 39)));
    assert_eq!(
        again.read_vote().await.unwrap(),
        Some(openraft::Vote::new(3, 7))
    );
    let entries = again.try_get_log_entries(0..100).await.unwrap();
    assert_eq!(entries, (10..40).map(entry).collect::<Vec<_>>());
    drop(store);
}

#[tokio::test]
async fn another_key_does_not_open_the_log() {
    let directory = tempfile::tempdir().unwrap();
    let keyring = Arc::new(Keyring::ephemeral(Entropy::from_seed(2)));
    let mut store = open(&directory, &keyring);
    store.blocking_append([entry(0)]).await.unwrap();
    let copy = tempfile::tempdir().unwrap();
    std::fs::copy(directory.path().join("log"), copy.path().join("log")).unwrap();
    let other = Arc::new(Keyring::ephemeral(Entropy::from_seed(3)));
    assert!(LogStore::open(&copy.path().join("log"), other, &system_disk()).is_err());
    let plain = std::fs::read(copy.path().join("log")).unwrap();
    assert!(
        !plain.windows(7).any(|window| window == b"changes"),
        "entries are sealed"
    );
}

mod full_disk {
    use std::sync::atomic::{AtomicBool, Ordering};

    use redb::backends::FileBackend;
    use std::io::Error as BackendIoError;

    use redb::StorageBackend;

    use super::*;

    #[derive(Debug)]
    struct Filling {
        inner: FileBackend,
        full: Arc<AtomicBool>,
    }

    impl Filling {
        fn check(&self) -> Result<(), BackendIoError> {
            if self.full.load(Ordering::SeqCst) {
                return Err(std::io::Error::from(std::io::ErrorKind::StorageFull));
            }

            Ok(())
        }
    }

    impl StorageBackend for Filling {
        fn len(&self) -> Result<u64, BackendIoError> {
            self.inner.len()
        }
        fn read(&self, offset: u64, out: &mut [u8]) -> Result<(), BackendIoError> {
            self.inner.read(offset, out)
        }
        fn set_len(&self, len: u64) -> Result<(), BackendIoError> {
            self.check()?;
            self.inner.set_len(len)
        }
        fn sync_data(&self) -> Result<(), BackendIoError> {
            self.inner.sync_data()
        }
        fn write(&self, offset: u64, data: &[u8]) -> Result<(), BackendIoError> {
            self.check()?;
            self.inner.write(offset, data)
        }
        fn close(&self) -> Result<(), BackendIoError> {
            self.inner.close()
        }
    }

    #[tokio::test]
    async fn a_full_disk_is_an_error_of_that_kind_and_loses_nothing_acknowledged() {
        let directory = tempfile::tempdir().unwrap();
        let keyring = Arc::new(Keyring::ephemeral(Entropy::from_seed(4)));
        let full = Arc::new(AtomicBool::new(false));
        let switch = Arc::clone(&full);
        let database: Arc<dyn Disk> = Arc::new(move |path: &std::path::Path| {
            let file = std::fs::OpenOptions::new()
                .read(true)
                .write(true)
                .create(true)
                .truncate(false)
                .open(path);
            let inner = FileBackend::new(
                file.map_err(|error| redb::DatabaseError::Storage(error.into()))?,
            )?;
            Ok(Filling {
                inner,
                full: Arc::clone(&switch),
            })
        });
        let mut store = open_with(&directory, &keyring, &database);
        store.blocking_append((0..10).map(entry)).await.unwrap();
        full.store(true, Ordering::SeqCst);
        let refused = store
            .save_vote(&openraft::Vote::new(9, 9))
            .await
            .unwrap_err();
        assert_eq!(refused.kind(), std::io::ErrorKind::StorageFull, "{refused}");
        assert!(
            store.blocking_append([entry(10)]).await.is_err(),
            "stays failed until opened again"
        );
        full.store(false, Ordering::SeqCst);
        drop(store);
        let mut again = open_with(&directory, &keyring, &database);
        assert_eq!(again.read_vote().await.unwrap(), None);
        assert_eq!(
            again.try_get_log_entries(0..100).await.unwrap(),
            (0..10).map(entry).collect::<Vec<_>>()
        );
        again.blocking_append([entry(10)]).await.unwrap();
    }
}

/// A disk that stops after an allowed number of syncs, as if the machine were killed then.
mod killed {

    use openraft::StorageHelper;
    use openraft::storage::IOFlushed;
    use parking_lot::{Condvar, Mutex};
    use redb::backends::FileBackend;
    use redb::{Database, ReadableDatabase, StorageBackend, TableDefinition};
    use shoal_proto::codec;

    use super::*;
    use crate::raft::types::LogId;

    const META: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("meta");

    #[derive(Debug)]
    struct Syncs {
        done: u64,
        allowed: u64,
    }

    #[derive(Debug)]
    struct Stopping {
        inner: FileBackend,
        syncs: Arc<(Mutex<Syncs>, Condvar)>,
    }

    impl Stopping {
        fn wait(&self) {
            let mut syncs = self.syncs.0.lock();
            let stopped = |syncs: &mut Syncs| syncs.done >= syncs.allowed;
            self.syncs.1.wait_while(&mut syncs, stopped);
        }
    }

    impl StorageBackend for Stopping {
        fn len(&self) -> std::io::Result<u64> {
            self.inner.len()
        }
        fn read(&self, offset: u64, out: &mut [u8]) -> std::io::Result<()> {
            self.inner.read(offset, out)
        }
        fn set_len(&self, len: u64) -> std::io::Result<()> {
            self.wait();
            self.inner.set_len(len)
        }
        fn sync_data(&self) -> std::io::Result<()> {
            self.wait();
            self.inner.sync_data()?;
            self.syncs.0.lock().done += 1;
            self.syncs.1.notify_all();
            Ok(())
        }
        fn write(&self, offset: u64, data: &[u8]) -> std::io::Result<()> {
            self.wait();
            self.inner.write(offset, data)
        }
        fn close(&self) -> std::io::Result<()> {
            self.inner.close()
        }
    }

    fn stored_commit_position(directory: &TempDir, keyring: &Keyring) -> Option<LogId> {
        let database = Database::open(directory.path().join("log")).unwrap();
        let transaction = database.begin_read().unwrap();
        let meta = transaction.open_table(META).unwrap();
        let sealed = meta.get("committed").unwrap()?;
        let plaintext = keyring
            .open_record(sealed.value(), b"committed", "the position")
            .unwrap();
        Some(codec::decode(&plaintext).unwrap())
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn the_commit_position_on_disk_waits_for_its_entries() {
        let directory = tempfile::tempdir().unwrap();
        let keyring = Arc::new(Keyring::ephemeral(Entropy::from_seed(5)));
        let unlimited = Syncs {
            done: 0,
            allowed: u64::MAX,
        };
        let syncs = Arc::new((Mutex::new(unlimited), Condvar::new()));
        let switch = Arc::clone(&syncs);
        let database: Arc<dyn Disk> = Arc::new(move |path: &std::path::Path| {
            let file = std::fs::OpenOptions::new()
                .read(true)
                .write(true)
                .create(true)
                .truncate(false)
                .open(path);
            let file = file.map_err(|error| redb::DatabaseError::Storage(error.into()))?;
            Ok(Stopping {
                inner: FileBackend::new(file)?,
                syncs: Arc::clone(&switch),
            })
        });
        let mut store = open_with(&directory, &keyring, &database);
        let before = syncs.0.lock().done;
        store.save_vote(&openraft::Vote::new(1, 1)).await.unwrap();
        let each = syncs.0.lock().done - before;

        // The disk stalls. Other managers commit all entries, more than one transaction can hold.
        {
            let mut syncs = syncs.0.lock();
            syncs.allowed = syncs.done;
        }
        for index in 0..1000 {
            store
                .append([entry(index)], IOFlushed::noop())
                .await
                .unwrap();
        }
        store.save_committed(Some(log_id(1, 999))).await.unwrap();

        // Two more transactions reach the disk, then the machine is killed.
        let stop = {
            let mut state = syncs.0.lock();
            state.allowed = state.done + 2 * each;
            let stop = state.allowed;
            syncs.1.notify_all();
            syncs.1.wait_while(&mut state, |state| state.done < stop);
            stop
        };
        let copy = tempfile::tempdir().unwrap();
        std::fs::copy(directory.path().join("log"), copy.path().join("log")).unwrap();
        assert_eq!(syncs.0.lock().done, stop);
        let stored = stored_commit_position(&copy, &keyring);
        let mut again = open(&copy, &keyring);
        let state = again.get_log_state().await.unwrap();
        assert!(
            state.last_log_id < Some(log_id(1, 999)),
            "the test needs a rest"
        );
        assert!(stored <= state.last_log_id, "{stored:?} {state:?}");

        syncs.0.lock().allowed = u64::MAX;
        syncs.1.notify_all();
    }

    #[tokio::test]
    async fn a_commit_position_beyond_the_log_does_not_prevent_the_start() {
        let (directory, mut store, mut machine) = Builder.build().await.unwrap();
        let keyring = Arc::new(Keyring::ephemeral(Entropy::from_seed(1)));
        store.blocking_append((0..5).map(entry)).await.unwrap();
        drop(store);

        // The file as release 485eb5d could leave it.
        drop(open(&directory, &keyring));
        let database = loop {
            match Database::open(directory.path().join("log")) {
                Ok(database) => break database,
                Err(_) => std::thread::yield_now(),
            }
        };
        let transaction = database.begin_write().unwrap();
        let position = codec::encode(&log_id(1, 9));
        let sealed = keyring.seal(&position, b"committed").unwrap();
        transaction
            .open_table(META)
            .unwrap()
            .insert("committed", sealed.as_slice())
            .unwrap();
        transaction.commit().unwrap();
        drop(database);

        let mut store = open(&directory, &keyring);
        StorageHelper::<TypeConfig, _, _>::new(&mut store, &mut machine)
            .with_id(1)
            .get_initial_state()
            .await
            .unwrap();
        let state = store.get_log_state().await.unwrap();
        assert_eq!(state.last_log_id, Some(log_id(1, 4)));
    }
}

mod snapshots {
    use openraft::RaftSnapshotBuilder;
    use openraft::storage::RaftStateMachine;
    use shoal_proto::codec;

    use super::*;
    use crate::raft::state::State;
    use crate::raft::types::SnapshotMeta;

    fn meta(index: u64) -> SnapshotMeta {
        SnapshotMeta {
            last_log_id: Some(log_id(1, index)),
            ..SnapshotMeta::default()
        }
    }

    fn files(directory: &TempDir) -> Vec<String> {
        let entries = std::fs::read_dir(directory.path()).unwrap();
        entries
            .map(|entry| entry.unwrap().file_name().into_string().unwrap())
            .collect()
    }

    #[tokio::test]
    async fn a_snapshot_in_progress_does_not_replace_a_newer_one() {
        let (_directory, _log, mut machine) = Builder.build().await.unwrap();
        let mut builder = machine.get_snapshot_builder().await;

        let other = tempfile::tempdir().unwrap();
        let keyring = Arc::new(Keyring::ephemeral(Entropy::from_seed(1)));
        let folder = SnapshotFolder::open(other.path(), keyring, 0).unwrap();
        let state = State::default();
        let requests = codec::encode(&state.requests.to_marks());
        let records = std::iter::once(requests).chain(state.store.snapshot());
        let newer = folder.write(&meta(50), records).unwrap();
        machine.install_snapshot(&meta(50), newer).await.unwrap();

        builder.build_snapshot().await.unwrap();
        let current = machine.get_current_snapshot().await.unwrap().unwrap();
        assert_eq!(current.meta.last_log_id, Some(log_id(1, 50)));
    }

    #[test]
    fn a_refused_snapshot_leaves_no_file() {
        let directory = tempfile::tempdir().unwrap();
        let keyring = Arc::new(Keyring::ephemeral(Entropy::from_seed(1)));
        let folder = SnapshotFolder::open(directory.path(), keyring, 0).unwrap();
        let mut incoming = folder.receive(1).unwrap();
        incoming.push(b"content").unwrap();
        let refused = incoming.finish().unwrap();
        assert_eq!(files(&directory).len(), 1);
        drop(refused);
        assert!(files(&directory).is_empty());

        let accepted = folder.receive(2).unwrap().finish().unwrap();
        folder.adopt(&accepted, &meta(1)).unwrap();
        drop(accepted);
        assert_eq!(files(&directory).len(), 1);
    }
}
