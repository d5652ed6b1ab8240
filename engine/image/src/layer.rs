//! The store of unpacked layers. Images and containers that use the same layer share its files, and
//! the store deletes a layer when nothing uses it any more.
//!
//! Begin with [`LayerStore::add`], which unpacks a layer: [`stream`] decompresses and hashes the
//! archive, [`apply`] creates the files, and [`recipe`] records how to rebuild the archive.
//!
//! ## Design notes
//! - The directory of a layer is `<root>/layers/<hex of its digest>/`. `files/` holds the unpacked
//!   files, with whiteouts in the form that overlayfs reads. `recipe` holds the parts of the tar
//!   archive that are not file contents. `layer.json` is the [`LayerRecord`]. `replaced/` exists
//!   only if the archive contains a path twice, and holds the earlier files.
//! - The store unpacks a layer in `<root>/staging/` and moves the directory to `layers/` after it
//!   has verified the digest.
//! - `<root>/l/<short name>` is a symbolic link to the files of a layer. The short names allow many
//!   layers to fit into the size limit of mount options.
//! - A layer does not depend on the layers below it. Two images with the same tar archive therefore
//!   share one layer even if their lower layers differ.
//! - Images and containers keep their references to a damaged layer. The file `damaged` in the layer's
//!   directory marks the layer until [`LayerStore::add`] gets its archive again and replaces the files.
//! - Each layer has a reference count. An image or a snapshot holds one reference, and a running
//!   operation holds a [`LayerPin`]. The store deletes a layer when its count reaches zero.
//! - A layer with the file `held` in its directory has one more reference, that of the build cache.
//! - A data root on overlayfs refuses whiteouts, so layers there mark deletions with the device
//!   0:255. The kernel ignores that mark. A store with such a layer therefore copies images for
//!   containers, even after the store has moved to another file system.

