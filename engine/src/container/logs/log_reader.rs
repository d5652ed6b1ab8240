//! Reads the log files of the `json-file` and `local` drivers. A log consists of the current file
//! `<path>` and older generations `<path>.1`, `<path>.2` and so on. Generations may be compressed
//! (`<path>.3.gz`).
//!
//! ## Design notes
//! A cursor opens all files at once, so that it can still read a file that a rotation has deleted. It also
//! locks the files, so that the writer keeps them and all newer ones (`shoal_runtime::logs::file` has the
//! limits). If the cursor is too slow even so, a record says that lines are missing.
//!
//! A file name does not identify a generation, because the writer may rotate the files while the
//! cursor looks for the next generation. But a rotation only ever increases the number of a
//! generation. Therefore the cursor finds the successor of a generation in three steps. It
//! determines the generation's number, looks for the file with the next lower number, and checks
//! the generation's number again. If the number has not changed, there was no rotation in between,
//! and the file is the successor. Otherwise the cursor repeats the steps. If the generation itself
//! was deleted, all remaining files are newer, and the cursor continues with the oldest.
//!
//! A line without a line feed is either still being written or was cut off by a crash. At the end
//! of the newest file the cursor keeps such a line in its buffer until the rest arrives. At the end
//! of an older file it drops the line. Damaged lines are skipped.
//!
//! To compress `<path>.3`, the writer first creates `<path>.3.gz` and then deletes `<path>.3`. The
//! header of the compressed file identifies the uncompressed file, so the cursor recognizes both as
//! one generation. The cursor decompresses a file into an anonymous file when it begins to read the
//! file.
//!
//! As in dockerd, `tail` counts records before they are filtered.

mod generation;
mod since;

use std::borrow::Cow;
use std::collections::{BTreeMap, VecDeque};
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use bytes::Bytes;
use serde::Deserialize;
use shoal_proto::time::Timestamp;

use self::generation::{Generation, generations, successor};
use crate::container::api::{LogFrame, LogOptions, OutputKind};
use shoal_runtime::logs::json_file::Stream;
use shoal_runtime::logs::local;

/// Number of bytes in one read.
const BLOCK: usize = 64 * 1024;
/// Maximum length of a line. The writer splits lines at 16 KiB, so a longer line is damaged.
const LONGEST_LINE: usize = 1024 * 1024;
/// A read position in a container's log.
#[derive(Debug)]
pub struct LogCursor {
    path: PathBuf,
    format: LogFormat,
    /// Files that are not completely read, oldest first. Empty until the log's first file exists.
    files: VecDeque<Generation>,
    buffer: Vec<u8>,
    /// Whether the writer has deleted files that were not read.
    misses_lines: bool,
    /// Newest file and its length when the cursor was created; `None` if there was no file.
    end: Option<(u64, u64)>,
}

/// File format of a log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogFormat {
    /// One JSON object per line, written by the `json-file` driver.
    JsonLines,
    /// Binary records, written by the `local` driver.
    Local,
}

/// Result of one read.
#[derive(Debug, Default)]
pub struct Batch {
    /// Log records, oldest first.
    pub frames: Vec<LogFrame>,
    /// Whether the log has no more records at present.
    pub at_end: bool,
}

impl LogCursor {
    /// Creates a cursor at the beginning of the oldest generation. A log without files is no error.
    pub fn from_start(path: &Path, format: LogFormat) -> io::Result<Self> {
        let files = generations(path)?;
        let newest = files.back().map(|newest| {
            let metadata = newest.file.metadata();
            metadata.map(|metadata| (newest.inode, metadata.len()))
        });

        Ok(Self {
            path: path.to_owned(),
            format,
            end: newest.transpose()?,
            files,
            buffer: Vec::new(),
            misses_lines: false,
        })
    }

    /// Returns whether the cursor has read all records that existed when it was created. A log that grows
    /// faster than it is read has no end, but it has this point.
    pub fn has_passed_start(&self) -> bool {
        let Some((inode, length)) = self.end else {
            return true;
        };
        let mut files = self.files.iter();
        match files.position(|file| file.inode == inode) {
            Some(0) => self.files.front().is_some_and(|file| file.offset >= length),
            Some(_) => false,
            None => true,
        }
    }

