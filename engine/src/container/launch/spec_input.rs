//! Translates a container's record into the input for the OCI specification. Resolves all
//! references to other containers, files and devices.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use shoal_proto::error::{Failure, chain};

use super::{Disk, ResolvedMount};
use crate::apparmor;
use crate::container::cgroup;
use crate::container::config::defaults;
use crate::container::config::environment::Environment;
use crate::container::lifecycle::Phase;
use crate::container::network::{files, links};
use crate::container::record::{MountKind, Record};
use crate::container::validate::security::Security;
use crate::engine::Inner;
use crate::oom_score::OomScores;
use shoal_host::remap::IdMap;
use shoal_model::{HostConfig, ThrottleDevice};
use shoal_network::Sandbox;
use shoal_runtime::cgroup::limits::{DeviceWeight, Limits, Throttle};
use shoal_runtime::spec::{
    CapabilityChange, DeviceInput, MountInput, MountKind as SpecMount, NamespaceMode, Propagation,
    Shm, SpecInput, THIS_PROGRAM,
};
use shoal_runtime::user::ContainerUser;

/// Paths where Linux distributions install a static init program.
const INIT_PROGRAMS: &[&str] = &[
    "/usr/bin/tini-static",
    "/usr/libexec/docker/docker-init",
    "/usr/bin/docker-init",
    "/sbin/docker-init",
];

/// Returns the input for the OCI specification of a container that is about to start. `sandbox` is
/// the container's network; `None` selects the host's network. Blocks.
pub(crate) fn describe(
    inner: &Arc<Inner>,
    record: &Record,
    disk: &Disk,
    sandbox: Option<Sandbox>,
    rootfs: PathBuf,
    user: ContainerUser,
) -> Result<SpecInput, Failure> {
    let config = &record.config;
    let host = &record.host_config;
    let security = Security::read(&inner.current().containers, host)?;
    let (ipc, shm) = ipc(inner, host)?;
    let user_namespace = user_namespace(inner, host, sandbox.as_ref(), &user)?;
    let mut args = vec![record.path.clone()];
    args.extend(record.args.iter().cloned());
    Ok(SpecInput {
        id: record.id.clone(),
        rootfs,
        read_only_root: host.readonly_rootfs,
        args,
        env: Environment::of(record, &links::environment(inner, record)?).into_entries(),
        cwd: config.working_dir.clone(),
        user,
        terminal: config.tty,
        hostname: config.hostname.clone(),
        domainname: config.domainname.clone(),
        capabilities: CapabilityChange {
            add: host.cap_add.clone().unwrap_or_default(),
            drop: host.cap_drop.clone().unwrap_or_default(),
        },
        writable_cgroups: security.writable_cgroups,
        seccomp: security.seccomp,
        apparmor_profile: apparmor::profile(host),
        masked_paths: host.masked_paths.clone(),
        read_only_paths: host.readonly_paths.clone(),
        no_new_privileges: security.no_new_privileges,
        privileged: host.privileged,
        mounts: mounts(record, disk)?,
        shm,
        // With a user namespace, the default network sysctls were already set when the network
        // sandbox was created. They cannot be set now, because their values contain ids that do not
        // exist in the user namespace. A container that joins another one must not undo its settings.
        default_network_sysctls: sandbox.as_ref().is_some_and(|own| own.id == record.id)
            && user_namespace.is_none(),
        network: sandbox.map_or(NamespaceMode::Host, |sandbox| {
            NamespaceMode::Join(sandbox.path)
        }),
        user_namespace,
        ipc,
        pid: pid(inner, host)?,
        uts: if host.uts_mode == "host" {
            NamespaceMode::Host
        } else {
            NamespaceMode::Private
        },
        cgroup_namespace: if host.cgroupns_mode == "host" {
            NamespaceMode::Host
        } else {
            NamespaceMode::Private
        },
        ulimits: defaults::ulimits(&inner.current().containers, host)
            .iter()
            .flatten()
            .map(defaults::ulimit_input)
            .collect(),
        sysctls: host.sysctls.clone().unwrap_or_default(),
        oom_score_adj: OomScores::read().at_start(host.oom_score_adj),
        devices: host
            .devices
            .iter()
            .flatten()
            .map(|device| DeviceInput {
                path_on_host: device.path_on_host.clone().into(),
                path_in_container: device.path_in_container.clone().into(),
                permissions: device.cgroup_permissions.clone(),
            })
            .collect(),
        device_cgroup_rules: host.device_cgroup_rules.clone().unwrap_or_default(),
        init: init_program(inner, host)?,
        annotations: host.annotations.clone().unwrap_or_default(),
        cgroup: cgroup::path_of(inner, record),
        limits: limits(host)?,
    })
}

