//! The commands about backups, standby copies and restores. `manager/src/duty/backups.rs` has the steps of a run.
//!
//! ## Design notes
//! A target is one repository, so a restore finds a volume by its name, even if the cluster has forgotten it. Restic's
//! own locks keep the runs of several managers apart.

mod catalog;
mod commands;
mod default_target;
mod keys;
mod password;
mod restore_request;
mod site;
mod target;

use std::sync::Arc;

use shoal_backup::Worker;
use shoal_manager::ManagerHandle;
use shoal_manager::duty::backups::Nodes;
pub use shoal_manager::duty::backups::Reporter;

pub use self::catalog::Selection;
pub use self::restore_request::{Wish, promotion};
pub use self::target::list_targets;
use crate::admission::Admission;
use crate::outside::RealOutside;

pub struct Backups {
    pub worker: Arc<Worker>,
    pub admission: Arc<Admission>,
}

impl Backups {
    fn nodes(&self, manager: &ManagerHandle) -> Nodes {
        let outside = RealOutside {
            engine: self.admission.engine.clone(),
            worker: Arc::clone(&self.worker),
        };
        Nodes {
            manager: manager.clone(),
            outside: Arc::new(outside),
        }
    }
}
