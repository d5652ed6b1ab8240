//! Checks resource limits against the ranges that the kernel accepts and against the processors and
//! memory nodes of this host.

use std::collections::BTreeSet;

use shoal_proto::error::Failure;

use super::invalid;
use shoal_model::HostConfig;

/// Minimum memory limit in bytes. A container cannot start with less memory.
const LEAST_MEMORY: i64 = 6 * 1024 * 1024;
/// Maximum CPU weight (`cpu.shares`) of the kernel.
const MAX_SHARES: i64 = 262_144;
/// Highest number of a processor or memory node that dockerd accepts.
const HIGHEST_NUMBER: u32 = 8192;
/// Files that list the available processors. The first file with content is used.
const AVAILABLE_CPUS: &[&str] = &[
    "/sys/fs/cgroup/cpuset/cpuset.effective_cpus",
    "/sys/fs/cgroup/cpuset.cpus.effective",
    "/sys/devices/system/cpu/online",
];
/// Files that list the available memory nodes. The first file with content is used.
const AVAILABLE_NODES: &[&str] = &[
    "/sys/fs/cgroup/cpuset/cpuset.effective_mems",
    "/sys/fs/cgroup/cpuset.mems.effective",
    "/sys/devices/system/node/online",
];

/// Checks all resource limits. Error messages match dockerd's.
pub(super) fn check(host: &HostConfig) -> Result<(), Failure> {
    memory(host.memory, host.memory_swap, host.memory_reservation)?;
    if let Some(swappiness) = host.memory_swappiness
        && !(-1..=100).contains(&swappiness)
    {
        return invalid(format!(
            "Invalid value: {swappiness}, valid memory swappiness range is 0-100"
        ));
    }

    cpu(host.nano_cpus, host.cpu_period, host.cpu_quota)?;
    if host.cpu_realtime_period != 0 && host.cpu_realtime_runtime > host.cpu_realtime_period {
        return invalid("cpu real-time runtime cannot be higher than cpu real-time period");
    }
    if host.cpu_shares == 1 {
        return invalid("the minimum allowed cpu-shares is 2");
    }
    if host.cpu_shares > MAX_SHARES {
        return invalid(format!("the maximum allowed cpu-shares is {MAX_SHARES}"));
    }
    if host.cpu_shares < 0 {
        return invalid(format!(
            "invalid CPU shares ({}): value must be a positive integer",
            host.cpu_shares
        ));
    }

    if host.blkio_weight != 0 && !(10..=1000).contains(&host.blkio_weight) {
        return invalid("Range of blkio weight is from 10 to 1000");
    }
    list(&host.cpuset_cpus, "cpus", "CPUs", AVAILABLE_CPUS)?;
    list(&host.cpuset_mems, "mems", "memory nodes", AVAILABLE_NODES)
}

fn memory(limit: i64, swap: i64, reservation: i64) -> Result<(), Failure> {
    if limit != 0 && limit < LEAST_MEMORY {
        return invalid("Minimum memory limit allowed is 6MB");
    }
    if limit > 0 && swap > 0 && swap < limit {
        return invalid("Minimum memoryswap limit should be larger than memory limit, see usage");
    }
    if limit == 0 && swap > 0 {
        return invalid(
            "You should always set the Memory limit when using Memoryswap limit, see usage",
        );
    }

    if reservation > 0 && reservation < LEAST_MEMORY {
        return invalid("Minimum memory reservation allowed is 6MB");
    }
    if limit > 0 && reservation > 0 && limit < reservation {
        return invalid(
            "Minimum memory limit can not be less than memory reservation limit, see usage",
        );
    }

    Ok(())
}

fn cpu(nano: i64, period: i64, quota: i64) -> Result<(), Failure> {
    if nano > 0 && period > 0 {
        return invalid("Conflicting options: Nano CPUs and CPU Period cannot both be set");
    }
    if nano > 0 && quota > 0 {
        return invalid("Conflicting options: Nano CPUs and CPU Quota cannot both be set");
    }
    let cpus = i64::try_from(shoal_engine_sys::process::processors()).unwrap_or(1);
    if nano < 0 || nano > cpus * 1_000_000_000 {
        return invalid(format!(
            "range of CPUs is from 0.01 to {cpus}.00, as there are only {cpus} CPUs available"
        ));
    }

    if period != 0 && !(1_000..=1_000_000).contains(&period) {
        return invalid(
            "CPU cfs period can not be less than 1ms (i.e. 1000) or larger than 1s (i.e. 1000000)",
        );
    }

    if quota > 0 && quota < 1_000 {
        return invalid("CPU cfs quota can not be less than 1ms (i.e. 1000)");
    }
    Ok(())
}

/// Parses a list such as `0-3,5`. The error tells the reason, with dockerd's words.
fn numbers(text: &str) -> Result<BTreeSet<u32>, String> {
    let bad = || format!("invalid format: {text}");
    let number = |text: &str| text.parse::<u32>().map_err(|_| bad());
    let mut all = BTreeSet::new();
    for part in text.split(',').filter(|_| !text.is_empty()) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let first = number(first)?;
        let last = number(last)?;
        if first > last {
            return Err(bad());
        }
        if last > HIGHEST_NUMBER {
            return Err(format!("value of out range, maximum is {HIGHEST_NUMBER}"));
        }
        all.extend(first..=last);
    }
    Ok(all)
}

/// Checks that the processors or memory nodes in `asked` are available. Accepts any valid list if
/// the kernel does not report the available ones.
fn list(asked: &str, name: &str, words: &str, available: &[&str]) -> Result<(), Failure> {
    let wanted = numbers(asked).map_err(|reason| {
        Failure::invalid(format!("Invalid value {asked} for cpuset {name}: {reason}"))
    })?;
    let mut found = available
        .iter()
        .filter_map(|path| std::fs::read_to_string(path).ok());
    let Some(found) = found.find(|text| !text.trim().is_empty()) else {
        return Ok(());
    };
    let has = numbers(found.trim()).unwrap_or_default();
    if has.is_empty() || wanted.is_subset(&has) {
        return Ok(());
    }
    invalid(format!(
        "Requested {words} are not available - requested {asked}, available: {}",
        found.trim()
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_lists_are_parsed_and_compared() {
        assert_eq!(numbers("0-2,5"), Ok([0, 1, 2, 5].into()));
        assert_eq!(numbers(""), Ok(BTreeSet::new()));

        for text in ["a", "3-1", "1,", " 1", "-1"] {
            assert_eq!(numbers(text), Err(format!("invalid format: {text}")));
        }
        assert!(numbers("0-9999").unwrap_err().contains("maximum is 8192"));
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("cpus");
        std::fs::write(&path, "0-3\n").unwrap();
        let available = ["/nowhere", path.to_str().unwrap()];
        assert!(list("1-3", "cpus", "CPUs", &available).is_ok());

        let failure = list("3-4", "cpus", "CPUs", &available).unwrap_err();
        assert_eq!(
            failure.message,
            "Requested CPUs are not available - requested 3-4, available: 0-3"
        );
        assert!(list("9", "cpus", "CPUs", &["/nowhere"]).is_ok());
    }

    #[test]
    fn shares_have_bounds() {
        for (shares, good) in [
            (0, true),
            (1, false),
            (2, true),
            (262_144, true),
            (262_145, false),
            (-1, false),
        ] {
            let host = HostConfig {
                cpu_shares: shares,
                ..HostConfig::default()
            };
            assert_eq!(check(&host).is_ok(), good, "{shares}");
        }
    }
}
