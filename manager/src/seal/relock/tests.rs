use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use shoal_kit::clock::{Clock, SystemClock};
use shoal_kit::entropy::Entropy;
use shoal_kit::transport::Transport;
use tempfile::TempDir;

use super::*;
use crate::ca::{CaConfig, Founding, Signer};
use crate::raft::storage::snapshot_file::SnapshotFolder;
use crate::raft::types::{SnapshotMeta, StoredMembership};
use crate::seal::Keyring;

const OWN: &str = "cluster";
const COPY: &str = "cluster-kept-7";
const DIRECTORIES: [(&str, &str); 3] = [(OWN, "raft"), (OWN, "raft.former-5"), (COPY, "raft")];

fn clock() -> Arc<dyn Clock> {
    Arc::new(SystemClock)
}

/// The data root of a manager with kept copies. Keys are given as texts, and the empty text is no key.
struct Disk {
    root: TempDir,
    /// One record for each of the `DIRECTORIES`.
    records: Vec<Vec<u8>>,
}

impl Disk {
    fn new(key: &str) -> Self {
        let mut disk = Self {
            // The tests sync thousands of files, which takes no time in memory.
            root: tempfile::tempdir_in("/dev/shm").unwrap(),
            records: Vec::new(),
        };
        for name in [OWN, COPY] {
            let folder = disk.root.path().join(name);
            std::fs::create_dir_all(folder.join("certificates")).unwrap();
            let directory = NodeIdentity::directory(&folder);
            let signer = Signer::new(clock(), Entropy::from_system(), Transport::Tcp);
            Founding::new(
                &directory,
                &signer,
                &CaConfig::default(),
                Duration::from_hours(1),
            )
            .now_or_never()
            .expect("only an external CA takes time")
            .unwrap();
        }
        for (folder, name) in DIRECTORIES {
            let files = disk.start(folder, "").unwrap();
            std::fs::create_dir(files.folder.join(name)).unwrap();
            let keyring = Keyring::open(&files.folder.join(name), &files).unwrap();
            disk.records.push(keyring.seal(b"secret", b"").unwrap());
        }

        disk.change("", key);
        disk
    }

    /// Reads an identity as a new process does. Returns `None` unless it has exactly this key.
    fn start(&self, folder: &str, key: &str) -> Option<KeyFiles> {
        let folder = self.root.path().join(folder);
        let key = UnlockKey::new(key);
        let entropy = Entropy::from_system();
        let directory = NodeIdentity::directory(&folder);
        let identity = NodeIdentity::unlock(&directory, clock(), key.as_ref(), &entropy).ok()??;
        let has_key = identity.storage().unlock_key() == key;
        has_key.then(|| KeyFiles {
            folder,
            identity: Arc::new(identity),
            entropy,
        })
    }

    fn change(&self, old: &str, new: &str) {
        let files = self.start(OWN, old).unwrap();
        files.relock(UnlockKey::new(new).as_ref()).unwrap();
    }

    /// Crashes after some steps of a change, and checks that one of both keys opens all data. Returns that
    /// key; `None` if the change has fewer steps.
    fn crash<'a>(&self, old: &'a str, new: &'a str, steps: usize) -> Option<&'a str> {
        let files = self.start(OWN, old).unwrap();
        let [present, wanted] = [old, new].map(UnlockKey::new);
        let plan = files.plan(present.as_ref(), wanted.as_ref()).unwrap();
        for (step, key) in plan.get(..steps)? {
            files
                .apply(&mut files.identity.storage(), step, *key)
                .unwrap();
        }

        // A crash within the next step leaves a part of a temporary file.
        for name in [
            "raft/keys",
            "cluster/certificates/node.pem",
            FORMER_KEY,
            PLAIN_KEY,
        ] {
            std::fs::write(files.folder.join(name).with_extension("tmp"), "torn").unwrap();
        }

        let key = [old, new]
            .into_iter()
            .find(|key| self.start(OWN, key).is_some());
        let key = key.expect("the old or the new key unlocks");
        self.assert_readable(key);
        Some(key)
    }

    fn assert_readable(&self, key: &str) {
        let files = self.start(OWN, key).unwrap();
        for ((folder, name), record) in DIRECTORIES.into_iter().zip(&self.records) {
            let keyring = Keyring::open(&self.root.path().join(folder).join(name), &files).unwrap();
            assert_eq!(
                keyring.open_record(record, b"", "a record").unwrap(),
                b"secret"
            );
        }
    }

