//! A strict reader of tar archives. It supports the formats POSIX ustar, pax, star and v7, and the
//! long names and sparse files of GNU tar.
//!
//! ## Design notes
//! If two readers disagree about where an entry ends, an archive can show one set of files to a
//! security scanner and another to the engine (CVE-2025-62518). This reader therefore refuses
//! everything that other readers are known to interpret differently: sizes on entries without
//! content, names that are given twice, incomplete extension headers, and records with a wrong
//! length.
//!
//! Everything that is read into memory has a size limit. [`Tap`] receives every byte that is not
//! file content, so that a layer can be written again byte for byte.

use std::io::{self, BufRead};

pub mod bridge;
mod header;
mod pax;
mod sparse;
pub mod write;

use shoal_proto::error::{Failure, chain};

use header::{BLOCK, Block};
use pax::Records;

/// Maximum size in bytes of an extension header or a long name.
const LONGEST_EXTENSION: u64 = 1 << 20;

/// Maximum length of a path in bytes.
const LONGEST_PATH: usize = 4096;

/// Reason why an archive cannot be read.
#[derive(Debug, thiserror::Error)]
pub enum TarError {
    /// The bytes are not a valid tar archive.
    #[error("malformed tar archive at byte {offset}: {what}")]
    Malformed {
        /// Position in the archive.
        offset: u64,
        what: String,
    },
    /// The archive ends before an entry is complete.
    #[error("tar archive ends in the middle, at byte {offset}")]
    Truncated {
        /// Position in the archive.
        offset: u64,
    },
    #[error("cannot read the archive")]
    Read(#[from] io::Error),
}

impl From<TarError> for Failure {
    fn from(error: TarError) -> Self {
        Self::invalid(chain(&error))
    }
}

/// Type of an archive entry.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EntryKind {
    File,
    /// Another name for the file of an earlier entry.
    HardLink,
    /// Symbolic link.
    Link,
    CharacterDevice,
    BlockDevice,
    Directory,
    /// Named pipe.
    Fifo,
}

/// The metadata of an archive entry.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TarEntry {
    pub kind: EntryKind,
    /// Path exactly as written in the archive.
    pub path: Vec<u8>,
    /// Target of a link, exactly as written in the archive.
    pub link: Vec<u8>,
    /// Permission bits including setuid, setgid and sticky.
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// Modification time as seconds since 1970 and nanoseconds. Times before 1970 become 0.
    pub modified: (i64, u32),
    /// Major and minor number of a device.
    pub device: (u32, u32),
    /// Size of the unpacked file in bytes, including holes.
    pub size: u64,
    /// Extended attributes as pairs of name and value.
    pub attributes: Vec<(Vec<u8>, Vec<u8>)>,
    /// For a sparse file, the offset and length of each part that has content, in ascending order.
    pub extents: Option<Vec<(u64, u64)>>,
}

/// Observer that receives all bytes of an archive except file contents.
pub trait Tap {
    /// Receives the next bytes of headers, padding and skipped content.
    ///
    /// # Errors
    /// Fails if the bytes cannot be stored.
    fn raw(&mut self, bytes: &[u8]) -> io::Result<()>;
}

/// An observer that ignores all bytes.
#[derive(Debug, Default)]
pub struct NoTap;

impl Tap for NoTap {
    fn raw(&mut self, _bytes: &[u8]) -> io::Result<()> {
        Ok(())
    }
}

/// Reads a tar archive entry by entry.
#[derive(Debug)]
pub struct TarReader<R, T> {
    source: R,
    tap: T,
    offset: u64,
    /// Number of unread content bytes of the current entry.
    content: u64,
    /// Number of padding bytes after the current entry's content.
    padding: u64,
    ended: bool,
}

impl<R: BufRead, T: Tap> TarReader<R, T> {
    pub fn new(source: R, tap: T) -> Self {
        Self {
            source,
            tap,
            offset: 0,
            content: 0,
            padding: 0,
            ended: false,
        }
    }

