//! The log, the vote and the commit position in memory, and the thread that writes them to `log_files.rs`.
//!
//! ## Design notes
//! Votes, appends, truncations and purges go through one queue to one thread, which guarantees the
//! order that raft demands. The thread writes all waiting commands together and syncs
//! once (group commit). It reports completion only after the sync. As raft demands, entries can be
//! read from memory as soon as they are queued; they are removed from memory only after they are
//! durable.
//!
//! After an I/O error, this store refuses all writes until its files are opened
//! again. The raft core stops with the error. The manager starts it again from disk, with pauses,
//! until writing works (see `raft::node`).

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::io;
use std::ops::{Bound, RangeBounds};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::entry::RaftEntry;
use openraft::storage::{IOFlushed, LogState, RaftLogStorage};
use openraft::{OptionalSend, RaftLogReader};
use parking_lot::{Mutex, MutexGuard};
use shoal_kit::blocking;
use shoal_manager_core::store::change::{Change, Object};
use shoal_proto::error::chain;
use shoal_proto::flaw::Flaw;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use super::database::Disk;
use super::log_files::{Edits, LogFiles, OnDamage};
use super::record::{self, Stored};
use crate::raft::pace::DiskDelays;
use crate::raft::types::{Entry, LogId, TypeConfig, Vote};
use crate::seal::Keyring;

const VOTE: &str = "vote";
const COMMITTED: &str = "committed";
const PURGED: &str = "purged";
/// Size of the queue to the thread, in commands.
const QUEUE: usize = 1024;
/// Largest number of commands in one transaction.
const GROUP_LIMIT: usize = 512;
/// The limit in a simulation, whose few clients would never reach the real one.
const SIMULATED_GROUP_LIMIT: usize = 8;
/// Limits for the durable entries that are kept in memory for followers and the state machine:
/// their number, and their total size in bytes.
const CACHED_ENTRIES: usize = 2048;
const CACHED_BYTES: usize = 2 << 20;
/// Largest size in bytes of one read for replication. A larger entry is read alone.
const READ_LIMIT: usize = 2 << 20;

#[derive(Debug, thiserror::Error)]
#[error("cannot open the raft log {}", path.display())]
pub struct OpenError {
    path: PathBuf,
    #[source]
    pub(crate) source: io::Error,
}

#[derive(Debug)]
enum Command {
    Append {
        entries: Vec<Entry>,
        done: Flushed,
    },
    SaveVote {
        vote: Vote,
        done: oneshot::Sender<io::Result<()>>,
    },
    Truncate {
        from: u64,
        done: oneshot::Sender<io::Result<()>>,
    },
    Purge {
        upto: LogId,
        done: oneshot::Sender<io::Result<()>>,
    },
}

struct Flushed(IOFlushed<TypeConfig>);

impl Debug for Flushed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Flushed")
    }
}

impl Command {
    fn finish(self, result: &Written) {
        let result = match result {
            Ok(()) => Ok(()),
            Err((kind, message)) => Err(io::Error::new(*kind, message.clone())),
        };
        match self {
            Self::Append { done, .. } => done.0.io_completed(result),
            Self::SaveVote { done, .. }
            | Self::Truncate { done, .. }
            | Self::Purge { done, .. } => {
                let _ = done.send(result);
            }
        }
    }
}

/// The part of the log's state that can be read from memory.
#[derive(Debug, Default)]
struct Memory {
    entries: BTreeMap<u64, Entry>,
    bytes: usize,
    /// All entries before this index are durable.
    durable_next: u64,
    vote: Option<Vote>,
    committed: Option<LogId>,
    committed_on_disk: Option<LogId>,
    purged: Option<LogId>,
    last: Option<LogId>,
}

fn weight(entry: &Entry) -> usize {
    match &entry.payload {
        openraft::EntryPayload::Normal(batch) => batch.encoded_len() + 64,
        _ => 256,
    }
}

