//! [`Writer`], which creates the files of a received folder.

use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::thread::JoinHandle;

use bytes::Bytes;
use parking_lot::Mutex;
use shoal_engine_sys::fs::{self, Directory, FileKind};

use super::entry::{Entry, kind, permissions, seconds_and_nanos};
use super::folder_cache::NewCopy;
use super::parents::OpenParents;

/// Maximum number of threads that create files.
const MAX_THREADS: usize = 4;
/// Files that a thread gets at once, so that threads rarely wake each other.
const BATCH: usize = 32;
/// Bytes that end a batch before it has [`BATCH`] files.
const BATCH_BYTES: usize = 1 << 20;
/// Batches that wait for a thread.
const WAITING_BATCHES: usize = 8;

/// A file with its whole content.
pub(super) struct SmallFile {
    pub(super) entry: Entry,
    pub(super) parts: Vec<Bytes>,
}

/// Creates the files of a new copy.
pub(super) struct Writer {
    /// Before `new` in this list, so that the threads end before an incomplete copy is deleted.
    threads: Threads,
    new: NewCopy,
    parents: OpenParents,
    owner: Owner,
    batch: Vec<SmallFile>,
    batch_bytes: usize,
}

/// User and group of this process, to which new files belong anyway.
#[derive(Debug, Clone, Copy)]
struct Owner {
    uid: u32,
    gid: u32,
}

impl Owner {
    fn is_of(self, entry: &Entry) -> bool {
        (self.uid, self.gid) == (entry.stat.uid, entry.stat.gid)
    }
}

/// The first error of all threads.
type FirstError = Arc<Mutex<Option<io::Error>>>;

/// Threads that write small files. Dropping them waits for their end.
struct Threads {
    files: Option<SyncSender<Vec<SmallFile>>>,
    running: Vec<JoinHandle<()>>,
    error: FirstError,
}

impl Threads {
    fn start(root: &Directory, owner: Owner) -> io::Result<Self> {
        let (files, waiting) = sync_channel(WAITING_BATCHES);
        let waiting = Arc::new(Mutex::new(waiting));
        let error = FirstError::default();
        let number = std::thread::available_parallelism().map_or(1, usize::from);
        let mut running = Vec::new();
        for _ in 0..number.min(MAX_THREADS) {
            let parents = OpenParents::new(root.try_clone()?);
            let waiting = Arc::clone(&waiting);
            let error = Arc::clone(&error);
            let thread = std::thread::Builder::new().name("build-context".to_owned());
            running.push(thread.spawn(move || write_all(parents, owner, &waiting, &error))?);
        }
        Ok(Self {
            files: Some(files),
            running,
            error,
        })
    }

    /// Waits until all files are written.
    fn wait(&mut self) -> io::Result<()> {
        self.files = None;
        for thread in self.running.drain(..) {
            thread
                .join()
                .map_err(|_| io::Error::other("a thread that writes files has panicked"))?;
        }
        self.check()
    }

    fn check(&self) -> io::Result<()> {
        let mut error = self.error.lock();
        error.take().map_or(Ok(()), Err)
    }
}

impl Drop for Threads {
    fn drop(&mut self) {
        // The files are deleted next, so an error does not matter.
        let _ = self.wait();
    }
}

fn write_all(
    mut parents: OpenParents,
    owner: Owner,
    waiting: &Mutex<Receiver<Vec<SmallFile>>>,
    first_error: &FirstError,
) {
    loop {
        let batch = {
            let waiting = waiting.lock();
            waiting.recv()
        };
        let Ok(batch) = batch else {
            return;
        };
        for file in batch {
            if let Err(error) = write_small(&mut parents, owner, &file) {
                let mut first = first_error.lock();
                first.get_or_insert(error);
            }
        }
    }
}

fn write_small(parents: &mut OpenParents, owner: Owner, file: &SmallFile) -> io::Result<()> {
    let (parent, name) = parents.parent(file.entry.path())?;
    let mut created = parent.create_file(name, 0o600)?;
    for part in &file.parts {
        created.write_all(part)?;
    }
    complete(&created, &file.entry, owner)
}

/// Gives an open file or folder its owner, attributes, mode and time.
fn complete(file: &impl std::os::fd::AsFd, entry: &Entry, owner: Owner) -> io::Result<()> {
    if !owner.is_of(entry) {
        fs::set_owner(file, entry.stat.uid, entry.stat.gid)?;
    }
    for (name, value) in &entry.stat.xattrs {
        // A file system without attributes keeps the files without them, as after a plain copy.
        fs::set_attribute(file, name.as_ref(), value)?;
    }
    // After the change of the owner, which removes the setuid bit.
    fs::set_mode(file, permissions(&entry.stat))?;
    fs::set_times(file, seconds_and_nanos(entry.stat.mod_time))
}