    pub fn tap(&mut self) -> &mut T {
        &mut self.tap
    }

    /// Returns the number of unread content bytes of the current entry.
    pub fn content_left(&self) -> u64 {
        self.content
    }

    /// Reads the header of the next entry, and skips unread content of the current entry. Returns
    /// `None` at the end of the archive.
    ///
    /// # Errors
    /// Fails if the archive is malformed or truncated.
    pub fn next_entry(&mut self) -> Result<Option<TarEntry>, TarError> {
        self.skip_content()?;
        let mut records = Records::default();
        let mut long_path = None;
        let mut long_link = None;

        loop {
            let Some(block) = self.next_header()? else {
                if records.is_empty() && long_path.is_none() && long_link.is_none() {
                    return Ok(None);
                }
                return Err(self.malformed("an extension header without its entry"));
            };
            let size = block.size().map_err(|what| self.malformed(what))?;
            match block.kind() {
                b'x' => {
                    let bytes = self.extension(size)?;
                    if !records.is_empty() {
                        return Err(self.malformed("two extension headers for one entry"));
                    }
                    records = Records::parse(&bytes).map_err(|what| self.malformed(what))?;
                }
                b'g' => {
                    let bytes = self.extension(size)?;
                    let global = Records::parse(&bytes).map_err(|what| self.malformed(what))?;
                    if global.changes_layout() {
                        return Err(self.malformed("a global extension header with names or sizes"));
                    }
                }
                b'L' | b'K' => {
                    let is_path = block.kind() == b'L';
                    let name = self.long_name(size)?;
                    let target = if is_path {
                        &mut long_path
                    } else {
                        &mut long_link
                    };
                    if target.replace(name).is_some() {
                        return Err(self.malformed("two long names for one entry"));
                    }
                }
                _ => {
                    return self
                        .entry(&block, size, records, long_path, long_link)
                        .map(Some);
                }
            }
        }
    }

    /// Returns the next part of the current entry's content. Waits for more input only if no
    /// content is buffered. Returns an empty slice at the end of the content. The caller must pass
    /// the number of bytes it has used to [`Self::consume`].
    ///
    /// # Errors
    /// Fails if the archive is truncated.
    pub fn fill_content(&mut self) -> Result<&[u8], TarError> {
        if self.content == 0 {
            return Ok(&[]);
        }
        let offset = self.offset;
        let buffer = self.source.fill_buf()?;
        if buffer.is_empty() {
            return Err(TarError::Truncated { offset });
        }
        let length = usize::try_from(self.content)
            .unwrap_or(usize::MAX)
            .min(buffer.len());
        Ok(&buffer[..length])
    }

    /// Marks `length` bytes of the content as read.
    pub fn consume(&mut self, length: usize) {
        self.source.consume(length);
        self.content -= (length as u64).min(self.content);
        self.offset += length as u64;
    }

    /// Reads the rest of the current entry's content into memory.
    ///
    /// # Errors
    /// Fails if the content is longer than `most` bytes or the archive is truncated.
    pub fn read_content(&mut self, most: u64) -> Result<Vec<u8>, TarError> {
        if self.content > most {
            return Err(self.malformed(format!(
                "content of {} bytes, but at most {most} are allowed",
                self.content
            )));
        }

        let mut bytes = Vec::with_capacity(usize::try_from(self.content).unwrap_or(0));
        loop {
            let part = self.fill_content()?;
            if part.is_empty() {
                return Ok(bytes);
            }
            let length = part.len();
            bytes.extend_from_slice(part);
            self.consume(length);
        }
    }

