//! Folders of `RUN --mount=type=cache`, which keep their files from build to build.
//!
//! Begin with [`CacheMounts::open`], which chooses or makes the folder for a mount.
//!
//! ## Design notes
//! - `<root>/<name>/` holds `files` and the record `mount.json`. Folders that are being made or removed have
//!   a dot in front of their name, and are deleted when the builder is opened.
//! - Mounts with the same ID and the same base (`from`, owner and mode) use the same folder. While a folder
//!   is in use and must not be shared, other steps get another one.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;

use parking_lot::{Mutex, MutexGuard};
use serde::{Deserialize, Serialize};
use shoal_engine_sys::fs::{self, Directory};
use shoal_image::{Digest, ImageStore};
use shoal_kit::clock::Clock;
use shoal_proto::error::Failure;
use shoal_proto::time::Timestamp;
use tokio::sync::Notify;

use crate::tree::Lease;
use crate::worker::MountSource;
use crate::{BuildError, Tree};

pub mod archive;
mod base;
mod choice;

pub use choice::Sharing;
use choice::{Choice, Use, choose};

const FILES: &str = "files";
const RECORD: &str = "mount.json";

/// The cache mounts of the builder. Clones are cheap and share everything.
#[derive(Debug, Clone)]
pub struct CacheMounts(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    path: PathBuf,
    root: Directory,
    images: ImageStore,
    clock: Arc<dyn Clock>,
    mounts: Mutex<BTreeMap<String, Known>>,
    /// Tells steps that wait for a folder that one is free.
    freed: Notify,
    /// Number of imported archives, which names their folders while they are unpacked.
    imports: AtomicU64,
}

#[derive(Debug, Clone)]
struct Known {
    record: CacheMountRecord,
    used: Use,
}

/// Properties of a cache mount, stored in `mount.json`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheMountRecord {
    /// The `id` of the mount.
    pub id: String,
    /// Digest of the files that the folder had at first; empty if there were none.
    #[serde(default)]
    pub base: String,
    /// The mount and the command that first used it.
    pub description: String,
    pub created: Timestamp,
    pub last_used: Timestamp,
    /// Number of steps that have used the folder.
    pub uses: u64,
}

/// A cache mount in a list.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CacheMountInfo {
    /// Name of the folder, which [`CacheMounts::remove`] uses.
    pub name: String,
    pub record: CacheMountRecord,
    pub is_in_use: bool,
}

/// A cache mount that a step needs.
#[derive(Debug)]
pub struct CacheMountRequest<'a> {
    pub id: &'a str,
    /// Files that a new folder gets.
    pub base: Option<Tree>,
    pub sharing: Sharing,
    pub description: String,
}

/// The use of a cache mount. Dropping the value frees the folder.
#[derive(Debug)]
pub struct UsedMount {
    mounts: CacheMounts,
    name: String,
}

impl Lease for UsedMount {}

impl Drop for UsedMount {
    fn drop(&mut self) {
        let mounts = &self.mounts;
        if let Some(known) = mounts.known().get_mut(&self.name) {
            known.used = known.used.ended();
            known.record.last_used = mounts.0.clock.now();
            if let Err(error) = mounts.save(&self.name, &known.record) {
                tracing::warn!(mount = self.name, %error, "cannot record the use of a cache mount");
            }
        }
        mounts.0.freed.notify_waiters();
    }
}

impl CacheMounts {
    /// Opens the cache mounts in the folder `path`. Deletes those whose making or removal was interrupted.
    ///
    /// # Errors
    /// Fails if the disk cannot be read or written.
    pub fn load(path: PathBuf, images: ImageStore, clock: Arc<dyn Clock>) -> Result<Self, Failure> {
        let open = || -> io::Result<_> {
            std::fs::create_dir_all(&path)?;
            let root = Directory::open(&path)?;
            fs::set_mode(&root, 0o700)?;
            fs::remove_default_acl(&root)?;
            let mut mounts = BTreeMap::new();
            for entry in root.entries()? {
                let name = entry.name.to_string_lossy().into_owned();
                match read_record(&root, &entry.name) {
                    Ok(record) if !name.starts_with('.') => {
                        let used = Use::Free;
                        mounts.insert(name, Known { record, used });
                    }
                    _ => shoal_image::folders::remove_leftover(&root, &entry.name),
                }
            }
            Ok((root, mounts))
        };
        let (root, mounts) = open().map_err(|error| Failure::internal(&error))?;
        Ok(Self(Arc::new(Inner {
            path,
            root,
            images,
            clock,
            mounts: Mutex::new(mounts),
            freed: Notify::new(),
            imports: AtomicU64::new(0),
        })))
    }

