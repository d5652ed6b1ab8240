//! Waits for conditions with a deadline. Tests must not rely on fixed delays.

use std::time::{Duration, Instant};

use anyhow::bail;

const SHORTEST_PAUSE: Duration = Duration::from_millis(20);
const LONGEST_PAUSE: Duration = Duration::from_millis(300);

/// Returns the real time for measurements in tests and benchmarks.
#[expect(clippy::disallowed_methods, reason = "tests measure real time")]
pub fn now() -> Instant {
    Instant::now()
}

/// Blocks the calling thread for `time`.
#[expect(clippy::disallowed_methods, reason = "tests poll from plain threads")]
pub fn pause(time: Duration) {
    std::thread::sleep(time);
}

/// Calls `ask` until it succeeds, for at most `seconds`, and returns the time that this took. `what`
/// describes the condition for the error. Most questions start a program and take processor time from
/// the other tests, so the pauses grow with the wait.
///
/// # Errors
/// Fails after the deadline with the last error of `ask`.
pub fn until(
    seconds: u64,
    what: &str,
    ask: impl FnMut() -> anyhow::Result<()>,
) -> anyhow::Result<Duration> {
    poll(seconds, what, LONGEST_PAUSE, ask)
}

/// Waits like [`until`], but always with short pauses, so that the returned time is precise.
///
/// # Errors
/// Fails after the deadline with the last error of `ask`.
pub fn time_until(
    seconds: u64,
    what: &str,
    ask: impl FnMut() -> anyhow::Result<()>,
) -> anyhow::Result<Duration> {
    poll(seconds, what, SHORTEST_PAUSE, ask)
}

fn poll(
    seconds: u64,
    what: &str,
    longest_pause: Duration,
    mut ask: impl FnMut() -> anyhow::Result<()>,
) -> anyhow::Result<Duration> {
    let begin = now();
    loop {
        let last = match ask() {
            Ok(()) => return Ok(begin.elapsed()),
            Err(error) => error,
        };
        if begin.elapsed() > Duration::from_secs(seconds) {
            bail!("condition not met within {seconds} s: {what}: {last:#}");
        }
        pause((begin.elapsed() / 3).clamp(SHORTEST_PAUSE, longest_pause));
    }
}
