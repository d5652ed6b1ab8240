//! Removes and prunes local volumes.

use std::ffi::OsStr;
use std::io;

use shoal_engine_sys::mount;
use shoal_image::folders::remove_leftover;
use shoal_model::{Filters, VolumesPruneReport};
use shoal_proto::error::Failure;

use super::copies::Copies;
use super::hidden::{Hidden, Kind};
use super::usage::bytes_below;
use super::{
    DATA, Inner, Known, REPLACED, Record, VolumeStore, durable, failed, name, no_such_volume,
};

const PRUNE_FILTERS: [&str; 4] = ["label", "label!", "all", "copies"];

impl Inner {
    /// Deletes the data of a volume whose folder was renamed to `aside`. If some data cannot be deleted, the volume
    /// stays with the rest.
    fn delete_data(&self, name: &str, aside: &str) -> io::Result<()> {
        // Somebody may have replaced the folder by a link, which is not followed.
        let folder = self.root.enter(OsStr::new(aside));
        let emptied = folder.map_or(Ok(()), |folder| folder.remove_tree(OsStr::new(DATA)));
        emptied.or_else(|error| {
            self.rename(aside, name)?;
            let message = error.to_string().replacen(aside, name, 1);
            Err(io::Error::new(error.kind(), message))
        })
    }

    fn remove_directory(&self, name: &str) -> io::Result<()> {
        let hidden = name::hidden("gone", name);
        let gone = OsStr::new(&hidden);

        remove_leftover(&self.root, gone);
        self.root.rename(OsStr::new(name), &self.root, gone)?;
        self.delete_data(name, &hidden)?;
        remove_leftover(&self.root, gone);
        Ok(())
    }

    /// Returns the space that a removal frees. Data behind a link stays, and does not count.
    fn reclaimable_bytes(&self, folder: &str) -> u64 {
        let folder = self.root.enter(OsStr::new(folder));
        let data = folder.and_then(|folder| folder.enter(OsStr::new(DATA)));
        data.and_then(|data| bytes_below(&data, 0)).unwrap_or(0)
    }
}

fn check_not_moving(name: &str, volume: &Known) -> Result<(), Failure> {
    if volume.sending.is_active() {
        return Err(Failure::conflict(format!(
            "remove {name}: volume is in use - it is moving to another node"
        )));
    }
    Ok(())
}

impl Copies<'_> {
    pub(super) fn remove(&mut self, name: &str, force: bool) -> Result<(), Failure> {
        let inner = self.inner;
        let volume = match self.known.get(name) {
            Some(volume) => volume.clone(),
            None if force => return Ok(()),
            None => return Err(no_such_volume(name)),
        };
        inner.check_unused(name)?;
        check_not_moving(name, &volume)?;

        // Somebody may have deleted the folder to free space.
        let exists = !matches!(inner.root.stat(OsStr::new(name)), Ok(None));
        if exists && volume.source.is_some() {
            mount::detach_alone(&inner.data_path(name))
                .map_err(|error| failed("unmount", name, &error))?;
        }
        self.remove_folder(name, &volume.record, exists)
            .map_err(|error| failed("remove", name, &error))?;
        self.forget(name);
        Ok(())
    }

    /// The emptied folder of a marked volume stays as its tombstone.
    fn remove_folder(&mut self, name: &str, record: &Record, exists: bool) -> io::Result<()> {
        let inner = self.inner;
        let tombstone = match record.mark {
            Some(mark) => Hidden::new((mark.id, Kind::Tombstone), record.clone()),
            None if exists => return inner.remove_directory(name),
            None => return Ok(()),
        };

        let folder = tombstone.folder();
        self.discard(tombstone.key)?;
        if exists {
            inner.rename(name, &folder)?;
            inner.delete_data(name, &folder)?;
        } else {
            inner.create_directory(&folder, record)?;
            durable::sync(&inner.root)?;
        }
        self.insert_hidden(tombstone);
        Ok(())
    }
}

