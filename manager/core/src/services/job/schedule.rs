//! Begins runs at the times of a schedule.
//!
//! ## Design notes
//! The last time alone would be enough to fire each time once. But a clock that was a year ahead for a moment would
//! then stop the job for a year. So the store has the spans of the times that have come, and all other times fire.

use shoal_proto::error::Failure;
use shoal_proto::object::Service;
use shoal_proto::object::job::ScheduleStatus;
use shoal_proto::spec::Missed;
use shoal_proto::time::Timestamp;

use super::overlap;
use crate::store::Store;
use crate::store::calendar::Calendar;

/// A time counts as missed if no leader has seen it for this long. An election takes much less.
const MISSED_AFTER_NANOS: i64 = 60 * 1_000_000_000;
/// Largest number of stored spans. Each outage and each step of a clock begins a new one.
const SPANS: usize = 8;

/// Begins the run that is due, if any. Returns the next time of the schedule.
pub(super) fn advance(
    store: &Store,
    service: &mut Service,
    now: Timestamp,
) -> Result<Option<Timestamp>, Failure> {
    let Some(calendar) = Calendar::of(&service.spec.schedule)? else {
        return Ok(None);
    };

    overlap::dequeue(store, service, now);

    let status = &mut service.job.schedule;
    let due = take_due(status, &calendar, service.spec.schedule.missed, now);
    status.next_at = calendar.upcoming(now, &status.passed);
    if let Some(time) = due {
        overlap::fire(store, service, time, now);
    }
    Ok(service.job.schedule.next_at)
}

/// Marks the times that have come as passed, and returns the one for which the job has to run.
fn take_due(
    status: &mut ScheduleStatus,
    calendar: &Calendar,
    missed: Missed,
    now: Timestamp,
) -> Option<Timestamp> {
    let first = status.next_at.filter(|time| *time <= now)?;
    let limit = Timestamp(now.0.saturating_sub(MISSED_AFTER_NANOS));
    if first > limit {
        pass(status, calendar, first, now);
        return Some(first);
    }

    pass(status, calendar, first, first);
    if missed == Missed::Skip {
        status.skipped = Some(first);
    }
    let recent = calendar
        .upcoming(limit, &status.passed)
        .filter(|time| *time <= now);
    if let Some(time) = recent {
        pass(status, calendar, time, now);
    }
    recent.or((missed == Missed::Run).then_some(first))
}

fn pass(status: &mut ScheduleStatus, calendar: &Calendar, first: Timestamp, last: Timestamp) {
    let spans = &mut status.passed;
    match spans
        .iter_mut()
        .find(|(_, end)| calendar.after(*end) == Some(first))
    {
        Some((_, end)) => *end = last,
        None => spans.push((first, last)),
    }

    spans.sort_unstable();
    if spans.len() > SPANS {
        let (_, end) = spans.remove(1);
        spans[0].1 = spans[0].1.max(end);
    }
}
