//! Work that blocks its thread: access to files, and long computations.
//!
//! It runs on tokio's threads for such work. A simulation has only one thread, so that each run is the same. It
//! calls [`simulate`] once, and [`run`] then does the work at once. Simulated devices tell by [`spend`] how long
//! an access takes.

use std::any::Any;
use std::cell::Cell;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use shoal_proto::error::Failure;
use tokio::task::{JoinError, JoinHandle};

static IS_SIMULATED: AtomicBool = AtomicBool::new(false);

thread_local! {
    static SPENT: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

/// Makes this process do all blocking work on the thread that asks for it. For simulations only.
pub fn simulate() {
    IS_SIMULATED.store(true, Ordering::Relaxed);
}

/// Returns whether [`simulate`] was called.
pub fn is_simulated() -> bool {
    IS_SIMULATED.load(Ordering::Relaxed)
}

/// Adds simulated time to the work that runs on this thread.
pub fn spend(time: Duration) {
    SPENT.set(SPENT.get().saturating_add(time));
}

/// Returns the simulated time that the present work has taken so far.
pub fn spent() -> Duration {
    SPENT.get()
}

/// Forgets the simulated time for which nobody has waited, before another host uses this thread.
pub fn forget_spent() {
    SPENT.take();
}

/// Waits as long as the simulated work since the last call has taken.
pub async fn settle() {
    let spent = SPENT.take();
    if !spent.is_zero() {
        tokio::time::sleep(spent).await;
    }
}

/// Runs work that blocks its thread. Fails if the work panics.
pub async fn run<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, JoinError> {
    let result = start(Box::new(|| Box::new(work()))).await?;
    #[expect(clippy::expect_used, reason = "the work has put a `T` into the box")]
    Ok(*result.downcast().expect("the result of the work"))
}

/// Not generic, because the compiler would copy the code of the runtime's tasks three times for each caller.
fn start(work: Box<dyn FnOnce() -> Box<dyn Any + Send> + Send>) -> JoinHandle<Box<dyn Any + Send>> {
    if !is_simulated() {
        return tokio::task::spawn_blocking(work);
    }

    // As on a thread, the work goes on without its caller, and a panic becomes an error.
    tokio::spawn(async move {
        let result = work();
        settle().await;
        result
    })
}

/// Runs work that blocks its thread and can fail. A panic becomes an internal failure.
pub async fn try_run<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, Failure> + Send + 'static,
) -> Result<T, Failure> {
    run(work).await.map_err(|error| Failure::internal(&error))?
}

#[cfg(test)]
mod tests {
    use tokio::time::Instant;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn simulated_work_takes_its_time() {
        let start = Instant::now();
        assert_eq!(spent(), Duration::ZERO);
        spend(Duration::from_millis(20));
        spend(Duration::from_millis(10));
        assert_eq!(spent(), Duration::from_millis(30));
        settle().await;
        assert_eq!(start.elapsed(), Duration::from_millis(30));
        settle().await;
        assert_eq!(start.elapsed(), Duration::from_millis(30));
    }
}