impl Memory {
    fn insert(&mut self, entry: Entry) {
        self.bytes += weight(&entry);
        self.last = Some(entry.log_id());
        if let Some(old) = self.entries.insert(entry.log_id().index, entry) {
            self.bytes = self.bytes.saturating_sub(weight(&old));
        }
    }

    fn trim(&mut self) {
        while self.entries.len() > CACHED_ENTRIES || self.bytes > CACHED_BYTES {
            match self.entries.first_key_value() {
                Some((index, _)) if *index < self.durable_next => {}
                _ => return,
            }

            if let Some((_, entry)) = self.entries.pop_first() {
                self.bytes = self.bytes.saturating_sub(weight(&entry));
            }
        }
    }

    fn retain(&mut self, keep: impl Fn(u64) -> bool) {
        let mut freed = 0;
        self.entries.retain(|index, entry| {
            let kept = keep(*index);
            if !kept {
                freed += weight(entry);
            }

            kept
        });
        self.bytes = self.bytes.saturating_sub(freed);
    }
}

struct Shared {
    files: LogFiles,
    keyring: Arc<Keyring>,
    memory: Mutex<Memory>,
}

impl Shared {
    fn memory(&self) -> MutexGuard<'_, Memory> {
        self.memory.lock()
    }

    fn seal(&self, plaintext: &[u8], place: &str) -> io::Result<Vec<u8>> {
        self.keyring
            .seal(plaintext, place.as_bytes())
            .map_err(io::Error::other)
    }

    /// Encrypts an entry, with a new data key if the entry contains a new unlock key.
    fn seal_entry(&self, entry: &Entry) -> io::Result<Vec<u8>> {
        if let openraft::EntryPayload::Normal(batch) = &entry.payload {
            for change in &batch.body().changes {
                if let Change::Put {
                    object: Object::Cluster(cluster),
                    ..
                } = change
                {
                    let prepared = self.keyring.prepare_for(&cluster.unlock_key);
                    prepared.map_err(|error| io::Error::other(chain(&error)))?;
                }
            }
        }
        self.seal(&record::encode(entry), &entry_place(entry.log_id().index))
    }

    fn unseal<T: Stored>(&self, sealed: &[u8], place: &str) -> io::Result<T> {
        let plaintext = self
            .keyring
            .open_record(sealed, place.as_bytes(), "a record of the raft log")
            .map_err(|error| io::Error::new(io::ErrorKind::InvalidData, error))?;
        record::decode(&plaintext)
    }

    fn read(&self, from: u64, to: u64, limit: usize) -> io::Result<Vec<Entry>> {
        let records = self.files.entries(from..to, limit)?.into_iter();
        records
            .map(|(index, sealed)| self.unseal(&sealed, &entry_place(index)))
            .collect()
    }

    fn read_meta<T: Stored>(&self, key: &str) -> io::Result<Option<T>> {
        let sealed = self.files.meta(key)?;
        sealed.map(|sealed| self.unseal(&sealed, key)).transpose()
    }

    fn put_meta(&self, edits: &mut Edits, key: &str, value: &impl Stored) -> io::Result<()> {
        let sealed = self.seal(&record::encode(value), key)?;
        edits.records.meta.insert(key.to_owned(), sealed);
        Ok(())
    }
}

fn entry_place(index: u64) -> String {
    format!("log/{index}")
}

/// The log. Clones share it; dropping the last one stops the thread and closes the file.
#[derive(Clone)]
pub struct LogStore {
    shared: Arc<Shared>,
    commands: mpsc::Sender<Command>,
}

impl Debug for LogStore {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("LogStore").finish_non_exhaustive()
    }
}

impl LogStore {
    /// Opens the log, or creates an empty one. Fails if the file is encrypted with another key.
    pub fn open(
        path: &Path,
        keyring: Arc<Keyring>,
        disk: &Arc<dyn Disk>,
    ) -> Result<Self, OpenError> {
        Self::open_with(path, keyring, disk, OnDamage::Fail)
    }

