//! Receives content whose digest is known, such as a layer from a registry.

use std::ffi::OsString;
use std::fs::File;
use std::io::{self, Write};
use std::path::Path;
use std::sync::Arc;

use shoal_engine_sys::fs;

use super::follower::{Follower, Progress};
use super::{ContentError, ContentPin, ContentStore, LARGE, PARTIAL_LIFE, SPACE_STEP};
use crate::digest::{Digest, Hasher};

/// A content that is being received. All methods block.
///
/// Dropping the value keeps the received bytes, and the next [`ContentStore::ingest`] of the same
/// digest continues after them. Less than [`LARGE`] is not worth a file.
#[derive(Debug)]
pub struct Ingest {
    store: Arc<ContentStore>,
    digest: Digest,
    /// Announced size in bytes.
    size: u64,
    name: OsString,
    file: File,
    hasher: Hasher,
    written: u64,
    /// Value of `written` from which the free disk space must be checked again.
    checked: u64,
    progress: Arc<Progress>,
}

impl ContentStore {
    /// Begins to receive content, or continues an interrupted transfer. Waits while another caller
    /// receives the same content.
    ///
    /// # Errors
    /// Fails if the disk cannot be written or has too little space.
    pub fn ingest(self: &Arc<Self>, digest: Digest, size: u64) -> Result<Ingest, ContentError> {
        self.drop_partial(PARTIAL_LIFE)?;
        let mut state = self.state();
        while state.arriving.contains_key(&digest) {
            self.idle.wait(&mut state);
        }
        state.arriving.insert(digest, None);
        drop(state);
        let claim = Claim {
            store: self,
            digest,
        };

        let name = OsString::from(digest.hex());
        let (file, hasher, written) = self.resume(&name, size)?;
        self.check_space(size - written)?;
        std::mem::forget(claim);
        let progress = Progress::at(written);
        let arrival = Arrival {
            size,
            progress: Arc::clone(&progress),
        };
        self.state().arriving.insert(digest, Some(arrival));
        Ok(Ingest {
            store: Arc::clone(self),
            digest,
            size,
            name,
            file,
            hasher,
            written,
            checked: written + SPACE_STEP,
            progress,
        })
    }

    /// Opens the file of an interrupted transfer and hashes its bytes, or creates a new file.
    fn resume(&self, name: &OsString, size: u64) -> Result<(File, Hasher, u64), ContentError> {
        let mut hasher = Hasher::new();
        if let Ok(found) = self.partial.open_file(Path::new(name)) {
            let written = io::copy(&mut (&found), &mut hasher)?;
            if written <= size {
                let file = std::fs::OpenOptions::new()
                    .append(true)
                    .open(fs::handle_path(std::os::fd::AsFd::as_fd(&found)))?;
                return Ok((file, hasher, written));
            }
        }
        self.partial.remove_tree(name)?;
        Ok((self.partial.create_file(name, 0o600)?, Hasher::new(), 0))
    }
}

/// A content that other readers can follow while it arrives.
#[derive(Debug)]
pub(super) struct Arrival {
    /// Announced size in bytes.
    pub(super) size: u64,
    pub(super) progress: Arc<Progress>,
}

impl Arrival {
    /// Returns the number of bytes that have not arrived yet.
    pub(super) fn missing(&self) -> u64 {
        self.size.saturating_sub(self.progress.written())
    }
}

/// Marks a content as no longer arriving when it is dropped.
struct Claim<'a> {
    store: &'a ContentStore,
    digest: Digest,
}

impl Drop for Claim<'_> {
    fn drop(&mut self) {
        self.store.state().arriving.remove(&self.digest);
        self.store.idle.notify_all();
    }
}

impl Ingest {
    /// Returns the number of bytes received so far.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// Returns a reader that waits for bytes that have not arrived yet.
    ///
    /// # Errors
    /// Fails if the file cannot be opened again.
    pub fn follow(&self) -> Result<Follower, ContentError> {
        let file = self.store.partial.open_file(Path::new(&self.name))?;
        Ok(Follower::new(file, 0, Arc::clone(&self.progress)))
    }

    /// Adds received bytes.
    ///
    /// # Errors
    /// Fails if the content becomes longer than announced, or the disk cannot be written.
    pub fn write(&mut self, bytes: &[u8]) -> Result<(), ContentError> {
        if self.written + bytes.len() as u64 > self.size {
            self.store.partial.remove_tree(&self.name)?;
            return Err(self.wrong_size());
        }
        if self.written >= self.checked {
            self.store.check_space(0)?;
            fs::begin_sync(&self.file, self.checked - SPACE_STEP, SPACE_STEP);
            self.checked = self.written + SPACE_STEP;
        }
        self.file.write_all(bytes)?;
        self.hasher.update(bytes);
        self.written += bytes.len() as u64;
        self.progress.advance(self.written);
        Ok(())
    }

    /// Verifies the content. Adds it to the store, unless `keep` is false: the layer store can
    /// rebuild the archives of layers that arrive uncompressed.
    ///
    /// # Errors
    /// Fails if bytes are missing or the digest is wrong. False bytes are deleted.
    pub fn finish(mut self, keep: bool) -> Result<Option<ContentPin>, ContentError> {
        if self.written != self.size {
            return Err(self.wrong_size());
        }
        let actual = std::mem::take(&mut self.hasher).finish();
        if actual != self.digest {
            self.store.partial.remove_tree(&self.name)?;
            return Err(ContentError::Digest {
                expected: self.digest,
                actual,
            });
        }
        let pin = if keep {
            let pin = self.store.adopt(&self.name, self.digest, self.size)?;
            self.store.state().received.insert(self.digest);
            Some(pin)
        } else {
            self.store.partial.remove_tree(&self.name)?;
            None
        };
        self.progress.complete();
        Ok(pin)
    }

    fn wrong_size(&self) -> ContentError {
        ContentError::Size {
            digest: self.digest,
            size: self.size,
        }
    }
}

impl Drop for Ingest {
    fn drop(&mut self) {
        // Has no effect after the content has been completed.
        self.progress.fail();
        if self.written < LARGE
            && let Err(error) = self.store.partial.remove_tree(&self.name)
        {
            tracing::warn!(digest = %self.digest, %error, "cannot remove unused content");
        }

        drop(Claim {
            store: &self.store,
            digest: self.digest,
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::layer::stream::Limits;

    #[test]
    fn a_stopped_transfer_is_kept_only_if_it_has_come_far() {
        let folder = tempfile::tempdir().unwrap();
        let store = ContentStore::open_alone(folder.path(), Limits::default()).unwrap();
        let begin = || store.ingest(Digest::of(b"layer"), LARGE * 2).unwrap();
        let large = vec![0; usize::try_from(LARGE).unwrap()];
        for length in [0, large.len() - 1] {
            begin().write(&large[..length]).unwrap();
            assert!(store.partial.entries().unwrap().is_empty(), "{length}");
        }

        begin().write(&large).unwrap();
        assert_eq!(begin().written(), LARGE);
    }
}
