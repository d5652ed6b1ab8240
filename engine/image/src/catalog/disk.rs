//! The catalog on disk: a file with the whole catalog, and a log of what was added later.
//!
//! ## Design notes
//! - Writing the whole catalog takes the longer, the more images there are. Changes that only add images or
//!   names therefore add a line to the log. When the log is as long as the catalog, the whole catalog is
//!   written again, and the log begins anew.
//! - A line with new content is not synced. A power failure can remove it, together with the content.
//! - Each line names the generation of the catalog that it belongs to, so lines of an older one do no harm.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;

use imbl::OrdMap;
use imbl::ordmap::DiffItem;
use imbl::ordset::DiffItem as SetDiffItem;
use serde::{Deserialize, Serialize};
use shoal_engine_sys::fs::{Directory, handle_path, replace_file};
use shoal_proto::id::ClusterId;
use shoal_proto::time::Timestamp;

use super::{Catalog, ImageEntry};
use crate::digest::Digest;
use crate::oci::document::{Document, Outline};
use crate::reference::Reference;

/// Name of the catalog's file in the root directory of the store.
const FILE: &str = "catalog.json";

const LOG: &str = "catalog.log";

/// File with the generation of the last catalog. It is not synced, so the number may be too small.
const GENERATION: &str = "generation";

/// Number of bytes that the log can always have.
const SHORTEST: usize = 64 << 10;

/// Form in which the catalog is stored on disk.
#[derive(Debug, Default, Serialize, Deserialize)]
struct Stored {
    version: u32,
    images: BTreeMap<Digest, StoredImage>,
    references: BTreeMap<String, Digest>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    targets: BTreeMap<String, Digest>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    given: BTreeMap<String, Timestamp>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    unsynced: BTreeSet<Digest>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    origins: BTreeSet<Digest>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    dropped: BTreeSet<Digest>,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pinned: BTreeSet<String>,
    /// Number that rises whenever the whole catalog is written. Zero if a version of Shoal without the log
    /// has written it.
    #[serde(default, skip_serializing_if = "shoal_model::is_zero")]
    generation: u64,
    /// Boot ID of the machine at the time when the layers in `unsynced` were added.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    boot: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
struct StoredImage {
    #[serde(skip_serializing_if = "Option::is_none")]
    parent: Option<Digest>,
    #[serde(default)]
    last_tag: Timestamp,
    #[serde(default, skip_serializing_if = "Timestamp::is_zero")]
    last_used: Timestamp,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_for_tasks: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    is_built: bool,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    deployed_in: Option<ClusterId>,
    #[serde(flatten)]
    outline: Outline,
}

impl StoredImage {
    fn of(image: &ImageEntry) -> Self {
        Self {
            parent: image.parent,
            last_tag: image.last_tag,
            last_used: image.last_used,
            is_for_tasks: image.is_for_tasks,
            is_built: image.is_built,
            deployed_in: image.deployed_in,
            outline: Outline::of(image),
        }
    }
}

/// A line of the log: what a change has added to the catalog.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Addition {
    /// Generation of the catalog that the line belongs to.
    generation: u64,
    images: BTreeMap<Digest, StoredImage>,
    references: BTreeMap<String, Digest>,
    targets: BTreeMap<String, Digest>,
    given: BTreeMap<String, Timestamp>,
    origins: BTreeSet<Digest>,
    unsynced: BTreeSet<Digest>,
    /// Content that is no longer unsynced.
    synced: BTreeSet<Digest>,
    boot: String,
}

impl Addition {
    fn between(before: &Catalog, after: &Catalog) -> Self {
        let mut addition = Self {
            generation: after.log.generation,
            boot: boot(),
            ..Self::default()
        };
        for difference in before.images.diff(&after.images) {
            if let DiffItem::Add(id, image)
            | DiffItem::Update {
                new: (id, image), ..
            } = difference
            {
                addition.images.insert(*id, StoredImage::of(image));
            }
        }
        addition.references = added_names(&before.references, &after.references);
        addition.targets = added_names(&before.targets, &after.targets);
        addition.given = added_names(&before.given, &after.given);
        for difference in before.origins.diff(&after.origins) {
            if let SetDiffItem::Add(origin) = difference {
                addition.origins.insert(*origin);
            }
        }
        for difference in before.unsynced.diff(&after.unsynced) {
            match difference {
                SetDiffItem::Add(digest) => addition.unsynced.insert(*digest),
                SetDiffItem::Remove(digest) => addition.synced.insert(*digest),
            };
        }
        addition
    }