    pub(crate) fn open_with(
        path: &Path,
        keyring: Arc<Keyring>,
        disk: &Arc<dyn Disk>,
        on_damage: OnDamage,
    ) -> Result<Self, OpenError> {
        let fail = |source: io::Error| OpenError {
            path: path.to_owned(),
            source,
        };
        let shared = Shared {
            files: LogFiles::open(path, disk, on_damage).map_err(fail)?,
            keyring,
            memory: Mutex::default(),
        };
        let memory = recover(&shared).map_err(fail)?;
        *shared.memory() = memory;
        let shared = Arc::new(shared);
        let (commands, queue) = mpsc::channel(QUEUE);
        let writer = Writer::new(Arc::clone(&shared), queue);
        if blocking::is_simulated() {
            tokio::spawn(writer.simulate());
        } else {
            std::thread::Builder::new()
                .name("raft-log".to_owned())
                .spawn(move || writer.run())
                .map_err(fail)?;
        }
        Ok(Self { shared, commands })
    }

    /// Returns the measured delays of the disk.
    pub(crate) fn delays(&self) -> Arc<DiskDelays> {
        Arc::clone(&self.shared.files.delays)
    }

    async fn ask(
        &self,
        command: impl FnOnce(oneshot::Sender<io::Result<()>>) -> Command,
    ) -> io::Result<()> {
        let (done, answer) = oneshot::channel();
        let stopped = || io::Error::other("the thread of the raft log has ended");
        self.commands
            .send(command(done))
            .await
            .map_err(|_| stopped())?;
        answer.await.map_err(|_| stopped())?
    }

    async fn entries(&self, from: u64, to: u64, limit: usize) -> io::Result<Vec<Entry>> {
        let (mut cached, first_cached) = {
            let memory = self.shared.memory();
            let mut size = 0;
            let mut cached = Vec::new();
            for entry in memory
                .entries
                .range(from..to.max(from))
                .map(|(_, entry)| entry)
            {
                size += weight(entry);
                cached.push(entry.clone());
                if size >= limit {
                    break;
                }
            }

            let first = cached.first().map(|entry: &Entry| entry.log_id().index);
            (cached, first)
        };
        let gap_end = first_cached.unwrap_or(to);
        if gap_end <= from {
            return Ok(cached);
        }

        let shared = Arc::clone(&self.shared);
        let mut found = blocking::run(move || shared.read(from, gap_end, limit))
            .await
            .map_err(io::Error::other)??;
        // The result must not have gaps, so the entries from memory are added only if the file
        // contained all entries before them.
        let complete = found
            .last()
            .is_none_or(|entry| entry.log_id().index + 1 == gap_end);
        if complete {
            found.append(&mut cached);
        }

        Ok(found)
    }
}

fn recover(shared: &Shared) -> io::Result<Memory> {
    let committed = shared.read_meta(COMMITTED)?;
    let mut memory = Memory {
        vote: shared.read_meta(VOTE)?,
        committed,
        committed_on_disk: committed,
        purged: shared.read_meta(PURGED)?,
        ..Memory::default()
    };
    memory.last = match shared.files.last_index()? {
        None => memory.purged,
        Some(index) => shared.read(index, u64::MAX, 1)?.first().map(Entry::log_id),
    };
    memory.durable_next = memory.last.map_or(0, |last| last.index + 1);

    // Release 485eb5d could store the position of entries that were still waiting for the disk.
    // They are committed, but only the other managers have them. The leader tells the position
    // again.
    if memory.committed > memory.last && !Flaw::CommitBeyondLog.is_planted() {
        tracing::warn!("the commit position is beyond the end of the raft log and is ignored");
        memory.committed = None;
    }

    Ok(memory)
}

/// The result of writing a group of commands.
type Written = Result<(), (io::ErrorKind, String)>;

