//! The driver of the leader's duties: the work that follows from the store, but takes time or needs the world outside.
//!
//! A [`Duty`] says which jobs are due, and carries one out. It reaches nodes and servers only through [`Outside`], so
//! the simulation runs it, too. [`start`] lists all duties.
//!
//! ## Design notes
//! A job can be dropped at any point, as when its term ends. It stays due until the store has its result, so the next
//! leader goes on from there.

pub mod backups;
mod certificates;
mod decisions;
mod deliveries;
mod outside;
pub mod problems;

use std::panic::AssertUnwindSafe;
use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use shoal_manager_core::store::Store;
use shoal_proto::control::ControlRequest;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::object::rollout::note::{MANAGERS, Note};
use shoal_proto::time::Timestamp;
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

pub use self::outside::{Authority, Events, Outside, Rebuff, async_trait};
use crate::inner::ManagerHandle;

const PERIOD: Duration = Duration::from_secs(1);
/// A job that could not store its result is still due, and would otherwise repeat at once.
const PAUSE_AFTER_FAILURE: Duration = Duration::from_secs(5);

/// Starts all duties. `manager` writes only in the present term, and `loops` ends with that term.
pub(crate) fn start(loops: &mut JoinSet<()>, manager: &ManagerHandle) {
    let Some(outside) = &manager.inner.options.outside else {
        return;
    };
    loops.spawn(Driver::<backups::Review>::run(manager, outside));
    loops.spawn(Driver::<backups::Runs>::run(manager, outside));
    loops.spawn(Driver::<certificates::Certificates>::run(manager, outside));
    loops.spawn(Driver::<decisions::Decisions>::run(manager, outside));
    loops.spawn(Driver::<problems::Ledger>::run(manager, outside));
    loops.spawn(Driver::<deliveries::Deliveries>::run(manager, outside));
}

/// The value lasts for one term, and holds what the jobs share.
trait Duty: Default + Send + Sync + 'static {
    const NAME: &str;
    type Job: Clone + Send + 'static;

    /// Returns the jobs to begin beside the running ones.
    fn due(store: &Store, now: Timestamp, running: &[Self::Job]) -> Vec<Self::Job>;

    /// Carries a job out, and stores its result. Fails if the result is not stored.
    fn work(&self, work: Work, job: Self::Job) -> impl Future<Output = Result<(), Failure>> + Send;

    /// Returns whether a job changes more than the store. No term can take that back, so such a job begins only after
    /// a majority has confirmed the leader. It never begins before a restore is confirmed, because the original cluster
    /// may still run.
    fn acts_outside(_: &Self::Job) -> bool {
        true
    }

    /// Returns whether a running job may go on.
    fn is_wanted(_: &Self::Job, _: &Store) -> bool {
        true
    }

    /// Waits until it is time to look for due jobs again.
    fn pause(_: &ManagerHandle) -> impl Future<Output = ()> + Send {
        sleep(PERIOD)
    }
}

/// The means of one job.
struct Work {
    /// Writes only in the term of the job, and forwards nothing.
    manager: ManagerHandle,
    outside: Arc<dyn Outside>,
    /// The state in which the job was due.
    store: Store,
}

async fn write(manager: &ManagerHandle, request: ControlRequest) -> Result<(), Failure> {
    let author = MANAGERS.to_owned();
    manager
        .control_as(author, Note::default(), request)
        .await
        .map(drop)
}

/// The plan of a duty that has one job in each period.
fn once(running: &[()]) -> Vec<()> {
    Vec::from_iter(running.is_empty().then_some(()))
}

struct Driver<D: Duty> {
    duty: Arc<D>,
    manager: ManagerHandle,
    outside: Arc<dyn Outside>,
    running: Vec<(D::Job, AbortOnDropHandle<()>)>,
}

impl<D: Duty> Driver<D> {
    /// Runs until the end of all duties, or until the caller drops the future. Both cancel the jobs.
    fn run(
        manager: &ManagerHandle,
        outside: &Arc<dyn Outside>,
    ) -> impl Future<Output = ()> + Send + use<D> {
        let mut driver = Self {
            duty: Arc::default(),
            manager: manager.clone(),
            outside: Arc::clone(outside),
            running: Vec::new(),
        };
        let end = manager.inner.options.end_of_duties.clone();
        async move { while end.run_until_cancelled(driver.turn()).await.is_some() {} }
    }

    async fn turn(&mut self) {
        D::pause(&self.manager).await;
        survive(D::NAME, self.look()).await;
    }

    async fn look(&mut self) -> Result<(), Failure> {
        // A job stores its result before it ends, so the state that is read next has that result.
        self.running.retain(|(_, task)| !task.is_finished());
        let store = self.manager.local();
        self.running.retain(|(job, _)| D::is_wanted(job, &store));

        let running = Vec::from_iter(self.running.iter().map(|(job, _)| job.clone()));
        let mut jobs = D::due(&store, self.manager.now(), &running);
        jobs.retain(|job| !D::acts_outside(job) || !store.is_unconfirmed());
        if jobs.iter().any(D::acts_outside) {
            self.manager.confirm_term().await?;
        }

        for job in jobs {
            let work = Work {
                manager: self.manager.clone(),
                outside: Arc::clone(&self.outside),
                store: store.clone(),
            };
            let duty = Arc::clone(&self.duty);
            let own = job.clone();
            let task = tokio::spawn(survive(D::NAME, async move { duty.work(work, own).await }));
            self.running.push((job, AbortOnDropHandle::new(task)));
        }
        Ok(())
    }
}

/// Runs a step of a duty. After a failure or a panic it pauses, and other jobs and duties go on.
async fn survive(duty: &str, step: impl Future<Output = Result<(), Failure>>) {
    match AssertUnwindSafe(step).catch_unwind().await {
        Ok(Ok(())) => return,
        // The log already tells of a missing majority.
        Ok(Err(failure)) if failure.kind == ErrorKind::Unavailable => {
            tracing::debug!(duty, %failure, "a duty of the leader has to wait");
        }
        Ok(Err(failure)) => {
            tracing::warn!(duty, %failure, "a duty of the leader has failed; trying again");
        }
        Err(_) => tracing::error!(duty, "a duty of the leader has a defect; trying again"),
    }
    sleep(PAUSE_AFTER_FAILURE).await;
}
