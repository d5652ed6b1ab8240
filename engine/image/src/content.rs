//! The store of packed content: configurations and manifests of images, and layers as registries
//! send them. Each is a file named after its digest.
//!
//! [`ContentStore::ingest`] receives content that is too large for memory, and [`Follower`] reads it
//! while it still arrives.
//!
//! ## Design notes
//! - `<root>/blobs/sha256/<hex>` is complete and verified content. `<root>/partial/<hex>` is content
//!   that has not arrived completely. It stays after an interrupted transfer, so that the next
//!   transfer can continue.
//! - The catalog decides which content the images need ([`ContentStore::keep_only`]). A running
//!   operation protects more content with a [`ContentPin`]. The store deletes everything else.
//! - Files are not synced. After a restart of the machine, `ImageStore::open` verifies the content
//!   that may have been damaged.

use std::collections::{BTreeSet, HashMap, HashSet};
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::ops::Range;
use std::os::fd::AsFd;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use imbl::OrdSet;
use parking_lot::{Condvar, Mutex, MutexGuard};
use shoal_engine_sys::fs::{self, Directory};
use shoal_proto::error::{ErrorKind, Failure, chain};
use tokio::io::AsyncReadExt;
use tokio_util::io::ReaderStream;

use crate::digest::{Digest, Hasher};
use crate::layer::stream::Limits;
use crate::oci::document::LONGEST_DOCUMENT;
use crate::tar::bridge;
use crate::types::ByteStream;

mod follower;
mod idle;
mod ingest;
pub(crate) mod manifests;

pub use follower::Follower;
pub use idle::Pause;
use ingest::Arrival;
pub use ingest::Ingest;

/// Number of bytes that are read at once.
const CHUNK: usize = 256 << 10;

/// Minimum size in bytes of received content that is worth keeping when its transfer is stopped.
const LARGE: u64 = 64 << 10;

/// Time after which the store deletes the part of a transfer that nobody has continued.
const PARTIAL_LIFE: Duration = Duration::from_secs(7 * 24 * 3600);

/// Error of the content store.
#[derive(Debug, thiserror::Error)]
pub enum ContentError {
    /// The received bytes do not have the expected digest.
    #[error("filesystem layer verification failed for digest {expected}: received {actual}")]
    Digest { expected: Digest, actual: Digest },
    /// The received content is longer or shorter than announced.
    #[error("content {digest} has another size than the announced {size} bytes")]
    Size { digest: Digest, size: u64 },
    #[error(
        "no space left in the image store: {wanted} more bytes are needed, and {free} bytes are \
         free, of which {reserve} must stay free"
    )]
    Space {
        wanted: u64,
        free: u64,
        reserve: u64,
    },
    #[error("content {0} does not exist")]
    Missing(Digest),
    #[error("cannot access the image store")]
    Io(#[from] io::Error),
}

impl From<ContentError> for Failure {
    fn from(error: ContentError) -> Self {
        let kind = match &error {
            ContentError::Missing(_) => ErrorKind::NotFound,
            _ => ErrorKind::Internal,
        };
        Self::new(kind, chain(&error))
    }
}

#[derive(Debug, Default)]
struct State {
    /// Sizes in bytes of all stored contents. Only [`State::learn`] and [`State::forget`] change them.
    known: HashMap<Digest, u64>,
    /// Sum of these sizes.
    bytes: u64,
    /// Contents that the catalog needs.
    needed: BTreeSet<Digest>,
    /// Number of pins on each content.
    pins: HashMap<Digest, usize>,
    /// Contents that are being received. The value is missing while the transfer is prepared.
    arriving: HashMap<Digest, Option<Arrival>>,
    /// Contents that have been received for an image that is not complete yet.
    received: HashSet<Digest>,
}

impl State {
    /// Adds a stored content, or changes its size.
    fn learn(&mut self, digest: Digest, size: u64) {
        self.forget(&digest);
        self.known.insert(digest, size);
        self.bytes += size;
    }

    /// Removes a content. Returns its size if it was stored.
    fn forget(&mut self, digest: &Digest) -> Option<u64> {
        let size = self.known.remove(digest)?;
        self.bytes -= size;
        Some(size)
    }

