//! The advisories of a node, on its disk.
//!
//! ## Design notes
//! - Each change is one transaction. A failure keeps the earlier data, and scans never see half of an import.
//! - The database maps each id to its greatest revision, and a removal leaves a tombstone. So databases that exchange
//!   their records in any order end up equal, without a leader.

mod digest;
mod remarks;
mod snapshot;
#[cfg(test)]
mod tests;
mod writer;

use std::io::{BufReader, Read, Seek};
use std::path::Path;

use redb::{ReadableDatabase, ReadableTable, TableDefinition};
use serde::de::DeserializeOwned;
use shoal_api_types::AdvisoryChange;
use shoal_proto::codec;
use shoal_proto::time::Timestamp;

use crate::advisory::{Advisory, Affected, Head};
use crate::archive::{Found, Origin};
use crate::ecosystem::{Ecosystem, Scope};
use crate::{Error, archive};

pub use digest::Digest;
use remarks::Remarks;
pub use snapshot::Snapshot;
use writer::Writer;

/// Also bounds the memory of a transaction. The kernel caches the rest of the file.
const CACHE_BYTES: usize = 16 << 20;

type Key = &'static str;
type Encoded = &'static [u8];
type Definition = TableDefinition<'static, Key, Encoded>;

/// The `Head` for each id.
const HEADS: Definition = TableDefinition::new("heads");
/// The keys in [`AFFECTED`] for each id.
const KEYS: Definition = TableDefinition::new("keys");
/// Each `Affected`, under its [`package_prefix`], the record's id and its position there. NUL separates them.
const AFFECTED: Definition = TableDefinition::new("affected");
/// Each `Severity`, under its CVE and the record's id.
const RATINGS: Definition = TableDefinition::new("ratings");
/// [`COVERAGE`] and [`DIGEST`], which each change computes from the heads.
const TOTALS: Definition = TableDefinition::new("totals");
const COVERAGE: &str = "coverage";
const DIGEST: &str = "digest";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Removal {
    /// Leaves tombstones, which remove the records from other databases, too.
    Shared,
    /// Leaves no trace, so that a cluster keeps its records when this node joins it later.
    Local,
}

#[derive(Debug)]
pub struct Database(redb::Database);

impl Database {
    /// Opens or creates the file.
    pub fn open(path: &Path) -> Result<Self, Error> {
        let file = redb::Builder::new()
            .set_cache_size(CACHE_BYTES)
            .create(path);
        let database = Self(file.map_err(Error::storage)?);

        if let Err(Error::Storage(redb::Error::TableDoesNotExist(_))) = database.snapshot() {
            database.write(|_| Ok(()))?;
        }
        Ok(database)
    }

    pub fn snapshot(&self) -> Result<Snapshot, Error> {
        Snapshot::open(&self.0.begin_read().map_err(Error::storage)?)
    }

    /// Adds the OSV records of a zip, tar or JSON file.
    pub fn import(
        &self,
        file: impl Read + Seek,
        origin: Origin,
        now: Timestamp,
    ) -> Result<AdvisoryChange, Error> {
        let mut remarks = Remarks::default();
        let mut change = self.write(|writer| {
            archive::read(file, origin, now, |found| {
                remarks.add(&found);
                match found {
                    Found::Valid(advisory) => writer.import(advisory),
                    Found::Invalid { stand_in, .. } => {
                        stand_in.map_or(Ok(()), |one| writer.import_stand_in(one))
                    }
                }
            })
        })?;

        remarks.write_to(&mut change);
        if change == AdvisoryChange::default() {
            return Err(Error::Invalid(
                "the archive contains no records (*.json)".to_owned(),
            ));
        }
        Ok(change)
    }

    /// Adds the output of another database's [`Snapshot::export`].
    pub fn merge(&self, export: impl Read) -> Result<AdvisoryChange, Error> {
        let records = serde_json::Deserializer::from_reader(BufReader::new(export));
        self.write(|writer| {
            for record in records.into_iter() {
                writer.merge(&record.map_err(|error| Error::Invalid(error.to_string()))?)?;
            }
            Ok(())
        })
    }

    /// Removes `all` records, the record with an id, or the records that concern only one ecosystem.
    pub fn remove(&self, name: &str, removal: Removal) -> Result<AdvisoryChange, Error> {
        let ecosystem = name.parse().ok();
        let is_named = |head: &Head| match ecosystem {
            Some(_) => only_ecosystem(head) == ecosystem,
            None => name == "all" || head.id.eq_ignore_ascii_case(name),
        };

        self.write(|writer| {
            for head in self.snapshot()?.heads()? {
                let head = head?;
                if head.is_tombstone() || !is_named(&head) {
                    continue;
                }
                match removal {
                    Removal::Shared => writer.merge(&Advisory::tombstone(&head))?,
                    Removal::Local => writer.replace(Some(&head), None)?,
                }
            }
            Ok(())
        })
    }

    fn write(
        &self,
        work: impl FnOnce(&mut Writer<'_>) -> Result<(), Error>,
    ) -> Result<AdvisoryChange, Error> {
        let mut transaction = self.0.begin_write().map_err(Error::storage)?;
        // Otherwise, the first scan after a crash would wait until the whole file is read.
        transaction.set_quick_repair(true);

        let mut writer = Writer::open(&transaction)?;
        work(&mut writer)?;
        let change = writer.finish()?;

        transaction.commit().map_err(Error::storage)?;
        Ok(change)
    }
}

/// Returns `None` for a record that concerns several ecosystems.
fn only_ecosystem(head: &Head) -> Option<Ecosystem> {
    let first = head.scopes.first()?.ecosystem;
    (head.scopes.last()?.ecosystem == first).then_some(first)
}

/// Leaves out Maven's group, which some jars do not name.
fn package_prefix(scope: &Scope, package: &str) -> String {
    let artifact = package.split_once(':').map_or(package, |(_, name)| name);
    format!("{scope}\0{artifact}")
}

fn get<T: DeserializeOwned>(
    table: &impl ReadableTable<Key, Encoded>,
    key: &str,
) -> Result<Option<T>, Error> {
    let found = table.get(key)?;
    Ok(found
        .map(|bytes| codec::decode(bytes.value()))
        .transpose()?)
}

/// Returns the affected packages of a record, in their order.
fn affected_by<T: ReadableTable<Key, Encoded>>(
    id: &str,
    keys: &T,
    affected: &T,
) -> Result<Vec<Affected>, Error> {
    let keys: Vec<String> = get(keys, id)?.unwrap_or_default();
    keys.iter()
        .filter_map(|key| get(affected, key).transpose())
        .collect()
}