    /// Creates a cursor that starts the given number of records before the end of the log.
    pub fn from_tail(path: &Path, format: LogFormat, records: usize) -> io::Result<Self> {
        let mut cursor = Self::from_start(path, format)?;
        cursor.skip_to_tail(records)?;
        Ok(cursor)
    }

    /// Skips all but the last records. Returns how many of them there are.
    pub(crate) fn skip_to_tail(&mut self, records: usize) -> io::Result<usize> {
        let mut wanted = records;
        for index in (0..self.files.len()).rev() {
            let generation = &mut self.files[index];
            let file = generation.records()?;
            let (offset, found) = match self.format {
                LogFormat::JsonLines => tail_offset(file, wanted)?,
                LogFormat::Local => local::tail_offset(file, wanted)?,
            };
            generation.offset = offset;
            wanted -= found;
            if wanted == 0 {
                // Drop the files before this one. The newest file always stays, even if `records`
                // is 0, because new records will be appended to it.
                self.files.drain(..index);
                break;
            }
        }

        Ok(records - wanted)
    }

    /// Creates a cursor at the position that `options.tail` or `options.since` selects.
    pub fn open(path: &Path, format: LogFormat, options: &LogOptions) -> io::Result<Self> {
        if let Some(records) = options.tail {
            return Self::from_tail(path, format, records);
        }
        let mut cursor = Self::from_start(path, format)?;
        if let Some(since) = options.since {
            cursor.skip_to(since)?;
        }
        Ok(cursor)
    }

    /// Skips nearly all records before a time.
    fn skip_to(&mut self, since: Timestamp) -> io::Result<()> {
        while self.files.len() > 1 && self.files[0].ends_before(since) {
            self.files.pop_front();
        }
        for index in (0..self.files.len()).rev() {
            let generation = &mut self.files[index];
            if let Some(offset) = since::offset(generation.records()?, self.format, since)? {
                generation.offset = offset;
                self.files.drain(..index);
                break;
            }
            generation.release_records();
        }
        Ok(())
    }

    /// Reads about [`BLOCK`] bytes of the log, and returns the records in them.
    pub fn read(&mut self) -> io::Result<Batch> {
        loop {
            let Some(current) = self.files.front_mut() else {
                self.files = generations(&self.path)?;
                if self.files.is_empty() {
                    return Ok(Batch {
                        frames: Vec::new(),
                        at_end: true,
                    });
                }
                continue;
            };
            let start = self.buffer.len();
            self.buffer.resize(start + BLOCK, 0);
            let offset = current.offset;
            let read = current
                .records()
                .and_then(|file| file.read_at(&mut self.buffer[start..], offset));
            self.buffer
                .truncate(start + read.as_ref().map_or(0, |bytes| *bytes));
            let read = read?;
            current.offset += read as u64;
            if current.is_damaged && read > 0 {
                self.buffer.clear();
                continue;
            }
            if read > 0 {
                let mut frames = match self.format {
                    LogFormat::JsonLines => self.take_lines(),
                    LogFormat::Local => self.take_records(),
                };
                let Some(first) = frames.first().map(|frame| frame.time) else {
                    continue;
                };
                if std::mem::take(&mut self.misses_lines) {
                    frames.insert(0, missing_lines(first));
                }
                return Ok(Batch {
                    frames,
                    at_end: false,
                });
            }
            if self.files.len() > 1 {
                self.finish_front();
            } else if !self.follow_rotation()? {
                return Ok(Batch {
                    frames: Vec::new(),
                    at_end: true,
                });
            }
        }
    }

    fn finish_front(&mut self) {
        let finished = self.files.pop_front();
        if let (Some(finished), Some(next)) = (finished, self.files.front()) {
            self.misses_lines |= finished.misses_files_before(next);
        }
        self.buffer.clear();
    }

    /// Handles the end of the newest file: checks whether the file was truncated or rotated.
    /// Returns whether there may be more to read.
    fn follow_rotation(&mut self) -> io::Result<bool> {
        let Some(current) = self.files.front_mut() else {
            return Ok(false);
        };
        let length = current.records()?.metadata()?.len();
        if length < current.offset {
            (current.offset, current.is_damaged) = (0, false);
            self.buffer.clear();
            return Ok(true);
        }

        let Some(next) = successor(&self.path, current)? else {
            return Ok(false);
        };
        // The writer may have appended records after the last read and before the rotation. In this
        // case, read the rest of the old file before the next one.
        let more = current.records()?.metadata()?.len() > current.offset;
        self.files.push_back(next);
        if !more {
            self.finish_front();
        }
        Ok(true)
    }

