//! Resource limits of a container.

use std::collections::BTreeMap;

use oci_spec::OciSpecError;
use oci_spec::runtime::{
    LinuxBlockIo, LinuxBlockIoBuilder, LinuxCpu, LinuxCpuBuilder, LinuxHugepageLimitBuilder,
    LinuxMemory, LinuxMemoryBuilder, LinuxPidsBuilder, LinuxResources, LinuxResourcesBuilder,
    LinuxThrottleDevice, LinuxThrottleDeviceBuilder, LinuxWeightDeviceBuilder,
};
use serde::{Deserialize, Serialize};

/// Rate limit for a block device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Throttle {
    pub major: u32,
    pub minor: u32,
    /// Maximum number of bytes or I/O operations per second.
    pub rate: u64,
}

/// I/O weight of a container for one block device.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeviceWeight {
    pub major: u32,
    pub minor: u32,
    /// Relative I/O weight of the container, 10 to 1000.
    pub weight: u16,
}

/// Resource limits of a container. `None` keeps the kernel's default.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Limits {
    /// CPU time per period, in microseconds; -1 removes the limit.
    pub cpu_quota_us: Option<i64>,
    /// Length of the period for `cpu_quota_us`, in microseconds.
    pub cpu_period_us: Option<u64>,
    /// Relative CPU weight, 2 to 262144. The kernel's default is 1024.
    pub cpu_shares: Option<u64>,
    /// CPUs that the container may use, for example `0-2,7`.
    pub cpuset_cpus: Option<String>,
    /// NUMA memory nodes that the container may use, for example `0-1`.
    pub cpuset_mems: Option<String>,
    /// Length of the real-time scheduling period, in microseconds (cgroup v1 only).
    pub cpu_realtime_period_us: Option<u64>,
    /// Real-time CPU time per period, in microseconds (cgroup v1 only).
    pub cpu_realtime_runtime_us: Option<i64>,
    /// Memory limit in bytes; -1 removes the limit.
    pub memory_bytes: Option<i64>,
    /// Limit for the sum of memory and swap in bytes, as in Docker's `--memory-swap`; -1 removes
    /// the limit.
    pub memory_and_swap_bytes: Option<i64>,
    /// Memory that the kernel leaves to the container when memory is scarce, in bytes.
    pub memory_reservation_bytes: Option<i64>,
    /// Tendency of the kernel to swap out the container's memory, 0 to 100 (cgroup v1 only).
    pub memory_swappiness: Option<u64>,
    /// Whether processes wait at the memory limit instead of being killed (cgroup v1 only).
    pub oom_kill_disable: bool,
    /// Maximum number of processes and threads in the container; -1 removes the limit.
    pub pids: Option<i64>,
    /// Relative weight for the I/O of block devices, 10 to 1000.
    pub blkio_weight: Option<u16>,
    /// Relative I/O weights for single block devices.
    pub blkio_weight_devices: Vec<DeviceWeight>,
    pub read_bytes_per_second: Vec<Throttle>,
    pub write_bytes_per_second: Vec<Throttle>,
    pub reads_per_second: Vec<Throttle>,
    pub writes_per_second: Vec<Throttle>,
    /// Limits for huge pages in bytes, by page size. The keys are the kernel's names for the page
    /// sizes, for example `2MB`.
    pub huge_pages: BTreeMap<String, i64>,
}

/// A resource limit is invalid or contradicts another one.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct InvalidLimit(pub String);

impl Limits {
    /// Sets the CPU quota and period from Docker's `NanoCpus`, which counts billionths of a CPU.
    #[must_use]
    pub fn with_nano_cpus(mut self, nano_cpus: i64) -> Self {
        if nano_cpus > 0 {
            self.cpu_period_us = Some(100_000);
            self.cpu_quota_us = Some(nano_cpus / 10_000);
        }
        self
    }

    /// Checks the limits by dockerd's rules and with dockerd's error messages. Returns the first
    /// violation.
    pub fn validate(&self) -> Result<(), InvalidLimit> {
        let refuse = |text: &str| Err(InvalidLimit(text.to_owned()));
        let memory = self.memory_bytes.unwrap_or(0);
        if (1..6 << 20).contains(&memory) {
            return refuse("Minimum memory limit allowed is 6MB");
        }
        match self.memory_and_swap_bytes {
            Some(total) if total > 0 && memory <= 0 => {
                return refuse(
                    "You should always set the Memory limit when using Memoryswap limit, see usage",
                );
            }
            Some(total) if total > 0 && total < memory => {
                return refuse(
                    "Minimum memoryswap limit should be larger than memory limit, see usage",
                );
            }
            _ => {}
        }
        if self
            .memory_reservation_bytes
            .is_some_and(|reserved| memory > 0 && reserved > memory)
        {
            return refuse(
                "Minimum memory limit can not be less than memory reservation limit, see usage",
            );
        }
        if self.memory_swappiness.is_some_and(|value| value > 100) {
            return refuse("Invalid value, valid memory swappiness range is 0-100");
        }
        if self
            .cpu_period_us
            .is_some_and(|period| period != 0 && !(1_000..=1_000_000).contains(&period))
        {
            return refuse(
                "CPU cfs period can not be less than 1ms (i.e. 1000) \
                 or larger than 1s (i.e. 1000000)",
            );
        }
        if self
            .cpu_quota_us
            .is_some_and(|quota| quota > 0 && quota < 1_000)
        {
            return refuse("CPU cfs quota can not be less than 1ms (i.e. 1000)");
        }
        let weights = self
            .blkio_weight
            .into_iter()
            .chain(self.blkio_weight_devices.iter().map(|one| one.weight));
        if weights
            .into_iter()
            .any(|weight| weight != 0 && !(10..=1000).contains(&weight))
        {
            return refuse("Range of blkio weight is from 10 to 1000");
        }
        Ok(())
    }

