//! Compares the states of nodes in the store with the sessions of this manager, and reports the
//! differences.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use shoal_manager_core::store::Store;
use shoal_proto::control::Report;
use shoal_proto::id::NodeId;
use shoal_proto::level::FIRST_LEVEL;
use shoal_proto::object::{Node, NodeDescription, NodeState};
use tokio::time::Instant;
use tonic::Status;

use crate::dispatcher::doubt::Doubt;
use crate::dispatcher::session::{report_ready, submit};
use crate::dispatcher::standing::{MISSED, RETURN, is_leaving, leaving};
use crate::dispatcher::{Ended, Sessions};
use crate::inner::Inner;

/// Longest time between two comparisons while the store and the sessions agree.
const CALM: Duration = Duration::from_secs(1);

/// Differences between the store and the sessions.
#[derive(Debug, Default)]
struct Found {
    /// Nodes that are down, with the reason.
    gone: Vec<(NodeId, String)>,
    /// Nodes that have a session with this manager but are not ready, or have another level,
    /// according to the store.
    unready: Vec<NodeId>,
    /// Nodes with a newer session at another manager.
    elsewhere: Vec<NodeId>,
    /// Whether a node without a session still has time to connect again.
    is_waiting: bool,
}

impl Found {
    /// Returns whether nothing is to be done until the store or a session changes.
    fn is_calm(&self) -> bool {
        !self.is_waiting
            && self.gone.is_empty()
            && self.unready.is_empty()
            && self.elsewhere.is_empty()
    }
}

/// Compares nodes with sessions. `judging` is the result of
/// [`Standing::judging`](crate::dispatcher::standing::Standing::judging).
fn look(
    store: &Store,
    sessions: &mut Sessions,
    own: u64,
    period: Duration,
    judging: Option<(Instant, Duration)>,
    now: Instant,
) -> Found {
    let mut found = Found::default();
    for node in store.nodes() {
        let ready = node.status.state == NodeState::Ready;
        let here = node.status.session_manager == Some(own);
        match sessions.live.get(&node.id) {
            Some(session) if session.confirmed => match (ready, here) {
                (true, true) if has_lost_level(store, node, &session.description) => {
                    found.unready.push(node.id)
                }
                (true, true) => {}
                (true, false) => found.elsewhere.push(node.id),
                (false, _) => found.unready.push(node.id),
            },
            Some(_) => {}
            None if ready && here => {
                found.is_waiting = true;
                let Some(judging) = judging else { continue };
                let (due, message) = due(
                    sessions.ended.get(&node.id),
                    node.status.restarting,
                    period,
                    judging,
                );
                if now >= due {
                    found.gone.push((node.id, message));
                }
            }
            None => {}
        }
    }

    sessions.ended.retain(|node, _| {
        store
            .node(*node)
            .is_some_and(|node| node.status.session_manager == Some(own))
    });
    found
}

/// Returns whether the store lacks the level that a node has sent, although the cluster can store it now.
fn has_lost_level(store: &Store, node: &Node, sent: &NodeDescription) -> bool {
    let stored = node.description.as_ref();
    store.level() > FIRST_LEVEL && stored.is_some_and(|stored| stored.level != sent.level)
}

/// Returns the time at which a node without a session counts as down, and the reason.
fn due(
    ended: Option<&Ended>,
    restarting: bool,
    period: Duration,
    judging: (Instant, Duration),
) -> (Instant, String) {
    let (since, grace) = judging;
    let silence = period.mul_f64(MISSED);
    match ended {
        Some(ended) if ended.at >= since => {
            let pause = match ended.silent {
                _ if restarting => silence.max(RETURN),
                true => Duration::ZERO,
                // The connection ended although the heartbeats had not stopped. Either the
                // connection was interrupted or the daemon restarts without an announcement. The
                // node gets the same time to connect again in both cases.
                false => silence,
            };
            (ended.at + pause, ended.message.clone())
        }
        Some(ended) => (since + grace, ended.message.clone()),
        None => (
            since + grace,
            "the node did not connect again after its manager restarted".to_owned(),
        ),
    }
}

