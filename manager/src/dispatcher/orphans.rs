//! Lets the leader judge the nodes whose sessions were with a manager that no longer answers.

use std::collections::HashMap;
use std::sync::Arc;
use std::time::Duration;

use shoal_manager_core::store::Store;
use shoal_proto::control::ControlRequest;
use shoal_proto::id::NodeId;
use shoal_proto::object::{Node, NodeState};
use tokio::time::Instant;

use super::incidents;
use crate::dispatcher::absence::{Deadlines, Limits, Reported};
use crate::dispatcher::standing::RETURN;
use crate::inner::Inner;

const MESSAGE: &str = "no manager hears the node, and the last one that did has failed";
/// Number of heartbeat periods in which an agent notices that its manager has failed, and connects to another one.
const MOVE: f64 = 3.5;
/// Time between two checks while all managers answer, and while one does not.
const CALM: Duration = Duration::from_secs(1);
const ALERT: Duration = Duration::from_millis(200);

/// The last reason to believe that a node lives: an answer of its manager, or a report that it is ready.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Sign {
    manager: u64,
    at: Instant,
    is_suspect: bool,
}

/// Returns the signs of the ready nodes of other managers. `answers` has the last answer of each manager.
fn signs(
    store: &Store,
    own: u64,
    answers: &HashMap<u64, Instant>,
    before: &HashMap<NodeId, Sign>,
    now: Instant,
) -> HashMap<NodeId, Sign> {
    let mut signs = HashMap::new();
    for node in store
        .nodes()
        .filter(|node| node.status.state == NodeState::Ready)
    {
        let Some(manager) = node
            .status
            .session_manager
            .filter(|manager| *manager != own)
        else {
            continue;
        };
        let is_suspect = node.status.silent;
        let known = before
            .get(&node.id)
            .filter(|known| known.manager == manager && (is_suspect || !known.is_suspect));
        let at = known.map_or(now, |known| known.at);
        let at = answers.get(&manager).map_or(at, |answer| at.max(*answer));
        signs.insert(
            node.id,
            Sign {
                manager,
                at,
                is_suspect,
            },
        );
    }
    signs
}

/// The timing of the raft group.
struct Group {
    /// Longest time between two answers of a healthy manager.
    unconfirmed: Duration,
    /// Time after which a manager without a leader closes its sessions.
    silence: Duration,
}

impl Group {
    fn deadlines(&self, node: &Node, sign: Sign, limits: &Limits) -> Deadlines {
        let failure = sign.at + self.unconfirmed;
        let noticed = failure + limits.stretch;
        let moved = noticed + self.silence + limits.period.mul_f64(MOVE) + limits.slack * 2;
        let is_own = node
            .manager
            .as_ref()
            .is_some_and(|own| own.raft_id == sign.manager);
        let suspect = if node.status.restarting {
            moved.max(failure + RETURN)
        } else if is_own {
            // The silence of this manager is that of its node.
            (sign.at + limits.silence()).max(failure + self.silence / 4)
        } else {
            // A former leader holds its sessions until it notices that it is cut off.
            moved + self.unconfirmed
        };
        Deadlines {
            suspect,
            down: moved.max(noticed + limits.down_after),
        }
    }
}

/// Runs while this manager leads. Also writes the incidents of the cluster to the log.
pub(crate) async fn run(inner: Arc<Inner>, term: u64) {
    let pace = &inner.raft.pace;
    let mut known = HashMap::new();
    let mut reported = Reported::default();
    let mut before = inner.store();
    while inner.raft.leading() == Some(term) {
        let store = inner.store();
        if store.version() != before.version() {
            incidents::log(&before, &store, inner.now());
            before = store.clone();
        }

        let now = Instant::now();
        let limits = Limits::observe(&inner, &store);
        let group = Group {
            unconfirmed: pace.unconfirmed(),
            silence: pace.silence(),
        };
        let judging = inner.dispatcher.standing().judging();
        known = signs(&store, inner.raft.id(), &inner.last_answers(), &known, now);
        reported.expire(now);

        let mut next = pace.next(CALM);
        let mut reports = Vec::new();
        for node in store.nodes() {
            let (Some(sign), Some((contact, grace))) = (known.get(&node.id), judging) else {
                continue;
            };
            let mut due = group.deadlines(node, *sign, &limits);
            // After this manager was isolated or restarted, all nodes get more time to connect.
            due.suspect = due.suspect.max(contact + grace + limits.stretch);
            due.down = due.down.max(contact + limits.stretch + limits.down_after);
            next = next.min(if due.suspect > now {
                due.suspect
            } else {
                now + ALERT
            });
            if let Some(verdict) = limits.verdict(node, due, now)
                && reported.is_due(node.id, verdict, now)
            {
                reports.push(verdict.report(node.id, MESSAGE.to_owned(), sign.manager));
            }
        }
        if !reports.is_empty()
            && let Err(error) = inner.control(ControlRequest::Report(reports)).await
        {
            tracing::warn!(%error, "cannot report the nodes of a failed manager");
        }

        let next = next.max(Instant::now());
        tokio::time::sleep_until(next).await;
        inner.dispatcher.overload.check_timer(next);
    }
}

#[cfg(test)]
mod tests {
    use shoal_manager_core::store::change::Change;
    use shoal_proto::object::{ManagerMember, NodeStatus};
    use shoal_proto::time::Timestamp;

    use super::*;
    use crate::dispatcher::absence::DEFAULTS;

    fn node(id: u128, state: NodeState, session_manager: Option<u64>) -> Node {
        let status = NodeStatus {
            state,
            session_manager,
            ..NodeStatus::default()
        };
        Node {
            id: NodeId::from_bits(id),
            status,
            ..Node::default()
        }
    }

    #[test]
    fn only_ready_nodes_of_silent_managers_age() {
        let nodes = [
            node(1, NodeState::Ready, Some(7)),
            node(2, NodeState::Ready, Some(8)),
            node(3, NodeState::Ready, Some(9)),
            node(4, NodeState::Down, Some(8)),
            node(5, NodeState::Unknown, None),
        ];
        let mut store = Store::new();
        store
            .apply(1, Timestamp(1), &nodes.map(Change::create))
            .unwrap();
        let start = Instant::now();
        let later = start + CALM;
        let first = signs(&store, 7, &HashMap::new(), &HashMap::new(), start);
        let second = signs(&store, 7, &[(9, later)].into(), &first, later);
        let times = second.iter().map(|(node, sign)| (node.bits(), sign.at));
        assert_eq!(
            times.collect::<HashMap<_, _>>(),
            [(2, start), (3, later)].into()
        );
    }

    #[test]
    fn a_failed_manager_is_suspect_before_its_workers_are() {
        let group = Group {
            unconfirmed: CALM * 2,
            silence: CALM,
        };
        let sign = Sign {
            manager: 8,
            at: Instant::now(),
            is_suspect: false,
        };
        let millis = |node: &Node| {
            let due = group.deadlines(node, sign, &DEFAULTS);
            [due.suspect, due.down].map(|at| (at - sign.at).as_millis())
        };
        let mut node = node(1, NodeState::Ready, Some(8));
        assert_eq!(millis(&node), [8_500, 14_000]);
        node.manager = Some(ManagerMember {
            raft_id: 8,
            addr: ([10, 0, 0, 1], 2377).into(),
        });
        assert_eq!(millis(&node), [2_500, 14_000]);
    }
}
