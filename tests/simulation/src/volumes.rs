//! The volumes of a host, which survive kills and power cuts, and the writes that their containers have acknowledged.
//!
//! A copy contains the number of its writes. Before each write, a database compares that number with the ledger. So
//! an empty start, a lost write and a second writable copy all show at once.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use shoal_proto::error::Failure;
use shoal_proto::object::Task;
use shoal_proto::volume::{CopyReport, CopyState, Storage};
use tokio::sync::Notify;

use crate::checks::Violation;

/// The volumes that only single replicas with the affinity `follow` mount.
pub(crate) const GUARDED: [&str; 2] = ["db-rows", "db-log"];

/// Shared by all hosts.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// Number of writes to each guarded volume.
    pub(crate) acknowledged: Mutex<BTreeMap<String, u64>>,
    pub(crate) violation: OnceLock<Violation>,
}

#[derive(Debug, Clone)]
pub(crate) struct StoredCopy {
    pub(crate) report: CopyReport,
    pub(crate) writes: u64,
}

impl StoredCopy {
    pub(crate) fn empty(name: &str) -> Self {
        let report = CopyReport {
            name: name.to_owned(),
            mark: None,
            state: CopyState::Open,
            storage: Storage::Folder,
        };
        Self { report, writes: 0 }
    }

    pub(crate) fn is_visible_as(&self, name: &str) -> bool {
        self.report.name == name && matches!(self.report.state, CopyState::Open | CopyState::Closed)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Volumes {
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) copies: Mutex<Vec<StoredCopy>>,
    pub(crate) changed: Notify,
}

pub(crate) fn names(task: &Task) -> impl Iterator<Item = &String> {
    task.spec.container.mounts.iter().map(|mount| &mount.source)
}

impl Volumes {
    pub(crate) fn visible(&self, name: &str) -> Option<StoredCopy> {
        let copies = self.copies.lock();
        copies.iter().find(|copy| copy.is_visible_as(name)).cloned()
    }

    /// Creates missing volumes, and refuses closed ones, as the engine does.
    pub(crate) fn mount(&self, task: &Task) -> Result<(), Failure> {
        for name in names(task) {
            match self.visible(name).map(|copy| copy.report.state) {
                Some(CopyState::Open) => {}
                Some(_) => return Err(Failure::invalid(format!("volume {name} is closed"))),
                None => {
                    self.copies.lock().push(StoredCopy::empty(name));
                    self.changed.notify_one();
                }
            }
        }
        Ok(())
    }

    /// Lets the container of a task acknowledge one write to each of its guarded volumes.
    pub(crate) fn write(&self, task: &Task) {
        let mut copies = self.copies.lock();
        let mut ledger = self.ledger.acknowledged.lock();
        for name in names(task).filter(|name| GUARDED.contains(&name.as_str())) {
            let acknowledged = ledger.entry(name.clone()).or_default();
            match copies.iter_mut().find(|copy| copy.is_visible_as(name)) {
                Some(copy) if copy.writes == *acknowledged => {
                    copy.writes += 1;
                    *acknowledged += 1;
                }
                copy => {
                    let found = copy.map_or(0, |copy| copy.writes);
                    let text = format!(
                        "{} finds {found} of {acknowledged} writes in {name}",
                        task.name()
                    );
                    self.ledger
                        .violation
                        .get_or_init(|| Violation::new("data", text));
                }
            }
        }
    }
}
