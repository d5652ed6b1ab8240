//! Records when problems begin and end, and decides when the receivers hear of them.
//!
//! ## Design notes
//! One raft entry marks problems as told and puts their message into the outboxes, so a change of the leader neither
//! loses nor doubles a message.
//!
//! A crashing task runs for a moment now and then, so a problem ends only after it has been absent for a while. One
//! fault, such as a lost node, causes others within seconds. So a message waits a little for problems that are nearly
//! due, and names them all.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use shoal_proto::object::problem::receiver::Entry;
use shoal_proto::object::problem::{Problem, ProblemRecord, ProblemRequest};
use shoal_proto::time::Timestamp;

use super::receivers;
use crate::store::Store;
use crate::store::change::{Change, ObjectKey};

/// Time between two looks of the leader.
pub const PERIOD: Duration = Duration::from_secs(5);
/// Time that a problem has to last for a message.
const LASTING: Duration = Duration::from_secs(60);
/// Time that a problem has to be absent for its end.
const ABSENCE: Duration = Duration::from_secs(15);
/// Longest time that a message waits for further problems.
const GATHERING: Duration = Duration::from_secs(30);

/// The type and the name of an object.
type Object<'a> = (&'static str, &'a str);

pub(crate) fn plan(store: &Store, request: &ProblemRequest, now: Timestamp) -> Vec<Change> {
    match request {
        ProblemRequest::Observe(present) => observe(store, present, now),
        ProblemRequest::Mute { problem, until } => {
            let record = ProblemRecord {
                muted_until: Some(*until),
                ..record_of(store, problem, now)
            };
            Vec::from_iter(write(store, record, now))
        }
    }
}

/// Returns the changes that follow from a look at all present problems; usually none.
pub(super) fn observe(store: &Store, present: &[Problem], now: Timestamp) -> Vec<Change> {
    let present = BTreeMap::from_iter(present.iter().map(|problem| (problem.id(), problem)));
    let mut records = Vec::from_iter(present.values().map(|one| record_of(store, one, now)));
    for record in &mut records {
        record.since.get_or_insert(now);
        record.absent_since = None;
    }

    let mut entries = Vec::new();
    let is_untold = |one: &&mut ProblemRecord| {
        let is_worse = present[&one.id()].is_bad && !one.problem.is_bad;
        (!one.is_told || is_worse) && may_tell(store, one, now)
    };
    let untold = records.iter_mut().filter(is_untold);
    for record in due(untold, |one| one.since, LASTING, now) {
        record.problem = stored(present[&record.id()]);
        record.is_told = true;
        entries.push(entry(record));
    }

    let absent = store.problem_records();
    let absent = absent.filter(|one| !present.contains_key(&one.id()));
    let mut absent = Vec::from_iter(absent.map(|one| corrected(one, now)));
    let coming = records
        .iter()
        .filter(|one| !one.is_told && may_tell(store, one, now));
    entries.extend(end(
        store,
        &mut absent,
        &coming.map(object_of).collect(),
        now,
    ));

    let records = records.into_iter().chain(absent);
    let mut changes = Vec::from_iter(records.filter_map(|record| write(store, record, now)));
    changes.extend(receivers::enqueue(store, &entries, now));
    changes
}

/// The real cluster may still run beside a rehearsal of its restore, and has the same receivers.
fn may_tell(store: &Store, record: &ProblemRecord, now: Timestamp) -> bool {
    record.mute(now).is_none() && !store.is_unconfirmed()
}

fn object_of(record: &ProblemRecord) -> Object<'_> {
    (record.problem.object_kind(), &record.problem.name)
}

/// Ends the problems that have been absent long enough. Returns those of which the receivers know.
///
/// A problem may only have changed its kind, so its end waits for the message that is `coming` about its object.
fn end(
    store: &Store,
    absent: &mut [ProblemRecord],
    coming: &BTreeSet<Object<'_>>,
    now: Timestamp,
) -> Vec<Entry> {
    let close = |record: &mut ProblemRecord| {
        record.since = None;
        record.absent_since = None;
        record.is_told = false;
    };

    for record in absent.iter_mut().filter(|one| one.since.is_some()) {
        // The message may have been waiting for other problems, or for a leader. It now tells the whole course.
        let has_lasted = record.since.is_some_and(|since| now.since(since) > LASTING);
        if record.absent_since.is_none() && has_lasted && may_tell(store, record, now) {
            record.is_told = true;
        }

        let absent_since = *record.absent_since.get_or_insert(now);
        if !record.is_told && now.since(absent_since) >= ABSENCE {
            close(record);
        }
    }

    let mut entries = Vec::new();
    let told = absent
        .iter_mut()
        .filter(|one| one.is_told && !coming.contains(&object_of(one)));
    for record in due(told, |one| one.absent_since, ABSENCE, now) {
        entries.push(entry(record));
        close(record);
    }
    entries
}

/// Returns the records whose `start` lies `delay` back; none while their message waits for others.
fn due<'a>(
    records: impl Iterator<Item = &'a mut ProblemRecord>,
    start: fn(&ProblemRecord) -> Option<Timestamp>,
    delay: Duration,
    now: Timestamp,
) -> Vec<&'a mut ProblemRecord> {
    let age = |record: &ProblemRecord| now.since(start(record).unwrap_or(now));
    let (ripe, young): (Vec<_>, Vec<_>) = records.partition(|one| age(one) >= delay);

    let oldest = ripe.iter().map(|one| age(one)).max().unwrap_or_default();
    let is_near = |record: &ProblemRecord| oldest.saturating_sub(age(record)) <= GATHERING;
    match young.iter().any(|one| is_near(one)) {
        true => Vec::new(),
        false => ripe,
    }
}

fn record_of(store: &Store, problem: &Problem, now: Timestamp) -> ProblemRecord {
    let known = store.problem_record(problem.id());
    known.map_or_else(
        || ProblemRecord {
            problem: stored(problem),
            since: Some(now),
            ..ProblemRecord::default()
        },
        |known| corrected(known, now),
    )
}

/// A leader whose clock was ahead has stored times in the future, for which no message may wait.
fn corrected(record: &ProblemRecord, now: Timestamp) -> ProblemRecord {
    ProblemRecord {
        since: record.since.map(|at| at.min(now)),
        absent_since: record.absent_since.map(|at| at.min(now)),
        ..record.clone()
    }
}

/// The leader applies its entries without decoding them, and must get the same store as the other managers.
fn stored(problem: &Problem) -> Problem {
    Problem {
        detail: String::new(),
        ..problem.clone()
    }
}

fn entry(record: &ProblemRecord) -> Entry {
    Entry {
        problem: record.problem.clone(),
        since: record.since.unwrap_or_default(),
        ended_at: record.absent_since,
    }
}

fn write(store: &Store, record: ProblemRecord, now: Timestamp) -> Option<Change> {
    let id = record.id();
    match store.problem_record(id) {
        None => Some(Change::create(record)),
        Some(_) if record.since.is_none() && record.mute(now).is_none() => {
            Some(Change::delete(ObjectKey::ProblemRecord(id)))
        }
        Some(old) => (**old != record).then(|| Change::update(record)),
    }
}
