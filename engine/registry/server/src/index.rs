//! The database of repositories: their tags, their manifests, and the content that belongs to them.

mod aliases;
mod record;

use std::collections::{BTreeMap, BTreeSet, HashSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use redb::{
    Database, Durability, ReadableDatabase, ReadableTable, StorageError, TableDefinition,
    TransactionError, WriteTransaction,
};
use shoal_image::Digest;

pub(crate) use record::Record;

/// Digests by repository and tag.
const TAGS: TableDefinition<'static, (&str, &str), &str> = TableDefinition::new("tags");
/// Encoded [`Record`]s by repository and digest.
const MANIFESTS: TableDefinition<'static, (&str, &str), &[u8]> = TableDefinition::new("manifests");
/// Seconds since the epoch at which a client pushed a blob or asked for it, by repository and digest. Zero
/// after the client has pushed a manifest that names the blob.
const BLOBS: TableDefinition<'static, (&str, &str), u64> = TableDefinition::new("blobs");
/// Repository, subject and digest of each manifest that refers to a subject.
const REFERRERS: TableDefinition<'static, (&str, &str, &str), ()> =
    TableDefinition::new("referrers");

/// Age in seconds from which a question for a blob makes it count as new.
const RENEWAL: u64 = 6 * 3600;

/// Size of the cache in bytes.
const CACHE: usize = 16 << 20;

/// A page of a list that is sorted by name.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Page {
    pub(crate) names: Vec<String>,
    pub(crate) has_more: bool,
}

#[derive(Debug)]
pub(crate) struct Index {
    path: PathBuf,
    /// `None` after a failure, until the database can be opened again.
    database: Mutex<Option<Arc<Database>>>,
}

type Result<T> = std::result::Result<T, redb::Error>;

fn decode(bytes: &[u8]) -> Result<Record> {
    serde_json::from_slice(bytes)
        .map_err(|error| redb::Error::Corrupted(format!("record of a manifest: {error}")))
}

fn encode(record: &Record) -> Result<Vec<u8>> {
    serde_json::to_vec(record)
        .map_err(|error| redb::Error::Corrupted(format!("record of a manifest: {error}")))
}

fn digest(text: &str) -> Result<Digest> {
    text.parse()
        .map_err(|_| redb::Error::Corrupted(format!("invalid digest {text:?}")))
}

impl Index {
    pub(crate) fn open(path: &Path) -> Result<Self> {
        let index = Self {
            path: path.to_owned(),
            database: Mutex::default(),
        };
        let write = index.begin_write()?;
        write.open_table(TAGS)?;
        write.open_table(MANIFESTS)?;
        write.open_table(BLOBS)?;
        write.open_table(REFERRERS)?;
        write.open_table(aliases::ALIASES)?;
        write.commit()?;
        Ok(index)
    }

    fn database(&self) -> Result<Arc<Database>> {
        let mut slot = self.database.lock();
        let database = match slot.take() {
            Some(database) => database,
            None => Arc::new(
                Database::builder()
                    .set_cache_size(CACHE)
                    .create(&self.path)?,
            ),
        };
        Ok(Arc::clone(slot.insert(database)))
    }

    fn begin_write(&self) -> Result<WriteTransaction> {
        let database = self.database()?;
        match database.begin_write() {
            // After one failure, for example on a full disk, the library refuses everything.
            Err(TransactionError::Storage(StorageError::PreviousIo)) => {
                let mut slot = self.database.lock();
                slot.take_if(|open| Arc::ptr_eq(open, &database));
                drop((database, slot));
                Ok(self.database()?.begin_write()?)
            }
            begun => Ok(begun?),
        }
    }

    /// Opens the database again if a write has failed, so that reads work. Blocks the calling thread.
    pub(crate) fn recover(&self) {
        drop(self.begin_write());
    }

    pub(crate) fn has_blob(&self, repository: &str, blob: &Digest) -> Result<bool> {
        let blobs = self.database()?.begin_read()?.open_table(BLOBS)?;
        Ok(blobs
            .get((repository, blob.to_string().as_str()))?
            .is_some())
    }