    fn is_unused(&self, digest: &Digest) -> bool {
        !self.needed.contains(digest) && !self.pins.contains_key(digest)
    }
}

/// The packed content of this node.
#[derive(Debug)]
pub struct ContentStore {
    blobs: Directory,
    partial: Directory,
    state: Mutex<State>,
    /// Notified when a content stops arriving.
    idle: Condvar,
    next: AtomicU64,
    limits: Limits,
}

/// Keeps the store from deleting a content during an operation.
#[derive(Debug)]
pub struct ContentPin {
    store: Arc<ContentStore>,
    digest: Digest,
}

impl ContentPin {
    pub fn digest(&self) -> Digest {
        self.digest
    }

    /// Keeps the content after the pin is dropped, until the next [`ContentStore::keep_only`].
    pub fn keep(self) {
        self.store.state().needed.insert(self.digest);
    }

    /// Removes the pin from content that is of no use, although its digest is right. The store then
    /// deletes it instead of keeping it for the next attempt.
    pub fn discard(self) {
        self.store.state().received.remove(&self.digest);
    }
}

impl Drop for ContentPin {
    fn drop(&mut self) {
        let mut state = self.store.state();
        if let Some(count) = state.pins.get_mut(&self.digest) {
            *count -= 1;
            if *count == 0 {
                state.pins.remove(&self.digest);
            }
        }
        let unused = state.is_unused(&self.digest).then_some(self.digest);
        self.store.remove(state, unused);
    }
}

/// Files of contents that no longer belong to the store. Dropping the value deletes them.
#[derive(Debug)]
pub struct Withdrawn<'a> {
    store: &'a ContentStore,
    places: Vec<OsString>,
}

impl Drop for Withdrawn<'_> {
    fn drop(&mut self) {
        for place in &self.places {
            if let Err(error) = self.store.partial.remove_tree(place) {
                tracing::warn!(%error, "cannot remove unused content");
            }
        }
    }
}

impl ContentStore {
    /// Opens a store that belongs to no image store. The caller decides which content stays.
    ///
    /// # Errors
    /// Fails if the directory cannot be created or read.
    pub fn open_alone(path: &Path, limits: Limits) -> Result<Arc<Self>, ContentError> {
        let root = crate::folders::open_or_make(path)?;
        Ok(Self::open(&root, limits)?)
    }

    /// Opens the store below the root directory of the image store. Deletes the remains of operations
    /// that cannot continue, and transfers that nobody has continued for a week.
    pub(crate) fn open(root: &Directory, limits: Limits) -> io::Result<Arc<Self>> {
        let blobs = root.make_path(Path::new("blobs/sha256"), 0o700)?;
        let partial = root.make_path(Path::new("partial"), 0o700)?;
        let mut state = State::default();
        for entry in blobs.entries()? {
            match entry.name.to_str().and_then(Digest::from_hex) {
                Some(digest) => {
                    let size = blobs.stat(&entry.name)?.map_or(0, |found| found.size);
                    state.learn(digest, size);
                    // The daemon may have ended during a pull.
                    state.received.insert(digest);
                }
                None => crate::folders::remove_leftover(&blobs, &entry.name),
            }
        }
        for entry in partial.entries()? {
            if entry.name.to_str().and_then(Digest::from_hex).is_none() {
                crate::folders::remove_leftover(&partial, &entry.name);
            }
        }
        let store = Arc::new(Self {
            blobs,
            partial,
            state: Mutex::new(state),
            idle: Condvar::new(),
            next: AtomicU64::new(0),
            limits,
        });
        if let Err(error) = store.drop_partial(PARTIAL_LIFE) {
            tracing::warn!(%error, "cannot delete old parts of downloads");
        }
        Ok(store)
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock()
    }

    /// Returns the size of a content in bytes, or `None` if the store does not have it.
    pub fn size(&self, digest: &Digest) -> Option<u64> {
        self.state().known.get(digest).copied()
    }

    /// Returns the total size of all contents in bytes.
    pub fn bytes(&self) -> u64 {
        self.state().bytes
    }

