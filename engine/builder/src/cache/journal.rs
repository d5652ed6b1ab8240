//! [`Journal`], the records of the cache on the disk.
//!
//! ## Design notes
//! - The file has one change per line, because a build must not wait for the disk. A daemon that is killed
//!   loses nothing that it has written.
//! - A failure of the whole machine can damage layers that were not synced. The journal notes when it and all
//!   layers were synced, and the boot ID of the machine. [`Journal::open`] drops later records of another
//!   boot.
//! - Opening the journal writes it anew without old changes.

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read, Write};
use std::os::fd::AsFd;
use std::path::Path;

use serde::{Deserialize, Serialize};
use shoal_engine_sys::fs::{self, Directory, if_present};
use shoal_image::Digest;
use shoal_proto::time::Timestamp;

use super::record::{Record, RecordId};

const FILE: &str = "records";

/// Number of bytes that the journal can always have.
const SHORTEST: u64 = 1 << 20;

/// A line of the journal.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Change {
    /// Adds a record, or replaces the one with the same ID.
    Add(Box<Record>),
    AddKey {
        id: RecordId,
        key: Digest,
    },
    Use {
        id: RecordId,
        at: Timestamp,
        uses: u64,
    },
    Remove {
        id: RecordId,
    },
    /// Later records were made while the machine had this boot ID.
    Boot {
        id: String,
    },
    /// These records and their layers are on the disk.
    Synced {
        ids: BTreeSet<RecordId>,
    },
}

pub(super) type Records = BTreeMap<RecordId, Record>;

#[derive(Debug)]
pub(super) struct Journal {
    directory: Directory,
    file: File,
    bytes: u64,
    /// Length at which the journal is written anew.
    limit: u64,
    /// Records that a failure of the machine may damage.
    unsynced: BTreeSet<RecordId>,
}

/// What a journal says.
#[derive(Debug, Default)]
struct Contents {
    records: Records,
    unsynced: BTreeSet<RecordId>,
    boot: String,
}

impl Contents {
    fn apply(&mut self, change: Change) {
        match change {
            Change::Add(record) => {
                self.unsynced.insert(record.id.clone());
                self.records.insert(record.id.clone(), *record);
            }
            Change::AddKey { id, key } => {
                if let Some(record) = self.records.get_mut(&id) {
                    record.add_key(key);
                }
            }
            Change::Use { id, at, uses } => {
                if let Some(record) = self.records.get_mut(&id) {
                    record.last_used = at;
                    record.uses = uses;
                }
            }
            Change::Remove { id } => {
                self.records.remove(&id);
                self.unsynced.remove(&id);
            }
            Change::Boot { id } => self.boot = id,
            Change::Synced { ids } => self.unsynced.retain(|id| !ids.contains(id)),
        }
    }

    /// Reads all whole lines. Others are the remains of a write that failed.
    fn parse(text: &[u8]) -> Self {
        let mut contents = Self::default();
        let lines = text.split(|byte| *byte == b'\n');
        for line in lines.filter(|line| !line.is_empty()) {
            match serde_json::from_slice(line) {
                Ok(change) => contents.apply(change),
                Err(error) => {
                    tracing::warn!(%error, "skipping a damaged record of the build cache")
                }
            }
        }
        contents
    }

    fn read(directory: &Directory) -> io::Result<Self> {
        let mut text = Vec::new();
        if let Some(mut file) = if_present(directory.open_file(Path::new(FILE)))? {
            file.read_to_end(&mut text)?;
        }
        let mut contents = Self::parse(&text);
        if contents.boot != boot()? {
            for id in std::mem::take(&mut contents.unsynced) {
                contents.records.remove(&id);
            }
        }
        Ok(contents)
    }

    fn write(&self, boot: String) -> io::Result<Vec<u8>> {
        let mut text = Vec::new();
        let is_synced = |record: &&Record| !self.unsynced.contains(&record.id);
        for record in self.records.values().filter(is_synced) {
            append(&mut text, &Change::Add(Box::new(record.clone())))?;
        }
        let synced = self.records.values().filter(is_synced);
        let ids = synced.map(|record| record.id.clone()).collect();
        append(&mut text, &Change::Synced { ids })?;
        append(&mut text, &Change::Boot { id: boot })?;
        for record in self.records.values().filter(|record| !is_synced(record)) {
            append(&mut text, &Change::Add(Box::new(record.clone())))?;
        }
        Ok(text)
    }
}

fn append(text: &mut Vec<u8>, change: &Change) -> io::Result<()> {
    serde_json::to_writer(&mut *text, change)?;
    text.push(b'\n');
    Ok(())
}

/// Returns the boot ID of the machine.
fn boot() -> io::Result<String> {
    let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id")?;
    Ok(text.trim().to_owned())
}

/// Returns the records in a directory without changing it.
pub(super) fn read(path: &Path) -> io::Result<Records> {
    match Directory::open(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Records::new()),
        directory => Ok(Contents::read(&directory?)?.records),
    }
}

/// Opens the present file for more records, and removes what [`rewrite`] has left.
fn go_on(directory: &Directory) -> io::Result<(File, u64)> {
    directory.remove_tree(OsStr::new(".new-records"))?;
    let path = fs::handle_path(directory.as_fd()).join(FILE);
    let file = File::options().append(true).create(true).open(path)?;
    let bytes = file.metadata()?.len();
    Ok((file, bytes))
}

