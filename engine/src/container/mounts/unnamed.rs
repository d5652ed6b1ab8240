//! Finds the anonymous volumes that tasks have changed, keeps them, and gives them to the next task of the slot.
//!
//! ## Design notes
//! A volume is changed if its names, sizes or times of modification differ from those of the image. Unlike a
//! comparison with the container's start, that holds across restarts, steps of the clock and changes of owners.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use shoal_engine_sys::fs::{Directory, clean_path};
use shoal_image::Digest;
use shoal_image::snapshot::{Detail, tree_digest};
use shoal_proto::error::Failure;
use shoal_proto::id::TaskId;
use shoal_proto::spec::is_scratch_path;
use shoal_proto::volume::{Found, FoundKind};

use crate::container::Containers;
use crate::container::record::{MountRecord, Record};
use crate::engine::Inner;
use crate::volume::Filling;

/// The result of a look at the unnamed volumes of a task.
#[derive(Debug, Clone, Default)]
pub struct UnnamedVolumes {
    pub found: Vec<Found>,
    /// The digests of the unchanged volumes by their names, which spare the next look a walk through the image.
    unchanged: BTreeMap<String, Digest>,
}

impl UnnamedVolumes {
    /// Returns whether a later look can find more.
    pub fn has_unchanged(&self) -> bool {
        !self.unchanged.is_empty()
    }
}

impl Containers {
    /// Keeps the unnamed volumes that a task has changed. Returns all its kept volumes, and those among the `offers`
    /// that it has not got because of its image. `earlier` is the last result. Blocks.
    pub fn keep_changed(
        &self,
        id: &str,
        offers: &[Found],
        earlier: &UnnamedVolumes,
    ) -> Result<UnnamedVolumes, Failure> {
        let inner = &*self.inner;
        let container = inner.containers.find(id)?;
        let record = container.record().clone();
        let mut result = UnnamedVolumes::default();
        for mount in candidates(&record) {
            result.found.extend(renewed(offers, mount));
            if !inner.volumes.is_kept(&mount.volume) {
                let known = earlier.unchanged.get(&mount.volume).copied();
                if let Some(digest) = unchanged_digest(inner, &record, mount, known) {
                    result.unchanged.insert(mount.volume.clone(), digest);
                    continue;
                }
                keep(inner, &record, mount, filling(inner, &record, mount));
            }
            result.found.push(Found {
                kind: FoundKind::Unnamed,
                source: mount.volume.clone(),
                target: mount.destination.clone(),
            });
        }
        Ok(result)
    }

    /// Returns the sorted mount points of the tasks' unnamed volumes that are changed but not kept. No backup and no
    /// standby copy has their data. Blocks.
    pub fn anonymous_data(&self, tasks: &[TaskId]) -> Vec<String> {
        let inner = &*self.inner;
        let mut found = BTreeSet::new();
        for container in inner.containers.all() {
            let task = container.record().internal.task;
            if !task.is_some_and(|task| tasks.contains(&task)) {
                continue;
            }

            let record = container.record().clone();
            for mount in candidates(&record) {
                if !record.state.started_at.is_zero()
                    && !inner.volumes.is_kept(&mount.volume)
                    && unchanged_digest(inner, &record, mount, None).is_none()
                {
                    found.insert(mount.destination.clone());
                }
            }
        }
        Vec::from_iter(found)
    }
}

/// Returns whether a slot would keep the volume of this mount after a change.
pub(crate) fn may_keep(mount: &MountRecord) -> bool {
    let options = mount.volume_options.as_ref();
    mount.anonymous
        && mount.writable
        && !mount.is_of_plugin()
        && options.is_none_or(BTreeMap::is_empty)
        && !is_scratch_path(&mount.destination)
}

fn candidates(record: &Record) -> impl Iterator<Item = &MountRecord> {
    super::uncovered(&record.mounts, &record.host_config).filter(|mount| may_keep(mount))
}

