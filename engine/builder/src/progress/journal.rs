//! [`Journal`], the messages of a build in the order in which they were sent.
//!
//! The format is that of the logs in BuildKit's history: the length of each message as 4 bytes, the lowest first,
//! and then the message.

use std::fs::{File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use prost::Message;
use shoal_buildkit::control::StatusResponse;

/// Number of bytes that a build keeps in memory. With more, all of them are in a file.
const MEMORY_LIMIT: usize = 1 << 20;

/// Number of bytes to read at once.
const CHUNK: usize = 256 << 10;

const HEADER: usize = 4;

#[derive(Debug)]
enum Storage {
    Memory(Vec<u8>),
    File(File),
}

/// The messages of a build.
#[derive(Debug)]
pub(crate) struct Journal {
    storage: Storage,
    length: u64,
    /// Folder for the file; `None` to keep everything in memory.
    folder: Option<PathBuf>,
}

impl Journal {
    pub(crate) fn new(folder: Option<PathBuf>) -> Self {
        Self {
            storage: Storage::Memory(Vec::new()),
            length: 0,
            folder,
        }
    }

    /// Returns the number of bytes.
    pub(crate) fn length(&self) -> u64 {
        self.length
    }

    pub(crate) fn append(&mut self, message: &StatusResponse) -> io::Result<()> {
        let size = message.encoded_len();
        let header = u32::try_from(size).map_err(io::Error::other)?;
        let mut bytes = Vec::with_capacity(HEADER + size);
        bytes.extend(header.to_le_bytes());
        message.encode(&mut bytes).map_err(io::Error::other)?;

        if let (Storage::Memory(memory), Some(folder)) = (&self.storage, &self.folder)
            && memory.len() + bytes.len() > MEMORY_LIMIT
        {
            let file = unnamed_file(folder)?;
            file.write_all_at(memory, 0)?;
            self.storage = Storage::File(file);
        }
        match &mut self.storage {
            Storage::Memory(memory) => memory.write_all(&bytes)?,
            // After a failed write, the next message takes the same place.
            Storage::File(file) => file.write_all_at(&bytes, self.length)?,
        }
        self.length += bytes.len() as u64;
        Ok(())
    }

    /// Returns some whole messages from `offset` on, which must be the beginning of one.
    pub(crate) fn read(&self, offset: u64) -> io::Result<Vec<u8>> {
        let left = usize::try_from(self.length - offset).unwrap_or(usize::MAX);
        match &self.storage {
            Storage::File(file) => read_file(file, offset, left),
            Storage::Memory(memory) => {
                let start = usize::try_from(offset).map_err(io::Error::other)?;
                let bytes = &memory[start..];
                Ok(bytes[..whole_messages(bytes, CHUNK)].to_vec())
            }
        }
    }
}

/// Returns some whole messages of a file, of which `left` bytes follow `offset`.
pub(crate) fn read_file(file: &File, offset: u64, left: usize) -> io::Result<Vec<u8>> {
    let mut size = left.min(CHUNK);
    loop {
        let mut bytes = vec![0; size];
        file.read_exact_at(&mut bytes, offset)?;
        let whole = whole_messages(&bytes, size);
        if whole <= bytes.len() {
            bytes.truncate(whole);
            return Ok(bytes);
        }
        if whole > left {
            let text = "the messages of a build are damaged";
            return Err(io::Error::new(io::ErrorKind::InvalidData, text));
        }
        // One message is longer than usual.
        size = whole;
    }
}

/// Returns the length of all whole messages within `limit` bytes, or that of the first one if it is longer.
fn whole_messages(bytes: &[u8], limit: usize) -> usize {
    let mut end = 0;
    while let Some(header) = bytes.get(end..).and_then(<[u8]>::first_chunk::<HEADER>) {
        let next = end + HEADER + u32::from_le_bytes(*header) as usize;
        if end > 0 && (next > limit || next > bytes.len()) {
            break;
        }
        end = next;
    }
    end
}

/// Returns the messages in `bytes`, without those that cannot be read.
pub(crate) fn decode(mut bytes: &[u8]) -> Vec<StatusResponse> {
    let mut messages = Vec::new();
    while let Some((header, rest)) = bytes.split_first_chunk::<HEADER>() {
        let length = u32::from_le_bytes(*header) as usize;
        let Some((message, rest)) = rest.split_at_checked(length) else {
            break;
        };
        messages.extend(StatusResponse::decode(message));
        bytes = rest;
    }
    messages
}

/// Creates a file without a name, of which nothing is left after a crash.
fn unnamed_file(folder: &Path) -> io::Result<File> {
    let flags = i32::try_from(rustix::fs::OFlags::TMPFILE.bits()).map_err(io::Error::other)?;
    let mut options = OpenOptions::new();
    options.read(true).write(true);
    std::os::unix::fs::OpenOptionsExt::custom_flags(&mut options, flags);
    options.open(folder)
}