impl Journal {
    /// Opens the journal in a directory, and returns its records.
    pub(super) fn open(directory: Directory) -> io::Result<(Self, Records)> {
        let contents = Contents::read(&directory)?;
        let (file, bytes) = rewrite(&directory, &contents).or_else(|error| {
            // On a full disk, the daemon has to start, so that somebody can delete something.
            tracing::warn!(%error, "cannot shorten the records of the build cache");
            go_on(&directory)
        })?;
        let journal = Self {
            directory,
            file,
            bytes,
            limit: limit(bytes),
            unsynced: contents.unsynced,
        };
        Ok((journal, contents.records))
    }

    /// Notes a change. A failure costs only the speed of later builds, so it becomes a warning.
    pub(super) fn note(&mut self, change: &Change) {
        if let Change::Add(record) = change {
            self.unsynced.insert(record.id.clone());
        }
        if let Err(error) = self.write(change) {
            tracing::warn!(%error, "cannot store a record of the build cache");
        }
    }

    fn write(&mut self, change: &Change) -> io::Result<()> {
        // The first byte ends a line that an earlier failure may have left incomplete.
        let mut line = vec![b'\n'];
        append(&mut line, change)?;
        self.file.write_all(&line)?;
        self.bytes += line.len() as u64;
        Ok(())
    }

    /// Returns the records that the next sync of the disk will cover.
    pub(super) fn unsynced(&self) -> BTreeSet<RecordId> {
        self.unsynced.clone()
    }

    /// Notes that the disk has these records and their layers. Also shortens the journal if it has become
    /// long.
    pub(super) fn set_synced(&mut self, synced: BTreeSet<RecordId>, records: &Records) {
        self.unsynced.retain(|id| !synced.contains(id));
        if self.bytes <= self.limit {
            self.note(&Change::Synced { ids: synced });
            return;
        }
        let contents = Contents {
            records: records.clone(),
            unsynced: self.unsynced.clone(),
            boot: String::new(),
        };
        match rewrite(&self.directory, &contents) {
            Ok((file, bytes)) => {
                self.file = file;
                self.bytes = bytes;
                self.limit = limit(bytes);
            }
            Err(error) => tracing::warn!(%error, "cannot store the records of the build cache"),
        }
    }
}

fn limit(bytes: u64) -> u64 {
    (bytes * 2).max(SHORTEST)
}

/// Replaces the journal. Returns the new file, open for further lines, and its length.
fn rewrite(directory: &Directory, contents: &Contents) -> io::Result<(File, u64)> {
    let text = contents.write(boot()?)?;
    fs::replace_file(directory, OsStr::new(FILE), &text, 0o600)?;
    let path = fs::handle_path(std::os::fd::AsFd::as_fd(directory)).join(FILE);
    let file = File::options().append(true).open(path)?;
    Ok((file, text.len() as u64))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(name: &str) -> Record {
        Record {
            id: RecordId(name.to_owned()),
            keys: vec![Digest::of(name.as_bytes())],
            operation: None,
            inputs: Vec::new(),
            parents: Vec::new(),
            outputs: Some(vec![vec![Digest::of(b"layer")]]),
            foreign_keys: Vec::new(),
            times: vec![Some(Timestamp(1))],
            description: super::super::Description::default(),
            note: String::new(),
            created: Timestamp(1),
            last_used: Timestamp(1),
            noted: Timestamp(0),
            uses: 1,
            bytes: 3,
        }
    }

    fn names(records: &Records) -> Vec<&str> {
        records.keys().map(|id| id.0.as_str()).collect()
    }

    fn open(path: &Path) -> (Journal, Records) {
        Journal::open(Directory::open(path).unwrap()).unwrap()
    }

    #[test]
    fn changes_survive_a_killed_daemon() {
        let folder = tempfile::tempdir().unwrap();
        let (mut journal, _) = open(folder.path());
        journal.note(&Change::Add(Box::new(record("a"))));
        journal.note(&Change::Add(Box::new(record("b"))));
        journal.note(&Change::Remove { id: record("a").id });
        let (id, key) = (record("b").id, Digest::of(b"other"));
        journal.note(&Change::AddKey {
            id: id.clone(),
            key,
        });
        let at = Timestamp(9);
        journal.note(&Change::Use {
            id: id.clone(),
            at,
            uses: 7,
        });
        drop(journal);

        for _ in 0..2 {
            let (_, records) = open(folder.path());
            assert_eq!(names(&records), ["b"]);
            let known = &records[&id];
            assert_eq!(known.keys, [record("b").keys[0], key]);
            assert_eq!((known.last_used, known.uses), (at, 7));
        }
    }

    #[test]
    fn a_line_that_was_written_in_part_harms_no_other() {
        let folder = tempfile::tempdir().unwrap();
        let (mut journal, _) = open(folder.path());
        journal.note(&Change::Add(Box::new(record("a"))));
        journal.file.write_all(b"{\"add\":{\"id\":\"x").unwrap();
        journal.note(&Change::Add(Box::new(record("b"))));
        assert_eq!(names(&read(folder.path()).unwrap()), ["a", "b"]);
    }

    #[test]
    fn a_failure_of_the_machine_costs_only_records_that_were_not_synced() {
        let folder = tempfile::tempdir().unwrap();
        let (mut journal, mut records) = open(folder.path());
        for name in ["a", "b"] {
            records.insert(record(name).id, record(name));
            journal.note(&Change::Add(Box::new(record(name))));
        }
        let synced = BTreeSet::from([record("a").id]);
        journal.set_synced(synced, &records);
        assert_eq!(names(&read(folder.path()).unwrap()), ["a", "b"]);

        let text = std::fs::read_to_string(folder.path().join(FILE)).unwrap();
        let text = text.replace(&boot().unwrap(), "an earlier boot");
        std::fs::write(folder.path().join(FILE), text).unwrap();
        assert_eq!(names(&read(folder.path()).unwrap()), ["a"]);
    }
}
