//! The encrypted records of the log on disk: a redb database, and a [`Journal`] in front of it.
//!
//! Small writes go to the journal. The next large write or deletion takes them along to the database, as does a
//! full journal. Opening moves nothing, so it needs no space.

use std::collections::BTreeMap;
use std::io;
use std::ops::{Range, RangeInclusive};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use prost::Message;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use shoal_proto::flaw::Flaw;

use crate::raft::database::{Disk, io_error};
use crate::raft::journal::{self, Journal};
use crate::raft::pace::DiskDelays;

const ENTRIES: TableDefinition<'static, u64, &[u8]> = TableDefinition::new("entries");
const META: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("meta");
/// Key of the journal's epoch. A database without it is complete, whatever file lies beside it.
const EPOCH: &str = "journal";

/// Records to store; also the payload of a frame in the journal.
#[derive(Clone, Message)]
pub(super) struct Records {
    #[prost(btree_map = "uint64, bytes", tag = "1")]
    pub(super) entries: BTreeMap<u64, Vec<u8>>,
    #[prost(btree_map = "string, bytes", tag = "2")]
    pub(super) meta: BTreeMap<String, Vec<u8>>,
}

/// Changes that become durable together.
#[derive(Debug, Default)]
pub(super) struct Edits {
    /// Entries to delete before the records are stored.
    deleted: Vec<RangeInclusive<u64>>,
    pub(super) records: Records,
}

impl Edits {
    pub(super) fn delete(&mut self, indexes: RangeInclusive<u64>) {
        self.records
            .entries
            .retain(|index, _| !indexes.contains(index));
        self.deleted.push(indexes);
    }
}

/// What to do about a damaged or missing journal.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum OnDamage {
    Fail,
    /// End the log before the damage. Such a log is only for reading.
    Salvage,
}

/// Only one thread may write, and none after an error.
pub(super) struct LogFiles {
    journal: Mutex<Option<Journal>>,
    /// The records that only the journal has.
    recent: Mutex<Arc<Records>>,
    database: Database,
    disk: Arc<dyn Disk>,
    journal_path: PathBuf,
    pub(super) delays: Arc<DiskDelays>,
}

impl LogFiles {
    pub(super) fn open(path: &Path, disk: &Arc<dyn Disk>, on_damage: OnDamage) -> io::Result<Self> {
        let files = Self {
            journal: Mutex::default(),
            recent: Mutex::default(),
            database: disk.open_database(path).map_err(io_error)?,
            disk: Arc::clone(disk),
            journal_path: path.with_file_name("journal"),
            delays: Arc::default(),
        };

        let transaction = files.database.begin_write().map_err(io_error)?;
        transaction.open_table(ENTRIES).map_err(io_error)?;
        transaction.open_table(META).map_err(io_error)?;
        files
            .delays
            .measure(|| transaction.commit())
            .map_err(io_error)?;

        if let Some(epoch) = files.meta(EPOCH)? {
            let epoch = epoch.try_into().map_err(|_| io::ErrorKind::InvalidData)?;
            match files.open_journal(u64::from_le_bytes(epoch)) {
                Err(error)
                    if on_damage == OnDamage::Salvage
                        && error.kind() == io::ErrorKind::InvalidData => {}
                opened => opened?,
            }
        }
        Ok(files)
    }

    fn open_journal(&self, epoch: u64) -> io::Result<()> {
        if !self.journal_path.try_exists()? {
            return Err(journal::damaged("is missing"));
        }

        let file = self.disk.open_file(&self.journal_path).map_err(io_error)?;
        let mut recent = self.recent.lock();
        let recent = Arc::make_mut(&mut recent);
        let journal = Journal::open(file, epoch, |payload| Ok(recent.merge(payload)?))?;
        *self.journal.lock() = Some(journal);
        Ok(())
    }

    /// Makes later writes use a journal. On a full disk, they go on without one.
    pub(super) fn start_journal(&self) -> io::Result<()> {
        let mut slot = self.journal.lock();
        if slot.is_some() {
            return Ok(());
        }

        let file = self.disk.open_file(&self.journal_path).map_err(io_error);
        match file.and_then(Journal::create) {
            Ok(journal) => self.commit(&Edits::default(), Some(slot.insert(journal))),
            Err(error) => {
                tracing::warn!(%error, "cannot create the journal of the raft log: writes are slower");
                Ok(())
            }
        }
    }