    pub(crate) fn add_blob(&self, repository: &str, blob: &Digest, now: u64) -> Result<()> {
        let write = self.begin_write()?;
        write
            .open_table(BLOBS)?
            .insert((repository, blob.to_string().as_str()), now)?;
        write.commit()?;
        Ok(())
    }

    /// Makes a blob part of the push that has begun at `begin`, so that it stays until the manifest comes.
    pub(crate) fn renew(
        &self,
        repository: &str,
        blob: &Digest,
        begin: u64,
        now: u64,
    ) -> Result<()> {
        let since = {
            let blobs = self.database()?.begin_read()?.open_table(BLOBS)?;
            let found = blobs.get((repository, blob.to_string().as_str()))?;
            found.map(|since| since.value())
        };
        if since.is_none_or(|since| since >= begin && since + RENEWAL >= now) {
            return Ok(());
        }
        let mut write = self.begin_write()?;
        // The next push or deletion brings the change to the disk. Until then, it protects the blob from
        // collections of this process.
        write.set_durability(Durability::None)?;
        write
            .open_table(BLOBS)?
            .insert((repository, blob.to_string().as_str()), now)?;
        write.commit()?;
        Ok(())
    }

    /// Removes a blob from a repository. Returns whether the repository had it.
    pub(crate) fn remove_blob(&self, repository: &str, blob: &Digest) -> Result<bool> {
        let write = self.begin_write()?;
        let existed = write
            .open_table(BLOBS)?
            .remove((repository, blob.to_string().as_str()))?
            .is_some();
        write.commit()?;
        Ok(existed)
    }

    pub(crate) fn tag(&self, repository: &str, tag: &str) -> Result<Option<Digest>> {
        let tags = self.database()?.begin_read()?.open_table(TAGS)?;
        let found = tags.get((repository, tag))?;
        found.map(|found| digest(found.value())).transpose()
    }

    pub(crate) fn manifest(&self, repository: &str, manifest: &Digest) -> Result<Option<Record>> {
        let manifests = self.database()?.begin_read()?.open_table(MANIFESTS)?;
        let found = manifests.get((repository, manifest.to_string().as_str()))?;
        found.map(|found| decode(found.value())).transpose()
    }

    /// Adds a manifest, and a tag for it.
    pub(crate) fn add_manifest(
        &self,
        repository: &str,
        manifest: &Digest,
        record: &Record,
        tag: Option<&str>,
    ) -> Result<()> {
        let name = manifest.to_string();
        let encoded = encode(record)?;
        let write = self.begin_write()?;
        write
            .open_table(MANIFESTS)?
            .insert((repository, name.as_str()), encoded.as_slice())?;
        if let Some(subject) = record.subject {
            let subject = subject.to_string();
            write
                .open_table(REFERRERS)?
                .insert((repository, subject.as_str(), name.as_str()), ())?;
        }
        if let Some(tag) = tag {
            write
                .open_table(TAGS)?
                .insert((repository, tag), name.as_str())?;
        }
        {
            // From now on, the manifest keeps its blobs.
            let mut blobs = write.open_table(BLOBS)?;
            for blob in &record.blobs {
                let blob = blob.to_string();
                let key = (repository, blob.as_str());
                if blobs.get(key)?.is_some_and(|since| since.value() > 0) {
                    blobs.insert(key, 0)?;
                }
            }
        }
        write.commit()?;
        Ok(())
    }

    /// Removes a tag. Returns whether it existed.
    pub(crate) fn remove_tag(&self, repository: &str, tag: &str) -> Result<bool> {
        let write = self.begin_write()?;
        let existed = write.open_table(TAGS)?.remove((repository, tag))?.is_some();
        write.commit()?;
        Ok(existed)
    }

