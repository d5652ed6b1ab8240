//! Simulated disks, which hold the files of the raft logs.
//!
//! ## Design notes
//! A program always reads what it has written, because the operating system keeps the latest content in
//! memory. Only a sync brings the content to the disk. After a power cut, each sector that was written
//! since the last sync has either its old or its new content.
//!
//! After a failed sync, Linux considers the written pages clean: the next sync succeeds without writing
//! them, although programs still read the new content. A power cut then brings the old content back.
//!
//! A file consists of an entry in [`State::files`] and a small real file with its number, so that the
//! manager can look for, rename and delete the file as usual. Snapshots and certificates are real files.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Mutex, MutexGuard};
use rand::RngExt;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use redb::{DatabaseError, StorageBackend};
use shoal_kit::blocking;
use shoal_manager::raft::storage::database;

use crate::clock;

/// Unit in which the operating system writes to the disk.
const PAGE: usize = 4096;
/// Unit that a disk writes completely or not at all.
const SECTOR: usize = 512;

/// The disk of one host. Clones are the same disk.
#[derive(Debug, Clone)]
pub(crate) struct Disk(Arc<Mutex<State>>);

#[derive(Debug)]
struct State {
    files: BTreeMap<u64, Content>,
    next_file: u64,
    syncs: u64,
    /// Number of the process that uses the disk. Databases of earlier processes cannot be used any more.
    process: u64,
    random: StdRng,
    sync_time: Duration,
    /// End of the last stall.
    stalled_until: Duration,
    is_full: bool,
    next_sync_fails: bool,
}

/// The content of a file.
#[derive(Debug, Default)]
struct Content {
    /// As programs read it.
    seen: Vec<u8>,
    /// As it is on the disk.
    stored: Vec<u8>,
    /// Pages that the next sync writes.
    unsynced: BTreeSet<usize>,
    /// Pages that have space on the disk. The others need new space when they are written.
    allocated: BTreeSet<usize>,
    /// Syncs that the disk has not completed yet, the oldest first.
    syncing: VecDeque<Sync>,
    /// Pages that a failed sync has not written.
    lost: BTreeSet<usize>,
    /// Whether a database has locked the file.
    is_open: bool,
}

/// The data of one sync.
#[derive(Debug)]
struct Sync {
    /// Position among the syncs of all files.
    number: u64,
    done_at: Duration,
    length: usize,
    /// Contents by their position in the file.
    pages: Vec<(usize, Vec<u8>)>,
}

impl Content {
    /// Locks the file, and drops its clean pages from the cache, as [`database::system_disk`] does.
    fn open(&mut self) -> Result<(), DatabaseError> {
        if std::mem::replace(&mut self.is_open, true) {
            return Err(DatabaseError::DatabaseAlreadyOpen);
        }

        // The lost pages get the content of the last sync, which the program has waited for.
        if !self.lost.is_empty() {
            for sync in std::mem::take(&mut self.syncing) {
                self.store(sync, || true);
            }
        }

        for page in std::mem::take(&mut self.lost) {
            for position in page * PAGE..self.seen.len().min((page + 1) * PAGE) {
                self.seen[position] = self.stored.get(position).copied().unwrap_or(0);
            }
        }
        Ok(())
    }

    fn begin_sync(&mut self, number: u64, done_at: Duration) {
        let length = self.seen.len();
        let mut pages = Vec::new();
        for page in std::mem::take(&mut self.unsynced) {
            let start = page * PAGE;
            pages.push((start, self.seen[start..length.min(start + PAGE)].to_vec()));
        }
        self.syncing.push_back(Sync {
            number,
            done_at,
            length,
            pages,
        });
    }

    /// Stores the sectors of a sync for which `arrives` returns true.
    fn store(&mut self, sync: Sync, mut arrives: impl FnMut() -> bool) {
        if arrives() {
            self.stored.resize(sync.length, 0);
        }
        for (start, page) in sync.pages {
            for (start, sector) in (start..).step_by(SECTOR).zip(page.chunks(SECTOR)) {
                if let Some(old) = self.stored.get_mut(start..start + sector.len())
                    && arrives()
                {
                    old.copy_from_slice(sector);
                }
            }
        }
    }

