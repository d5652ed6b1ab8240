//! Compares the states of nodes in the store with the sessions of this manager, and reports the
//! differences.

#[cfg(test)]
mod tests;

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use shoal_manager_core::store::Store;
use shoal_proto::id::NodeId;
use shoal_proto::object::{Node, NodeState};
use tokio::time::Instant;
use tonic::Status;

use crate::dispatcher::absence::{Deadlines, Limits, Reported, Verdict};
use crate::dispatcher::doubt::Doubt;
use crate::dispatcher::reporter::submit;
use crate::dispatcher::session::ready_report;
use crate::dispatcher::stall::{STALLED, is_stalled};
use crate::dispatcher::standing::{MISSED, RETURN, is_leaving, leaving};
use crate::dispatcher::{Absence, Sessions};
use crate::inner::Inner;

/// Longest time between two checks of the contact while the store and the sessions agree.
const CALM: Duration = Duration::from_secs(1);

const NOT_BACK: &str = "the node did not connect again after its manager restarted";
const ELSEWHERE: &str = "this node opened a newer session with another manager";
const GIVEN_UP: &str = "this node is down, because no heartbeat has arrived";

/// Differences between the store and the sessions.
#[derive(Debug, Default)]
struct Differences {
    verdicts: Vec<(NodeId, Verdict)>,
    /// Sessions to close, each with its id and the reason.
    obsolete: Vec<(NodeId, u64, &'static str)>,
    /// Whether a silent node still has time to return.
    is_waiting: bool,
}

impl Differences {
    /// Returns whether nothing is to be done until the store or a session changes.
    fn is_calm(&self) -> bool {
        !self.is_waiting && self.verdicts.is_empty() && self.obsolete.is_empty()
    }
}

/// Compares nodes with sessions. `judging` is the result of
/// [`Standing::judging`](crate::dispatcher::standing::Standing::judging).
fn look(
    store: &Store,
    sessions: &mut Sessions,
    own: u64,
    limits: &Limits,
    judging: Option<(Instant, Duration)>,
    now: Instant,
) -> Differences {
    let mut found = Differences::default();
    for node in store.nodes() {
        let ready = node.status.state == NodeState::Ready;
        let here = node.status.session_manager == Some(own);
        let absence = sessions.absent.get(&node.id);
        match sessions.live.get(&node.id) {
            Some(session) if session.confirmed_level.is_none() => {}
            Some(session) if ready && !here => {
                found.obsolete.push((node.id, session.id, ELSEWHERE))
            }
            Some(session) if absence.is_none() => {
                // A higher level stores more of the description.
                let is_outdated = session.confirmed_level < Some(store.level());
                if is_outdated || !node.status.is_responsive() {
                    found.verdicts.push((node.id, Verdict::Ready));
                }
            }
            Some(session) if !ready => found.obsolete.push((node.id, session.id, GIVEN_UP)),
            _ if ready && here => {
                found.is_waiting = true;
                let due = judging.map(|judging| deadlines(node, absence, limits, judging));
                let verdict = due.and_then(|due| limits.verdict(node, due, now));
                found
                    .verdicts
                    .extend(verdict.map(|verdict| (node.id, verdict)));
            }
            _ => {}
        }
    }

    // The report of a short session may reach the store after the session's end, so its absence stays.
    sessions
        .absent
        .retain(|node, _| store.node(*node).is_some());
    found
}

/// Returns the deadlines of a silent node. `absence` is `None` if the node had no session with this process.
fn deadlines(
    node: &Node,
    absence: Option<&Absence>,
    limits: &Limits,
    (contact, grace): (Instant, Duration),
) -> Deadlines {
    let heard = absence
        .map(|absence| absence.since)
        .filter(|since| *since >= contact);
    let suspect = match heard {
        // The containers of a restarting daemon go on serving.
        Some(since) if node.status.restarting => since + limits.silence().max(RETURN),
        Some(since) => since + limits.silence(),
        None => contact + grace + limits.slack + limits.stretch,
    };

    // A gap may have begun just before the next heartbeat was due.
    let down = heard.unwrap_or(contact) + limits.period + limits.stretch + limits.down_after;
    Deadlines { suspect, down }
}

/// Records whether this manager has contact with a leader. Closes the manager's sessions if the
/// contact was lost for too long, if the manager was demoted, or if it cannot commit.
async fn keep_standing(inner: &Inner, period: Duration) {
    let dispatcher = &inner.dispatcher;
    let contact = inner.raft.contact();
    let in_contact = inner.in_contact(period);
    let lacks_majority = !in_contact && inner.raft.view().leads;
    inner
        .peers
        .lacks_majority
        .store(lacks_majority, Ordering::Relaxed);
    if !in_contact {
        if dispatcher.standing().lose(contact) {
            tracing::warn!("no contact with a leader: agents have to connect to another manager");
            dispatcher.close_all(&Status::unavailable(
                "this manager has no contact with a leader",
            ));
        }

        return;
    }
    if is_leaving(inner) {
        dispatcher.standing().lose(contact);
        return dispatcher.close_all(&leaving());
    }
    if is_stalled(inner) {
        if dispatcher.standing().stall() {
            tracing::warn!("{STALLED}");
        }
        return dispatcher.close_all(&Status::unavailable(STALLED));
    }
    if dispatcher.standing().judging().is_none() && inner.is_current().await.is_ok() {
        dispatcher.standing().regain(Instant::now(), period);
    }
}

/// Runs until the manager stops.
pub(crate) async fn run(inner: Arc<Inner>) {
    let mut reported = Reported::default();
    let mut states = inner.raft.cell().subscribe();
    let mut doubt = Doubt::default();
    let mut is_regular = false;
    loop {
        let period = inner.heartbeat_period();
        let pause = (period / 8).clamp(Duration::from_millis(10), Duration::from_millis(400));
        if !is_regular {
            let due = inner.raft.pace.next(pause);
            tokio::select! {
                () = inner.stop.cancelled() => return,
                () = tokio::time::sleep_until(due) => inner.dispatcher.overload.check_timer(due),
            }
        }
        tokio::select! {
            () = inner.stop.cancelled() => return,
            () = keep_standing(&inner, period) => {}
        }
        let judging = inner.dispatcher.standing().judging();
        let has_news = states.borrow_and_update().has_changed() || !is_regular;
        let now = Instant::now();
        let mut found = {
            // A store from before the lock could lack the report of a session that is confirmed by now.
            let mut sessions = inner.dispatcher.sessions();
            let store = inner.store();
            let limits = Limits::observe(&inner, &store);
            let found = has_news.then(|| {
                look(
                    &store,
                    &mut sessions,
                    inner.raft.id(),
                    &limits,
                    judging,
                    now,
                )
            });
            found.unwrap_or_default()
        };
        let is_calm = found.is_calm() && judging.is_some();
        reported.expire(now);
        found
            .verdicts
            .retain(|(node, verdict)| !reported.has(*node, *verdict));
        confirm(&inner, &mut doubt, &mut found).await;
        act(&inner, found, &mut reported, now).await;

        // Each wake-up costs an idle manager processor time. Only the contact needs a regular check.
        let regular = inner.raft.pace.next(period.min(CALM));
        let check = inner
            .contact_ends(period)
            .map_or(regular, |end| end.min(regular));
        is_regular = is_calm
            && tokio::select! {
                () = inner.stop.cancelled() => return,
                () = inner.dispatcher.session_changed.notified() => false,
                _ = states.changed() => false,
                () = tokio::time::sleep_until(check) => true,
            };
        if is_calm {
            inner.dispatcher.overload.check_timer(regular);
        }
    }
}

/// Keeps the verdicts that nodes are down only if this manager is not cut off itself.
async fn confirm(inner: &Inner, doubt: &mut Doubt, found: &mut Differences) {
    let is_harmless = |(_, verdict): &(NodeId, Verdict)| *verdict != Verdict::Down;
    if found.verdicts.iter().all(is_harmless) {
        return doubt.forget();
    }

    let limit = inner.raft.pace.election();
    let again = inner.heartbeat_period().mul_f64(MISSED);
    if !doubt.is_cleared(inner.read_index(), limit, again).await {
        found.verdicts.retain(is_harmless);
    }
}

async fn act(inner: &Inner, found: Differences, reported: &mut Reported, now: Instant) {
    let level = inner.store().level();
    let mut reports = Vec::new();
    for (node, verdict) in found.verdicts {
        let mut sessions = inner.dispatcher.sessions();
        let absence = sessions.absent.get(&node).cloned();
        let responsive = sessions.live.get_mut(&node).filter(|_| absence.is_none());
        let report = match (verdict, responsive) {
            (Verdict::Ready, Some(session)) => {
                session.confirmed_level = session.confirmed_level.and(Some(level));
                ready_report(inner, node, session)
            }
            (Verdict::Suspect | Verdict::Down, None) => {
                let message =
                    absence.map_or_else(|| NOT_BACK.to_owned(), |absence| absence.message);
                verdict.report(node, message, inner.raft.id())
            }
            // The node has come or gone while the other managers were asked.
            _ => continue,
        };
        reports.extend(reported.is_due(node, verdict, now).then_some(report));
    }
    if !reports.is_empty() {
        submit(inner, reports).await;
    }

    for (node, id, reason) in found.obsolete {
        if let Some(session) = inner.dispatcher.sessions().current(node, id) {
            session.close(Status::aborted(reason));
        }
    }
}