/// Records whether this manager has contact with a leader. Closes the manager's sessions if the
/// contact was lost for too long, or if the manager was demoted.
async fn keep_standing(inner: &Inner, period: Duration) {
    let dispatcher = &inner.dispatcher;
    let contact = inner.raft.contact();
    if !inner.in_contact(period) {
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
    if dispatcher.standing().judging().is_none() && inner.is_current().await.is_ok() {
        dispatcher.standing().regain(Instant::now(), period);
    }
}

/// Runs until the manager stops.
pub(crate) async fn run(inner: Arc<Inner>) {
    // Nodes that were reported recently. The store contains a report only after a moment, and until
    // then the node must not be reported again.
    let mut reported: HashMap<NodeId, Instant> = HashMap::new();
    let mut states = inner.raft.cell().subscribe();
    let mut doubt = Doubt::default();
    let mut is_regular = false;
    loop {
        let period = inner.heartbeat_period();
        let pause = (period / 8).clamp(Duration::from_millis(10), Duration::from_millis(400));
        if !is_regular {
            tokio::select! {
                () = inner.stop.cancelled() => return,
                () = tokio::time::sleep_until(inner.raft.pace.next(pause)) => {}
            }
        }
        tokio::select! {
            () = inner.stop.cancelled() => return,
            () = keep_standing(&inner, period) => {}
        }
        let judging = inner.dispatcher.standing().judging();
        states.borrow_and_update();
        let store = inner.store();
        let now = Instant::now();
        let mut found = look(
            &store,
            &mut inner.dispatcher.sessions(),
            inner.raft.id(),
            period,
            judging,
            now,
        );
        reported.retain(|_, at| now.duration_since(*at) < Duration::from_secs(2));
        let is_calm = found.is_calm() && judging.is_some();
        found.gone.retain(|(node, _)| !reported.contains_key(node));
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
                () = inner.dispatcher.session_ended.notified() => false,
                _ = states.changed() => false,
                () = tokio::time::sleep_until(check) => true,
            };
    }
}

/// Keeps the nodes that seem to be gone only if this manager is not cut off itself.
async fn confirm(inner: &Inner, doubt: &mut Doubt, found: &mut Found) {
    if found.gone.is_empty() {
        return doubt.forget();
    }

    let limit = inner.raft.pace.election();
    let again = inner.heartbeat_period().mul_f64(MISSED);
    let is_sure = doubt.is_cleared(inner.read_index(), limit, again).await;

    // A node may have come back during the question.
    let is_away = |node: NodeId| inner.dispatcher.session(node).is_none();
    found.gone.retain(|(node, _)| is_sure && is_away(*node));
}

/// Returns whether the node has to be reported now, and records this. The time of a recent report stays, so
/// that a report without effect is repeated.
fn is_due(reported: &mut HashMap<NodeId, Instant>, node: NodeId, now: Instant) -> bool {
    *reported.entry(node).or_insert(now) == now
}