    fn take_records(&mut self) -> Vec<LogFrame> {
        let mut frames = Vec::new();
        let mut from = 0;
        loop {
            match local::split(&self.buffer[from..]) {
                Ok(Some(record)) => {
                    let bytes = &self.buffer[from + record.start..from + record.end];
                    frames.extend(local::decode(bytes).map(frame_of));
                    from += local::whole(&record);
                }
                Ok(None) => break,
                // After a damaged record, the start of the next record is unknown. Skip the rest of
                // the file.
                Err(local::Damaged) => {
                    from = self.buffer.len();
                    if let Some(current) = self.files.front_mut() {
                        current.is_damaged = true;
                    }
                    break;
                }
            }
        }

        self.buffer.drain(..from);
        frames
    }

    fn take_lines(&mut self) -> Vec<LogFrame> {
        let mut frames = Vec::new();
        let mut from = 0;
        while let Some(length) = memchr::memchr(b'\n', &self.buffer[from..]) {
            frames.extend(decode(&self.buffer[from..from + length]));
            from += length + 1;
        }
        self.buffer.drain(..from);
        if self.buffer.len() > LONGEST_LINE {
            self.buffer.clear();
        }
        frames
    }
}

/// Returns the offset at which the last `lines` complete lines begin, and the number of lines
/// found.
fn tail_offset(file: &File, lines: usize) -> io::Result<(u64, usize)> {
    let length = file.metadata()?.len();
    let mut block = vec![0; BLOCK];
    let mut end = length;
    // Number of line feeds found so far, counted from the end of the file. The first one ends the
    // last complete line.
    let mut seen = 0;
    while end > 0 {
        let size = usize::try_from(end).unwrap_or(BLOCK).min(BLOCK);
        let start = end - size as u64;
        file.read_exact_at(&mut block[..size], start)?;
        for index in memchr::memrchr_iter(b'\n', &block[..size]) {
            if seen == lines {
                return Ok((start + index as u64 + 1, lines));
            }
            seen += 1;
        }
        end = start;
    }

    Ok((0, seen))
}

#[derive(Deserialize)]
struct Line<'a> {
    #[serde(borrow, default)]
    log: Cow<'a, str>,
    #[serde(borrow, default)]
    stream: Cow<'a, str>,
    #[serde(default)]
    attrs: BTreeMap<String, String>,
    #[serde(borrow, default)]
    time: Cow<'a, str>,
}

fn decode(line: &[u8]) -> Option<LogFrame> {
    let line: Line<'_> = serde_json::from_slice(line).ok()?;
    Some(LogFrame {
        output: if line.stream == "stderr" {
            OutputKind::Stderr
        } else {
            OutputKind::Stdout
        },
        time: Timestamp::parse(&line.time).ok()?,
        data: Bytes::from(line.log.into_owned().into_bytes()),
        attributes: line.attrs,
    })
}

fn frame_of(record: local::Record) -> LogFrame {
    LogFrame {
        output: if record.stream == Stream::Stderr {
            OutputKind::Stderr
        } else {
            OutputKind::Stdout
        },
        time: record.time,
        data: Bytes::from(record.line),
        attributes: BTreeMap::new(),
    }
}

/// Returns the record that stands for the lines that the writer has deleted before they were read.
fn missing_lines(time: Timestamp) -> LogFrame {
    const TEXT: &str = "(lines are missing here: they were deleted before they could be read, because the \
                        log grows too fast for its limit)\n";
    LogFrame {
        output: OutputKind::Stderr,
        time,
        data: Bytes::from_static(TEXT.as_bytes()),
        attributes: BTreeMap::new(),
    }
}

/// Returns whether the options select a record; `None` if they exclude all later records as well.
pub fn select(frame: &LogFrame, options: &LogOptions) -> Option<bool> {
    if options.until.is_some_and(|until| frame.time > until) {
        return None;
    }
    let wanted = match frame.output {
        OutputKind::Stdout => options.stdout,
        OutputKind::Stderr => options.stderr,
    };
    Some(wanted && options.since.is_none_or(|since| frame.time >= since))
}

#[cfg(test)]
mod tests;