    fn apply(self, stored: &mut Stored) {
        stored.images.extend(self.images);
        stored.references.extend(self.references);
        stored.targets.extend(self.targets);
        stored.given.extend(self.given);
        stored.origins.extend(self.origins);
        if !self.unsynced.is_empty() {
            stored.boot = self.boot;
        }
        stored.unsynced.extend(self.unsynced);
        stored
            .unsynced
            .retain(|digest| !self.synced.contains(digest));
    }
}

/// Returns the names that are new, or have a new value.
fn added_names<T: Copy + PartialEq>(
    before: &OrdMap<Reference, T>,
    after: &OrdMap<Reference, T>,
) -> BTreeMap<String, T> {
    let added = before
        .diff(after)
        .filter_map(|difference| match difference {
            DiffItem::Add(reference, value)
            | DiffItem::Update {
                new: (reference, value),
                ..
            } => Some((reference.to_string(), *value)),
            DiffItem::Remove(..) => None,
        });
    added.collect()
}

fn stored_names<T: Copy>(names: &OrdMap<Reference, T>) -> BTreeMap<String, T> {
    let names = names.iter();
    names
        .map(|(reference, value)| (reference.to_string(), *value))
        .collect()
}

/// State of the log.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Log {
    /// Generation of the catalog on disk.
    generation: u64,
    /// Number of bytes in the log.
    bytes: usize,
    /// Number of bytes at which the whole catalog is written again.
    limit: usize,
}

impl Log {
    /// Returns the state after the whole catalog has been written with `length` bytes.
    fn begin(generation: u64, length: usize) -> Self {
        Self {
            generation,
            bytes: 0,
            limit: length.max(SHORTEST),
        }
    }

    /// Returns at least the size in bytes of the catalog's file, or zero until a torn or older one is written anew.
    pub(crate) fn catalog_bytes(&self) -> usize {
        self.limit
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.bytes == 0
    }

    /// Reads the log, and adds its content to the catalog in `stored`, whose file has `length` bytes.
    fn read(directory: &Directory, stored: &mut Stored, length: usize) -> io::Result<Self> {
        let mut log = Self::begin(stored.generation, length);
        let lines = read_file(directory, LOG)?.unwrap_or_default();
        for line in lines.split_inclusive(|byte| *byte == b'\n') {
            log.bytes += line.len();
            match serde_json::from_slice::<Addition>(line) {
                Ok(addition) if line.ends_with(b"\n") => {
                    if addition.generation == stored.generation && stored.generation > 0 {
                        addition.apply(stored);
                    }
                }
                _ => {
                    tracing::warn!("the end of the log of images is missing after a power failure");
                    log.limit = 0;
                    break;
                }
            }
        }
        if stored.generation == 0 {
            log.limit = 0;
        }
        Ok(log)
    }
}

/// Returns the content of a file, or `None` if the file does not exist.
fn read_file(directory: &Directory, name: &str) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    match directory.open_file(Path::new(name)) {
        Ok(mut file) => {
            file.read_to_end(&mut bytes)?;
            Ok(Some(bytes))
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        Err(error) => Err(error),
    }
}

/// Adds a line to the end of a file. The file stays as it was if this fails.
fn append_line(directory: &Directory, name: &str, line: &[u8], must_sync: bool) -> io::Result<()> {
    let mut file = match directory.open_file(Path::new(name)) {
        Ok(found) => std::fs::OpenOptions::new()
            .append(true)
            .open(handle_path(found.as_fd()))?,
        Err(error) if error.kind() == io::ErrorKind::NotFound => {
            directory.create_file(OsStr::new(name), 0o600)?
        }
        Err(error) => return Err(error),
    };
    let length = file.metadata()?.len();
    let written = file.write_all(line);
    let synced = written.and_then(|()| if must_sync { file.sync_data() } else { Ok(()) });
    synced.inspect_err(|_| {
        // A part of a line would spoil the next one. If this fails, too, the caller replaces the log.
        let _ = file.set_len(length);
    })
}