    /// Skips the unread content of the current entry. The tap receives the skipped bytes.
    ///
    /// # Errors
    /// Fails if the archive is truncated.
    pub fn skip_content(&mut self) -> Result<(), TarError> {
        while self.content + self.padding > 0 {
            let offset = self.offset;
            let buffer = self.source.fill_buf()?;
            if buffer.is_empty() && self.content == 0 {
                // Some programs leave out the padding of the last file.
                self.padding = 0;
                break;
            }
            if buffer.is_empty() {
                return Err(TarError::Truncated { offset });
            }
            let left = self.content + self.padding;
            let length = usize::try_from(left)
                .unwrap_or(usize::MAX)
                .min(buffer.len());
            self.tap.raw(&buffer[..length])?;
            self.source.consume(length);
            self.offset += length as u64;
            let from_content = self.content.min(length as u64);
            self.content -= from_content;
            self.padding -= length as u64 - from_content;
        }

        Ok(())
    }

    /// Reads all bytes that follow the last entry, and passes them to the [`Tap`].
    ///
    /// # Errors
    /// Fails if reading the source fails.
    pub fn drain(&mut self) -> Result<(), TarError> {
        loop {
            let buffer = self.source.fill_buf()?;
            let length = buffer.len();
            if length == 0 {
                return Ok(());
            }
            self.tap.raw(buffer)?;
            self.source.consume(length);
            self.offset += length as u64;
        }
    }

    /// Returns the source and the tap.
    pub fn into_parts(self) -> (R, T) {
        (self.source, self.tap)
    }

    fn malformed(&self, what: impl Into<String>) -> TarError {
        TarError::Malformed {
            offset: self.offset,
            what: what.into(),
        }
    }

    /// Reads a block. Returns `None` at the end of the source.
    fn block(&mut self) -> Result<Option<[u8; BLOCK]>, TarError> {
        let mut block = [0; BLOCK];
        let mut filled = 0;
        while filled < BLOCK {
            let buffer = self.source.fill_buf()?;
            if buffer.is_empty() {
                if filled == 0 {
                    return Ok(None);
                }
                return Err(TarError::Truncated {
                    offset: self.offset + filled as u64,
                });
            }
            let length = buffer.len().min(BLOCK - filled);
            block[filled..filled + length].copy_from_slice(&buffer[..length]);
            self.source.consume(length);
            filled += length;
        }

        self.offset += BLOCK as u64;
        self.tap.raw(&block)?;
        Ok(Some(block))
    }

    fn next_header(&mut self) -> Result<Option<Block>, TarError> {
        if self.ended {
            return Ok(None);
        }

        let Some(bytes) = self.block()? else {
            self.ended = true;
            return Ok(None);
        };

        if bytes.iter().all(|byte| *byte == 0) {
            self.ended = true;
            return match self.block()? {
                Some(second) if second.iter().any(|byte| *byte != 0) => {
                    Err(self.malformed("a single block of zeros before more entries"))
                }
                _ => Ok(None),
            };
        }

        Block::parse(bytes)
            .map(Some)
            .map_err(|what| self.malformed(what))
    }

    /// Reads the content of an extension header, which describes the next entry.
    fn extension(&mut self, size: u64) -> Result<Vec<u8>, TarError> {
        if size > LONGEST_EXTENSION {
            return Err(self.malformed(format!(
                "an extension header of {size} bytes, but at most {LONGEST_EXTENSION} are allowed"
            )));
        }

        let mut bytes =
            Vec::with_capacity(usize::try_from(size.div_ceil(BLOCK as u64)).unwrap_or(0) * BLOCK);
        while (bytes.len() as u64) < size {
            let offset = self.offset;
            let block = self.block()?.ok_or(TarError::Truncated { offset })?;
            bytes.extend_from_slice(&block);
        }

        bytes.truncate(usize::try_from(size).unwrap_or(usize::MAX));
        Ok(bytes)
    }

    fn long_name(&mut self, size: u64) -> Result<Vec<u8>, TarError> {
        let mut name = self.extension(size)?;
        if let Some(end) = name.iter().position(|byte| *byte == 0) {
            name.truncate(end);
        }
        if name.is_empty() {
            return Err(self.malformed("an empty long name"));
        }
        Ok(name)
    }

