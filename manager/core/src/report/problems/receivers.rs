//! The outboxes of the receivers, and the times of their deliveries.
//!
//! ## Design notes
//! A message leaves its outbox only after the receiver has accepted it. A leader that dies in between makes the next
//! one repeat it. The pauses after failures are stored, too, so a new leader obeys `Retry-After`.

use std::cmp::Reverse;
use std::sync::Arc;
use std::time::Duration;

use shoal_proto::error::Failure;
use shoal_proto::flaw::Flaw;
use shoal_proto::object::backup::Hidden;
use shoal_proto::object::problem::Kind;
use shoal_proto::object::problem::receiver::{
    Entry, Form, Message, Outage, Receiver, ReceiverRequest, Refusal,
};
use shoal_proto::time::Timestamp;

use super::{LONGEST_NAME, is_name};
use crate::services::timeline::TOLERANCE;
use crate::store::Store;
use crate::store::change::{Change, ObjectKey};

const MOST_RECEIVERS: usize = 16;
const ENTRIES_IN_MESSAGE: usize = 20;
const MESSAGES_IN_OUTBOX: usize = 100;

const HEARTBEAT: Duration = Duration::from_secs(60);
const FIRST_PAUSE: Duration = Duration::from_secs(2);
const LONGEST_PAUSE: Duration = Duration::from_mins(5);
/// A wrong `Retry-After` must not silence a receiver for good.
const LONGEST_RETRY_AFTER: Duration = Duration::from_hours(1);

/// Returns the receivers that the leader calls now, beside those whose calls are running.
pub fn due(store: &Store, now: Timestamp, running: &[Arc<Receiver>]) -> Vec<Arc<Receiver>> {
    let is_free = |receiver: &&Arc<Receiver>| running.iter().all(|one| one.name != receiver.name);
    let free = store.receivers().filter(is_free);
    free.filter(|one| is_due(one, now)).cloned().collect()
}

fn is_due(receiver: &Receiver, now: Timestamp) -> bool {
    // A leader whose clock was ahead has stored times in the far future.
    let has_come = |time: Timestamp, longest| time <= now || time.since(now) > longest;
    match (&receiver.outage, receiver.form) {
        (Some(_), _) if receiver.meta.updated_at.since(now) > TOLERANCE => true,
        (Some(outage), _) => has_come(outage.retry_at, LONGEST_RETRY_AFTER * 2),
        (None, Form::Heartbeat) => {
            let last = receiver.delivered_at;
            last.is_none_or(|last| has_come(last.after(HEARTBEAT), HEARTBEAT * 2))
        }
        (None, _) => !receiver.outbox.is_empty(),
    }
}

pub fn not_found(name: &str) -> Failure {
    Failure::not_found(format!("no receiver has the name {name:?}"))
}

pub(crate) fn plan(
    store: &Store,
    request: &ReceiverRequest,
    now: Timestamp,
) -> Result<Vec<Change>, Failure> {
    Ok(match request {
        ReceiverRequest::Add { name, url, form } => vec![add(store, name, url, *form, now)?],
        ReceiverRequest::Remove(name) => {
            let receiver = store.receiver(name).ok_or_else(|| not_found(name))?;
            vec![Change::delete(ObjectKey::Receiver(receiver.id()))]
        }
        ReceiverRequest::Report {
            name,
            added_at,
            message,
            result,
        } => {
            let receiver = store.receiver(name);
            let receiver = receiver.filter(|one| one.meta.created_at == *added_at);
            let after = receiver.map(|one| after_attempt(one, *message, result, now));
            Vec::from_iter(after.map(Change::update))
        }
    })
}

