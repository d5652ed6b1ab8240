//! The log, the vote and the commit position on disk: one redb file, written by one thread.
//!
//! ## Design notes
//! Votes, appends, truncations and purges go through one queue to one thread, which guarantees the
//! order that raft demands. The thread writes all waiting commands in one transaction and syncs
//! once (group commit). It reports completion only after the sync. As raft demands, entries can be
//! read from memory as soon as they are queued; they are removed from memory only after they are
//! durable.
//!
//! After an I/O error, redb refuses all operations until the file is opened again, and so does this
//! store. The raft core stops with the error. The manager starts it again from disk, with pauses,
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
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use shoal_kit::blocking;
use shoal_manager_core::change::{Change, Object};
use shoal_proto::error::chain;
use shoal_proto::flaw::Flaw;
use tokio::sync::{mpsc, oneshot};

use crate::raft::database::{OpenDatabase, io_error};
use crate::raft::pace::DiskDelays;
use crate::raft::record::{self, Stored};
use crate::raft::types::{Entry, LogId, TypeConfig, Vote};
use crate::seal::Keyring;

const ENTRIES: TableDefinition<'static, u64, &[u8]> = TableDefinition::new("entries");
const META: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("meta");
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
const CACHED_ENTRIES: usize = 8192;
const CACHED_BYTES: usize = 8 << 20;
/// Largest size in bytes of one read for replication. A larger entry is read alone.
const READ_LIMIT: usize = 2 << 20;

#[derive(Debug, thiserror::Error)]
#[error("cannot open the raft log {}", path.display())]
pub struct OpenError {
    path: PathBuf,
    #[source]
    pub(super) source: io::Error,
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
    database: Database,
    keyring: Arc<Keyring>,
    memory: Mutex<Memory>,
    delays: Arc<DiskDelays>,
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
        let transaction = self.database.begin_read().map_err(io_error)?;
        let table = transaction.open_table(ENTRIES).map_err(io_error)?;
        let mut found = Vec::new();
        let mut size = 0;
        for item in table.range(from..to).map_err(io_error)? {
            let (index, sealed) = item.map_err(io_error)?;
            let entry: Entry = self.unseal(sealed.value(), &entry_place(index.value()))?;
            size += weight(&entry);
            found.push(entry);
            if size >= limit {
                break;
            }
        }

        Ok(found)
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
        open: &OpenDatabase,
    ) -> Result<Self, OpenError> {
        let fail = |source: io::Error| OpenError {
            path: path.to_owned(),
            source,
        };
        let database = open(path).map_err(|error| fail(io_error(error)))?;
        let shared = Shared {
            database,
            keyring,
            memory: Mutex::default(),
            delays: Arc::default(),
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
        Arc::clone(&self.shared.delays)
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
    let transaction = shared.database.begin_write().map_err(io_error)?;
    transaction.open_table(ENTRIES).map_err(io_error)?;
    transaction.open_table(META).map_err(io_error)?;
    shared
        .delays
        .measure(|| transaction.commit())
        .map_err(io_error)?;
    let transaction = shared.database.begin_read().map_err(io_error)?;
    let meta = transaction.open_table(META).map_err(io_error)?;
    let mut memory = Memory::default();
    if let Some(sealed) = meta.get(VOTE).map_err(io_error)? {
        memory.vote = Some(shared.unseal(sealed.value(), VOTE)?);
    }
    if let Some(sealed) = meta.get(COMMITTED).map_err(io_error)? {
        memory.committed = Some(shared.unseal(sealed.value(), COMMITTED)?);
        memory.committed_on_disk = memory.committed;
    }
    if let Some(sealed) = meta.get(PURGED).map_err(io_error)? {
        memory.purged = Some(shared.unseal(sealed.value(), PURGED)?);
    }

    let entries = transaction.open_table(ENTRIES).map_err(io_error)?;
    memory.last = match entries.last().map_err(io_error)? {
        None => memory.purged,
        Some((index, sealed)) => {
            let entry: Entry = shared.unseal(sealed.value(), &entry_place(index.value()))?;
            Some(entry.log_id())
        }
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
            self.result = write_group(&self.shared, &group).map_err(|error| {
                tracing::error!(%error, "cannot write the raft log");
                (error.kind(), error.to_string())
            });
        }

        group
    }

    fn finish(&self, group: Vec<Command>) {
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

    let mut transaction = shared.database.begin_write().map_err(io_error)?;
    if Flaw::UnsyncedLog.is_planted() {
        transaction
            .set_durability(redb::Durability::None)
            .map_err(io_error)?;
    }
    let mut appended_to = None;
    {
        let mut entries = transaction.open_table(ENTRIES).map_err(io_error)?;
        let mut meta = transaction.open_table(META).map_err(io_error)?;
        let mut put_meta = |key: &'static str, bytes: Vec<u8>| -> io::Result<()> {
            let sealed = shared.seal(&bytes, key)?;
            meta.insert(key, sealed.as_slice())
                .map_err(io_error)
                .map(|_| ())
        };
        if let Some(committed) = &committed {
            put_meta(COMMITTED, record::encode(committed))?;
        }

        for command in group {
            match command {
                Command::Append { entries: new, .. } => {
                    for entry in new {
                        let index = entry.log_id().index;
                        let sealed = shared.seal_entry(entry)?;
                        entries.insert(index, sealed.as_slice()).map_err(io_error)?;
                        appended_to = Some(index);
                    }
                }
                Command::SaveVote { vote, .. } => put_meta(VOTE, record::encode(vote))?,
                Command::Truncate { from, .. } => {
                    entries.retain_in(*from.., |_, _| false).map_err(io_error)?;
                }
                Command::Purge { upto, .. } => {
                    put_meta(PURGED, record::encode(upto))?;
                    entries
                        .retain_in(..=upto.index, |_, _| false)
                        .map_err(io_error)?;
                }
            }
        }
    }
    shared
        .delays
        .measure(|| transaction.commit())
        .map_err(io_error)?;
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
    /// for each commit. If the position is lost, a restarted node asks the leader for it.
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
