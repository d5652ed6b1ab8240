//! Notices when this manager cannot keep up. The silence of a node then proves nothing, and replacing its tasks would
//! add to the load.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::Instant;
use tonic::Status;

/// A timer that fires later than this shows an overload or a stall.
const LATE: Duration = Duration::from_secs(1);
/// Largest number of new sessions whose nodes are not stored as ready yet.
const OPENING: usize = 512;
/// Time that a new session waits for its turn. Agents give up after five seconds.
const ADMISSION: Duration = Duration::from_secs(3);
/// Calm time after which the log names an overload again.
const CALM: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub(crate) struct Overload {
    last: Mutex<Option<Instant>>,
    opening: Arc<Semaphore>,
}

impl Default for Overload {
    fn default() -> Self {
        Self {
            last: Mutex::default(),
            opening: Arc::new(Semaphore::new(OPENING)),
        }
    }
}

impl Overload {
    /// Returns the time of the last sign of an overload.
    pub(super) fn last(&self) -> Option<Instant> {
        *self.last.lock()
    }

    fn note(&self, reason: &str) {
        let before = self.last.lock().replace(Instant::now());
        if before.is_none_or(|before| before.elapsed() > CALM) {
            tracing::warn!(
                reason,
                "this manager is overloaded, and declares no node down meanwhile"
            );
        }
    }

    /// Records an overload if work that was `due` runs much later.
    pub(super) fn check_timer(&self, due: Instant) {
        if due.elapsed() > LATE {
            self.note("its timers are more than a second late");
        }
    }

    /// Waits until another session may open. So agents come in only as fast as the cluster stores them.
    pub(super) async fn admit(&self) -> Result<OwnedSemaphorePermit, Status> {
        let turn = Arc::clone(&self.opening).acquire_owned();
        if let Ok(Ok(permit)) = tokio::time::timeout(ADMISSION, turn).await {
            return Ok(permit);
        }

        let reason = "too many agents connect at the same time";
        self.note(reason);
        Err(Status::resource_exhausted(reason))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn only_a_very_late_timer_is_an_overload() {
        let overload = Overload::default();
        let due = Instant::now();
        for is_overloaded in [false, true] {
            tokio::time::advance(LATE).await;
            overload.check_timer(due);
            assert_eq!(overload.last().is_some(), is_overloaded);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn agents_are_turned_away_until_earlier_ones_are_stored() {
        let overload = Overload::default();
        let mut permits = futures::future::join_all((0..OPENING).map(|_| overload.admit())).await;
        assert_eq!(overload.last(), None);
        assert!(overload.admit().await.is_err());
        assert_eq!(overload.last(), Some(Instant::now()));
        permits.pop();
        assert!(overload.admit().await.is_ok());
    }
}
