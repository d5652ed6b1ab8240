//! The folder with the logs of removed containers.

use std::cmp::Reverse;
use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, DirBuilder, DirEntry};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shoal_engine_sys::fs::{if_present, ignore_missing};
use shoal_host::options::{EngineOptions, LogBudget, TaskLogOptions};
use shoal_proto::error::Failure;
use shoal_proto::id::{ServiceId, TaskId};
use shoal_proto::time::Timestamp;
use shoal_runtime::logs::file::numbered;

use super::budget::{Budget, Disk};
use super::lacks_own_limit;
use crate::container::logs::log_reader::{LogCursor, LogFormat};
use crate::container::logs::log_source::json_file;
use crate::container::record::Record;
use crate::usage::task_of;

/// The log of a task that has ended. Nodes send it to managers.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct EndedLog {
    pub service: ServiceId,
    pub task: TaskId,
    /// 0 in a global service.
    pub slot: u64,
    pub began: Timestamp,
    pub ended: Timestamp,
}

impl EndedLog {
    /// Returns `None` unless the container has run a task.
    pub(super) fn of(record: &Record) -> Option<Self> {
        let task = task_of(record).filter(|_| !record.state.started_at.is_zero())?;
        Some(Self {
            service: task.service,
            task: task.task,
            slot: task.slot.parse().unwrap_or(0),
            began: record.created,
            ended: record.state.finished_at.max(record.state.started_at),
        })
    }

    fn name(&self) -> String {
        let (task, slot) = (self.task, self.slot);
        format!("{task}.{slot}.{}.{}.log", self.began.0, self.ended.0)
    }

    fn parse(service: ServiceId, name: &str) -> Option<Self> {
        let mut parts = name.split('.');
        Some(Self {
            service,
            task: parts.next()?.parse().ok()?,
            slot: parts.next()?.parse().ok()?,
            began: Timestamp(parts.next()?.parse().ok()?),
            ended: Timestamp(parts.next()?.parse().ok()?),
        })
    }
}

/// The lines that a client wants. `None` sets no limit.
#[derive(Debug, Clone, Copy, Default)]
pub struct Wanted {
    pub since: Option<Timestamp>,
    pub tail: Option<usize>,
}

impl Wanted {
    pub(super) fn overlaps(self, log: &EndedLog) -> bool {
        self.since.is_none_or(|since| log.ended >= since)
    }
}

/// One file of a log.
pub(super) struct Generation {
    /// The name of the log's newest file.
    pub(super) log: String,
    pub(super) number: u32,
    pub(super) entry: DirEntry,
}

/// Lists the plain files of the logs in a folder. A missing folder has none.
pub(super) fn generations(folder: &Path) -> io::Result<Vec<Generation>> {
    let mut found = Vec::new();
    for entry in if_present(fs::read_dir(folder))?.into_iter().flatten() {
        let entry = entry?;
        let name = entry.file_name().to_string_lossy().into_owned();
        let rotated = name.rsplit_once('.');
        let rotated = rotated.and_then(|(log, number)| Some((log, number.parse().ok()?)));
        let (log, number) = rotated.unwrap_or((&name, 0));
        if Path::new(log).extension().is_some_and(|end| end == "log") {
            let log = log.to_owned();
            found.push(Generation { log, number, entry });
        }
    }
    Ok(found)
}

#[derive(Debug)]
pub(crate) struct Archive {
    folder: PathBuf,
    /// The folder of the containers, whose disk sets the budget.
    containers: PathBuf,
    pub(super) options: TaskLogOptions,
    /// The names in the folder, because a reader knows only the task.
    logs: Mutex<BTreeMap<TaskId, EndedLog>>,
    has_news: AtomicBool,
}

impl Archive {
    pub(crate) async fn open(options: &EngineOptions) -> Result<Self, Failure> {
        let archive = Self::new(&options.data_root, options.task_logs);
        shoal_kit::blocking::try_run(move || {
            // Containers do not depend on old logs.
            if let Err(error) = archive.load() {
                tracing::warn!(%error, "cannot list the logs of removed tasks");
            }
            Ok(archive)
        })
        .await
    }

    fn new(data_root: &Path, options: TaskLogOptions) -> Self {
        Self {
            folder: data_root.join("logs"),
            containers: data_root.join("containers"),
            options,
            logs: Mutex::default(),
            has_news: AtomicBool::new(false),
        }
    }

    fn load(&self) -> io::Result<()> {
        let files = self.files()?.into_iter();
        *self.logs.lock() = files.map(|(log, _)| (log.task, log)).collect();
        Ok(())
    }

