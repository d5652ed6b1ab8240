//! Decides when a silent node is suspect, and when it is down: traffic moves at once, and tasks move after a delay.
//!
//! The time until a node is down grows with the heartbeat period, so a longer period takes no patience from a node.
//!
//! ## Design notes
//! The manager with the node's session measures the silence, unless it is overloaded. The leader limits the rate at
//! which nodes go down (`manager/core/src/control/outage.rs`).

use std::collections::HashMap;
use std::num::NonZeroU32;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_manager_core::store::Store;
use shoal_proto::control::Report;
use shoal_proto::flaw::Flaw;
use shoal_proto::id::NodeId;
use shoal_proto::object::Node;
use shoal_proto::spec::ClusterSpec;
use shoal_proto::time::Timestamp;
use tokio::time::Instant;

use crate::dispatcher::standing::MISSED;
use crate::inner::Inner;

/// Default time from the first missed heartbeat until a node is down. After a gap of eight seconds, the rest is
/// enough to open a new session.
const DOWN_AFTER: Duration = Duration::from_secs(12);
/// Time that a manager needs for each agent if all of them connect at once, and the limit of the sum.
const SLACK_PER_NODE: Duration = Duration::from_millis(1);
const LONGEST_SLACK: Duration = Duration::from_secs(10);
/// Default number of heartbeats a second in the whole cluster.
const HEARTBEAT_RATE: u32 = 250;
/// The kernel closes a connection after 20 seconds without a packet, and a gap of eight must not end a session.
const LONGEST_PERIOD: Duration = Duration::from_secs(12);
/// Time for which deadlines keep a former, longer stretch.
const STRETCH_KEPT: Duration = Duration::from_secs(60);
/// Distance between the times at which stretched heartbeats arrive.
const GRID: Duration = Duration::from_millis(500);
/// Time after an overload in which no node goes down. Agents that were turned away try again within it.
const AFTER_OVERLOAD: Duration = Duration::from_secs(6);
/// Time after which a report without effect is repeated.
const REPEAT: Duration = Duration::from_secs(2);

/// Returns the extra time that agents and managers of a large cluster give each other.
pub(super) fn slack(store: &Store) -> Duration {
    let nodes = u32::try_from(store.nodes().len()).unwrap_or(u32::MAX);
    SLACK_PER_NODE.saturating_mul(nodes).min(LONGEST_SLACK)
}

/// Returns the time that agents add to the period of their heartbeats, so that a large cluster keeps its managers
/// less busy.
pub(super) fn stretch(store: &Store) -> Duration {
    store.cluster().map_or(Duration::ZERO, |cluster| {
        stretch_for(store.nodes().len(), &cluster.spec)
    })
}

/// Shortens a stretch so that heartbeats arrive in groups. Waking the manager costs more than reading one. `due` is the
/// time of the next heartbeat without a stretch.
pub(super) fn aligned(stretch: Duration, due: Timestamp) -> Duration {
    let arrival = due.after(stretch).since(Timestamp::ZERO);
    stretch.saturating_sub(Duration::from_nanos_u128(
        arrival.as_nanos() % GRID.as_nanos(),
    ))
}

fn stretch_for(nodes: usize, spec: &ClusterSpec) -> Duration {
    let rate = spec.heartbeat_rate.map_or(HEARTBEAT_RATE, NonZeroU32::get);
    let period = Duration::from_secs(nodes as u64) / rate;
    period
        .min(LONGEST_PERIOD)
        .saturating_sub(spec.heartbeat_period)
}

/// The longest stretch that agents may still use. They learn of a shorter one only with their next heartbeat.
#[derive(Debug, Default)]
pub(super) struct StretchInUse(Mutex<Option<(Duration, Instant)>>);

impl StretchInUse {
    fn observe(&self, present: Duration, now: Instant) -> Duration {
        let mut last = self.0.lock();
        last.take_if(|(stretch, seen)| *stretch <= present || now >= *seen + STRETCH_KEPT);
        last.get_or_insert((present, now)).0
    }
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
    /// Extra time that an agent may need to notice the loss of its session.
    pub(super) stretch: Duration,
    /// When this manager was last overloaded; `None` if it never was.
    pub(super) overloaded_at: Option<Instant>,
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
            stretch: inner
                .dispatcher
                .stretch
                .observe(stretch(store), Instant::now()),
            overloaded_at: inner.dispatcher.overload.last(),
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
        } else if !node.status.silent {
            Some(Verdict::Suspect)
        } else {
            (now >= due.down + self.slack).then_some(Verdict::Down)
        }
    }
}

impl Verdict {
    /// Returns the report of a silent node whose last session was with `session_manager`.
    pub(super) fn report(self, id: NodeId, message: String, session_manager: u64) -> Report {
        Report::NodeSilent {
            id,
            is_overdue: self == Self::Down,
            message,
            session_manager,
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
    stretch: Duration::ZERO,
    overloaded_at: None,
};

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deadlines_follow_a_longer_stretch_at_once_and_a_shorter_one_later() {
        let in_use = StretchInUse::default();
        let start = Instant::now();
        let seconds = [(0, 3), (1, 11), (9, 11), (68, 0), (69, 0)].map(|(at, stretch)| {
            let now = start + Duration::from_secs(at);
            in_use.observe(Duration::from_secs(stretch), now).as_secs()
        });
        assert_eq!(seconds, [3, 11, 11, 11, 0]);
    }

    #[test]
    fn alignment_only_brings_a_heartbeat_forward() {
        let due = Timestamp(1_120_000_000);
        assert_eq!(aligned(Duration::from_secs(3), due).as_millis(), 2_880);
        assert_eq!(aligned(Duration::ZERO, due), Duration::ZERO);
    }

    #[test]
    fn the_period_grows_only_in_a_large_cluster() {
        let mut spec = ClusterSpec::default();
        let seconds =
            [1, 250, 1_000, 5_000, 100_000].map(|nodes| stretch_for(nodes, &spec).as_secs());
        assert_eq!(seconds, [0, 0, 3, 11, 11]);

        spec.heartbeat_rate = NonZeroU32::new(5_000);
        assert_eq!(stretch_for(5_000, &spec), Duration::ZERO);
    }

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
