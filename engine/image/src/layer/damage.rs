//! Finds damaged layers, and replaces their files while containers use them.

use std::collections::HashSet;
use std::ffi::OsStr;
use std::io::{self, BufReader, Write};
use std::os::fd::AsFd;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_engine_sys::fs::{self, Directory, FileKind};
use shoal_proto::error::chain;

use super::{Known, LayerError, LayerPin, LayerRecord, LayerStore, link_text};
use crate::digest::Digest;

/// Name of the file that marks a damaged layer.
const MARK: &str = "damaged";

/// Returns whether the directory of a layer has the mark of a damaged layer.
pub(super) fn is_marked(layers: &Directory, name: &OsStr) -> bool {
    let marked = || layers.enter(name)?.stat(OsStr::new(MARK));
    marked().is_ok_and(|mark| mark.is_some())
}

/// Returns a layer of which only the digest is known.
pub(super) fn lost(digest: Digest) -> Known {
    Known {
        damaged: true,
        lacks_record: true,
        ..Known::new(LayerRecord {
            digest,
            tar_bytes: 0,
            bytes: 0,
            entries: 0,
            short: digest.hex(),
            opaque: Vec::new(),
            has_substitutes: false,
            created: None,
        })
    }
}

/// Function that is called when the files of a layer were wrong.
pub(super) struct Listener(Box<dyn Fn() + Send + Sync>);

impl std::fmt::Debug for Listener {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Listener")
    }
}

impl LayerStore {
    /// Sets the function that is called when wrong files are found in a layer. Only the first one counts.
    pub fn on_damage(&self, listener: impl Fn() + Send + Sync + 'static) {
        drop(self.listener.set(Listener(Box::new(listener))));
    }

    pub(crate) fn tell_damage(&self) {
        if let Some(Listener(listener)) = self.listener.get() {
            listener();
        }
    }

    /// Pins the layers of an image. Adds those that the store has lost, so that they can be restored.
    pub(crate) fn pin_all(self: &Arc<Self>, layers: &[Digest]) -> Vec<LayerPin> {
        let mut known = self.known();
        let pin = |layer: &Digest| {
            let found = known.entry(*layer).or_insert_with(|| {
                tracing::error!(%layer, "the layer is missing");
                lost(*layer)
            });
            found.count += 1;
            LayerPin {
                is_kept: false,
                store: Arc::clone(self),
                record: Arc::clone(&found.record),
            }
        };
        layers.iter().map(pin).collect()
    }

    /// Returns whether the store has a layer that is not known to be damaged.
    pub fn is_intact(&self, layer: &Digest) -> bool {
        self.known().get(layer).is_some_and(|known| !known.damaged)
    }

    /// Returns whether a layer has no files or no record of them, so that no container can start with it.
    pub fn is_lost(&self, layer: &Digest) -> bool {
        self.lacks_record(layer) || self.open_files(layer).is_err()
    }

    pub(crate) fn lacks_record(&self, layer: &Digest) -> bool {
        self.known()
            .get(layer)
            .is_some_and(|known| known.lacks_record)
    }

    /// Returns whether a file of a layer was changed, added or removed after the store had unpacked the
    /// layer. Reads no contents, and therefore does not notice errors of the disk.
    pub fn is_touched(&self, layer: &Digest) -> bool {
        let touched = || {
            let directory = self.layers.enter(OsStr::new(&layer.hex()))?;
            // The store writes this file last.
            let record = directory.stat(OsStr::new("layer.json"))?;
            let recipe = directory.stat(OsStr::new("recipe"))?;
            let (Some(record), Some(recipe)) = (record, recipe) else {
                return Ok(true);
            };
            let replaced = match directory.stat(OsStr::new("replaced"))? {
                Some(_) => has_newer(&directory.enter(OsStr::new("replaced"))?, record.changed)?,
                None => false,
            };
            let files = directory.enter(OsStr::new("files"))?;
            Ok::<_, io::Error>(
                replaced || recipe.changed > record.changed || has_newer(&files, record.changed)?,
            )
        };
        touched().unwrap_or(true)
    }

    /// Marks a layer as damaged, so that [`Self::add`] replaces its files.
    pub fn mark_damaged(&self, layer: &Digest) {
        let mut known = self.known();
        let Some(found) = known.get_mut(layer).filter(|known| !known.damaged) else {
            return;
        };
        found.damaged = true;
        let mark = || {
            let directory = self.layers.enter(OsStr::new(&layer.hex()))?;
            directory.create_file(OsStr::new(MARK), 0o600).map(drop)
        };
        if let Err(error) = mark() {
            tracing::warn!(%layer, %error, "cannot mark the damaged layer");
        }
    }

