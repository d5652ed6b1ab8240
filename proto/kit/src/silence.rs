//! Measures for how long the other side of a session has been silent.
//!
//! ## Design notes
//! A process that was overloaded or suspended finds its timers expired before it has read the messages that arrived
//! meanwhile. Giving up on the other side would add to its load. So a timer that fires late starts the measurement
//! again, but only once.

use std::time::Duration;

use tokio::time::Instant;

/// A timer is late if it misses its time by more than this part of the limit.
const LATE: u32 = 10;

#[derive(Debug)]
pub struct Silence {
    since: Instant,
    was_excused: bool,
}

impl Silence {
    pub fn begin() -> Self {
        Self {
            since: Instant::now(),
            was_excused: false,
        }
    }

    pub const fn since(&self) -> Instant {
        self.since
    }

    /// Returns the time at which the silence reaches `limit`.
    pub fn end(&self, limit: Duration) -> Instant {
        self.since + limit
    }

    /// Returns whether a silence that has reached `limit` may be the fault of this process. If so, it
    /// begins again.
    pub fn is_excused(&mut self, limit: Duration) -> bool {
        let now = Instant::now();
        if self.was_excused || now <= self.end(limit) + limit / LATE {
            return false;
        }

        self.since = now;
        self.was_excused = true;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(2);

    #[tokio::test(start_paused = true)]
    async fn a_punctual_timer_excuses_nothing() {
        let mut silence = Silence::begin();
        tokio::time::sleep_until(silence.end(LIMIT)).await;
        assert!(!silence.is_excused(LIMIT));
    }

    #[tokio::test(start_paused = true)]
    async fn a_late_timer_gives_the_agent_its_time_again_once() {
        let mut silence = Silence::begin();
        tokio::time::advance(LIMIT * 2).await;
        assert!(silence.is_excused(LIMIT));
        assert_eq!(silence.end(LIMIT), Instant::now() + LIMIT);
        tokio::time::advance(LIMIT * 2).await;
        assert!(!silence.is_excused(LIMIT));
    }
}
