//! Keeps memory and processes for the host, by limits on the cgroup that contains all containers. The same cgroup
//! passes the containers' memory reservations on, because the kernel protects no cgroup more than its parent.
//!
//! ## Design notes
//! Operators, systemd and other daemons may set these bounds, too. So the engine notes each value that it writes in the
//! exec root, and changes only a bound that is unset or still has that value. The first container creates the cgroup,
//! and the bounds follow at once.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use shoal_host::options::{EngineOptions, HostReserve};
use shoal_proto::error::Failure;
use shoal_runtime::cgroup::Cgroup;
use shoal_runtime::cgroup::bounds::Bound;
use tokio::sync::Notify;

use crate::container::cgroup::cgroup_parent;
use crate::container::record::write_atomically;
use crate::engine::Inner;
use crate::{Engine, shortage, stats};

/// An empty file in data roots that have the reserve by default. An older node may safely use nearly all its memory.
const BY_DEFAULT: &str = "host-reserve";
/// The file in the exec root with the values that the engine has written.
const WRITTEN: &str = "cgroup-parent.json";
/// The kernel rounds bounds to pages, and a MiB is a whole number of pages of any size.
const MIB: u64 = 1 << 20;
/// An option that leaves containers less memory is a mistake.
const LEAST_LIMIT: u64 = 64 * MIB;
/// Shortest time between two reviews, each of which reads the records of all containers.
const REST: Duration = Duration::from_millis(500);
/// Time after which a limit that had to wait is tried again.
const RETRY: Duration = Duration::from_mins(1);

#[derive(Debug)]
pub(crate) struct Reserve {
    /// The host's share of the memory; `None` if it keeps neither memory nor processes.
    bytes: Option<u64>,
    /// A virtual machine can get more memory while it runs.
    machine_bytes: AtomicU64,
    written: Mutex<BTreeMap<Bound, u64>>,
    changed: Notify,
}

/// The memory that all containers may use together.
#[derive(Debug, Clone, Copy)]
pub struct SharedMemory {
    /// The lowest limit, whoever has set it; `None` if there is only the machine's size.
    pub limit_bytes: Option<u64>,
    /// Whether there is no limit, although nobody has chosen that.
    pub lacks_reserve: bool,
}

impl Engine {
    /// Returns the size of the machine's memory in bytes.
    pub fn memory_bytes(&self) -> u64 {
        self.inner().reserve.machine_bytes()
    }

    /// Blocks briefly.
    pub fn shared_memory(&self) -> SharedMemory {
        let inner = self.inner();
        let parent = parent(inner);
        let is_excluded = parent.as_ref().is_none_or(|one| is_excluded(inner, one));
        let planned = inner.reserve.memory_limit().filter(|_| !is_excluded);

        let lineage = parent.iter().flat_map(Cgroup::lineage);
        let set = lineage.filter_map(|cgroup| cgroup.bound(Bound::Memory).ok()?);
        let limit_bytes = set.chain(planned).min();
        SharedMemory {
            limit_bytes,
            lacks_reserve: limit_bytes.is_none() && inner.options.host_reserve.is_none(),
        }
    }
}

/// Gives a new data root the reserve by default.
pub(crate) fn mark_as_new(data_root: &Path) -> io::Result<()> {
    write_atomically(&data_root.join(BY_DEFAULT), b"", 0o600)
}

pub(crate) fn check(options: &EngineOptions) -> Result<(), Failure> {
    let Some(HostReserve::Bytes(bytes)) = options.host_reserve else {
        return Ok(());
    };
    let machine = stats::host_memory();
    if machine.saturating_sub(bytes) >= LEAST_LIMIT {
        return Ok(());
    }
    Err(Failure::invalid(format!(
        "host-reserve leaves containers less than {} MiB of this machine's {} MiB: choose a smaller size",
        LEAST_LIMIT / MIB,
        machine / MIB
    )))
}

