//! Conversions of the cluster's settings and of the requests to `init` and `join`.

use std::time::Duration;

use ipnet::Ipv4Net;
use shoal_node::control::{InitRequest, JoinRequest};
use shoal_proto::extension::{Extended, Group, KEPT_IF_OMITTED};
use shoal_proto::object::Cluster;
use shoal_proto::spec::{AddressPools, ClusterSpec, Labels, LogDriver, RaftSpec};

use super::ca::{ca_config, external_cas_json, tls_info};
use super::{duration, given_or, nanoseconds, node, task};
use crate::error::ApiError;
use crate::swarm::model;

/// Shortest heartbeat period. With a shorter one, healthy nodes under load would miss heartbeats.
const MIN_HEARTBEAT: Duration = Duration::from_millis(100);
/// Shortest validity of a node's certificate.
const MIN_EXPIRY: Duration = Duration::from_secs(3600);

/// Converts the settings in a request. As in dockerd, absent and zero settings take the value from
/// `base`: the defaults for `init`, the current settings for `update`.
pub(crate) fn cluster_spec(
    spec: model::ClusterSpec,
    base: &ClusterSpec,
) -> Result<ClusterSpec, ApiError> {
    let ca = spec.ca_config;
    let heartbeat = duration(
        "Dispatcher.HeartbeatPeriod",
        spec.dispatcher.heartbeat_period,
    )?;
    if !heartbeat.is_zero() && heartbeat < MIN_HEARTBEAT {
        return Err(ApiError::invalid(
            "Dispatcher.HeartbeatPeriod must be at least 100ms",
        ));
    }
    let expiry = duration("CAConfig.NodeCertExpiry", ca.node_cert_expiry)?;
    // dockerd has the same minimum. A node must join again if its certificate expires while the
    // node is disconnected or while the cluster has no leader. A very short expiry would make this
    // likely.
    if !expiry.is_zero() && expiry < MIN_EXPIRY {
        return Err(ApiError::invalid(
            "minimum certificate expiry time is: 1h0m0s",
        ));
    }
    // A negative limit keeps all tasks.
    let history = spec.orchestration.task_history_retention_limit;
    let history = history.map_or(base.task_history_limit, i64::cast_unsigned);
    let converted = ClusterSpec {
        name: given_or(spec.name, base.name.clone()),
        labels: labels(spec.labels, &base.labels),
        task_history_limit: history,
        raft: raft(&spec.raft, &base.raft)?,
        heartbeat_period: given_or(heartbeat, base.heartbeat_period),
        node_cert_expiry: given_or(expiry, base.node_cert_expiry),
        force_rotate: given_or(ca.force_rotate, base.force_rotate),
        // dockerd takes an absent setting for "off", so any update by an SDK may unlock its managers.
        auto_lock_managers: spec
            .encryption_config
            .auto_lock_managers
            .unwrap_or(base.auto_lock_managers),
        default_log_driver: spec.task_defaults.log_driver.map(|driver| LogDriver {
            name: driver.name,
            options: driver.options,
        }),
        ..ClusterSpec::default()
    };
    // The API's answer has no place for warnings.
    for warning in converted.unknown_extensions() {
        tracing::warn!("{warning}");
    }
    let converted = converted.with_extensions()?;
    shoal_operations::policy::Keys::of(&converted.image_policy)?;
    Ok(converted)
}

/// Returns the labels after an update.
fn labels(mut given: Labels, base: &Labels) -> Labels {
    if given.is_empty() {
        return base.clone();
    }
    for label in KEPT_IF_OMITTED.iter().flat_map(Group::labels) {
        if let Some(value) = base.get(label) {
            given
                .entry(label.to_owned())
                .or_insert_with(|| value.clone());
        }
    }
    given
}

fn raft(raft: &model::Raft, base: &RaftSpec) -> Result<RaftSpec, ApiError> {
    let tick = |member: &str, given: i64, base: u32| match u32::try_from(given) {
        Ok(0) => Ok(base),
        Ok(given) => Ok(given),
        Err(_) => Err(ApiError::invalid(format!(
            "Raft.{member} must be between 0 and {}",
            u32::MAX
        ))),
    };
    Ok(RaftSpec {
        snapshot_interval: given_or(raft.snapshot_interval, base.snapshot_interval),
        keep_old_snapshots: raft.keep_old_snapshots.unwrap_or(base.keep_old_snapshots),
        log_entries_for_slow_followers: given_or(
            raft.log_entries_for_slow_followers,
            base.log_entries_for_slow_followers,
        ),
        election_tick: tick("ElectionTick", raft.election_tick, base.election_tick)?,
        heartbeat_tick: tick("HeartbeatTick", raft.heartbeat_tick, base.heartbeat_tick)?,
    })
}

