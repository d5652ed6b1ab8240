//! The states that a cluster gives to local volumes.
//!
//! ```text
//! Partial <-> Verified --> Closed <-> Open --> Removed
//!                          Closed <-> Retired
//!    Standby, Restored --> Closed --> set aside
//! ```
//!
//! ## Design notes
//! - A copy is closed whenever it gains or loses its name. So no crash leaves an open copy with an outdated mark.
//! - Stopped containers refer to a volume only by name, and keep no copy in place. Their start fails while it is away.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::MutexGuard;
use shoal_engine_sys::fs::Directory;
use shoal_image::folders::remove_leftover;
use shoal_proto::error::Failure;
use shoal_proto::spec::is_on_own_disk;
use shoal_proto::volume::{CopyReport, CopyState, Mark, Storage};
use tokio::sync::watch;

use super::hidden::{Hidden, HiddenCopies, Kind};
use super::spare::Role;
use super::{
    AccessGuard, COPIER, Inner, Known, LOCAL, Needs, Record, StoredNeeds, VolumeStore, durable,
    failed, no_such_volume,
};

#[cfg(test)]
pub(super) mod tests;

/// All local volumes and hidden copies, locked.
pub(super) struct Copies<'a> {
    pub(super) inner: &'a Inner,
    pub(super) known: MutexGuard<'a, BTreeMap<String, Arc<Known>>>,
    pub(super) hidden: MutexGuard<'a, HiddenCopies>,
    pub(super) needs: MutexGuard<'a, StoredNeeds>,
    /// Declared after the locks, so that no container waits for a long deletion.
    pub(super) trash: Trash<'a>,
}

/// Deletes folders when it is dropped.
pub(super) struct Trash<'a> {
    root: &'a Directory,
    pub(super) folders: Vec<String>,
}

impl Drop for Trash<'_> {
    fn drop(&mut self) {
        for folder in &self.folders {
            remove_leftover(self.root, OsStr::new(folder));
        }
    }
}

impl Inner {
    pub(super) fn copies(&self) -> Copies<'_> {
        Copies {
            inner: self,
            known: self.known(),
            hidden: self.hidden.lock(),
            needs: self.needs.lock(),
            trash: Trash {
                root: &self.root,
                folders: Vec::new(),
            },
        }
    }
}

impl Known {
    pub(super) fn state(&self) -> CopyState {
        match self.is_closed {
            true => CopyState::Closed,
            false => CopyState::Open,
        }
    }

    fn report(&self, name: &str) -> CopyReport {
        let storage = match &self.record.options {
            Some(options) if !is_on_own_disk(LOCAL, options) => Storage::Shared,
            _ if self.is_folder() => Storage::Folder,
            _ => Storage::Mounted,
        };
        CopyReport {
            name: name.to_owned(),
            mark: self.record.mark,
            state: self.state(),
            storage,
        }
    }

    pub(super) fn is_folder(&self) -> bool {
        self.source.is_none() && !self.has_lost_options
    }

    /// Fails unless the data cannot change any more.
    pub(super) fn check_at_rest(&self, name: &str) -> Result<(), Failure> {
        // The mount of a share may hang while it has this lock.
        let mounted_for = self.mounted_for.try_lock();
        let reason = if !self.is_closed {
            "is still open"
        } else if mounted_for.is_none_or(|containers| !containers.is_empty()) {
            "is still in use by a running container"
        } else if self.file_access.is_active() {
            "is still in use by a copy to or from a container"
        } else {
            return Ok(());
        };
        Err(Failure::unavailable(format!("volume {name} {reason}")))
    }
}

pub(super) fn replaced(name: &str) -> Failure {
    Failure::conflict(format!("volume {name} was removed or replaced"))
}

