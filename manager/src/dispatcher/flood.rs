//! Lets the hub wait for the rest of a very large deployment.
//!
//! ## Design notes
//! A message, its report and the confirmation cost more than the few tasks that each raft entry has for a node, and slow
//! down the next entries. So while thousands of tasks are still to be created, the hub collects them. The longest wait
//! grows with the sessions, so a small cluster never waits.

use std::time::Duration;

use tokio::time::{Instant, sleep};

/// Number of tasks that have to be new, and to be missing.
const FLOOD: u64 = 1_000;
const STEP: Duration = Duration::from_millis(50);
const PER_SESSION: Duration = Duration::from_micros(500);
const LONGEST: Duration = Duration::from_secs(5);

/// `new_tasks` have appeared since the hub's last pass.
pub(super) async fn await_end(new_tasks: u64, sessions: usize, missing_tasks: impl Fn() -> u64) {
    let limit = PER_SESSION * u32::try_from(sessions).unwrap_or(u32::MAX);
    let end = Instant::now() + limit.min(LONGEST);
    while new_tasks >= FLOOD && Instant::now() + STEP <= end && missing_tasks() >= FLOOD {
        sleep(STEP).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the milliseconds of waiting, if ten of the missing tasks appear in each.
    async fn waited(sessions: usize, new: u64, missing: u64) -> u64 {
        let begin = Instant::now();
        let millis = || begin.elapsed().as_millis() as u64;
        await_end(new, sessions, || missing.saturating_sub(10 * millis())).await;
        millis()
    }

    #[tokio::test(start_paused = true)]
    async fn only_a_flood_in_a_large_cluster_waits_and_not_for_ever() {
        assert_eq!(waited(5_000, 999, 1_000_000).await, 0);
        assert_eq!(waited(99, 2_000, 1_000_000).await, 0);
        assert_eq!(waited(5_000, 2_000, 3_900).await, 300);
        assert_eq!(waited(100_000, 2_000, 1_000_000).await, 5_000);
    }
}
