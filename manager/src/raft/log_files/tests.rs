use shoal_kit::entropy::Entropy;
use tempfile::TempDir;

use super::*;
use crate::raft::database::system_disk;

const PAGE: usize = 4096;

fn open(folder: &TempDir) -> io::Result<LogFiles> {
    LogFiles::open(&folder.path().join("log"), &system_disk(), OnDamage::Fail)
}

fn append(files: &LogFiles, indexes: Range<u64>) {
    for index in indexes {
        let mut edits = Edits::default();
        edits.records.entries.insert(index, vec![7; 100]);
        files.write(edits).unwrap();
    }
}

/// Returns the folder of a killed manager, with the entries 0 to 2 in its journal.
fn killed() -> TempDir {
    let folder = tempfile::tempdir().unwrap();
    let files = open(&folder).unwrap();
    files.start_journal().unwrap();
    append(&files, 0..3);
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
        files.write(edits).unwrap();

        if below(10) == 0 {
            drop(files);
            files = open(&folder).unwrap();
            files.start_journal().unwrap();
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
fn a_full_journal_begins_again_and_refuses_the_earlier_database() {
    let folder = killed();
    let log = folder.path().join("log");
    let earlier = std::fs::read(&log).unwrap();
    append(&open(&folder).unwrap(), 3..300);

    let all = open(&folder).unwrap().entries(0..999, usize::MAX).unwrap();
    assert!(all.into_keys().eq(0..300));

    std::fs::write(log, earlier).unwrap();
    assert_refused(&folder, "a later state");
}

#[test]
fn a_torn_last_write_is_dropped_and_overwritten() {
    let folder = killed();
    change_journal(&folder, |bytes| bytes[2 * PAGE + 100..].fill(0));
    assert_eq!(open(&folder).unwrap().last_index().unwrap(), Some(1));

    append(&open(&folder).unwrap(), 2..4);
    assert_eq!(open(&folder).unwrap().last_index().unwrap(), Some(3));
}

#[test]
fn a_damaged_short_or_missing_journal_is_refused() {
    let folder = killed();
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
fn a_salvaged_log_ends_before_the_damage_and_changes_nothing() {
    let folder = killed();
    change_journal(&folder, |bytes| bytes[PAGE] ^= 1);
    let salvaged = LogFiles::open(
        &folder.path().join("log"),
        &system_disk(),
        OnDamage::Salvage,
    );
    assert_eq!(salvaged.unwrap().last_index().unwrap(), Some(0));
    assert_refused(&folder, "is damaged");
}

#[test]
fn the_bytes_of_a_frame_never_change() {
    let bytes = std::fs::read(killed().path().join("journal")).unwrap();
    let frame = &bytes[PAGE + 32..];
    assert_eq!(frame[..8], 1_u64.to_le_bytes());
    assert_eq!(frame[8..16], 106_u64.to_le_bytes());
    assert_eq!(frame[16..23], [10, 104, 8, 1, 18, 100, 7]);
}