/// Gives a new container the offered volumes that fit its image, in place of new anonymous ones. Blocks.
pub(crate) fn adopt(inner: &Inner, record: &mut Record, offers: &[Found]) -> Result<(), Failure> {
    let mut adopted = BTreeMap::new();
    for mount in candidates(record) {
        let mut present = Vec::new();
        for offer in offers.iter().filter(|one| one.target == mount.destination) {
            // A prune may run at any time.
            inner.volumes.hold(&offer.source, &record.id);
            if inner.volumes.own_folder(&offer.source).is_some() {
                present.push((offer.source.as_str(), inner.volumes.filling(&offer.source)));
            }
        }

        let files = || image_digest(inner, record, mount, Detail::Contents);
        if let Some((name, filling)) = choose(&present, record.image, files)? {
            let mut mount = mount.clone();
            name.clone_into(&mut mount.volume);
            keep(inner, record, &mount, Some(filling));
            adopted.insert(mount.destination, mount.volume);
        }
    }

    for mount in &mut record.mounts {
        if let Some(volume) = adopted.remove(&mount.destination) {
            mount.volume = volume;
        }
    }
    Ok(())
}

/// Returns the first volume that has begun with the image's files, and its new filling. `read_files` returns the
/// digest of these files, and is called once at most.
fn choose<'a>(
    offers: &[(&'a str, Option<Filling>)],
    image: Digest,
    read_files: impl Fn() -> Result<Digest, Failure>,
) -> Result<Option<(&'a str, Filling)>, Failure> {
    let mut known = None;
    for &(name, filling) in offers {
        let files = match (filling, known) {
            (Some(filling), _) if filling.image == image => filling.files,
            (_, Some(files)) => files,
            (_, None) => read_files()?,
        };
        if filling.is_none_or(|filling| filling.files == files) {
            return Ok(Some((name, Filling { image, files })));
        }
        known = Some(files);
    }
    Ok(None)
}

/// Returns the offers for the path of a mount that were passed over.
fn renewed(offers: &[Found], mount: &MountRecord) -> Vec<Found> {
    let at_path = offers.iter().filter(|one| one.target == mount.destination);
    let passed = at_path.take_while(|one| one.source != mount.volume);
    Vec::from_iter(passed.map(|offer| Found {
        kind: FoundKind::Renewed,
        ..offer.clone()
    }))
}

fn keep(inner: &Inner, record: &Record, mount: &MountRecord, filling: Option<Filling>) {
    // The container of a task has the name `SERVICE.SLOT.TASK`.
    let name = record.name.as_str();
    let slot = name.rsplit_once('.').map_or(name, |(slot, _)| slot);
    let volumes = &inner.volumes;
    if let Err(failure) = volumes.keep(&mount.volume, slot, &mount.destination, filling) {
        tracing::warn!(task = name, %failure, "cannot record that a slot keeps an unnamed volume");
    }
}

/// Returns `None` if the image cannot be read. The data is worth more than the test for a renewal.
fn filling(inner: &Inner, record: &Record, mount: &MountRecord) -> Option<Filling> {
    match image_digest(inner, record, mount, Detail::Contents) {
        Ok(files) => Some(Filling {
            image: record.image,
            files,
        }),
        Err(failure) => {
            tracing::warn!(volume = mount.volume, %failure, "no new image will renew an unnamed volume");
            None
        }
    }
}

/// Returns the digest of the files that the image gives to a new volume at this mount.
fn image_digest(
    inner: &Inner,
    record: &Record,
    mount: &MountRecord,
    detail: Detail<'_>,
) -> Result<Digest, Failure> {
    if mount.no_copy {
        return Ok(Digest::of(b""));
    }
    let path = Path::new(&mount.destination);
    inner.snapshots.image_digest(&record.id, path, detail)
}

/// Returns the digest that a volume shares with its image; `None` if the volume is changed, or cannot be compared.
/// `known` is the last result.
fn unchanged_digest(
    inner: &Inner,
    record: &Record,
    mount: &MountRecord,
    known: Option<Digest>,
) -> Option<Digest> {
    let ignored = own_paths(record, &mount.destination);
    let detail = Detail::Stamps { ignored: &ignored };
    let expected = known.or_else(|| image_digest(inner, record, mount, detail).ok())?;
    let folder = Directory::open(&inner.volumes.own_folder(&mount.volume)?).ok()?;
    (tree_digest(&folder, detail).ok()? == expected).then_some(expected)
}

/// Returns the paths that the engine creates below a folder of the container, relative to that folder.
fn own_paths(record: &Record, folder: &str) -> Vec<PathBuf> {
    let host = &record.host_config;
    let mounts = record.mounts.iter().map(|mount| &mount.destination);
    let tmpfs = host.tmpfs.iter().flatten().map(|(path, _)| path);
    let files = record.files.iter().map(|file| &file.target);
    let all = mounts.chain(tmpfs).chain(files);
    all.chain([&record.config.working_dir])
        .map(|path| clean_path(Path::new(path)))
        .filter_map(|path| path.strip_prefix(folder).ok().map(Path::to_path_buf))
        .collect()
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::container::record::MountKind;

    fn filled(image: &str, files: &str) -> Filling {
        Filling {
            image: Digest::of(image.as_bytes()),
            files: Digest::of(files.as_bytes()),
        }
    }

    #[test]
    fn the_first_offer_with_the_files_of_the_image_is_chosen() {
        let own = filled("v2", "new");
        let other = ("other", Some(filled("v1", "old")));
        let equal = ("equal", Some(filled("v0", "new")));
        let same = ("same", Some(own));
        for (offers, expected, expected_reads) in [
            (vec![], None, 0),
            (vec![same, equal], Some("same"), 0),
            (vec![other, equal, same], Some("equal"), 1),
            (vec![other, other], None, 1),
            (vec![("restored", None), same], Some("restored"), 1),
        ] {
            let reads = Cell::new(0);
            let read_files = || {
                reads.set(reads.get() + 1);
                Ok(own.files)
            };
            let chosen = choose(&offers, own.image, read_files).unwrap();
            assert_eq!(chosen, expected.map(|name| (name, own)), "{offers:?}");
            assert_eq!(reads.get(), expected_reads, "{offers:?}");
        }
    }

    fn anonymous(path: &str) -> MountRecord {
        MountRecord {
            anonymous: true,
            ..MountRecord::new(MountKind::Volume, "", path)
        }
    }

    #[test]
    fn offers_before_the_mounted_volume_are_renewed() {
        let offers = [("a", "/data"), ("b", "/other"), ("c", "/data")].map(|(name, path)| Found {
            kind: FoundKind::Unnamed,
            source: name.to_owned(),
            target: path.to_owned(),
        });
        for (mounted, expected) in [("a", ""), ("c", "a"), ("fresh", "ac")] {
            let mount = MountRecord {
                volume: mounted.to_owned(),
                ..anonymous("/data")
            };
            let found = renewed(&offers, &mount);
            assert!(found.iter().all(|one| one.kind == FoundKind::Renewed));
            let names = String::from_iter(found.into_iter().map(|one| one.source));
            assert_eq!(names, expected);
        }
    }

    #[test]
    fn only_plain_writable_volumes_outside_of_scratch_folders_are_kept() {
        assert!(may_keep(&anonymous("/data")) && !may_keep(&anonymous("/tmp/data")));
        let changes: [fn(&mut MountRecord); 4] = [
            |mount| mount.anonymous = false,
            |mount| mount.writable = false,
            |mount| mount.driver = "rclone".to_owned(),
            |mount| mount.volume_options = Some([("type".to_owned(), "nfs".to_owned())].into()),
        ];
        for change in changes {
            let mut mount = anonymous("/data");
            change(&mut mount);
            assert!(!may_keep(&mount), "{mount:?}");
        }
    }
}
