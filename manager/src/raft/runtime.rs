//! The asynchronous runtime of the raft core: tokio, with time limits that adapt to the cluster.
//!
//! ## Design notes
//! The core reads its time limits once, when it starts: the leader's lease, and the time for the
//! answer to a heartbeat or a vote. To change them while it runs, this runtime multiplies the
//! durations with the current [`Stretch`]: one factor applies to the lease, which the core adds to a
//! time, and one to the limits for answers. Pauses between attempts ([`AsyncRuntime::sleep`]) stay
//! as they are.
//!
//! Each core has its own stretch, which its tasks inherit from the task that started the core.
//! Outside of these tasks, durations are not changed.

use std::future::Future;
use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use futures::FutureExt;
use openraft::rt::{AsyncRuntime, Instant, OptionalSend};
use openraft_rt_tokio::TokioRuntime;

tokio::task_local! {
    static STRETCH: Arc<Stretch>;
}

/// A factor for durations in percent.
#[derive(Debug)]
pub(crate) struct Factor(AtomicU32);

impl Default for Factor {
    fn default() -> Self {
        Self(AtomicU32::new(100))
    }
}

impl Factor {
    pub(crate) fn set_percent(&self, percent: u32) {
        self.0.store(percent, Ordering::Relaxed);
    }

    pub(crate) fn apply(&self, duration: Duration) -> Duration {
        match self.0.load(Ordering::Relaxed) {
            100 => duration,
            percent => duration.saturating_mul(percent) / 100,
        }
    }
}

/// The factors by which the times of a core are longer than in a fast local network.
#[derive(Debug, Default)]
pub(crate) struct Stretch {
    pub(crate) lease: Factor,
    pub(crate) answers: Factor,
}

impl Stretch {
    /// Runs a future whose tasks and time limits use this stretch.
    pub(crate) async fn scope<F: Future>(self: Arc<Self>, future: F) -> F::Output {
        STRETCH.scope(self, future).await
    }
}

fn lease(duration: Duration) -> Duration {
    STRETCH
        .try_with(|stretch| stretch.lease.apply(duration))
        .unwrap_or(duration)
}

/// A point in time. Durations that are added or subtracted are stretched; the difference between
/// two points is the real one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct CoreInstant(tokio::time::Instant);

impl Instant for CoreInstant {
    fn now() -> Self {
        Self(tokio::time::Instant::now())
    }
}

impl Add<Duration> for CoreInstant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + lease(duration))
    }
}

impl AddAssign<Duration> for CoreInstant {
    fn add_assign(&mut self, duration: Duration) {
        *self = *self + duration;
    }
}

impl Sub<Duration> for CoreInstant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0 - lease(duration))
    }
}

impl SubAssign<Duration> for CoreInstant {
    fn sub_assign(&mut self, duration: Duration) {
        *self = *self - duration;
    }
}

impl Sub for CoreInstant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0 - earlier.0
    }
}

/// The runtime; see the module's design notes.
#[derive(Debug)]
pub struct CoreRuntime(TokioRuntime);

impl AsyncRuntime for CoreRuntime {
    type JoinError = <TokioRuntime as AsyncRuntime>::JoinError;
    type JoinHandle<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::JoinHandle<T>;
    type Sleep = tokio::time::Sleep;
    type Instant = CoreInstant;
    type TimeoutError = tokio::time::error::Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = tokio::time::Timeout<T>;
    type ThreadLocalRng = <TokioRuntime as AsyncRuntime>::ThreadLocalRng;
    type Mpsc = <TokioRuntime as AsyncRuntime>::Mpsc;
    type Watch = <TokioRuntime as AsyncRuntime>::Watch;
    type Oneshot = <TokioRuntime as AsyncRuntime>::Oneshot;
    type Mutex<T: OptionalSend + 'static> = <TokioRuntime as AsyncRuntime>::Mutex<T>;

    fn spawn<T>(future: T) -> Self::JoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        // The boxes share the code of the runtime's tasks.
        TokioRuntime::spawn(match STRETCH.try_with(Arc::clone) {
            Ok(stretch) => STRETCH.scope(stretch, future).boxed(),
            Err(_) => future.boxed(),
        })
    }

    fn sleep(duration: Duration) -> Self::Sleep {
        tokio::time::sleep(duration)
    }

    fn sleep_until(deadline: CoreInstant) -> Self::Sleep {
        tokio::time::sleep_until(deadline.0)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(
        duration: Duration,
        future: F,
    ) -> Self::Timeout<R, F> {
        let limit = STRETCH
            .try_with(|stretch| stretch.answers.apply(duration))
            .unwrap_or(duration);
        tokio::time::timeout(limit, future)
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(
        deadline: CoreInstant,
        future: F,
    ) -> Self::Timeout<R, F> {
        tokio::time::timeout_at(deadline.0, future)
    }

    fn is_panic(join_error: &Self::JoinError) -> bool {
        join_error.is_panic()
    }

    fn thread_rng() -> Self::ThreadLocalRng {
        TokioRuntime::thread_rng()
    }

    fn new(threads: usize) -> Self {
        Self(TokioRuntime::new(threads))
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn tasks_of_a_core_inherit_its_time_limits() {
        let limit = Duration::from_millis(100);
        let stretch = Arc::new(Stretch::default());
        stretch.lease.set_percent(200);
        stretch.answers.set_percent(300);
        let task = Arc::clone(&stretch).scope(async move {
            CoreRuntime::spawn(async move {
                let start = CoreInstant::now();
                let deadline = start + limit;
                let never = std::future::pending::<()>();
                assert!(CoreRuntime::timeout(limit, never).await.is_err());
                (deadline - start, CoreInstant::now() - start)
            })
            .await
        });
        assert_eq!(task.await.unwrap(), (limit * 2, limit * 3));

        let start = CoreInstant::now();
        assert_eq!((start + limit) - start, limit, "not a task of the core");
    }

    #[test]
    fn a_change_applies_at_once() {
        let factor = Factor::default();
        let second = Duration::from_secs(1);
        assert_eq!(factor.apply(second), second);
        assert_eq!(factor.apply(Duration::MAX), Duration::MAX);
        factor.set_percent(250);
        assert_eq!(factor.apply(second), Duration::from_millis(2500));
    }
}
