//! [`FolderCache`], the copies of clients' folders that stay on the disk between builds.
//!
//! ## Design notes
//! - A copy never changes. A later transfer makes a new copy, which shares the unchanged files by hard
//!   links. So any number of builds can read the same copy, or transfer the same folder at the same time.
//! - Each copy is a directory: `files`, the list `entries` with the digests of all files, and `about`, which
//!   is written last and marks the copy as complete.
//! - After a loss of power, files may lack their content though their names exist. Copies of an earlier start
//!   of the machine therefore do not count. Those of an earlier daemon are compared with their list at their first use.

use std::collections::HashMap;
use std::ffi::OsStr;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Mutex, MutexGuard};
use prost::Message;
use serde::{Deserialize, Serialize};
use shoal_buildkit::fsutil::Stat;
use shoal_engine_sys::fs::Directory;
use shoal_image::Digest;
use shoal_image::folders::open_or_make;
use shoal_kit::clock::Clock;
use shoal_proto::error::{Failure, chain};
use shoal_proto::time::Timestamp;

use super::entry::{Entry, digest_of, list_of};
use crate::BuilderOptions;
use crate::tree::{FileList, Lease};

const FILES: &str = "files";
const ENTRIES: &str = "entries";
const ABOUT: &str = "about";
const NEW_ABOUT: &str = "about.new";

/// Minimum time between two notes that a copy was used. Each note is a file, which delays a build.
const USE_PRECISION: Duration = Duration::from_secs(60);

/// File with a text that is new after each start of the machine.
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The cached copies of folders, at most one for each key.
#[derive(Debug)]
pub struct FolderCache {
    root: PathBuf,
    clock: Arc<dyn Clock>,
    boot: String,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    copies: HashMap<FolderKey, Arc<CachedCopy>>,
    /// Number that the next copy gets in its name.
    next: u64,
}

/// Identifies a cached copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub(super) struct FolderKey {
    /// Digest of what names the folder.
    pub(super) folder: Digest,
    /// Digest of the patterns that select files of the folder.
    pub(super) patterns: Digest,
}

/// A cached copy, for the list of the cache.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CachedFolder {
    pub id: String,
    /// Name of the folder, such as `context`.
    pub name: String,
    pub size_bytes: u64,
    pub created: Timestamp,
    pub last_used: Timestamp,
    pub uses: u64,
    /// Whether a build reads it now. It can then not be deleted.
    pub is_in_use: bool,
}

/// What `about` says of a copy.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct About {
    boot: String,
    key: FolderKey,
    name: String,
    digest: Digest,
    size_bytes: u64,
    created: Timestamp,
    last_used: Timestamp,
    /// Time of the last use that the disk has.
    #[serde(skip)]
    noted: Timestamp,
    uses: u64,
}

/// One file in the list of a copy.
#[derive(Clone, PartialEq, Message)]
struct StoredEntry {
    #[prost(message, optional, tag = "1")]
    stat: Option<Stat>,
    /// Hexadecimal digits; empty if the entry has no content.
    #[prost(string, tag = "2")]
    digest: String,
}

/// A complete copy on the disk. It is deleted together with the last reference once it is obsolete.
#[derive(Debug)]
pub(super) struct CachedCopy {
    path: PathBuf,
    about: Mutex<About>,
    is_obsolete: AtomicBool,
    /// Whether this daemon has written the files, or has compared them with the list.
    is_checked: AtomicBool,
}

/// Keeps a copy while a build reads it.
#[derive(Debug)]
pub(super) struct Reading {
    copy: Arc<CachedCopy>,
    list: OnceLock<Option<FileList>>,
}

impl Reading {
    pub(super) fn new(copy: Arc<CachedCopy>) -> Self {
        Self {
            copy,
            list: OnceLock::new(),
        }
    }
}

impl Lease for Reading {
    fn list(&self) -> Option<&FileList> {
        let read = || {
            let entries = self.copy.entries();
            let failed = |error: &io::Error| {
                tracing::warn!(%error, "cannot read the list of a build context");
            };
            Some(list_of(&entries.inspect_err(failed).ok()?))
        };
        self.list.get_or_init(read).as_ref()
    }
}

