//! Measures how long the steps of a container's creation take.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

use crate::shim::protocol::CreateTimings;

/// Returns the time of the monotonic clock. All processes of a time namespace see the same clock,
/// and nobody can set it.
pub(super) fn now() -> Duration {
    let now = clock_gettime(ClockId::Monotonic);
    let seconds = u64::try_from(now.tv_sec).unwrap_or(0);
    let nanoseconds = u32::try_from(now.tv_nsec).unwrap_or(0);
    Duration::new(seconds, nanoseconds)
}

/// A stopwatch that continues correctly when the process enters another time namespace, where the
/// monotonic clock shows a different time.
#[derive(Debug)]
pub(super) struct Watch {
    /// Time at which the current measurement began or was resumed.
    last: Duration,
    /// Duration of the current step up to the last pause.
    before: Duration,
    pub(super) timings: CreateTimings,
}

impl Watch {
    /// Starts the stopwatch and records the duration of the fork, which began at `forked_at`.
    pub(super) fn new(forked_at: Duration) -> Self {
        let mut watch = Self {
            last: forked_at,
            before: Duration::ZERO,
            timings: CreateTimings::default(),
        };
        watch.timings.clone_ns = watch.lap();
        watch
    }

    /// Returns the time since the last call in nanoseconds. Pauses do not count.
    pub(super) fn lap(&mut self) -> u64 {
        self.lap_at(now())
    }

    fn lap_at(&mut self, now: Duration) -> u64 {
        self.pause_at(now);
        u64::try_from(std::mem::take(&mut self.before).as_nanos()).unwrap_or_default()
    }

    /// Pauses the stopwatch. Must be called before the process enters another time namespace.
    pub(super) fn pause(&mut self) {
        self.pause_at(now());
    }

    fn pause_at(&mut self, now: Duration) {
        self.before += now.saturating_sub(self.last);
        self.last = now;
    }

    /// Resumes the stopwatch. Must be called after the process has entered another time namespace.
    pub(super) fn resume(&mut self) {
        self.last = now();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_change_of_the_clock_does_not_count_as_time() {
        let seconds = Duration::from_secs;
        let mut watch = Watch {
            last: seconds(10),
            before: Duration::ZERO,
            timings: CreateTimings::default(),
        };
        assert_eq!(watch.lap_at(seconds(12)), 2_000_000_000);

        watch.pause_at(seconds(13));
        // Simulate a time namespace whose clock is far ahead of the old one.
        watch.last = seconds(1_000_013);
        assert_eq!(watch.lap_at(seconds(1_000_014)), 2_000_000_000);
        assert_eq!(watch.lap_at(seconds(1_000_014)), 0);
    }

    #[test]
    fn the_clock_counts_from_boot() {
        let uptime = std::fs::read_to_string("/proc/uptime").unwrap();
        let since_boot: f64 = uptime.split(' ').next().unwrap().parse().unwrap();
        // The uptime includes time in suspend, the monotonic clock does not.
        assert!(now().as_secs_f64() <= since_boot + 5.0);
    }
}
