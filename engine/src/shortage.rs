//! Tells whether the machine, or its containers together, run out of memory or processes.

use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicI64, AtomicU64, Ordering};
use std::time::Duration;

use shoal_proto::time::Timestamp;
use shoal_runtime::cgroup::Cgroup;
use shoal_runtime::cgroup::bounds::Bound;
use shoal_runtime::cgroup::tree::counter;

use crate::{Engine, oom, reserve};

/// Time for which a kill counts as a shortage.
const REMEMBERED: Duration = Duration::from_hours(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Shortages {
    /// Whether the kernel has killed a process within the last hour because the node had no memory left.
    pub of_memory: bool,
    /// Whether only few further processes can start.
    pub of_processes: bool,
}

/// The engine's knowledge of earlier shortages.
#[derive(Debug)]
pub(crate) struct History {
    /// Has the time of the last kill, for the next daemon.
    file: PathBuf,
    last_kill: AtomicI64,
    /// The kernel's count of all its kills at the last look.
    machine_kills: AtomicU64,
    lacks_processes: AtomicBool,
}

impl History {
    pub(crate) fn open(exec_root: &Path) -> Self {
        let file = exec_root.join("last-shortage");
        let last_kill = number(&file).unwrap_or(0);
        Self {
            file,
            last_kill: AtomicI64::new(last_kill),
            machine_kills: AtomicU64::new(0),
            lacks_processes: AtomicBool::new(false),
        }
    }

    /// Records that the kernel has killed a process of a container or a build step because the node had no memory left.
    pub(crate) fn note_kill(&self, at: Timestamp) {
        self.last_kill.store(at.0, Ordering::Relaxed);
        if let Err(error) = std::fs::write(&self.file, at.0.to_string()) {
            tracing::warn!(%error, "cannot record that the node has run out of memory");
        }
    }

    fn has_recent_kill(&self, now: Timestamp) -> bool {
        let at = Timestamp(self.last_kill.load(Ordering::Relaxed));
        // A clock that was set back must not prolong the hour by more than another one.
        !at.is_zero() && now.since(at).max(at.since(now)) < REMEMBERED
    }
}

impl Engine {
    /// Reads a few small files of the kernel, and after a kill one more for each container.
    pub fn shortages(&self) -> Shortages {
        let inner = self.inner();
        let history = &inner.shortages;
        let vmstat = std::fs::read_to_string("/proc/vmstat").unwrap_or_default();
        let kills = counter(&vmstat, "oom_kill");
        if history.machine_kills.swap(kills, Ordering::Relaxed) != kills {
            oom::survey(inner);
        }

        let parent = reserve::parent(inner);
        let of_cgroups = parent.iter().flat_map(Cgroup::lineage);
        let of_cgroups = of_cgroups.filter_map(|cgroup| {
            let limit = cgroup.bound(Bound::Processes).ok()??;
            Some((cgroup.used(Bound::Processes)?, limit))
        });
        let mut all = of_cgroups.chain(machine_threads().zip(most_threads()));
        let has_lacked = history.lacks_processes.load(Ordering::Relaxed);
        let of_processes = all.any(|(used, limit)| are_few_left(used, limit, has_lacked));
        history
            .lacks_processes
            .store(of_processes, Ordering::Relaxed);

        Shortages {
            of_memory: history.has_recent_kill(inner.now()),
            of_processes,
        }
    }
}

/// The shortage begins at 90 % and ends at 80 %, so that a hovering number does not raise it again and again.
fn are_few_left(used: u64, limit: u64, has_lacked: bool) -> bool {
    limit.saturating_sub(used) <= limit / if has_lacked { 5 } else { 10 }
}

fn number<T: std::str::FromStr>(file: impl AsRef<Path>) -> Option<T> {
    std::fs::read_to_string(file).ok()?.trim().parse().ok()
}

fn machine_threads() -> Option<u64> {
    let load = std::fs::read_to_string("/proc/loadavg").ok()?;
    load.split(['/', ' ']).nth(4)?.parse().ok()
}

/// Returns the memory that the kernel keeps free at all times.
pub(crate) fn least_free_bytes() -> u64 {
    number("/proc/sys/vm/min_free_kbytes").map_or(0, |kibibytes: u64| kibibytes << 10)
}

/// Returns how many processes and threads the machine can have.
pub(crate) fn most_threads() -> Option<u64> {
    let ids: u64 = number("/proc/sys/kernel/pid_max")?;
    Some(ids.min(number("/proc/sys/kernel/threads-max")?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_kill_counts_for_an_hour_also_after_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let at = |minutes: i64| Timestamp::from_seconds(minutes * 60);
        let first = History::open(folder.path());
        assert!(!first.has_recent_kill(at(1)));

        first.note_kill(at(100));
        for history in [first, History::open(folder.path())] {
            let recent = [30, 100, 159, 160].map(|now| history.has_recent_kill(at(now)));
            assert_eq!(recent, [false, true, true, false]);
        }
    }

    #[test]
    fn a_shortage_of_processes_ends_later_than_it_begins() {
        let few =
            |has_lacked| [790, 850, 900, 2000].map(|used| are_few_left(used, 1000, has_lacked));
        assert_eq!(few(false), [false, false, true, true]);
        assert_eq!(few(true), [false, true, true, true]);
        assert!(machine_threads().unwrap() < most_threads().unwrap());
    }
}
