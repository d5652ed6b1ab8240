//! Remembers the files that equal their source, so that later passes need not read them.
//!
//! ## Design notes
//! A file is known by a fingerprint of its path and its stamps on both sides. The sender's boot is part of it, because
//! after a power loss a file can have new bytes and an old stamp. A fingerprint is stored after its file is flushed,
//! and leaves the disk before its file is written again. A lost or damaged list only causes more reading.

use std::io;
use std::path::Path;

use aws_lc_rs::digest;
use prost::Message;
use rustix::fs::FlockOperation;
use shoal_engine_sys::fs::{Directory, replace_file};

use crate::message::{Entry, Origin, Stamp};
use crate::tree::unless_gone;

const LIST: &str = "known";
/// Exists from the first write of a pass until its success.
const UNFINISHED: &str = "unfinished";

type Fingerprint = [u8; 16];

pub(super) struct Known {
    /// Is locked, so a pass waits for the threads of an abandoned one.
    folder: Directory,
    origin: Origin,
    /// The sorted list on disk.
    stored: Vec<u8>,
    valid: Vec<Fingerprint>,
    /// Whether the pass visits only a part, and so takes nothing out of the list. The files that it writes have other
    /// stamps than the list, and on one machine no power loss can bring the old ones back.
    pub(super) is_partial: bool,
}

impl Known {
    pub(super) fn open(path: &Path, origin: Origin) -> io::Result<Self> {
        let folder = Directory::open(path)?;
        rustix::io::retry_on_intr(|| rustix::fs::flock(&folder, FlockOperation::LockExclusive))?;
        Ok(Self {
            folder,
            origin,
            stored: unless_gone(std::fs::read(path.join(LIST)))?.unwrap_or_default(),
            valid: Vec::new(),
            is_partial: false,
        })
    }

    /// Returns whether each write to the source's file after its next flush will change its stamp.
    pub(super) fn is_settled(&self, entry: &Entry) -> bool {
        Some(entry.stamp.changed.seconds) < self.origin.settled_before
    }

    /// Returns whether the file is known. Only such files stay known.
    pub(super) fn confirm(&mut self, entry: &Entry, own: Stamp) -> bool {
        let fingerprint = self.fingerprint(entry, own);
        let is_known = self
            .stored
            .as_chunks()
            .0
            .binary_search(&fingerprint)
            .is_ok();
        if is_known && !self.is_partial {
            self.valid.push(fingerprint);
        }
        is_known
    }

    /// Forgets the files that were not confirmed. Returns whether the pass before was interrupted.
    pub(super) fn begin_writing(&mut self) -> io::Result<bool> {
        self.store()?;
        match self.folder.create_file(UNFINISHED.as_ref(), 0o600) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(true),
            other => other.map(|_| false),
        }
    }

    pub(super) fn add(&mut self, entry: &Entry, own: Stamp) {
        self.valid.push(self.fingerprint(entry, own));
    }

    /// Stores the added files, which must have been flushed.
    pub(super) fn finish(mut self) -> io::Result<()> {
        self.store()?;
        self.folder.remove_file(UNFINISHED.as_ref())
    }

    fn store(&mut self) -> io::Result<()> {
        if self.is_partial {
            if self.valid.is_empty() {
                return Ok(());
            }
            self.valid.extend(self.stored.as_chunks().0);
        }
        self.valid.sort_unstable();
        if self.stored != self.valid.as_flattened() {
            self.stored = self.valid.as_flattened().to_vec();
            replace_file(&self.folder, LIST.as_ref(), &self.stored, 0o600)?;
        }
        Ok(())
    }

    fn fingerprint(&self, entry: &Entry, own: Stamp) -> Fingerprint {
        let mut digest = digest::Context::new(&digest::SHA256);
        digest.update(&self.origin.boot_id);
        digest.update(&entry.stamp.encode_length_delimited_to_vec());
        digest.update(&own.encode_length_delimited_to_vec());
        digest.update(&entry.path);
        *digest.finish().as_ref().first_chunk().expect("32 bytes")
    }
}