    /// Reads the limits from the resources of an OCI specification. Ignores device rules.
    pub fn from_oci(resources: &LinuxResources) -> Self {
        let mut limits = Self::default();
        if let Some(cpu) = resources.cpu() {
            limits.cpu_quota_us = cpu.quota();
            limits.cpu_period_us = cpu.period();
            limits.cpu_shares = cpu.shares();
            limits.cpuset_cpus = cpu.cpus().clone();
            limits.cpuset_mems = cpu.mems().clone();
            limits.cpu_realtime_period_us = cpu.realtime_period();
            limits.cpu_realtime_runtime_us = cpu.realtime_runtime();
        }
        if let Some(memory) = resources.memory() {
            limits.memory_bytes = memory.limit();
            limits.memory_and_swap_bytes = memory.swap();
            limits.memory_reservation_bytes = memory.reservation();
            limits.memory_swappiness = memory.swappiness();
            limits.oom_kill_disable = memory.disable_oom_killer() == Some(true);
        }
        limits.pids = resources
            .pids()
            .as_ref()
            .map(oci_spec::runtime::LinuxPids::limit);
        if let Some(block_io) = resources.block_io() {
            let number = |number: i64| u32::try_from(number).unwrap_or(0);
            let throttles = |list: &Option<Vec<LinuxThrottleDevice>>| -> Vec<Throttle> {
                let one = |one: &LinuxThrottleDevice| Throttle {
                    major: number(one.major()),
                    minor: number(one.minor()),
                    rate: one.rate(),
                };
                list.iter().flatten().map(one).collect()
            };
            limits.blkio_weight = block_io.weight();
            limits.blkio_weight_devices = block_io
                .weight_device()
                .iter()
                .flatten()
                .map(|one| DeviceWeight {
                    major: number(one.major()),
                    minor: number(one.minor()),
                    weight: one.weight().unwrap_or(0),
                })
                .collect();
            limits.read_bytes_per_second = throttles(block_io.throttle_read_bps_device());
            limits.write_bytes_per_second = throttles(block_io.throttle_write_bps_device());
            limits.reads_per_second = throttles(block_io.throttle_read_iops_device());
            limits.writes_per_second = throttles(block_io.throttle_write_iops_device());
        }
        for limit in resources.hugepage_limits().iter().flatten() {
            limits
                .huge_pages
                .insert(limit.page_size().clone(), limit.limit());
        }
        limits
    }

    /// Converts the limits to resources of an OCI specification, without device rules.
    pub fn to_oci(&self) -> Result<LinuxResources, OciSpecError> {
        let mut resources = LinuxResourcesBuilder::default().build()?;
        resources.set_cpu(self.oci_cpu()?);
        resources.set_memory(self.oci_memory()?);
        if let Some(limit) = self.pids.filter(|limit| *limit != 0) {
            resources.set_pids(Some(LinuxPidsBuilder::default().limit(limit).build()?));
        }
        resources.set_block_io(self.oci_block_io()?);
        if !self.huge_pages.is_empty() {
            let limits = self.huge_pages.iter();
            let limits: Result<Vec<_>, _> = limits
                .map(|(size, bytes)| {
                    LinuxHugepageLimitBuilder::default()
                        .page_size(size.clone())
                        .limit(*bytes)
                        .build()
                })
                .collect();
            resources.set_hugepage_limits(Some(limits?));
        }
        Ok(resources)
    }

    fn oci_cpu(&self) -> Result<Option<LinuxCpu>, OciSpecError> {
        let mut cpu = LinuxCpuBuilder::default().build()?;
        cpu.set_quota(self.cpu_quota_us.filter(|quota| *quota != 0));
        cpu.set_period(self.cpu_period_us.filter(|period| *period != 0));
        cpu.set_shares(self.cpu_shares.filter(|shares| *shares != 0));
        cpu.set_cpus(self.cpuset_cpus.clone().filter(|cpus| !cpus.is_empty()));
        cpu.set_mems(self.cpuset_mems.clone().filter(|mems| !mems.is_empty()));
        cpu.set_realtime_period(self.cpu_realtime_period_us.filter(|period| *period != 0));
        cpu.set_realtime_runtime(self.cpu_realtime_runtime_us.filter(|runtime| *runtime != 0));
        Ok((cpu != LinuxCpuBuilder::default().build()?).then_some(cpu))
    }

