use shoal_api_types::AuditOutcome::{Done, Refused};
use shoal_proto::time::Timestamp;

use super::*;
use crate::audit::files::FILE_COUNT;

const LIMIT_BYTES: u64 = 2000;

fn entry(second: i64, outcome: AuditOutcome) -> AuditEntry {
    AuditEntry {
        time: Timestamp::from_seconds(second).to_string(),
        outcome,
        ..AuditEntry::default()
    }
}

fn read(log: &AuditLog, narrow: fn(&mut Selection)) -> AuditList {
    let mut selection = Selection {
        limit: 100,
        since: Timestamp::ZERO,
        until: Timestamp::MAX,
        users: Vec::new(),
        roles: Vec::new(),
        actions: Vec::new(),
        objects: Vec::new(),
        outcomes: Vec::new(),
    };
    narrow(&mut selection);
    log.read(&selection)
}

#[tokio::test]
async fn entries_survive_a_restart_and_a_torn_line() {
    let folder = tempfile::tempdir().unwrap();
    let log = Arc::new(AuditLog::new(folder.path()));
    let server = async {
        log.add(entry(1, Done));
        log.add(entry(2, Done));
    };
    Arc::clone(&log).write_during(server).await;

    let path = folder.path().join("done.log");
    let whole = std::fs::read(&path).unwrap();
    std::fs::write(&path, &whole[..whole.len() - 9]).unwrap();

    let log = AuditLog::new(folder.path());
    log.add(entry(3, Done));
    assert_eq!(read(&log, |_| {}).entries, [entry(3, Done), entry(1, Done)]);
    assert!(log.write());
    assert_eq!(read(&log, |_| {}).entries, [entry(3, Done), entry(1, Done)]);
}

#[test]
fn a_flood_of_refusals_is_bounded_and_keeps_the_changes() {
    let folder = tempfile::tempdir().unwrap();
    let log = AuditLog::with_limit(folder.path(), LIMIT_BYTES);
    log.add(entry(1, Done));
    for second in 2..=500 {
        log.add(entry(second, Refused));
        assert!(log.write());
    }

    let files = Vec::from_iter(folder.path().read_dir().unwrap());
    assert_eq!(files.len(), FILE_COUNT + 1);
    for file in files {
        assert!(file.unwrap().metadata().unwrap().len() <= LIMIT_BYTES);
    }

    let newest = Vec::from_iter((451..=500).rev().map(|second| entry(second, Refused)));
    assert_eq!(read(&log, |all| all.limit = 50).entries, newest);
    assert_eq!(
        read(&log, |all| all.until = Timestamp::from_seconds(100)).entries,
        [entry(1, Done)]
    );
}

#[test]
fn entries_wait_for_a_failing_disk_and_the_lost_ones_are_counted() {
    let folder = tempfile::tempdir().unwrap();
    let obstacle = folder.path().join("audit");
    std::fs::write(&obstacle, "").unwrap();

    let log = AuditLog::with_limit(&obstacle, LIMIT_BYTES);
    for second in 1..=20 {
        log.add(entry(second, Done));
        assert!(!log.write());
    }

    let waiting = read(&log, |_| {});
    let (gap, kept) = waiting.entries.split_first().unwrap();
    assert!(waiting.warnings.concat().contains("cannot write"));
    assert!(
        gap.reason
            .starts_with(&format!("{} entries", 20 - kept.len()))
    );
    assert_eq!(kept.last(), Some(&entry(1, Done)));

    std::fs::remove_file(&obstacle).unwrap();
    assert!(log.write() || log.write());
    assert!(read(&log, |_| {}).warnings.is_empty());
    assert_eq!(
        read(&AuditLog::new(&obstacle), |_| {}).entries,
        waiting.entries
    );
}
