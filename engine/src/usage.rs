//! The resource usage of all tasks and of the machine, for metrics and charts.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use shoal_model::{NetworkStats, Stats};
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::id::{ServiceId, TaskId};
use shoal_proto::object::stack::NAMESPACE_LABEL;

use crate::container::instance::Container;
use crate::container::record::Record;
use crate::engine::Inner;
use crate::stats::{self, TICK_NANOS};

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct RunningTask {
    pub task: TaskId,
    pub container: String,
    /// Id of the container's image.
    pub image: String,
    pub service: ServiceId,
    pub service_name: String,
    /// Number of the slot, or the node's id in a global service.
    pub slot: String,
    /// Empty outside of stacks.
    pub stack: String,
}

/// Times, periods and transferred bytes count from the container's start.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Usage {
    pub cpu: Duration,
    pub cpu_periods: u64,
    pub throttled_periods: u64,
    pub throttled: Duration,
    /// As in `docker stats`, without the page cache that the kernel reclaims first.
    pub memory_bytes: u64,
    /// The machine's memory if the container has no limit.
    pub memory_limit_bytes: u64,
    pub processes: u64,
    pub received_bytes: u64,
    pub sent_bytes: u64,
    pub read_bytes: u64,
    pub written_bytes: u64,
}

impl From<&Stats> for Usage {
    fn from(stats: &Stats) -> Self {
        let throttling = &stats.cpu_stats.throttling_data;
        let memory = &stats.memory_stats;
        let cache = ["total_inactive_file", "inactive_file"]
            .iter()
            .find_map(|name| memory.stats.get(*name).copied());
        let links = || stats.networks.iter().flat_map(BTreeMap::values);

        Self {
            cpu: Duration::from_nanos(stats.cpu_stats.cpu_usage.total_usage),
            cpu_periods: throttling.periods,
            throttled_periods: throttling.throttled_periods,
            throttled: Duration::from_nanos(throttling.throttled_time),
            memory_bytes: memory.usage.saturating_sub(cache.unwrap_or(0)),
            memory_limit_bytes: memory.limit,
            processes: stats.pids_stats.current,
            received_bytes: links().map(|link| link.rx_bytes).sum(),
            sent_bytes: links().map(|link| link.tx_bytes).sum(),
            read_bytes: disk_bytes(stats, "read"),
            written_bytes: disk_bytes(stats, "write"),
        }
    }
}

fn disk_bytes(stats: &Stats, operation: &str) -> u64 {
    let entries = stats
        .blkio_stats
        .io_service_bytes_recursive
        .iter()
        .flatten();
    entries
        .filter(|entry| entry.op.eq_ignore_ascii_case(operation))
        .map(|entry| entry.value)
        .sum()
}

pub(crate) async fn of_tasks(inner: &Arc<Inner>) -> Vec<(RunningTask, Usage)> {
    let mut tasks = Vec::new();
    for container in inner.containers.all() {
        if let Some(task) = running_task(&container) {
            let usage = Usage::from(&stats::take(inner, &container).await);
            tasks.push((task, usage));
        }
    }
    tasks
}

pub(crate) fn running_task(container: &Arc<Container>) -> Option<RunningTask> {
    let record = container.record();
    task_of(&record).filter(|_| record.state.phase.has_process())
}

/// Names the task of a container by Swarm's labels, which the containers of all releases have.
pub(crate) fn task_of(record: &Record) -> Option<RunningTask> {
    let task = record.internal.task?;
    let label = |name: &str| record.config.labels.get(name);
    let slot = label("com.docker.swarm.task.name")?.rsplit('.').nth(1)?;
    Some(RunningTask {
        task,
        container: record.id.clone(),
        image: record.image.to_string(),
        service: label("com.docker.swarm.service.id")?.parse().ok()?,
        service_name: label("com.docker.swarm.service.name")?.clone(),
        slot: slot.to_owned(),
        stack: label(NAMESPACE_LABEL).cloned().unwrap_or_default(),
    })
}

#[derive(Debug, Clone)]
pub struct HostUsage {
    /// Time that all processors have worked since the machine's start.
    pub cpu: Duration,
    /// Memory that the kernel cannot give to new programs.
    pub memory_bytes: u64,
    /// Used space on the file system of the data root.
    pub disk_bytes: u64,
    /// The used and the available space. As in the percentage of `df`, the reserve for root does not count.
    pub disk_size_bytes: u64,
    pub interfaces: BTreeMap<String, NetworkStats>,
}

pub(crate) async fn of_host(data_root: PathBuf) -> Result<HostUsage, Failure> {
    let read = tokio::task::spawn_blocking(move || read_host(&data_root)).await;
    read.map_err(io::Error::from).flatten().map_err(|error| {
        let message = format!("cannot read the usage of the machine: {error}");
        Failure::new(ErrorKind::Internal, message)
    })
}

fn read_host(data_root: &Path) -> io::Result<HostUsage> {
    let disk = rustix::fs::statvfs(data_root)?;
    let disk_bytes = disk.f_blocks.saturating_sub(disk.f_bfree) * disk.f_frsize;
    Ok(HostUsage {
        cpu: parse("/proc/stat", busy_time)?,
        memory_bytes: parse("/proc/meminfo", used_memory)?,
        disk_bytes,
        disk_size_bytes: disk_bytes + disk.f_bavail * disk.f_frsize,
        interfaces: stats::interfaces(&std::fs::read_to_string("/proc/net/dev")?),
    })
}

fn parse<T>(path: &str, parser: fn(&str) -> Option<T>) -> io::Result<T> {
    parser(&std::fs::read_to_string(path)?)
        .ok_or_else(|| io::Error::other(format!("{path} has an unknown format")))
}

/// Returns the numbers on the line that begins with `name`.
fn numbers(text: &str, name: &str) -> Vec<u64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name));
    let words = line.into_iter().flat_map(str::split_whitespace);
    words.filter_map(|word| word.parse().ok()).collect()
}

fn busy_time(stat: &str) -> Option<Duration> {
    let [user, nice, system, _idle, _iowait, irq, softirq] =
        *numbers(stat, "cpu ").first_chunk()?;
    let ticks = user + nice + system + irq + softirq;
    Some(Duration::from_millis(ticks * (TICK_NANOS / 1_000_000)))
}

fn used_memory(meminfo: &str) -> Option<u64> {
    let total_kib = numbers(meminfo, "MemTotal:").pop()?;
    let available_kib = numbers(meminfo, "MemAvailable:").pop()?;
    Some(total_kib.saturating_sub(available_kib) * 1024)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waiting_and_caches_are_no_usage() {
        let stat = "cpu  100 10 30 9000 500 4 6 70 0 0\ncpu0 1 1 1 1 1 1 1 1 0 0\n";
        assert_eq!(busy_time(stat), Some(Duration::from_millis(1500)));
        let meminfo = "MemTotal: 1000 kB\nMemFree: 100 kB\nMemAvailable: 600 kB\n";
        assert_eq!(used_memory(meminfo), Some(400 << 10));
        assert_eq!(used_memory("MemTotal: 1000 kB\n"), None);

        for name_of_cache in ["total_inactive_file", "inactive_file"] {
            let mut stats = Stats::default();
            stats.memory_stats.usage = 900;
            stats.memory_stats.stats.insert(name_of_cache.into(), 200);
            assert_eq!(Usage::from(&stats).memory_bytes, 700);
        }
    }
}
