use sha2::{Digest, Sha256};
use shoal_kit::entropy::Entropy;
use tempfile::TempDir;

use super::*;
use crate::raft::storage::database::system_disk;

const PAGE: usize = 4096;

fn open(folder: &TempDir) -> io::Result<LogFiles> {
    LogFiles::open(&folder.path().join("log"), &system_disk(), OnDamage::Fail)
}

/// Returns the page that release 0.3 wrote for an entry of 100 bytes.
fn frame(epoch: u64, index: u8) -> Vec<u8> {
    let mut covered = [epoch, 106].map(u64::to_le_bytes).concat();
    covered.extend([10, 104, 8, index, 18, 100]);
    covered.extend([7; 100]);
    let mut page = [&Sha256::digest(&covered)[..], &covered].concat();
    page.resize(PAGE, 0);
    page
}

/// Returns a folder of release 0.3. Its journal has the entries 1 to 3, and a frame of the epoch before.
fn released() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let mut edits = Edits::default();
    edits
        .records
        .meta
        .insert(EPOCH.to_owned(), 2_u64.to_le_bytes().to_vec());
    open(&folder).unwrap().write(&edits).unwrap();

    change_journal(&folder, |bytes| {
        *bytes = [frame(2, 1), frame(2, 2), frame(2, 3), frame(1, 9)].concat();
        bytes.resize(256 * PAGE, 0);
    });
    folder
}

fn change_journal(folder: &TempDir, change: impl FnOnce(&mut Vec<u8>)) {
    let path = folder.path().join("journal");
    let mut bytes = std::fs::read(&path).unwrap();
    change(&mut bytes);
    std::fs::write(path, bytes).unwrap();
}

#[track_caller]
fn assert_refused(folder: &TempDir, problem: &str) {
    let error = open(folder).err().unwrap();
    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    assert!(error.to_string().contains(problem), "{error}");
}

#[test]
fn random_writes_deletions_and_restarts_agree_with_a_map() {
    let entropy = Entropy::from_seed(1);
    let below = |limit: u64| entropy.next_u64() % limit;
    let folder = tempfile::tempdir().unwrap();
    let mut files = open(&folder).unwrap();
    let mut model = BTreeMap::new();

    for round in 0..=u8::MAX {
        let mut edits = Edits::default();
        for _ in 0..=below(2) {
            let index = below(12);
            if below(40) == 0 {
                edits.delete(index..=u64::MAX);
                model.split_off(&index);
            } else {
                let record = vec![round; below(9000) as usize];
                edits.records.entries.insert(index, record.clone());
                model.insert(index, record);
            }
        }
        edits.records.meta.insert("vote".to_owned(), vec![round]);
        files.write(&edits).unwrap();

        if below(10) == 0 {
            drop(files);
            change_journal(&folder, |bytes| assert_eq!(*bytes, [0; PAGE]));
            files = open(&folder).unwrap();
        }

        assert!(
            files.entries(0..99, usize::MAX).unwrap() == model,
            "{round}"
        );
        let first = files.entries(0..99, 9000).unwrap();
        assert!(first.iter().eq(model.iter().take(first.len())), "{round}");
        assert_eq!(files.last_index().unwrap(), model.keys().max().copied());
        assert_eq!(files.meta("vote").unwrap(), Some(vec![round]));
    }
}

#[test]
fn the_first_start_moves_the_journal_to_the_database() {
    let folder = released();
    assert_eq!(open(&folder).unwrap().meta(EPOCH).unwrap(), None);
    change_journal(&folder, |bytes| assert_eq!(*bytes, [0; PAGE]));

    std::fs::remove_file(folder.path().join("journal")).unwrap();
    let all = open(&folder).unwrap().entries(0..99, usize::MAX).unwrap();
    assert!(all.into_keys().eq(1..=3));
}

#[test]
fn a_journal_refuses_an_earlier_database() {
    let folder = released();
    change_journal(&folder, |bytes| bytes[..PAGE].copy_from_slice(&frame(3, 4)));
    assert_refused(&folder, "a later state");
}

#[test]
fn a_torn_last_write_is_dropped() {
    let folder = released();
    change_journal(&folder, |bytes| bytes[2 * PAGE + 100..].fill(0));
    assert_eq!(open(&folder).unwrap().last_index().unwrap(), Some(2));
}

#[test]
fn zeroed_frames_are_damage() {
    for (from, to) in [(0, 256), (0, 1), (1, 2), (1, 3), (2, 3)] {
        let folder = released();
        change_journal(&folder, |bytes| bytes[from * PAGE..to * PAGE].fill(0));
        assert_refused(&folder, "is damaged");
    }
}

#[test]
fn a_damaged_short_or_missing_journal_is_refused() {
    let folder = released();
    for position in [0, 32, 40, 47, 100, PAGE + 100] {
        change_journal(&folder, |bytes| bytes[position] ^= 1);
        assert_refused(&folder, "is damaged");
        change_journal(&folder, |bytes| bytes[position] ^= 1);
    }

    change_journal(&folder, |bytes| bytes.truncate(PAGE));
    assert_refused(&folder, "wrong size");
    std::fs::remove_file(folder.path().join("journal")).unwrap();
    assert_refused(&folder, "is missing");
}

#[test]
fn a_salvaged_log_ends_before_the_damage_and_stays_damaged() {
    let folder = released();
    change_journal(&folder, |bytes| bytes[PAGE] ^= 1);
    let salvaged = LogFiles::open(
        &folder.path().join("log"),
        &system_disk(),
        OnDamage::Salvage,
    );
    assert_eq!(salvaged.unwrap().last_index().unwrap(), Some(1));
    assert_refused(&folder, "is damaged");
}
