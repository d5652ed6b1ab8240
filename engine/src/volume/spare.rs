//! The hidden copies behind backups, standbys and restores, and the data that they replace.
//!
//! ## Design notes
//! The copier patches in place. So a standby node receives into its shadow, and then updates the standby copy from
//! there. One of the two is always whole, and its record says so.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::id::VolumeId;
use shoal_proto::time::Timestamp;
use shoal_proto::volume::{CopyReport, Mark};

use super::copies::{Copies, replaced};
use super::hidden::{Hidden, Key, Kind};
use super::transfer::ReadProgress;
use super::{COPIER, Description, Known, Progress, REPLACED, Record, VolumeStore, failed, name};

/// Leaves room for the end of a name that is set aside.
const LONGEST_STEM: usize = 200;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Role {
    /// The copy that restic and other nodes read, or that receives from another node.
    Shadow,
    Standby,
    Restored,
}

/// The shadows to remove when room is short.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Shadows {
    /// Those that the cluster does not need.
    Needless,
    /// Also those of standby copies, whose next update then sends all data.
    All,
}

/// The sole right to use a spare copy.
pub struct Spare {
    pub data: PathBuf,
    /// Folder for the copier's notes.
    pub notes: PathBuf,
    store: VolumeStore,
    key: Key,
    _pass: Arc<ReadProgress>,
}

/// All methods block. Each change is durable when it returns.
impl Spare {
    /// Returns the time whose data the copy has; `None` unless it is whole.
    pub fn point(&self) -> Option<Timestamp> {
        self.store
            .inner
            .copies()
            .hidden
            .get(&self.key)?
            .record
            .point
    }

    /// Must precede each write to the data.
    pub fn begin_change(&self, mark: Mark, description: &Description) -> Result<(), Failure> {
        self.change(|record| {
            record.point = None;
            record.expires_at = None;
            // A second shadow has an id of its own.
            record.mark = Some(Mark {
                id: self.key.0,
                ..mark
            });
            record.created = description.created;
            record.labels.clone_from(&description.labels);
        })
    }

    /// Records that the data is whole and flushed.
    pub fn finish(&self, at: Timestamp) -> Result<(), Failure> {
        self.change(|record| record.point = Some(at))
    }

    pub fn discard(&self) -> Result<(), Failure> {
        let discarded = self.store.inner.copies().discard(self.key);
        discarded.map_err(|error| Failure::internal(&error))
    }

    fn change(&self, change: impl FnOnce(&mut Record)) -> Result<(), Failure> {
        let mut copies = self.store.inner.copies();
        let gone = || Failure::conflict("the copy was removed, or has become the current one");
        let before = copies.hidden.get(&self.key).ok_or_else(gone)?;
        let mut copy = before.clone();
        change(&mut copy.record);
        if copy.record != before.record {
            let written = copies.inner.write_record(&copy.folder(), &copy.record);
            written.map_err(|error| failed("copy", &copy.record.name, &error))?;
            copies.insert_hidden(copy);
        }
        Ok(())
    }
}

impl Hidden {
    fn is_busy(&self) -> bool {
        self.pass.strong_count() > 0
    }
}

impl Copies<'_> {
    /// Gives the reported point its new mark. After a crash, the copy is therefore never taken for the one it replaces.
    pub(super) fn claim_point(
        &mut self,
        report: &CopyReport,
        mark: Mark,
    ) -> Result<(CopyReport, Kind), Failure> {
        let name = &report.name;
        let roles = [Role::Restored, Role::Standby, Role::Shadow].into_iter();
        let mut spares = roles.filter_map(|role| self.hidden.get(&(mark.id, Kind::Spare(role))));
        let mut copy = spares
            .find(|copy| copy.report() == *report)
            .cloned()
            .ok_or_else(|| replaced(name))?;
        if copy.is_busy() {
            return Err(Failure::unavailable(format!(
                "a copy of volume {name} is still in use"
            )));
        }

        copy.record.mark = Some(mark);
        let written = self.inner.write_record(&copy.folder(), &copy.record);
        written.map_err(|error| failed("open", name, &error))?;
        let claimed = (copy.report(), copy.key.1);
        self.insert_hidden(copy);
        Ok(claimed)
    }

    /// Lets a new move begin with the shadow, so that it sends only the difference. Returns whether there was one.
    pub(super) fn adopt_shadow(&mut self, incoming: &Hidden) -> io::Result<bool> {
        let id = incoming.key.0;
        let spare = |role| self.hidden.get(&(id, Kind::Spare(role)));
        let standby_point = spare(Role::Standby).and_then(|copy| copy.record.point);
        let is_free = |copy: &&Hidden| {
            !copy.is_busy()
                && copy.record.point <= standby_point
                && self.inner.options.root.join(copy.folder()).exists()
        };
        let Some(shadow) = spare(Role::Shadow).filter(is_free).cloned() else {
            return Ok(false);
        };
        if self.hidden.contains_key(&incoming.key) {
            return Ok(false);
        }

        self.inner.rename(&shadow.folder(), &incoming.folder())?;
        self.hidden.remove(&shadow.key);
        self.insert_hidden(incoming.clone());
        self.inner
            .write_record(&incoming.folder(), &incoming.record)?;
        Ok(true)
    }

    /// Returns whether a standby copy still has to get the shadow's point. The volumes of a task need a point in common,
    /// so this also holds for the other shadows with that point.
    fn is_awaited(&self, shadow: &Hidden) -> bool {
        let point = shadow.record.point;
        let is_ahead = |other: &Hidden| {
            let standby = self.hidden.get(&(other.key.0, Kind::Spare(Role::Standby)));
            other.key.1 == Kind::Spare(Role::Shadow)
                && other.record.point == point
                && standby.is_some_and(|standby| standby.record.point < point)
        };
        self.hidden.values().any(is_ahead)
    }

    fn can_spare(&self, shadow: &Hidden, shadows: Shadows) -> bool {
        let is_chosen = shadows == Shadows::All || !self.needs_hidden(shadow);
        is_chosen && !shadow.is_busy() && !self.is_awaited(shadow)
    }

    fn take_spare(
        &mut self,
        store: &VolumeStore,
        role: Role,
        name: &str,
        id: VolumeId,
    ) -> Result<Spare, Failure> {
        let key = (id, Kind::Spare(role));
        let record = Record {
            name: name.to_owned(),
            has_moved: true,
            ..Record::default()
        };
        let mut copy = Hidden::new(key, record);
        // Somebody may have deleted the folder to free space.
        let exists = self.inner.options.root.join(copy.folder()).exists();
        match self.hidden.get(&key).filter(|_| exists) {
            Some(known) => {
                copy.record = Record {
                    name: name.to_owned(),
                    ..known.record.clone()
                }
            }
            None => {
                let created = self.inner.create_directory(&copy.folder(), &copy.record);
                created.map_err(|error| failed("copy", name, &error))?;
            }
        }

        let pass: Arc<ReadProgress> = Arc::new(Box::new(Progress::default));
        copy.pass = Arc::downgrade(&pass);
        let data = self.inner.data_path(&copy.folder());
        self.hidden.insert(key, copy);
        Ok(Spare {
            notes: data.with_file_name(COPIER),
            data,
            store: store.clone(),
            key,
            _pass: pass,
        })
    }
}

