//! Finds the place of a time in a log file by bisection.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use shoal_proto::time::Timestamp;
use shoal_runtime::logs::local;

use super::{LogFormat, decode, frame_of};
use crate::container::api::LogFrame;

/// Bytes in one look at the file. The larger look serves the parts of long lines.
const LOOKS: [usize; 2] = [8 << 10, 256 << 10];

/// Returns the offset of a record shortly before the first one since a time; `None` if the file may begin with that one.
pub(super) fn offset(file: &File, format: LogFormat, since: Timestamp) -> io::Result<Option<u64>> {
    let Some(mut older) = old_record(file, format, 0, since)? else {
        return Ok(None);
    };
    let mut end = file.metadata()?.len();
    while end.saturating_sub(older) > LOOKS[0] as u64 {
        let middle = older.midpoint(end);
        match old_record(file, format, middle, since)? {
            Some(start) => older = start,
            None => end = middle,
        }
    }
    Ok(Some(older))
}

/// Returns the start of the first record after an offset, if the records there prove that all earlier ones are older
/// than a time.
fn old_record(
    file: &File,
    format: LogFormat,
    offset: u64,
    since: Timestamp,
) -> io::Result<Option<u64>> {
    for size in LOOKS {
        let mut block = vec![0; size];
        let length = file.read_at(&mut block, offset)?;
        let Some((start, frames)) = records(&block[..length], format) else {
            continue;
        };
        // The parts of a long line have its first time. Each of the two streams may end such a line here.
        let ends = frames.iter().filter(|frame| frame.data.ends_with(b"\n"));
        if ends.count() > 2 {
            let is_old = frames.iter().all(|frame| frame.time < since);
            return Ok(is_old.then_some(offset + start as u64));
        }
    }
    Ok(None)
}

/// Returns the whole records of a block, and the start of the first.
fn records(block: &[u8], format: LogFormat) -> Option<(usize, Vec<LogFrame>)> {
    match format {
        LogFormat::JsonLines => {
            let start = memchr::memchr(b'\n', block)? + 1;
            let lines = block[start..].split(|byte| *byte == b'\n');
            Some((start, lines.filter_map(decode).collect()))
        }
        LogFormat::Local => {
            let start = local::first_start(block)?;
            let mut rest = &block[start..];
            let frames = std::iter::from_fn(|| {
                let range = local::split(rest).ok()??;
                let record = local::decode(&rest[range.clone()])?;
                rest = &rest[local::whole(&range)..];
                Some(frame_of(record))
            });
            Some((start, frames.collect()))
        }
    }
}