    /// Completes the syncs whose time has passed, and all before them.
    fn complete_syncs(&mut self) {
        while self
            .syncing
            .iter()
            .any(|sync| sync.done_at <= clock::elapsed())
            && let Some(sync) = self.syncing.pop_front()
        {
            self.store(sync, || true);
        }
    }

    /// Interrupts the present sync: each of its sectors has reached the disk with this probability. The
    /// program would have waited for this sync, so its later writes never happened.
    fn cut_power(&mut self, random: &mut StdRng, survival: f64) {
        self.begin_sync(u64::MAX, Duration::MAX);
        if let Some(torn) = std::mem::take(&mut self.syncing).pop_front() {
            self.store(torn, || random.random_bool(survival));
        }
        self.seen.clone_from(&self.stored);
    }
}

impl Disk {
    pub(crate) fn new(random: StdRng) -> Self {
        Self(Arc::new(Mutex::new(State {
            files: BTreeMap::new(),
            next_file: 1,
            syncs: 0,
            process: 0,
            random,
            sync_time: Duration::ZERO,
            stalled_until: Duration::ZERO,
            is_full: false,
            next_sync_fails: false,
        })))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        self.0.lock()
    }

    /// Returns the function with which a manager opens its log on this disk.
    pub(crate) fn for_manager(&self) -> Arc<dyn database::Disk> {
        let disk = self.clone();
        Arc::new(move |path: &Path| {
            let file = disk
                .find_or_create(path)
                .map_err(|error| DatabaseError::Storage(error.into()))?;
            disk.state().files.entry(file).or_default().open()?;

            Ok(OpenFile {
                disk: disk.clone(),
                file,
                process: disk.state().process,
            })
        })
    }

    /// Returns the number of the file at this path.
    fn find_or_create(&self, path: &Path) -> io::Result<u64> {
        match std::fs::read_to_string(path) {
            Ok(number) => number.parse().map_err(io::Error::other),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {
                let mut state = self.state();
                let file = state.next_file;
                state.next_file += 1;
                state.files.insert(file, Content::default());
                std::fs::write(path, file.to_string())?;
                Ok(file)
            }
            Err(error) => Err(error),
        }
    }

    pub(crate) fn set_sync_time(&self, time: Duration) {
        self.state().sync_time = time;
    }

    /// Lets every sync wait until this time.
    pub(crate) fn stall_until(&self, end: Duration) {
        self.state().stalled_until = end;
    }

    /// Sets whether there is no space for new data. Existing data can still be replaced.
    pub(crate) fn set_full(&self, is_full: bool) {
        self.state().is_full = is_full;
    }

    pub(crate) fn is_full(&self) -> bool {
        self.state().is_full
    }

    pub(crate) fn set_next_sync_fails(&self, fails: bool) {
        self.state().next_sync_fails = fails;
    }

    /// Ends the process that uses the disk. Call this before the manager is dropped, because closing its
    /// database would write to the disk, and a killed process does not close anything. `power` tells
    /// whether the whole host stops, so that the unsynced data is left to chance.
    pub(crate) fn crash(&self, power: bool) {
        let mut guard = self.state();
        let state = &mut *guard;
        state.process += 1;
        for content in state.files.values_mut() {
            content.is_open = false;
        }
        if power {
            let survival = *[0.0, 0.5, 1.0].choose(&mut state.random).unwrap_or(&0.0);
            state.files.values_mut().for_each(Content::complete_syncs);

            // The program would have waited for the first open sync before it wrote to another file.
            let open_sync = |content: &Content| content.syncing.front().map(|sync| sync.number);
            let first = state.files.values().filter_map(open_sync).min();
            for content in state.files.values_mut() {
                let survival = if open_sync(content) == first {
                    survival
                } else {
                    0.0
                };
                content.cut_power(&mut state.random, survival);
            }
        }
    }

    /// Changes one bit of the stored data. Returns whether there is any data.
    pub(crate) fn flip_bit(&self) -> bool {
        let position = self.state().random.random_range(0..SECTOR);
        let bit = 1 << self.state().random.random_range(0..8);
        self.damage(SECTOR, |sector| sector[position % sector.len()] ^= bit)
    }