    pub(super) fn files(&self) -> io::Result<Vec<(EndedLog, Generation)>> {
        let mut files = Vec::new();
        for folder in if_present(fs::read_dir(&self.folder))?
            .into_iter()
            .flatten()
        {
            let folder = folder?;
            let Ok(service) = folder.file_name().to_string_lossy().parse() else {
                continue;
            };
            let named = |file: Generation| Some((EndedLog::parse(service, &file.log)?, file));
            files.extend(generations(&folder.path())?.into_iter().filter_map(named));
        }
        Ok(files)
    }

    pub(crate) fn has_budget(&self) -> bool {
        self.options.budget != LogBudget::Off
    }

    pub(super) fn disk(&self) -> io::Result<Disk> {
        let disk = rustix::fs::statvfs(&self.containers)?;
        Ok(Disk {
            total_bytes: disk.f_blocks.saturating_mul(disk.f_frsize),
            free_bytes: disk.f_bavail.saturating_mul(disk.f_frsize),
        })
    }

    /// Returns the budget by which the shim rotates a container's log; `None` if only its options count. Blocks.
    pub(crate) fn rotation(&self, record: &Record) -> Option<Budget> {
        let is_covered = record.internal.has_log_budget && lacks_own_limit(record);
        Budget::new(self.options.budget, is_covered.then(|| self.disk())?.ok()?)
    }

    pub(super) fn path(&self, log: &EndedLog) -> PathBuf {
        self.folder.join(log.service.to_string()).join(log.name())
    }

    pub(super) fn get(&self, task: TaskId) -> Option<EndedLog> {
        self.logs.lock().get(&task).copied()
    }

    pub(super) fn services(&self) -> BTreeSet<ServiceId> {
        self.logs.lock().values().map(|log| log.service).collect()
    }

    pub(super) fn take_news(&self) -> bool {
        self.has_news.swap(false, Ordering::Relaxed)
    }

    /// Takes the log of a container that is being removed. A failure is only logged, because the removal may be
    /// needed to free the disk. Blocks.
    pub(crate) fn keep(&self, record: &Record, folder: &Path) {
        let is_kept = self.has_budget() && !self.options.retention.is_zero();
        if let Some(log) = EndedLog::of(record).filter(|_| is_kept && lacks_own_limit(record))
            && let Err(error) = self.take(log, &json_file(folder, &record.id))
        {
            tracing::warn!(container = record.name, %error, "cannot keep the log of a removed task");
        }
    }

    fn take(&self, log: EndedLog, source: &Path) -> io::Result<()> {
        let mut files = generations(source.parent().unwrap_or(source))?;
        let is_empty = |file: &Generation| file.entry.metadata().is_ok_and(|file| file.len() == 0);
        if files.iter().all(is_empty) {
            return Ok(());
        }

        let target = self.path(&log);
        let folder = target.parent().unwrap_or(&target);
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(folder)?;
        // After a crash, the newest lines are the ones to have.
        files.sort_by_key(|file| file.number);
        let moved = files.iter().try_for_each(|file| {
            let to = numbered(&target, file.number, false);
            match fs::rename(file.entry.path(), &to) {
                Err(error) if error.kind() == io::ErrorKind::CrossesDevices => {
                    fs::copy(file.entry.path(), &to).map(drop)
                }
                renamed => renamed,
            }
        });
        self.logs.lock().insert(log.task, log);
        self.has_news.store(true, Ordering::Relaxed);
        moved
    }

    /// Returns the logs of a service that may have wanted lines. Blocks.
    pub(super) fn select(&self, service: ServiceId, wanted: Wanted) -> io::Result<Vec<EndedLog>> {
        let is_wanted = |log: &&EndedLog| log.service == service && wanted.overlaps(log);
        let mut logs = Vec::from_iter(self.logs.lock().values().filter(is_wanted).copied());
        let Some(mut missing) = wanted.tail else {
            return Ok(logs);
        };

        // The newest logs have enough lines since `oldest`, so logs that ended before have none of the last ones.
        logs.sort_by_key(|log| Reverse(log.ended));
        let mut oldest = Timestamp(i64::MAX);
        for log in &logs {
            if missing == 0 {
                break;
            }
            let mut cursor = LogCursor::from_start(&self.path(log), LogFormat::JsonLines)?;
            missing -= cursor.skip_to_tail(missing)?;
            oldest = oldest.min(log.began);
        }
        logs.retain(|log| log.ended >= oldest);
        Ok(logs)
    }

