//! Finds out whether a running task keeps losing processes at its own memory limit.
//!
//! ## Design notes
//! The managers learn only when that begins and ends. It lasts for an hour at least, so a task costs at most two writes
//! to the store in an hour, however many processes die.

use std::collections::VecDeque;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::{Instant, sleep_until};

/// A task starves from this many kills within [`WINDOW`], until a whole window has passed without a kill.
const REPEATED: usize = 3;
const WINDOW: Duration = Duration::from_hours(1);

pub(crate) struct Starvation {
    /// The engine's count at the last look.
    seen: u64,
    /// The times of the last few kills.
    kills: VecDeque<Instant>,
    /// `None` unless the task starves.
    until: Option<Instant>,
}

impl Starvation {
    /// `is_known` tells whether an earlier agent has reported that the task starves.
    pub(crate) fn new(is_known: bool) -> Self {
        Self {
            seen: 0,
            kills: VecDeque::new(),
            until: is_known.then(|| Instant::now() + WINDOW),
        }
    }

    pub(crate) const fn is_present(&self) -> bool {
        self.until.is_some()
    }

    /// Waits until [`Self::is_present`] has changed. The caller may drop the future.
    pub(crate) async fn changed(&mut self, counter: Option<watch::Receiver<u64>>) {
        let Some(mut counter) = counter else {
            return std::future::pending().await;
        };

        let was_present = self.is_present();
        while self.is_present() == was_present {
            let seen = self.seen;
            let counted = async {
                counter
                    .wait_for(|count| *count != seen)
                    .await
                    .map(|count| *count)
            };
            let until = self.until;
            let calm = async {
                match until {
                    Some(until) => sleep_until(until).await,
                    None => std::future::pending().await,
                }
            };
            tokio::select! {
                biased;
                Ok(count) = counted => self.count(count, Instant::now()),
                () = calm => self.until = None,
            }
        }
    }

    fn count(&mut self, count: u64, now: Instant) {
        let new = count.saturating_sub(std::mem::replace(&mut self.seen, count));
        self.kills.extend((0..new).take(REPEATED).map(|_| now));
        self.kills.retain(|at| now - *at < WINDOW);
        self.kills
            .drain(..self.kills.len().saturating_sub(REPEATED));
        if self.is_present() || self.kills.len() == REPEATED {
            self.until = Some(now + WINDOW);
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::timeout;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn repeated_kills_are_reported_once_and_end_after_a_calm_hour() {
        let counter = watch::Sender::new(0);
        let mut starvation = Starvation::new(false);

        // Each line has new kills, the minutes after them, and the report in that time.
        for (kills, minutes, report) in [
            (2, 61, None),
            (1, 10, None),
            (1, 10, None),
            (1, 10, Some(true)),
            (1000, 50, None),
            (1, 59, None),
            (0, 2, Some(false)),
            (1, 600, None),
        ] {
            counter.send_modify(|count| *count += kills);
            let changed = starvation.changed(Some(counter.subscribe()));
            let is_news = timeout(Duration::from_mins(minutes), changed).await.is_ok();
            assert_eq!(
                is_news.then(|| starvation.is_present()),
                report,
                "{kills} {minutes}"
            );
        }
    }
}
