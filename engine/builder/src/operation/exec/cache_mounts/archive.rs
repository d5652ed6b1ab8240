//! Cache mounts as tar archives, so that they can be kept elsewhere and restored on another machine.
//!
//! An archive has the record of the mount as `mount.json`, and its files in the folder `files`.

use std::ffi::{OsStr, OsString};
use std::io::{self, BufRead, Write};
use std::path::Path;
use std::sync::atomic::Ordering;

use shoal_engine_sys::fs::{Directory, FileKind};
use shoal_host::remap::IdMap;
use shoal_image::layer::apply::{Existing, Target, apply};
use shoal_image::layer::pack::{Packer, XattrFilter};
use shoal_image::layer::stream::Limits;
use shoal_image::tar::NoTap;
use shoal_proto::error::{Failure, chain};

use super::{
    CacheMountInfo, CacheMountRecord, CacheMounts, FILES, Known, RECORD, Sharing, Use, UsedMount,
};
use super::{new_name, read_record, write_record};

/// A cache mount that is being written to an archive. No step can lock it meanwhile.
#[derive(Debug)]
pub struct Export {
    used: UsedMount,
}

impl Export {
    /// Writes the archive. `map` is the ID map of the containers that use the files. Blocks.
    ///
    /// # Errors
    /// Fails if a file cannot be read or written.
    pub fn write(self, output: &mut impl Write, map: Option<IdMap>) -> io::Result<()> {
        let root = &self.used.mounts.0.root;
        let folder = root.enter(OsStr::new(&self.used.name))?;
        let mut packer = Packer::new(output, XattrFilter::All, map);
        for name in [RECORD, FILES] {
            let file = folder.open_any(Path::new(name), false)?;
            packer.handle(&file, name.as_bytes().to_vec())?;
        }
        packer.finish()
    }
}

impl CacheMounts {
    /// Begins to export a cache mount. `id` is its name in lists, or the `id` of the mount in Dockerfiles, of which
    /// the mount that was used last counts.
    ///
    /// # Errors
    /// Fails if the mount does not exist, or if a step has locked it.
    pub fn export(&self, id: &str) -> Result<Export, Failure> {
        let mut known = self.known();
        // The ids of Dockerfiles have a namespace in front, which is empty by default.
        let of_file = format!("/{id}");
        let fitting = known.iter_mut().filter(|(name, mount)| {
            let known = &mount.record.id;
            *name == id || known == id || *known == of_file
        });
        let newest = fitting.max_by_key(|(_, mount)| mount.record.last_used);
        let Some((name, mount)) = newest else {
            return Err(Failure::not_found(format!(
                "no such cache mount: {id}: 'builder du --filter type=exec.cachemount' lists them"
            )));
        };
        if !matches!(mount.used, Use::Free | Use::Shared(_)) {
            return Err(Failure::conflict(format!(
                "cache mount {} is in use: try again when its build has ended",
                mount.record.id
            )));
        }
        mount.used = mount.used.begun(Sharing::Shared);
        let used = UsedMount {
            mounts: self.clone(),
            name: name.clone(),
        };
        Ok(Export { used })
    }

    /// Makes a cache mount from an archive of [`Self::export`]. Replaces unused mounts for the same steps. Blocks.
    ///
    /// # Errors
    /// Fails if the archive is damaged or the disk cannot be written.
    pub fn import(&self, source: impl BufRead) -> Result<CacheMountInfo, Failure> {
        let root = &self.0.root;
        let number = self.0.imports.fetch_add(1, Ordering::Relaxed);
        let hidden = OsString::from(format!(".import-{number}"));
        let imported = self.unpack(&hidden, source).and_then(|()| {
            let record = read_record(root, &hidden);
            let record = record.map_err(|_| no_archive())?;
            self.adopt(&hidden, record)
                .map_err(|error| Failure::internal(&error))
        });
        if imported.is_err()
            && let Err(error) = root.remove_tree(&hidden)
        {
            tracing::warn!(%error, "cannot remove an incomplete cache mount");
        }
        self.0.freed.notify_waiters();
        let (mount, replaced) = imported?;
        for old in replaced {
            let removed = self.remove(&old);
            removed.map_err(|error| Failure::internal(&error))?;
        }
        Ok(mount)
    }

    /// Unpacks an archive into a new folder, which then has nothing but a record and files.
    fn unpack(&self, name: &OsStr, source: impl BufRead) -> Result<(), Failure> {
        let cannot = |error: io::Error| Failure::internal(&error);
        let root = &self.0.root;
        root.remove_tree(name).map_err(cannot)?;
        let folder = root.make_path(Path::new(name), 0o700).map_err(cannot)?;
        let target = Target {
            root: &folder,
            replaced: None,
            whiteouts: false,
            owner: None,
            existing: Existing::Replace,
            folder: Path::new(""),
        };
        let applied = apply(source, NoTap, &target, &Limits::default());
        applied.map_err(|error| Failure::invalid(chain(&error)))?;
        match has_only_a_mount(&folder).map_err(cannot)? {
            true => Ok(()),
            false => Err(no_archive()),
        }
    }

    /// Makes an unpacked folder available to steps. Returns the names of the mounts that it replaces, too.
    fn adopt(
        &self,
        hidden: &OsStr,
        mut record: CacheMountRecord,
    ) -> io::Result<(CacheMountInfo, Vec<String>)> {
        let root = &self.0.root;
        // The collector would delete a mount that was not used for days.
        record.last_used = self.0.clock.now();
        write_record(&root.enter(hidden)?, &record)?;
        let mut known = self.known();
        let is_replaced = |mount: &Known| {
            mount.used == Use::Free
                && mount.record.id == record.id
                && mount.record.base == record.base
        };
        let replaced = known.iter().filter(|(_, mount)| is_replaced(mount));
        let replaced = replaced.map(|(name, _)| name.clone()).collect();
        let name = new_name(&record, &known);
        root.rename(hidden, root, OsStr::new(&name))?;
        let mount = CacheMountInfo {
            name: name.clone(),
            record: record.clone(),
            is_in_use: false,
        };
        let used = Use::Free;
        known.insert(name, Known { record, used });
        Ok((mount, replaced))
    }
}

fn has_only_a_mount(folder: &Directory) -> io::Result<bool> {
    let kind =
        |name: &str| Ok::<_, io::Error>(folder.stat(OsStr::new(name))?.map(|file| file.kind));
    let is_whole =
        kind(RECORD)? == Some(FileKind::File) && kind(FILES)? == Some(FileKind::Directory);
    Ok(is_whole && folder.entries()?.len() == 2)
}

fn no_archive() -> Failure {
    Failure::invalid(
        "this is no archive of a cache mount: use one that 'builder cache export' has written",
    )
}
