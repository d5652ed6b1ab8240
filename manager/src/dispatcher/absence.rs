//! Decides when a silent node is suspect, and when it is down: traffic moves at once, and tasks move after a delay.

use std::collections::HashMap;
use std::time::Duration;

use shoal_manager_core::store::Store;
use shoal_proto::control::Report;
use shoal_proto::flaw::Flaw;
use shoal_proto::id::NodeId;
use shoal_proto::level::Feature;
use shoal_proto::object::{Node, NodeState};
use tokio::time::Instant;

use crate::dispatcher::standing::MISSED;
use crate::inner::Inner;

/// Default time from the first missed heartbeat until a node is down. After a gap of eight seconds, the rest is
/// enough to open a new session.
const DOWN_AFTER: Duration = Duration::from_secs(12);
/// Time that a manager needs for each agent if all of them connect at once, and the limit of the sum.
const SLACK_PER_NODE: Duration = Duration::from_millis(1);
const LONGEST_SLACK: Duration = Duration::from_secs(10);
/// Time after an overload in which no node goes down. Agents that were turned away try again within it.
const AFTER_OVERLOAD: Duration = Duration::from_secs(6);
/// Time after which a report without effect is repeated.
const REPEAT: Duration = Duration::from_secs(2);

/// Returns the extra time that agents and managers of a large cluster give each other.
pub(super) fn slack(store: &Store) -> Duration {
    let nodes = u32::try_from(store.nodes().len()).unwrap_or(u32::MAX);
    SLACK_PER_NODE.saturating_mul(nodes).min(LONGEST_SLACK)
}

/// A change of a node's state that a manager has to report.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Ready,
    Suspect,
    Down,
}

/// The earliest times at which a silent node changes its state.
#[derive(Debug, Clone, Copy)]
pub(super) struct Deadlines {
    pub(super) suspect: Instant,
    pub(super) down: Instant,
}

/// The settings and conditions under which this manager judges silence.
#[derive(Debug, Clone, Copy)]
pub(super) struct Limits {
    pub(super) period: Duration,
    pub(super) down_after: Duration,
    /// Extra time that a new session takes in a large or slow cluster.
    pub(super) slack: Duration,
    /// When this manager was last overloaded; `None` if it never was.
    pub(super) overloaded_at: Option<Instant>,
    /// Whether the level of the cluster can store that a node is suspect.
    pub(super) has_suspects: bool,
}

impl Limits {
    pub(super) fn observe(inner: &Inner, store: &Store) -> Self {
        let chosen = store
            .cluster()
            .and_then(|cluster| cluster.spec.node_down_after);
        let flawed = Flaw::HastyDown.is_planted().then_some(Duration::ZERO);
        Self {
            period: inner.heartbeat_period(),
            down_after: flawed.or(chosen).unwrap_or(DOWN_AFTER),
            slack: slack(store) + inner.raft.pace.slowness() * 2,
            overloaded_at: inner.dispatcher.overload.last(),
            has_suspects: store.allows(Feature::SuspectNodes),
        }
    }

    /// Returns the time without a heartbeat after which a node is suspect.
    pub(super) fn silence(&self) -> Duration {
        self.period.mul_f64(MISSED)
    }

    /// Returns the next change of a ready node that is silent; `None` if none is due.
    pub(super) fn verdict(&self, node: &Node, mut due: Deadlines, now: Instant) -> Option<Verdict> {
        if let Some(at) = self.overloaded_at {
            due.suspect = due.suspect.max(at + self.silence());
            due.down = due.down.max(at + AFTER_OVERLOAD);
        }

        if now < due.suspect {
            None
        } else if self.has_suspects && !node.status.silent {
            Some(Verdict::Suspect)
        } else {
            (now >= due.down + self.slack).then_some(Verdict::Down)
        }
    }

    /// Returns the report of a silent node whose last session was with `session_manager`.
    pub(super) fn report(
        &self,
        id: NodeId,
        verdict: Verdict,
        message: String,
        session_manager: u64,
    ) -> Report {
        if self.has_suspects {
            Report::NodeSilent {
                id,
                is_overdue: verdict == Verdict::Down,
                message,
                session_manager,
            }
        } else {
            Report::NodeGone {
                id,
                state: NodeState::Down,
                message,
                session_manager,
            }
        }
    }
}

/// The recent reports. The store shows a report only after a moment, and until then it must not be repeated.
#[derive(Debug, Default)]
pub(super) struct Reported(HashMap<NodeId, (Verdict, Instant)>);

impl Reported {
    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, (_, at)| now.duration_since(*at) < REPEAT);
    }

    pub(super) fn has(&self, node: NodeId, verdict: Verdict) -> bool {
        self.0.get(&node).is_some_and(|(last, _)| *last == verdict)
    }

    /// Returns whether the verdict has to be reported now, and records this.
    pub(super) fn is_due(&mut self, node: NodeId, verdict: Verdict, now: Instant) -> bool {
        let is_new = !self.has(node, verdict);
        if is_new {
            self.0.insert(node, (verdict, now));
        }
        is_new
    }
}

#[cfg(test)]
pub(super) const DEFAULTS: Limits = Limits {
    period: Duration::from_secs(1),
    down_after: DOWN_AFTER,
    slack: Duration::ZERO,
    overloaded_at: None,
    has_suspects: true,
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_skipped_report_does_not_postpone_the_next_one() {
        let mut reported = Reported::default();
        let node = NodeId::from_bits(1);
        let start = Instant::now();
        assert!(reported.is_due(node, Verdict::Suspect, start));
        assert!(!reported.is_due(node, Verdict::Suspect, start + REPEAT / 2));
        reported.expire(start + REPEAT);
        assert!(reported.is_due(node, Verdict::Suspect, start + REPEAT));
        assert!(reported.is_due(node, Verdict::Ready, start + REPEAT));
    }
}