    fn entry(
        &mut self,
        block: &Block,
        header_size: u64,
        records: Records,
        long_path: Option<Vec<u8>>,
        long_link: Option<Vec<u8>>,
    ) -> Result<TarEntry, TarError> {
        let fail = |what: String| TarError::Malformed {
            offset: self.offset,
            what,
        };

        if (records.path.is_some() && long_path.is_some())
            || (records.link.is_some() && long_link.is_some())
        {
            return Err(fail(
                "a long name and an extension header for one entry".to_owned(),
            ));
        }

        let stored = records.size.unwrap_or(header_size);
        let path = long_path
            .or_else(|| records.path.clone())
            .unwrap_or_else(|| block.path());
        let link = long_link
            .or_else(|| records.link.clone())
            .unwrap_or_else(|| block.link());
        if path.len() > LONGEST_PATH || link.len() > LONGEST_PATH {
            return Err(fail(format!(
                "a path of {} bytes, but at most {LONGEST_PATH} are allowed",
                path.len().max(link.len())
            )));
        }

        let kind = match block.kind() {
            b'1' => EntryKind::HardLink,
            b'2' => EntryKind::Link,
            b'3' => EntryKind::CharacterDevice,
            b'4' => EntryKind::BlockDevice,
            b'5' => EntryKind::Directory,
            b'6' => EntryKind::Fifo,
            0 if path.ends_with(b"/") => EntryKind::Directory,
            0 | b'0' | b'7' | b'S' => EntryKind::File,
            other => {
                return Err(fail(format!(
                    "an entry of unknown type {:?}",
                    char::from(other)
                )));
            }
        };

        // Some archives give a size to hard links. All readers agree that a hard link has no
        // content, so the size is ignored. For other types, readers disagree about whether content
        // follows, so the archive is refused.
        if !matches!(kind, EntryKind::File | EntryKind::HardLink) && stored != 0 {
            return Err(fail(format!(
                "{stored} bytes of content in an entry that cannot have any"
            )));
        }

        let stored = if kind == EntryKind::File { stored } else { 0 };

        let mut entry = TarEntry {
            kind,
            link,
            mode: block.mode().map_err(&fail)? & 0o7777,
            uid: owner(records.uid, block.uid().map_err(&fail)?).map_err(&fail)?,
            gid: owner(records.gid, block.gid().map_err(&fail)?).map_err(&fail)?,
            modified: records
                .modified
                .map_or_else(|| block.modified(), Ok)
                .map_err(&fail)?,
            device: block.device().map_err(&fail)?,
            size: stored,
            attributes: records.attributes.clone(),
            extents: None,
            path,
        };

        if entry.modified.0 < 0 {
            entry.modified = (0, 0);
        }

        self.content = stored;
        self.padding = stored.next_multiple_of(BLOCK as u64) - stored;
        self.read_sparse_map(block, &records, &mut entry)?;
        Ok(entry)
    }
}

/// Returns whether `start` can be the beginning of a tar archive: the first block has a correct
/// checksum, or consists of zeros as in an empty archive.
pub fn looks_like_tar(start: &[u8]) -> bool {
    start
        .first_chunk::<BLOCK>()
        .is_some_and(|block| block.iter().all(|byte| *byte == 0) || Block::parse(*block).is_ok())
}

/// Checks a user or group ID. `u32::MAX` is refused, because `chown` interprets the value as "do
/// not change".
fn owner(record: Option<u64>, header: u64) -> Result<u32, String> {
    let id = record.unwrap_or(header);
    u32::try_from(id)
        .ok()
        .filter(|id| *id != u32::MAX)
        .ok_or_else(|| format!("owner {id} is out of range"))
}

#[cfg(test)]
mod tests;
