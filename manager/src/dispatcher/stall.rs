//! Notices that this manager cannot commit, although it has contact with a leader or is one.
//!
//! ## Design notes
//! There are two signs. A write to the own log does not end, so the store of this manager falls behind. Or reports wait
//! while no entry is applied, as when the disks of the majority are full. A slow disk shows neither, however long its
//! queue is. Both signs end by themselves, because reports are repeated until they are stored.

use std::convert::Infallible;
use std::pin::pin;
use std::time::Duration;

use tokio::sync::watch;
use tokio::time::timeout;
use tokio_util::task::TaskTracker;

use crate::inner::Inner;

/// Longer than the gaps that a cluster has to ignore. Within the rest of their time, agents find another manager
/// before the leader declares their nodes down.
const PATIENCE: Duration = Duration::from_secs(9);

/// The reason that agents and users get.
pub(crate) const STALLED: &str =
    "this manager cannot store changes: check whether the disks of the managers hang or are full";

/// Returns how long a commit may take.
pub(super) fn limit(inner: &Inner) -> Duration {
    PATIENCE + inner.raft.pace.slowness()
}

pub(crate) fn is_stalled(inner: &Inner) -> bool {
    inner.dispatcher.overdue.is_any() || inner.raft.pace.present_write() > limit(inner)
}

/// Counts the requests with reports that have waited in vain for any entry.
#[derive(Debug, Default)]
pub(super) struct Overdue(TaskTracker);

impl Overdue {
    fn is_any(&self) -> bool {
        !self.0.is_empty()
    }

    /// Runs beside a request until it is dropped. `applied` is the index of the last applied entry.
    pub(super) async fn watch(
        &self,
        mut applied: watch::Receiver<u64>,
        limit: Duration,
    ) -> Infallible {
        loop {
            let last = *applied.borrow();
            let mut advance = pin!(async {
                if applied.wait_for(|index| *index > last).await.is_err() {
                    std::future::pending::<()>().await;
                }
            });
            if timeout(limit, advance.as_mut()).await.is_err() {
                let _counted = self.0.token();
                advance.await;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_request_is_overdue_only_while_no_entry_is_applied() {
        let overdue = Overdue::default();
        let applied = watch::Sender::new(0);
        let mut watching = Box::pin(overdue.watch(applied.subscribe(), PATIENCE));
        for (pause_s, expected) in [(8, false), (8, false), (10, true), (1, false), (60, true)] {
            applied.send_modify(|index| *index += 1);
            let waited = timeout(Duration::from_secs(pause_s), watching.as_mut()).await;
            assert!(waited.is_err());
            assert_eq!(overdue.is_any(), expected, "{pause_s} s");
        }

        drop(watching);
        assert!(!overdue.is_any());
    }
}