    /// Removes manifests from a repository, with the tags that point to them. Returns the number of
    /// manifests that existed.
    pub(crate) fn remove_manifests(
        &self,
        repository: &str,
        manifests: &BTreeSet<Digest>,
    ) -> Result<usize> {
        let write = self.begin_write()?;
        let mut removed = 0;
        {
            let mut records = write.open_table(MANIFESTS)?;
            let mut referrers = write.open_table(REFERRERS)?;
            for manifest in manifests {
                let name = manifest.to_string();
                let record = match records.remove((repository, name.as_str()))? {
                    Some(found) => decode(found.value())?,
                    None => continue,
                };
                removed += 1;
                if let Some(subject) = record.subject {
                    let subject = subject.to_string();
                    referrers.remove((repository, subject.as_str(), name.as_str()))?;
                }
            }
            let mut tags = write.open_table(TAGS)?;
            let mut old = Vec::new();
            for entry in tags.range((repository, "")..)? {
                let (key, target) = entry?;
                let (owner, tag) = key.value();
                if owner != repository {
                    break;
                }
                if manifests.contains(&digest(target.value())?) {
                    old.push(tag.to_owned());
                }
            }
            for tag in old {
                tags.remove((repository, tag.as_str()))?;
            }
        }
        write.commit()?;
        Ok(removed)
    }

    /// Returns up to `limit` tags after the tag `last`.
    pub(crate) fn tags(&self, repository: &str, last: &str, limit: usize) -> Result<Page> {
        let tags = self.database()?.begin_read()?.open_table(TAGS)?;
        let mut page = Page::default();
        for entry in tags.range((repository, last)..)? {
            let (key, _) = entry?;
            let (owner, tag) = key.value();
            if owner != repository {
                break;
            }
            if tag == last {
                continue;
            }
            if page.names.len() == limit {
                page.has_more = true;
                break;
            }
            page.names.push(tag.to_owned());
        }
        Ok(page)
    }

    pub(crate) fn has_repository(&self, repository: &str) -> Result<bool> {
        Ok(self.next_repository(repository, true)?.as_deref() == Some(repository))
    }

    /// Returns the first repository with a manifest that comes after `last`, or is `last` itself if
    /// `inclusive` is true.
    fn next_repository(&self, last: &str, inclusive: bool) -> Result<Option<String>> {
        let manifests = self.database()?.begin_read()?.open_table(MANIFESTS)?;
        // No name contains this character, so the key comes after all manifests of `last`.
        let after = format!("{last}\0");
        let start = if inclusive { last } else { after.as_str() };
        let found = manifests.range((start, "")..)?.next().transpose()?;
        Ok(found.map(|(key, _)| key.value().0.to_owned()))
    }

    /// Returns up to `limit` repositories after the repository `last` that `is_visible` accepts.
    pub(crate) fn repositories(
        &self,
        last: &str,
        limit: usize,
        is_visible: impl Fn(&str) -> bool,
    ) -> Result<Page> {
        let mut page = Page::default();
        let mut last = last.to_owned();
        while let Some(next) = self.next_repository(&last, false)? {
            if is_visible(&next) {
                if page.names.len() == limit {
                    page.has_more = true;
                    break;
                }
                page.names.push(next.clone());
            }
            last = next;
        }
        Ok(page)
    }

    /// Returns the manifests that refer to a subject.
    pub(crate) fn referrers(
        &self,
        repository: &str,
        subject: &Digest,
    ) -> Result<Vec<(Digest, Record)>> {
        let read = self.database()?.begin_read()?;
        let referrers = read.open_table(REFERRERS)?;
        let manifests = read.open_table(MANIFESTS)?;
        let subject = subject.to_string();
        let mut found = Vec::new();
        for entry in referrers.range((repository, subject.as_str(), "")..)? {
            let (key, ()) = entry.map(|(key, value)| (key, value.value()))?;
            let (owner, of, manifest) = key.value();
            if (owner, of) != (repository, subject.as_str()) {
                break;
            }
            if let Some(record) = manifests.get((repository, manifest))? {
                found.push((digest(manifest)?, decode(record.value())?));
            }
        }
        Ok(found)
    }

