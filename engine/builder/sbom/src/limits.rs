//! The limits that bound the time and memory for any image. deploy/docs/security/software.md states them.

use std::io::{self, Read};

/// Size of a database or lock file. The largest have a few MiB.
pub(crate) const TEXT_BYTES: u64 = 16 << 20;
pub(crate) const TEXT_LINES: usize = 500_000;
/// Levels of Java archives, including the outermost.
pub(crate) const ARCHIVE_DEPTH: usize = 5;
/// Size of a nested archive together with the nested archives around it. They are unpacked in memory.
pub(crate) const NESTED_BYTES: u64 = 128 << 20;
/// Bytes that are read and unpacked for one layer.
const LAYER_BYTES: u64 = 8 << 30;
/// Memory for the findings of a layer, and for those of an image. This suffices for about 100,000 packages.
pub(crate) const FINDINGS_BYTES: usize = 64 << 20;

/// Returns the error for a file that is damaged or beyond a limit.
pub(crate) fn invalid(reason: impl ToString) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason.to_string())
}

/// Returns why a file is unreadable. An error of the machine stays an error, because it may pass. The kernel answers
/// `InvalidInput` if a file names an impossible offset.
pub(crate) fn reason(error: io::Error) -> io::Result<String> {
    if error.raw_os_error().is_some() && error.kind() != io::ErrorKind::InvalidInput {
        return Err(error);
    }
    // Parsers quote their input.
    Ok(error.to_string().chars().take(200).collect())
}

/// Counts the bytes that were read for a layer.
#[derive(Debug, Default)]
pub(crate) struct Budget {
    spent_bytes: u64,
}

impl Budget {
    pub(crate) fn spend(&mut self, bytes: u64) {
        self.spent_bytes = self.spent_bytes.saturating_add(bytes);
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.spent_bytes > LAYER_BYTES
    }

    /// Reads to the end, unless there are more than `limit_bytes`.
    pub(crate) fn read(&mut self, source: impl Read, limit_bytes: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let read = source.take(limit_bytes + 1).read_to_end(&mut bytes);
        self.spend(bytes.len() as u64);

        if read? as u64 > limit_bytes {
            return Err(invalid(format!(
                "it is larger than {} MiB",
                limit_bytes >> 20
            )));
        }
        Ok(bytes)
    }

    pub(crate) fn read_text(&mut self, source: impl Read) -> io::Result<String> {
        let text = shoal_proto::syntax::text::decode_unchecked(&self.read(source, TEXT_BYTES)?);
        if text.len() > TEXT_LINES && text.lines().count() > TEXT_LINES {
            return Err(invalid(format!("it has more than {TEXT_LINES} lines")));
        }
        Ok(text)
    }
}
