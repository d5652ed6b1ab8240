//! Reads content while it is still being received, so that a layer is unpacked during its download.

use std::fs::File;
use std::io::{self, BufRead, Read};
use std::os::unix::fs::FileExt;
use std::sync::Arc;

use parking_lot::{Condvar, Mutex};

use crate::tar::bridge::copy_out;

/// Number of bytes that one read takes from the file.
const CHUNK: usize = 256 * 1024;

/// How far a content has arrived.
#[derive(Debug)]
pub(super) struct Progress {
    stage: Mutex<Stage>,
    changed: Condvar,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Stage {
    /// This number of bytes has arrived.
    Arriving(u64),
    /// All bytes have arrived, and their digest is right.
    Complete,
    Failed,
}

impl Progress {
    pub(super) fn at(written: u64) -> Arc<Self> {
        Arc::new(Self {
            stage: Mutex::new(Stage::Arriving(written)),
            changed: Condvar::new(),
        })
    }

    pub(super) fn advance(&self, written: u64) {
        self.set(Stage::Arriving(written));
    }

    pub(super) fn complete(&self) {
        self.set(Stage::Complete);
    }

    pub(super) fn fail(&self) {
        self.set(Stage::Failed);
    }

    /// Returns the number of bytes that have arrived. A transfer that has ended needs no more space.
    pub(super) fn written(&self) -> u64 {
        match *self.stage.lock() {
            Stage::Arriving(written) => written,
            Stage::Complete | Stage::Failed => u64::MAX,
        }
    }

    fn set(&self, stage: Stage) {
        let mut current = self.stage.lock();
        if matches!(*current, Stage::Arriving(_)) {
            *current = stage;
            self.changed.notify_all();
        }
    }

    /// Waits until more than `position` bytes have arrived or the content is complete.
    fn wait_beyond(&self, position: u64) -> io::Result<()> {
        let mut stage = self.stage.lock();
        loop {
            match *stage {
                Stage::Arriving(written) if written > position => return Ok(()),
                Stage::Arriving(_) => {}
                Stage::Complete => return Ok(()),
                Stage::Failed => {
                    return Err(io::Error::new(
                        io::ErrorKind::UnexpectedEof,
                        "the transfer was interrupted",
                    ));
                }
            }
            self.changed.wait(&mut stage);
        }
    }
}

/// Reader of a content that may still be arriving. It reports the end only after the digest of the
/// content has been verified.
#[derive(Debug)]
pub struct Follower {
    file: File,
    progress: Arc<Progress>,
    buffer: Vec<u8>,
    /// Unread bytes in `buffer`.
    unread: std::ops::Range<usize>,
    /// Position in the file of the first byte after the unread ones.
    position: u64,
}

impl Follower {
    /// Begins to read at `position`.
    pub(super) fn new(file: File, position: u64, progress: Arc<Progress>) -> Self {
        Self {
            file,
            progress,
            buffer: vec![0; CHUNK],
            unread: 0..0,
            position,
        }
    }
}

impl BufRead for Follower {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        if self.unread.is_empty() {
            let mut length = self.file.read_at(&mut self.buffer, self.position)?;
            if length == 0 {
                self.progress.wait_beyond(self.position)?;
                length = self.file.read_at(&mut self.buffer, self.position)?;
            }
            self.unread = 0..length;
            self.position += length as u64;
        }
        Ok(&self.buffer[self.unread.clone()])
    }

    fn consume(&mut self, length: usize) {
        self.unread.start = (self.unread.start + length).min(self.unread.end);
    }
}

impl Read for Follower {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        copy_out(self, buffer)
    }
}
