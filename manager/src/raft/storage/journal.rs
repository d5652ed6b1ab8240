//! Reads the journal in which release 0.3 kept its latest writes. This release leaves the file blank.
//!
//! ## Design notes
//! Release 0.3 filled the file with zeros once. Each write is one frame, which begins on a page of its own: a SHA-256
//! digest of the rest, the epoch, the length of the payload, and the payload. The database stores the epoch. When it
//! took over the frames, it raised the epoch, and the next frame overwrote the beginning of the file.
//!
//! Nothing records the number of frames. So the loss of the last ones shows only if a frame of any epoch follows
//! them, or if none is left.

use std::io;
use std::path::Path;

use prost::Message as _;
use sha2::{Digest, Sha256};

use super::log_files::{Edits, LogFiles, OnDamage};

/// Key of the journal's epoch. A database without it is complete, whatever file lies beside it.
pub(crate) const EPOCH: &str = "journal";
const PAGE: usize = 4096;
const DIGEST_BYTES: usize = 32;
const HEAD_BYTES: usize = DIGEST_BYTES + 2 * size_of::<u64>();
const FILE_BYTES: usize = 256 * PAGE;
const BLANK: &[u8] = &[0; PAGE];

impl LogFiles {
    /// Moves the writes that release 0.3 has left in its journal to the database.
    pub(crate) fn absorb_journal(&self, path: &Path, on_damage: OnDamage) -> io::Result<()> {
        if let Some(epoch) = self.meta(EPOCH)? {
            let epoch = epoch.try_into().map_err(|_| io::ErrorKind::InvalidData)?;
            let mut edits = Edits::default();
            let replayed = read(path, u64::from_le_bytes(epoch), |payload| {
                Ok(edits.records.merge(payload)?)
            });
            if let Err(error) = replayed {
                return match (on_damage, error.kind()) {
                    (OnDamage::Salvage, io::ErrorKind::InvalidData) => self.write(&edits),
                    _ => Err(error),
                };
            }

            edits.ends_journal = true;
            self.write(&edits)?;
        }

        blank(path);
        Ok(())
    }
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

fn damaged(problem: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("the file `journal` beside it {problem}"),
    )
}

/// Passes the payloads of this epoch to `replay`, the oldest first. Fails with `InvalidData` at the first damage.
fn read(
    path: &Path,
    epoch: u64,
    mut replay: impl FnMut(&[u8]) -> io::Result<()>,
) -> io::Result<()> {
    if !path.try_exists()? {
        return Err(damaged("is missing"));
    }
    let bytes = std::fs::read(path)?;
    if bytes.len() != FILE_BYTES {
        return Err(damaged("has a wrong size"));
    }
    // Release 0.3 created the file only when it had something to write.
    if bytes.starts_with(BLANK) {
        return Err(damaged("is damaged: it begins with zeros"));
    }

    let mut end = 0;
    for offset in (0..FILE_BYTES).step_by(PAGE) {
        let Some((found, payload)) = parse(&bytes[offset..]) else {
            continue;
        };
        if found > epoch {
            return Err(damaged("belongs to a later state of the log"));
        }
        // An interrupted write leaves old or new bytes in a used page, but no zeros.
        if (found == epoch && offset != end) || bytes[end..].starts_with(BLANK) {
            return Err(damaged("is damaged"));
        }

        if found == epoch {
            replay(payload)?;
            end += (HEAD_BYTES + payload.len()).next_multiple_of(PAGE);
        }
    }
    Ok(())
}

/// Leaves one page of zeros, so that no old secret stays in the file, and the folder has the same names in all
/// releases. Nothing depends on the file any more, so a failure is no error.
fn blank(path: &Path) {
    let is_blank = std::fs::read(path).is_ok_and(|bytes| bytes == BLANK);
    if !is_blank && let Err(error) = std::fs::write(path, BLANK) {
        tracing::warn!(%error, "cannot empty the unused journal of the raft log");
    }
}
