//! The SHA-512 digests of content.

use std::collections::BTreeSet;

use redb::{ReadableDatabase, TableDefinition, WriteTransaction};
use shoal_image::Digest;

use super::{Index, Result, digest};
use crate::digest::AnyDigest;

/// SHA-256 digests by repository and SHA-512 digest.
pub(super) const ALIASES: TableDefinition<'static, (&str, &str), &str> =
    TableDefinition::new("aliases");

impl Index {
    /// Returns the digest under which content would be stored; `None` for an unknown alias.
    pub(crate) fn resolve(&self, repository: &str, name: &AnyDigest) -> Result<Option<Digest>> {
        if let AnyDigest::Sha256(stored) = name {
            return Ok(Some(*stored));
        }
        let aliases = self.database()?.begin_read()?.open_table(ALIASES)?;
        let found = aliases.get((repository, name.to_string().as_str()))?;
        found.map(|found| digest(found.value())).transpose()
    }

    /// Lets a verified digest lead to content that the repository has.
    pub(crate) fn add_name(
        &self,
        repository: &str,
        name: &AnyDigest,
        stored: &Digest,
    ) -> Result<()> {
        if name.is_alias() {
            let name = name.to_string();
            let write = self.begin_write()?;
            write
                .open_table(ALIASES)?
                .insert((repository, name.as_str()), stored.to_string().as_str())?;
            write.commit()?;
        }
        Ok(())
    }
}

/// Removes the aliases of all other content.
pub(super) fn keep_only(write: &WriteTransaction, kept: &BTreeSet<Digest>) -> Result<()> {
    let mut aliases = write.open_table(ALIASES)?;
    Ok(aliases.retain(|_, stored| digest(stored).is_ok_and(|stored| kept.contains(&stored)))?)
}
