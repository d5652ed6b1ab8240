//! Validates the configuration in create and update requests. Error messages match dockerd's.

use std::net::IpAddr;

use shoal_proto::error::Failure;

mod fill_in;
mod limits;
pub mod logging;
mod namespaces;
mod platform;
pub(crate) mod security;
mod support;
mod update;

pub use fill_in::fill_in;
pub(crate) use support::Support;
pub use update::update;

use super::lifecycle::signal;
use super::network::{bandwidth, endpoint, ports};
use crate::cdi;
use shoal_host::options::EngineOptions;
use shoal_model::{ContainerConfig, HealthConfig, HostConfig, RestartPolicy};
use shoal_runtime::capabilities;

/// Maximum length of a host name in the kernel, in bytes.
const LONGEST_HOST_NAME: usize = 64;

fn invalid<T>(message: impl Into<String>) -> Result<T, Failure> {
    Err(Failure::invalid(message))
}

/// Checks the container configuration (`Config` in Docker's API).
pub fn config(config: &ContainerConfig) -> Result<(), Failure> {
    if !config.working_dir.is_empty() && !config.working_dir.starts_with('/') {
        return invalid(format!(
            "the working directory '{}' is invalid, it needs to be an absolute path",
            config.working_dir
        ));
    }

    if let Some(entry) = config
        .env
        .iter()
        .flatten()
        .find(|entry| entry.is_empty() || entry.starts_with('='))
    {
        return invalid(format!("invalid environment variable: {entry}"));
    }
    if !config.stop_signal.is_empty() {
        signal::parse(&config.stop_signal)?;
    }
    endpoint::check_mac(&config.mac_address)?;
    if config.hostname.len() > LONGEST_HOST_NAME || config.domainname.len() > LONGEST_HOST_NAME {
        return invalid(format!(
            "invalid hostname or domain name: longer than {LONGEST_HOST_NAME} bytes"
        ));
    }

    if let Some(health) = &config.healthcheck {
        check_health(health)?;
    }
    Ok(())
}

fn check_health(health: &HealthConfig) -> Result<(), Failure> {
    for (name, value) in [
        ("Interval", health.interval),
        ("Timeout", health.timeout),
        ("StartPeriod", health.start_period),
        ("StartInterval", health.start_interval),
    ] {
        if value != 0 && value < 1_000_000 {
            return invalid(format!("{name} in Healthcheck cannot be less than 1ms"));
        }
    }

    if health.retries < 0 {
        return invalid("Retries in Healthcheck cannot be negative");
    }
    Ok(())
}

/// Returns a warning if the type of the health check is unknown. As in dockerd, the container then
/// has no health check.
fn unknown_health_check(config: &ContainerConfig) -> Option<String> {
    let kind = config.healthcheck.as_ref()?.test.as_ref()?.first()?;
    let is_known = ["NONE", "CMD", "CMD-SHELL"].contains(&kind.as_str());
    (!is_known).then(|| {
        format!(
            "Unknown healthcheck type '{kind}' (expected 'CMD'): the container has no health check"
        )
    })
}

/// Returns warnings for options without an effect that Compose files have, because dockerd accepts them.
pub fn ignored(config: &ContainerConfig, host: &HostConfig) -> Vec<String> {
    let exposed = config.exposed_ports.iter().flatten().map(|(port, _)| port);
    let ports = exposed
        .filter(|port| ports::parse_port(port).is_err())
        .map(|port| format!("The exposed port {port:?} is invalid and has no effect"));
    let mode = namespaces::keeps_ids(host)
        .then(|| format!("The user namespace mode {} has no effect", host.userns_mode));
    ports.chain(mode).collect()
}

/// Removes limits that this host's cgroups do not support, and returns a warning for each of them.
///
/// # Errors
/// As in dockerd, some unsupported limits are errors: see `Support::discard`.
pub fn supported(host: &mut HostConfig) -> Result<Vec<String>, Failure> {
    Support::of(&crate::stats::Cgroups::of_host()).discard(host)
}