fn add(
    store: &Store,
    name: &str,
    url: &Hidden,
    form: Form,
    now: Timestamp,
) -> Result<Change, Failure> {
    check_name(name)?;
    if store.receiver(name).is_some() {
        return Err(Failure::conflict(format!(
            "the receiver {name} exists: remove it first with `shoal notify rm {name}`"
        )));
    }
    if store.receivers().count() >= MOST_RECEIVERS {
        return Err(Failure::conflict(format!(
            "a cluster can have at most {MOST_RECEIVERS} receivers"
        )));
    }

    let receiver = Receiver {
        name: name.to_owned(),
        url: url.clone(),
        form,
        ..Receiver::default()
    };
    // The receiver will hear of the end of these problems, so it needs their beginning.
    let told = store.problem_records().filter(|one| one.is_told);
    let entries = Vec::from_iter(told.map(|one| Entry {
        problem: one.problem.clone(),
        since: one.since.unwrap_or(now),
        ended_at: None,
    }));
    let informed = with_message(store, &receiver, &entries, now);
    Ok(Change::create(informed.unwrap_or(receiver)))
}

fn check_name(name: &str) -> Result<(), Failure> {
    if is_name(name) {
        return Ok(());
    }

    // The text may be a URL in the wrong place, so the message does not repeat it.
    Err(Failure::invalid(format!(
        "invalid name of a receiver: use up to {LONGEST_NAME} characters of [a-zA-Z0-9-_.], and begin with a \
         letter or a digit"
    )))
}

pub(super) fn enqueue(store: &Store, entries: &[Entry], now: Timestamp) -> Vec<Change> {
    let receivers = store.receivers();
    let informed = receivers.filter_map(|one| with_message(store, one, entries, now));
    informed.map(Change::update).collect()
}

/// Returns `None` if no entry concerns the receiver.
fn with_message(
    store: &Store,
    receiver: &Receiver,
    entries: &[Entry],
    now: Timestamp,
) -> Option<Receiver> {
    let is_own =
        |one: &Entry| one.problem.kind == Kind::Receiver && one.problem.name == receiver.name;
    let mut entries = Vec::from_iter(entries.iter().filter(|one| !is_own(one)));
    if entries.is_empty() || receiver.form == Form::Heartbeat {
        return None;
    }

    entries.sort_by_key(|one| {
        let problem = &one.problem;
        let is_over = one.ended_at.is_some();
        (
            is_over,
            Reverse(problem.is_bad),
            problem.kind,
            &problem.name,
        )
    });
    let mut receiver = receiver.clone();
    receiver.outbox.push(Arc::new(Message {
        number: store.version(),
        time: now,
        omitted: entries.len().saturating_sub(ENTRIES_IN_MESSAGE) as u64,
        entries: Vec::from_iter(entries.into_iter().take(ENTRIES_IN_MESSAGE).cloned()),
        dropped: 0,
    }));
    if receiver.outbox.len() > MESSAGES_IN_OUTBOX {
        let oldest = receiver.outbox.remove(0);
        Arc::make_mut(&mut receiver.outbox[0]).dropped += oldest.dropped + 1;
    }
    Some(receiver)
}

fn after_attempt(
    receiver: &Receiver,
    message: Option<u64>,
    result: &Result<(), Refusal>,
    now: Timestamp,
) -> Receiver {
    let mut receiver = receiver.clone();
    if result.is_ok() || Flaw::LostMessage.is_planted() {
        receiver.outbox.retain(|one| Some(one.number) != message);
    }
    let Err(refusal) = result else {
        receiver.delivered_at = Some(now);
        receiver.outage = None;
        return receiver;
    };

    let earlier = receiver.outage.as_ref().map_or(0, |outage| outage.attempts);
    let longest = match receiver.form {
        Form::Heartbeat => HEARTBEAT,
        _ => LONGEST_PAUSE,
    };
    let pause = (FIRST_PAUSE * 2_u32.pow(earlier.min(10))).min(longest);
    receiver.outage = Some(Outage {
        attempts: earlier.saturating_add(1),
        reason: refusal.reason.clone(),
        retry_at: now.after(pause.max(refusal.retry_after.min(LONGEST_RETRY_AFTER))),
    });
    receiver
}