async fn act(inner: &Inner, found: Found, reported: &mut HashMap<NodeId, Instant>, now: Instant) {
    let mut gone = Vec::new();
    for (id, message) in found.gone {
        if is_due(reported, id, now) {
            let session_manager = inner.raft.id();
            gone.push(Report::NodeGone {
                id,
                state: NodeState::Down,
                message,
                session_manager,
            });
        }
    }

    if !gone.is_empty() {
        submit(inner, gone).await;
    }

    for node in found.unready {
        if let Some(session) = inner.dispatcher.session(node)
            && is_due(reported, node, now)
        {
            report_ready(inner, node, &session).await;
        }
    }

    for node in found.elsewhere {
        if let Some(session) = inner.dispatcher.session(node) {
            session.close(Status::aborted(
                "this node opened a newer session with another manager",
            ));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_manager_core::change::{Change, Expect, NodePatch};
    use shoal_proto::object::{Cluster, NodeStatus};
    use shoal_proto::time::Timestamp;
    use tokio::sync::{mpsc, watch};

    use super::*;
    use crate::dispatcher::SessionHandle;

    const OWN: u64 = 7;
    const PERIOD: Duration = Duration::from_secs(1);

    fn store(state: NodeState, session_manager: Option<u64>) -> Store {
        let mut store = Store::new();
        let status = NodeStatus {
            state,
            session_manager,
            ..NodeStatus::default()
        };
        let node = Node {
            id: NodeId::from_bits(1),
            status,
            ..Node::default()
        };
        store
            .apply(1, Timestamp(1), &[Change::create(node)])
            .unwrap();
        store
    }

    fn live(confirmed: bool) -> Sessions {
        let handle = SessionHandle {
            id: 1,
            outbound: mpsc::channel(1).0,
            closing: watch::Sender::new(None),
            reads_packed: true,
            description: Arc::new(NodeDescription::default()),
            addr: std::net::IpAddr::from([127, 0, 0, 1]),
            confirmed,
        };
        Sessions {
            live: HashMap::from([(NodeId::from_bits(1), handle)]),
            ended: HashMap::new(),
        }
    }

    fn ended(at: Instant, silent: bool) -> Sessions {
        let ended = Ended {
            at,
            silent,
            message: "gone".to_owned(),
        };
        Sessions {
            live: HashMap::new(),
            ended: HashMap::from([(NodeId::from_bits(1), ended)]),
        }
    }

    fn after(store: &Store, sessions: &mut Sessions, began: Instant, waited: Duration) -> Found {
        look(
            store,
            sessions,
            OWN,
            PERIOD,
            Some((began, RETURN)),
            began + waited,
        )
    }

    #[test]
    fn a_skipped_report_does_not_postpone_the_next_one() {
        let mut reported = HashMap::new();
        let node = NodeId::from_bits(1);
        let start = Instant::now();
        assert!(is_due(&mut reported, node, start));
        assert!(!is_due(&mut reported, node, start + Duration::from_secs(1)));
        assert_eq!(reported[&node], start);
    }

    #[test]
    fn the_level_of_a_node_is_reported_again_once_the_cluster_can_store_it() {
        let mut store = store(NodeState::Ready, Some(OWN));
        let id = NodeId::from_bits(1);
        let mut node = Node::clone(store.node(id).unwrap());
        node.description = Some(NodeDescription::default());
        store
            .apply(2, Timestamp(2), &[Change::update(node)])
            .unwrap();
        let mut sessions = live(true);
        Arc::make_mut(&mut sessions.live.get_mut(&id).unwrap().description).level = 2;
        let now = Instant::now();
        assert_eq!(after(&store, &mut sessions, now, PERIOD).unready, []);

        let cluster = Cluster {
            level: 2,
            ..Cluster::default()
        };
        store
            .apply(3, Timestamp(3), &[Change::create(cluster)])
            .unwrap();
        assert_eq!(after(&store, &mut sessions, now, PERIOD).unready, [id]);
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_closed_its_stream_has_as_long_to_return_as_one_that_is_cut_off() {
        let store = store(NodeState::Ready, Some(OWN));
        let began = Instant::now();
        assert!(
            after(&store, &mut ended(began, false), began, PERIOD * 2)
                .gone
                .is_empty()
        );
        assert_eq!(
            after(&store, &mut ended(began, false), began, PERIOD * 5 / 2)
                .gone
                .len(),
            1
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_node_that_announced_its_restart_has_longer() {
        let began = Instant::now();
        let mut store = store(NodeState::Ready, Some(OWN));
        let status = NodeStatus {
            restarting: true,
            ..store.node(NodeId::from_bits(1)).unwrap().status.clone()
        };
        let patch = NodePatch {
            status: Some(status),
            ..NodePatch::default()
        };
        let change = Change::Node {
            id: NodeId::from_bits(1),
            patch: Box::new(patch),
            expect: Expect::Any,
        };
        store.apply(2, Timestamp(2), &[change]).unwrap();
        assert!(
            after(&store, &mut ended(began, false), began, PERIOD * 9)
                .gone
                .is_empty()
        );
        assert_eq!(
            after(&store, &mut ended(began, false), began, RETURN)
                .gone
                .len(),
            1
        );
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_leader_nobody_is_gone() {
        let store = store(NodeState::Ready, Some(OWN));
        let began = Instant::now();
        for mut sessions in [Sessions::default(), ended(began, true), ended(began, false)] {
            let found = look(
                &store,
                &mut sessions,
                OWN,
                PERIOD,
                None,
                began + PERIOD * 100,
            );
            assert!(found.gone.is_empty());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn what_ended_while_there_was_no_leader_gets_time_to_return() {
        let store = store(NodeState::Ready, Some(OWN));
        let ended_at = Instant::now();
        let regained = ended_at + PERIOD * 60;
        assert!(
            after(&store, &mut ended(ended_at, true), regained, PERIOD * 9)
                .gone
                .is_empty()
        );
        assert_eq!(
            after(&store, &mut ended(ended_at, true), regained, RETURN)
                .gone
                .len(),
            1
        );
    }

    #[tokio::test(start_paused = true)]
    async fn a_silent_node_is_gone_at_once() {
        let store = store(NodeState::Ready, Some(OWN));
        let began = Instant::now();
        assert_eq!(
            after(&store, &mut ended(began, true), began, Duration::ZERO)
                .gone
                .len(),
            1
        );
    }

    #[tokio::test(start_paused = true)]
    async fn after_a_restart_nodes_get_time_to_return() {
        let store = store(NodeState::Ready, Some(OWN));
        let began = Instant::now();
        assert!(
            after(&store, &mut Sessions::default(), began, PERIOD * 9)
                .gone
                .is_empty()
        );
        assert_eq!(
            after(&store, &mut Sessions::default(), began, RETURN)
                .gone
                .len(),
            1
        );
    }

    #[tokio::test(start_paused = true)]
    async fn nodes_of_other_managers_are_theirs() {
        let began = Instant::now();
        for state in [NodeState::Ready, NodeState::Down] {
            let found = after(
                &store(state, Some(OWN + 1)),
                &mut Sessions::default(),
                began,
                PERIOD * 9,
            );
            assert!(found.gone.is_empty());
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_live_session_that_does_not_count_is_reported_again() {
        let began = Instant::now();
        let found = after(
            &store(NodeState::Down, Some(OWN)),
            &mut live(true),
            began,
            PERIOD,
        );
        assert_eq!(found.unready, [NodeId::from_bits(1)]);
        let found = after(
            &store(NodeState::Down, Some(OWN)),
            &mut live(false),
            began,
            PERIOD,
        );
        assert!(
            found.unready.is_empty(),
            "its first report is still under way"
        );
    }

    #[tokio::test(start_paused = true)]
    async fn the_newer_session_elsewhere_wins() {
        let began = Instant::now();
        let found = after(
            &store(NodeState::Ready, Some(OWN + 1)),
            &mut live(true),
            began,
            PERIOD,
        );
        assert_eq!(found.elsewhere, [NodeId::from_bits(1)]);
    }
}
