//! Takes backups, updates standby copies and prunes, by giving orders to the nodes. The commands of users take the same
//! steps, on any manager.

mod check;
mod nodes;
mod reporter;
mod restore_orders;
mod run;
mod tags;

use shoal_manager_core::data::backups::{Subject, turns};
use shoal_manager_core::store::Store;
use shoal_proto::control::ControlRequest;
use shoal_proto::error::Failure;
use shoal_proto::object::backup::BackupRequest;
use shoal_proto::time::Timestamp;

pub use self::check::{check, compare, repair};
pub use self::nodes::{Ended, Nodes, follow, repository, repository_id, target_in};
pub use self::reporter::Reporter;
pub use self::restore_orders::{Found, restore, try_out};
pub use self::run::{STATE, perform, prune, pseudo_item, size};
pub use self::tags::{output_name, snapshot, snapshots};
use super::{Duty, Work, once, write};

/// Keeps the records of the runs and the choice of standby nodes up to date.
#[derive(Default)]
pub(super) struct Review;

impl Duty for Review {
    const NAME: &str = "review of backups";
    type Job = ();

    fn due(_: &Store, _: Timestamp, running: &[()]) -> Vec<()> {
        once(running)
    }

    fn acts_outside((): &()) -> bool {
        false
    }

    async fn work(&self, work: Work, (): ()) -> Result<(), Failure> {
        let request = ControlRequest::Backups(BackupRequest::Review);
        write(&work.manager, request).await
    }
}

#[derive(Default)]
pub(super) struct Runs;

impl Duty for Runs {
    const NAME: &str = "backups";
    type Job = Subject;

    fn due(store: &Store, now: Timestamp, running: &[Subject]) -> Vec<Subject> {
        turns::due(store, now, running)
    }

    async fn work(&self, work: Work, subject: Subject) -> Result<(), Failure> {
        let nodes = Nodes {
            manager: work.manager,
            outside: work.outside,
        };
        let runs = subject.runs(&work.store);
        let is_first = runs.is_none_or(|runs| runs.failure.is_none());
        let result = perform(&nodes, &work.store, &subject, &Reporter::default()).await?;
        if let Err(failure) = result
            && is_first
        {
            let (of, chore) = (subject.name(), subject.chore);
            tracing::warn!(of, ?chore, %failure, "a scheduled run has failed; trying again");
        }
        Ok(())
    }
}
