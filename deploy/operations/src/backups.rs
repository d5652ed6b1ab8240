//! A manager's part in backups, standby copies and restores: it gives the orders of `shoal-backup` to the nodes.
//!
//! ## Design notes
//! A target is one repository, so a restore finds a volume by its name, even if the cluster has forgotten it. Restic's
//! own locks keep the runs of several managers apart.

mod call;
mod catalog;
mod keys;
mod password;
mod restore;
mod run;
mod schedule;
mod site;
mod target;

use std::sync::Arc;

use shoal_backup::Worker;

pub use self::call::Reporter;
pub use self::catalog::Selection;
pub use self::restore::{Wish, promotion};
pub use self::target::list_targets;
use crate::admission::Admission;

pub struct Backups {
    pub worker: Arc<Worker>,
    pub admission: Arc<Admission>,
}
