//! The encrypted records of the log on disk. Each write is one transaction of a redb database.

use std::collections::BTreeMap;
use std::io;
use std::ops::{Range, RangeInclusive};
use std::path::Path;
use std::sync::Arc;

use prost::Message;
use redb::{Database, ReadableDatabase, ReadableTable, TableDefinition};
use shoal_proto::flaw::Flaw;

use super::database::{Disk, io_error};
use super::journal::EPOCH;
use crate::raft::pace::DiskDelays;

const ENTRIES: TableDefinition<'static, u64, &[u8]> = TableDefinition::new("entries");
const META: TableDefinition<'static, &str, &[u8]> = TableDefinition::new("meta");

/// Records to store; also the payload of a frame in the journal.
#[derive(Clone, Message)]
pub(crate) struct Records {
    #[prost(btree_map = "uint64, bytes", tag = "1")]
    pub(crate) entries: BTreeMap<u64, Vec<u8>>,
    #[prost(btree_map = "string, bytes", tag = "2")]
    pub(crate) meta: BTreeMap<String, Vec<u8>>,
}

/// Changes that become durable together.
#[derive(Debug, Default)]
pub(crate) struct Edits {
    /// Entries to delete before the records are stored.
    deleted: Vec<RangeInclusive<u64>>,
    pub(crate) records: Records,
    /// Whether the records complete the database, so that it needs no journal any more.
    pub(crate) ends_journal: bool,
}

impl Edits {
    pub(crate) fn delete(&mut self, indexes: RangeInclusive<u64>) {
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
    /// End the log before the damage. Such a log is only for reading, and still counts as damaged.
    Salvage,
}

/// Only one thread may write, and none after an error.
pub(crate) struct LogFiles {
    database: Database,
    pub(crate) delays: Arc<DiskDelays>,
}

impl LogFiles {
    pub(crate) fn open(path: &Path, disk: &Arc<dyn Disk>, on_damage: OnDamage) -> io::Result<Self> {
        let files = Self {
            database: disk.open_database(path).map_err(io_error)?,
            delays: Arc::default(),
        };

        // The first write creates the tables.
        files.write(&Edits::default())?;
        files.absorb_journal(&path.with_file_name("journal"), on_damage)?;
        Ok(files)
    }

    pub(crate) fn write(&self, edits: &Edits) -> io::Result<()> {
        let mut transaction = self.database.begin_write().map_err(io_error)?;
        if Flaw::UnsyncedLog.is_planted() {
            transaction
                .set_durability(redb::Durability::None)
                .map_err(io_error)?;
        }

        let mut entries = transaction.open_table(ENTRIES).map_err(io_error)?;
        let mut meta = transaction.open_table(META).map_err(io_error)?;
        for indexes in &edits.deleted {
            entries
                .retain_in(indexes.clone(), |_, _| false)
                .map_err(io_error)?;
        }
        for (index, record) in &edits.records.entries {
            entries.insert(index, &record[..]).map_err(io_error)?;
        }
        for (key, record) in &edits.records.meta {
            meta.insert(&key[..], &record[..]).map_err(io_error)?;
        }
        if edits.ends_journal {
            meta.remove(EPOCH).map_err(io_error)?;
        }

        drop((entries, meta));
        self.delays
            .measure(|| transaction.commit())
            .map_err(io_error)
    }

    pub(crate) fn meta(&self, key: &str) -> io::Result<Option<Vec<u8>>> {
        let transaction = self.database.begin_read().map_err(io_error)?;
        let table = transaction.open_table(META).map_err(io_error)?;
        let record = table.get(key).map_err(io_error)?;
        Ok(record.map(|record| record.value().to_vec()))
    }

    pub(crate) fn last_index(&self) -> io::Result<Option<u64>> {
        let transaction = self.database.begin_read().map_err(io_error)?;
        let table = transaction.open_table(ENTRIES).map_err(io_error)?;
        let last = table.last().map_err(io_error)?;
        Ok(last.map(|(index, _)| index.value()))
    }

    /// Returns the first entries of a range. The database is read until they have `limit` bytes.
    pub(crate) fn entries(
        &self,
        indexes: Range<u64>,
        limit: usize,
    ) -> io::Result<BTreeMap<u64, Vec<u8>>> {
        let transaction = self.database.begin_read().map_err(io_error)?;
        let table = transaction.open_table(ENTRIES).map_err(io_error)?;

        let mut found = BTreeMap::new();
        let mut size = 0;
        for item in table.range(indexes).map_err(io_error)? {
            let (index, record) = item.map_err(io_error)?;
            size += record.value().len();
            found.insert(index.value(), record.value().to_vec());
            if size >= limit {
                break;
            }
        }

        Ok(found)
    }
}

#[cfg(test)]
mod tests;
