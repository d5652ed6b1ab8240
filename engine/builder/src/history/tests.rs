use std::sync::Arc;
use std::time::Duration;

use shoal_buildkit::control::{BuildHistoryRecord, Descriptor, UpdateBuildHistoryRequest};
use shoal_buildkit::rpc;
use shoal_kit::clock::ManualClock;
use shoal_proto::time::Timestamp;
use tempfile::TempDir;
use tonic::Code;

use super::filter::Filters;
use super::{History, HistoryLimits};
use crate::BuilderOptions;
use crate::progress::timestamp;
use crate::redact::without_credentials;

const NOW: Timestamp = Timestamp(1_800_000_000_000_000_000);

fn open(folder: &TempDir, clock: &ManualClock) -> History {
    let options = BuilderOptions {
        root: folder.path().into(),
        clock: Arc::new(clock.clone()),
    };
    let history = History::open(&options).unwrap();
    history.set_limits(HistoryLimits::default());
    history
}

fn record(id: &str, at: Timestamp) -> BuildHistoryRecord {
    BuildHistoryRecord {
        r#ref: id.to_owned(),
        created_at: Some(timestamp(at)),
        completed_at: Some(timestamp(at.after(Duration::from_secs(90)))),
        ..BuildHistoryRecord::default()
    }
}

#[test]
fn records_survive_a_restart_until_they_are_old() {
    let folder = tempfile::tempdir().unwrap();
    let clock = ManualClock::at(NOW);
    let history = open(&folder, &clock);
    history.store(record("../one", NOW)).unwrap();
    history.store(record("two", NOW)).unwrap();
    let pin = UpdateBuildHistoryRequest {
        r#ref: "two".to_owned(),
        pinned: true,
        ..UpdateBuildHistoryRequest::default()
    };
    history.update(&pin).unwrap();

    let history = open(&folder, &clock);
    assert!(history.get("../one").is_some());
    assert!(history.get("two").unwrap().pinned);
    clock.advance(Duration::from_secs(31 * 24 * 60 * 60));
    let history = open(&folder, &clock);
    assert!(history.get("../one").is_none());
    assert!(history.get("two").is_some(), "a pinned record stays");
}

#[test]
fn only_the_newest_records_stay() {
    let folder = tempfile::tempdir().unwrap();
    let history = open(&folder, &ManualClock::at(NOW));
    let store = |number: u64, size| {
        let at = Timestamp(NOW.0 - 1_000_000_000_000).after(Duration::from_secs(number));
        let record = BuildHistoryRecord {
            logs: Some(Descriptor {
                size,
                ..Descriptor::default()
            }),
            ..record(&number.to_string(), at)
        };
        history.store(record).unwrap();
    };
    let stay = |limits| {
        history.set_limits(limits);
        history.records().keys().cloned().collect::<Vec<_>>()
    };
    (0..6).for_each(|number| store(number, 100));
    let limits = HistoryLimits {
        records: 4,
        ..HistoryLimits::default()
    };
    assert_eq!(stay(limits), ["2", "3", "4", "5"]);
    let limits = HistoryLimits {
        bytes: 250,
        ..limits
    };
    assert_eq!(stay(limits), ["4", "5"]);
    store(6, 1000);
    assert_eq!(stay(limits), ["6"], "the newest record always stays");
}

#[test]
fn a_damaged_record_does_not_hide_the_others() {
    let folder = tempfile::tempdir().unwrap();
    let clock = ManualClock::at(NOW);
    open(&folder, &clock).store(record("one", NOW)).unwrap();
    std::fs::write(folder.path().join("history/records/ff"), "damaged").unwrap();
    let history = open(&folder, &clock);
    assert_eq!(history.records().len(), 1);
}

#[test]
fn filters_are_those_of_buildkit() {
    let mut failed = record("one", Timestamp(NOW.0 - 3_600_000_000_000));
    failed.error = Some(rpc::Status {
        code: Code::Unknown as i32,
        ..rpc::Status::default()
    });
    let source = "https://example.com/team/app.git".to_owned();
    failed
        .frontend_attrs
        .insert("vcs:source".to_owned(), source);
    let fits = |filter: &str| {
        let filters = Filters::parse(&[filter.to_owned()], NOW).unwrap();
        filters.fit(&failed)
    };
    for filter in [
        "status==error",
        "status!=completed,ref==one",
        "repository~=team/.*",
        "repository",
        "startedAt<30m",
        "startedAt>=2h",
        "duration>1m",
        "duration<=1m30s",
        "startedAt>2001-01-01T00:00:00Z",
    ] {
        assert!(fits(filter), "{filter}");
    }
    for filter in [
        "status==canceled",
        "ref==two",
        "startedAt>30m",
        "status==error,duration>2m",
    ] {
        assert!(!fits(filter), "{filter}");
    }
    for filter in [
        "size==4",
        "status>error",
        "duration==1m",
        "duration>long",
        "ref~=(",
    ] {
        let filters = Filters::parse(&[filter.to_owned()], NOW);
        assert!(filters.is_err(), "{filter}");
    }
}

#[test]
fn records_have_no_credentials_of_urls() {
    let cases = [
        (
            "https://me:token@example.com/app.git#main",
            "https://xxxxx@example.com/app.git#main",
        ),
        ("https://token@example.com", "https://xxxxx@example.com"),
        (
            "a http://u:p@one/ b http://two/@x",
            "a http://xxxxx@one/ b http://two/@x",
        ),
        ("ssh://git@example.com/app", "ssh://git@example.com/app"),
        ("no URL: me@example.com", "no URL: me@example.com"),
    ];
    for (text, expected) in cases {
        assert_eq!(without_credentials(text), expected);
    }
}
