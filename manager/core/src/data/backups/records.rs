//! Keeps the record of each subject's runs.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_proto::object::backup::{Chore, FailedRuns, Protection, RunNote, Runs};
use shoal_proto::spec::Cover;
use shoal_proto::time::Timestamp;

use super::Subject;
use super::due::is_late;
use crate::store::Store;
use crate::store::change::{Change, ObjectKey};

/// A task rests so many times as long as it was frozen. So scheduled pauses take at most 2 % of its time.
const REST: u32 = 49;
/// Time for which the record of a removed service stays.
const LIFETIME: Duration = Duration::from_hours(30 * 24);
const LONGEST_REASON: usize = 1_000;

pub(super) fn change(store: &Store, record: Protection) -> Option<Change> {
    match store.protection(&record.service) {
        Some(old) if **old == record => None,
        Some(_) => Some(Change::update(record)),
        None => Some(Change::create(record)),
    }
}

/// Returns the record of a service, or a new one.
pub(super) fn of(store: &Store, service: &str) -> Protection {
    let new = || Protection {
        service: service.to_owned(),
        ..Protection::default()
    };
    store
        .protection(service)
        .map_or_else(new, |old| Protection::clone(old))
}

/// Returns a text of a node as one line of a limited length.
pub(super) fn shortened(text: &str) -> String {
    let printable = text
        .chars()
        .map(|one| if one.is_control() { ' ' } else { one });
    printable.take(LONGEST_REASON).collect()
}

/// Returns the runs of a subject that has none in its present repository.
fn begun(former: Option<&Runs>, target: &str, now: Timestamp) -> Runs {
    Runs {
        target: target.to_owned(),
        since: now,
        is_missing: former.is_some_and(|runs| runs.is_missing || runs.succeeded_at.is_some()),
        contents: former.map(|runs| runs.contents.clone()).unwrap_or_default(),
        ..Runs::default()
    }
}

/// Gives each subject a record, notes which are late, and drops the records of former subjects.
pub(super) fn review(store: &Store, subjects: &[Subject], now: Timestamp) -> Vec<Change> {
    let blank = |service: &str| Protection {
        parts: BTreeMap::new(),
        ..of(store, service)
    };
    let mut wanted = BTreeMap::new();
    // A removed target may be added again, and is still damaged then.
    if store
        .protection("")
        .is_some_and(|record| !record.inspections.is_empty())
    {
        wanted.insert("", blank(""));
    }
    for subject in subjects {
        let service = subject.service_name();
        let former = store.runs(service, &subject.part, subject.chore);
        let former = former.filter(|_| subject.chore == Chore::Backup);
        let runs = subject.runs(store).cloned();
        let mut runs = runs.unwrap_or_else(|| begun(former, &subject.target, now));
        runs.target.clone_from(&subject.target);
        // The times of a leader with a fast clock would hold the next run up.
        runs.since = runs.since.min(now);
        if let Some(failure) = &mut runs.failure {
            failure.at = failure.at.min(now);
        }
        runs.is_late = is_late(store, subject, &runs, now);

        let record = wanted.entry(service).or_insert_with(|| blank(service));
        let part = record.parts.entry(subject.part.clone()).or_default();
        part.runs.insert(subject.chore, runs);
        let stored = store.protection(service);
        part.rests_until =
            stored.map_or(Timestamp::ZERO, |old| end_of_rest(old, &subject.part, now));
    }

    let is_over = |record: &Protection| match store.service_by_name(&record.service) {
        // A service that is deployed again has no subjects until its tasks have started.
        Some(service) => store.cover_of(&service.spec) == Cover::default(),
        None => record.service.is_empty() || now.since(record.meta.updated_at) > LIFETIME,
    };
    let over = store
        .protections()
        .filter(|record| !wanted.contains_key(&*record.service) && is_over(record));
    let mut changes =
        Vec::from_iter(over.map(|record| Change::delete(ObjectKey::Protection(record.id()))));
    changes.extend(
        wanted
            .into_values()
            .filter_map(|record| change(store, record)),
    );
    changes
}

/// A record that a leader with a fast clock has written keeps the length of its rest, but not the end.
fn end_of_rest(record: &Protection, part: &str, now: Timestamp) -> Timestamp {
    let end = record
        .parts
        .get(part)
        .map_or(Timestamp::ZERO, |part| part.rests_until);
    end.min(now.after(end.since(record.meta.updated_at)))
}

pub(crate) fn note(store: &Store, note: &RunNote, now: Timestamp) -> Option<Change> {
    let mut record = of(store, &note.service);
    let part = record.parts.entry(note.part.clone()).or_default();
    if !note.pause.is_zero() {
        part.rests_until = now.after(note.pause * REST);
    }

    let runs = part.runs.entry(note.chore).or_default();
    if runs.since.is_zero() || runs.target != note.target {
        let former = Some(&*runs).filter(|_| note.chore == Chore::Backup);
        *runs = begun(former, &note.target, now);
    }
    // A failed run leaves the last good backup as it is, but may have found volumes empty.
    if let Some(contents) = &note.contents {
        let epochs = std::mem::replace(&mut runs.contents, contents.clone()).epochs;
        if note.result.is_err() {
            runs.contents.epochs = epochs;
        }
    }

    match &note.result {
        Ok((at, bytes)) => {
            runs.repository_id.clone_from(&note.repository_id);
            runs.is_missing = false;
            runs.succeeded_at = Some(*at);
            runs.bytes = *bytes;
            runs.failure = None;
            runs.is_late = false;
        }
        Err(reason) => {
            runs.failure = Some(FailedRuns {
                at: now,
                is_of_point: note.has_point_failed,
                reason: shortened(reason),
                count: runs
                    .failure
                    .as_ref()
                    .map_or(1, |last| last.count.saturating_add(1)),
            });
        }
    }
    change(store, record)
}