impl Catalog {
    /// Reads the catalog from disk. `document` reads the configuration of the image with the given
    /// ID. Images for which it returns nothing are left out.
    ///
    /// If the machine has restarted since the catalog was written, calls `check` for each layer
    /// that was not synced, because the files of such a layer may be damaged.
    ///
    /// If the file is missing, the catalog has the images that `salvage` finds, without names.
    ///
    /// # Errors
    /// Fails if the file exists but cannot be read.
    pub(crate) fn read(
        directory: &Directory,
        salvage: impl FnOnce() -> Vec<Digest>,
        mut check: impl FnMut(&Digest),
        mut document: impl FnMut(&Digest, &Outline) -> Option<Document>,
    ) -> io::Result<Self> {
        let file = read_file(directory, FILE)?;
        let mut stored = match &file {
            Some(bytes) => serde_json::from_slice(bytes).map_err(|error| {
                io::Error::other(format!(
                    "{FILE} is damaged ({error}): restore it, or move it away to get the images without their names and digests"
                ))
            })?,
            None => Stored {
                version: 1,
                images: salvage().into_iter().map(|id| (id, StoredImage::default())).collect(),
                ..Stored::default()
            },
        };
        let is_missing = file.is_none();
        let is_new = is_missing && stored.images.is_empty();

        if stored.version != 1 {
            return Err(io::Error::other(format!(
                "{FILE} has the unknown version {}",
                stored.version
            )));
        }

        let log = Log::read(directory, &mut stored, file.map_or(0, |bytes| bytes.len()))?;
        let mut catalog = Self {
            origins: stored.origins.into(),
            dropped: stored.dropped.into(),
            pinned: stored
                .pinned
                .iter()
                .filter_map(|pin| Reference::parse(pin).ok())
                .collect(),
            log,
            is_stored: true,
            ..Self::default()
        };
        if stored.boot == boot() {
            catalog.unsynced = stored.unsynced.into();
        } else {
            stored.unsynced.iter().for_each(&mut check);
        }

        for (id, image) in stored.images {
            let Some(document) = document(&id, &image.outline) else {
                catalog.is_stored = false;
                continue;
            };
            let entry = ImageEntry {
                last_used: image.last_used,
                is_for_tasks: image.is_for_tasks,
                is_built: image.is_built,
                deployed_in: image.deployed_in,
                ..ImageEntry::new(id, document, image.parent, image.last_tag)
            };
            // An older version of Shoal has written no outline. Without a file, the user may still restore it.
            catalog.is_stored &= is_missing || !image.outline.is_missing() || entry.is_stand_in();
            catalog.images.insert(id, Arc::new(entry));
        }

        for (reference, id) in stored.references {
            match Reference::parse(&reference) {
                Ok(reference) if catalog.images.contains_key(&id) => {
                    catalog.references.insert(reference, id);
                }
                _ => {
                    tracing::error!(
                        %reference,
                        image = %id,
                        "ignoring a reference to a damaged image"
                    )
                }
            }
        }

        catalog.targets = catalog.known_names(stored.targets);
        catalog.given = catalog.known_names(stored.given);
        // Without a file, the next start would salvage what an interrupted first pull has left.
        if is_new && let Err(error) = catalog.write(directory) {
            tracing::debug!(%error, "cannot write the empty catalog of images");
        }
        Ok(catalog)
    }

    /// Returns whether the store may have had a newer catalog than this one, which somebody has restored.
    pub(crate) fn is_outdated(&self, directory: &Directory) -> bool {
        last_generation(directory).is_none_or(|last| last > self.log.generation)
    }

    /// Parses stored names, and leaves out those that refer to no image.
    fn known_names<T: Clone>(&self, stored: BTreeMap<String, T>) -> OrdMap<Reference, T> {
        let known = stored.into_iter().filter_map(|(reference, value)| {
            let reference = Reference::parse(&reference).ok()?;
            let is_known = self.references.contains_key(&reference);
            is_known.then_some((reference, value))
        });
        known.collect()
    }

    /// Notes that only the memory has this catalog. `before` is the previous one if this one has only more
    /// images and names.
    pub(crate) fn postpone(&mut self, before: Option<&Self>) {
        self.is_stored = false;
        self.base = before.and_then(|before| {
            if before.is_stored {
                Some(Arc::new(before.clone()))
            } else {
                before.base.clone()
            }
        });
    }

    /// Adds the new images and names of this catalog to the log of `before`, or of the last catalog on disk.
    /// Returns whether that was possible. Otherwise, the whole catalog has to be written.
    pub(crate) fn append(&mut self, before: &Self, directory: &Directory) -> bool {
        let on_disk = match &before.base {
            _ if before.is_stored => before,
            Some(base) => base,
            None => return false,
        };
        let addition = Addition::between(on_disk, self);
        let Ok(mut line) = serde_json::to_vec(&addition) else {
            return false;
        };
        line.push(b'\n');
        if self.log.bytes + line.len() > self.log.limit {
            return false;
        }
        // The thread that syncs new content also syncs the log.
        let must_sync = addition.unsynced.is_empty() && addition.synced.is_empty();
        if let Err(error) = append_line(directory, LOG, &line, must_sync) {
            tracing::debug!(%error, "cannot write to the log of images");
            return false;
        }
        self.log.bytes += line.len();
        self.is_stored = true;
        self.base = None;
        true
    }

