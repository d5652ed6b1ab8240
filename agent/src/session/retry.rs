//! The pauses between the attempts to open a session.
//!
//! ## Design notes
//! The agent pauses only after a round through all managers. At first it hurries, because its node is down if it
//! misses the end of a short gap. Later, or if a manager says that it is busy, every round is followed by a growing
//! pause. In a large cluster a random delay keeps the agents from connecting all at once.

use std::time::Duration;

use shoal_kit::backoff::Backoff;
use shoal_kit::entropy::Entropy;
use tokio::time::Instant;

/// Time after the loss of a session in which a round begins at least every `HURRIED_ROUND`.
const HURRY: Duration = Duration::from_secs(15);
const HURRIED_ROUND: Duration = Duration::from_secs(1);
const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// A manager that has started again waits ten seconds for its agents.
const LONGEST_PAUSE: Duration = Duration::from_secs(4);

pub(crate) struct Retry {
    backoff: Backoff,
    entropy: Entropy,
    hurries_until: Instant,
    round_began: Instant,
    attempts: usize,
    /// See `HeartbeatAnswer::slack_ms`.
    pub(crate) slack: Duration,
}

impl Retry {
    pub(crate) fn new(entropy: Entropy) -> Self {
        let now = Instant::now();
        Self {
            backoff: Backoff::new(FIRST_PAUSE, LONGEST_PAUSE, entropy.clone()),
            entropy,
            hurries_until: now + HURRY,
            round_began: now,
            attempts: 0,
            slack: Duration::ZERO,
        }
    }

    /// Records that a session has just ended.
    pub(crate) fn reset(&mut self) {
        *self = Self {
            slack: self.slack,
            ..Self::new(self.entropy.clone())
        };
    }

    /// Records that a manager has too much work. It declares no node down meanwhile.
    pub(crate) fn slow_down(&mut self) {
        self.hurries_until = Instant::now();
    }

    /// Records a failure, and waits if it has ended a round of so many attempts.
    pub(crate) async fn pause(&mut self, round: usize) {
        self.attempts += 1;
        if self.attempts < round {
            return;
        }

        let now = Instant::now();
        let delay = self.backoff.next_delay();
        let end = if now < self.hurries_until {
            now.max(self.round_began + delay.min(HURRIED_ROUND))
        } else {
            now + delay
        };
        tokio::time::sleep_until(end + self.slack.mul_f64(self.entropy.fraction())).await;
        self.round_began = Instant::now();
        self.attempts = 0;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    async fn next_pause(retry: &mut Retry) -> Duration {
        let began = Instant::now();
        retry.pause(1).await;
        began.elapsed()
    }

    #[tokio::test(start_paused = true)]
    async fn an_agent_hurries_at_first_and_then_pauses_even_after_slow_attempts() {
        let mut retry = Retry::new(Entropy::from_seed(1));
        let lost = Instant::now();
        while lost.elapsed() < HURRY {
            assert!(next_pause(&mut retry).await <= HURRIED_ROUND);
        }
        tokio::time::advance(LONGEST_PAUSE * 2).await;
        assert!(next_pause(&mut retry).await >= LONGEST_PAUSE / 2);
    }

    #[tokio::test(start_paused = true)]
    async fn agents_of_a_large_cluster_return_at_different_times() {
        let mut seconds = std::collections::BTreeSet::new();
        for seed in 0..50 {
            let mut retry = Retry::new(Entropy::from_seed(seed));
            retry.slack = Duration::from_secs(5);
            retry.reset();
            seconds.insert(next_pause(&mut retry).await.as_secs());
        }
        assert!((0..5).all(|second| seconds.contains(&second)));
    }
}
