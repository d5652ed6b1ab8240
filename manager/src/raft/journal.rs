//! A small file that makes writes durable with a single page, where a transaction of the database needs about nine.
//!
//! ## Design notes
//! The file has a fixed size and is filled with zeros once, so a sync has no metadata to write. Each write is one frame:
//! a SHA-256 digest of the rest, the epoch, the length of the payload, and the payload. A frame begins on a page of its
//! own, so a power cut cannot tear earlier ones.
//!
//! The database stores the epoch, and raises it in the transaction that takes over the frames. This invalidates all of
//! them at once, and the next frame goes to the beginning of the file.
//!
//! A damaged last frame looks like an interrupted one and is dropped, as is the last transaction of the database. A
//! valid frame behind an invalid one proves damage.

use std::io;

use redb::StorageBackend;
use sha2::{Digest, Sha256};
use shoal_kit::blocking;
use shoal_proto::flaw::Flaw;

const PAGE: usize = 4096;
const DIGEST_BYTES: usize = 32;
const HEAD_BYTES: usize = DIGEST_BYTES + 2 * size_of::<u64>();
/// Writing a larger payload twice would cost more than the transaction that it saves.
const PAYLOAD_LIMIT: usize = 64 << 10;

fn file_bytes() -> usize {
    // The few writes of a simulation would rarely reach the end of a real file.
    if blocking::is_simulated() {
        16 * PAGE
    } else {
        256 * PAGE
    }
}

const fn frame_bytes(payload: usize) -> usize {
    (HEAD_BYTES + payload).next_multiple_of(PAGE)
}

/// Returns epoch and payload if the bytes begin with a valid frame.
fn parse(bytes: &[u8]) -> Option<(u64, &[u8])> {
    let (digest, covered) = bytes.split_first_chunk::<DIGEST_BYTES>()?;
    let (epoch, rest) = covered.split_first_chunk()?;
    let (length, rest) = rest.split_first_chunk()?;
    let payload = rest.get(..u64::from_le_bytes(*length).try_into().ok()?)?;

    let covered = &covered[..HEAD_BYTES - DIGEST_BYTES + payload.len()];
    (Sha256::digest(covered)[..] == *digest).then_some((u64::from_le_bytes(*epoch), payload))
}

pub(super) fn damaged(problem: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("the file `journal` beside it {problem}"),
    )
}

#[derive(Debug)]
pub(super) struct Journal {
    file: Box<dyn StorageBackend>,
    epoch: u64,
    /// Offset of the next frame.
    end: usize,
}

impl Journal {
    /// Empties the file. It must get no frames before the database has stored an epoch.
    pub(super) fn create(file: Box<dyn StorageBackend>) -> io::Result<Self> {
        file.set_len(file_bytes() as u64)?;
        for offset in (0..file_bytes()).step_by(PAGE) {
            file.write(offset as u64, &[0; PAGE])?;
        }
        file.sync_data()?;
        Ok(Self {
            file,
            epoch: 0,
            end: 0,
        })
    }

    /// Passes the payloads of this epoch to `replay`, the oldest first.
    pub(super) fn open(
        file: Box<dyn StorageBackend>,
        epoch: u64,
        mut replay: impl FnMut(&[u8]) -> io::Result<()>,
    ) -> io::Result<Self> {
        if file.len()? != file_bytes() as u64 {
            return Err(damaged("has a wrong size"));
        }

        // A killed process may have left a frame that is only in the kernel's cache.
        file.sync_data()?;
        let mut bytes = vec![0; file_bytes()];
        file.read(0, &mut bytes)?;

        let mut end = 0;
        for offset in (0..bytes.len()).step_by(PAGE) {
            match parse(&bytes[offset..]).filter(|(found, _)| *found >= epoch) {
                None => {}
                Some((found, _)) if found > epoch => {
                    return Err(damaged("belongs to a later state of the log"));
                }
                Some(_) if offset != end => return Err(damaged("is damaged")),
                Some((_, payload)) => {
                    replay(payload)?;
                    end += frame_bytes(payload.len());
                }
            }
        }
        Ok(Self { file, epoch, end })
    }

    pub(super) fn has_room(&self, payload: usize) -> bool {
        payload <= PAYLOAD_LIMIT && self.end + frame_bytes(payload) <= file_bytes()
    }

    /// Makes a payload durable. It must have room.
    pub(super) fn append(&mut self, payload: &[u8]) -> io::Result<()> {
        let mut frame = Vec::with_capacity(frame_bytes(payload.len()));
        frame.extend([0; DIGEST_BYTES]);
        frame.extend(self.epoch.to_le_bytes());
        frame.extend((payload.len() as u64).to_le_bytes());
        frame.extend_from_slice(payload);
        let (digest, covered) = frame.split_at_mut(DIGEST_BYTES);
        digest.copy_from_slice(&Sha256::digest(covered));

        // For a part of a page, the kernel might have to read the rest first.
        frame.resize(frame_bytes(payload.len()), 0);
        self.file.write(self.end as u64, &frame)?;
        if !Flaw::UnsyncedLog.is_planted() {
            self.file.sync_data()?;
        }
        self.end += frame.len();
        Ok(())
    }

    /// Begins the next epoch and returns it. The database must store it before the next frame.
    pub(super) const fn restart(&mut self) -> u64 {
        self.end = 0;
        self.epoch += 1;
        self.epoch
    }
}
