//! Limits the rate at which the hub sends changes to agents.
//!
//! ## Design notes
//! A message costs about the same, whether it carries one endpoint or hundreds. If each change of a network
//! went to each of its nodes at once, the manager would do nothing else during a large deployment. So the hub
//! waits after a pass that exceeds the allowance, and the next message to a node carries all changes of that
//! time. Single changes and small clusters never wait.

use std::time::Duration;

use tokio::time::Instant;

/// Time that each message takes from the allowance. Sending it takes about an eighth of that.
const COST: Duration = Duration::from_micros(200);
/// Least cost of a pass, which changes threads even if it sends nothing.
const PASS: Duration = Duration::from_millis(2);
/// Largest allowance that a quiet time saves up.
const SAVINGS: Duration = Duration::from_millis(400);
/// Longest pause, whatever the number of nodes.
const LONGEST: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct Allowance {
    /// Time at which the savings are complete again.
    full_at: Option<Instant>,
}

impl Allowance {
    /// Records that `messages` were sent. Returns how long the hub has to wait before its next pass.
    pub(super) fn spend(&mut self, messages: usize, now: Instant) -> Duration {
        let cost = COST.saturating_mul(u32::try_from(messages).unwrap_or(u32::MAX));
        let earlier = self.full_at.map(|at| at.saturating_duration_since(now));
        let spent = (earlier.unwrap_or_default() + cost.max(PASS)).min(SAVINGS + LONGEST);
        self.full_at = Some(now + spent);
        spent.saturating_sub(SAVINGS)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the pauses of passes that follow each other as soon as they may.
    fn pauses(messages: usize, passes: usize) -> Vec<u128> {
        let mut allowance = Allowance::default();
        let mut now = Instant::now();
        let pass = |_| {
            let pause = allowance.spend(messages, now);
            now += pause.max(Duration::from_millis(2));
            pause.as_millis()
        };
        (0..passes).map(pass).collect()
    }

    #[test]
    fn a_small_cluster_never_waits() {
        assert_eq!(pauses(10, 5_000), [0; 5_000]);
    }

    #[test]
    fn each_of_a_thousand_nodes_gets_five_messages_a_second() {
        assert_eq!(pauses(1_000, 5), [0, 0, 196, 200, 200]);
    }

    #[test]
    fn the_pause_has_a_limit_and_leaves_no_debt() {
        let mut allowance = Allowance::default();
        let now = Instant::now();
        assert_eq!(allowance.spend(usize::MAX, now), LONGEST);
        let later = now + LONGEST + SAVINGS;
        assert_eq!(allowance.spend(2_000, later), Duration::ZERO);
    }
}