impl Copies<'_> {
    /// A slot may keep an anonymous volume, and a service may mount one by its name.
    fn is_named(&self, name: &str, known: &Known) -> bool {
        !known.record.is_anonymous()
            || known.record.is_kept()
            || known.record.mark.is_some()
            || self.needs.has_volume(name, known)
    }

    pub(super) fn named(&self) -> impl Iterator<Item = (&String, &Arc<Known>)> {
        self.known
            .iter()
            .filter(|(name, known)| self.is_named(name, known))
    }

    pub(super) fn needs_volume(&self, name: &str) -> bool {
        let known = self.known.get(name);
        known.is_some_and(|known| self.needs.has_volume(name, known))
    }

    pub(super) fn insert(&mut self, name: String, known: Known) {
        if self.is_named(&name, &known) {
            self.inner.changes.send_replace(());
        }
        self.known.insert(name, Arc::new(known));
    }

    pub(super) fn forget(&mut self, name: &str) {
        let known = self.known.remove(name);
        if known.is_some_and(|known| self.is_named(name, &known)) {
            self.inner.changes.send_replace(());
        }
    }

    pub(super) fn marked(&self, name: &str, mark: Option<Mark>) -> Result<Known, Failure> {
        match self.known.get(name) {
            Some(known) if known.record.mark == mark => Ok(Known::clone(known)),
            _ => Err(replaced(name)),
        }
    }

    /// Lets a container use a volume. A plain folder counts as mounted from here on, so no closing comes in between.
    pub(super) fn admit(
        &self,
        name: &str,
        container: &str,
        is_running: bool,
    ) -> Result<Arc<Known>, Failure> {
        let known = self.known.get(name).ok_or_else(|| no_such_volume(name))?;
        self.inner.check_options(name, known)?;
        if known.is_closed && !is_running {
            return Err(Failure::conflict(format!(
                "volume {name} is closed, because it is moving or another node has the current data: see \
                 `shoal volume ls --cluster`"
            )));
        }
        if known.source.is_none() {
            known.mounted_for.lock().insert(container.to_owned());
        }
        Ok(Arc::clone(known))
    }

    /// Turns a whole hidden copy into a closed volume.
    fn reveal(&mut self, report: &CopyReport, kind: Kind) -> Result<(), Failure> {
        let name = &report.name;
        let copy = report
            .mark
            .and_then(|mark| self.hidden.get(&(mark.id, kind)));
        let copy = copy.filter(|copy| copy.report() == *report);
        let copy = copy.cloned().ok_or_else(|| replaced(name))?;
        self.check_free(name)?;

        let folder = copy.folder();
        let reveal = || {
            self.inner
                .open_folder(&folder)?
                .remove_tree(OsStr::new(COPIER))?;
            self.inner.set_closed(&folder, true)?;
            self.inner.rename(&folder, name)
        };
        reveal().map_err(|error| failed("open", name, &error))?;

        self.hidden.remove(&copy.key);
        let known = Known {
            record: copy.record,
            is_closed: true,
            ..Known::default()
        };
        self.insert(name.clone(), known);
        Ok(())
    }

    fn open(&mut self, name: &str, mut known: Known, mark: Mark) -> io::Result<()> {
        self.discard((mark.id, Kind::Tombstone))?;
        self.discard((mark.id, Kind::Spare(Role::Standby)))?;
        if known.record.mark.is_none() {
            // The creation of a volume does not wait for the disk.
            durable::sync(&self.inner.root)?;
        }

        let record = Record {
            mark: Some(mark),
            name: name.to_owned(),
            expires_at: None,
            point: None,
            ..known.record.clone()
        };
        if record != known.record {
            self.inner.write_record(name, &record)?;
            known.record = record;
            self.insert(name.to_owned(), known.clone());
        }
        self.set_closed(name, known, false)
    }

    fn set_closed(&mut self, name: &str, known: Known, is_closed: bool) -> io::Result<()> {
        self.inner.set_closed(name, is_closed)?;
        self.insert(name.to_owned(), Known { is_closed, ..known });
        Ok(())
    }
}

/// Each change is durable when it returns, and fails if the copy is no longer the reported one.
impl VolumeStore {
    /// Returns the named volumes, the hidden copies and the tombstones, without reading the disk.
    pub fn copies(&self) -> Vec<CopyReport> {
        let copies = self.inner.copies();
        let named = copies.named().map(|(name, known)| known.report(name));
        let counts = |copy: &&Hidden| {
            let is_in_work = matches!(copy.key.1, Kind::Spare(_)) && copy.record.point.is_none();
            copy.record.mark.is_some() && !is_in_work && !copies.is_superseded(copy)
        };
        let hidden = copies.hidden.values().filter(counts);
        named.chain(hidden.map(Hidden::report)).collect()
    }

