//! Provides the folders for one pass of a move.
//!
//! ## Design notes
//! A move back does not begin with the retired copy. The copier patches in place, so the loss of the source during
//! that move would leave no whole copy at all.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use shoal_proto::error::Failure;
use shoal_proto::volume::{Description, Mark};

use super::copies::Copies;
use super::hidden::{Hidden, Kind};
use super::{AccessGuard, COPIER, Known, Record, VolumeStore, failed, name};

/// Progress of one pass.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    pub done_bytes: u64,
    pub total_bytes: u64,
}

pub(super) type ReadProgress = Box<dyn Fn() -> Progress + Send + Sync>;

/// The source of a pass. Nobody can remove the volume until this value is dropped.
#[derive(Debug)]
pub struct Outgoing {
    pub data: PathBuf,
    pub description: Description,
    _sending: AccessGuard,
}

/// The sole right to write to a partial copy.
pub struct Incoming {
    pub data: PathBuf,
    /// Folder for the copier's notes, which is deleted when the copy opens.
    pub notes: PathBuf,
    store: VolumeStore,
    copy: Hidden,
    _pass: Arc<ReadProgress>,
}

impl Incoming {
    /// Records that the copy is flushed, and equal to its closed source.
    pub fn verified(mut self, attempt: u64) -> Result<(), Failure> {
        let mut copies = self.store.inner.copies();
        let name = &self.copy.record.name;
        copies.check_free(name)?;

        let partial = self.copy.folder();
        self.copy.verified_by = Some(attempt);
        let renamed = copies.inner.rename(&partial, &self.copy.folder());
        renamed.map_err(|error| failed("receive", name, &error))?;
        copies.insert_hidden(self.copy);
        Ok(())
    }
}

impl Known {
    pub(super) fn check_movable(&self, name: &str) -> Result<(), Failure> {
        if self.is_folder() {
            return Ok(());
        }
        Err(Failure::conflict(format!(
            "volume {name} has options that mount a device or another folder: move that data yourself"
        )))
    }
}

impl Copies<'_> {
    /// Fails if a hidden copy cannot take this name.
    pub(super) fn check_free(&self, name: &str) -> Result<(), Failure> {
        name::check(name)?;
        let folder = self.inner.options.root.join(name);
        if self.known.contains_key(name)
            || self.inner.plugins.owner(name).is_some()
            || folder.symlink_metadata().is_ok()
        {
            return Err(Failure::conflict(format!(
                "the target has another volume named {name}: remove it there with `shoal volume rm {name}`, or choose \
                 another node"
            )));
        }
        Ok(())
    }

    /// Keeps the name free for a verified copy, which may already be the current one.
    pub(super) fn check_not_arriving(&self, name: &str) -> Result<(), Failure> {
        let mut verified = self
            .hidden
            .values()
            .filter(|copy| copy.verified_by.is_some());
        if verified.any(|copy| copy.record.name == name && self.needs_hidden(copy)) {
            return Err(Failure::conflict(format!(
                "volume {name} is moving to this node: try again when it has arrived"
            )));
        }
        Ok(())
    }

    /// Creates the folder of a partial copy, or takes over that of an earlier pass.
    fn prepare(&mut self, copy: &Hidden) -> io::Result<()> {
        let inner = self.inner;
        let folder = copy.folder();
        if self.adopt_shadow(copy)? {
            return Ok(());
        }
        // Somebody may have deleted the folder to free space.
        let exists = |earlier: &&mut Hidden| inner.options.root.join(earlier.folder()).exists();
        let Some(earlier) = self.hidden.get_mut(&copy.key).filter(exists) else {
            return inner.create_directory(&folder, &copy.record);
        };

        if earlier.verified_by.is_some() {
            inner.rename(&earlier.folder(), &folder)?;
            earlier.verified_by = None;
            inner.changes.send_replace(());
        }
        if earlier.record != copy.record {
            inner.write_record(&folder, &copy.record)?;
        }
        Ok(())
    }

    fn outgoing(&self, name: &str, known: Known) -> Outgoing {
        Outgoing {
            data: self.inner.data_path(name),
            description: Description {
                created: known.record.created,
                labels: known.record.labels,
            },
            _sending: known.sending.begin(),
        }
    }
}

impl VolumeStore {
    /// Checks that a volume can be the source of a point.
    pub fn begin_read(&self, name: &str, mark: Mark) -> Result<Outgoing, Failure> {
        let copies = self.inner.copies();
        let known = copies.marked(name, Some(mark))?;
        if !known.is_folder() {
            return Err(Failure::conflict(format!(
                "volume {name} has options that mount a device or another folder: save it with shoal.backup-command"
            )));
        }
        Ok(copies.outgoing(name, known))
    }

    /// Checks that a volume can move away.
    ///
    /// # Errors
    /// The kind is `Unavailable` if the data can still change during the last pass.
    pub fn begin_send(
        &self,
        name: &str,
        mark: Mark,
        is_last_pass: bool,
    ) -> Result<Outgoing, Failure> {
        let copies = self.inner.copies();
        let known = copies.marked(name, Some(mark))?;
        known.check_movable(name)?;
        let users = self.inner.users.read();
        if let Some(container) = users.as_ref().and_then(|users| users.plain_user(name)) {
            return Err(Failure::conflict(format!(
                "container {container} uses volume {name}, and belongs to no service: remove the container first"
            )));
        }
        if is_last_pass {
            known.check_at_rest(name)?;
        }
        Ok(copies.outgoing(name, known))
    }

    /// Returns the partial copy of a volume. A verified copy durably becomes a partial one first.
    pub fn begin_receive(
        &self,
        name: &str,
        mark: Mark,
        description: Description,
        progress: impl Fn() -> Progress + Send + Sync + 'static,
    ) -> Result<Incoming, Failure> {
        let key = (mark.id, Kind::Incoming);
        let mut copies = self.inner.copies();
        copies.check_free(name)?;
        if let Some(earlier) = copies.hidden.get(&key) {
            if earlier.pass.strong_count() > 0 {
                return Err(Failure::unavailable(format!(
                    "an earlier pass still writes to volume {name}"
                )));
            }
            // A restored cluster has old epochs.
            if earlier.verified_by.is_some() && earlier.record.mark > Some(mark) {
                return Err(Failure::conflict(format!(
                    "the target has newer data of volume {name} in {}: save it, and run `shoal volume prune --copies` \
                     there",
                    self.inner.data_path(&earlier.folder()).display()
                )));
            }
        }

        let record = Record {
            created: description.created,
            labels: description.labels,
            mark: Some(mark),
            name: name.to_owned(),
            has_moved: true,
            ..Record::default()
        };
        let pass: Arc<ReadProgress> = Arc::new(Box::new(progress));
        let copy = Hidden {
            pass: Arc::downgrade(&pass),
            ..Hidden::new(key, record)
        };
        copies
            .prepare(&copy)
            .map_err(|error| failed("receive", name, &error))?;
        copies.insert_hidden(copy.clone());

        let data = self.inner.data_path(&copy.folder());
        Ok(Incoming {
            notes: data.with_file_name(COPIER),
            data,
            store: self.clone(),
            copy,
            _pass: pass,
        })
    }
}