/// Returns the path and the id map of the container's user namespace; `None` without
/// `--userns-remap`. Fails if the map does not contain the user and groups of the process.
fn user_namespace(
    inner: &Inner,
    host: &HostConfig,
    sandbox: Option<&Sandbox>,
    user: &ContainerUser,
) -> Result<Option<(PathBuf, IdMap)>, Failure> {
    let Some(map) = inner.id_map(host) else {
        return Ok(None);
    };
    // Fail if there is no user namespace, because the container would otherwise use the host's ids.
    let missing = || Failure::conflict("the container has no user namespace to join");
    let path = sandbox
        .and_then(|sandbox| sandbox.user.clone())
        .ok_or_else(missing)?;
    let groups = std::iter::once(user.gid).chain(user.additional_gids.iter().copied());
    if let Some(gid) = groups
        .into_iter()
        .find(|gid| map.owner_on_host((user.uid, *gid)).is_none())
    {
        return Err(Failure::invalid(format!(
            "user {} with group {gid} is outside the id range of --userns-remap",
            user.uid
        )));
    }

    Ok(Some((path, map.clone())))
}

/// Returns the program that runs as process 1 with `--init`. A static program of the host is mounted
/// into the container. Without one, the built-in runtime is the init process. That process holds data of
/// the host, so the container cannot use its files in `/proc/1`.
fn init_program(inner: &Arc<Inner>, host: &HostConfig) -> Result<Option<PathBuf>, Failure> {
    // As in dockerd, a container that shares a PID namespace gets none, because it has no process 1.
    if !host.init.unwrap_or(inner.options.containers.init) || !host.pid_mode.is_empty() {
        return Ok(None);
    }
    if let Some(program) = &inner.options.init_program {
        if program.components().count() > 1 {
            return Ok(Some(program.clone()));
        }
        let found = shoal_engine_sys::process::find_program(program).ok_or_else(|| {
            let program = program.display();
            Failure::invalid(format!("cannot find {program}, the daemon's init-path"))
        })?;
        return Ok(Some(found));
    }
    let is_built_in = host.runtime.is_empty() || inner.current().is_inner_runtime(&host.runtime);
    let mut installed = INIT_PROGRAMS.iter().map(PathBuf::from);
    let found = installed
        .find(|path| path.exists())
        .or_else(|| is_built_in.then(|| THIS_PROGRAM.into()));

    found.map(Some).ok_or_else(|| {
        Failure::invalid(format!(
            "cannot find an init program for runtime {}: install one of {}",
            host.runtime,
            INIT_PROGRAMS.join(", ")
        ))
    })
}

/// Returns the process id of another container whose namespace is to be shared. `what` names the
/// namespace in the error message.
fn process_of(inner: &Arc<Inner>, reference: &str, what: &str) -> Result<u32, Failure> {
    let other = inner
        .containers
        .find_donor(reference, &format!("{what} namespace"))?;
    let state = other.record().state.clone();
    match state.phase {
        Phase::Restarting => Err(Failure::conflict(format!(
            "failed to join {what} namespace: Container {} is restarting, wait until the container \
             is running",
            other.id
        ))),
        phase if phase.has_process() => Ok(state.pid),
        _ => Err(Failure::conflict(format!(
            "failed to join {what} namespace: container {} is not running",
            other.id
        ))),
    }
}