use std::collections::{BTreeMap, HashMap};
use std::ffi::{OsStr, OsString};
use std::io::{self, BufRead, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shoal_engine_sys::fs::{self, Directory, ignore_missing};
use shoal_proto::error::chain;
use shoal_proto::time::Timestamp;

use super::digest::{Digest, Hasher};
use super::folders::{open_or_make, remove_leftover};

pub mod apply;
mod damage;
mod members;
pub mod pack;
pub mod path;
pub mod recipe;
mod software;
mod staged;
pub mod stream;

pub use staged::Staged;

use apply::{ApplyError, Existing, Target, apply};
use recipe::RecipeWriter;
use stream::{Limits, Measured, decoded};

/// Minimum length of a short name in `l/`.
const SHORT: usize = 12;

/// Error of the layer store.
#[derive(Debug, thiserror::Error)]
pub enum LayerError {
    #[error("cannot unpack the layer")]
    Apply(#[from] ApplyError),
    /// The content of the layer does not have the expected digest.
    #[error("layer verification failed: expected {expected}, got {actual}")]
    Digest { expected: Digest, actual: Digest },
    #[error("layer {0} does not exist")]
    Missing(Digest),
    /// Reading or writing the store's files failed.
    #[error("cannot {doing} in {}", place.display())]
    Io {
        /// Operation that failed, such as "open a layer".
        doing: &'static str,
        /// Directory of the store.
        place: PathBuf,
        #[source]
        source: io::Error,
    },
}

impl From<io::Error> for LayerError {
    fn from(error: io::Error) -> Self {
        Self::Apply(ApplyError::Io(error))
    }
}

/// Properties of an unpacked layer, stored in `layer.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct LayerRecord {
    /// Digest of the uncompressed tar archive.
    pub digest: Digest,
    /// Size of the uncompressed tar archive in bytes.
    pub tar_bytes: u64,
    /// Total size of the layer's files in bytes.
    pub bytes: u64,
    /// Number of entries in the tar archive.
    pub entries: u64,
    /// Short name of the layer in `l/`.
    pub short: String,
    /// Opaque directories, which hide the lower layers' files. The list is empty if the file system
    /// supports the extended attribute that marks such directories.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub opaque: Vec<PathBuf>,
    /// Whether deletions are marked with [`fs::SUBSTITUTE_WHITEOUT`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_substitutes: bool,
    /// When a build has made the layer; `None` for layers from elsewhere.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub created: Option<Timestamp>,
}

impl LayerRecord {
    /// Returns whether overlayfs would show files that the layer deletes.
    pub(crate) fn needs_copies(&self) -> bool {
        self.has_substitutes || !self.opaque.is_empty()
    }
}

#[derive(Debug)]
struct Known {
    record: Arc<LayerRecord>,
    count: usize,
    /// Whether files of the layer are missing or wrong.
    damaged: bool,
    /// Whether only the digest in the record is known.
    lacks_record: bool,
}

impl Known {
    fn new(record: LayerRecord) -> Self {
        Self {
            record: Arc::new(record),
            count: 0,
            damaged: false,
            lacks_record: false,
        }
    }
}

/// All unpacked layers of this node.
#[derive(Debug)]
pub struct LayerStore {
    path: PathBuf,
    root: Directory,
    layers: Directory,
    links: Directory,
    staging: Directory,
    known: Mutex<HashMap<Digest, Known>>,
    /// Lock that is held while the record of a layer, or the files of a damaged one, are replaced.
    changing: Mutex<()>,
    next: AtomicU64,
    limits: Limits,
    listener: OnceLock<damage::Listener>,
}

/// A reference to a layer that keeps the store from deleting it during an operation.
#[derive(Debug)]
pub struct LayerPin {
    store: Arc<LayerStore>,
    record: Arc<LayerRecord>,
    /// Whether the reference outlasts the pin.
    is_kept: bool,
}

impl LayerPin {
    pub fn record(&self) -> &Arc<LayerRecord> {
        &self.record
    }

    /// Gives this pin alone the time of a build step, or none for a layer of a base image. Steps at
    /// other times can make the same layer.
    #[must_use]
    pub fn dated(mut self, created: Option<Timestamp>) -> Self {
        if created != self.record.created {
            Arc::make_mut(&mut self.record).created = created;
        }
        self
    }

    /// Turns the pin into a permanent reference of an image or snapshot. The owner must later call
    /// [`LayerStore::release`].
    pub fn keep(mut self) {
        self.is_kept = true;
    }
}

impl Drop for LayerPin {
    fn drop(&mut self) {
        if !self.is_kept
            && let Err(error) = self.store.release(&self.record.digest)
        {
            let layer = &self.record.digest;
            tracing::warn!(%layer, "cannot remove an unused layer: {}", chain(&error));
        }
    }
}

impl LayerStore {
    /// Opens the store of layers in the directory `path`. The reference counts of layers start at
    /// zero. The caller must pin the layers in use and then call [`Self::collect`], which
    /// deletes the unused layers.
    ///
    /// # Errors
    /// Fails if the disk cannot be read or written.
    pub fn open(path: &Path, limits: Limits) -> Result<Arc<Self>, LayerError> {
        let failed = |source| LayerError::Io {
            doing: "open the layers",
            place: path.to_owned(),
            source,
        };

        let root = open_or_make(path).map_err(failed)?;
        let inside = |name: &str| root.make_path(Path::new(name), 0o700).map_err(failed);
        let layers = inside("layers")?;
        let links = inside("l")?;
        let staging = inside("staging")?;
        // An ACL of the host's disk must not become part of images.
        for folder in [&root, &staging] {
            fs::remove_default_acl(folder).map_err(failed)?;
        }
        for entry in staging.entries().map_err(failed)? {
            remove_leftover(&staging, &entry.name);
        }

        let mut known = HashMap::new();
        for entry in layers.entries().map_err(failed)? {
            let digest = entry.name.to_str().and_then(Digest::from_hex);
            let Some(digest) = digest else {
                remove_leftover(&layers, &entry.name);
                continue;
            };
            let layer = match read_record(&layers, &entry.name) {
                Ok(record) => Known {
                    damaged: damage::is_marked(&layers, &entry.name),
                    ..Known::new(record)
                },
                Err(error) => {
                    tracing::error!(layer = %digest, %error, "the layer is damaged");
                    damage::lost(digest)
                }
            };
            known.insert(digest, layer);
        }

        let store = Self {
            path: path.to_owned(),
            root,
            layers,
            links,
            staging,
            known: Mutex::new(known),
            changing: Mutex::default(),
            next: AtomicU64::new(0),
            limits,
            listener: OnceLock::new(),
        };

        store.repair_links().map_err(failed)?;
        Ok(Arc::new(store))
    }

    /// Creates missing links in `l/` and removes links whose layer does not exist.
    fn repair_links(&self) -> io::Result<()> {
        let known = self.known();
        let wanted: BTreeMap<&OsStr, Digest> = known
            .values()
            .map(|layer| (OsStr::new(&layer.record.short), layer.record.digest))
            .collect();
        let mut there = Vec::new();
        for entry in self.links.entries()? {
            match wanted.get(entry.name.as_os_str()) {
                Some(digest)
                    if self
                        .links
                        .read_link(&entry.name)
                        .is_ok_and(|text| text == link_text(digest)) =>
                {
                    there.push(entry.name)
                }
                _ => remove_leftover(&self.links, &entry.name),
            }
        }

        for (name, digest) in wanted {
            if !there.iter().any(|have| have == name) {
                self.links.make_link(name, &link_text(&digest))?;
            }
        }

        Ok(())
    }

    fn known(&self) -> parking_lot::MutexGuard<'_, HashMap<Digest, Known>> {
        self.known.lock()
    }

    fn failed(&self, doing: &'static str) -> impl FnOnce(io::Error) -> LayerError + '_ {
        move |source| LayerError::Io {
            doing,
            place: self.path.clone(),
            source,
        }
    }

    /// Returns the limits for archives that the store unpacks.
    pub fn limits(&self) -> &Limits {
        &self.limits
    }

    /// Returns the root directory of the image store.
    pub fn root(&self) -> &Directory {
        &self.root
    }

    /// Returns the path of the directory that contains the links with short names.
    pub fn links_path(&self) -> PathBuf {
        self.path.join("l")
    }

    /// Returns the path of a layer's files.
    pub fn files_path(&self, layer: &Digest) -> PathBuf {
        self.path.join("layers").join(layer.hex()).join("files")
    }

    /// Opens the directory of a layer's files.
    ///
    /// # Errors
    /// Fails if the store does not have the layer.
    pub fn open_files(&self, layer: &Digest) -> Result<Directory, LayerError> {
        self.layers
            .enter(OsStr::new(&layer.hex()))
            .and_then(|directory| directory.enter(OsStr::new("files")))
            .map_err(self.failed("open a layer"))
    }

    /// Returns the properties of a layer, or `None` if the store does not have the layer.
    pub fn record(&self, layer: &Digest) -> Option<Arc<LayerRecord>> {
        self.known()
            .get(layer)
            .map(|known| Arc::clone(&known.record))
    }

    /// Returns the number of references to a layer.
    pub fn count(&self, layer: &Digest) -> usize {
        self.known().get(layer).map_or(0, |known| known.count)
    }

    pub fn all(&self) -> Vec<Arc<LayerRecord>> {
        self.known()
            .values()
            .map(|known| Arc::clone(&known.record))
            .collect()
    }

    /// Adds a reference to a layer, which may be damaged. Returns `None` if the store does not have the
    /// layer.
    pub fn pin(self: &Arc<Self>, layer: &Digest) -> Option<LayerPin> {
        self.pin_if(layer, |_| true)
    }

    /// Adds a reference to a layer. Returns `None` if the store does not have the layer, or if it is
    /// known to be damaged.
    pub fn pin_intact(self: &Arc<Self>, layer: &Digest) -> Option<LayerPin> {
        self.pin_if(layer, |known| !known.damaged)
    }

    fn pin_if(
        self: &Arc<Self>,
        layer: &Digest,
        fits: impl FnOnce(&Known) -> bool,
    ) -> Option<LayerPin> {
        let mut known = self.known();
        let layer = known.get_mut(layer).filter(|known| fits(known))?;
        layer.count += 1;
        Some(LayerPin {
            is_kept: false,
            store: Arc::clone(self),
            record: Arc::clone(&layer.record),
        })
    }

    /// Removes a reference to a layer. If no references are left, deletes the layer and returns its
    /// record.
    ///
    /// # Errors
    /// Fails if the files cannot be deleted. The store no longer has the layer in this case, and
    /// deletes the remaining files when it is opened the next time.
    pub fn release(&self, layer: &Digest) -> Result<Option<Arc<LayerRecord>>, LayerError> {
        let (record, place) = {
            let mut known = self.known();
            let Some(entry) = known.get_mut(layer) else {
                return Ok(None);
            };
            entry.count = entry.count.saturating_sub(1);
            if entry.count > 0 {
                return Ok(None);
            }
            let Some(entry) = known.remove(layer) else {
                return Ok(None);
            };
            (
                Arc::clone(&entry.record),
                self.withdraw(&entry.record)
                    .map_err(self.failed("remove a layer"))?,
            )
        };

        self.staging
            .remove_tree(&place)
            .map_err(self.failed("remove a layer"))?;
        Ok(Some(record))
    }

    /// Moves a layer to the staging directory. The move is fast, and the layer's files can then be
    /// deleted without holding the lock of the store.
    fn withdraw(&self, record: &LayerRecord) -> io::Result<OsString> {
        let place = self.fresh_name();
        self.links.remove_tree(OsStr::new(&record.short))?;
        let hex = record.digest.hex();
        // The directory of a damaged layer may be missing.
        ignore_missing(self.layers.rename(OsStr::new(&hex), &self.staging, &place))?;
        Ok(place)
    }

    fn fresh_name(&self) -> OsString {
        OsString::from(self.next.fetch_add(1, Ordering::Relaxed).to_string())
    }

    /// Deletes all layers without references.
    pub fn collect(&self) {
        let unused: Vec<_> = {
            let mut known = self.known();
            let digests: Vec<_> = known
                .iter()
                .filter(|(_, layer)| layer.count == 0)
                .map(|(digest, _)| *digest)
                .collect();
            digests
                .into_iter()
                .filter_map(|digest| known.remove(&digest))
                .map(|known| known.record)
                .collect()
        };

        for record in unused {
            tracing::info!(layer = %record.digest, "deleting an unused layer");
            let removed = self
                .withdraw(&record)
                .and_then(|place| self.staging.remove_tree(&place));
            if let Err(error) = removed {
                tracing::warn!(layer = %record.digest, %error, "cannot remove an unused layer");
            }
        }
    }

    /// Unpacks a layer from an archive, which may be compressed. If `expected` is given, the
    /// uncompressed archive must have this digest.
    ///
    /// # Errors
    /// Fails if the archive is invalid or the disk cannot be written. All files of the layer are
    /// deleted in this case.
    pub fn add<R: BufRead + Send>(
        self: &Arc<Self>,
        source: R,
        expected: Option<Digest>,
    ) -> Result<LayerPin, LayerError> {
        let place = self.fresh_name();
        let added = self.unpack(source, &place).and_then(|(record, measured)| {
            if let Some(expected) = expected.filter(|expected| *expected != measured.digest) {
                return Err(LayerError::Digest {
                    expected,
                    actual: measured.digest,
                });
            }
            // The new files may replace those of an existing layer, if anything has changed them.
            if self.is_intact(&record.digest) && self.is_touched(&record.digest) {
                if self.write_tar(&record.digest, &mut io::sink()).is_err() {
                    self.tell_damage();
                }
                self.mark_damaged(&record.digest);
            }
            self.commit(record, &place)
        });

        // If `commit` has moved the staging directory to the store, nothing is left to remove.
        if let Err(error) = self.staging.remove_tree(&place) {
            tracing::warn!(%error, "cannot remove the staging directory of a layer");
        }
        added
    }

    /// Verifies that an archive, which may be compressed, contains the given layer.
    ///
    /// # Errors
    /// Fails if the archive is invalid or has other content.
    pub fn verify<R: BufRead + Send>(&self, source: R, expected: Digest) -> Result<(), LayerError> {
        let (_, measured) = decoded(source, &self.limits, |chunks| {
            io::copy(chunks, &mut io::sink())
        })?;
        if measured.digest == expected {
            return Ok(());
        }
        Err(LayerError::Digest {
            expected,
            actual: measured.digest,
        })
    }

    fn unpack<R: BufRead + Send>(
        &self,
        source: R,
        place: &OsStr,
    ) -> Result<(LayerRecord, Measured), LayerError> {
        let failed = self.failed("make a directory");
        let staged = self
            .staging
            .make_path(Path::new(place), 0o700)
            .map_err(failed)?;
        let files = staged
            .make_path(Path::new("files"), 0o755)
            .map_err(self.failed("make a directory"))?;
        // Sets the mode explicitly, because the umask of the daemon may have reduced it. The
        // directory becomes the root directory of containers, which every user must be able to
        // read.
        fs::set_mode(&files, 0o755).map_err(self.failed("make a directory"))?;
        let replaced = staged
            .make_path(Path::new("replaced"), 0o700)
            .map_err(self.failed("make a directory"))?;
        let recipe = staged
            .create_file(OsStr::new("recipe"), 0o600)
            .map_err(self.failed("make a file"))?;

        let target = Target {
            root: &files,
            replaced: Some(&replaced),
            whiteouts: true,
            owner: None,
            existing: Existing::Replace,
            folder: Path::new(""),
        };

        let recipe = RecipeWriter::new(recipe)?;
        let (applied, measured) = decoded(source, &self.limits, |chunks| {
            let (applied, recipe) = apply(chunks, recipe, &target, &self.limits)?;
            recipe.finish()?;
            Ok::<_, ApplyError>(applied)
        })?;

        if replaced.is_empty().unwrap_or(false) {
            staged
                .remove_tree(OsStr::new("replaced"))
                .map_err(self.failed("remove a directory"))?;
        }

        let record = LayerRecord {
            digest: measured.digest,
            tar_bytes: measured.bytes,
            bytes: applied.bytes,
            entries: applied.entries,
            short: String::new(),
            opaque: applied.opaque,
            has_substitutes: applied.has_substitutes,
            created: None,
        };

        Ok((record, measured))
    }

    fn commit(
        self: &Arc<Self>,
        mut record: LayerRecord,
        place: &OsStr,
    ) -> Result<LayerPin, LayerError> {
        let mut known = self.known();
        if let Some(layer) = known.get_mut(&record.digest) {
            layer.count += 1;
            let pin = LayerPin {
                is_kept: false,
                store: Arc::clone(self),
                record: Arc::clone(&layer.record),
            };
            if !layer.damaged {
                return Ok(pin);
            }
            drop(known);
            record.short.clone_from(&pin.record.short);
            return self.restore(record, place, pin);
        }

        let hex = record.digest.hex();
        // Each layer has a link. Comparing the names of all layers would take the longer, the more there are.
        let taken = |short: &str| !matches!(self.links.stat(OsStr::new(short)), Ok(None));
        let length = (SHORT..64)
            .find(|length| !taken(&hex[..*length]))
            .unwrap_or(64);
        record.short = hex[..length].to_owned();

        let write = || -> io::Result<()> {
            let staged = self.staging.enter(place)?;
            let json = serde_json::to_vec(&record).map_err(io::Error::other)?;
            staged
                .create_file(OsStr::new("layer.json"), 0o600)?
                .write_all(&json)?;
            self.staging.rename(place, &self.layers, OsStr::new(&hex))?;
            self.links.remove_tree(OsStr::new(&record.short))?;
            self.links
                .make_link(OsStr::new(&record.short), &link_text(&record.digest))
        };

        write().map_err(self.failed("commit a layer"))?;

        let layer = Known {
            count: 1,
            ..Known::new(record)
        };
        let record = Arc::clone(&layer.record);
        known.insert(record.digest, layer);

        Ok(LayerPin {
            is_kept: false,
            store: Arc::clone(self),
            record,
        })
    }

    /// Completes the record of a layer with what its archive does not tell. Returns
    /// the layer with the new record.
    ///
    /// # Errors
    /// Fails if the disk cannot be written.
    pub fn describe(
        self: &Arc<Self>,
        layer: LayerPin,
        created: Option<Timestamp>,
    ) -> Result<LayerPin, LayerError> {
        // The stages of a build describe their common layers at the same time.
        let _turn = self.changing.lock();
        let layer = self.pin(&layer.record.digest).unwrap_or(layer);
        let old = &layer.record;
        let record = LayerRecord {
            created: old.created.or(created),
            ..LayerRecord::clone(old)
        };
        if record == **old {
            return Ok(layer);
        }
        // Other layers stay usable during the write.
        let write = || -> io::Result<()> {
            let directory = self.layers.enter(OsStr::new(&record.digest.hex()))?;
            let json = serde_json::to_vec(&record).map_err(io::Error::other)?;
            fs::replace_file(&directory, OsStr::new("layer.json"), &json, 0o600)
        };
        write().map_err(self.failed("describe a layer"))?;

        let mut known = self.known();
        if let Some(entry) = known.get_mut(&record.digest) {
            entry.record = Arc::new(record);
        }
        drop(known);
        Ok(self.pin(&layer.record.digest).unwrap_or(layer))
    }

    /// Verifies all files of a layer against its digest, and deletes the layer if they are damaged.
    /// Returns whether the store has the layer now.
    pub fn check(&self, layer: &Digest) -> bool {
        if self.record(layer).is_none() {
            return false;
        }

        let Err(error) = self.write_tar(layer, &mut io::sink()) else {
            return true;
        };

        tracing::error!(%layer, "deleting a damaged layer: {}", chain(&error));
        let record = self.known().remove(layer).map(|known| known.record);
        let dropped = record.map_or(Ok(()), |record| {
            self.withdraw(&record)
                .and_then(|place| self.staging.remove_tree(&place))
        });

        if let Err(error) = dropped {
            tracing::error!(%layer, %error, "cannot remove a damaged layer");
        }
        false
    }

    /// Waits until all layers and image configurations are on disk.
    ///
    /// # Errors
    /// Fails if the disk cannot be written.
    pub fn sync(&self) -> Result<(), LayerError> {
        fs::sync_filesystem(&self.root).map_err(self.failed("sync"))
    }

    /// Writes the tar archive of a layer. The bytes are identical to those of the archive that the
    /// layer was unpacked from.
    ///
    /// # Errors
    /// Fails if the store does not have the layer, its files have changed, or writing to `output`
    /// fails.
    pub fn write_tar(&self, layer: &Digest, output: &mut dyn Write) -> Result<(), LayerError> {
        let directory = self
            .layers
            .enter(OsStr::new(&layer.hex()))
            .map_err(|_| LayerError::Missing(*layer))?;
        let files = directory
            .enter(OsStr::new("files"))
            .map_err(self.failed("open a layer"))?;
        let replaced = directory.enter(OsStr::new("replaced")).ok();
        let recipe = directory
            .open_file(Path::new("recipe"))
            .map_err(self.failed("open a layer"))?;
        let mut checked = Checked {
            output,
            hasher: Hasher::new(),
        };

        recipe::follow(recipe, &files, replaced.as_ref(), &mut checked)
            .map_err(self.failed("read a layer"))?;
        let actual = checked.hasher.finish();
        if actual == *layer {
            Ok(())
        } else {
            Err(LayerError::Digest {
                expected: *layer,
                actual,
            })
        }
    }
}

struct Checked<'a> {
    output: &'a mut dyn Write,
    hasher: Hasher,
}

impl Write for Checked<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let length = self.output.write(bytes)?;
        self.hasher.update(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.output.flush()
    }
}

fn link_text(layer: &Digest) -> OsString {
    OsString::from(format!("../layers/{}/files", layer.hex()))
}

fn read_record(layers: &Directory, name: &OsStr) -> io::Result<LayerRecord> {
    let file = layers.enter(name)?.open_file(Path::new("layer.json"))?;
    let record: LayerRecord =
        serde_json::from_reader(io::BufReader::new(file)).map_err(io::Error::other)?;
    if record.digest.hex().as_bytes() != name.as_bytes() || !is_short(&record) {
        return Err(io::Error::other("layer.json belongs to another layer"));
    }
    Ok(record)
}

fn is_short(record: &LayerRecord) -> bool {
    record.short.len() >= SHORT && record.digest.hex().starts_with(&record.short)
}
