//! The times at which runs begin, and at which they are late.

use std::sync::Arc;
use std::time::Duration;

use shoal_proto::extension::backups::BACKUP_SCHEDULE;
use shoal_proto::object::Volume;
use shoal_proto::object::backup::{Chore, Runs};
use shoal_proto::time::Timestamp;
use shoal_proto::volume::Origin;

use super::{Data, Subject, calendar};
use crate::store::Store;

/// Pause after a failure. It doubles with each further one, to about an hour.
const PAUSE: Duration = Duration::from_secs(30);
const DOUBLINGS: u32 = 7;
/// Time that a backup may take, or wait for its turn.
const BACKUP_GRACE: Duration = Duration::from_hours(3);
/// Time in which a new task sets up its data, before the first backup.
const FIRST_DELAY: Duration = Duration::from_mins(3);
const COPY_GRACE: Duration = Duration::from_mins(5);
const PRUNE_PERIOD: Duration = Duration::from_hours(24);
const CHECK_PERIOD: Duration = Duration::from_hours(7 * 24);
/// Reading can cost money, so a failed check pauses so many times as long as a failed backup.
const CHECK_PATIENCE: u32 = 20;
/// Managers' clocks may differ by so much. A time further ahead must not hold up the runs.
const CLOCK_ERROR: Duration = Duration::from_mins(15);
/// A rest after the longest pause is shorter.
const LONGEST_REST: Duration = Duration::from_hours(5);

/// Returns the subjects whose time has come. Some have to wait for their turn.
pub(crate) fn wanted(store: &Store, now: Timestamp) -> Vec<Subject> {
    let mut subjects = Subject::all(store);
    subjects.retain(|subject| {
        let is_opening = |volume: &Arc<Volume>| {
            matches!(volume.origin, Origin::Point { .. }) && !volume.is_missing
        };
        let is_changing = subject
            .volumes()
            .iter()
            .any(|volume| volume.moving.is_some() || is_opening(volume));
        !is_changing && next_run(store, subject, now).is_some_and(|at| at <= now)
    });
    subjects
}

/// Returns the time of the next run; `None` if none is planned.
pub fn next_run(store: &Store, subject: &Subject, now: Timestamp) -> Option<Timestamp> {
    let runs = subject.runs(store)?;
    let target = store.backup_target(&subject.target);
    // A prune could remove the last whole copy of the damaged data.
    if subject.chore == Chore::Prune && target.is_some_and(|one| store.damage(one).is_some()) {
        return None;
    }

    let begin = match &runs.failure {
        Some(failure) => {
            let mut pause = PAUSE * (1 << failure.count.saturating_sub(1).min(DOUBLINGS));
            if subject.chore == Chore::Check {
                pause *= CHECK_PATIENCE;
            }
            // A standby that is away must not slow the others down.
            let keeps_pace = subject.chore == Chore::Copy && !failure.is_of_point;
            let longest = if keeps_pace {
                subject.spec().copy_every()
            } else {
                pause
            };
            unless_ahead(failure.at, now).after(pause.min(longest))
        }
        None => wanted_at(store, subject, runs, now)?,
    };

    let part = store
        .protection(subject.service_name())?
        .parts
        .get(&subject.part)?;
    let rests = part.rests_until < now.after(LONGEST_REST) && !subject.volumes().is_empty();
    let rest = if rests { part.rests_until } else { begin };
    // Frequent standby copies must not keep a backup waiting, so the backup gets the first turn after a rest.
    let lead = Duration::from_secs(if subject.chore == Chore::Copy && rests {
        2
    } else {
        0
    });
    Some(begin.max(rest.after(lead)))
}

pub(super) fn is_late(store: &Store, subject: &Subject, runs: &Runs, now: Timestamp) -> bool {
    let end = match subject.chore {
        Chore::Backup => scheduled_at(store, subject, runs, now).map(|at| at.after(BACKUP_GRACE)),
        Chore::Copy => Some(last(runs, now).after(2 * subject.spec().copy_every() + COPY_GRACE)),
        Chore::Prune | Chore::Check => None,
    };
    !store.is_unconfirmed() && end.is_some_and(|end| end < now)
}