fn host_ipc() -> (NamespaceMode, Shm) {
    (NamespaceMode::Host, Shm::Bind(PathBuf::from("/dev/shm")))
}

fn ipc(inner: &Arc<Inner>, host: &HostConfig) -> Result<(NamespaceMode, Shm), Failure> {
    let size_bytes = u64::try_from(host.shm_size).unwrap_or(0);
    let mode = host.ipc_mode.as_str();
    if let Some(other) = mode.strip_prefix("container:") {
        let pid = process_of(inner, other, "IPC")?;
        let other = inner.containers.find(other)?;
        let of_other = other.record().host_config.ipc_mode.clone();
        if of_other == "host" {
            return Ok(host_ipc());
        }
        if of_other != "shareable" && !of_other.starts_with("container:") {
            return Err(Failure::invalid(format!(
                "failed to join IPC namespace: container {}: non-shareable IPC (hint: use \
                 IpcMode:shareable for the donor container)",
                other.id
            )));
        }
        let shm = Shm::Bind(PathBuf::from(format!("/proc/{pid}/root/dev/shm")));
        return Ok((
            NamespaceMode::Join(PathBuf::from(format!("/proc/{pid}/ns/ipc"))),
            shm,
        ));
    }

    Ok(match mode {
        "host" => host_ipc(),
        "none" => (NamespaceMode::Private, Shm::None),
        _ => (NamespaceMode::Private, Shm::Private { size_bytes }),
    })
}

fn pid(inner: &Arc<Inner>, host: &HostConfig) -> Result<NamespaceMode, Failure> {
    match host.pid_mode.strip_prefix("container:") {
        Some(other) => {
            let pid = process_of(inner, other, "PID")?;
            Ok(NamespaceMode::Join(PathBuf::from(format!(
                "/proc/{pid}/ns/pid"
            ))))
        }
        None if host.pid_mode == "host" => Ok(NamespaceMode::Host),
        None => Ok(NamespaceMode::Private),
    }
}

fn mounts(record: &Record, disk: &Disk) -> Result<Vec<MountInput>, Failure> {
    let mut mounts = Vec::with_capacity(disk.mounts.len() + disk.files.len());
    for (source, target) in &disk.files {
        let secret = !files::FILES.iter().any(|(_, path)| path == target);
        mounts.push(MountInput {
            destination: PathBuf::from(target),
            read_only: secret || record.host_config.readonly_rootfs,
            kind: SpecMount::Bind {
                source: source.clone(),
                recursive: false,
                propagation: None,
                read_only_non_recursive: false,
            },
        });
    }

    for (path, options) in record.host_config.tmpfs.iter().flatten() {
        let options = options
            .split(',')
            .filter(|option| !option.is_empty())
            .map(str::to_owned)
            .collect();
        mounts.push(MountInput {
            destination: PathBuf::from(path),
            read_only: false,
            kind: SpecMount::Tmpfs { options },
        });
    }

    for mount in &disk.mounts {
        mounts.push(one_mount(mount)?);
    }
    Ok(mounts)
}

fn one_mount(mount: &ResolvedMount) -> Result<MountInput, Failure> {
    let ResolvedMount { source, record } = mount;
    let kind = match record.kind {
        MountKind::Tmpfs => SpecMount::Tmpfs {
            options: record.tmpfs_options.clone(),
        },
        MountKind::Bind | MountKind::Volume | MountKind::Image => SpecMount::Bind {
            source: source.clone(),
            recursive: !record.non_recursive,
            propagation: match record.propagation.as_str() {
                // As in dockerd, a volume shows what the host mounts in it later.
                "" if record.kind == MountKind::Volume => Some(Propagation::RSlave),
                "" => None,
                name => {
                    let invalid = |_| Failure::invalid(format!("invalid propagation mode: {name}"));
                    Some(name.parse().map_err(invalid)?)
                }
            },
            read_only_non_recursive: record.writable_below,
        },
    };

    Ok(MountInput {
        destination: PathBuf::from(&record.destination),
        read_only: !record.writable,
        kind,
    })
}