    /// Writes the whole catalog to disk. The file is replaced atomically: after a crash it contains
    /// either the old or the new catalog.
    pub(crate) fn write(&mut self, directory: &Directory) -> io::Result<()> {
        let images = self.images.iter();
        let images = images.map(|(id, image)| (*id, StoredImage::of(image)));

        let stored = Stored {
            version: 1,
            images: images.collect(),
            references: stored_names(&self.references),
            targets: stored_names(&self.targets),
            given: stored_names(&self.given),
            boot: if self.unsynced.is_empty() {
                String::new()
            } else {
                boot()
            },
            unsynced: self.unsynced.iter().copied().collect(),
            origins: self.origins.iter().copied().collect(),
            dropped: self.dropped.iter().copied().collect(),
            pinned: self.pinned.iter().map(Reference::to_string).collect(),
            generation: self
                .log
                .generation
                .max(last_generation(directory).unwrap_or(0))
                + 1,
        };

        let json = serde_json::to_vec(&stored).map_err(io::Error::other)?;
        replace_file(directory, OsStr::new(FILE), &json, 0o600)?;
        self.log = Log::begin(stored.generation, json.len());
        self.is_stored = true;
        self.base = None;
        // The lines belong to an older generation, so they do no harm if this fails.
        if let Err(error) = directory.remove_tree(OsStr::new(LOG)) {
            tracing::warn!(%error, "cannot remove the old log of images");
        }
        let note = || {
            directory.remove_tree(OsStr::new(GENERATION))?;
            let mut file = directory.create_file(OsStr::new(GENERATION), 0o600)?;
            file.write_all(stored.generation.to_string().as_bytes())
        };
        if let Err(error) = note() {
            tracing::debug!(%error, "cannot note the generation of the catalog");
        }
        Ok(())
    }
}

/// Returns the generation of the last catalog that the store has written, if that is known.
fn last_generation(directory: &Directory) -> Option<u64> {
    let text = read_file(directory, GENERATION).ok().flatten();
    serde_json::from_slice(&text.unwrap_or_default()).ok()
}

/// Returns the boot ID of the machine, which is different after each restart.
fn boot() -> String {
    std::fs::read_to_string("/proc/sys/kernel/random/boot_id")
        .unwrap_or_default()
        .trim()
        .to_owned()
}

#[cfg(test)]
mod tests {
    use imbl::OrdSet;

    use super::*;
    use crate::catalog::tests::{catalog, image};

