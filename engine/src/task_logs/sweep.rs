//! Measures the logs, and removes expired ones and the lines beyond the budget. All of it blocks.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, SeekFrom, Write};
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::Path;

use shoal_engine_sys::fs::{if_present, ignore_missing};
use shoal_runtime::logs::file::numbered;

use super::archive::{Archive, Generation, generations};
use super::budget::Budget;
use super::lacks_own_limit;
use super::plan::{Cut, LogFile, Owner, plan};
use crate::engine::Inner;
use crate::usage::task_of;

/// Space that a kept file counts at least. ext4 has one inode for so many bytes, and small logs must not use them up.
const LEAST_KEPT_BYTES: u64 = 16 << 10;

pub(super) fn sweep(inner: &Inner, is_disk_nearly_full: bool) -> io::Result<u64> {
    let archive = &inner.task_logs;
    let mut files = Vec::new();
    for (log, file) in archive.files()? {
        if inner.now().since(log.ended) >= archive.options.retention {
            archive.remove(&log, file.number)?;
        } else if let Some(mut file) = measure(&file, Owner::Service(log.service), false)? {
            file.bytes = file.bytes.max(LEAST_KEPT_BYTES);
            files.push(file);
        }
    }
    let disk = archive.disk()?;
    let Some(budget) = Budget::new(archive.options.budget, disk) else {
        return Ok(u64::MAX);
    };

    // The pressure may be one of inodes, or of the images' own disk, and no cut would help there.
    let is_disk_nearly_full = is_disk_nearly_full && disk.free_bytes < disk.margin();
    for (position, container) in inner.containers.all().into_iter().enumerate() {
        let counted = {
            let record = container.record();
            let counts = record.internal.has_log_budget || is_disk_nearly_full;
            let service = task_of(&record).map(|task| Owner::Service(task.service));
            let owner = service.unwrap_or(Owner::Container(position));
            let is_running = record.state.phase.has_process();
            (counts && lacks_own_limit(&record)).then_some((owner, is_running))
        };
        if let Some((owner, is_running)) = counted {
            for file in generations(&container.folder)? {
                files.extend(measure(&file, owner, is_running)?);
            }
        }
    }

    let used_bytes = files.iter().map(|file| file.bytes).sum();
    let limit_bytes = budget.limit(used_bytes, disk);
    // One damaged file must not save the others.
    let mut result = Ok(());
    for cut in plan(files, limit_bytes, budget.file_bytes()) {
        result = result.and(ignore_missing(apply(archive, &cut)));
    }
    result.map(|()| limit_bytes.saturating_sub(used_bytes))
}

/// Returns `None` if the file is gone, or has no lines to lose.
fn measure(file: &Generation, owner: Owner, is_running: bool) -> io::Result<Option<LogFile>> {
    let Some(metadata) = if_present(file.entry.metadata())?.filter(|file| file.len() > 0) else {
        return Ok(None);
    };
    Ok(Some(LogFile {
        log: file.entry.path().with_file_name(&file.log),
        number: file.number,
        owner,
        bytes: metadata.len(),
        modified: metadata.modified()?,
        is_written: is_running && file.number == 0,
    }))
}

fn apply(archive: &Archive, cut: &Cut) -> io::Result<()> {
    let LogFile { log, number, .. } = &cut.file;
    let archived = match cut.file.owner {
        Owner::Service(service) => archive.log_at(service, log),
        Owner::Container(_) => None,
    };
    match archived {
        Some(kept) if cut.kept_bytes == 0 => archive.remove(&kept, *number),
        None if cut.kept_bytes == 0 && *number > 0 => {
            fs::remove_file(numbered(log, *number, false))
        }
        // A shim may have the file open, or open it at any time.
        _ => shorten(log, *number, cut.kept_bytes),
    }
}

/// Empties a file, and puts the whole lines of its last bytes into an older generation. They pass through memory,
/// because the disk may be full. A line that is written in the moment between the last read and the truncation is lost.
fn shorten(log: &Path, number: u32, kept_bytes: u64) -> io::Result<()> {
    let path = numbered(log, number, false);
    let mut file = OpenOptions::new().read(true).write(true).open(path)?;
    let metadata = file.metadata()?;
    let mut end = Vec::new();
    file.seek(SeekFrom::Start(metadata.len().saturating_sub(kept_bytes)))?;
    file.read_to_end(&mut end)?;
    file.set_len(0)?;

    let first_end = end.iter().position(|byte| *byte == b'\n');
    let lines = first_end.map_or(&[][..], |first_end| &end[first_end + 1..]);
    if lines.is_empty() {
        return Ok(());
    }
    let mut older = File::options()
        .append(true)
        .create(true)
        .mode(0o640)
        .open(numbered(log, number + 1, false))?;
    older.write_all(lines)?;
    older.set_modified(metadata.modified()?)
}

pub(super) fn usage(inner: &Inner) -> io::Result<Vec<(String, u64)>> {
    let space = |file: &Generation| file.entry.metadata().map_or(0, |file| file.blocks() * 512);
    let mut names = BTreeMap::new();
    let mut usage = BTreeMap::<String, u64>::new();
    for container in inner.containers.all() {
        let task = task_of(&container.record());
        names.extend(
            task.iter()
                .map(|task| (task.service, task.service_name.clone())),
        );
        let name = task.map_or_else(|| container.name(), |task| task.service_name);
        let files = generations(&container.folder)?;
        *usage.entry(name).or_default() += files.iter().map(space).sum::<u64>();
    }
    for (log, file) in inner.task_logs.files()? {
        let name = names.get(&log.service).cloned();
        *usage
            .entry(name.unwrap_or_else(|| log.service.to_string()))
            .or_default() += space(&file);
    }
    Ok(usage.into_iter().collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortened_log_keeps_its_last_whole_lines_and_its_writer() {
        let folder = tempfile::tempdir().unwrap();
        let log = folder.path().join("id-json.log");
        let mut writer = File::options()
            .append(true)
            .create(true)
            .open(&log)
            .unwrap();
        writer.write_all(b"one\ntwo\nthree\nfour\n").unwrap();

        shorten(&log, 0, 13).unwrap();
        writer.write_all(b"five\n").unwrap();
        let read = |number| fs::read_to_string(numbered(&log, number, false)).unwrap();
        assert_eq!([read(1), read(0)], ["three\nfour\n", "five\n"]);
    }
}