    /// Unpacks a layer again from its own contents. This restores changed properties of files, missing
    /// empty files and a lost record. Returns whether anything was different.
    ///
    /// # Errors
    /// Fails if contents are missing or wrong, or if the disk cannot be written.
    pub fn renew(self: &Arc<Self>, layer: &Digest) -> Result<bool, LayerError> {
        let pin = self.pin(layer).ok_or(LayerError::Missing(*layer))?;
        let place = self.fresh_name();
        let renewed = self.unpack_again(layer, &place).and_then(|mut record| {
            record.short.clone_from(&pin.record.short);
            if self.lacks_record(layer) {
                return self.restore(record, &place, pin).map(|_| true);
            }
            self.replace_files(&record, &place, true)
        });
        if let Err(error) = self.staging.remove_tree(&place) {
            tracing::warn!(%error, "cannot remove the staging directory of a layer");
        }
        renewed
    }

    fn unpack_again(&self, layer: &Digest, place: &OsStr) -> Result<LayerRecord, LayerError> {
        let (read, write) = io::pipe()?;
        let (record, measured) = std::thread::scope(|scope| {
            scope.spawn(move || {
                let mut output = io::BufWriter::with_capacity(64 << 10, write);
                // The reader notices an error, because the archive ends too early.
                let written = self.write_tar(layer, &mut output);
                if let Err(error) = written.and_then(|()| Ok(output.flush()?)) {
                    tracing::debug!(%layer, "cannot rebuild the layer: {}", chain(&error));
                }
            });
            self.unpack(BufReader::with_capacity(64 << 10, read), place)
        })?;
        if measured.digest != *layer {
            return Err(LayerError::Digest {
                expected: *layer,
                actual: measured.digest,
            });
        }
        Ok(record)
    }

    /// Replaces the files of a damaged layer by those in a staging directory. `pin` protects the layer
    /// meanwhile.
    pub(super) fn restore(
        &self,
        record: LayerRecord,
        place: &OsStr,
        mut pin: LayerPin,
    ) -> Result<LayerPin, LayerError> {
        self.replace_files(&record, place, false)?;
        let record = Arc::new(record);
        if let Some(layer) = self.known().get_mut(&record.digest) {
            layer.record = Arc::clone(&record);
            layer.damaged = false;
            layer.lacks_record = false;
        }
        tracing::info!(layer = %record.digest, "the layer has been restored");
        pin.record = record;
        Ok(pin)
    }

    /// Replaces the files of a layer by those in a staging directory. Running containers keep the files
    /// that they have open. If the contents of the old files are `verified`, files with the same
    /// properties stay. Returns whether anything was different.
    fn replace_files(
        &self,
        record: &LayerRecord,
        place: &OsStr,
        verified: bool,
    ) -> Result<bool, LayerError> {
        let _alone = self.changing.lock();
        // After a power failure, the layer either has the mark of a damaged one, or whole files.
        self.sync()?;
        let replace_all = || {
            let staged = self.staging.enter(place)?;
            let hex = record.digest.hex();
            let layer = self.layers.make_path(Path::new(&hex), 0o700)?;
            let files = layer.make_path(Path::new("files"), 0o755)?;
            let is_changed = replace(&staged.enter(OsStr::new("files"))?, &files, verified)?;
            // The recipe finds replaced files by their inode numbers, so both belong together.
            for name in ["replaced", "recipe"] {
                let name = OsStr::new(name);
                layer.remove_tree(name)?;
                if staged.stat(name)?.is_some() {
                    staged.rename(name, &layer, name)?;
                }
            }
            let json = serde_json::to_vec(record).map_err(io::Error::other)?;
            fs::replace_file(&layer, OsStr::new("layer.json"), &json, 0o600)?;
            layer.remove_tree(OsStr::new(super::software::FILE))?;
            layer.remove_tree(OsStr::new(MARK))?;

            let short = OsStr::new(&record.short);
            self.links.remove_tree(short)?;
            self.links.make_link(short, &link_text(&record.digest))?;
            Ok(is_changed)
        };
        replace_all().map_err(self.failed("restore a layer"))
    }
}