    fn oci_memory(&self) -> Result<Option<LinuxMemory>, OciSpecError> {
        let mut memory = LinuxMemoryBuilder::default().build()?;
        memory.set_limit(self.memory_bytes.filter(|bytes| *bytes != 0));
        memory.set_swap(self.memory_and_swap_bytes.filter(|bytes| *bytes != 0));
        memory.set_reservation(self.memory_reservation_bytes.filter(|bytes| *bytes != 0));
        memory.set_swappiness(self.memory_swappiness);
        memory.set_disable_oom_killer(self.oom_kill_disable.then_some(true));
        Ok((memory != LinuxMemoryBuilder::default().build()?).then_some(memory))
    }

    fn oci_block_io(&self) -> Result<Option<LinuxBlockIo>, OciSpecError> {
        let throttles =
            |list: &[Throttle]| -> Result<Option<Vec<LinuxThrottleDevice>>, OciSpecError> {
                let list: Result<Vec<_>, _> = list
                    .iter()
                    .map(|one| {
                        let device = LinuxThrottleDeviceBuilder::default();
                        device
                            .major(i64::from(one.major))
                            .minor(i64::from(one.minor))
                            .rate(one.rate)
                            .build()
                    })
                    .collect();
                Ok(Some(list?).filter(|list| !list.is_empty()))
            };
        let mut block_io = LinuxBlockIoBuilder::default().build()?;
        block_io.set_weight(self.blkio_weight.filter(|weight| *weight != 0));
        if !self.blkio_weight_devices.is_empty() {
            let devices: Result<Vec<_>, _> = self
                .blkio_weight_devices
                .iter()
                .map(|one| {
                    let device = LinuxWeightDeviceBuilder::default();
                    device
                        .major(i64::from(one.major))
                        .minor(i64::from(one.minor))
                        .weight(one.weight)
                        .build()
                })
                .collect();
            block_io.set_weight_device(Some(devices?));
        }
        block_io.set_throttle_read_bps_device(throttles(&self.read_bytes_per_second)?);
        block_io.set_throttle_write_bps_device(throttles(&self.write_bytes_per_second)?);
        block_io.set_throttle_read_iops_device(throttles(&self.reads_per_second)?);
        block_io.set_throttle_write_iops_device(throttles(&self.writes_per_second)?);
        Ok((block_io != LinuxBlockIoBuilder::default().build()?).then_some(block_io))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_lost_in_oci_terms() {
        let limits = Limits {
            cpu_quota_us: Some(1_000),
            cpu_period_us: Some(2_000),
            cpu_shares: Some(3),
            cpuset_cpus: Some("0".to_owned()),
            cpuset_mems: Some("0".to_owned()),
            cpu_realtime_period_us: Some(4),
            cpu_realtime_runtime_us: Some(5),
            memory_bytes: Some(6 << 20),
            memory_and_swap_bytes: Some(-1),
            memory_reservation_bytes: Some(7),
            memory_swappiness: Some(0),
            oom_kill_disable: true,
            pids: Some(8),
            blkio_weight: Some(10),
            blkio_weight_devices: vec![DeviceWeight {
                major: 1,
                minor: 2,
                weight: 11,
            }],
            read_bytes_per_second: vec![Throttle {
                major: 1,
                minor: 2,
                rate: 3,
            }],
            write_bytes_per_second: vec![Throttle {
                major: 1,
                minor: 2,
                rate: 4,
            }],
            reads_per_second: vec![Throttle {
                major: 1,
                minor: 2,
                rate: 5,
            }],
            writes_per_second: vec![Throttle {
                major: 1,
                minor: 2,
                rate: 6,
            }],
            huge_pages: [("2MB".to_owned(), 9)].into(),
        };
        assert_eq!(Limits::from_oci(&limits.to_oci().unwrap()), limits);
        assert_eq!(
            Limits::from_oci(&Limits::default().to_oci().unwrap()),
            Limits::default()
        );
    }

    #[test]
    fn what_cannot_be_meant_is_refused() {
        let refused = |limits: Limits| limits.validate().unwrap_err().to_string();
        assert!(
            refused(Limits {
                memory_bytes: Some(1024),
                ..Limits::default()
            })
            .contains("6MB")
        );
        let swap = Limits {
            memory_bytes: Some(64 << 20),
            memory_and_swap_bytes: Some(32 << 20),
            ..Limits::default()
        };
        assert!(refused(swap).contains("memoryswap"));
        assert!(
            refused(Limits {
                memory_and_swap_bytes: Some(1),
                ..Limits::default()
            })
            .contains("Memory limit")
        );
        assert!(
            refused(Limits {
                cpu_quota_us: Some(10),
                ..Limits::default()
            })
            .contains("quota")
        );
        assert!(
            refused(Limits {
                blkio_weight: Some(5),
                ..Limits::default()
            })
            .contains("10 to 1000")
        );
        assert!(Limits::default().validate().is_ok());
    }
}