    /// Adds the files that somebody has put into the store since it was opened.
    pub(crate) fn find_new_files(&self) -> Result<(), ContentError> {
        let mut state = self.state();
        for entry in self.blobs.entries()? {
            let digest = entry.name.to_str().and_then(Digest::from_hex);
            if let Some(digest) = digest.filter(|digest| !state.known.contains_key(digest)) {
                state.learn(
                    digest,
                    self.blobs.stat(&entry.name)?.map_or(0, |found| found.size),
                );
            }
        }
        Ok(())
    }

    /// Protects a content from deletion. Returns `None` if the store does not have it.
    pub fn pin(self: &Arc<Self>, digest: &Digest) -> Option<ContentPin> {
        let mut state = self.state();
        state
            .known
            .contains_key(digest)
            .then(|| self.pin_in(&mut state, *digest))
    }

    fn pin_in(self: &Arc<Self>, state: &mut State, digest: Digest) -> ContentPin {
        *state.pins.entry(digest).or_default() += 1;
        ContentPin {
            store: Arc::clone(self),
            digest,
        }
    }

    /// Stores a small document, such as a manifest.
    ///
    /// # Errors
    /// Fails if the disk cannot be written.
    pub fn put(self: &Arc<Self>, bytes: &[u8]) -> Result<ContentPin, ContentError> {
        let digest = Digest::of(bytes);
        if let Some(pin) = self.pin(&digest) {
            // Replace a damaged document.
            if self.read(&digest).is_ok() {
                return Ok(pin);
            }
        }
        let mut new = self.create()?;
        new.write_all(bytes)?;
        new.finish()
    }

    /// Begins to store content whose digest is not known yet.
    ///
    /// # Errors
    /// Fails if the disk cannot be written.
    pub fn create(self: &Arc<Self>) -> Result<NewContent, ContentError> {
        let name = self.fresh_name();
        Ok(NewContent {
            file: self.partial.create_file(&name, 0o600)?,
            store: Arc::clone(self),
            hasher: Hasher::new(),
            written: 0,
            checked: 0,
            name: Some(name),
        })
    }

    /// Reads a small document and verifies its digest.
    ///
    /// # Errors
    /// Fails if the store does not have the document, or if the document is damaged or too large.
    pub fn read(&self, digest: &Digest) -> Result<Vec<u8>, Failure> {
        let read = || {
            let mut bytes = Vec::new();
            let file = self.blobs.open_file(Path::new(&digest.hex()))?;
            file.take(LONGEST_DOCUMENT + 1).read_to_end(&mut bytes)?;
            Ok(bytes)
        };
        let bytes = read().map_err(|error: io::Error| {
            if error.kind() == io::ErrorKind::NotFound {
                return ContentError::Missing(*digest).into();
            }
            let text = format!("cannot read the document {digest}: {}", chain(&error));
            Failure::new(ErrorKind::Internal, text)
        })?;

        let actual = Digest::of(&bytes);
        if actual == *digest {
            return Ok(bytes);
        }
        Err(Failure::new(
            ErrorKind::Internal,
            format!("the document {digest} is damaged: its content has the digest {actual}"),
        ))
    }

    /// Opens the file of a content.
    ///
    /// # Errors
    /// Fails if the store does not have the content.
    pub fn open_content(&self, digest: &Digest) -> Result<File, ContentError> {
        self.blobs
            .open_file(Path::new(&digest.hex()))
            .map_err(|error| match error.kind() {
                io::ErrorKind::NotFound => ContentError::Missing(*digest),
                _ => error.into(),
            })
    }

    /// Returns the size of a content that is still arriving, and the given range of its bytes. Returns
    /// `None` if the content is not arriving.
    pub fn stream_arriving(&self, digest: &Digest, range: Range<u64>) -> Option<(u64, ByteStream)> {
        let (follower, size) = self.follow(digest, range.start)?;
        let part = follower.take(range.end.saturating_sub(range.start));
        let bytes = bridge::stream(move |output| bridge::copy(part, output));
        Some((size, bytes))
    }