/// Returns whether a file or directory at or below `top` was changed after `time`.
fn has_newer(top: &Directory, time: (i64, u32)) -> io::Result<bool> {
    if fs::metadata(top)?.changed > time {
        return Ok(true);
    }
    let mut waiting = vec![PathBuf::new()];
    while let Some(path) = waiting.pop() {
        let directory = top.open_dir(&path)?;
        for entry in directory.entries()? {
            let Some(found) = directory.stat(&entry.name)? else {
                return Ok(true);
            };
            if found.changed > time {
                return Ok(true);
            }
            if found.is_dir() {
                waiting.push(path.join(&entry.name));
            }
        }
    }
    Ok(false)
}

/// Moves all files from one directory to another, in which they replace files with the same names.
/// Deletes all other files there. Directories that exist at both places stay, because containers may
/// have mounted them; so do equal files if the contents in `to` are `verified`. Returns whether anything
/// was different.
fn replace(from: &Directory, to: &Directory, verified: bool) -> io::Result<bool> {
    let properties = fs::metadata(from)?;
    let entries = from.entries()?;
    let wanted: HashSet<_> = entries.iter().map(|entry| &entry.name).collect();
    let mut is_changed = false;
    for entry in to.entries()? {
        if !wanted.contains(&entry.name) {
            to.remove_tree(&entry.name)?;
            is_changed = true;
        }
    }
    let mut is_below_changed = false;
    for entry in &entries {
        let (new, old) = (from.stat(&entry.name)?, to.stat(&entry.name)?);
        let is_dir = |found: Option<fs::Metadata>| found.is_some_and(|found| found.is_dir());
        if is_dir(new) && is_dir(old) {
            let (new, old) = (from.enter(&entry.name)?, to.enter(&entry.name)?);
            is_below_changed |= replace(&new, &old, verified)?;
            continue;
        }
        if verified && is_same(from, to, &entry.name)? {
            continue;
        }
        if is_dir(old) {
            to.remove_tree(&entry.name)?;
        }
        from.rename(&entry.name, to, &entry.name)?;
        is_changed = true;
    }

    let old = fs::metadata(to)?;
    let is_own = |one: &fs::Metadata| (one.uid, one.gid, one.mode);
    if is_own(&old) != is_own(&properties) || !has_same_attributes(from, to)? {
        fs::set_owner(to, properties.uid, properties.gid)?;
        fs::set_mode(to, properties.mode)?;
        copy_attributes(from, to)?;
        is_changed = true;
    }
    if is_changed {
        fs::set_times(to, properties.modified)?;
    }
    Ok(is_changed || is_below_changed)
}

/// Returns whether a file that is not a directory has the same properties at both places.
fn is_same(from: &Directory, to: &Directory, name: &OsStr) -> io::Result<bool> {
    let (Some(new), Some(old)) = (from.stat(name)?, to.stat(name)?) else {
        return Ok(false);
    };
    // A whiteout has the time at which it was unpacked.
    if new.is_whiteout() {
        return Ok(old.is_whiteout() && old.special == new.special);
    }
    let comparable = fs::Metadata {
        changed: new.changed,
        inode: new.inode,
        blocks: new.blocks,
        ..old
    };
    if comparable != new {
        return Ok(false);
    }
    let name = Path::new(name);
    match new.kind {
        FileKind::Link => Ok(from.read_link(name.as_os_str())? == to.read_link(name.as_os_str())?),
        FileKind::File => has_same_attributes(from.open_file(name)?, to.open_file(name)?),
        _ => Ok(true),
    }
}

fn has_same_attributes(one: impl AsFd, other: impl AsFd) -> io::Result<bool> {
    let mut names = [fs::attributes(&one)?, fs::attributes(&other)?];
    names.iter_mut().for_each(|names| names.sort());
    if names[0] != names[1] {
        return Ok(false);
    }
    for name in &names[0] {
        if fs::attribute(&one, name)? != fs::attribute(&other, name)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Gives a file the extended attributes of another one.
fn copy_attributes(from: impl AsFd, to: impl AsFd) -> io::Result<()> {
    let wanted = fs::attributes(&from)?;
    for name in fs::attributes(&to)? {
        if !wanted.contains(&name) {
            fs::remove_attribute(&to, &name)?;
        }
    }
    for name in wanted {
        if let Some(value) = fs::attribute(&from, &name)? {
            fs::set_attribute(&to, &name, &value)?;
        }
    }
    Ok(())
}
