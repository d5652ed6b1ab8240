//! Reads the database.

use std::collections::BTreeMap;
use std::io::{self, BufWriter, Write};

use redb::{ReadOnlyTable, ReadTransaction, ReadableTable};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use shoal_api_types::AdvisorySet;
use shoal_proto::codec;
use shoal_proto::spec::vulnerability::Severity;
use shoal_proto::time::Timestamp;

use super::{AFFECTED, COVERAGE, DIGEST, HEADS, KEYS, RATINGS, TOTALS};
use super::{Digest, Encoded, Key, affected_by, get, package_prefix};
use crate::advisory::{Advisory, Affected, Head};
use crate::ecosystem::{Ecosystem, Scope};
use crate::{Error, Freshness};

type Table = ReadOnlyTable<Key, Encoded>;

/// The records of one scope.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(super) struct Coverage {
    pub records: u64,
    /// The latest change of a record that concerns no other ecosystem. `None` means that the scope was not imported:
    /// the download for npm, for example, has some records that also name packages of Maven.
    pub modified: Option<Timestamp>,
}

/// The state of the database at one time.
pub struct Snapshot {
    heads: Table,
    keys: Table,
    affected: Table,
    ratings: Table,
    totals: Table,
    coverage: BTreeMap<String, Coverage>,
}

impl Snapshot {
    pub(super) fn open(transaction: &ReadTransaction) -> Result<Self, Error> {
        let totals = transaction.open_table(TOTALS)?;
        Ok(Self {
            heads: transaction.open_table(HEADS)?,
            keys: transaction.open_table(KEYS)?,
            affected: transaction.open_table(AFFECTED)?,
            ratings: transaction.open_table(RATINGS)?,
            coverage: get(&totals, COVERAGE)?.unwrap_or_default(),
            totals,
        })
    }

    pub fn is_empty(&self) -> bool {
        self.coverage.is_empty()
    }

    pub fn sets(&self, freshness: Freshness) -> Vec<AdvisorySet> {
        let set = |(scope, coverage): (&String, &Coverage)| {
            Some(AdvisorySet {
                ecosystem: scope.clone(),
                advisories: coverage.records,
                modified_at: coverage.modified?.to_string(),
                is_old: freshness.is_old(coverage.modified?),
            })
        };
        self.coverage.iter().filter_map(set).collect()
    }

    pub fn digest(&self) -> Result<Digest, Error> {
        Ok(get(&self.totals, DIGEST)?.unwrap_or_default())
    }

    /// Returns a number that changes with the records of one ecosystem. Reads all records.
    pub fn checksum_of(&self, ecosystem: Ecosystem) -> Result<u64, Error> {
        let mut digest = Digest::default();
        for head in self.heads()? {
            let head = head?;
            if head.scopes.iter().any(|scope| scope.ecosystem == ecosystem) {
                digest.add(&head);
            }
        }
        Ok(digest.checksum())
    }

    /// Writes the records that a database with the digest `other` may lack.
    pub fn export(&self, other: &Digest, output: impl Write) -> Result<(), Error> {
        let own = self.digest()?;
        let mut output = BufWriter::new(output);
        for head in self.heads()? {
            let head = head?;
            if own.may_differ_in(other, &head.id) {
                let affected = affected_by(&head.id, &self.keys, &self.affected)?;
                let advisory = Advisory { head, affected };
                serde_json::to_writer(&mut output, &advisory).map_err(io::Error::from)?;
            }
        }
        Ok(output.flush()?)
    }

    pub(super) fn heads(&self) -> Result<impl Iterator<Item = Result<Head, Error>>, Error> {
        let entries = self.heads.iter()?;
        Ok(entries.map(|entry| Ok(codec::decode(entry?.1.value())?)))
    }

    /// Returns the ids that no record has as its own or as an alias. May read all records.
    pub fn unknown(&self, mut ids: Vec<String>) -> Result<Vec<String>, Error> {
        let mut heads = self.heads()?;
        while !ids.is_empty()
            && let Some(head) = heads.next().transpose()?
        {
            for known in head.aliases.iter().chain([&head.id]) {
                ids.retain(|id| !id.eq_ignore_ascii_case(known));
            }
        }
        Ok(ids)
    }

    /// Returns the time of the latest change in a scope; `None` if its advisories are missing.
    pub(crate) fn modified(&self, scope: &Scope) -> Option<Timestamp> {
        self.coverage.get(&scope.to_string())?.modified
    }

    pub(crate) fn head(&self, id: &str) -> Result<Head, Error> {
        let missing = || redb::Error::Corrupted(format!("the record {id:?} is missing"));
        Ok(get(&self.heads, id)?.ok_or_else(missing)?)
    }

    /// Returns the entries about a package with the ids of their records. An artifact of Maven without a group
    /// matches every group.
    pub(crate) fn about(
        &self,
        scope: &Scope,
        package: &str,
    ) -> Result<Vec<(String, Affected)>, Error> {
        let mut found = below::<Affected>(&self.affected, &package_prefix(scope, package))?;
        if package.contains(':') {
            found.retain(|(_, affected)| affected.package == package);
        }
        Ok(found)
    }

    /// Returns the highest rating that a record of any ecosystem gives to a CVE.
    pub(crate) fn rating(&self, cve: &str) -> Result<Option<Severity>, Error> {
        let ratings = below(&self.ratings, cve)?;
        Ok(ratings.into_iter().map(|(_, severity)| severity).max())
    }
}

/// Returns the values whose keys start with `prefix`, each with the next part of its key.
fn below<T: DeserializeOwned>(table: &Table, prefix: &str) -> Result<Vec<(String, T)>, Error> {
    let start = format!("{prefix}\0");
    let end = format!("{prefix}\x01");

    let mut found = Vec::new();
    for entry in table.range(start.as_str()..end.as_str())? {
        let (key, value) = entry?;
        let rest = &key.value()[start.len()..];
        let id = rest.split_once('\0').map_or(rest, |(id, _)| id);
        found.push((id.to_owned(), codec::decode(value.value())?));
    }
    Ok(found)
}
