//! The growing pause before a node without a manager starts a container again.

use std::time::Duration;

use shoal_proto::object::Task;
use tokio::time::Instant;

/// An election takes less, so it restarts nothing in place.
const SHORTEST: Duration = Duration::from_secs(5);
/// The pause doubles up to this time. A run that has lasted as long lets it begin anew.
const LONGEST: Duration = Duration::from_mins(1);
/// Keeps the policy's delay within the range of the clock.
const LONGEST_CHOSEN: Duration = Duration::from_hours(24 * 365);

pub(crate) struct RestartDelay {
    first: Duration,
    next: Duration,
    /// End of the last pause.
    end: Instant,
    has_begun: bool,
}

impl RestartDelay {
    pub(crate) fn new(task: &Task) -> Self {
        let chosen = task.spec.restart.as_ref().map(|policy| policy.delay);
        let first = chosen.unwrap_or_default().clamp(SHORTEST, LONGEST_CHOSEN);
        Self {
            first,
            next: first,
            end: Instant::now(),
            has_begun: false,
        }
    }

    /// Begins a pause, and returns its length. After a boot, the task has already waited for its managers.
    pub(crate) fn begin(&mut self, is_boot: bool) -> Duration {
        let pause = match self.end.elapsed() >= LONGEST {
            _ if is_boot => Duration::ZERO,
            true => self.first,
            false => self.next,
        };
        self.next = (pause * 2).min(LONGEST).max(self.first);
        self.end = Instant::now() + pause;
        self.has_begun = true;
        pause
    }

    /// Returns whether the run after the last pause has not lasted yet. The first run follows no pause.
    pub(crate) fn is_recent(&self) -> bool {
        self.has_begun && self.end.elapsed() < LONGEST
    }

    pub(crate) fn end(&self) -> Instant {
        self.end
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn the_pause_doubles_until_a_run_has_lasted() {
        let mut delay = RestartDelay::new(&Task::default());
        let mut pauses = Vec::new();
        for run_s in [1, 1, 1, 1, 1, 1, 60, 1] {
            let pause = delay.begin(pauses.is_empty());
            pauses.push(pause.as_secs());
            advance(pause + Duration::from_secs(run_s)).await;
        }
        assert_eq!(pauses, [0, 5, 10, 20, 40, 60, 60, 5]);
    }
}