pub(crate) fn cluster_spec_json(cluster: &Cluster) -> model::ClusterSpec {
    let spec = &cluster.spec;
    model::ClusterSpec {
        name: spec.name.clone(),
        labels: spec.labels.clone(),
        orchestration: model::Orchestration {
            task_history_retention_limit: Some(spec.task_history_limit.cast_signed()),
        },
        raft: model::Raft {
            snapshot_interval: spec.raft.snapshot_interval,
            keep_old_snapshots: Some(spec.raft.keep_old_snapshots),
            log_entries_for_slow_followers: spec.raft.log_entries_for_slow_followers,
            election_tick: spec.raft.election_tick.into(),
            heartbeat_tick: spec.raft.heartbeat_tick.into(),
        },
        dispatcher: model::Dispatcher {
            heartbeat_period: nanoseconds(spec.heartbeat_period),
        },
        ca_config: model::CaConfig {
            node_cert_expiry: nanoseconds(spec.node_cert_expiry),
            force_rotate: spec.force_rotate,
            external_cas: external_cas_json(&cluster.root_ca),
            ..model::CaConfig::default()
        },
        task_defaults: model::TaskDefaults {
            log_driver: spec.default_log_driver.as_ref().map(task::log_driver_json),
        },
        encryption_config: model::EncryptionConfig {
            auto_lock_managers: Some(spec.auto_lock_managers),
        },
    }
}

pub(crate) fn cluster_info(cluster: &Cluster) -> model::ClusterInfo {
    model::ClusterInfo {
        id: cluster.id.to_string(),
        meta: (&cluster.meta).into(),
        spec: cluster_spec_json(cluster),
        tls_info: tls_info(&cluster.root_ca),
        root_rotation_in_progress: cluster.root_ca.rotation.is_some(),
        default_addr_pool: cluster
            .pools
            .pools
            .iter()
            .map(ToString::to_string)
            .collect(),
        subnet_size: cluster.pools.subnet_size.into(),
        data_path_port: cluster.pools.data_path_port.into(),
    }
}

pub(crate) fn init_request(body: model::InitBody) -> Result<InitRequest, ApiError> {
    let ca = ca_config(&body.spec.ca_config, &ClusterSpec::default())?;
    let mut spec = cluster_spec(body.spec, &ClusterSpec::default())?;
    spec.auto_lock_managers |= body.auto_lock_managers;
    let pools = pools(
        &body.default_addr_pool,
        body.subnet_size,
        body.data_path_port,
    )?;
    if !spec.encryption.is_default() || spec.encryption_wish().is_none() {
        shoal_manager_core::network::encryption::check_ports_differ(
            spec.encryption.tunnel.port,
            pools.data_path_port,
        )?;
    }
    Ok(InitRequest {
        listen_addr: body.listen_addr,
        advertise_addr: body.advertise_addr,
        data_path_addr: body.data_path_addr,
        force_new_cluster: body.force_new_cluster,
        availability: node::availability(&body.availability)?,
        pools,
        spec,
        ca,
    })
}

fn pools(
    pools: &[String],
    subnet_size: u32,
    data_path_port: u32,
) -> Result<AddressPools, ApiError> {
    let defaults = AddressPools::default();
    let given = pools
        .iter()
        .map(|text| {
            text.parse::<Ipv4Net>().map_err(|_| {
                ApiError::invalid(format!(
                    "invalid default address pool {text}: expected an IPv4 network"
                ))
            })
        })
        .collect::<Result<Vec<_>, _>>()?;
    let pools = given_or(given, defaults.pools);
    let subnet_size = given_or(subnet_size, u32::from(defaults.subnet_size));
    let subnet_size = u8::try_from(subnet_size)
        .ok()
        .filter(|size| (8..=29).contains(size))
        .ok_or_else(|| {
            ApiError::invalid("the subnet size of address pools must be between 8 and 29")
        })?;
    if let Some(small) = pools.iter().find(|pool| pool.prefix_len() > subnet_size) {
        return Err(ApiError::invalid(format!(
            "address pool {small} is smaller than a subnet of size /{subnet_size}"
        )));
    }
    let data_path_port = match data_path_port {
        0 => defaults.data_path_port,
        port => u16::try_from(port)
            .ok()
            .filter(|port| (1024..=49151).contains(port))
            .ok_or_else(|| {
                ApiError::invalid(format!(
                    "invalid port number {port}: the data path port must be between 1024 and 49151"
                ))
            })?,
    };
    Ok(AddressPools {
        pools,
        subnet_size,
        data_path_port,
    })
}

pub(crate) fn join_request(body: model::JoinBody) -> Result<JoinRequest, ApiError> {
    if body.remote_addrs.is_empty() {
        return Err(ApiError::invalid(
            "at least 1 RemoteAddr is required to join",
        ));
    }
    Ok(JoinRequest {
        listen_addr: body.listen_addr,
        advertise_addr: body.advertise_addr,
        data_path_addr: body.data_path_addr,
        remote_addrs: body.remote_addrs,
        join_token: body.join_token,
        availability: node::availability(&body.availability)?,
    })
}

#[cfg(test)]
mod tests {
    use shoal_proto::extension::{BOOT_ALONE, ENCRYPT_NETWORKS, HOLD_LEVEL, STORE_SECRETS};

    use super::*;

    #[test]
    fn only_its_own_label_switches_a_protection_off() {
        let one = |label: &str, value: &str| Labels::from([(label.to_owned(), value.to_owned())]);
        for label in [ENCRYPT_NETWORKS, HOLD_LEVEL, BOOT_ALONE, STORE_SECRETS] {
            let base = one(label, "true");
            assert_eq!(labels(one("env", "prod"), &base)[label], "true");
            assert_eq!(labels(one(label, "false"), &base)[label], "false");
        }
    }
}