    /// Reads a content that is still arriving, beginning at `position`. Also returns the announced size
    /// in bytes. Returns `None` if the content is not arriving.
    pub(crate) fn follow(&self, digest: &Digest, position: u64) -> Option<(Follower, u64)> {
        let state = self.state();
        let arrival = state.arriving.get(digest)?.as_ref()?;
        // The file is missing if the content has just been completed.
        let file = self.partial.open_file(Path::new(&digest.hex())).ok()?;
        let follower = Follower::new(file, position, Arc::clone(&arrival.progress));
        Some((follower, arrival.size))
    }

    /// Returns the size of a content, and the given range of its bytes. The bytes are not verified.
    ///
    /// # Errors
    /// Fails if the store does not have the content.
    pub fn stream(
        &self,
        digest: &Digest,
        range: Range<u64>,
    ) -> Result<(u64, ByteStream), ContentError> {
        let mut file = self.open_content(digest)?;
        let size = file.metadata()?.len();
        file.seek(SeekFrom::Start(range.start))?;
        // A client may read slowly, so no thread waits for it.
        let part = tokio::fs::File::from_std(file).take(range.end.saturating_sub(range.start));
        Ok((size, Box::pin(ReaderStream::with_capacity(part, CHUNK))))
    }

    /// Waits until the disk has the names of all contents.
    ///
    /// # Errors
    /// Fails if the disk cannot be written.
    pub fn sync_names(&self) -> Result<(), ContentError> {
        Ok(File::open(fs::handle_path(self.blobs.as_fd()))?.sync_all()?)
    }

    /// Verifies a content against its digest, and deletes it if it is damaged. Returns false if the store
    /// does not have the content now.
    pub fn check(&self, digest: &Digest) -> bool {
        let mut file = match self.open_content(digest) {
            Ok(file) => file,
            Err(ContentError::Missing(_)) => return self.check_size(digest),
            Err(error) => {
                tracing::warn!(%digest, %error, "cannot check content");
                return true;
            }
        };
        let mut hasher = Hasher::new();
        if io::copy(&mut file, &mut hasher).is_ok() && hasher.finish() == *digest {
            return true;
        }
        let state = self.state();
        let inode = |file: io::Result<fs::Metadata>| file.ok().map(|file| file.inode);
        let current = self.blobs.stat(OsStr::new(&digest.hex()));
        let current = current.and_then(|file| file.ok_or_else(|| io::ErrorKind::NotFound.into()));
        if inode(current) != inode(fs::metadata(&file)) {
            // A new copy has arrived meanwhile.
            return state.known.contains_key(digest);
        }
        tracing::error!(%digest, "deleting damaged content");
        self.remove_damaged(state, digest);
        false
    }

    /// Returns whether the file of a content exists and has its right size. Deletes the content if not.
    pub(crate) fn check_size(&self, digest: &Digest) -> bool {
        let state = self.state();
        let Some(size) = state.known.get(digest).copied() else {
            return false;
        };
        match self.blobs.stat(OsStr::new(&digest.hex())) {
            Ok(Some(file)) if file.size == size => true,
            Ok(_) => {
                tracing::error!(%digest, "content is missing");
                self.remove_damaged(state, digest);
                false
            }
            Err(error) => {
                tracing::warn!(%digest, %error, "cannot check content");
                true
            }
        }
    }

    fn remove_damaged(&self, mut state: MutexGuard<'_, State>, digest: &Digest) {
        state.pins.remove(digest);
        state.received.remove(digest);
        self.remove(state, [*digest]);
    }

    /// Makes the store delete these contents when nobody needs them, instead of keeping them for the next
    /// transfer.
    pub(crate) fn discard(&self, digests: &OrdSet<Digest>) {
        let mut state = self.state();
        state.received.retain(|digest| !digests.contains(digest));
    }

    /// Keeps more contents than those of the last [`Self::keep_only`].
    pub(crate) fn keep_more(&self, needed: BTreeSet<Digest>) {
        let mut state = self.state();
        for digest in &needed {
            state.received.remove(digest);
        }
        state.needed.extend(needed);
    }

    /// Deletes all contents that are neither in `needed` nor pinned.
    pub fn keep_only(&self, needed: BTreeSet<Digest>) {
        drop(self.withdraw_others(needed));
    }

