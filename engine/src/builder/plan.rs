//! Translates a build step to the record of a container. The record is never stored.

use shoal_build::worker::ContainerRequest;
use shoal_buildkit::pb;
use shoal_host::options::{BUILTIN_RUNTIME, BuildStepOptions, EngineOptions};
use shoal_image::Digest;
use shoal_model::{ContainerConfig, DeviceRequest, HostConfig, LogConfig, Ulimit};
use shoal_proto::error::Failure;
use shoal_proto::time::Timestamp;

use crate::cdi;
use crate::container::config::defaults;
use crate::container::lifecycle::State;
use crate::container::record::Record;
use crate::container::{network, validate};
use crate::oom_score::make_yielding;

/// Host name of steps that choose none. It is the same for all, so that equal steps leave equal files.
const HOSTNAME: &str = "buildkitsandbox";

/// Returns the record for a step without its command and its mounts.
///
/// # Errors
/// Fails if an option is invalid.
pub(super) fn record(
    options: &EngineOptions,
    id: &str,
    created: Timestamp,
    request: &ContainerRequest,
) -> Result<Record, Failure> {
    let mut config = ContainerConfig::default();
    let mut host = host_config(&options.build_steps, request);
    defaults::fill_in(&options.containers, &mut host);
    // Limits that this host cannot apply are left out, as for other containers.
    drop(validate::supported(&mut host)?);
    drop(validate::host_config(options, &config, &host)?);
    validate::fill_in(options, &mut host);
    // The name is set after the check above, which refuses one beside the network of another container.
    config.hostname = match request.hostname.as_str() {
        "" => HOSTNAME.to_owned(),
        asked => asked.to_owned(),
    };
    validate::config(&config)?;
    // Without an address of its own, the name of the step would not resolve.
    let is_given = request
        .extra_hosts
        .iter()
        .any(|given| given.host == config.hostname);
    if matches!(host.network_mode.as_str(), "host" | "none") && !is_given {
        let own = format!("{}:127.0.0.1", config.hostname);
        host.extra_hosts.get_or_insert_default().push(own);
    }

    let networks = network::initial(&host.network_mode, false, &Default::default(), &[])?;
    Ok(Record {
        id: id.to_owned(),
        name: String::new(),
        created,
        image: Digest::of(b""),
        layers: Vec::new(),
        path: String::new(),
        args: Vec::new(),
        config,
        host_config: host,
        networks,
        asked_macs: Default::default(),
        places: Default::default(),
        former_addresses: Default::default(),
        network_ids: Default::default(),
        link_ids: Default::default(),
        networks_before: None,
        ports: Default::default(),
        mounts: Vec::new(),
        internal: Default::default(),
        files: Vec::new(),
        own_files: Vec::new(),
        state: State::default(),
        thaws_at_start: false,
        health: Default::default(),
    })
}

fn host_config(options: &BuildStepOptions, request: &ContainerRequest) -> HostConfig {
    let extra_hosts = request.extra_hosts.iter();
    let extra_hosts = extra_hosts.map(|host| format!("{}:{}", host.host, host.ip));
    let ulimits = request.ulimits.iter().map(|limit| Ulimit {
        name: limit.name.clone(),
        soft: limit.soft,
        hard: limit.hard,
    });
    let cgroup_parent = if request.cgroup_parent.is_empty() {
        &options.cgroup_parent
    } else {
        &request.cgroup_parent
    };

    let mut host = HostConfig {
        network_mode: match request.network {
            pb::NetMode::Unset => request.network_name.as_deref().unwrap_or("default"),
            pb::NetMode::Host => "host",
            pb::NetMode::None => "none",
        }
        .to_owned(),
        privileged: request.security == pb::SecurityMode::Insecure,
        // Only this runtime can mount the files of steps.
        runtime: BUILTIN_RUNTIME.to_owned(),
        cgroup_parent: cgroup_parent.clone(),
        extra_hosts: Some(extra_hosts.collect()),
        ulimits: Some(ulimits.collect()),
        device_requests: devices(&request.devices),
        log_config: LogConfig {
            kind: "none".to_owned(),
            config: Default::default(),
        },
        init: Some(false),
        ..HostConfig::default()
    };
    make_yielding(&mut host);
    limit(
        &mut host,
        options,
        request.resources.clone().unwrap_or_default(),
    );
    host
}

fn devices(devices: &[pb::CdiDevice]) -> Option<Vec<DeviceRequest>> {
    let request = DeviceRequest {
        driver: cdi::DRIVER.to_owned(),
        device_ids: Some(devices.iter().map(|device| device.name.clone()).collect()),
        ..DeviceRequest::default()
    };
    (!devices.is_empty()).then(|| vec![request])
}

