//! Learns how often the balancers ask for the readiness check.

use std::collections::HashMap;
use std::net::IpAddr;
use std::time::Duration;

use tokio::time::Instant;

use crate::limits;

/// Balancers commonly drop a server after this many failed checks.
const FAILURES: u32 = 3;
/// The interval of a client that has asked only once. It is HAProxy's default.
const USUAL_INTERVAL: Duration = Duration::from_secs(2);

/// By address, because the checks of several balancers interleave, and the slowest one counts.
#[derive(Default)]
pub(super) struct Checkers(HashMap<IpAddr, Checker>);

struct Checker {
    last: Instant,
    /// The latest pauses between checks. One would not do: balancers behind one address ask in bursts.
    pauses: [Option<Duration>; 4],
}

impl Checker {
    fn is_active(&self, now: Instant) -> bool {
        now - self.last < limits::CHECKER_KEPT
    }

    fn interval(&self) -> Duration {
        let longest = self.pauses.into_iter().flatten().max();
        longest.unwrap_or(USUAL_INTERVAL)
    }
}

impl Checkers {
    pub(super) fn note(&mut self, client: IpAddr, now: Instant) {
        if let Some(checker) = self.0.get_mut(&client).filter(|one| one.is_active(now)) {
            checker.pauses.rotate_right(1);
            checker.pauses[0] = Some(now - checker.last);
            checker.last = now;
            return;
        }

        self.0.retain(|_, checker| checker.is_active(now));
        if self.0.len() < limits::CHECKERS {
            let checker = Checker {
                last: now,
                pauses: Default::default(),
            };
            self.0.insert(client, checker);
        }
    }

    /// Returns the time after which all balancers have noticed a failing check.
    pub(super) fn notice(&self, now: Instant) -> Duration {
        let active = self.0.values().filter(|checker| checker.is_active(now));
        let slowest = active.map(Checker::interval).max().unwrap_or_default();
        limits::SHUTDOWN_NOTICE.min(slowest * FAILURES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the notice in seconds, at the second `end`. A check is a client and a second.
    fn notice(checks: &[(u8, u64)], end: u64) -> u64 {
        let start = Instant::now();
        let mut checkers = Checkers::default();
        for &(client, second) in checks {
            let now = start + Duration::from_secs(second);
            checkers.note([192, 0, 2, client].into(), now);
        }
        checkers.notice(start + Duration::from_secs(end)).as_secs()
    }

    #[test]
    fn the_notice_is_three_intervals_of_the_slowest_balancer() {
        assert_eq!(notice(&[(1, 0), (1, 1), (1, 2)], 2), 3);
        assert_eq!(notice(&[(1, 0), (2, 3), (2, 4), (1, 5), (2, 5)], 6), 15);
        assert_eq!(notice(&[(1, 0), (1, 0), (1, 4), (1, 4)], 5), 12);
        assert_eq!(notice(&[(1, 0)], 1), 6);
        assert_eq!(notice(&[(1, 0), (1, 60)], 110), 20);
    }

    #[test]
    fn a_balancer_that_has_stopped_asking_gets_no_notice() {
        assert_eq!(notice(&[], 0), 0);
        assert_eq!(notice(&[(1, 0), (1, 5)], 100), 0);
        assert_eq!(notice(&[(1, 0), (1, 100), (1, 101)], 101), 3);
    }

    #[test]
    fn strangers_fill_no_memory() {
        let mut checkers = Checkers::default();
        let now = Instant::now();
        (0..10_000).for_each(|number| checkers.note(IpAddr::V4(number.into()), now));
        assert_eq!(checkers.0.len(), limits::CHECKERS);
    }
}