    fn known(&self) -> MutexGuard<'_, BTreeMap<String, Known>> {
        self.0.mounts.lock()
    }

    /// Returns the folder for a mount, and makes it if there is none. Waits while a folder that only one
    /// step may use is in use. `held` are the folders that the same step already has.
    ///
    /// # Errors
    /// Fails if the disk cannot be read or written.
    pub async fn open(
        &self,
        request: CacheMountRequest<'_>,
        held: &mut Vec<Arc<UsedMount>>,
    ) -> Result<MountSource, BuildError> {
        let base = self.base_key(request.base.clone()).await?;
        let is_same = |record: &CacheMountRecord| record.id == request.id && record.base == base;
        let own = held.iter().find(|used| {
            let known = self.known();
            known
                .get(&used.name)
                .is_some_and(|known| is_same(&known.record))
        });
        if let Some(used) = own {
            return Ok(self.source(Arc::clone(used)));
        }

        let used = loop {
            let freed = self.0.freed.notified();
            tokio::pin!(freed);
            freed.as_mut().enable();
            match self.take(&request, &base, is_same) {
                Taken::Found(used) => break used,
                Taken::New(used) => break self.make(used, request.base).await?,
                Taken::Wait => freed.await,
            }
        };
        let used = Arc::new(used);
        held.push(Arc::clone(&used));
        Ok(self.source(used))
    }

    fn source(&self, used: Arc<UsedMount>) -> MountSource {
        MountSource::Path {
            path: self.0.path.join(&used.name).join(FILES),
            lease: used,
        }
    }

    /// Marks a folder as used, or reserves the name of a new one.
    fn take(
        &self,
        request: &CacheMountRequest<'_>,
        base: &str,
        is_same: impl Fn(&CacheMountRecord) -> bool,
    ) -> Taken {
        let mut known = self.known();
        let candidates = known
            .iter()
            .filter(|(_, known)| is_same(&known.record))
            .map(|(name, known)| (name.as_str(), known.used));
        let used_mount = |name: String| UsedMount {
            mounts: self.clone(),
            name,
        };
        match choose(candidates, request.sharing) {
            Choice::Wait => Taken::Wait,
            Choice::Take(name) => {
                let name = name.to_owned();
                if let Some(known) = known.get_mut(&name) {
                    known.used = known.used.begun(request.sharing);
                    known.record.uses += 1;
                }
                Taken::Found(used_mount(name))
            }
            Choice::Make => {
                let now = self.0.clock.now();
                let record = CacheMountRecord {
                    id: request.id.to_owned(),
                    base: base.to_owned(),
                    description: request.description.clone(),
                    created: now,
                    last_used: now,
                    uses: 1,
                };
                let name = new_name(&record, &known);
                let used = Use::Making(request.sharing);
                known.insert(name.clone(), Known { record, used });
                Taken::New(used_mount(name))
            }
        }
    }

    /// Makes the folder of a reserved name. It also completes if the caller stops waiting.
    async fn make(&self, used: UsedMount, base: Option<Tree>) -> Result<UsedMount, BuildError> {
        let mounts = self.clone();
        let made = tokio::task::spawn_blocking(move || {
            let made = mounts.fill(&used.name, |files| {
                base::copy(&mounts.0.images, base, files)
            });
            let mut known = mounts.known();
            match (&made, known.get_mut(&used.name)) {
                (Ok(()), Some(known)) => known.used = known.used.made(),
                _ => drop(known.remove(&used.name)),
            }
            drop(known);
            mounts.0.freed.notify_waiters();
            made.map(|()| used)
        });
        Ok(made.await.map_err(|error| Failure::internal(&error))??)
    }

    /// Makes the folder `name`, whose record is known. `fill` creates its first files.
    fn fill(
        &self,
        name: &str,
        fill: impl FnOnce(&Directory) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let cannot = |error: io::Error| Failure::internal(&error);
        let root = &self.0.root;
        let hidden = format!(".{name}");
        root.remove_tree(OsStr::new(&hidden)).map_err(cannot)?;
        let folder = root.make_path(Path::new(&hidden), 0o700).map_err(cannot)?;
        let files = folder.make_path(Path::new(FILES), 0o755).map_err(cannot)?;
        fs::set_mode(&files, 0o755).map_err(cannot)?;

        let record = self.known().get(name).map(|known| known.record.clone());
        let done = fill(&files).and_then(|()| {
            if let Some(record) = record {
                write_record(&folder, &record).map_err(cannot)?;
            }
            root.rename(OsStr::new(&hidden), root, OsStr::new(name))
                .map_err(cannot)
        });
        if done.is_err()
            && let Err(error) = root.remove_tree(OsStr::new(&hidden))
        {
            tracing::warn!(mount = name, %error, "cannot remove an incomplete cache mount");
        }
        done
    }

    fn save(&self, name: &str, record: &CacheMountRecord) -> io::Result<()> {
        match self.0.root.enter(OsStr::new(name)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
            folder => write_record(&folder?, record),
        }
    }

    /// Returns all cache mounts.
    pub fn list(&self) -> Vec<CacheMountInfo> {
        let known = self.known();
        let info = known.iter().map(|(name, known)| CacheMountInfo {
            name: name.clone(),
            record: known.record.clone(),
            is_in_use: known.used != Use::Free,
        });
        info.collect()
    }

    /// Returns the size of a cache mount's files on the disk in bytes. Blocks.
    ///
    /// # Errors
    /// Fails if the folder cannot be read.
    pub fn size(&self, name: &str) -> io::Result<u64> {
        let files = self
            .0
            .root
            .enter(OsStr::new(name))?
            .enter(OsStr::new(FILES))?;
        base::size(&files, 0)
    }

    /// Deletes a cache mount. Returns false if a step uses it, or if it does not exist. Blocks.
    ///
    /// # Errors
    /// Fails if the files cannot be deleted.
    pub fn remove(&self, name: &str) -> io::Result<bool> {
        let root = &self.0.root;
        let hidden = format!(".{name}");
        {
            let mut known = self.known();
            if known.get(name).is_none_or(|known| known.used != Use::Free) {
                return Ok(false);
            }
            root.rename(OsStr::new(name), root, OsStr::new(&hidden))?;
            known.remove(name);
        }
        root.remove_tree(OsStr::new(&hidden))?;
        Ok(true)
    }

    async fn base_key(&self, base: Option<Tree>) -> Result<String, BuildError> {
        let Some(base) = base else {
            return Ok(String::new());
        };
        let images = self.0.images.clone();
        let key = tokio::task::spawn_blocking(move || base::key(&images, &base));
        Ok(key.await.map_err(|error| Failure::internal(&error))??)
    }
}

