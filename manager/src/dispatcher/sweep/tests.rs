//! Tests of the comparison of one node with its session.

use shoal_manager_core::store::change::Change;
use shoal_proto::object::Cluster;
use shoal_proto::time::Timestamp;
use tokio::sync::{mpsc, watch};

use super::*;
use crate::dispatcher::SessionHandle;
use crate::dispatcher::absence::DEFAULTS;

const OWN: u64 = 7;
const NODE: NodeId = NodeId::from_bits(1);
const SECOND: Duration = Duration::from_secs(1);

struct Case {
    start: Instant,
    node: Node,
    sessions: Sessions,
    limits: Limits,
    judging: Option<(Instant, Duration)>,
}

impl Case {
    /// A ready node without a session at a manager that has just started, in a cluster of level 3.
    fn new() -> Self {
        let start = Instant::now();
        let mut node = Node {
            id: NODE,
            ..Node::default()
        };
        node.status.state = NodeState::Ready;
        node.status.session_manager = Some(OWN);
        Self {
            start,
            node,
            sessions: Sessions::default(),
            limits: DEFAULTS,
            judging: Some((start, RETURN)),
        }
    }

    fn absent(mut self) -> Self {
        let absence = Absence {
            since: self.start,
            message: String::new(),
        };
        self.sessions.absent.insert(NODE, absence);
        self
    }

    fn live(mut self, confirmed_level: Option<u32>) -> Self {
        let handle = SessionHandle {
            attempts: Arc::new(crate::dispatcher::twins::Attempts::new().into()),
            id: 1,
            outbound: mpsc::channel(1).0,
            closing: watch::Sender::new(None),
            description: Arc::default(),
            addr: [127, 0, 0, 1].into(),
            confirmed_level,
        };
        self.sessions.live.insert(NODE, handle);
        self
    }

    fn with(mut self, change: impl FnOnce(&mut Self)) -> Self {
        change(&mut self);
        self
    }

    fn look(&mut self, after_ms: u64) -> Differences {
        let cluster = Cluster {
            level: 3,
            ..Cluster::default()
        };
        let changes = [Change::create(cluster), Change::create(self.node.clone())];
        let mut store = Store::new();
        store.apply(1, Timestamp(1), &changes).unwrap();
        let now = self.start + Duration::from_millis(after_ms);
        look(
            &store,
            &mut self.sessions,
            OWN,
            &self.limits,
            self.judging,
            now,
        )
    }

    /// Returns the milliseconds after which the node is suspect, and down.
    fn times(mut self) -> [Option<u64>; 2] {
        [Verdict::Suspect, Verdict::Down].map(|verdict| {
            let mut times = (0..100_000).step_by(500);
            let time = times.find(|time| self.look(*time).verdicts == [(NODE, verdict)]);
            self.node.status.silent = time.is_some();
            time
        })
    }
}

#[test]
fn a_silent_node_is_soon_suspect_and_late_down_with_or_without_its_connection() {
    for case in [Case::new(), Case::new().live(Some(3))] {
        assert_eq!(case.absent().times(), [Some(2_500), Some(13_000)]);
    }
}

#[test]
fn no_setting_takes_a_node_down_before_two_and_a_half_periods() {
    let hasty = Case::new().with(|case| case.limits.down_after = SECOND / 10);
    assert_eq!(hasty.absent().times(), [Some(2_500); 2]);
    let slow = Case::new().with(|case| case.limits.period = SECOND * 10);
    assert_eq!(slow.absent().times(), [Some(25_000); 2]);
}

#[test]
fn traffic_stays_while_the_daemon_or_its_manager_restarts() {
    let announced = Case::new().with(|case| case.node.status.restarting = true);
    for case in [announced.absent(), Case::new()] {
        assert_eq!(case.times(), [Some(10_000), Some(13_000)]);
    }
}

#[test]
fn time_without_a_leader_does_not_count() {
    for case in [Case::new(), Case::new().absent()] {
        assert_eq!(case.with(|case| case.judging = None).times(), [None; 2]);
    }
    let regained = Case::new().with(|case| case.judging = Some((case.start + SECOND * 60, RETURN)));
    assert_eq!(regained.absent().times(), [Some(70_000), Some(73_000)]);
}

#[test]
fn an_overloaded_manager_judges_nobody() {
    let case = Case::new().with(|case| case.limits.overloaded_at = Some(case.start + SECOND * 60));
    assert_eq!(case.absent().times(), [Some(62_500), Some(66_000)]);
}

#[test]
fn nodes_of_other_managers_are_theirs() {
    let moved = || Case::new().with(|case| case.node.status.session_manager = Some(OWN + 1));
    assert_eq!(moved().times(), [None; 2]);
    assert_eq!(
        moved().live(Some(3)).look(0).obsolete,
        [(NODE, 1, ELSEWHERE)]
    );
}

#[test]
fn a_live_session_is_reported_again_if_the_store_lacks_something() {
    let down = || Case::new().with(|case| case.node.status.state = NodeState::Down);
    let suspect = Case::new().with(|case| case.node.status.silent = true);
    for mut case in [
        down().live(Some(3)),
        suspect.live(Some(3)),
        Case::new().live(Some(2)),
    ] {
        assert_eq!(case.look(0).verdicts, [(NODE, Verdict::Ready)]);
    }

    assert!(Case::new().live(Some(3)).look(0).is_calm());
    assert!(
        down().live(None).look(0).is_calm(),
        "its first report is under way"
    );
    assert_eq!(
        down().live(Some(3)).absent().look(0).obsolete,
        [(NODE, 1, GIVEN_UP)]
    );
}

#[test]
fn rare_heartbeats_leave_a_node_its_whole_time_to_return() {
    let case = || Case::new().with(|case| case.limits.stretch = SECOND * 19);
    assert_eq!(case().absent().times(), [Some(2_500), Some(32_000)]);
    assert_eq!(case().times(), [Some(29_000), Some(32_000)]);
}
