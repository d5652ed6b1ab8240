//! The true time of a run, and the clocks of the hosts, which may be wrong.

use std::cell::Cell;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_kit::clock::Clock;
use shoal_proto::time::Timestamp;

/// The beginning of every run, as the time since 1970.
pub(crate) const START: Duration = Duration::from_secs(1_800_000_000);
const NANOS_PER_SECOND: i64 = 1_000_000_000;

thread_local! {
    static ELAPSED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Returns the simulated time since the beginning of the run.
pub(crate) fn elapsed() -> Duration {
    ELAPSED.get()
}

pub(crate) fn advance(by: Duration) {
    ELAPSED.set(elapsed() + by);
}

/// The wall clock of a host. Clones are the same clock.
#[derive(Debug, Clone, Default)]
pub(crate) struct HostClock(Arc<Mutex<Deviation>>);

#[derive(Debug, Default)]
struct Deviation {
    /// The part that no correction removes.
    lasting_seconds: i64,
    step_seconds: i64,
    drift_ppm: i64,
    drift_since: Duration,
}

impl HostClock {
    /// Moves the clock for the rest of the run.
    pub(crate) fn shift(&self, seconds: i64) {
        self.0.lock().lasting_seconds += seconds;
    }

    /// Makes the clock wrong by this much; 0 corrects it.
    pub(crate) fn step(&self, seconds: i64) {
        self.0.lock().step_seconds = seconds;
    }

    /// Makes the clock faster by so many millionths; 0 corrects it.
    pub(crate) fn drift(&self, ppm: i64) {
        let mut deviation = self.0.lock();
        deviation.drift_ppm = ppm;
        deviation.drift_since = elapsed();
    }
}

impl Clock for HostClock {
    fn now(&self) -> Timestamp {
        let deviation = self.0.lock();
        let right = Timestamp::ZERO.after(START + elapsed());
        let seconds = deviation.lasting_seconds + deviation.step_seconds;
        let drifting_ms = (elapsed() - deviation.drift_since).as_millis() as i64;
        Timestamp(right.0 + seconds * NANOS_PER_SECOND + drifting_ms * deviation.drift_ppm)
    }
}
