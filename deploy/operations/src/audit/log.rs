//! The audit log of one daemon. Requests add entries to a queue, and a background task writes them.
//!
//! ## Design notes
//! Each outcome has its own queue and files. A caller without rights can cause any number of refusals, and these must
//! not push out the changes.
//!
//! No request waits for the disk: an operator needs the API most when the disk is full.

use std::io::{self, Read as _};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use shoal_api_types::{AuditEntry, AuditList, AuditOutcome};
use tokio::sync::Notify;

use super::files::Files;
use super::selection::Selection;

const FILE_LIMIT_BYTES: u64 = 2 << 20;
/// Time in which entries gather for one write.
const WRITE_PAUSE: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub struct AuditLog {
    /// In the order of [`AuditOutcome::ALL`].
    journals: [Journal; 3],
    has_entries: Notify,
}

/// The entries with one outcome.
#[derive(Debug)]
struct Journal {
    /// Locked before `queue`, and for as long as lines move from there to the files.
    files: Mutex<Files>,
    queue: Mutex<Queue>,
    queue_limit_bytes: u64,
}

#[derive(Debug, Default)]
struct Queue {
    lines: Vec<u8>,
    /// Number of entries that did not fit, and the last of them.
    lost: Option<(u64, AuditEntry)>,
    /// Error of the last write; `None` if it has succeeded.
    error: Option<String>,
}

impl AuditLog {
    pub fn new(folder: &Path) -> Self {
        Self::with_limit(folder, FILE_LIMIT_BYTES)
    }

    fn with_limit(folder: &Path, file_limit_bytes: u64) -> Self {
        let journal = |outcome: AuditOutcome| Journal {
            files: Mutex::new(Files {
                folder: folder.to_owned(),
                name: outcome.into_str(),
                file_limit_bytes,
            }),
            queue: Mutex::default(),
            queue_limit_bytes: file_limit_bytes / 2,
        };

        Self {
            journals: AuditOutcome::ALL.map(journal),
            has_entries: Notify::new(),
        }
    }

    pub fn add(&self, entry: AuditEntry) {
        self.journals[entry.outcome as usize].add(entry);
        self.has_entries.notify_one();
    }

    /// Writes entries until `server` has ended, and then writes the remaining ones.
    pub async fn write_during(self: Arc<Self>, server: impl Future<Output = ()>) {
        let writing = async {
            loop {
                self.has_entries.notified().await;
                while !self.write_off_thread().await {
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
                tokio::time::sleep(WRITE_PAUSE).await;
            }
        };

        tokio::select! {
            () = server => {}
            () = writing => {}
        }
        self.write_off_thread().await;
    }

    async fn write_off_thread(self: &Arc<Self>) -> bool {
        let log = Arc::clone(self);
        matches!(
            tokio::task::spawn_blocking(move || log.write()).await,
            Ok(true)
        )
    }

    /// Returns whether nothing is left to try again.
    fn write(&self) -> bool {
        !self
            .journals
            .each_ref()
            .map(Journal::write)
            .contains(&false)
    }

    /// Returns the newest entries of a selection, including those that are not written yet. Blocks.
    pub fn read(&self, selection: &Selection) -> AuditList {
        let mut list = AuditList::default();

        for (outcome, journal) in AuditOutcome::ALL.into_iter().zip(&self.journals) {
            if let Some(error) = &journal.queue.lock().error {
                list.warnings
                    .push(format!("cannot write the audit log: {error}"));
            }
            if selection.has_outcome(outcome)
                && let Err(error) = journal.read(selection, &mut list.entries)
            {
                list.warnings
                    .push(format!("cannot read the audit log: {error}"));
            }
        }

        list.warnings.sort();
        list.warnings.dedup();
        selection.keep_newest(&mut list.entries);
        list
    }
}

impl Journal {
    fn add(&self, entry: AuditEntry) {
        let line = line_of(&entry);
        let mut queue = self.queue.lock();

        if (queue.lines.len() + line.len()) as u64 <= self.queue_limit_bytes {
            queue.lines.extend(line);
        } else {
            let earlier = queue.lost.take().map_or(0, |(count, _)| count);
            queue.lost = Some((earlier + 1, entry));
        }
    }

    /// Returns whether nothing is left to try again.
    fn write(&self) -> bool {
        let files = self.files.lock();
        let lines = self.queue.lock().lines.clone();
        if lines.is_empty() {
            return true;
        }

        if let Err(error) = files.append(&lines) {
            if self.queue.lock().error.replace(error.to_string()).is_none() {
                tracing::warn!(%error, folder = %files.folder.display(), "cannot write the audit log");
            }
            return false;
        }

        let mut queue = self.queue.lock();
        let gap = queue.gap();
        *queue = Queue {
            lines: [&queue.lines[lines.len()..], &gap].concat(),
            ..Queue::default()
        };
        gap.is_empty()
    }

    fn read(&self, selection: &Selection, found: &mut Vec<AuditEntry>) -> io::Result<()> {
        let files = self.files.lock();
        let snapshot = files.snapshot();
        let queue = self.queue.lock();
        let mut lines = [queue.lines.as_slice(), &queue.gap()].concat();
        drop((queue, files));

        let enough = found.len() + selection.limit;
        found.extend(newest_first(&lines, selection).take(selection.limit));

        for mut file in snapshot? {
            let missing = enough - found.len();
            if missing == 0 {
                break;
            }
            lines.clear();
            file.read_to_end(&mut lines)?;
            found.extend(newest_first(&lines, selection).take(missing));
        }
        Ok(())
    }
}

impl Queue {
    /// Returns the line that stands for the lost entries; empty if none was lost.
    fn gap(&self) -> Vec<u8> {
        let Some((count, last)) = &self.lost else {
            return Vec::new();
        };

        line_of(&AuditEntry {
            time: last.time.clone(),
            node: last.node.clone(),
            action: "audit.gap".to_owned(),
            outcome: last.outcome,
            reason: format!("{count} entries were lost because the disk did not take them"),
            ..AuditEntry::default()
        })
    }
}

fn line_of(entry: &AuditEntry) -> Vec<u8> {
    format!("{}\n", serde_json::json!(entry)).into_bytes()
}

/// Skips the lines that a crash has cut short.
fn newest_first(lines: &[u8], selection: &Selection) -> impl Iterator<Item = AuditEntry> {
    lines
        .rsplit(|byte| *byte == b'\n')
        .filter_map(|line| serde_json::from_slice(line).ok())
        .filter(|entry| selection.matches(entry))
}

#[cfg(test)]
mod tests;
