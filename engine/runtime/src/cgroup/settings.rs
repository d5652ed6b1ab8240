//! Converts resource limits to the files of a cgroup, and writes them.

use std::io;
use std::path::PathBuf;

use super::limits::Limits;
use super::tree::{Cgroup, Layout};

/// cgroup v1 limit for the sum of memory and swap. The file only exists if swap accounting is
/// enabled in the kernel.
const SWAP_LIMIT: &str = "memory.memsw.limit_in_bytes";

/// Cgroup file and the value to write.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Setting {
    /// Name of the controller, which is also the name of its hierarchy on cgroup v1.
    pub controller: &'static str,
    pub file: String,
    pub value: String,
}

impl Setting {
    /// Returns whether the setting only ranks containers. The engine sets such values by itself, so a start must not
    /// fail where their controller cannot be enabled.
    pub(super) fn is_optional(&self) -> bool {
        matches!(&*self.file, "cpu.weight" | "memory.low")
    }
}

/// Error of setting resource limits.
#[derive(Debug, thiserror::Error)]
pub enum UpdateError {
    #[error(transparent)]
    Invalid(#[from] super::limits::InvalidLimit),
    /// The host's cgroup version does not support the limit.
    #[error("this host uses cgroup v2, which does not support {0}")]
    Unsupported(&'static str),
    /// The host has no usable cgroups.
    #[error("cannot find the container's cgroup")]
    Cgroup(#[source] io::Error),
    /// The kernel rejected the value.
    #[error("cannot set {path:?} to {value:?}")]
    Write {
        path: PathBuf,
        value: String,
        #[source]
        source: io::Error,
    },
}

fn setting(controller: &'static str, file: impl Into<String>, value: impl ToString) -> Setting {
    Setting {
        controller,
        file: file.into(),
        value: value.to_string(),
    }
}

/// Returns the settings of one controller. Files without a value are skipped.
fn present<const N: usize>(
    controller: &'static str,
    files: [(&str, Option<String>); N],
) -> Vec<Setting> {
    files
        .into_iter()
        .filter_map(|(file, value)| Some(setting(controller, file, value?)))
        .collect()
}

/// Returns `None` for 0, which means in Docker's API that a limit is not set.
fn nonzero<T: Default + PartialEq>(value: Option<T>) -> Option<T> {
    value.filter(|value| *value != T::default())
}

fn number<T: Default + PartialEq + ToString>(value: Option<T>) -> Option<String> {
    nonzero(value).map(|value| value.to_string())
}

fn text(value: &Option<String>) -> Option<String> {
    value.clone().filter(|value| !value.is_empty())
}

/// Formats a limit for files in which the kernel expects `max` for "unlimited".
fn or_max(value: i64) -> String {
    if value < 0 {
        "max".to_owned()
    } else {
        value.to_string()
    }
}

/// Returns the settings for hosts with cgroup v1, including hybrid hosts.
pub fn v1(limits: &Limits) -> Vec<Setting> {
    let cpu = [
        ("cpu.cfs_period_us", number(limits.cpu_period_us)),
        ("cpu.cfs_quota_us", number(limits.cpu_quota_us)),
        ("cpu.shares", number(limits.cpu_shares)),
        ("cpu.rt_period_us", number(limits.cpu_realtime_period_us)),
        ("cpu.rt_runtime_us", number(limits.cpu_realtime_runtime_us)),
    ];

    let cpuset = [
        ("cpuset.cpus", text(&limits.cpuset_cpus)),
        ("cpuset.mems", text(&limits.cpuset_mems)),
    ];

    let reservation = number(limits.memory_reservation_bytes);
    let swappiness = limits.memory_swappiness.map(|value| value.to_string());
    let oom_control = limits.oom_kill_disable.then(|| "1".to_owned());
    let memory = [
        ("memory.limit_in_bytes", number(limits.memory_bytes)),
        (SWAP_LIMIT, number(limits.memory_and_swap_bytes)),
        ("memory.soft_limit_in_bytes", reservation),
        ("memory.swappiness", swappiness),
        ("memory.oom_control", oom_control),
    ];

    let pids = [("pids.max", nonzero(limits.pids).map(or_max))];

    let huge_pages = limits.huge_pages.iter().map(|(size, bytes)| {
        let file = format!("hugetlb.{size}.limit_in_bytes");
        setting("hugetlb", file, bytes)
    });

    [
        present("cpu", cpu),
        present("cpuset", cpuset),
        present("memory", memory),
        present("pids", pids),
        v1_block_io(limits),
        huge_pages.collect(),
    ]
    .concat()
}

/// Returns the weights and throttles of block devices for cgroup v1.
fn v1_block_io(limits: &Limits) -> Vec<Setting> {
    let mut settings = present("blkio", [("blkio.weight", number(limits.blkio_weight))]);
    for device in &limits.blkio_weight_devices {
        let value = format!("{}:{} {}", device.major, device.minor, device.weight);
        settings.push(setting("blkio", "blkio.weight_device", value));
    }

    let throttles = [
        ("read_bps", &limits.read_bytes_per_second),
        ("write_bps", &limits.write_bytes_per_second),
        ("read_iops", &limits.reads_per_second),
        ("write_iops", &limits.writes_per_second),
    ];
    for (name, devices) in throttles {
        for device in devices {
            let file = format!("blkio.throttle.{name}_device");
            let value = format!("{}:{} {}", device.major, device.minor, device.rate);
            settings.push(setting("blkio", file, value));
        }
    }

    settings
}

/// Returns the settings for hosts with cgroup v2. Fails if cgroup v2 does not support one of the
/// limits.
pub fn v2(limits: &Limits) -> Result<Vec<Setting>, UpdateError> {
    refuse_unsupported_by_v2(limits)?;

    let cpu = [
        ("cpu.max", cpu_max(limits)),
        ("cpu.weight", nonzero(limits.cpu_shares).map(cpu_weight)),
    ];

    let cpuset = [
        ("cpuset.cpus", text(&limits.cpuset_cpus)),
        ("cpuset.mems", text(&limits.cpuset_mems)),
    ];

    let reservation = nonzero(limits.memory_reservation_bytes);
    let memory = [
        ("memory.max", nonzero(limits.memory_bytes).map(or_max)),
        ("memory.swap.max", swap_bytes(limits).map(or_max)),
        ("memory.low", reservation.map(or_max)),
    ];

    let pids = [("pids.max", nonzero(limits.pids).map(or_max))];

    let huge_pages = limits.huge_pages.iter().map(|(size, bytes)| {
        let file = format!("hugetlb.{size}.max");
        setting("hugetlb", file, or_max(*bytes))
    });

    Ok([
        present("cpu", cpu),
        present("cpuset", cpuset),
        present("memory", memory),
        present("pids", pids),
        v2_block_io(limits),
        huge_pages.collect(),
    ]
    .concat())
}

fn refuse_unsupported_by_v2(limits: &Limits) -> Result<(), UpdateError> {
    if limits.memory_swappiness.is_some() {
        return Err(UpdateError::Unsupported("swappiness"));
    }

    if limits.oom_kill_disable {
        return Err(UpdateError::Unsupported("disabling the OOM killer"));
    }

    let realtime_period = nonzero(limits.cpu_realtime_period_us);
    let realtime_runtime = nonzero(limits.cpu_realtime_runtime_us);
    if realtime_period.is_some() || realtime_runtime.is_some() {
        return Err(UpdateError::Unsupported("limits of real-time CPU time"));
    }

    Ok(())
}

/// Returns the value of `cpu.max`, which contains the quota and the period.
fn cpu_max(limits: &Limits) -> Option<String> {
    let quota = nonzero(limits.cpu_quota_us);
    let period = nonzero(limits.cpu_period_us);
    if quota.is_none() && period.is_none() {
        return None;
    }

    let quota = quota.map_or_else(|| "max".to_owned(), or_max);
    let period = period.unwrap_or(100_000);
    Some(format!("{quota} {period}"))
}

/// Converts CPU shares of cgroup v1 (2 to 262144) to a weight of cgroup v2 (1 to 10000), as runc
/// 1.3 does. The curve leads from the default of 1024 shares to the default weight of 100.
fn cpu_weight(shares: u64) -> String {
    let level = f64::from(u32::try_from(shares.clamp(2, 262_144)).unwrap_or(2)).log2();
    let exponent = (level * level + 125.0 * level - 126.0) / 612.0;
    format!("{:.0}", 10_f64.powf(exponent).ceil())
}

/// Returns the limit for swap alone, as cgroup v2 expects it. Docker's limit is the sum of memory
/// and swap.
fn swap_bytes(limits: &Limits) -> Option<i64> {
    let total = nonzero(limits.memory_and_swap_bytes)?;
    if total < 0 {
        return Some(-1);
    }

    Some(total - limits.memory_bytes.unwrap_or(0))
}

/// Returns the weights and throttles of block devices for cgroup v2.
fn v2_block_io(limits: &Limits) -> Vec<Setting> {
    let weight = nonzero(limits.blkio_weight);
    let default_weight = weight.map(|weight| format!("default {}", io_weight(weight)));
    let mut settings = present("io", [("io.weight", default_weight)]);
    for device in &limits.blkio_weight_devices {
        let weight = io_weight(device.weight);
        let value = format!("{}:{} {weight}", device.major, device.minor);
        settings.push(setting("io", "io.weight", value));
    }

    let throttles = [
        ("rbps", &limits.read_bytes_per_second),
        ("wbps", &limits.write_bytes_per_second),
        ("riops", &limits.reads_per_second),
        ("wiops", &limits.writes_per_second),
    ];
    for (key, devices) in throttles {
        for device in devices {
            let value = format!("{}:{} {key}={}", device.major, device.minor, device.rate);
            settings.push(setting("io", "io.max", value));
        }
    }

    settings
}

/// Returns the weights for disks with the scheduler BFQ, which does not read `io.weight`.
fn bfq_weights(limits: &Limits) -> Vec<Setting> {
    let mut settings = present(
        "io",
        [(
            "io.bfq.weight",
            nonzero(limits.blkio_weight).map(|weight| format!("default {weight}")),
        )],
    );
    for device in &limits.blkio_weight_devices {
        let value = format!("{}:{} {}", device.major, device.minor, device.weight);
        settings.push(setting("io", "io.bfq.weight", value));
    }
    settings
}

/// Converts an I/O weight of cgroup v1 (10 to 1000) to a weight of cgroup v2 (1 to 10000).
fn io_weight(weight: u16) -> u64 {
    1 + (u64::from(weight) - 10) * 9999 / 990
}

/// Changes the limits of a running container. Limits that are `None` remain unchanged.
///
/// # Errors
/// Fails if the kernel rejects a limit. Other limits may have been changed.
pub fn update(cgroup: &str, limits: &Limits) -> Result<(), UpdateError> {
    limits.validate()?;
    apply(&Cgroup::open(cgroup).map_err(UpdateError::Cgroup)?, limits)
}

/// Writes the limits to the files of the cgroup.
pub(super) fn apply(cgroup: &Cgroup, limits: &Limits) -> Result<(), UpdateError> {
    let mut settings = match cgroup.layout() {
        Layout::V1(_) => v1(limits),
        Layout::V2(_) => {
            let mut settings = v2(limits)?;
            // These fail if the kernel lacks BFQ, or if the device has another scheduler. Otherwise the same
            // weight in `io.weight` is optional.
            for of_bfq in bfq_weights(limits)
                .iter()
                .filter(|one| write(cgroup, one).is_ok())
            {
                let device = of_bfq.value.split(' ').next();
                let is_same = |one: &mut Setting| {
                    one.file == "io.weight" && one.value.split(' ').next() == device
                };
                for other in settings.extract_if(.., is_same) {
                    write(cgroup, &other).ok();
                }
            }
            settings
        }
    };
    // If the kernel does not count swap, there is no swap limit to remove. Skip the setting then,
    // because its file does not exist.
    settings.retain(|one| {
        let lifts = matches!(
            (&*one.file, &*one.value),
            (SWAP_LIMIT, "-1") | ("memory.swap.max", "max")
        );
        !(lifts || one.is_optional()) || path(cgroup, one).exists()
    });
    // Some limits restrict each other, such as memory and memory with swap, or quota and period.
    // The right order depends on whether the limits grow or shrink. Settings that the kernel
    // rejects are therefore written again after all others.
    let refused: Vec<&Setting> = settings
        .iter()
        .filter(|setting| write(cgroup, setting).is_err())
        .collect();
    refused
        .into_iter()
        .try_for_each(|setting| write(cgroup, setting))
}

fn path(cgroup: &Cgroup, setting: &Setting) -> PathBuf {
    cgroup.directory(setting.controller).join(&setting.file)
}

fn write(cgroup: &Cgroup, setting: &Setting) -> Result<(), UpdateError> {
    let path = path(cgroup, setting);
    // Do not create missing files: only the kernel creates files in a cgroup.
    let written = std::fs::OpenOptions::new().write(true).open(&path);
    let written =
        written.and_then(|mut file| io::Write::write_all(&mut file, setting.value.as_bytes()));
    written.map_err(|source| UpdateError::Write {
        path,
        value: setting.value.clone(),
        source,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cgroup::limits::Throttle;

    fn lines(settings: &[Setting]) -> Vec<String> {
        settings
            .iter()
            .map(|one| format!("{}/{} = {}", one.controller, one.file, one.value))
            .collect()
    }

    fn some() -> Limits {
        Limits {
            cpu_shares: Some(512),
            cpuset_cpus: Some("0-1".to_owned()),
            memory_bytes: Some(64 << 20),
            memory_and_swap_bytes: Some(128 << 20),
            memory_reservation_bytes: Some(32 << 20),
            pids: Some(-1),
            read_bytes_per_second: vec![Throttle {
                major: 8,
                minor: 0,
                rate: 1_000,
            }],
            ..Limits::default()
        }
        .with_nano_cpus(1_500_000_000)
    }

    #[test]
    fn the_default_shares_are_the_default_weight() {
        assert_eq!(
            [2, 1024, 2048, 262_144].map(cpu_weight),
            ["1", "100", "174", "10000"]
        );
    }

    #[test]
    fn v1_has_a_file_for_each() {
        assert_eq!(
            lines(&v1(&some())),
            [
                "cpu/cpu.cfs_period_us = 100000",
                "cpu/cpu.cfs_quota_us = 150000",
                "cpu/cpu.shares = 512",
                "cpuset/cpuset.cpus = 0-1",
                "memory/memory.limit_in_bytes = 67108864",
                "memory/memory.memsw.limit_in_bytes = 134217728",
                "memory/memory.soft_limit_in_bytes = 33554432",
                "pids/pids.max = max",
                "blkio/blkio.throttle.read_bps_device = 8:0 1000",
            ]
        );
    }

    #[test]
    fn v2_counts_swap_alone_and_weighs() {
        assert_eq!(
            lines(&v2(&some()).unwrap()),
            [
                "cpu/cpu.max = 150000 100000",
                "cpu/cpu.weight = 59",
                "cpuset/cpuset.cpus = 0-1",
                "memory/memory.max = 67108864",
                "memory/memory.swap.max = 67108864",
                "memory/memory.low = 33554432",
                "pids/pids.max = max",
                "io/io.max = 8:0 rbps=1000",
            ]
        );
    }

    #[test]
    fn what_v2_does_not_have_is_refused() {
        let swappiness = Limits {
            memory_swappiness: Some(10),
            ..Limits::default()
        };
        assert!(matches!(
            v2(&swappiness),
            Err(UpdateError::Unsupported("swappiness"))
        ));
        let killer = Limits {
            oom_kill_disable: true,
            ..Limits::default()
        };
        assert!(v2(&killer).is_err());
    }

    #[test]
    fn nothing_asked_writes_nothing() {
        assert_eq!(v1(&Limits::default()), []);
        assert_eq!(v2(&Limits::default()).unwrap(), []);
    }
}
