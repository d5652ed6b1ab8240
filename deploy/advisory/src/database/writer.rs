//! Changes records, and keeps the indexes and totals in step with them.

use std::collections::BTreeMap;
use std::time::Duration;

use redb::{ReadableTable, Table, WriteTransaction};
use serde::Serialize;
use shoal_api_types::AdvisoryChange;
use shoal_proto::codec;

use super::snapshot::Coverage;
use super::{AFFECTED, COVERAGE, DIGEST, HEADS, KEYS, RATINGS, TOTALS};
use super::{Digest, Encoded, Key, affected_by, get, only_ecosystem, package_prefix};
use crate::Error;
use crate::advisory::{Advisory, Head};

pub(super) struct Writer<'a> {
    heads: Table<'a, Key, Encoded>,
    keys: Table<'a, Key, Encoded>,
    affected: Table<'a, Key, Encoded>,
    ratings: Table<'a, Key, Encoded>,
    totals: Table<'a, Key, Encoded>,
    change: AdvisoryChange,
    has_written: bool,
}

impl<'a> Writer<'a> {
    pub(super) fn open(transaction: &'a WriteTransaction) -> Result<Self, Error> {
        Ok(Self {
            heads: transaction.open_table(HEADS)?,
            keys: transaction.open_table(KEYS)?,
            affected: transaction.open_table(AFFECTED)?,
            ratings: transaction.open_table(RATINGS)?,
            totals: transaction.open_table(TOTALS)?,
            change: AdvisoryChange::default(),
            has_written: false,
        })
    }

    /// Stores a user's record, unless the stored one is equal or was modified later.
    pub(super) fn import(&mut self, mut new: Advisory) -> Result<(), Error> {
        let Some(old) = get::<Head>(&self.heads, &new.head.id)? else {
            if new.head.scopes.is_empty() {
                self.change.unsupported += 1;
                return Ok(());
            }
            return self.replace(None, Some(&new));
        };

        let now = new.head.revision.imported;
        new.head.revision.removals = old.revision.removals;
        new.head.revision.imported = old.revision.imported;
        if new.head != old || new.affected != affected_by(&old.id, &self.keys, &self.affected)? {
            // The clock of the earlier import may have been ahead.
            let next = old.revision.imported.after(Duration::from_nanos(1));
            new.head.revision.imported = now.max(next);
        }
        self.merge(&new)
    }

    /// Stores the stand-in of an invalid record, without counting it as imported.
    pub(super) fn import_stand_in(&mut self, mut stand_in: Advisory) -> Result<(), Error> {
        if let Some(head) = get::<Head>(&self.heads, &stand_in.head.id)? {
            let affected = affected_by(&head.id, &self.keys, &self.affected)?;
            stand_in.keep(Advisory { head, affected });
        }

        let counted = std::mem::take(&mut self.change);
        self.import(stand_in)?;
        self.change = counted;
        Ok(())
    }

    /// Stores a record if its revision is the greatest.
    pub(super) fn merge(&mut self, new: &Advisory) -> Result<(), Error> {
        match get::<Head>(&self.heads, &new.head.id)? {
            Some(old) if old.revision >= new.head.revision => self.change.known += 1,
            old => self.replace(old.as_ref(), Some(new))?,
        }
        Ok(())
    }

    pub(super) fn replace(
        &mut self,
        old: Option<&Head>,
        new: Option<&Advisory>,
    ) -> Result<(), Error> {
        self.change.changed += 1;
        self.has_written = true;
        if let Some(old) = old {
            self.delete(old)?;
        }
        new.map_or(Ok(()), |new| self.insert(new))
    }

    fn delete(&mut self, head: &Head) -> Result<(), Error> {
        let id = head.id.as_str();
        for key in get::<Vec<String>>(&self.keys, id)?.unwrap_or_default() {
            self.affected.remove(key.as_str())?;
        }
        if let Some((cve, _)) = head.rated_cve() {
            self.ratings.remove(format!("{cve}\0{id}").as_str())?;
        }

        self.keys.remove(id)?;
        self.heads.remove(id)?;
        Ok(())
    }

    fn insert(&mut self, advisory: &Advisory) -> Result<(), Error> {
        let id = &advisory.head.id;
        let mut keys = Vec::new();
        for (position, affected) in advisory.affected.iter().enumerate() {
            let prefix = package_prefix(&affected.scope, &affected.package);
            let key = format!("{prefix}\0{id}\0{position}");
            put(&mut self.affected, &key, affected)?;
            keys.push(key);
        }
        if let Some((cve, severity)) = advisory.head.rated_cve() {
            put(&mut self.ratings, &format!("{cve}\0{id}"), &severity)?;
        }

        put(&mut self.keys, id, &keys)?;
        put(&mut self.heads, id, &advisory.head)
    }

    pub(super) fn finish(mut self) -> Result<AdvisoryChange, Error> {
        if !self.has_written {
            return Ok(self.change);
        }

        let mut digest = Digest::default();
        let mut coverage = BTreeMap::<String, Coverage>::new();
        for entry in self.heads.iter()? {
            let head: Head = codec::decode(entry?.1.value())?;
            digest.add(&head);

            // A date in the future must not keep the data current.
            let modified = head.revision.modified.min(head.revision.imported);
            let modified = only_ecosystem(&head).map(|_| modified);
            for scope in &head.scopes {
                let covered = coverage.entry(scope.to_string()).or_default();
                covered.records += 1;
                covered.modified = covered.modified.max(modified);
            }
        }

        put(&mut self.totals, DIGEST, &digest)?;
        put(&mut self.totals, COVERAGE, &coverage)?;
        Ok(self.change)
    }
}

fn put(
    table: &mut Table<'_, Key, Encoded>,
    key: &str,
    value: &impl Serialize,
) -> Result<(), Error> {
    table.insert(key, codec::encode(value).as_slice())?;
    Ok(())
}