impl Writer {
    pub(super) fn new(new: NewCopy) -> io::Result<Self> {
        let root = Directory::open(&new.files())?;
        let owner = Owner {
            uid: rustix::process::geteuid().as_raw(),
            gid: rustix::process::getegid().as_raw(),
        };
        Ok(Self {
            threads: Threads::start(&root, owner)?,
            parents: OpenParents::new(root),
            new,
            owner,
            batch: Vec::new(),
            batch_bytes: 0,
        })
    }

    /// Creates a folder, link or device. Does nothing for regular files, whose contents come later.
    pub(super) fn make(&mut self, entry: &Entry) -> io::Result<()> {
        let Some(kind) = kind(&entry.stat).filter(|kind| *kind != FileKind::File) else {
            return Ok(());
        };
        let (parent, name) = self.parents.parent(entry.path())?;
        match kind {
            // `finish` sets its real mode, which might not let this process create files in it.
            FileKind::Directory => return parent.make_dir(name, 0o700),
            FileKind::Link => {
                let target = std::os::unix::ffi::OsStrExt::from_bytes(&entry.stat.linkname[..]);
                parent.make_link(name, target)?;
            }
            other => {
                let number = |value: i64| u32::try_from(value).unwrap_or(0);
                let device = (number(entry.stat.devmajor), number(entry.stat.devminor));
                parent.make_special(name, other, 0o600, device)?;
            }
        }
        if !self.owner.is_of(entry) {
            parent.set_owner(name, entry.stat.uid, entry.stat.gid)?;
        }
        if kind != FileKind::Link {
            fs::set_handle_mode(parent.open_name(name)?, permissions(&entry.stat))?;
        }
        parent.set_times(name, seconds_and_nanos(entry.stat.mod_time))
    }

    /// Creates a large file, which the caller fills and passes to [`Self::finish_file`].
    pub(super) fn create(&mut self, entry: &Entry) -> io::Result<File> {
        let (parent, name) = self.parents.parent(entry.path())?;
        parent.create_file(name, 0o600)
    }

    pub(super) fn finish_file(&self, file: &File, entry: &Entry) -> io::Result<()> {
        complete(file, entry, self.owner)
    }

    /// Writes a small file in the background. Reports errors of earlier files.
    pub(super) fn write(&mut self, file: SmallFile) -> io::Result<()> {
        self.batch_bytes += file.parts.iter().map(Bytes::len).sum::<usize>();
        self.batch.push(file);
        if self.batch.len() >= BATCH || self.batch_bytes >= BATCH_BYTES {
            self.send_batch()?;
        }
        Ok(())
    }

    fn send_batch(&mut self) -> io::Result<()> {
        self.threads.check()?;
        self.batch_bytes = 0;
        let batch = std::mem::take(&mut self.batch);
        let files = self.threads.files.as_ref();
        let sent = files.is_some_and(|files| files.send(batch).is_ok());
        if sent {
            Ok(())
        } else {
            Err(io::Error::other("the threads that write files have ended"))
        }
    }

    /// Waits until all files are written.
    pub(super) fn wait(&mut self) -> io::Result<()> {
        self.send_batch()?;
        self.threads.wait()
    }

    /// Takes files of an earlier copy by hard links.
    pub(super) fn take_from<'a>(
        &mut self,
        files: &Path,
        entries: impl Iterator<Item = &'a Entry>,
    ) -> io::Result<()> {
        let mut sources = OpenParents::new(Directory::open(files)?);
        for entry in entries {
            let (from, name) = sources.parent(entry.path())?;
            let (to, _) = self.parents.parent(entry.path())?;
            match to.make_hard_link(name, from, name) {
                // The file system limits the number of links to one file.
                Err(error) if error.kind() == io::ErrorKind::TooManyLinks => {
                    let copy = to.create_file(name, 0o600)?;
                    let original = from.open_file(Path::new(name))?;
                    fs::copy_content(&original, &copy, entry.size())?;
                    complete(&copy, entry, self.owner)?;
                }
                linked => linked?,
            }
        }
        Ok(())
    }

    /// Gives a file a further name.
    pub(super) fn link(&mut self, file: &Entry, link: &Entry) -> io::Result<()> {
        let (from, from_name) = self.parents.parent(file.path())?;
        let from = from.try_clone()?;
        let (to, name) = self.parents.parent(link.path())?;
        to.make_hard_link(name, &from, from_name)
    }

    /// Completes the folders after all their files exist.
    pub(super) fn finish(mut self, entries: &[Entry]) -> io::Result<NewCopy> {
        // Inner folders first, because the mode of an outer one may forbid to enter it.
        for entry in entries.iter().rev().filter(|entry| entry.is_directory()) {
            let (parent, name) = self.parents.parent(entry.path())?;
            complete(&parent.enter(name)?, entry, self.owner)?;
        }
        Ok(self.new)
    }
}