/// Checks the host configuration (`HostConfig` in Docker's API) and returns warnings.
pub fn host_config(
    options: &EngineOptions,
    config: &ContainerConfig,
    host: &HostConfig,
) -> Result<Vec<String>, Failure> {
    if host.auto_remove && !matches!(host.restart_policy.name.as_str(), "" | "no") {
        return invalid("can't create 'AutoRemove' container with restart policy");
    }
    restart_policy(&host.restart_policy)?;

    limits::check(host)?;
    if !(-1000..=1000).contains(&host.oom_score_adj) {
        return invalid(format!(
            "Invalid value {}, range for oom score adj is [-1000, 1000]",
            host.oom_score_adj
        ));
    }
    if host.shm_size < 0 {
        return invalid("SHM size can not be less than 0");
    }

    runtime(options, &host.runtime)?;
    platform::check(host)?;
    capabilities(host)?;
    security::check(&options.containers, host)?;
    logging::LogOptions::read(&host.log_config)?;
    namespaces::check(config, host)?;
    bandwidth::check(host)?;
    remapped(options, host)?;
    tmpfs(host)?;
    ports::refuse_ranges(host)?;
    ports::publish_list(config, host)?;
    name_resolution(host)?;
    storage_options(host)?;
    cdi::names(host.device_requests.as_deref().unwrap_or_default())?;

    let mut warnings = warnings(host);
    warnings.extend(unknown_health_check(config));
    Ok(warnings)
}

fn tmpfs(host: &HostConfig) -> Result<(), Failure> {
    for path in host.tmpfs.iter().flatten().map(|(path, _)| path) {
        if !path.starts_with('/') {
            return invalid(format!(
                "invalid mount path: '{path}' mount path must be absolute"
            ));
        }
    }
    Ok(())
}

fn name_resolution(host: &HostConfig) -> Result<(), Failure> {
    for entry in host.extra_hosts.iter().flatten() {
        extra_host(entry)?;
    }
    for address in host.dns.iter().flatten() {
        if address.parse::<IpAddr>().is_err() {
            return invalid(format!("invalid IP address in DNS list: {address}"));
        }
    }
    Ok(())
}

fn storage_options(host: &HostConfig) -> Result<(), Failure> {
    let mut names = host.storage_opt.iter().flatten().map(|(name, _)| name);
    if let Some(option) = names.find(|name| *name != "size") {
        return invalid(format!("Unknown option {option}"));
    }

    if host.storage_opt.iter().flatten().next().is_some() {
        return invalid(
            "--storage-opt is supported only for overlay over xfs with 'pquota' mount option: \
             Shoal does not support it; use --read-only with --tmpfs PATH:size=…, or a volume on a \
             file system of its own",
        );
    }
    Ok(())
}

/// Returns warnings about options that are valid but have no effect or are dangerous.
fn warnings(host: &HostConfig) -> Vec<String> {
    let mut warnings = logging::ignored(&host.log_config);
    let binds_ports = host.port_bindings.iter().flatten().next().is_some();
    if binds_ports && host.network_mode == "host" {
        warnings.push("Published ports are discarded when using host network mode".to_owned());
    }

    if host.oom_kill_disable == Some(true) && host.memory == 0 {
        warnings.push(
            "OOM killer is disabled for the container, but no memory limit is set, this can result \
             in the system running out of resources."
                .to_owned(),
        );
    }

    if host.kernel_memory > 0 || host.kernel_memory_tcp > 0 {
        warnings.push(
            "Kernel memory limits are ignored: the kernel no longer supports them".to_owned(),
        );
    }

    warnings
}

fn capabilities(host: &HostConfig) -> Result<(), Failure> {
    for (field, list) in [("CapAdd", &host.cap_add), ("CapDrop", &host.cap_drop)] {
        if let Some(name) = list
            .iter()
            .flatten()
            .find_map(|name| capabilities::unknown(name))
        {
            return invalid(format!("invalid {field}: unknown capability: \"{name}\""));
        }
    }
    Ok(())
}

