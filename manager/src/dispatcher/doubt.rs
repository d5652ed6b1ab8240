//! Asks a majority of the managers before a node is reported as down.
//!
//! ## Design notes
//! A leader notices that it is cut off only at its next heartbeat, which can be later than a node is due. If no
//! majority answers promptly, the nodes may have been silent for the same reason, and get their time again. Each
//! further attempt waits longer for the answer, so that slow managers do not keep a dead node for ever.
//!
//! With slow disks the time limit is long, and the network can come back within it. So an answer that took a while
//! gives the nodes a multiple of that while, but only once.

use std::time::Duration;

use tokio::time::Instant;

/// Shortest time that nodes get after a doubt. TCP needs it to repeat what was lost.
const SHORTEST: Duration = Duration::from_secs(2);
/// Largest factor for the time limit.
const LONGEST: u32 = 16;
/// An answer within this time shows that the network was not interrupted.
const PROMPT: Duration = Duration::from_millis(50);
/// Time that nodes get after a later answer, as a multiple of its delay.
const DELAYS: u32 = 4;

#[derive(Debug, Default)]
pub(super) struct Doubt {
    /// Number of attempts in a row that have failed.
    count: u32,
    until: Option<Instant>,
    /// Whether the nodes got more time because the last answer was late.
    was_late: bool,
}

impl Doubt {
    /// Returns whether nodes may be reported now. `question` succeeds if a majority answers, which should take
    /// less than `limit`. Otherwise the nodes get the time `again`.
    pub(super) async fn is_cleared(
        &mut self,
        question: impl Future<Output = Result<u64, String>>,
        limit: Duration,
        again: Duration,
    ) -> bool {
        if self.until.is_some_and(|until| Instant::now() < until) {
            return false;
        }

        let limit = limit * 2_u32.saturating_pow(self.count).min(LONGEST);
        let again = again.max(SHORTEST);
        let asked = Instant::now();
        let answer = tokio::time::timeout(limit, question).await;
        let Err(reason) = answer.unwrap_or_else(|_| Err(format!("no answer within {limit:?}")))
        else {
            return self.answered(asked.elapsed(), again);
        };

        tracing::warn!(
            reason,
            "silent nodes get more time, because the managers are silent, too"
        );
        self.count = self.count.saturating_add(1);
        self.until = Some(Instant::now() + again);
        false
    }

    /// Returns whether an answer with this delay clears the doubt.
    fn answered(&mut self, delay: Duration, again: Duration) -> bool {
        if delay <= PROMPT || self.was_late {
            self.forget();
            return true;
        }

        self.was_late = true;
        self.until = Some(Instant::now() + again.min(delay * DELAYS));
        false
    }

    /// Records that no node is silent any more.
    pub(super) fn forget(&mut self) {
        *self = Self::default();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    async fn asks(doubt: &mut Doubt, delay: Duration) -> bool {
        let question = async {
            tokio::time::sleep(delay).await;
            Ok(1)
        };
        doubt.is_cleared(question, SECOND, SECOND * 5).await
    }

    #[tokio::test(start_paused = true)]
    async fn nodes_get_their_time_again_although_the_majority_is_back() {
        let mut doubt = Doubt::default();
        assert!(!asks(&mut doubt, SECOND * 2).await);
        assert!(!asks(&mut doubt, Duration::ZERO).await);
        tokio::time::advance(SECOND * 5).await;
        assert!(asks(&mut doubt, Duration::ZERO).await);
    }

    #[tokio::test(start_paused = true)]
    async fn an_answer_that_is_late_but_in_time_gives_nodes_more_time_once() {
        let mut doubt = Doubt::default();
        assert!(!asks(&mut doubt, SECOND / 2).await);
        tokio::time::advance(SECOND).await;
        assert!(!asks(&mut doubt, Duration::ZERO).await);
        tokio::time::advance(SECOND).await;
        assert!(asks(&mut doubt, SECOND / 2).await);
    }

    #[tokio::test(start_paused = true)]
    async fn a_slow_majority_only_delays_the_report() {
        let mut doubt = Doubt::default();
        for expected in [false, false, false, true, false] {
            assert_eq!(asks(&mut doubt, SECOND * 3).await, expected);
            tokio::time::advance(SECOND * 5).await;
        }
    }
}