impl CachedCopy {
    fn about(&self) -> MutexGuard<'_, About> {
        self.about.lock()
    }

    pub(super) fn files(&self) -> PathBuf {
        self.path.join(FILES)
    }

    pub(super) fn digest(&self) -> Digest {
        self.about().digest
    }

    /// Reads the list of files, in the order of their transfer. Fails if a file is missing or has another size.
    pub(super) fn entries(&self) -> io::Result<Vec<Entry>> {
        let mut list = Bytes::from(std::fs::read(self.path.join(ENTRIES))?);
        let mut entries = Vec::new();
        while !list.is_empty() {
            let stored = StoredEntry::decode_length_delimited(&mut list)?;
            entries.push(Entry {
                stat: stored.stat.unwrap_or_default(),
                digest: Digest::from_hex(&stored.digest),
            });
        }
        if !self.is_checked.load(Ordering::Relaxed) {
            self.check(&entries)?;
            self.is_checked.store(true, Ordering::Relaxed);
        }
        Ok(entries)
    }

    fn check(&self, entries: &[Entry]) -> io::Result<()> {
        let files = self.files();
        for entry in entries.iter().filter(|entry| entry.is_file()) {
            let path = files.join(entry.path());
            let size = path.symlink_metadata()?.len();
            if !entry.is_hard_link() && size != entry.size() {
                return Err(io::Error::other(format!("{} is damaged", path.display())));
            }
        }
        Ok(())
    }
}

impl Drop for CachedCopy {
    fn drop(&mut self) {
        if self.is_obsolete.load(Ordering::Acquire) {
            remove_later(self.path.clone());
        }
    }
}

/// A copy that a transfer fills. It is deleted unless [`FolderCache::keep`] gets it.
#[derive(Debug)]
pub(super) struct NewCopy {
    path: PathBuf,
    is_complete: bool,
}

impl NewCopy {
    pub(super) fn files(&self) -> PathBuf {
        self.path.join(FILES)
    }
}

impl Drop for NewCopy {
    fn drop(&mut self) {
        if !self.is_complete {
            remove_later(self.path.clone());
        }
    }
}

/// Deletes a directory without blocking a thread of the async runtime.
fn remove_later(path: PathBuf) {
    match tokio::runtime::Handle::try_current() {
        Ok(runtime) => drop(runtime.spawn_blocking(move || remove(&path))),
        Err(_) => remove(&path),
    }
}

fn remove(path: &Path) {
    let parent = path.parent().unwrap_or(Path::new("/"));
    let removed = Directory::open(parent)
        .and_then(|parent| parent.remove_tree(path.file_name().unwrap_or_default()));
    if let Err(error) = removed {
        // The next start of the daemon tries again.
        tracing::warn!(%error, path = %path.display(), "cannot delete an old build context");
    }
}