pub fn restart_policy(policy: &RestartPolicy) -> Result<(), Failure> {
    let count = policy.maximum_retry_count;
    match policy.name.as_str() {
        "on-failure" if count < 0 => {
            invalid("invalid restart policy: maximum retry count cannot be negative")
        }
        "on-failure" => Ok(()),
        "" | "no" | "always" | "unless-stopped" if count > 0 => invalid(
            "invalid restart policy: maximum retry count can only be used with 'on-failure'",
        ),
        "" | "no" | "always" | "unless-stopped" if count < 0 => invalid(
            "invalid restart policy: maximum retry count can only be used with 'on-failure' and \
             cannot be negative",
        ),
        "" | "no" | "always" | "unless-stopped" => Ok(()),
        other => invalid(format!(
            "invalid restart policy: unknown policy '{other}'; use one of 'no', 'always', \
             'on-failure', or 'unless-stopped'"
        )),
    }
}

fn runtime(options: &EngineOptions, name: &str) -> Result<(), Failure> {
    if name.is_empty() || options.is_inner_runtime(name) || options.runtimes.contains_key(name) {
        return Ok(());
    }
    invalid(format!(
        "unknown or invalid runtime name: {name}: add its program with the daemon's --add-runtime"
    ))
}

/// Checks that the configuration is compatible with a user namespace (`--userns-remap`). The
/// messages are dockerd's.
fn remapped(options: &EngineOptions, host: &HostConfig) -> Result<(), Failure> {
    if options.remap.is_none() || host.userns_mode == "host" {
        return Ok(());
    }
    if host.privileged {
        return invalid(
            "privileged mode is incompatible with user namespaces.  You must run the container in \
             the host namespace when running privileged mode",
        );
    }

    if host.network_mode == "host" {
        return invalid(
            "cannot share the host's network namespace when user namespaces are enabled",
        );
    }

    if host.pid_mode == "host" {
        return invalid("cannot share the host PID namespace when user namespaces are enabled");
    }
    Ok(())
}