    /// Checks that every file has this key, and that no other key is left.
    fn assert_complete(&self, key: &str) {
        self.assert_readable(key);
        for (folder, name) in DIRECTORIES {
            let folder = self.start(folder, key).unwrap().folder;
            let key = UnlockKey::new(key);
            let stored = key_file::read_existing(&folder.join(name), key.as_slice()).unwrap();
            assert_eq!(stored.unlock_key, key);
            assert_eq!(folder.join(PLAIN_KEY).exists(), key.is_none());
            assert!(key.is_none() || !folder.join(FORMER_KEY).exists());
        }
    }
}

#[test]
fn after_a_crash_at_any_step_the_old_or_the_new_key_opens_everything() {
    for (old, new) in [("", "a"), ("a", "b"), ("a", "")] {
        let mut keys = Vec::new();
        loop {
            let disk = Disk::new(old);
            let Some(key) = disk.crash(old, new, keys.len()) else {
                break;
            };
            keys.push(key);
            disk.change(key, new);
            disk.assert_complete(new);
        }

        keys.dedup();
        assert_eq!(keys, [old, new], "a single step changes the key");
    }
}

#[test]
fn a_change_after_an_interrupted_rotation_can_crash_at_any_step_too() {
    // After so many steps, the files in use have the new key, and the kept copies still have the old one.
    const HALFWAY: usize = 9;
    for steps in 0..usize::MAX {
        let disk = Disk::new("a");
        assert_eq!(disk.crash("a", "b", HALFWAY), Some("b"));
        assert!(disk.start(COPY, "a").is_some());
        let Some(key) = disk.crash("b", "c", steps) else {
            break;
        };
        disk.change(key, "");
        disk.assert_complete("");
    }
}

#[test]
fn old_data_keys_open_no_record_with_a_new_unlock_key() {
    let disk = Disk::new("a");
    let files = disk.start(OWN, "a").unwrap();
    let directory = files.folder.join("raft");
    let stolen = Keyring::open(&directory, &files).unwrap();
    let keyring = Keyring::open(&directory, &files).unwrap();
    for key in ["a", "", "b", "b"] {
        keyring.prepare_for(key).unwrap();
    }
    assert_eq!(keyring.current_id(), 2);

    let record = keyring.seal(b"b", b"").unwrap();
    assert!(stolen.open_record(&record, b"", "a record").is_err());
    let restarted = Keyring::open(&directory, &files).unwrap();
    assert_eq!(
        restarted.open_record(&record, b"", "a record").unwrap(),
        b"b"
    );
    disk.assert_complete("a");
}

#[test]
fn damage_stops_a_change_only_in_the_files_that_are_in_use() {
    for (name, is_in_use) in [("raft/keys", true), ("raft.former-5/keys", false)] {
        let disk = Disk::new("");
        let files = disk.start(OWN, "").unwrap();
        std::fs::write(files.folder.join(name), "damaged").unwrap();
        assert_eq!(
            files.relock(UnlockKey::new("a").as_ref()).is_err(),
            is_in_use
        );
        assert_eq!(files.folder.join(PLAIN_KEY).exists(), is_in_use);
    }
}

#[test]
fn old_data_keys_open_no_received_snapshot_with_a_new_unlock_key() {
    let disk = Disk::new("a");
    let files = disk.start(OWN, "a").unwrap();
    let directory = files.folder.join("raft");
    let open = || {
        let keyring = Arc::new(Keyring::open(&directory, &files).unwrap());
        SnapshotFolder::open(&directory.join("snapshots"), keyring, 0).unwrap()
    };
    let stolen = open();
    let folder = open();

    let mut incoming = folder.receive(1).unwrap();
    incoming.push(b"b").unwrap();
    let received = folder.reseal(incoming.finish().unwrap(), "b").unwrap();
    let meta = SnapshotMeta {
        last_log_id: None,
        last_membership: StoredMembership::default(),
    };
    folder.adopt(&received, &meta).unwrap();
    assert_eq!(
        std::fs::read_dir(directory.join("snapshots"))
            .unwrap()
            .count(),
        1
    );

    let read = |folder: &SnapshotFolder| folder.list().unwrap()[0].reader().unwrap().next_chunk();
    assert!(read(&stolen).is_err());
    assert_eq!(read(&open()).unwrap().unwrap(), b"b");
}