fn failed(what: &str, error: &(dyn std::error::Error + 'static)) -> Failure {
    Failure::new(
        shoal_proto::error::ErrorKind::Internal,
        format!("{what}: {}", chain(error)),
    )
}

impl FolderCache {
    /// Finds the copies of earlier builds, and deletes incomplete ones.
    ///
    /// # Errors
    /// Fails if the disk cannot be read or written.
    pub fn open(options: &BuilderOptions) -> Result<Self, Failure> {
        let root = options.root.join("local");
        let cannot = |error: io::Error| failed("cannot open the kept build contexts", &error);
        // Build contexts can contain secrets, which other users of the host must not read.
        let folder = open_or_make(&root).map_err(cannot)?;
        // `COPY` would take an inherited ACL into the image.
        shoal_engine_sys::fs::remove_default_acl(&folder).map_err(cannot)?;
        let cache = Self {
            boot: std::fs::read_to_string(BOOT_ID)
                .map_err(cannot)?
                .trim()
                .to_owned(),
            clock: Arc::clone(&options.clock),
            state: Mutex::default(),
            root,
        };
        cache.find().map_err(cannot)?;
        Ok(cache)
    }

    fn find(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        for entry in Directory::open(&self.root)?.entries()? {
            let path = self.root.join(&entry.name);
            let number = number_of(&entry.name);
            state.next = state.next.max(number.map_or(0, |number| number + 1));
            let about = std::fs::read(path.join(ABOUT)).ok();
            let about = about.and_then(|text| serde_json::from_slice::<About>(&text).ok());
            let Some(about) = about.filter(|about| about.boot == self.boot) else {
                remove(&path);
                continue;
            };
            let copy = CachedCopy {
                path,
                about: Mutex::new(about.clone()),
                is_obsolete: false.into(),
                is_checked: false.into(),
            };
            // A crash may have left an older copy beside its successor.
            let other = state.copies.get(&about.key);
            if other.is_some_and(|other| number_of_copy(other) > number) {
                retire(&copy);
            } else if let Some(older) = state.copies.insert(about.key, Arc::new(copy)) {
                retire(&older);
            }
        }
        Ok(())
    }

    /// Returns the copy with this key. If there is none, returns the latest one of the same folder, which has
    /// some of the files: the patterns change with each `COPY` in the Dockerfile.
    pub(super) fn get(&self, key: &FolderKey) -> Option<Arc<CachedCopy>> {
        let state = self.state.lock();
        let of_folder = state.copies.iter();
        let of_folder = of_folder.filter(|(other, _)| other.folder == key.folder);
        let latest = || of_folder.max_by_key(|(_, copy)| copy.about().last_used);
        let found = state.copies.get(key);
        found.or_else(|| Some(latest()?.1)).cloned()
    }

    /// Creates the directory of a new copy.
    pub(super) fn begin(&self) -> io::Result<NewCopy> {
        let number = {
            let mut state = self.state.lock();
            state.next += 1;
            state.next - 1
        };
        let new = NewCopy {
            path: self.root.join(number.to_string()),
            is_complete: false,
        };
        std::fs::create_dir(&new.path)?;
        std::fs::create_dir(new.files())?;
        Ok(new)
    }

    /// Makes a filled copy the one with this key. This counts as its first use.
    pub(super) fn keep(
        &self,
        mut new: NewCopy,
        key: FolderKey,
        name: &str,
        entries: &[Entry],
    ) -> io::Result<Arc<CachedCopy>> {
        let mut list = Vec::new();
        for entry in entries {
            let stored = StoredEntry {
                stat: Some(entry.stat.clone()),
                digest: entry.digest.map(|digest| digest.hex()).unwrap_or_default(),
            };
            // Writing to memory does not fail.
            stored.encode_length_delimited(&mut list)?;
        }
        std::fs::write(new.path.join(ENTRIES), list)?;

        let now = self.clock.now();
        let about = About {
            boot: self.boot.clone(),
            key,
            name: name.to_owned(),
            digest: digest_of(entries),
            size_bytes: entries.iter().map(Entry::size).sum(),
            created: now,
            last_used: now,
            noted: now,
            uses: 1,
        };
        write_about(&new.path, &about)?;
        new.is_complete = true;
        let copy = Arc::new(CachedCopy {
            path: new.path.clone(),
            about: Mutex::new(about),
            is_obsolete: false.into(),
            is_checked: true.into(),
        });
        let older = self.state.lock().copies.insert(key, Arc::clone(&copy));
        if let Some(older) = older {
            retire(&older);
        }
        Ok(copy)
    }

    /// Counts a use of a copy.
    pub(super) fn used(&self, copy: &CachedCopy) {
        let mut about = copy.about();
        about.uses += 1;
        about.last_used = self.clock.now();
        if about.last_used.since(about.noted) < USE_PRECISION {
            return;
        }
        about.noted = about.last_used;
        if let Err(error) = write_about(&copy.path, &about) {
            tracing::debug!(%error, "cannot note the use of a build context");
        }
    }

    /// Lists all copies.
    pub fn list(&self) -> Vec<CachedFolder> {
        let state = self.state.lock();
        let shown = |copy: &Arc<CachedCopy>| {
            let about = copy.about();
            CachedFolder {
                id: id_of(copy),
                name: about.name.clone(),
                size_bytes: about.size_bytes,
                created: about.created,
                last_used: about.last_used,
                uses: about.uses,
                is_in_use: Arc::strong_count(copy) > 1,
            }
        };
        state.copies.values().map(shown).collect()
    }

    /// Deletes a copy. Returns false if there is none with this id, or if a build reads it.
    pub fn remove(&self, id: &str) -> bool {
        let mut state = self.state.lock();
        let found = state.copies.iter().find(|(_, copy)| id_of(copy) == id);
        // Nobody else can get a reference while the state is locked.
        let unused = found.filter(|(_, copy)| Arc::strong_count(copy) == 1);
        let Some(key) = unused.map(|(key, _)| *key) else {
            return false;
        };
        let removed = state.copies.remove(&key);
        drop(state);
        if let Some(copy) = removed {
            retire(&copy);
        }
        true
    }
}

fn write_about(copy: &Path, about: &About) -> io::Result<()> {
    let mut file = std::fs::File::create(copy.join(NEW_ABOUT))?;
    file.write_all(&serde_json::to_vec(about)?)?;
    std::fs::rename(copy.join(NEW_ABOUT), copy.join(ABOUT))
}

/// Lets a copy be deleted as soon as no build reads it.
fn retire(copy: &CachedCopy) {
    copy.is_obsolete.store(true, Ordering::Release);
}

fn number_of(name: &OsStr) -> Option<u64> {
    name.to_str()?.parse().ok()
}

fn number_of_copy(copy: &CachedCopy) -> Option<u64> {
    number_of(copy.path.file_name()?)
}

/// Returns the id that lists show.
fn id_of(copy: &CachedCopy) -> String {
    let name = copy.path.file_name().unwrap_or_default();
    format!("local-{}", name.to_string_lossy())
}