/// Sets the limits that the build asks for, but not higher than the daemon's.
fn limit(host: &mut HostConfig, options: &BuildStepOptions, asked: pb::LinuxResources) {
    host.memory = lower(asked.memory, options.memory_bytes);
    // Without a value, memory and swap together are limited to twice the memory.
    if options.memory_bytes == 0 {
        host.memory_swap = asked.memory_swap;
    }
    if asked.cpu_shares != 0 {
        host.cpu_shares = i64::try_from(asked.cpu_shares).unwrap_or(i64::MAX);
    }
    host.cpuset_cpus = asked.cpuset_cpus;
    host.cpuset_mems = asked.cpuset_mems;

    let period = i64::try_from(asked.cpu_period).unwrap_or(i64::MAX);
    if options.nano_cpus == 0 {
        host.cpu_period = period;
        host.cpu_quota = asked.cpu_quota;
        return;
    }
    let period = if period == 0 { 100_000 } else { period };
    let nano_cpus = i128::from(asked.cpu_quota) * 1_000_000_000 / i128::from(period);
    let nano_cpus = i64::try_from(nano_cpus).unwrap_or(i64::MAX);
    host.nano_cpus = lower(nano_cpus, options.nano_cpus);
}

/// Returns the lower one of two limits, of which 0 and negative numbers mean no limit.
fn lower(asked: i64, highest: i64) -> i64 {
    match (asked > 0, highest > 0) {
        (true, true) => asked.min(highest),
        (true, false) => asked,
        (false, _) => highest,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn planned(steps: BuildStepOptions, request: ContainerRequest) -> Record {
        let options = EngineOptions {
            build_steps: steps,
            ..EngineOptions::default()
        };
        record(&options, &"a".repeat(64), Timestamp::ZERO, &request).unwrap()
    }

    #[test]
    fn a_step_is_as_confined_as_other_containers() {
        let step = planned(BuildStepOptions::default(), ContainerRequest::default());
        let host = &step.host_config;
        assert!(!host.privileged && host.masked_paths.is_some() && host.readonly_paths.is_some());
        assert_eq!(step.config.hostname, "buildkitsandbox");
        assert_eq!(
            network::mode(&step),
            network::Mode::Own(vec!["bridge".to_owned()])
        );

        let insecure = ContainerRequest {
            security: pb::SecurityMode::Insecure,
            network: pb::NetMode::Host,
            ..ContainerRequest::default()
        };
        let step = planned(BuildStepOptions::default(), insecure);
        assert!(step.host_config.privileged);
        assert_eq!(network::mode(&step), network::Mode::Host);
    }

    #[test]
    fn builds_cannot_exceed_the_limits_of_the_daemon() {
        let steps = BuildStepOptions {
            memory_bytes: 1 << 30,
            nano_cpus: 2_000_000_000,
            ..BuildStepOptions::default()
        };
        let limits = |memory, cpu_quota| {
            let request = ContainerRequest {
                resources: Some(pb::LinuxResources {
                    memory,
                    cpu_quota,
                    ..pb::LinuxResources::default()
                }),
                ..ContainerRequest::default()
            };
            let host = host_config(&steps, &request);
            (host.memory, host.nano_cpus)
        };
        assert_eq!(limits(0, 0), (1 << 30, 2_000_000_000));
        assert_eq!(limits(8 << 30, 800_000), (1 << 30, 2_000_000_000));
        assert_eq!(limits(1 << 29, 50_000), (1 << 29, 500_000_000));
    }

    #[test]
    fn a_step_yields_memory_and_processors_to_other_containers() {
        let mut request = ContainerRequest::default();
        let host = host_config(&BuildStepOptions::default(), &request);
        assert!(host.oom_score_adj >= 500 && host.cpu_shares == 256);

        request.resources.get_or_insert_default().cpu_shares = 2048;
        let host = host_config(&BuildStepOptions::default(), &request);
        assert_eq!(host.cpu_shares, 2048);
    }

    #[test]
    fn invalid_options_are_refused() {
        let request = ContainerRequest {
            extra_hosts: vec![pb::HostIp {
                host: "db".to_owned(),
                ip: "nowhere".to_owned(),
            }],
            ..ContainerRequest::default()
        };
        let options = EngineOptions::default();
        let refused = record(&options, &"a".repeat(64), Timestamp::ZERO, &request);
        assert!(refused.unwrap_err().message.contains("nowhere"));
    }
}