fn unless_ahead(time: Timestamp, now: Timestamp) -> Timestamp {
    if time > now.after(CLOCK_ERROR) {
        Timestamp::ZERO
    } else {
        time
    }
}

fn last(runs: &Runs, now: Timestamp) -> Timestamp {
    unless_ahead(runs.succeeded_at.unwrap_or(runs.since), now)
}

fn scheduled_at(
    store: &Store,
    subject: &Subject,
    runs: &Runs,
    now: Timestamp,
) -> Option<Timestamp> {
    let target = store.backup_target(&subject.target)?;
    let own = subject.spec().schedule;
    let calendar = calendar(
        own.as_ref().unwrap_or(&target.schedule),
        target,
        BACKUP_SCHEDULE,
    );
    calendar.ok()?.after(last(runs, now))
}

/// Returns the time of the next run if the last one has succeeded.
fn wanted_at(store: &Store, subject: &Subject, runs: &Runs, now: Timestamp) -> Option<Timestamp> {
    let is_behind = || {
        let newest = newest_backup(store, &subject.target).map(|at| unless_ahead(at, now));
        newest > runs.succeeded_at.map(|at| unless_ahead(at, now))
    };
    match (subject.chore, &subject.data) {
        (Chore::Copy, _) => {
            let standbys = Vec::from_iter(subject.volumes().iter().flat_map(|one| &one.standbys));
            let period = subject.spec().copy_every();
            // A restore leaves the standbys with the data that it has replaced.
            let is_replaced = |volume: &Arc<Volume>| {
                Some(unless_ahead(volume.replaced_at, now)) > runs.succeeded_at
            };
            let wait = match standbys.iter().any(|standby| standby.points.is_empty()) {
                _ if subject.volumes().iter().any(is_replaced) => {
                    return (!standbys.is_empty()).then_some(now);
                }
                true => period.min(PAUSE),
                false => period,
            };
            (!standbys.is_empty()).then(|| last(runs, now).after(wait))
        }
        (Chore::Prune, _) => is_behind().then(|| last(runs, now).after(PRUNE_PERIOD)),
        (Chore::Check, _) => Some(last(runs, now).after(CHECK_PERIOD)),
        // The default of a restore must not stay the data that a user has replaced.
        (Chore::Backup, _)
            if runs.is_missing
                || subject
                    .volumes()
                    .iter()
                    .any(|one| runs.contents.is_replaced(one)) =>
        {
            Some(now)
        }
        // A restore of the site needs a state that knows the services whose volumes are saved.
        (Chore::Backup, Data::State) if is_behind() => Some(now),
        (Chore::Backup, _) => {
            let times = [
                scheduled_at(store, subject, runs, now),
                first_at(store, subject, runs, now),
            ];
            times.into_iter().flatten().min()
        }
    }
}

/// Returns the time of the first backup of a service's new data; `None` if the last backup has all volumes.
fn first_at(store: &Store, subject: &Subject, runs: &Runs, now: Timestamp) -> Option<Timestamp> {
    subject.service.as_ref()?;
    let saved = &runs.contents.epochs;
    let is_first = runs.succeeded_at.is_none();
    // Earlier releases have not noted the volumes of every run.
    let is_new = |one: &&Arc<Volume>| is_first || !saved.is_empty() && !saved.contains_key(&one.id);
    let new = subject.covered(store).into_iter().filter(is_new);
    let oldest = new.map(|one| unless_ahead(one.meta.created_at, now)).min();
    let since = oldest.or(is_first.then_some(runs.since))?;
    Some(since.max(runs.since).after(FIRST_DELAY))
}

fn newest_backup(store: &Store, target: &str) -> Option<Timestamp> {
    let parts = store.protections().flat_map(|record| record.parts.values());
    let backups = parts.filter_map(|part| part.runs.get(&Chore::Backup));
    backups
        .filter(|runs| runs.target == target)
        .filter_map(|runs| runs.succeeded_at)
        .max()
}