/// Writes the waiting commands, and stops after the first error.
struct Writer {
    shared: Arc<Shared>,
    queue: mpsc::Receiver<Command>,
    result: Written,
}

impl Writer {
    fn new(shared: Arc<Shared>, queue: mpsc::Receiver<Command>) -> Self {
        Self {
            shared,
            queue,
            result: Ok(()),
        }
    }

    /// Writes until the last [`LogStore`] is dropped.
    fn run(mut self) {
        while let Some(first) = self.queue.blocking_recv() {
            let group = self.write(first, GROUP_LIMIT);
            self.finish(group);
        }

        self.close();
    }

    /// Works like [`Writer::run`], as a task of a simulation.
    async fn simulate(mut self) {
        while let Some(first) = self.queue.recv().await {
            let group = self.write(first, SIMULATED_GROUP_LIMIT);
            blocking::settle().await;
            self.finish(group);
        }

        self.close();
    }

    /// Writes `first` and other waiting commands, at most `limit` in all.
    fn write(&mut self, first: Command, limit: usize) -> Vec<Command> {
        let mut group = vec![first];
        while group.len() < limit {
            match self.queue.try_recv() {
                Ok(command) => group.push(command),
                Err(_) => break,
            }
        }

        if self.result.is_ok() {
            *self.shared.files.delays.writing_since.lock() = Some(Instant::now());
            let written = write_group(&self.shared, &group);
            self.result = written.map_err(|error| {
                tracing::error!(%error, "cannot write the raft log");
                (error.kind(), error.to_string())
            });
        }

        group
    }

    fn finish(&self, group: Vec<Command>) {
        *self.shared.files.delays.writing_since.lock() = None;
        for command in group {
            command.finish(&self.result);
        }
    }

    /// Writes the commit position before the file is closed, so that a restarted manager does not have
    /// to ask the leader for it.
    fn close(&self) {
        if self.result.is_ok() {
            let _ = write_group(&self.shared, &[]);
        }
    }
}

/// Returns the commit position if it has to be written with this group. A position beyond the last
/// durable entry has to wait: other managers can commit entries before this disk has synced them.
fn new_commit_position(memory: &Memory, group: &[Command]) -> Option<LogId> {
    let mut durable_next = memory.durable_next;
    for command in group {
        match command {
            Command::Append { entries, .. } => {
                let last = entries.last().map_or(0, |entry| entry.log_id().index + 1);
                durable_next = durable_next.max(last);
            }
            Command::Truncate { from, .. } => durable_next = durable_next.min(*from),
            Command::SaveVote { .. } | Command::Purge { .. } => {}
        }
    }

    memory.committed.filter(|committed| {
        let is_durable = committed.index < durable_next || Flaw::CommitBeyondLog.is_planted();
        is_durable && memory.committed_on_disk.as_ref() != Some(committed)
    })
}

fn write_group(shared: &Shared, group: &[Command]) -> io::Result<()> {
    let committed = new_commit_position(&shared.memory(), group);
    if group.is_empty() && committed.is_none() {
        return Ok(());
    }

    let mut edits = Edits::default();
    if let Some(committed) = &committed {
        shared.put_meta(&mut edits, COMMITTED, committed)?;
    }

    let mut appended_to = None;
    for command in group {
        match command {
            Command::Append { entries, .. } => {
                for entry in entries {
                    let index = entry.log_id().index;
                    edits
                        .records
                        .entries
                        .insert(index, shared.seal_entry(entry)?);
                    appended_to = Some(index);
                }
            }
            Command::SaveVote { vote, .. } => shared.put_meta(&mut edits, VOTE, vote)?,
            Command::Truncate { from, .. } => edits.delete(*from..=u64::MAX),
            Command::Purge { upto, .. } => {
                shared.put_meta(&mut edits, PURGED, upto)?;
                edits.delete(0..=upto.index);
            }
        }
    }
    shared.files.write(&edits)?;

    let mut memory = shared.memory();
    if committed.is_some() {
        memory.committed_on_disk = committed;
    }
    if let Some(index) = appended_to {
        memory.durable_next = memory.durable_next.max(index + 1);
    }

    memory.trim();
    Ok(())
}