    /// Signals each change of [`Self::copies`]. Does not block.
    pub fn changes(&self) -> watch::Receiver<()> {
        self.inner.changes.subscribe()
    }

    /// Gives a whole copy the mark and its name, and lets containers use it.
    pub fn open_copy(&self, copy: &CopyReport, mark: Mark) -> Result<(), Failure> {
        let name = &copy.name;
        let mut copies = self.inner.copies();
        let mut found = copy.mark;
        match copy.state {
            CopyState::Open | CopyState::Closed => {}
            CopyState::Standby { .. } | CopyState::Restored { .. } => {
                let (point, kind) = copies.claim_point(copy, mark)?;
                copies.reveal(&point, kind)?;
                found = Some(mark);
            }
            CopyState::Verified { .. } => copies.reveal(copy, Kind::Incoming)?,
            CopyState::Retired => copies.reveal(copy, Kind::Retired)?,
            CopyState::Partial | CopyState::Removed => {
                return Err(Failure::conflict(format!(
                    "this node has no whole copy of volume {name}"
                )));
            }
        }

        let known = copies.marked(name, found)?;
        // A new record would hide the loss.
        self.inner.check_options(name, &known)?;
        let opened = copies.open(name, known, mark);
        opened.map_err(|error| failed("open", name, &error))
    }

    /// Lets no further container use the volume. Running containers keep it, and hold up a last pass and a retirement.
    pub fn close_copy(&self, name: &str, mark: Mark) -> Result<(), Failure> {
        let mut copies = self.inner.copies();
        let known = copies.marked(name, Some(mark))?;
        let closed = copies.set_closed(name, known, true);
        closed.map_err(|error| failed("close", name, &error))
    }

    /// Hides a closed volume. It replaces the copy that an earlier move has retired.
    pub fn retire_copy(&self, name: &str, mark: Mark) -> Result<(), Failure> {
        let mut copies = self.inner.copies();
        let known = copies.marked(name, Some(mark))?;
        known.check_movable(name)?;
        known.check_at_rest(name)?;

        let retired = Hidden::new((mark.id, Kind::Retired), known.record);
        copies
            .discard(retired.key)
            .and_then(|()| self.inner.rename(name, &retired.folder()))
            .map_err(|error| failed("retire", name, &error))?;
        copies.forget(name);
        copies.insert_hidden(retired);
        Ok(())
    }

    pub fn drop_tombstone(&self, name: &str, mark: Mark) -> Result<(), Failure> {
        let discarded = self.inner.copies().discard((mark.id, Kind::Tombstone));
        discarded.map_err(|error| failed("forget", name, &error))
    }

    /// Opens all closed volumes, and lets the hidden copies expire, except for standby copies. The marks and the
    /// protection from prunes stay, because tasks may wait until the node joins again.
    pub fn leave_cluster(&self) -> Result<(), Failure> {
        let copies = self.inner.copies();
        let needed = copies.known.keys().filter(|name| copies.needs_volume(name));
        let needs = Needs {
            names: needed.cloned().collect(),
            ..Needs::default()
        };
        drop(copies);

        let mut result = self.store_needs(needs, false);
        // A week that has begun in this cluster must not go on in the next one.
        self.expire_copies();
        for copy in self.copies() {
            if let (CopyState::Closed, Some(mark)) = (copy.state, copy.mark) {
                result = result.and(self.open_copy(&copy, mark));
            }
        }
        result
    }

    /// Returns the folder with the data; `None` for the volume of a plugin, and for one that mounts a file system.
    pub(crate) fn own_folder(&self, name: &str) -> Option<PathBuf> {
        let known = self.inner.get(name).ok()?;
        known.is_folder().then(|| self.inner.data_path(name))
    }

    /// Returns whether the data came from another node. No image fills such a volume, even if it is empty.
    pub(crate) fn has_moved(&self, name: &str) -> bool {
        self.inner
            .get(name)
            .is_ok_and(|known| known.record.has_moved)
    }

    /// Announces access to the files that can outlast a mount. Returns `None` unless the volume is local.
    pub(crate) fn access_files(&self, name: &str) -> Option<AccessGuard> {
        Some(self.inner.known().get(name)?.file_access.begin())
    }
}