impl Reserve {
    pub(crate) fn open(options: &EngineOptions) -> Self {
        let machine_bytes = stats::host_memory();
        let is_default = options.data_root.join(BY_DEFAULT).exists();
        let usual = usual_bytes(machine_bytes, shortage::least_free_bytes());
        let bytes = match options.host_reserve {
            Some(HostReserve::Bytes(bytes)) => Some(bytes),
            Some(HostReserve::Auto) => Some(usual),
            Some(HostReserve::Off) => None,
            None => is_default.then_some(usual),
        };

        // Without the file, all bounds count as those of others, which is the safe side.
        let written = std::fs::read(options.exec_root.join(WRITTEN)).ok();
        let written = written.and_then(|bytes| serde_json::from_slice(&bytes).ok());
        Self {
            bytes: bytes.filter(|bytes| *bytes < machine_bytes),
            machine_bytes: machine_bytes.into(),
            written: Mutex::new(written.unwrap_or_default()),
            changed: Notify::new(),
        }
    }

    /// Asks for a review of the bounds, because a container has started or ended.
    pub(crate) fn review(&self) {
        self.changed.notify_one();
    }

    fn machine_bytes(&self) -> u64 {
        self.machine_bytes.load(Ordering::Relaxed)
    }

    /// Returns whether the size of the machine's memory has changed.
    fn measure_again(&self) -> bool {
        let bytes = stats::host_memory();
        bytes > 0 && self.machine_bytes.swap(bytes, Ordering::Relaxed) != bytes
    }

    fn memory_limit(&self) -> Option<u64> {
        let bytes = self.machine_bytes().saturating_sub(self.bytes?);
        Some(bytes / MIB * MIB).filter(|bytes| *bytes > 0)
    }

    fn process_limit(&self) -> Option<u64> {
        self.bytes
            .and_then(|_| shortage::most_threads())
            .map(process_limit)
    }
}

/// The kernel keeps up to one and a half times `least_free` unused. On a small machine, it would take them from the
/// cache that holds the host's programs, which then hardly run.
fn usual_bytes(machine_bytes: u64, least_free: u64) -> u64 {
    let tenth = (machine_bytes / 10).clamp(128 * MIB, 1024 * MIB);
    (tenth + least_free * 3 / 2).min(machine_bytes / 2)
}

/// The host's share includes one shim for each container.
fn process_limit(most_threads: u64) -> u64 {
    most_threads - (most_threads / 10).max(1000).min(most_threads / 2)
}

/// Returns `None` if containers lie directly below the root, or the host has no cgroups.
pub(crate) fn parent(inner: &Inner) -> Option<Cgroup> {
    Cgroup::open(&cgroup_parent::path(&inner.options.cgroup_parent)).ok()
}

/// Returns whether a limit would hit the processes of others, and nobody has asked for it.
fn is_excluded(inner: &Inner, parent: &Cgroup) -> bool {
    let is_own = |id: &str| inner.shim_folder(id).exists();
    inner.options.host_reserve.is_none() && parent.has_strangers(is_own)
}

/// Keeps the bounds up to date until the engine stops.
pub(crate) async fn keep(inner: Arc<Inner>) {
    loop {
        let of_task = Arc::clone(&inner);
        let applied = tokio::task::spawn_blocking(move || apply(&of_task, false)).await;
        let is_settled = applied.unwrap_or(false);
        let next = async {
            tokio::time::sleep(REST).await;
            loop {
                let asked = tokio::time::timeout(RETRY, inner.reserve.changed.notified()).await;
                if inner.reserve.measure_again() || asked.is_ok() || !is_settled {
                    return;
                }
            }
        };
        if inner.stopping.run_until_cancelled(next).await.is_none() {
            return;
        }
    }
}

/// Removes the engine's bounds, for the sake of others that go on using the cgroup. Blocks.
pub(crate) fn withdraw(inner: &Inner) {
    apply(inner, true);
}

/// Returns false if a bound has to be tried again. Blocks.
fn apply(inner: &Inner, withdraws: bool) -> bool {
    let reserve = &inner.reserve;
    let mut written = reserve.written.lock();
    let Some(parent) = parent(inner).filter(|_| withdraws || !inner.ending.is_cancelled()) else {
        return true;
    };

    let before = written.clone();
    let mut is_settled = true;
    for (bound, wanted) in [
        (Bound::Memory, reserve.memory_limit()),
        (Bound::Processes, reserve.process_limit()),
        (Bound::Protection, reservations(inner)),
    ] {
        // The cgroup does not exist yet, or the kernel lacks this bound.
        let Ok(present) = parent.bound(bound) else {
            continue;
        };
        let wanted = wanted.filter(|_| !withdraws);
        let fits = |limit| {
            bound == Bound::Protection
                || parent.used(bound).is_some_and(|used| used < limit)
                    && !is_excluded(inner, &parent)
        };
        match plan(present, written.get(&bound).copied(), wanted, fits) {
            Step::Leave => {}
            Step::Wait => is_settled = false,
            Step::Write => match (parent.set_bound(bound, wanted), wanted) {
                (Ok(()), Some(value)) => drop(written.insert(bound, value)),
                (Ok(()), None) => drop(written.remove(&bound)),
                (Err(error), _) => {
                    tracing::debug!(?bound, %error, "cannot bound the cgroup of all containers");
                    is_settled = false;
                }
            },
        }
    }

    if *written != before
        && let Err(error) = save(&inner.options.exec_root, &written)
    {
        tracing::warn!(%error, "cannot record the limits of all containers, so the next daemon will not change them");
    }
    is_settled
}