/// Translates the resource limits of the host configuration.
///
/// # Errors
/// A device in the configuration does not exist.
pub(crate) fn limits(host: &HostConfig) -> Result<Limits, Failure> {
    let some = |value: i64| (value != 0).then_some(value);
    let unsigned = |value: i64| u64::try_from(value).ok().filter(|value| *value != 0);
    let text = |value: &String| (!value.is_empty()).then(|| value.clone());
    let mut weights = Vec::new();
    for device in host.blkio_weight_device.iter().flatten() {
        let (major, minor) = device_number(&device.path)?;
        weights.push(DeviceWeight {
            major,
            minor,
            weight: device.weight,
        });
    }

    Ok(Limits {
        cpu_quota_us: some(host.cpu_quota),
        cpu_period_us: unsigned(host.cpu_period),
        cpu_shares: unsigned(host.cpu_shares),
        cpuset_cpus: text(&host.cpuset_cpus),
        cpuset_mems: text(&host.cpuset_mems),
        cpu_realtime_period_us: unsigned(host.cpu_realtime_period),
        cpu_realtime_runtime_us: some(host.cpu_realtime_runtime),
        memory_bytes: some(host.memory),
        memory_and_swap_bytes: some(host.memory_swap),
        memory_reservation_bytes: some(host.memory_reservation),
        memory_swappiness: host
            .memory_swappiness
            .and_then(|value| u64::try_from(value).ok()),
        oom_kill_disable: host.oom_kill_disable == Some(true),
        // A value of 0 or less means "no limit". Such a value occurs only after an update that
        // removes the limit.
        pids: host
            .pids_limit
            .map(|limit| if limit <= 0 { -1 } else { limit }),
        blkio_weight: (host.blkio_weight != 0).then_some(host.blkio_weight),
        blkio_weight_devices: weights,
        read_bytes_per_second: throttles(host.blkio_device_read_bps.as_deref())?,
        write_bytes_per_second: throttles(host.blkio_device_write_bps.as_deref())?,
        reads_per_second: throttles(host.blkio_device_read_iops.as_deref())?,
        writes_per_second: throttles(host.blkio_device_write_iops.as_deref())?,
        huge_pages: Default::default(),
    }
    .with_nano_cpus(host.nano_cpus))
}

fn throttles(devices: Option<&[ThrottleDevice]>) -> Result<Vec<Throttle>, Failure> {
    devices
        .unwrap_or_default()
        .iter()
        .map(|device| {
            let (major, minor) = device_number(&device.path)?;
            Ok(Throttle {
                major,
                minor,
                rate: device.rate,
            })
        })
        .collect()
}

fn device_number(path: &str) -> Result<(u32, u32), Failure> {
    let stat = rustix::fs::stat(Path::new(path)).map_err(|error| {
        Failure::invalid(format!(
            "cannot find the device {path}: {}",
            chain(&std::io::Error::from(error))
        ))
    })?;
    Ok((
        rustix::fs::major(stat.st_rdev),
        rustix::fs::minor(stat.st_rdev),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_are_translated() {
        let host = HostConfig {
            memory: 1 << 30,
            memory_swap: 2 << 30,
            nano_cpus: 500_000_000,
            pids_limit: Some(50),
            cpu_shares: 0,
            ..HostConfig::default()
        };
        let limits = limits(&host).unwrap();
        assert_eq!(
            (limits.memory_bytes, limits.pids, limits.cpu_shares),
            (Some(1 << 30), Some(50), None)
        );
        assert_eq!(
            (limits.cpu_quota_us, limits.cpu_period_us),
            (Some(50_000), Some(100_000))
        );
    }
}
