//! The unnamed volumes, binds and shared storage of a container. The path of a mount decides when the program writes.

use rand::RngExt;
use rand::rngs::StdRng;
use shoal_proto::error::Failure;
use shoal_proto::object::Task;
use shoal_proto::spec::{Mount, MountKind, is_scratch_path};
use shoal_proto::volume::{CopyState, Found, FoundKind};

use crate::volumes::{StoredCopy, Volumes, source};

/// The program writes to this path all the time.
pub(crate) const WRITTEN: &str = "/written";
/// The program reads this path at its start, and writes to it only at an orderly stop, as Redis does.
pub(crate) const DUMPED: &str = "/dumped";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Moment {
    Start,
    Running,
    Stop,
}

/// Belongs to the container, and so outlives the daemon.
#[derive(Debug, Clone, Default)]
pub(super) struct Mounts {
    unnamed: Vec<Found>,
    pub(super) found: Vec<Found>,
}

/// Returns whether the program of a task writes to one of the two paths.
pub(crate) fn has_data(task: &Task) -> bool {
    let mut mounts = task.spec.container.mounts.iter();
    mounts.any(|mount| [WRITTEN, DUMPED].contains(&mount.target.as_str()))
}

fn is_unnamed(mount: &Mount) -> bool {
    mount.kind == MountKind::Volume && mount.source.is_empty() && !is_scratch_path(&mount.target)
}

/// Returns whether a mount of the task may hold data that is not among `found`.
pub(super) fn may_find(task: &Task, found: &[Found]) -> bool {
    let is_found = |mount: &Mount| {
        let mut held = found.iter().filter(|one| one.kind != FoundKind::Renewed);
        held.any(|one| one.target == mount.target)
    };
    let mut mounts = task.spec.container.mounts.iter();
    mounts.any(|mount| (is_unnamed(mount) || mount.is_written_bind()) && !is_found(mount))
}

fn found_at(mount: &Mount, kind: FoundKind, source: String) -> Found {
    Found {
        kind,
        source,
        target: mount.target.clone(),
    }
}

impl Mounts {
    pub(super) fn new(task: &Task, volumes: &Volumes, random: &mut StdRng) -> Self {
        let mut mounts = Self::default();
        for mount in &task.spec.container.mounts {
            if mount.is_written_bind() {
                let bind = found_at(mount, FoundKind::Bind, source(mount, task.slot));
                mounts.found.push(bind);
            } else if is_unnamed(mount) && !mounts.take_offer(task, mount, volumes) {
                let [high, low] = [random.random::<u128>(), random.random()];
                let name = format!("{high:032x}{low:032x}");
                let mut copy = StoredCopy::empty(&name);
                copy.is_anonymous = true;
                volumes.copies.lock().push(copy);
                mounts
                    .unnamed
                    .push(found_at(mount, FoundKind::Unnamed, name));
            }
        }
        mounts
    }

    /// Returns whether the host has one of the slot's volumes for this mount. All images have the same files.
    fn take_offer(&mut self, task: &Task, mount: &Mount, volumes: &Volumes) -> bool {
        let offers = task.slot_volumes.iter();
        for offer in offers.filter(|offer| offer.target == mount.target) {
            if volumes.visible(&offer.source).is_some() {
                self.unnamed.push(offer.clone());
                self.found.push(offer.clone());
                return true;
            }
            let renewed = found_at(mount, FoundKind::Renewed, offer.source.clone());
            self.found.push(renewed);
        }
        false
    }

    pub(super) fn has_unnamed(&self, name: &str) -> bool {
        self.unnamed.iter().any(|one| one.source == name)
    }

    pub(super) fn check_open(&self, volumes: &Volumes) -> Result<(), Failure> {
        for Found { source: name, .. } in &self.unnamed {
            if volumes.visible(name).map(|copy| copy.report.state) != Some(CopyState::Open) {
                return Err(Failure::invalid(format!("volume {name} is not open")));
            }
        }
        Ok(())
    }

    /// Keeps the unnamed volumes that have changed.
    pub(super) fn look(&mut self, volumes: &Volumes) {
        let mut copies = volumes.copies.lock();
        for own in &self.unnamed {
            let copy = copies.iter_mut().find(|one| one.is_visible_as(&own.source));
            if let Some(copy) = copy.filter(|copy| copy.is_anonymous && copy.writes > 0) {
                copy.is_anonymous = false;
                self.found.push(own.clone());
                volumes.changed.notify_one();
            }
        }
    }

    /// Deletes the unnamed volumes that the host does not keep.
    pub(super) fn release(&self, volumes: &Volumes) {
        let mut copies = volumes.copies.lock();
        copies.retain(|copy| !copy.is_anonymous || !self.has_unnamed(&copy.report.name));
    }

    /// Lets the program read or write its data.
    pub(super) fn access(&self, task: &Task, volumes: &Volumes, moment: Moment) {
        let ledger = &volumes.ledger;
        for mount in &task.spec.container.mounts {
            let writes = match mount.target.as_str() {
                WRITTEN => true,
                DUMPED if moment != Moment::Running => moment == Moment::Stop,
                _ => continue,
            };
            let own = self.unnamed.iter().find(|one| one.target == mount.target);
            let name = own.map_or_else(|| source(mount, task.slot), |one| one.source.clone());
            let touch = |content: &mut u64| {
                let result = ledger.data.lock().access(task, &name, content, writes);
                if let Err(violation) = result {
                    ledger.violation.get_or_init(|| violation);
                }
            };

            if mount.kind == MountKind::Bind {
                touch(volumes.binds.lock().entry(name.clone()).or_default());
            } else if mount.is_written_share() {
                touch(ledger.shares.lock().entry(name.clone()).or_default());
            } else {
                let mut copies = volumes.copies.lock();
                if let Some(copy) = copies.iter_mut().find(|copy| copy.is_visible_as(&name)) {
                    touch(&mut copy.writes);
                }
            }
        }
    }
}