    /// Takes all contents out of the store that are neither in `needed` nor pinned. Dropping the result
    /// deletes their files, which can take long.
    pub fn withdraw_others(&self, needed: BTreeSet<Digest>) -> Withdrawn<'_> {
        let mut state = self.state();
        state.received.retain(|digest| !needed.contains(digest));
        state.needed = needed;
        let unused: Vec<_> = state
            .known
            .keys()
            .filter(|digest| state.is_unused(digest))
            .copied()
            .collect();
        self.withdraw(&mut state, unused)
    }

    /// Replaces files by hard links to those of another store that has the same content, so that the
    /// content occupies the disk only once. The other store must have synced its files. Ends early when
    /// `go_on` returns false. Does nothing if the stores are on different file systems.
    ///
    /// # Errors
    /// Fails if the disk cannot be written.
    pub fn share(&self, other: &Self, go_on: impl Fn() -> bool) -> io::Result<()> {
        if fs::metadata(&self.blobs)?.device != fs::metadata(&other.blobs)?.device {
            return Ok(());
        }
        let common: Vec<_> = {
            let theirs = other.state().known.clone();
            let state = self.state();
            let known = state.known.keys();
            known
                .filter(|digest| theirs.contains_key(digest))
                .copied()
                .collect()
        };
        for digest in common {
            let name = OsString::from(digest.hex());
            let inode = |directory: &Directory| {
                let found = directory.stat(&name)?;
                Ok::<_, io::Error>(found.map(|file| file.inode))
            };
            if !go_on() {
                break;
            }
            if inode(&self.blobs)? == inode(&other.blobs)? || !other.check(&digest) {
                continue;
            }
            let place = self.fresh_name();
            self.partial.make_hard_link(&place, &other.blobs, &name)?;
            let size = self.partial.stat(&place)?.map_or(0, |file| file.size);
            let mut state = self.state();
            if state.known.contains_key(&digest) {
                state.learn(digest, size);
                self.partial.rename(&place, &self.blobs, &name)?;
            } else {
                // The content was deleted meanwhile.
                self.partial.remove_file(&place)?;
            }
        }
        Ok(())
    }

    /// Returns the number of bytes that transfers have received whose content is not complete.
    pub fn partial_bytes(&self) -> u64 {
        let entries = self.partial.entries().unwrap_or_default();
        let sizes = entries.iter().filter_map(|entry| {
            // Other names belong to running operations.
            entry.name.to_str().and_then(Digest::from_hex)?;
            Some(self.partial.stat(&entry.name).ok()??.size)
        });
        sizes.sum()
    }

    /// Deletes what interrupted transfers have received, if it is at least `age` old. Returns the deleted
    /// contents with the freed space in bytes.
    ///
    /// # Errors
    /// Fails if the disk cannot be read or written.
    pub fn drop_partial(&self, age: Duration) -> io::Result<Vec<(Digest, u64)>> {
        let state = self.state();
        let mut withdrawn = Vec::new();
        for entry in self.partial.entries()? {
            let digest = entry.name.to_str().and_then(Digest::from_hex);
            // Names that are not digests belong to running operations.
            let idle = digest.filter(|digest| !state.arriving.contains_key(digest));
            let modified = self
                .partial
                .open_file(Path::new(&entry.name))
                .and_then(|file| file.metadata()?.modified());
            let is_old = modified.is_ok_and(|modified| {
                age.is_zero() || modified.elapsed().is_ok_and(|elapsed| elapsed > age)
            });
            if let Some(digest) = idle.filter(|_| is_old) {
                let place = self.fresh_name();
                self.partial.rename(&entry.name, &self.partial, &place)?;
                withdrawn.push((digest, place));
            }
        }
        drop(state);
        let mut freed = Vec::new();
        for (digest, place) in withdrawn {
            let size = self.partial.stat(&place)?.map_or(0, |file| file.size);
            self.partial.remove_tree(&place)?;
            freed.push((digest, size));
        }
        Ok(freed)
    }

    /// Deletes contents, after it has released the lock.
    fn remove(&self, mut state: MutexGuard<'_, State>, digests: impl IntoIterator<Item = Digest>) {
        let withdrawn = self.withdraw(&mut state, digests);
        drop(state);
        drop(withdrawn);
    }

    /// Takes contents out of the store. This only renames the files, which is fast. Content that was
    /// received for an image that is not complete becomes part of an interrupted transfer again.
    fn withdraw(
        &self,
        state: &mut State,
        digests: impl IntoIterator<Item = Digest>,
    ) -> Withdrawn<'_> {
        let mut withdrawn = Withdrawn {
            store: self,
            places: Vec::new(),
        };
        for digest in digests {
            let Some(size) = state.forget(&digest) else {
                continue;
            };
            let name = OsString::from(digest.hex());
            let is_kept = state.received.remove(&digest)
                && size >= LARGE
                && !state.arriving.contains_key(&digest);
            let place = if is_kept {
                name.clone()
            } else {
                self.fresh_name()
            };
            match self.blobs.rename(&name, &self.partial, &place) {
                Ok(()) if is_kept => {}
                Ok(()) => withdrawn.places.push(place),
                Err(error) => tracing::warn!(%digest, %error, "cannot remove unused content"),
            }
        }
        withdrawn
    }

    /// Adds a complete file to the store, and pins it. `size` is the size of the file.
    fn adopt(
        self: &Arc<Self>,
        name: &OsStr,
        digest: Digest,
        size: u64,
    ) -> Result<ContentPin, ContentError> {
        let mut state = self.state();
        self.partial
            .rename(name, &self.blobs, OsStr::new(&digest.hex()))?;
        state.learn(digest, size);
        Ok(self.pin_in(&mut state, digest))
    }

    /// Returns a name in the directory `partial` that is not a digest.
    fn fresh_name(&self) -> OsString {
        OsString::from(self.next.fetch_add(1, Ordering::Relaxed).to_string())
    }

    /// Fails if `wanted` more bytes, and the missing bytes of all contents that are arriving, would
    /// leave too little free disk space.
    ///
    /// # Errors
    /// Returns [`ContentError::Space`], or fails if the disk cannot be read.
    pub fn check_space(&self, wanted: u64) -> Result<(), ContentError> {
        let missing = {
            let state = self.state();
            let arriving = state.arriving.values().flatten();
            arriving.map(Arrival::missing).fold(0, u64::saturating_add)
        };
        let wanted = wanted.saturating_add(missing);
        let (free, disk) = fs::free_bytes(&self.partial)?;
        let reserve = self.limits.reserve_of(disk);
        if free < reserve.saturating_add(wanted) {
            return Err(ContentError::Space {
                wanted,
                free,
                reserve,
            });
        }
        Ok(())
    }
}

