//! Returns free memory to the system.
//!
//! The C library keeps the peak of each thread's heap, so the process would grow with each snapshot and change of
//! its role. The release locks one heap after the other. A large cluster therefore gets one only after a large
//! deployment or removal, when the store is quiet.

use std::sync::Arc;
use std::time::Duration;

use shoal_kit::blocking;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::inner::Inner;

const QUIET: Duration = Duration::from_secs(2);
/// Time between two releases in a small cluster.
const PERIOD: Duration = Duration::from_secs(60);
/// Change in the number of tasks that is worth a release.
const MANY_TASKS: usize = 10_000;

/// Runs until the manager stops.
pub(crate) async fn run(inner: Arc<Inner>) {
    let cell = inner.raft.cell();
    let mut changes = cell.subscribe();
    let releasing = async {
        while await_burst(&mut changes, || cell.load().store.task_count())
            .await
            .is_ok()
        {
            drop(blocking::run(inner.options.release_memory).await);
        }
    };
    let regular = async {
        loop {
            sleep(PERIOD).await;
            if cell.load().store.task_count() < MANY_TASKS {
                drop(blocking::run(inner.options.release_memory).await);
            }
        }
    };
    let both = futures::future::join(releasing, regular);
    inner.stop.run_until_cancelled(both).await;
}

/// Waits until many tasks have come or gone, and the store is quiet again.
async fn await_burst(
    changes: &mut watch::Receiver<u64>,
    tasks: impl Fn() -> usize,
) -> Result<(), watch::error::RecvError> {
    let before = tasks();
    loop {
        changes.changed().await?;
        sleep(QUIET).await;
        if !changes.has_changed()? && tasks().abs_diff(before) >= MANY_TASKS {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_release_waits_for_many_tasks_and_for_quiet() {
        let (tasks, mut changes) = watch::channel(0);
        let start = tokio::time::Instant::now();
        let deploying = async {
            for (pause, count) in [(1, 100), (9, 20_000), (1, 30_000)] {
                sleep(Duration::from_secs(pause)).await;
                tasks.send_replace(count);
            }
        };
        let waiting = await_burst(&mut changes, || *tasks.borrow() as usize);

        tokio::join!(deploying, waiting).1.unwrap();
        assert_eq!(start.elapsed().as_secs(), 14);
    }
}