    /// Returns all manifests of a repository.
    pub(crate) fn manifests(&self, repository: &str) -> Result<BTreeMap<Digest, Record>> {
        let manifests = self.database()?.begin_read()?.open_table(MANIFESTS)?;
        let mut found = BTreeMap::new();
        for entry in manifests.range((repository, "")..)? {
            let (key, record) = entry?;
            let (owner, manifest) = key.value();
            if owner != repository {
                break;
            }
            found.insert(digest(manifest)?, decode(record.value())?);
        }
        Ok(found)
    }

    /// Returns the digests of all manifests with tags.
    pub(crate) fn tagged(&self, repository: &str) -> Result<BTreeSet<Digest>> {
        let tags = self.database()?.begin_read()?.open_table(TAGS)?;
        let mut found = BTreeSet::new();
        for entry in tags.range((repository, "")..)? {
            let (key, target) = entry?;
            if key.value().0 != repository {
                break;
            }
            found.insert(digest(target.value())?);
        }
        Ok(found)
    }

    /// Notes since when no tag needs the manifests of a repository. Removes those that no tag has needed
    /// since `before`.
    pub(crate) fn age(
        &self,
        repository: &str,
        needed: &BTreeSet<Digest>,
        now: u64,
        before: u64,
    ) -> Result<()> {
        let write = self.begin_write()?;
        let mut old = BTreeSet::new();
        {
            let mut records = write.open_table(MANIFESTS)?;
            let mut changed = Vec::new();
            for entry in records.range((repository, "")..)? {
                let (key, record) = entry?;
                let (owner, name) = key.value();
                if owner != repository {
                    break;
                }
                let (manifest, mut record) = (digest(name)?, decode(record.value())?);
                let untagged = match (needed.contains(&manifest), record.untagged) {
                    (true, _) => 0,
                    (false, 0) => now,
                    (false, since) => since,
                };
                if untagged > 0 && untagged < before {
                    old.insert(manifest);
                } else if untagged != record.untagged {
                    record.untagged = untagged;
                    changed.push((name.to_owned(), encode(&record)?));
                }
            }
            for (name, record) in changed {
                records.insert((repository, name.as_str()), record.as_slice())?;
            }
        }
        write.commit()?;
        if !old.is_empty() {
            self.remove_manifests(repository, &old)?;
        }
        Ok(())
    }

    /// Returns all content that repositories have.
    pub(crate) fn content(&self) -> Result<BTreeSet<Digest>> {
        let read = self.database()?.begin_read()?;
        let mut found = BTreeSet::new();
        for entry in read.open_table(BLOBS)?.iter()? {
            found.insert(digest(entry?.0.value().1)?);
        }
        for entry in read.open_table(MANIFESTS)?.iter()? {
            found.insert(digest(entry?.0.value().1)?);
        }
        Ok(found)
    }

    /// Removes the blobs that no manifest of their repository names, except for those that may belong to
    /// a push. `is_pushed` tells this from the repository and the time at which a client pushed the blob
    /// or asked for it. Returns all other blobs and manifests.
    pub(crate) fn keep_needed(
        &self,
        is_pushed: impl Fn(&str, u64) -> bool,
    ) -> Result<BTreeSet<Digest>> {
        let write = self.begin_write()?;
        let mut kept = BTreeSet::new();
        {
            let mut needed = HashSet::new();
            for entry in write.open_table(MANIFESTS)?.iter()? {
                let (key, record) = entry?;
                let (repository, manifest) = key.value();
                kept.insert(digest(manifest)?);
                let named = decode(record.value())?.blobs.into_iter();
                needed.extend(named.map(|blob| (repository.to_owned(), blob)));
            }
            let mut blobs = write.open_table(BLOBS)?;
            let mut old = Vec::new();
            for entry in blobs.iter()? {
                let (key, since) = entry?;
                let (repository, name) = key.value();
                let blob = digest(name)?;
                let owned = (repository.to_owned(), blob);
                if is_pushed(repository, since.value()) || needed.contains(&owned) {
                    kept.insert(blob);
                } else {
                    old.push(owned);
                }
            }
            for (repository, blob) in old {
                blobs.remove((repository.as_str(), blob.to_string().as_str()))?;
            }
        }
        aliases::keep_only(&write, &kept)?;
        write.commit()?;
        Ok(kept)
    }
}