impl RaftLogReader<TypeConfig> for LogStore {
    async fn try_get_log_entries<RB: RangeBounds<u64> + Clone + Debug + OptionalSend>(
        &mut self,
        range: RB,
    ) -> Result<Vec<Entry>, io::Error> {
        let from = match range.start_bound() {
            Bound::Included(index) => *index,
            Bound::Excluded(index) => index + 1,
            Bound::Unbounded => 0,
        };
        let to = match range.end_bound() {
            Bound::Included(index) => index.saturating_add(1),
            Bound::Excluded(index) => *index,
            Bound::Unbounded => u64::MAX,
        };
        self.entries(from, to, usize::MAX).await
    }

    async fn limited_get_log_entries(
        &mut self,
        start: u64,
        end: u64,
    ) -> Result<Vec<Entry>, io::Error> {
        self.entries(start, end, READ_LIMIT).await
    }

    async fn read_vote(&mut self) -> Result<Option<Vote>, io::Error> {
        Ok(self.shared.memory().vote)
    }
}

impl RaftLogStorage<TypeConfig> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> Result<LogState<TypeConfig>, io::Error> {
        let memory = self.shared.memory();
        Ok(LogState {
            last_purged_log_id: memory.purged,
            last_log_id: memory.last,
        })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> Result<(), io::Error> {
        let vote = *vote;
        self.ask(|done| Command::SaveVote { vote, done }).await?;
        self.shared.memory().vote = Some(vote);
        Ok(())
    }

    /// Keeps the commit position in memory; the next append writes it to disk. This saves one sync
    /// for each commit. If the position is lost, a restarted node asks the leader for it. It must not be
    /// written less often: after a crash, only entries up to it are guarded against a leader with another history.
    async fn save_committed(&mut self, committed: Option<LogId>) -> Result<(), io::Error> {
        self.shared.memory().committed = committed;
        Ok(())
    }

    async fn read_committed(&mut self) -> Result<Option<LogId>, io::Error> {
        Ok(self.shared.memory().committed)
    }

    async fn append<I>(
        &mut self,
        entries: I,
        callback: IOFlushed<TypeConfig>,
    ) -> Result<(), io::Error>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<Entry> = entries.into_iter().collect();
        {
            let mut memory = self.shared.memory();
            for entry in &entries {
                memory.insert(entry.clone());
            }
        }
        let command = Command::Append {
            entries,
            done: Flushed(callback),
        };
        self.commands
            .send(command)
            .await
            .map_err(|_| io::Error::other("the thread of the raft log has ended"))
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> Result<(), io::Error> {
        let from = last_log_id.map_or(0, |log_id| log_id.index + 1);
        {
            let mut memory = self.shared.memory();
            memory.retain(|index| index < from);
            if memory.last.is_some_and(|last| last.index >= from) {
                memory.last = last_log_id.or(memory.purged);
            }
        }
        self.ask(|done| Command::Truncate { from, done }).await?;

        // An append that was queued before the truncation may have raised `durable_next` beyond the
        // remaining entries.
        let mut memory = self.shared.memory();
        memory.durable_next = memory.durable_next.min(from);
        Ok(())
    }

    async fn purge(&mut self, log_id: LogId) -> Result<(), io::Error> {
        {
            let mut memory = self.shared.memory();
            memory.retain(|index| index > log_id.index);
            memory.purged = Some(log_id);
            if memory.last.is_none_or(|last| last.index < log_id.index) {
                memory.last = Some(log_id);
                memory.durable_next = memory.durable_next.max(log_id.index + 1);
            }
        }
        self.ask(|done| Command::Purge { upto: log_id, done }).await
    }
}