fn save(exec_root: &Path, written: &BTreeMap<Bound, u64>) -> io::Result<()> {
    write_atomically(
        &exec_root.join(WRITTEN),
        &serde_json::to_vec(written)?,
        0o600,
    )
}

/// Returns the sum of the memory reservations in the cgroup; `None` if there are none.
fn reservations(inner: &Inner) -> Option<u64> {
    let mut sum = 0_u64;
    for container in inner.containers.all() {
        let record = container.record();
        if record.state.phase.has_process() && record.host_config.cgroup_parent.is_empty() {
            let bytes = u64::try_from(record.host_config.memory_reservation);
            sum = sum.saturating_add(bytes.unwrap_or(0));
        }
    }
    (sum > 0).then(|| sum.min(inner.reserve.machine_bytes()).next_multiple_of(MIB))
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Step {
    Leave,
    Wait,
    Write,
}

/// Plans one bound, for which `None` means unset. A tighter limit has to wait until it `fits`, because cgroup v2 would
/// kill at once.
fn plan(
    present: Option<u64>,
    written: Option<u64>,
    wanted: Option<u64>,
    fits: impl FnOnce(u64) -> bool,
) -> Step {
    let is_foreign = present.is_some() && present != written;
    let tighter = wanted.filter(|wanted| present.is_none_or(|present| *wanted < present));
    if is_foreign || present == wanted {
        Step::Leave
    } else if tighter.is_none_or(fits) {
        Step::Write
    } else {
        Step::Wait
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_host_keeps_a_tenth_within_bounds() {
        let kept = [200, 512, 4000, 64_000].map(|mib| usual_bytes(mib * MIB, 0) / MIB);
        assert_eq!(kept, [100, 128, 400, 1024]);
        assert_eq!(usual_bytes(2000 * MIB, 44 * MIB), 266 * MIB);
        assert_eq!([1000, 4096, 30_000].map(process_limit), [500, 3096, 27_000]);
    }

    #[test]
    fn only_own_bounds_change_and_none_falls_below_the_use() {
        for (present, written, wanted, expected) in [
            (None, None, Some(900), Step::Write),
            (None, Some(900), Some(900), Step::Write),
            (None, None, Some(500), Step::Wait),
            (Some(900), Some(900), Some(900), Step::Leave),
            (Some(900), Some(900), Some(500), Step::Wait),
            (Some(400), Some(400), Some(500), Step::Write),
            (Some(900), Some(900), None, Step::Write),
            (Some(400), Some(900), Some(900), Step::Leave),
            (Some(400), None, None, Step::Leave),
        ] {
            let step = plan(present, written, wanted, |limit| 500 < limit);
            assert_eq!(step, expected, "{present:?} {written:?} {wanted:?}");
        }
    }

    #[test]
    fn only_a_new_data_root_has_the_reserve_by_default() {
        let folder = tempfile::tempdir().unwrap();
        let options = |host_reserve| EngineOptions {
            data_root: folder.path().to_owned(),
            exec_root: folder.path().to_owned(),
            host_reserve,
            ..EngineOptions::default()
        };
        let is_on = |chosen| Reserve::open(&options(chosen)).process_limit().is_some();
        assert!(!is_on(None) && is_on(Some(HostReserve::Auto)));
        mark_as_new(folder.path()).unwrap();
        assert!(is_on(None) && !is_on(Some(HostReserve::Off)));

        let refused = check(&options(Some(HostReserve::Bytes(u64::MAX))));
        assert!(refused.unwrap_err().message.contains("smaller size"));
    }
}