    pub(super) fn write(&self, edits: Edits) -> io::Result<()> {
        match self.journal.lock().as_mut() {
            Some(journal)
                if edits.deleted.is_empty() && journal.has_room(edits.records.encoded_len()) =>
            {
                let payload = edits.records.encode_to_vec();
                self.delays.measure(|| journal.append(&payload))?;

                let mut recent = self.recent.lock();
                let recent = Arc::make_mut(&mut recent);
                recent.entries.extend(edits.records.entries);
                recent.meta.extend(edits.records.meta);
                Ok(())
            }
            journal => self.commit(&edits, journal),
        }
    }

    /// Stores the journal's records and then the edits in one transaction.
    fn commit(&self, edits: &Edits, journal: Option<&mut Journal>) -> io::Result<()> {
        let mut transaction = self.database.begin_write().map_err(io_error)?;
        if Flaw::UnsyncedLog.is_planted() {
            transaction
                .set_durability(redb::Durability::None)
                .map_err(io_error)?;
        }

        let mut entries = transaction.open_table(ENTRIES).map_err(io_error)?;
        let mut meta = transaction.open_table(META).map_err(io_error)?;
        for (deleted, records) in [(&[][..], &*self.recent()), (&edits.deleted, &edits.records)] {
            for indexes in deleted {
                entries
                    .retain_in(indexes.clone(), |_, _| false)
                    .map_err(io_error)?;
            }
            for (index, record) in &records.entries {
                entries.insert(index, &record[..]).map_err(io_error)?;
            }
            for (key, record) in &records.meta {
                meta.insert(&key[..], &record[..]).map_err(io_error)?;
            }
        }
        if let Some(journal) = journal {
            meta.insert(EPOCH, &journal.restart().to_le_bytes()[..])
                .map_err(io_error)?;
        }

        drop((entries, meta));
        self.delays
            .measure(|| transaction.commit())
            .map_err(io_error)?;
        *self.recent.lock() = Arc::default();
        Ok(())
    }

    /// Records move from here to the database, so a reader must call this before it begins its transaction.
    fn recent(&self) -> Arc<Records> {
        Arc::clone(&self.recent.lock())
    }

    pub(super) fn meta(&self, key: &str) -> io::Result<Option<Vec<u8>>> {
        if let Some(record) = self.recent().meta.get(key) {
            return Ok(Some(record.clone()));
        }

        let transaction = self.database.begin_read().map_err(io_error)?;
        let table = transaction.open_table(META).map_err(io_error)?;
        let record = table.get(key).map_err(io_error)?;
        Ok(record.map(|record| record.value().to_vec()))
    }

    pub(super) fn last_index(&self) -> io::Result<Option<u64>> {
        let recent = self.recent().entries.keys().next_back().copied();
        let transaction = self.database.begin_read().map_err(io_error)?;
        let table = transaction.open_table(ENTRIES).map_err(io_error)?;
        let last = table.last().map_err(io_error)?;
        Ok(recent.max(last.map(|(index, _)| index.value())))
    }

    /// Returns the first entries of a range. The database is read until they have `limit` bytes.
    pub(super) fn entries(
        &self,
        mut indexes: Range<u64>,
        limit: usize,
    ) -> io::Result<BTreeMap<u64, Vec<u8>>> {
        let recent = self.recent();
        let transaction = self.database.begin_read().map_err(io_error)?;
        let table = transaction.open_table(ENTRIES).map_err(io_error)?;

        let mut found = BTreeMap::new();
        let mut size = 0;
        for item in table.range(indexes.clone()).map_err(io_error)? {
            let (index, record) = item.map_err(io_error)?;
            size += record.value().len();
            found.insert(index.value(), record.value().to_vec());
            if size >= limit {
                indexes.end = index.value() + 1;
                break;
            }
        }

        let newer = recent.entries.range(indexes);
        found.extend(newer.map(|(index, record)| (*index, record.clone())));
        Ok(found)
    }
}

#[cfg(test)]
mod tests;
