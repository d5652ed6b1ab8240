//! Resource usage of a container for `docker stats`. Unlike in the rest of Docker's API, the JSON
//! names of the fields are in snake case.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// One sample of a container's resource usage.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Stats {
    /// Container name with a leading slash.
    pub name: String,
    pub id: String,
    /// Time of this sample in RFC 3339 format.
    pub read: String,
    /// Time of the previous sample, whose CPU usage is in `precpu_stats`.
    pub preread: String,
    pub pids_stats: PidsStats,
    pub blkio_stats: BlkioStats,
    /// Always 0 on Linux.
    pub num_procs: u32,
    /// Always empty on Linux.
    pub storage_stats: BTreeMap<String, u64>,
    pub cpu_stats: CpuStats,
    /// CPU usage in the previous sample.
    pub precpu_stats: CpuStats,
    pub memory_stats: MemoryStats,
    /// Network usage by interface; absent if the container has no network namespace of its own.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub networks: Option<BTreeMap<String, NetworkStats>>,
}

/// Number of processes and threads in the container.
#[serde_with::apply(u64 => #[serde(skip_serializing_if = "super::is_zero")])]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct PidsStats {
    pub current: u64,
    /// Maximum number of processes; absent if there is no limit.
    pub limit: u64,
}

/// I/O statistics of block devices. Cgroup v2 provides only `io_service_bytes_recursive`; the other
/// fields are null.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BlkioStats {
    /// Transferred bytes.
    pub io_service_bytes_recursive: Option<Vec<BlkioEntry>>,
    /// Number of completed operations.
    pub io_serviced_recursive: Option<Vec<BlkioEntry>>,
    /// Number of queued operations.
    pub io_queue_recursive: Option<Vec<BlkioEntry>>,
    /// Time that the devices spent on the operations.
    pub io_service_time_recursive: Option<Vec<BlkioEntry>>,
    /// Time that operations waited in queues.
    pub io_wait_time_recursive: Option<Vec<BlkioEntry>>,
    /// Number of merged operations.
    pub io_merged_recursive: Option<Vec<BlkioEntry>>,
    /// Time for which the devices were allocated to the container.
    pub io_time_recursive: Option<Vec<BlkioEntry>>,
    /// Number of transferred sectors.
    pub sectors_recursive: Option<Vec<BlkioEntry>>,
}

/// One counter of a block device.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct BlkioEntry {
    pub major: u64,
    pub minor: u64,
    /// Kind of operation, such as `read` or `write`.
    pub op: String,
    pub value: u64,
}

/// CPU usage of a container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CpuStats {
    pub cpu_usage: CpuUsage,
    /// CPU time that the whole host has used since its start, in nanoseconds.
    #[serde(skip_serializing_if = "super::is_zero")]
    pub system_cpu_usage: u64,
    /// Number of CPUs of the host.
    #[serde(skip_serializing_if = "super::is_zero")]
    pub online_cpus: u32,
    pub throttling_data: ThrottlingData,
}

/// CPU time of a container in nanoseconds.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct CpuUsage {
    pub total_usage: u64,
    /// CPU time on each CPU; only available with cgroup v1.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub percpu_usage: Option<Vec<u64>>,
    pub usage_in_kernelmode: u64,
    pub usage_in_usermode: u64,
}

/// Effect of the CPU limit on a container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ThrottlingData {
    /// Number of scheduling periods in which the container wanted to run.
    pub periods: u64,
    /// Number of scheduling periods in which the container used up its CPU time.
    pub throttled_periods: u64,
    /// Total time in nanoseconds for which the container was stopped by its CPU limit.
    pub throttled_time: u64,
}

/// Memory usage of a container in bytes.
#[serde_with::apply(u64 => #[serde(skip_serializing_if = "super::is_zero")])]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct MemoryStats {
    pub usage: u64,
    /// Highest usage so far; only available with cgroup v1.
    pub max_usage: u64,
    /// Values of the cgroup's `memory.stat` file.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub stats: BTreeMap<String, u64>,
    /// Number of times that the usage reached the limit; only available with cgroup v1.
    pub failcnt: u64,
    /// Memory limit, or the memory size of the host if the container has no limit.
    pub limit: u64,
}

/// Traffic of one network interface.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct NetworkStats {
    pub rx_bytes: u64,
    pub rx_packets: u64,
    pub rx_errors: u64,
    pub rx_dropped: u64,
    pub tx_bytes: u64,
    pub tx_packets: u64,
    pub tx_errors: u64,
    pub tx_dropped: u64,
}
