//! Decides whether a manager may represent the cluster: hold sessions with agents, and declare
//! nodes as down.
//!
//! ## Design notes
//! A manager without contact to a leader does not know the current state of the cluster. It holds
//! no sessions, and it must not conclude from its own isolation that nodes are down. After the
//! contact is restored and the manager is up to date, its former nodes get time to connect again.
//! They may still be trying other managers, or they may be booting like this manager. The same holds for a
//! manager that cannot commit ([`super::stall`]).
//!
//! A demoted manager holds no sessions either. Nobody tells it when the group has removed it: it would notice
//! only the silence of the leader, which by then takes the nodes of its sessions for down.

use std::time::Duration;

use shoal_proto::spec::NodeRole;
use tokio::time::Instant;
use tonic::Status;

use crate::inner::Inner;

/// Longest time that nodes get to connect again to a manager that was isolated or has just started.
pub(crate) const RETURN: Duration = Duration::from_secs(10);
/// Number of heartbeat periods without a message after which a node is suspect.
pub(crate) const MISSED: f64 = 2.5;

/// Returns whether the group is about to remove this manager, or has done so. It never removes its last voter.
pub(super) fn is_leaving(inner: &Inner) -> bool {
    let store = inner.store();
    let node = store.node(inner.node_id());
    node.is_some_and(|node| node.spec.role == NodeRole::Worker)
        && !inner.raft.view().is_only_voter(inner.raft.id())
}

/// Returns the answer for the agents of a manager that [`is_leaving`].
pub(super) fn leaving() -> Status {
    Status::unavailable("this manager was demoted")
}

#[derive(Debug, Default)]
pub(crate) struct Standing {
    /// Start of the current contact with a leader; `None` without contact or while the manager is
    /// not up to date.
    since: Option<Instant>,
    /// Time when the contact was last lost; `None` before the first contact of this process, and after a stall.
    lost: Option<Instant>,
    /// Time after `since` in which the nodes with earlier sessions can connect again.
    grace: Duration,
}

impl Standing {
    /// Returns the start of the current contact, and the time after it in which nodes with earlier
    /// sessions can connect again. Returns `None` if this manager must not declare any node as
    /// down.
    pub(crate) fn judging(&self) -> Option<(Instant, Duration)> {
        self.since.map(|since| (since, self.grace))
    }

    /// Records that the contact was lost; `last` is the time of the last contact. Returns whether
    /// there was contact until now.
    pub(crate) fn lose(&mut self, last: Option<Instant>) -> bool {
        self.lost = last.or(self.lost);
        self.since.take().is_some()
    }

    /// Records that this manager cannot commit. Afterwards, its nodes get the longest time to connect again. Returns
    /// whether it has represented the cluster until now.
    pub(crate) fn stall(&mut self) -> bool {
        self.lost = None;
        self.lose(None)
    }

    /// Records that the contact is restored and the manager is up to date.
    pub(crate) fn regain(&mut self, now: Instant, period: Duration) {
        // Agents increase the delay between their attempts to connect, so they need more time after
        // a long interruption.
        let away = self
            .lost
            .map_or(RETURN, |lost| now.duration_since(lost) * 2);
        self.grace = away.min(RETURN).max(period.mul_f64(MISSED));
        self.since = Some(now);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PERIOD: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn nobody_is_judged_before_contact_or_after_it_was_lost() {
        let now = Instant::now();
        let mut standing = Standing::default();
        assert!(standing.judging().is_none());
        standing.regain(now, PERIOD);
        assert_eq!(standing.judging(), Some((now, RETURN)));
        assert!(standing.lose(Some(now)));
        assert!(standing.judging().is_none());
        assert!(!standing.lose(Some(now)), "it was lost before");
    }

    #[tokio::test(start_paused = true)]
    async fn nobody_is_judged_during_a_stall_or_soon_after_it() {
        let now = Instant::now();
        let mut standing = Standing::default();
        standing.lose(Some(now));
        standing.regain(now, PERIOD);
        assert!(standing.stall());
        assert!(standing.judging().is_none());
        standing.regain(now, PERIOD);
        assert_eq!(standing.judging(), Some((now, RETURN)));
    }

    #[tokio::test(start_paused = true)]
    async fn the_time_to_return_grows_with_the_absence() {
        let began = Instant::now();
        let grace = |away: Duration| {
            let mut standing = Standing::default();
            standing.regain(began, PERIOD);
            standing.lose(Some(began));
            standing.regain(began + away, PERIOD);
            standing.judging().unwrap().1
        };
        assert_eq!(grace(PERIOD), PERIOD.mul_f64(MISSED));
        assert_eq!(grace(PERIOD * 3), PERIOD * 6);
        assert_eq!(grace(PERIOD * 60), RETURN);
    }
}