impl VolumeStore {
    /// Returns a spare copy for each role, name and id, and creates those that are missing. Returns `None` while one of
    /// them is in use.
    pub fn take_spares(
        &self,
        wanted: &[(Role, String, VolumeId)],
    ) -> Result<Option<Vec<Spare>>, Failure> {
        let mut copies = self.inner.copies();
        for (role, name, id) in wanted {
            name::check(name)?;
            if copies
                .hidden
                .get(&(*id, Kind::Spare(*role)))
                .is_some_and(Hidden::is_busy)
            {
                return Ok(None);
            }
        }
        let taken = wanted
            .iter()
            .map(|(role, name, id)| copies.take_spare(self, *role, name, *id));
        taken.collect::<Result<_, _>>().map(Some)
    }

    /// Returns the mark of a spare copy; `None` if there is none.
    pub fn spare_mark(&self, role: Role, id: VolumeId) -> Option<Mark> {
        self.inner
            .copies()
            .hidden
            .get(&(id, Kind::Spare(role)))?
            .record
            .mark
    }

    /// Removes the shadows that the next point can make anew. Their files are deleted when this returns.
    pub fn discard_shadows(&self, shadows: Shadows) {
        let keys = Vec::from_iter(self.inner.copies().hidden.keys().copied());
        for key in keys
            .into_iter()
            .filter(|key| key.1 == Kind::Spare(Role::Shadow))
        {
            let mut copies = self.inner.copies();
            if copies
                .hidden
                .get(&key)
                .is_some_and(|copy| copies.can_spare(copy, shadows))
                && let Err(error) = copies.discard(key)
            {
                tracing::warn!(volume = %key.0, %error, "cannot remove the shadow of a volume");
            }
        }
    }

    /// Returns the labels of a volume for the data that replaces it. A new volume has none.
    pub fn describe(&self, name: &str) -> Description {
        let known = self.inner.known().get(name).cloned();
        Description {
            created: self.inner.options.clock.now(),
            labels: known.and_then(|known| known.record.labels.clone()),
        }
    }

    /// Turns a closed copy into a volume of another name, which stays until a user removes it.
    pub fn set_aside(&self, name: &str, mark: Mark) -> Result<(), Failure> {
        let mut copies = self.inner.copies();
        let known = copies.marked(name, Some(mark))?;
        known.check_movable(name)?;
        known.check_at_rest(name)?;

        let time = self
            .inner
            .options
            .clock
            .now()
            .whole_seconds()
            .to_string()
            .replace(['-', ':'], "");
        let aside = format!("{}-replaced-{time}", &name[..name.len().min(LONGEST_STEM)]);
        copies.check_free(&aside)?;
        // The labels of Compose would make it a member of its project.
        let mut record = Record {
            labels: Some([(REPLACED.to_owned(), name.to_owned())].into()),
            ..known.record
        };
        // The mark is void as soon as the folder has another name.
        self.inner
            .write_record(name, &record)
            .and_then(|()| self.inner.rename(name, &aside))
            .map_err(|error| failed("set aside", name, &error))?;
        copies.forget(name);

        record.mark = None;
        copies.insert(
            aside.clone(),
            Known {
                record,
                ..Known::default()
            },
        );
        tracing::warn!(
            volume = name,
            "the former data of the volume is now in the volume {aside}"
        );
        let opened = self.inner.set_closed(&aside, false);
        opened.map_err(|error| failed("set aside", name, &error))
    }
}