fn empty_report() -> VolumesPruneReport {
    VolumesPruneReport {
        volumes_deleted: Some(Vec::new()),
        ..VolumesPruneReport::default()
    }
}

impl VolumeStore {
    /// Fails if the removal of a volume would be refused even after the `leaving` containers are gone.
    pub(crate) fn check_removal(&self, name: &str, leaving: &[String]) -> Result<(), Failure> {
        self.inner.check_unused_without(name, leaving)?;
        match self.inner.get(name) {
            Ok(volume) => check_not_moving(name, &volume),
            // The volume may belong to a plugin.
            Err(_) => Ok(()),
        }
    }

    /// Removes local volumes that neither a container nor the cluster needs. Only anonymous volumes are removed, unless
    /// the filter `all=true` is given. As in dockerd, volumes that mount a file system stay: their removal
    /// frees no space, and the next container would get an empty local volume of the same name.
    pub fn prune(&self, filters: &Filters) -> Result<VolumesPruneReport, Failure> {
        filters.check(&PRUNE_FILTERS)?;
        let all = filters.boolean("all")?.unwrap_or(false);
        let candidates = self.inner.known().clone();
        let mut report = empty_report();
        for (name, known) in candidates {
            let labels = known.record.labels.clone().unwrap_or_default();
            let chosen = (all || known.record.is_anonymous())
                && known.source.is_none()
                && !(known.is_damaged && filters.contains("label!"))
                && filters.prunes_labels(&labels);
            if chosen && self.inner.users(&name).is_empty() {
                let is_needed = |copies: &Copies<'_>| {
                    copies.needs_volume(&name) || labels.contains_key(REPLACED)
                };
                let remove = |copies: &mut Copies<'_>| copies.remove(&name, true);
                self.prune_one(&name, &name, is_needed, remove, &mut report);
            }
        }
        Ok(report)
    }

    /// Removes the hidden copies that the cluster does not need, before their week is over.
    pub fn prune_copies(&self, filters: &Filters) -> Result<VolumesPruneReport, Failure> {
        filters.check(&PRUNE_FILTERS)?;
        let candidates = self.inner.copies().hidden.clone();
        let mut report = empty_report();
        for (key, copy) in candidates {
            let name = &copy.record.name;
            let labels = copy.record.labels.clone().unwrap_or_default();
            if copy.has_data() && filters.prunes_labels(&labels) {
                let is_needed = |copies: &Copies<'_>| {
                    copies
                        .hidden
                        .get(&key)
                        .is_none_or(|copy| copies.needs_hidden(copy) || copies.may_be_ordered(copy))
                };
                let remove = |copies: &mut Copies<'_>| {
                    copies
                        .discard(key)
                        .map_err(|error| failed("remove", name, &error))
                };
                self.prune_one(name, &copy.folder(), is_needed, remove, &mut report);
            }
        }
        Ok(report)
    }

    fn prune_one(
        &self,
        name: &str,
        folder: &str,
        is_needed: impl Fn(&Copies<'_>) -> bool,
        remove: impl FnOnce(&mut Copies<'_>) -> Result<(), Failure>,
        report: &mut VolumesPruneReport,
    ) {
        let was_needed = is_needed(&self.inner.copies());
        let bytes = (!was_needed).then(|| self.inner.reclaimable_bytes(folder));

        // The needs may have changed during the measurement.
        let mut copies = self.inner.copies();
        let Some(bytes) = bytes.filter(|_| !is_needed(&copies)) else {
            report.volumes_spared.push(name.to_owned());
            return;
        };
        match remove(&mut copies) {
            Ok(()) => {
                report.space_reclaimed += bytes;
                report
                    .volumes_deleted
                    .get_or_insert_default()
                    .push(name.to_owned());
            }
            Err(failure) => tracing::warn!(volume = name, %failure, "cannot remove a volume"),
        }
    }
}
