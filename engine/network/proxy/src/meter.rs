//! The counters of a service or a task.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_proto::network::requests::{BOUNDS_MS, Counts, Outcome};
use tokio::time::Instant;

#[derive(Debug)]
pub(crate) struct Meter(Mutex<State>);

#[derive(Debug)]
struct State {
    counts: Counts,
    open: u64,
    /// The time up to which `counts.open_us` includes the open requests.
    settled: Instant,
}

impl State {
    fn settle(&mut self, now: Instant) {
        // Fractions of a microsecond stay for the next time, or a busy meter would lose them all.
        let passed_us = micros(now.saturating_duration_since(self.settled));
        self.counts.open_us += self.open * passed_us;
        self.settled += Duration::from_micros(passed_us);
    }
}

impl Default for Meter {
    fn default() -> Self {
        Self(Mutex::new(State {
            counts: Counts::default(),
            open: 0,
            settled: Instant::now(),
        }))
    }
}

impl Meter {
    pub(crate) fn begin(self: &Arc<Self>, now: Instant) -> Measurement {
        let mut state = self.0.lock();
        state.settle(now);
        state.open += 1;
        Measurement {
            meter: Arc::clone(self),
            began: now,
            answered: None,
            outcome: None,
            is_pinned: false,
        }
    }

    pub(crate) fn open_requests(&self) -> u64 {
        self.0.lock().open
    }

    pub(crate) fn read(&self, now: Instant) -> Counts {
        let mut state = self.0.lock();
        state.settle(now);
        state.counts
    }
}

/// A request or an attempt that is open until this is dropped. The drop counts its outcome, because a
/// client that leaves cancels all other code.
#[derive(Debug)]
pub(crate) struct Measurement {
    meter: Arc<Meter>,
    began: Instant,
    /// The time of the answer's head; `None` before it.
    answered: Option<Instant>,
    /// The outcome if the end came now; `None` for an attempt that says nothing about its task.
    outcome: Option<Outcome>,
    is_pinned: bool,
}

impl Measurement {
    pub(crate) fn note_answer(&mut self, now: Instant) {
        self.answered = Some(now);
    }

    /// Keeps an attempt whose task a cookie has chosen out of the outcomes. Call it before any outcome.
    pub(crate) fn note_pinned(&mut self) {
        self.is_pinned = true;
    }

    /// Sets the outcome that counts unless a later one replaces it.
    pub(crate) fn note(&mut self, outcome: Outcome) {
        if !self.is_pinned && self.outcome.replace(outcome).is_none() {
            self.meter.0.lock().counts.outcomes.begun += 1;
        }
    }

    /// Takes the outcome back, because the task has got nothing after all.
    pub(crate) fn withdraw(&mut self) {
        if self.outcome.take().is_some() {
            self.meter.0.lock().counts.outcomes.begun -= 1;
        }
    }

    pub(crate) fn outcome(&self) -> Option<Outcome> {
        self.outcome
    }

    /// Counts the status and the time until it. A request whose client leaves before has neither.
    pub(crate) fn count(&self, is_error: bool) {
        let duration_us = micros(self.answered.unwrap_or_else(Instant::now) - self.began);
        let bucket = BOUNDS_MS.partition_point(|bound_ms| bound_ms * 1000 < duration_us);

        let counts = &mut self.meter.0.lock().counts;
        counts.requests += 1;
        counts.errors += u64::from(is_error);
        counts.durations[bucket] += 1;
        counts.duration_us += duration_us;
    }
}

impl Drop for Measurement {
    fn drop(&mut self) {
        let now = Instant::now();
        let mut state = self.meter.0.lock();
        state.settle(now);
        state.open -= 1;
        if let Some(outcome) = self.outcome {
            state.counts.outcomes.ended[outcome as usize] += 1;
        }
    }
}

pub(crate) fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}

#[cfg(test)]
mod tests {
    use shoal_proto::network::requests::Outcomes;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn open_time_includes_requests_that_are_still_open() {
        let meter = Arc::new(Meter::default());
        let mut first = meter.begin(Instant::now());
        let _second = meter.begin(Instant::now());
        tokio::time::advance(Duration::from_millis(5)).await;
        first.note_answer(Instant::now());
        tokio::time::advance(Duration::from_millis(5)).await;
        first.count(true);
        drop(first);
        tokio::time::advance(Duration::from_millis(30)).await;

        let counts = meter.read(Instant::now());
        assert_eq!((counts.requests, counts.errors), (1, 1));
        assert_eq!((counts.duration_us, counts.open_us), (5000, 50_000));
        assert_eq!(counts.durations[..4], [0, 0, 1, 0]);
    }

    #[tokio::test]
    async fn only_the_last_outcome_of_an_unpinned_attempt_counts_and_only_at_its_end() {
        let meter = Arc::new(Meter::default());
        let outcomes = || meter.read(Instant::now()).outcomes;
        let mut all = [(); 3].map(|()| meter.begin(Instant::now()));
        all[0].note_pinned();
        for attempt in &mut all {
            attempt.note(Outcome::Success);
            attempt.note(Outcome::BrokenOff);
        }
        all[1].withdraw();
        assert_eq!((outcomes().begun, outcomes().all_ended()), (1, 0));

        drop(all);
        assert_eq!(outcomes(), Outcomes::of(Outcome::BrokenOff, 1));
    }
}