    /// Makes one page of the stored data read as zeros.
    pub(crate) fn lose_page(&self) {
        self.damage(PAGE, |page| page.fill(0));
    }

    /// Changes one block of `size` bytes in the newest file. Returns whether there is any data.
    fn damage(&self, size: usize, change: impl Fn(&mut [u8])) -> bool {
        let mut guard = self.state();
        let state = &mut *guard;
        let Some(content) = state.files.values_mut().next_back() else {
            return false;
        };

        // Only pages with data are interesting. Most of a new database is empty.
        let written: Vec<usize> = (0..content.stored.len())
            .step_by(size)
            .filter(|start| {
                let end = content.stored.len().min(start + size);
                content.stored[*start..end].iter().any(|byte| *byte != 0)
            })
            .collect();
        let Some(&start) = written.choose(&mut state.random) else {
            return false;
        };
        for bytes in [&mut content.stored, &mut content.seen] {
            if let Some(block) = bytes.chunks_mut(size).nth(start / size) {
                change(block);
            }
        }

        true
    }
}

/// A database that a process has open.
#[derive(Debug)]
struct OpenFile {
    disk: Disk,
    file: u64,
    process: u64,
}

impl OpenFile {
    fn with<T>(
        &self,
        operation: impl FnOnce(&mut State, &mut Content) -> io::Result<T>,
    ) -> io::Result<T> {
        let mut state = self.disk.state();
        if state.process != self.process {
            return Err(io::Error::other("the process of this file was killed"));
        }

        let mut content = state.files.remove(&self.file).unwrap_or_default();
        let result = operation(&mut state, &mut content);
        state.files.insert(self.file, content);
        result
    }
}

impl Drop for OpenFile {
    fn drop(&mut self) {
        let _ = self.with(|_, content| Ok(std::mem::take(&mut content.is_open)));
    }
}

impl StorageBackend for OpenFile {
    fn len(&self) -> io::Result<u64> {
        self.with(|_, content| Ok(content.seen.len() as u64))
    }

    fn read(&self, offset: u64, out: &mut [u8]) -> io::Result<()> {
        self.with(|_, content| {
            let start = usize::try_from(offset).map_err(io::Error::other)?;
            let bytes = content.seen.get(start..start + out.len());
            out.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
            Ok(())
        })
    }

    fn set_len(&self, len: u64) -> io::Result<()> {
        self.with(|_, content| {
            let length = usize::try_from(len).map_err(io::Error::other)?;
            content.seen.resize(length, 0);
            let pages = length.div_ceil(PAGE);
            content.allocated.split_off(&pages);
            content.unsynced.split_off(&pages);
            Ok(())
        })
    }

    fn sync_data(&self) -> io::Result<()> {
        self.with(|state, content| {
            blocking::spend(state.sync_time);
            let now = || clock::elapsed() + blocking::spent();
            blocking::spend(state.stalled_until.saturating_sub(now()));

            let fails = std::mem::take(&mut state.next_sync_fails);
            if fails {
                content.lost = content
                    .unsynced
                    .extract_if(.., |_| state.random.random())
                    .collect();
            }
            state.syncs += 1;
            content.begin_sync(state.syncs, now());
            content.complete_syncs();
            if fails {
                return Err(io::Error::from_raw_os_error(libc::EIO));
            }
            Ok(())
        })
    }

    fn write(&self, offset: u64, data: &[u8]) -> io::Result<()> {
        self.with(|state, content| {
            let start = usize::try_from(offset).map_err(io::Error::other)?;
            let end = start + data.len();
            let pages = start / PAGE..end.div_ceil(PAGE);
            if state.is_full && pages.clone().any(|page| !content.allocated.contains(&page)) {
                return Err(io::ErrorKind::StorageFull.into());
            }
            if end > content.seen.len() {
                content.seen.resize(end, 0);
            }

            content.seen[start..end].copy_from_slice(data);
            content.allocated.extend(pages.clone());
            content.unsynced.extend(pages);
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests;