/// Number of bytes after which a transfer checks the free disk space again.
const SPACE_STEP: u64 = 4 << 20;

/// Content that this node creates itself. Dropping the value deletes what has been written.
#[derive(Debug)]
pub struct NewContent {
    store: Arc<ContentStore>,
    /// Name in the directory `partial`; `None` after the file has been moved.
    name: Option<OsString>,
    file: File,
    hasher: Hasher,
    written: u64,
    /// Value of `written` from which the free disk space must be checked again.
    checked: u64,
}

impl NewContent {
    /// Returns the number of bytes so far.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// Waits until the disk has all bytes.
    ///
    /// # Errors
    /// Fails if the disk cannot be written.
    pub fn sync(&self) -> Result<(), ContentError> {
        Ok(self.file.sync_data()?)
    }

    /// Adds the content to the store under its digest.
    ///
    /// # Errors
    /// Fails if the disk cannot be written.
    pub fn finish(mut self) -> Result<ContentPin, ContentError> {
        let digest = std::mem::take(&mut self.hasher).finish();
        let Some(name) = self.name.take() else {
            return Err(ContentError::Missing(digest));
        };
        self.store.adopt(&name, digest, self.written)
    }
}

impl Write for NewContent {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.written >= self.checked {
            self.store.check_space(0).map_err(io::Error::other)?;
            self.checked = self.written + SPACE_STEP;
        }
        let length = self.file.write(bytes)?;
        self.hasher.update(&bytes[..length]);
        self.written += length as u64;
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for NewContent {
    fn drop(&mut self) {
        if let Some(name) = &self.name
            && let Err(error) = self.store.partial.remove_tree(name)
        {
            tracing::warn!(%error, "cannot remove incomplete content");
        }
    }
}
