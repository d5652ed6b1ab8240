//! Judges canaries and sites, and scales services. The duty only fetches figures: the core decides.

use parking_lot::Mutex;
use shoal_manager_core::services::decisions::{Observer, PERIOD};
use shoal_manager_core::store::Store;
use shoal_proto::error::Failure;
use shoal_proto::time::Timestamp;

use super::{Duty, Work, once, write};
use crate::inner::ManagerHandle;

#[derive(Default)]
pub(super) struct Decisions(Mutex<Observer>);

impl Duty for Decisions {
    const NAME: &str = "decisions by load";
    type Job = ();

    fn due(_: &Store, _: Timestamp, running: &[()]) -> Vec<()> {
        once(running)
    }

    fn acts_outside((): &()) -> bool {
        false
    }

    async fn pause(_: &ManagerHandle) {
        tokio::time::sleep(PERIOD).await;
    }

    async fn work(&self, work: Work, (): ()) -> Result<(), Failure> {
        // After a panic, the next round begins with a new observer.
        let mut observer = std::mem::take(&mut *self.0.lock());
        let now = work.manager.now();
        let questions = observer.questions(&work.store, now);
        let answers = work.outside.counters(&work.manager, &questions).await;
        let requests = observer.decide(&work.store, &answers, now);
        *self.0.lock() = observer;

        for request in requests {
            if let Err(failure) = write(&work.manager, request).await {
                tracing::debug!(%failure, "cannot store a decision about a service; trying again");
            }
        }
        Ok(())
    }
}
