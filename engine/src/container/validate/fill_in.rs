//! Default values for settings that a create request leaves empty.

use shoal_host::options::EngineOptions;
use shoal_model::HostConfig;

const MIB: i64 = 1024 * 1024;

/// Paths in `/proc` and `/sys` that are hidden from containers.
const MASKED: &[&str] = &[
    "/proc/asound",
    "/proc/acpi",
    "/proc/interrupts",
    "/proc/kcore",
    "/proc/keys",
    "/proc/latency_stats",
    "/proc/timer_list",
    "/proc/timer_stats",
    "/proc/sched_debug",
    "/proc/scsi",
    "/sys/firmware",
    "/sys/devices/virtual/powercap",
];

/// Paths in `/proc` that are read-only in containers.
const READONLY: &[&str] = &[
    "/proc/bus",
    "/proc/fs",
    "/proc/irq",
    "/proc/sys",
    "/proc/sysrq-trigger",
];

/// Fills in default values, so that `inspect` shows the values in effect.
pub fn fill_in(options: &EngineOptions, host: &mut HostConfig) {
    if host.network_mode.is_empty() {
        "default".clone_into(&mut host.network_mode);
    }
    if host.restart_policy.name.is_empty() {
        "no".clone_into(&mut host.restart_policy.name);
    }
    if host.log_config.kind.is_empty() {
        "json-file".clone_into(&mut host.log_config.kind);
    }
    // As in dockerd, a value that means "no limit" is stored as a missing value.
    host.pids_limit = host.pids_limit.filter(|limit| *limit > 0);
    host.memory_swappiness = host.memory_swappiness.filter(|value| *value != -1);
    if host.ipc_mode.is_empty() {
        "private".clone_into(&mut host.ipc_mode);
    }
    if host.cgroupns_mode.is_empty() {
        // As in dockerd, a private cgroup namespace is the default on hosts with cgroup v2, also for
        // privileged containers.
        let private = crate::stats::Cgroups::of_host().is_unified();
        if private { "private" } else { "host" }.clone_into(&mut host.cgroupns_mode);
    }

    if host.shm_size == 0 {
        host.shm_size = 64 * MIB;
    }
    if host.runtime.is_empty() {
        host.runtime.clone_from(&options.default_runtime);
    }
    if host.memory_swap == 0 {
        host.memory_swap = default_swap(host.memory, &crate::stats::Cgroups::of_host());
    }
    if host.oom_kill_disable.is_none() {
        host.oom_kill_disable = Some(false);
    }
    system_paths(host);
    disable_labels(host);
}

/// Fills in the paths of the system that are hidden or read-only. The lists of a privileged
/// container stay as the client sent them.
fn system_paths(host: &mut HostConfig) {
    let is_open = |option: &String| {
        matches!(
            option.as_str(),
            "systempaths=unconfined" | "systempaths:unconfined"
        )
    };
    let is_open = host.security_opt.iter().flatten().any(is_open);
    if host.privileged && !is_open {
        return;
    }

    let paths = |list: &[&str]| match is_open {
        true => Vec::new(),
        false => list.iter().map(|path| (*path).to_owned()).collect(),
    };
    host.masked_paths.get_or_insert_with(|| paths(MASKED));
    host.readonly_paths.get_or_insert_with(|| paths(READONLY));
}

/// Adds the option that dockerd adds to containers that share much with the host.
fn disable_labels(host: &mut HostConfig) {
    let shares = host.privileged || host.pid_mode == "host" || host.ipc_mode == "host";
    let is_label = |option: &String| option.starts_with("label");
    if shares && !host.security_opt.iter().flatten().any(is_label) {
        let options = host.security_opt.get_or_insert_default();
        options.push("label=disable".to_owned());
    }
}

/// Returns the default for the combined limit of memory and swap. As in dockerd, this is twice the
/// memory limit if the host can limit swap, and otherwise unset.
fn default_swap(memory: i64, cgroups: &crate::stats::Cgroups) -> i64 {
    if memory > 0 && cgroups.count_swap() {
        memory.saturating_mul(2)
    } else {
        0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_filled_in() {
        let mut host = HostConfig {
            memory: 10 * MIB,
            ..HostConfig::default()
        };
        fill_in(&EngineOptions::default(), &mut host);
        assert_eq!((host.memory_swap, host.shm_size), (20 * MIB, 64 * MIB));
        assert_eq!(
            (
                host.network_mode.as_str(),
                host.restart_policy.name.as_str()
            ),
            ("default", "no")
        );

        let mut host = HostConfig {
            privileged: true,
            ..HostConfig::default()
        };
        fill_in(&EngineOptions::default(), &mut host);
        assert_eq!((host.masked_paths, host.readonly_paths), (None, None));
        assert_eq!(host.security_opt, Some(vec!["label=disable".to_owned()]));

        for (said, kept) in [(0, None), (-1, None), (5, Some(5))] {
            let mut host = HostConfig {
                pids_limit: Some(said),
                memory_swappiness: Some(-1),
                ..HostConfig::default()
            };
            fill_in(&EngineOptions::default(), &mut host);
            assert_eq!((host.pids_limit, host.memory_swappiness), (kept, None));
        }
    }

    #[test]
    fn system_paths_can_be_opened_and_listed() {
        let filled = |option: &str, masked: Option<Vec<String>>| {
            let mut host = HostConfig {
                security_opt: Some(vec![option.to_owned()]),
                masked_paths: masked,
                ..HostConfig::default()
            };
            fill_in(&EngineOptions::default(), &mut host);
            (host.masked_paths.unwrap(), host.readonly_paths.unwrap())
        };
        let none = Vec::<String>::new();
        for open in ["systempaths=unconfined", "systempaths:unconfined"] {
            assert_eq!(filled(open, None), (none.clone(), none.clone()));
        }
        let mine = vec!["/srv".to_owned()];
        assert_eq!(
            filled("systempaths=unconfined", Some(mine.clone())),
            (mine.clone(), none.clone())
        );
        for given in [mine, none] {
            let (masked, readonly) = filled("no-new-privileges", Some(given.clone()));
            assert_eq!((masked, readonly.len()), (given, READONLY.len()));
        }
    }

    #[test]
    fn swap_default_requires_swap_accounting() {
        let folder = tempfile::tempdir().unwrap();
        let cgroups = || crate::stats::Cgroups::at(folder.path().to_owned());
        assert_eq!(default_swap(10 * MIB, &cgroups()), 0);
        std::fs::create_dir(folder.path().join("memory")).unwrap();
        std::fs::write(folder.path().join("memory/memory.memsw.limit_in_bytes"), "").unwrap();
        assert_eq!(
            (
                default_swap(10 * MIB, &cgroups()),
                default_swap(0, &cgroups())
            ),
            (20 * MIB, 0)
        );
    }
}
