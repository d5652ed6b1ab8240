//! Delays the lines of a followed service while a task starts. A manager hears of a container only after its first
//! lines, which would otherwise follow newer lines of the other tasks.

use std::collections::VecDeque;
use std::time::Duration;

use shoal_proto::wire::LogChunk;
use tokio::time::Instant;

const DELAY: Duration = Duration::from_secs(1);
/// Maximum number of waiting lines. A further line releases the oldest one.
const MAX_LINES: usize = 2048;

#[derive(Debug, Default)]
pub(super) struct Delay {
    /// Lines in order of time, each with the end of its wait.
    lines: VecDeque<(Instant, LogChunk)>,
    is_starting: bool,
    /// Time by which the log of the last task that has started should be open; `None` if none has started.
    open_at: Option<Instant>,
}

impl Delay {
    /// Records whether a task of the service starts.
    pub(super) fn set_starting(&mut self, is_starting: bool, now: Instant) {
        if std::mem::replace(&mut self.is_starting, is_starting) {
            self.open_at = Some(now + DELAY);
        }
    }

    pub(super) fn push(&mut self, line: LogChunk, now: Instant) {
        // The lines of one task keep their order, even if its clock is set back.
        let precedes = |(_, other): &(Instant, LogChunk)| {
            other.timestamp <= line.timestamp || other.task_id == line.task_id
        };
        let place = self.lines.iter().rposition(precedes).map_or(0, |at| at + 1);
        let due = match self.lines.get(place) {
            Some((due, _)) => *due,
            None if self.is_starting => now + DELAY,
            None => self.open_at.unwrap_or(now),
        };
        self.lines.insert(place, (due, line));
    }

    /// Returns the time at which the next line is due.
    pub(super) fn next(&self) -> Option<Instant> {
        self.lines.front().map(|(due, _)| *due)
    }

    /// Takes the oldest line if it is due.
    pub(super) fn pop(&mut self, now: Instant) -> Option<LogChunk> {
        if self.next()? > now && self.lines.len() <= MAX_LINES {
            return None;
        }
        self.lines.pop_front().map(|(_, line)| line)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn line(task: &str, timestamp: i64) -> LogChunk {
        LogChunk {
            task_id: task.to_owned(),
            timestamp,
            ..LogChunk::default()
        }
    }

    fn due(delay: &mut Delay, now: Instant) -> Vec<i64> {
        std::iter::from_fn(|| Some(delay.pop(now)?.timestamp)).collect()
    }

    #[test]
    fn lines_wait_only_while_a_task_starts() {
        let now = Instant::now();
        let mut delay = Delay::default();
        delay.set_starting(false, now);
        delay.push(line("old", 1), now);
        assert_eq!(due(&mut delay, now), [1]);

        delay.set_starting(true, now);
        delay.push(line("old", 3), now);
        delay.set_starting(false, now);
        for (task, time) in [("old", 5), ("new", 2), ("new", 4), ("old", 0)] {
            delay.push(line(task, time), now);
            assert!(delay.pop(now).is_none());
        }
        let later = now + DELAY;
        delay.push(line("new", 6), later);
        assert_eq!(due(&mut delay, later), [2, 3, 4, 5, 0, 6]);
    }

    #[test]
    fn a_flood_of_lines_passes() {
        let now = Instant::now();
        let mut delay = Delay::default();
        delay.set_starting(true, now);
        for time in (0..).take(MAX_LINES + 2) {
            delay.push(line("old", time), now);
        }
        assert_eq!(due(&mut delay, now), [0, 1]);
    }
}
