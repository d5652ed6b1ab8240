//! The volumes of a host, which survive kills and power cuts, and the writes that their containers have acknowledged.
//!
//! A copy contains the number of its writes. Before each write, a database compares that number with the ledger. So
//! an empty start, a lost write and a second writable copy all show at once.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use shoal_proto::error::Failure;
use shoal_proto::object::Task;
use shoal_proto::object::backup::order::Item;
use shoal_proto::spec::Mount;
use shoal_proto::time::Timestamp;
use shoal_proto::volume::{CopyReport, CopyState, Mark, Storage};
use tokio::sync::Notify;

use crate::checks::{Data, Violation};

/// The volumes that only single replicas with the affinity `follow` mount.
pub(crate) const GUARDED: [&str; 2] = ["db-rows", "db-log"];
/// Two further such volumes, which have backups and a standby copy.
pub(crate) const PROTECTED: [&str; 2] = ["vault-log", "vault-rows"];

pub(crate) fn is_guarded(name: &str) -> bool {
    GUARDED.contains(&name) || PROTECTED.contains(&name)
}

/// The number of writes in each volume, by its name.
pub(crate) type Rows = BTreeMap<String, u64>;

/// Shared by all hosts.
#[derive(Debug, Default)]
pub(crate) struct Ledger {
    /// Number of writes to each guarded volume.
    pub(crate) acknowledged: Mutex<Rows>,
    /// The same for the volumes of the removed vault, which a restore of the cluster can bring back.
    pub(crate) shelved: Mutex<Rows>,
    /// Number of the vault's writes at each time at which a manager has asked for a point, by that manager's clock.
    pub(crate) acknowledged_at: Mutex<BTreeMap<Timestamp, u64>>,
    /// The standby copy or restored copy of each volume that was opened last.
    pub(crate) promoted: Mutex<BTreeMap<String, Promoted>>,
    /// The stamp in each volume on shared storage.
    pub(crate) shares: Mutex<Rows>,
    pub(crate) data: Mutex<Data>,
    pub(crate) violation: OnceLock<Violation>,
}

impl Ledger {
    pub(crate) fn note_time(&self, now: Timestamp) {
        let writes = self.acknowledged.lock().get(PROTECTED[0]).copied();
        self.acknowledged_at.lock().insert(now, writes.unwrap_or(0));
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Promoted {
    /// The mark that the copy has got.
    pub(crate) mark: Mark,
    pub(crate) at: Timestamp,
    pub(crate) writes: u64,
}

/// A standby node receives into its shadow, and updates the standby copy from there.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Spare {
    Shadow,
    Standby,
}

#[derive(Debug, Clone)]
pub(crate) struct StoredCopy {
    pub(crate) report: CopyReport,
    /// The number of writes in a guarded volume, and the stamp of the last write in others; see [`Data`].
    pub(crate) writes: u64,
    pub(crate) spare: Option<Spare>,
    /// Whether the volume is unnamed, and not known to be changed. No report has it, and it goes with its container.
    pub(crate) is_anonymous: bool,
}

impl StoredCopy {
    pub(crate) fn empty(name: &str) -> Self {
        let report = CopyReport {
            name: name.to_owned(),
            mark: None,
            state: CopyState::Open,
            storage: Storage::Folder,
        };
        Self {
            report,
            writes: 0,
            spare: None,
            is_anonymous: false,
        }
    }

    pub(crate) fn is_spare(&self, kind: Spare, volume: Mark) -> bool {
        self.spare == Some(kind) && self.report.mark.is_some_and(|mark| mark.id == volume.id)
    }

    pub(crate) fn is_visible_as(&self, name: &str) -> bool {
        self.report.name == name && matches!(self.report.state, CopyState::Open | CopyState::Closed)
    }
}

#[derive(Debug, Default)]
pub(crate) struct Volumes {
    pub(crate) ledger: Arc<Ledger>,
    pub(crate) copies: Mutex<Vec<StoredCopy>>,
    /// The stamp in each bound folder.
    pub(crate) binds: Mutex<Rows>,
    pub(crate) changed: Notify,
    /// Held by the order that works on the spare copies.
    pub(crate) spares: tokio::sync::Mutex<()>,
}

/// Expands the only template that the workload uses.
pub(crate) fn source(mount: &Mount, slot: u64) -> String {
    mount.source.replace("{{.Task.Slot}}", &slot.to_string())
}

/// Returns the names of the named volumes that a task has on its host.
pub(crate) fn names(task: &Task) -> impl Iterator<Item = String> {
    let mounts = task.spec.container.named_volumes();
    mounts.map(|mount| source(mount, task.slot))
}

impl Volumes {
    pub(crate) fn visible(&self, name: &str) -> Option<StoredCopy> {
        let copies = self.copies.lock();
        copies.iter().find(|copy| copy.is_visible_as(name)).cloned()
    }

    /// Returns the time and the writes of a whole spare copy.
    pub(crate) fn spare(&self, kind: Spare, item: &Item) -> Option<(Timestamp, u64)> {
        let copies = self.copies.lock();
        let copy = copies.iter().find(|copy| copy.is_spare(kind, item.mark))?;
        Some((copy.report.state.point_for(Timestamp::ZERO)?, copy.writes))
    }

    /// `point` is `None` while the copy changes. The engine reports no such copy.
    pub(crate) fn set_spare(&self, kind: Spare, item: &Item, point: Option<(Timestamp, u64)>) {
        let mut copies = self.copies.lock();
        copies.retain(|copy| !copy.is_spare(kind, item.mark));
        if let Some((at, writes)) = point {
            let mut copy = StoredCopy::empty(&item.name);
            copy.report.mark = Some(item.mark);
            copy.report.state = CopyState::Standby { at };
            copy.writes = writes;
            copy.spare = Some(kind);
            copies.push(copy);
        }
        self.changed.notify_one();
    }

    /// Replaces the restored copy of a volume.
    pub(crate) fn set_restored(&self, item: &Item, at: Timestamp, writes: u64) {
        let mut copy = StoredCopy::empty(&item.name);
        copy.report.mark = Some(item.mark);
        copy.report.state = CopyState::Restored { at };
        copy.writes = writes;

        let mut copies = self.copies.lock();
        copies.retain(|one| {
            one.report.name != item.name || !matches!(one.report.state, CopyState::Restored { .. })
        });
        copies.push(copy);
        self.changed.notify_one();
    }

    /// Creates missing volumes, and refuses closed ones, as the engine does.
    pub(crate) fn mount(&self, task: &Task) -> Result<(), Failure> {
        for name in names(task) {
            match self.visible(&name).map(|copy| copy.report.state) {
                Some(CopyState::Open) => {}
                Some(_) => return Err(Failure::invalid(format!("volume {name} is closed"))),
                None => {
                    self.copies.lock().push(StoredCopy::empty(&name));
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
        for name in names(task).filter(|name| is_guarded(name)) {
            let shelved = self.ledger.shelved.lock().get(&name).copied().unwrap_or(0);
            let acknowledged = ledger.entry(name.clone()).or_insert(shelved);
            match copies.iter_mut().find(|copy| copy.is_visible_as(&name)) {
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
