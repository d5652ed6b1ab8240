//! Updates of a container's resource limits and restart policy.

use serde::de::DeserializeOwned;
use serde_json::Value;
use shoal_model::{HostConfig, UpdateRequest};
use shoal_proto::error::Failure;

use super::{invalid, limits, restart_policy, supported};

/// Applies an update request to a host configuration and returns warnings.
///
/// # Errors
/// The resulting configuration would be invalid. `host` is unchanged in this case.
pub fn update(host: &mut HostConfig, update: &UpdateRequest) -> Result<Vec<String>, Failure> {
    fixed(host, update)?;
    conflicts(host, update)?;

    let mut next = host.clone();
    if !update.restart_policy.name.is_empty() {
        next.restart_policy = update.restart_policy.clone();
    }
    replace_limits(&mut next, update);
    replace_device_limits(&mut next, update);

    let warnings = supported(&mut next)?;
    limits::check(&next)?;
    crate::container::network::bandwidth::check(&next)?;
    *host = next;
    Ok(warnings)
}

/// Fails if the request contradicts the current configuration of the container.
fn conflicts(host: &HostConfig, update: &UpdateRequest) -> Result<(), Failure> {
    let policy = &update.restart_policy;
    if !policy.name.is_empty() {
        restart_policy(policy)?;
        if host.auto_remove && policy.name != "no" {
            return invalid(
                "Restart policy cannot be updated because AutoRemove is enabled for the container",
            );
        }
    }

    if update.nano_cpus > 0 && (host.cpu_period > 0 || host.cpu_quota > 0) {
        return invalid(
            "Conflicting options: Nano CPUs cannot be updated as CPU Period/Quota has already been \
             set",
        );
    }

    if update.memory_swap == 0 && host.memory_swap > 0 && update.memory > host.memory_swap {
        return invalid(
            "Memory limit should be smaller than already set memoryswap limit, update the \
             memoryswap at the same time",
        );
    }

    if update.oom_kill_disable.is_some() && update.oom_kill_disable != host.oom_kill_disable {
        return invalid("OomKillDisable of a container cannot be updated: create a new container");
    }

    Ok(())
}

fn replace_limits(host: &mut HostConfig, update: &UpdateRequest) {
    replace(&mut host.cpu_shares, &update.cpu_shares);
    replace(&mut host.nano_cpus, &update.nano_cpus);
    // As in dockerd, the quota -1 lifts the limit of `--cpus`, which nothing else can do.
    if update.cpu_quota < 0 && update.nano_cpus == 0 {
        host.nano_cpus = 0;
    }
    replace(&mut host.cpu_period, &update.cpu_period);
    replace(&mut host.cpu_quota, &update.cpu_quota);
    replace(&mut host.cpu_realtime_period, &update.cpu_realtime_period);
    replace(&mut host.cpu_realtime_runtime, &update.cpu_realtime_runtime);
    replace(&mut host.cpuset_cpus, &update.cpuset_cpus);
    replace(&mut host.cpuset_mems, &update.cpuset_mems);

    replace(&mut host.memory, &update.memory);
    replace(&mut host.memory_reservation, &update.memory_reservation);
    replace(&mut host.memory_swap, &update.memory_swap);
    replace(&mut host.memory_swappiness, &update.memory_swappiness);

    replace(&mut host.pids_limit, &update.pids_limit);
    replace(&mut host.blkio_weight, &update.blkio_weight);
    replace(&mut host.limit_bandwidth, &update.limit_bandwidth);
}

/// Replaces a limit if the request sets it. A request leaves out a limit, or sends 0 or an empty
/// text, to keep the current value.
fn replace<T: Clone + Default + PartialEq>(current: &mut T, new: &T) {
    if *new != T::default() {
        current.clone_from(new);
    }
}

fn replace_device_limits(host: &mut HostConfig, update: &UpdateRequest) {
    let weights = &update.blkio_weight_device;
    let read_bps = &update.blkio_device_read_bps;
    let write_bps = &update.blkio_device_write_bps;
    let read_iops = &update.blkio_device_read_iops;
    let write_iops = &update.blkio_device_write_iops;

    replace_list(&mut host.blkio_weight_device, weights);
    replace_list(&mut host.blkio_device_read_bps, read_bps);
    replace_list(&mut host.blkio_device_write_bps, write_bps);
    replace_list(&mut host.blkio_device_read_iops, read_iops);
    replace_list(&mut host.blkio_device_write_iops, write_iops);
}

/// Replaces a list unless the request leaves it out or sends an empty list.
fn replace_list<T: Clone>(current: &mut Option<Vec<T>>, new: &Option<Vec<T>>) {
    if new.as_ref().is_some_and(|list| !list.is_empty()) {
        current.clone_from(new);
    }
}

/// Returns whether a request has another list than the container.
fn differs<T: DeserializeOwned + PartialEq>(
    asked: Option<&[Value]>,
    current: Option<&[T]>,
) -> bool {
    let asked = asked.unwrap_or_default();
    let read = serde_json::from_value::<Vec<T>>(asked.into());
    !asked.is_empty() && read.ok().as_deref() != current
}

/// Fails if the request changes a setting that is fixed for the lifetime of a container. Clients may send back what
/// they have read.
fn fixed(host: &HostConfig, update: &UpdateRequest) -> Result<(), Failure> {
    macro_rules! changes {
        ($list:ident) => {
            differs(update.$list.as_deref(), host.$list.as_deref())
        };
    }
    let parent = &update.cgroup_parent;
    let asked = [
        ("Devices", changes!(devices)),
        ("DeviceCgroupRules", changes!(device_cgroup_rules)),
        ("DeviceRequests", changes!(device_requests)),
        ("Ulimits", changes!(ulimits)),
        (
            "CgroupParent",
            !parent.is_empty() && *parent != host.cgroup_parent,
        ),
        ("Init", update.init.is_some() && update.init != host.init),
    ];

    match asked.iter().find(|(_, asked)| *asked) {
        Some((name, _)) => invalid(format!(
            "{name} of a container cannot be updated: create a new container"
        )),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: i64 = 1024 * 1024;

    #[test]
    fn fixed_settings_may_be_sent_back_unchanged() {
        let with = |soft| serde_json::json!({"Init": true, "Ulimits": [{"Name": "nofile", "Soft": soft, "Hard": 9}]});
        let mut host = serde_json::from_value(with(1)).unwrap();
        assert!(update(&mut host, &serde_json::from_value(with(1)).unwrap()).is_ok());
        assert!(update(&mut host, &serde_json::from_value(with(2)).unwrap()).is_err());
    }

    #[test]
    fn updates_change_only_the_given_fields() {
        let mut host = HostConfig {
            memory: 10 * MIB,
            memory_swap: 20 * MIB,
            cpu_shares: 5,
            ..HostConfig::default()
        };
        update(
            &mut host,
            &UpdateRequest {
                memory: 12 * MIB,
                pids_limit: Some(9),
                ..UpdateRequest::default()
            },
        )
        .unwrap();
        assert_eq!(
            (host.memory, host.cpu_shares, host.pids_limit),
            (12 * MIB, 5, Some(9))
        );

        let before = host.clone();
        assert!(
            update(
                &mut host,
                &UpdateRequest {
                    memory: 30 * MIB,
                    ..UpdateRequest::default()
                }
            )
            .is_err()
        );
        assert_eq!(host, before);
    }
}