fn extra_host(entry: &str) -> Result<(), Failure> {
    let bad = || Failure::invalid(format!("bad format for add-host: \"{entry}\""));
    let (name, address) = entry.split_once([':', '=']).ok_or_else(bad)?;
    if name.is_empty() {
        return Err(bad());
    }
    let address = address.trim_start_matches('[').trim_end_matches(']');
    if address != "host-gateway" && address.parse::<IpAddr>().is_err() {
        return invalid(format!("invalid IP address in add-host: \"{address}\""));
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_without_an_effect_get_a_warning() {
        let ports = ["80/tcp", "80:80"].map(|port| (port.to_owned(), Default::default()));
        let config = ContainerConfig {
            exposed_ports: Some(ports.into()),
            ..ContainerConfig::default()
        };
        let host = HostConfig {
            userns_mode: "keep-id:uid=5".to_owned(),
            ..HostConfig::default()
        };
        namespaces::check(&config, &host).unwrap();
        let [port, mode] = ignored(&config, &host).try_into().unwrap();
        assert!(port.contains("80:80") && mode.contains("keep-id"));
    }

    const MIB: i64 = 1024 * 1024;

    fn refused(host: &HostConfig) -> String {
        host_config(&EngineOptions::default(), &ContainerConfig::default(), host)
            .expect_err("refused")
            .message
    }

    #[test]
    fn limits_are_checked() {
        let host = HostConfig::default;
        assert_eq!(
            refused(&HostConfig {
                memory: MIB,
                ..host()
            }),
            "Minimum memory limit allowed is 6MB"
        );
        assert!(
            refused(&HostConfig {
                memory: 20 * MIB,
                memory_swap: 10 * MIB,
                ..host()
            })
            .contains("memoryswap")
        );
        assert!(
            refused(&HostConfig {
                memory_swap: 10 * MIB,
                ..host()
            })
            .contains("always set the Memory")
        );
        assert!(
            refused(&HostConfig {
                nano_cpus: 1,
                cpu_period: 1000,
                ..host()
            })
            .contains("Nano CPUs")
        );
        assert!(
            refused(&HostConfig {
                nano_cpus: i64::MAX,
                ..host()
            })
            .starts_with("range of CPUs is from 0.01")
        );
        assert!(
            refused(&HostConfig {
                cpuset_cpus: "3-1".to_owned(),
                ..host()
            })
            .contains("cpuset")
        );
        assert!(
            refused(&HostConfig {
                blkio_weight: 5,
                ..host()
            })
            .contains("blkio")
        );
    }

    #[test]
    fn policies_are_checked() {
        let policy = |name: &str, maximum_retry_count| RestartPolicy {
            name: name.to_owned(),
            maximum_retry_count,
        };
        assert!(restart_policy(&policy("on-failure", 3)).is_ok());
        assert!(restart_policy(&policy("always", 3)).is_err());
        assert!(restart_policy(&policy("sometimes", 0)).is_err());

        let host = HostConfig {
            auto_remove: true,
            restart_policy: policy("always", 0),
            ..HostConfig::default()
        };
        assert_eq!(
            refused(&host),
            "can't create 'AutoRemove' container with restart policy"
        );
    }

    #[test]
    fn a_tmpfs_has_an_absolute_path() {
        let tmpfs = |path: &str| HostConfig {
            tmpfs: Some([(path.to_owned(), String::new())].into()),
            ..HostConfig::default()
        };
        assert_eq!(
            refused(&tmpfs("rel")),
            "invalid mount path: 'rel' mount path must be absolute"
        );

        host_config(
            &EngineOptions::default(),
            &ContainerConfig::default(),
            &tmpfs("/abs"),
        )
        .expect("absolute");
    }

    #[test]
    fn unknown_runtimes_are_refused() {
        let host = HostConfig {
            runtime: "nope".to_owned(),
            ..HostConfig::default()
        };
        assert_eq!(
            refused(&host),
            "unknown or invalid runtime name: nope: add its program with the daemon's --add-runtime"
        );

        let host = HostConfig {
            runtime: "runc".to_owned(),
            ..HostConfig::default()
        };
        host_config(
            &EngineOptions::default(),
            &ContainerConfig::default(),
            &host,
        )
        .expect("dockerd's own");
    }

    #[test]
    fn configurations_are_checked() {
        let with = |change: fn(&mut ContainerConfig)| {
            let mut subject = ContainerConfig::default();
            change(&mut subject);
            config(&subject)
        };
        assert!(with(|config| config.working_dir = "relative".to_owned()).is_err());
        assert!(with(|config| config.stop_signal = "SIGNOPE".to_owned()).is_err());
        assert!(with(|config| config.env = Some(vec!["=x".to_owned()])).is_err());
        assert!(
            with(|config| config.healthcheck = Some(HealthConfig {
                interval: 5,
                ..HealthConfig::default()
            }))
            .is_err()
        );
        assert!(with(|config| config.stop_signal = "SIGQUIT".to_owned()).is_ok());
    }

    #[test]
    fn unknown_health_checks_are_told() {
        let warned = |test: &[&str]| {
            let health = HealthConfig {
                test: Some(test.iter().map(|word| (*word).to_owned()).collect()),
                ..HealthConfig::default()
            };
            let subject = ContainerConfig {
                healthcheck: Some(health),
                ..ContainerConfig::default()
            };
            config(&subject).unwrap();
            unknown_health_check(&subject).is_some()
        };
        assert!(warned(&["true"]) && warned(&["cmd", "true"]));
        assert!(!warned(&[]) && !warned(&["NONE"]) && !warned(&["CMD", "true"]));
    }
}
