//! Waiting for a container's start and exit, and for changes of its phase and health.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use tokio::sync::watch;

use crate::container::api::{WaitCondition, Waiting};
use crate::container::instance::{Container, Progress};
use crate::container::lifecycle::Phase;
use crate::health::HealthStatus;
use shoal_model::{WaitError, WaitResponse};

/// Time for which other requests wait for a start in progress. A hook can delay a start forever.
pub(crate) const START_TIMEOUT: Duration = Duration::from_secs(2);

/// Waits for a start in progress. dockerd locks a container meanwhile, so some clients send their
/// next request before the start is answered.
pub(crate) async fn for_start(container: &Container) {
    if let Some(over) = container.start_over() {
        drop(tokio::time::timeout(START_TIMEOUT, over.cancelled()).await);
    }
}

/// Begins to wait for `condition`. The returned future also notices a change that happens before
/// its first poll.
pub(crate) fn begin(container: &Arc<Container>, condition: WaitCondition) -> Waiting {
    container.is_awaited.store(true, Ordering::Relaxed);
    follow(container, condition)
}

/// As [`begin`], for the `docker` program. With `run -d --rm`, it asks for the removal and leaves without the answer,
/// so the container still has to stay for later clients.
pub(crate) fn begin_for_cli(container: &Arc<Container>, condition: WaitCondition) -> Waiting {
    let is_attached = {
        let config = &container.record().config;
        config.attach_stdin || config.attach_stdout || config.attach_stderr
    };
    match condition {
        WaitCondition::Removed if !is_attached => follow(container, condition),
        _ => begin(container, condition),
    }
}

fn follow(container: &Arc<Container>, condition: WaitCondition) -> Waiting {
    let mut progress = container.progress();
    let (ends, was_dead) = {
        let now = progress.borrow_and_update();
        (now.ends, now.phase == Phase::Dead)
    };
    // The container owns the sending half of the channel. Keep the container in memory until the
    // future has finished, so that the channel stays open.
    let container = Arc::clone(container);
    let start = container.start_over();
    Box::pin(async move {
        // A container that is starting still has the exit code of its last run, or 0.
        if let Some(over) = start {
            over.cancelled().await;
        }
        let reached = progress.wait_for(|progress| match condition {
            // As in dockerd, an exit ends the wait even if the restart policy starts the container
            // again at once.
            WaitCondition::NotRunning => {
                progress.removed || progress.ends > ends || !progress.phase.is_running()
            }
            WaitCondition::NextExit => progress.removed || progress.ends > ends,
            // A removal that fails leaves the container dead, with the error.
            WaitCondition::Removed => {
                progress.removed || !was_dead && progress.phase == Phase::Dead
            }
        });
        let response = reached
            .await
            .map_or_else(|_| WaitResponse::default(), |progress| respond(&progress));
        drop(container);
        response
    })
}

fn respond(progress: &Progress) -> WaitResponse {
    // As in dockerd, the response for a removed container has no error. The client has already
    // received the error from the failed start, and would print it a second time.
    let failed = !progress.error.is_empty() && !progress.removed;
    let error = failed.then(|| WaitError {
        message: progress.error.clone(),
    });
    WaitResponse {
        status_code: i64::from(progress.exit_code),
        error,
    }
}

/// Follows the phase and the health of one container.
#[derive(Debug)]
pub struct StateWatch {
    progress: watch::Receiver<Progress>,
}

impl StateWatch {
    pub(crate) fn new(container: &Container) -> Self {
        Self {
            progress: container.progress(),
        }
    }

    /// Waits until `decide` returns a value for the container's phase and health, and returns this
    /// value. Returns `None` once the container has been removed.
    ///
    /// Each call of `decide` gets the latest phase and health. A state that lasts only for a moment
    /// may be skipped.
    pub async fn until<T>(
        &mut self,
        mut decide: impl FnMut(Phase, HealthStatus) -> Option<T>,
    ) -> Option<T> {
        loop {
            {
                let progress = self.progress.borrow_and_update();
                if progress.removed {
                    return None;
                }
                if let Some(decision) = decide(progress.phase, progress.health) {
                    return Some(decision);
                }
            }
            // This fails if the channel is closed, which happens when the last reference to a
            // removed container is dropped.
            self.progress.changed().await.ok()?;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;
    use crate::container::record::tests::record;

    #[tokio::test]
    async fn a_watch_begins_with_the_current_state_and_ends_with_the_removal() {
        let container = Container::new(record(&"4".repeat(64), "c"), PathBuf::from("/nowhere"));
        let mut watch = StateWatch::new(&container);
        let current = |phase, health| Some((phase, health));
        assert_eq!(
            watch.until(current).await,
            Some((Phase::Created, HealthStatus::None))
        );

        container.record().state.phase = Phase::Running;
        let running = watch.until(|phase, _| (phase == Phase::Running).then_some(()));
        let (seen, ()) = tokio::join!(running, async { container.notify(false) });
        assert_eq!(seen, Some(()));

        let exited = watch.until(|phase, _| (phase == Phase::Exited).then_some(()));
        let (seen, ()) = tokio::join!(exited, async { container.notify_removed() });
        assert_eq!(seen, None);
    }
}
