//! The changes of a host's record, one for each outcome of a step.

use std::hash::Hasher;
use std::time::Duration;

use shoal_proto::object::certificate::{Certificate, Issued, Setback, Tally};
use shoal_proto::time::Timestamp;
use siphasher::sip::SipHasher;

use super::limits::{PERIOD, WEEK, YOUNGEST_RENEWAL};

const FIRST_WAIT: Duration = Duration::from_mins(15);
const FIRST_PASSING_WAIT: Duration = Duration::from_secs(2);
/// Number of further requests for an open order after the authority has refused one.
const REPEATS_OF_REFUSAL: u32 = 4;
const LONGEST_WAIT: Duration = Duration::from_hours(24);
const SHORTEST_PAUSE: Duration = Duration::from_hours(1);

/// The kind of a failure, which decides the wait.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    /// The authority is busy, broken or out of reach.
    Passing,
    /// The authority has refused a request. For an open order, that counts as passing at first: the replicas of its
    /// database can lag, and the order may have a certificate already.
    Refusal,
    /// A repetition would fail too, as after a failed validation.
    Lasting,
}

/// Counts an order. The caller stores the record before it sends the order.
pub fn count_order(record: &mut Certificate, directory: &str, now: Timestamp) {
    if record.tally.directory != directory {
        record.tally = Tally {
            directory: directory.to_owned(),
            ..Tally::default()
        };
    }
    record.tally.orders.retain(|time| now < time.after(PERIOD));
    record.tally.orders.push(now);
    record.order = None;
}

/// Takes a new certificate, and decides its `renew_at` and `ask_at`.
pub fn succeed(record: &mut Certificate, mut issued: Issued, now: Timestamp) {
    let lifetime = issued.not_after.since(issued.not_before);
    issued.renew_at = issued.not_before.after(lifetime * 2 / 3);
    if !issued.directory.is_empty() {
        issued.ask_at = now;
        if record.tally.first_issued_at.is_zero() {
            record.tally.first_issued_at = now;
        }
    }

    record.issued = Some(issued);
    record.order = None;
    record.failure = None;
}

/// Notes a failure, and decides its counts, `since` and `retry_at`. The given `retry_at` is the authority's wish.
/// Returns whether the failure counts as passing, so that an open order must stay.
pub fn fail(record: &mut Certificate, mut failure: Setback, cause: Cause, now: Timestamp) -> bool {
    let before = record.failure.take().filter(|before| {
        (&before.directory, before.is_of_account) == (&failure.directory, failure.is_of_account)
    });
    failure.since = before.as_ref().map_or(now, |before| before.since);
    let before = before.unwrap_or_default();

    let is_passing = match cause {
        Cause::Passing => true,
        Cause::Refusal => record.order.is_some() && before.passing_count < REPEATS_OF_REFUSAL,
        Cause::Lasting => false,
    };
    let wait = if is_passing {
        failure.count = before.count;
        failure.passing_count = before.passing_count.saturating_add(1);
        doubled(FIRST_PASSING_WAIT, before.passing_count)
    } else {
        failure.count = before.count.saturating_add(1);
        doubled(FIRST_WAIT, before.count)
    };
    let wished = failure.retry_at.since(now).min(WEEK);
    failure.retry_at = now.after(wait.max(wished));

    match record.tally.orders.last_mut() {
        _ if failure.is_of_account => {}
        // No order was opened, so no validation can fail.
        Some(_) if is_passing && record.order.is_none() => drop(record.tally.orders.pop()),
        // The authority counts a failed validation when it happens, which may be long after the order.
        Some(last) => *last = now,
        None => {}
    }
    record.failure = Some(failure);
    is_passing
}

fn doubled(first: Duration, times: u32) -> Duration {
    let wait = first.saturating_mul(2_u32.saturating_pow(times));
    wait.min(LONGEST_WAIT)
}

/// Ends the wait after a failed validation, because the cluster's own check no longer fails. The limits still hold.
pub fn pass_check(record: &mut Certificate, now: Timestamp) {
    if let Some(failure) = &mut record.failure {
        failure.hint.clear();
        failure.retry_at = now;
    }
}

/// Moves the renewal into the authority's window (RFC 9773).
pub fn follow_window(issued: &mut Issued, start: Timestamp, end: Timestamp) {
    // The chain has a random key. The same window gives the same time, or each question would draw again.
    let mut hasher = SipHasher::new();
    hasher.write(issued.pair.chain.0.as_bytes());
    let share = (hasher.finish() % 1000) as u32;
    let chosen = start.after(end.since(start) / 1000 * share);

    // A wrong window must neither use up the week's certificates nor let the certificate expire.
    let lifetime = issued.not_after.since(issued.not_before);
    let earliest = issued.not_before.after(YOUNGEST_RENEWAL.min(lifetime / 3));
    let latest = issued.not_before.after(lifetime / 10 * 9);
    issued.renew_at = chosen.min(latest).max(earliest);
}

/// Sets the time of the next question about the renewal.
pub fn ask_again(issued: &mut Issued, pause: Duration, now: Timestamp) {
    issued.ask_at = now.after(pause.clamp(SHORTEST_PAUSE, LONGEST_WAIT));
}
