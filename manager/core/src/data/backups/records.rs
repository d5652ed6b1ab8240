//! Keeps the record of each subject's runs.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_proto::backup::{FailedRuns, Protection, RunNote, Runs};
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

fn change(store: &Store, record: Protection) -> Option<Change> {
    match store.protection(&record.service) {
        Some(old) if **old == record => None,
        Some(_) => Some(Change::update(record)),
        None => Some(Change::create(record)),
    }
}

fn emptied(store: &Store, service: &str) -> Protection {
    let stored = store.protection(service);
    Protection {
        meta: stored.map(|old| old.meta).unwrap_or_default(),
        service: service.to_owned(),
        parts: BTreeMap::new(),
    }
}

/// Gives each subject a record, notes which are late, and drops the records of former subjects.
pub(super) fn review(store: &Store, subjects: &[Subject], now: Timestamp) -> Vec<Change> {
    let mut wanted = BTreeMap::new();
    for subject in subjects {
        let service = subject.service_name();
        let mut runs = subject.runs(store).cloned().unwrap_or_else(|| Runs {
            target: subject.target.clone(),
            since: now,
            ..Runs::default()
        });
        runs.is_late = is_late(store, subject, &runs, now);

        let record = wanted
            .entry(service)
            .or_insert_with(|| emptied(store, service));
        let part = record.parts.entry(subject.part.clone()).or_default();
        part.runs.insert(subject.chore, runs);
        let stored = store
            .protection(service)
            .and_then(|old| old.parts.get(&subject.part));
        part.rests_until = stored.map_or(Timestamp::ZERO, |old| old.rests_until);
    }

    let is_over = |record: &Protection| match store.service_by_name(&record.service) {
        // A service that is deployed again has no subjects until its tasks have started.
        Some(service) => service.spec.backup.target.is_none() && service.spec.backup.copies == 0,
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

pub(crate) fn note(store: &Store, note: &RunNote, now: Timestamp) -> Option<Change> {
    let stored = store.protection(&note.service);
    let mut record = stored.map_or_else(
        || emptied(store, &note.service),
        |old| Protection::clone(old),
    );
    let part = record.parts.entry(note.part.clone()).or_default();
    if !note.pause.is_zero() {
        part.rests_until = now.after(note.pause * REST);
    }

    let runs = part.runs.entry(note.chore).or_default();
    if runs.since.is_zero() || runs.target != note.target {
        *runs = Runs {
            target: note.target.clone(),
            since: now,
            ..Runs::default()
        };
    }
    match &note.result {
        Ok((at, bytes)) => {
            runs.succeeded_at = Some(*at);
            runs.bytes = *bytes;
            runs.failure = None;
            runs.is_late = false;
        }
        Err(reason) => {
            let printable = reason
                .chars()
                .map(|one| if one.is_control() { ' ' } else { one });
            runs.failure = Some(FailedRuns {
                at: now,
                is_of_point: note.has_point_failed,
                reason: printable.take(LONGEST_REASON).collect(),
                count: runs
                    .failure
                    .as_ref()
                    .map_or(1, |last| last.count.saturating_add(1)),
            });
        }
    }
    change(store, record)
}
