//! Anonymous volumes that outlive their containers, because a slot of a service has data in them.
//!
//! ## Design notes
//! Labels mark a kept volume, because they travel with moves and standby copies.

use std::collections::BTreeMap;

use shoal_image::Digest;
use shoal_proto::error::Failure;
use shoal_proto::time::Timestamp;

use super::copies::Copies;
use super::hidden::LIFETIME;
use super::{ANONYMOUS, Known, Record, VolumeStore, durable, failed};

const SLOT: &str = "shoal.kept.slot";
const PATH: &str = "shoal.kept.path";
const IMAGE: &str = "shoal.kept.image";
const FILES: &str = "shoal.kept.files";

/// Number of needless volumes that stay for one slot and path.
const MOST_NEEDLESS: usize = 2;

/// The files with which a volume has begun.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Filling {
    /// Id of an image that has these files.
    pub(crate) image: Digest,
    pub(crate) files: Digest,
}

impl Record {
    fn label(&self, name: &str) -> Option<&str> {
        self.labels.as_ref()?.get(name).map(String::as_str)
    }

    /// Returns the slot and the path in the container; `None` unless the volume is kept.
    fn kept_for(&self) -> Option<(&str, &str)> {
        let owner = self.label(SLOT).zip(self.label(PATH));
        owner.filter(|_| self.is_anonymous())
    }

    pub(super) fn is_kept(&self) -> bool {
        self.kept_for().is_some()
    }

    /// Orders needless volumes by the end of their use; `None` until the week has begun.
    fn recency(&self) -> Option<(Timestamp, Timestamp)> {
        Some((self.expires_at?, self.created))
    }
}

impl Copies<'_> {
    /// Returns whether neither the cluster, nor a running container, nor a move needs a kept volume.
    fn is_needless(&self, name: &str, known: &Known) -> bool {
        let mounted_for = known.mounted_for.try_lock();
        self.needs.is_in_cluster()
            && !self.needs.has_volume(name, known)
            && !known.sending.is_active()
            && mounted_for.is_some_and(|containers| containers.is_empty())
    }

    /// Returns whether the slot has enough needless volumes at the same path that were in use later.
    fn is_surplus(&self, record: &Record) -> bool {
        let newer = self.known.iter().filter(|(name, other)| {
            other.record.kept_for() == record.kept_for()
                && other.record.recency() > record.recency()
                && self.is_needless(name, other)
        });
        newer.count() >= MOST_NEEDLESS
    }

    fn expire_kept(&mut self, name: &str) -> Result<(), Failure> {
        let Some(known) = self.known.get(name).cloned() else {
            return Ok(());
        };
        let now = self.inner.options.clock.now();
        let expires_at = match (self.is_needless(name, &known), known.record.expires_at) {
            (true, Some(end)) if end <= now || self.is_surplus(&known.record) => {
                // The container of a task stays until the managers have heard of the task's data.
                return match self.inner.users(name).is_empty() {
                    true => self.remove(name, true),
                    false => Ok(()),
                };
            }
            (true, Some(_)) | (false, None) => return Ok(()),
            (true, None) => Some(now.after(LIFETIME)),
            (false, Some(_)) => None,
        };
        let mut known = Known::clone(&known);
        known.record.expires_at = expires_at;
        self.store_record(name, known)
    }

    /// The record applies even if it cannot be saved, as on a full disk.
    fn store_record(&mut self, name: &str, known: Known) -> Result<(), Failure> {
        let saved = self.inner.write_record(name, &known.record);
        self.insert(name.to_owned(), known);
        saved.map_err(|error| failed("save the record of", name, &error))
    }
}

impl VolumeStore {
    /// Keeps a volume for a slot, and ends its week if that has begun. Without a filling, the volume fits every image.
    ///
    /// # Errors
    /// The volume is missing, or its record cannot be saved. In the second case, this process keeps it nevertheless.
    pub(crate) fn keep(
        &self,
        name: &str,
        slot: &str,
        path: &str,
        filling: Option<Filling>,
    ) -> Result<(), Failure> {
        let mut labels = BTreeMap::from([
            (ANONYMOUS.to_owned(), String::new()),
            (SLOT.to_owned(), slot.to_owned()),
            (PATH.to_owned(), path.to_owned()),
        ]);
        if let Some(filling) = filling {
            labels.insert(IMAGE.to_owned(), filling.image.to_string());
            labels.insert(FILES.to_owned(), filling.files.to_string());
        }

        let mut copies = self.inner.copies();
        let former = copies.known.get(name).cloned();
        let former = former.ok_or_else(|| super::no_such_volume(name))?;
        let mut known = Known::clone(&former);
        known.record.labels.get_or_insert_default().extend(labels);
        known.record.expires_at = None;
        if known.record == former.record {
            return Ok(());
        }

        copies.store_record(name, known)?;
        // The creation of a volume does not wait for the disk.
        durable::sync(&self.inner.root).map_err(|error| failed("keep", name, &error))
    }

    pub(crate) fn is_kept(&self, name: &str) -> bool {
        let known = self.inner.get(name);
        known.is_ok_and(|known| known.record.is_kept())
    }

    /// Returns `None` if the volume lacks the labels, as after the restore of a backup.
    pub(crate) fn filling(&self, name: &str) -> Option<Filling> {
        let known = self.inner.get(name).ok()?;
        Some(Filling {
            image: known.record.label(IMAGE)?.parse().ok()?,
            files: known.record.label(FILES)?.parse().ok()?,
        })
    }

    /// Starts the week of each kept volume that has become needless. Removes those whose week is over, and all but the
    /// newest of a slot and path. A volume is never removed by the call that starts its week.
    pub(super) fn expire_kept(&self) {
        let all = self.inner.known().clone();
        for (name, _) in all.iter().filter(|(_, known)| known.record.is_kept()) {
            if let Err(failure) = self.inner.copies().expire_kept(name) {
                tracing::warn!(volume = name, %failure, "cannot let an unnamed volume expire");
            }
        }
    }
}