    /// Removes one file of a log. Blocks.
    pub(super) fn remove(&self, log: &EndedLog, number: u32) -> io::Result<()> {
        let newest = self.path(log);
        ignore_missing(fs::remove_file(numbered(&newest, number, false)))?;
        if number == 0 {
            // A task whose container was created again has two logs.
            if let Entry::Occupied(known) = self.logs.lock().entry(log.task)
                && known.get() == log
            {
                known.remove();
            }
            // This fails while the service has other logs.
            let _ = newest.parent().map(fs::remove_dir);
        }
        Ok(())
    }

    /// Returns the log whose newest file has this path.
    pub(super) fn log_at(&self, service: ServiceId, path: &Path) -> Option<EndedLog> {
        let name = path.strip_prefix(&self.folder).ok()?.file_name()?;
        EndedLog::parse(service, name.to_str()?)
    }

    pub(super) fn forget_service(&self, service: ServiceId) -> io::Result<()> {
        // A log that is kept meanwhile brings the service back, so it is removed the next time.
        self.logs.lock().retain(|_, log| log.service != service);
        ignore_missing(fs::remove_dir_all(self.folder.join(service.to_string())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn log(service: &str, began: i64, ended: i64) -> EndedLog {
        EndedLog {
            service: ServiceId::from_bits(service.len() as u128),
            task: TaskId::from_bits((began * 100 + ended).unsigned_abs().into()),
            slot: 2,
            began: Timestamp(began),
            ended: Timestamp(ended),
        }
    }

    /// Returns an archive in which each log has two files with one line each.
    fn archive(root: &Path, logs: &[EndedLog]) -> Archive {
        let archive = Archive::new(root, TaskLogOptions::default());
        let source = root.join("id-json.log");
        for log in logs {
            for number in 0..2 {
                fs::write(numbered(&source, number, false), "{}\n").unwrap();
            }
            archive.take(*log, &source).unwrap();
        }
        archive
    }

    #[test]
    fn the_next_daemon_finds_the_logs_until_their_service_is_forgotten() {
        let root = tempfile::tempdir().unwrap();
        let logs = [log("web", 1, 2), log("db", 1, 3)];
        let first = archive(root.path(), &logs);
        first.forget_service(logs[1].service).unwrap();
        fs::write(root.path().join("logs/notes.txt"), "").unwrap();

        let next = archive(root.path(), &[]);
        next.load().unwrap();
        assert_eq!(next.get(logs[0].task), Some(logs[0]));
        assert_eq!(next.services(), first.services());
        assert_eq!(next.files().unwrap().len(), 2);
    }

    #[test]
    fn a_new_plain_container_without_its_own_limit_is_rotated() {
        let root = tempfile::tempdir().unwrap();
        fs::create_dir(root.path().join("containers")).unwrap();
        let mut archive = archive(root.path(), &[]);
        let mut record = crate::container::record::tests::record("id", "plain");
        record.host_config.log_config.kind = "json-file".to_owned();
        assert_eq!(archive.rotation(&record), None, "older than the budget");

        record.internal.has_log_budget = true;
        assert!(archive.rotation(&record).is_some());

        let mut limited = record.clone();
        let options = &mut limited.host_config.log_config.config;
        options.insert("max-size".to_owned(), "-1".to_owned());
        assert_eq!(archive.rotation(&limited), None);

        archive.options.budget = LogBudget::Off;
        assert_eq!(archive.rotation(&record), None);
    }

    #[test]
    fn an_empty_log_is_not_kept() {
        let root = tempfile::tempdir().unwrap();
        let archive = archive(root.path(), &[]);
        let source = root.path().join("id-json.log");
        fs::write(&source, "").unwrap();
        archive.take(log("web", 1, 2), &source).unwrap();
        assert!(archive.services().is_empty());
    }

    #[test]
    fn only_logs_that_may_have_wanted_lines_are_selected() {
        let root = tempfile::tempdir().unwrap();
        let times = [(1, 2), (3, 6), (5, 8), (9, 10)];
        let mut logs = Vec::from(times.map(|(began, ended)| log("web", began, ended)));
        logs.push(log("db", 1, 20));
        let archive = archive(root.path(), &logs);

        let count = |since: Option<i64>, tail| {
            let since = since.map(Timestamp);
            let found = archive.select(logs[0].service, Wanted { since, tail });
            found.unwrap().len()
        };
        assert_eq!([count(None, None), count(Some(7), None)], [4, 2]);
        let of_tails = [0, 2, 3, 100].map(|tail| count(None, Some(tail)));
        assert_eq!(of_tails, [0, 1, 3, 4]);
    }
}