enum Taken {
    Found(UsedMount),
    /// The folder has to be made.
    New(UsedMount),
    Wait,
}

/// Returns a free name for a folder.
fn new_name(record: &CacheMountRecord, known: &BTreeMap<String, Known>) -> String {
    let key = Digest::of(format!("{}\0{}", record.id, record.base).as_bytes()).hex();
    let mut number = 0_usize;
    loop {
        let name = format!("{}-{number}", &key[..32]);
        if !known.contains_key(&name) {
            return name;
        }
        number += 1;
    }
}

/// Maximum size in bytes of a record. Records can come from archives of others.
const LONGEST_RECORD: u64 = 1 << 20;

fn read_record(root: &Directory, name: &OsStr) -> io::Result<CacheMountRecord> {
    let file = root.enter(name)?.open_file(Path::new(RECORD))?;
    let file = io::Read::take(file, LONGEST_RECORD);
    serde_json::from_reader(io::BufReader::new(file)).map_err(io::Error::other)
}

/// Replaces the record by rename, so that a crash leaves a whole one.
fn write_record(folder: &Directory, record: &CacheMountRecord) -> io::Result<()> {
    let temporary = OsStr::new(".new");
    folder.remove_tree(temporary)?;
    let bytes = serde_json::to_vec(record)?;
    folder.create_file(temporary, 0o600)?.write_all(&bytes)?;
    folder.rename(temporary, folder, OsStr::new(RECORD))
}

#[cfg(test)]
mod tests;
