//! Finds the data that tasks keep in anonymous volumes, which no backup and no standby copy has.

use std::collections::BTreeSet;
use std::path::Path;

use shoal_engine_sys::fs::{Directory, FileKind, Metadata};
use shoal_proto::id::TaskId;
use shoal_proto::time::Timestamp;

use crate::container::Containers;

/// Number of names that a search examines. A larger tree counts as data.
const MOST_NAMES: usize = 10_000;
/// Each level holds a file descriptor. A deeper tree counts as data.
const DEEPEST: usize = 64;

impl Containers {
    /// Returns the sorted mount points of the tasks' writable anonymous volumes that have data. Empty files and the
    /// unchanged files of the image are no data. Blocks.
    pub fn anonymous_data(&self, tasks: &[TaskId]) -> Vec<String> {
        let mut found = BTreeSet::new();
        for container in self.inner.containers.all() {
            let record = container.record();
            let is_wanted = |task| tasks.contains(&task);
            if !record.internal.task.is_some_and(is_wanted) || record.state.started_at.is_zero() {
                continue;
            }

            for mount in &record.mounts {
                if mount.anonymous
                    && mount.writable
                    && let Some(folder) = self.inner.volumes.own_folder(&mount.volume)
                    && has_data(&folder, record.created, record.state.started_at)
                {
                    found.insert(mount.destination.clone());
                }
            }
        }
        Vec::from_iter(found)
    }
}

/// The times are those of the container.
fn has_data(folder: &Path, created: Timestamp, started: Timestamp) -> bool {
    let mut search = Search {
        created,
        started,
        names_left: MOST_NAMES,
    };
    Directory::open(folder).is_ok_and(|folder| search.finds_data(&folder, 0))
}

struct Search {
    created: Timestamp,
    started: Timestamp,
    names_left: usize,
}

impl Search {
    /// Passes over the names that the task removes meanwhile.
    fn finds_data(&mut self, folder: &Directory, depth: usize) -> bool {
        folder.entries().into_iter().flatten().any(|entry| {
            if self.names_left == 0 || depth > DEEPEST {
                return true;
            }
            self.names_left -= 1;

            match folder.stat(&entry.name) {
                Ok(Some(found)) if found.kind == FileKind::Directory => folder
                    .enter(&entry.name)
                    .is_ok_and(|inner| self.finds_data(&inner, depth + 1)),
                Ok(Some(found)) => self.is_data(&found),
                _ => false,
            }
        })
    }

    /// The files of the image keep their times of modification, and are in place before the start.
    fn is_data(&self, file: &Metadata) -> bool {
        let time = |(seconds, nanos): (i64, u32)| {
            let whole = seconds.saturating_mul(1_000_000_000);
            Timestamp(whole.saturating_add(nanos.into()))
        };
        let is_written = time(file.modified) >= self.created || time(file.changed) > self.started;
        file.kind == FileKind::File && file.size > 0 && is_written
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::time::{Duration, UNIX_EPOCH};

    use super::*;

    const CREATED: Timestamp = Timestamp::from_seconds(2000);
    const NEVER: Timestamp = Timestamp(i64::MAX);

    #[test]
    fn only_written_files_with_contents_are_data() {
        let volume = tempfile::tempdir().unwrap();
        let rows = volume.path().join("base/rows");
        std::fs::create_dir(volume.path().join("base")).unwrap();
        std::fs::write(&rows, "").unwrap();
        std::os::unix::fs::symlink("/etc", volume.path().join("link")).unwrap();
        assert!(!has_data(volume.path(), CREATED, CREATED));

        std::fs::write(&rows, "orders").unwrap();
        assert!(has_data(volume.path(), CREATED, NEVER));

        let built = UNIX_EPOCH + Duration::from_secs(1000);
        File::open(&rows).unwrap().set_modified(built).unwrap();
        assert!(!has_data(volume.path(), CREATED, NEVER), "of the image");
        assert!(has_data(volume.path(), CREATED, CREATED), "unpacked later");
    }
}
