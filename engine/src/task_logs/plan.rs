//! Chooses the files of logs that lose their lines.
//!
//! ## Design notes
//! The logs of one service count as one. Otherwise a crash loop, with thousands of small logs, would push out the one
//! larger log of a quiet service.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap};
use std::path::PathBuf;
use std::time::SystemTime;

use shoal_proto::id::ServiceId;

/// The logs of one owner count as one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Owner {
    Service(ServiceId),
    /// A plain container, by its position in the sweep's list.
    Container(usize),
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct LogFile {
    /// The newest file of the log.
    pub(super) log: PathBuf,
    /// 0 for the newest file, and higher for older ones.
    pub(super) number: u32,
    pub(super) owner: Owner,
    pub(super) bytes: u64,
    pub(super) modified: SystemTime,
    /// Whether a running container appends to the file.
    pub(super) is_written: bool,
}

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Cut {
    pub(super) file: LogFile,
    /// Size of the file's end that stays.
    pub(super) kept_bytes: u64,
}

/// Returns the cuts that bring the files within the limit, or as far as one cut of each file can. `file_bytes` is the
/// size of a rotated file.
pub(super) fn plan(files: Vec<LogFile>, limit_bytes: u64, file_bytes: u64) -> Vec<Cut> {
    let mut total: u64 = files.iter().map(|file| file.bytes).sum();
    if total <= limit_bytes {
        return Vec::new();
    }

    let is_unrotated = |file: &LogFile| file.bytes > 2 * file_bytes;
    let mut owners = BTreeMap::<Owner, Vec<LogFile>>::new();
    for file in files {
        owners.entry(file.owner).or_default().push(file);
    }
    let mut sizes = BinaryHeap::new();
    for (owner, files) in &mut owners {
        // The last file is cut first.
        files.sort_by_key(|file| {
            let size = file.is_written.then_some(Reverse(file.bytes));
            Reverse((
                !is_unrotated(file),
                size,
                file.modified,
                Reverse(file.number),
            ))
        });
        sizes.push((files.iter().map(|file| file.bytes).sum::<u64>(), *owner));
    }

    let mut cuts = Vec::new();
    while total > limit_bytes
        && let Some((size, owner)) = sizes.pop()
        && let Some(file) = owners.get_mut(&owner).and_then(Vec::pop)
    {
        let kept_bytes = match file.is_written || is_unrotated(&file) {
            true => file_bytes.min(file.bytes / 2),
            false => 0,
        };
        total -= file.bytes - kept_bytes;
        sizes.push((size - (file.bytes - kept_bytes), owner));
        cuts.push(Cut { file, kept_bytes });
    }
    cuts
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const FILE: u64 = 10;

    /// The first letter of a log names its service.
    fn file(log: &str, number: u32, bytes: u64, second: u64) -> LogFile {
        LogFile {
            log: log.into(),
            number,
            owner: Owner::Service(ServiceId::from_bits(log.as_bytes()[0].into())),
            bytes,
            modified: SystemTime::UNIX_EPOCH + Duration::from_secs(second),
            is_written: log.ends_with('!') && number == 0,
        }
    }

    fn cuts(files: &[LogFile], limit: u64) -> Vec<String> {
        let shown = |cut: Cut| {
            let LogFile { log, number, .. } = cut.file;
            format!("{}.{number} keeps {}", log.display(), cut.kept_bytes)
        };
        Vec::from_iter(plan(files.to_vec(), limit, FILE).into_iter().map(shown))
    }

    #[test]
    fn the_largest_log_loses_its_oldest_files() {
        let files = [
            file("quiet", 0, 8, 1),
            file("noisy!", 0, 4, 9),
            file("noisy!", 1, 10, 9),
            file("noisy!", 3, 10, 7),
            file("noisy!", 2, 10, 7),
        ];
        assert_eq!(cuts(&files, 42), [""; 0]);
        assert_eq!(cuts(&files, 25), ["noisy!.3 keeps 0", "noisy!.2 keeps 0"]);
    }

    #[test]
    fn a_crash_loop_does_not_push_out_a_quiet_service() {
        let mut files = Vec::from_iter((10..30).map(|run| file(&format!("crash{run}"), 0, 1, run)));
        files.push(file("quiet", 0, 8, 1));
        assert_eq!(cuts(&files, 26), ["crash10.0 keeps 0", "crash11.0 keeps 0"]);
    }

    #[test]
    fn each_plain_container_pays_for_its_own_log() {
        let plain = |position, file| LogFile {
            owner: Owner::Container(position),
            ..file
        };
        let files = [
            file("service", 0, 8, 1),
            plain(0, file("quiet", 0, 8, 2)),
            plain(1, file("noisy!", 0, 4, 9)),
            plain(1, file("noisy!", 1, 10, 8)),
        ];
        assert_eq!(cuts(&files, 25), ["noisy!.1 keeps 0"]);
    }

    #[test]
    fn a_running_task_keeps_its_newest_lines() {
        let files = [
            file("a1!", 0, 2, 1),
            file("a2!", 0, 8, 2),
            file("a3", 0, 3, 5),
        ];
        assert_eq!(cuts(&files, 6), ["a3.0 keeps 0", "a2!.0 keeps 4"]);
    }

    #[test]
    fn a_file_that_was_never_rotated_is_shortened_first() {
        let files = [file("a1", 0, 5, 1), file("a2!", 0, 900, 2)];
        assert_eq!(cuts(&files, 50), ["a2!.0 keeps 10"]);
    }

    #[test]
    fn a_smaller_service_never_pays_for_a_larger_one() {
        let files = [file("a!", 0, 20, 2), file("b", 0, 3, 1)];
        assert_eq!(cuts(&files, 5), ["a!.0 keeps 10"]);
    }
}