    fn read(directory: &Directory) -> Catalog {
        let document =
            |_: &Digest, _: &Outline| Document::parse(br#"{"rootfs":{"type":"layers"}}"#).ok();
        Catalog::read(directory, Vec::new, |_| (), document).unwrap()
    }

    #[test]
    fn changes_that_were_only_in_memory_come_back_from_the_log() {
        let host = tempfile::tempdir().unwrap();
        let directory = Directory::open(host.path()).unwrap();
        let mut stored = catalog();
        stored.write(&directory).unwrap();
        let whole = std::fs::read(host.path().join(FILE)).unwrap();

        let mut last = stored.clone();
        for number in [3, 4] {
            let before = last.clone();
            last.images.extend([image(number)]);
            last.postpone(Some(&before));
        }
        let mut next = last.clone();
        next.images.extend([image(5)]);
        assert!(next.append(&last, &directory));
        assert!(next.is_stored && next.base.is_none());
        assert_eq!(std::fs::read(host.path().join(FILE)).unwrap(), whole);
        assert_eq!(read(&directory).images, next.images);

        // After other changes, the whole catalog has to be written.
        let mut smaller = next.clone();
        smaller.images.remove(&Digest::of(&[5]));
        smaller.postpone(None);
        assert!(!smaller.clone().append(&smaller, &directory));
    }

    #[test]
    fn additions_come_back_from_the_log() {
        let host = tempfile::tempdir().unwrap();
        let directory = Directory::open(host.path()).unwrap();
        let log = host.path().join(LOG);
        let mut before = catalog();
        assert!(
            !before.clone().append(&before, &directory),
            "nothing is on disk yet"
        );
        before.write(&directory).unwrap();
        let whole = std::fs::read(host.path().join(FILE)).unwrap();

        let mut after = before.clone();
        after.images.extend([image(3)]);
        after.unsynced.insert(Digest::of(b"layer"));
        let name = Reference::parse("new:v1").unwrap();
        after.name(
            name.clone(),
            Digest::of(&[3]),
            Some(Digest::of(b"manifest")),
        );
        assert!(after.append(&before, &directory));
        let mut synced = after.clone();
        synced.unsynced = OrdSet::new();
        assert!(synced.append(&after, &directory));
        assert_eq!(std::fs::read(host.path().join(FILE)).unwrap(), whole);
        let mut found = read(&directory);
        assert_eq!(found.images, synced.images);
        assert_eq!(found.references, synced.references);
        assert_eq!(found.targets, synced.targets);
        assert!(found.is_synced() && !found.log.is_empty());

        // A power failure cuts off the last line.
        let lines = std::fs::read(&log).unwrap();
        std::fs::write(&log, &lines[..lines.len() - 5]).unwrap();
        let cut = read(&directory);
        assert_eq!(cut.images.len(), 3);
        assert!(!cut.is_synced());
        assert!(!cut.clone().append(&cut, &directory), "after half a line");

        // The lines belong to the catalog before.
        found.images.remove(&Digest::of(&[3]));
        found.references.remove(&name);
        found.targets.remove(&name);
        found.write(&directory).unwrap();
        assert!(!log.exists());
        std::fs::write(&log, lines).unwrap();
        assert_eq!(read(&directory).images.len(), 2);
    }

    #[test]
    fn a_long_log_is_replaced() {
        let host = tempfile::tempdir().unwrap();
        let directory = Directory::open(host.path()).unwrap();
        let mut catalog = catalog();
        catalog.write(&directory).unwrap();
        let mut count = 0;
        loop {
            let mut next = catalog.clone();
            next.unsynced.insert(Digest::of(&i32::to_le_bytes(count)));
            if !next.append(&catalog, &directory) {
                break;
            }
            catalog = next;
            count += 1;
        }
        let length = std::fs::metadata(host.path().join(LOG)).unwrap().len();
        assert!(
            (SHORTEST as u64 / 2..=SHORTEST as u64).contains(&length),
            "{length}"
        );
        assert_eq!(
            read(&directory).unsynced.len(),
            usize::try_from(count).unwrap()
        );
    }

    #[test]
    fn it_comes_back_from_disk() {
        let host = tempfile::tempdir().unwrap();
        let directory = Directory::open(host.path()).unwrap();
        assert!(
            Catalog::read(&directory, Vec::new, |_| (), |_, _| panic!("nothing there"))
                .unwrap()
                .images
                .is_empty()
        );
        catalog().write(&directory).unwrap();
        let read = Catalog::read(
            &directory,
            Vec::new,
            |_| panic!("all is synced"),
            |id, _| {
                let document = Document::parse(br#"{"rootfs":{"type":"layers"}}"#).ok();
                document.filter(|_| *id != Digest::of(&[2]))
            },
        );
        let read = read.unwrap();
        assert_eq!(read.images.keys().collect::<Vec<_>>(), [&Digest::of(&[1])]);
        assert_eq!(read.images[&Digest::of(&[1])].last_tag, Timestamp(1));
        assert_eq!(read.references.len(), 1);
        std::fs::write(host.path().join(FILE), "{").unwrap();
        assert!(Catalog::read(&directory, Vec::new, |_| (), |_, _| panic!("unreadable")).is_err());
    }

    #[test]
    fn what_was_not_synced_is_checked_when_the_machine_has_stopped() {
        let host = tempfile::tempdir().unwrap();
        let directory = Directory::open(host.path()).unwrap();
        let layer = Digest::of(b"layer");
        Catalog {
            unsynced: OrdSet::unit(layer),
            ..Catalog::default()
        }
        .write(&directory)
        .unwrap();
        let mut checked = Vec::new();
        let read = Catalog::read(
            &directory,
            Vec::new,
            |layer| checked.push(*layer),
            |_, _| panic!("no images"),
        )
        .unwrap();
        assert!(
            read.unsynced.contains(&layer) && checked.is_empty(),
            "the same run"
        );
        let text = std::fs::read_to_string(host.path().join(FILE)).unwrap();
        std::fs::write(host.path().join(FILE), text.replace(&boot(), "another")).unwrap();
        let read = Catalog::read(
            &directory,
            Vec::new,
            |layer| checked.push(*layer),
            |_, _| panic!("no images"),
        )
        .unwrap();
        assert!(
            read.unsynced.is_empty() && checked == [layer],
            "another run"
        );
    }
}
