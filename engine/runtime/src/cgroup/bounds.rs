//! Reads and writes single bounds of a cgroup that contains containers.

use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::tree::{Cgroup, Layout, counter};

/// cgroup v1 shows a missing limit of memory as a number above this one.
const UNLIMITED: u64 = 1 << 62;

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Bound {
    /// The limit of memory, in bytes.
    Memory,
    /// The limit of processes and threads.
    Processes,
    /// The bytes that the kernel reclaims last. Only cgroup v2 has this bound.
    Protection,
}

impl Cgroup {
    /// Returns the file of a bound, and the word for its absence.
    fn file_of(&self, bound: Bound) -> (PathBuf, &'static str) {
        let (controller, file, absent) = match (bound, self.layout()) {
            (Bound::Memory, Layout::V1(_)) => ("memory", "memory.limit_in_bytes", "-1"),
            (Bound::Memory, Layout::V2(_)) => ("memory", "memory.max", "max"),
            (Bound::Processes, _) => ("pids", "pids.max", "max"),
            (Bound::Protection, _) => ("memory", "memory.low", "0"),
        };
        (self.directory(controller).join(file), absent)
    }

    /// Returns `None` if the bound is not set.
    ///
    /// # Errors
    /// Fails if the cgroup does not exist, or lacks the controller.
    pub fn bound(&self, bound: Bound) -> io::Result<Option<u64>> {
        let (file, absent) = self.file_of(bound);
        let text = std::fs::read_to_string(file)?;
        let value = (text.trim() != absent).then(|| text.trim().parse().unwrap_or(u64::MAX));
        Ok(value.filter(|value| bound != Bound::Memory || *value < UNLIMITED))
    }

    /// Sets or removes a bound. Blocks while the kernel reclaims memory.
    ///
    /// # Errors
    /// Fails if the kernel refuses the value.
    pub fn set_bound(&self, bound: Bound, value: Option<u64>) -> io::Result<()> {
        let (file, absent) = self.file_of(bound);
        let text = value.map_or_else(|| absent.to_owned(), |value| value.to_string());
        std::fs::write(file, text)
    }

    /// Returns the present use of a bounded resource. Memory does not include the page cache that the kernel reclaims
    /// first.
    pub fn used(&self, bound: Bound) -> Option<u64> {
        let (usage, cache) = match (bound, self.layout()) {
            (Bound::Processes, _) => return number(&self.directory("pids").join("pids.current")),
            (_, Layout::V1(_)) => ("memory.usage_in_bytes", "total_inactive_file"),
            (_, Layout::V2(_)) => ("memory.current", "inactive_file"),
        };
        let folder = self.directory("memory");
        let stat = std::fs::read_to_string(folder.join("memory.stat")).ok()?;
        Some(number(&folder.join(usage))?.saturating_sub(counter(&stat, cache)))
    }
}

pub(super) fn number(file: &Path) -> Option<u64> {
    std::fs::read_to_string(file).ok()?.trim().parse().ok()
}
