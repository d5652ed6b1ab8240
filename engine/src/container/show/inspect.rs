//! Builds the description of a container for `docker inspect`.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::container::config::defaults;
use crate::container::instance::Container;
use crate::container::lifecycle::State;
use crate::container::network::{self, Mode, links};
use crate::container::record;
use crate::container::record::Record;
use crate::engine::Inner;
use shoal_model::{
    ContainerConfig, ContainerInspect, ContainerState, Health, HostConfig, NetworkSettings,
};

/// Returns the description of a container, without the size of its file system.
pub(crate) fn inspect(inner: &Arc<Inner>, container: &Arc<Container>) -> ContainerInspect {
    let record = container.record().clone();
    let health = crate::health::shown(container);
    let oom_kills = container.oom_told.load(Ordering::Relaxed);
    let execs: Vec<String> = container.execs.lock().iter().cloned().collect();

    let ran = record.state.started_at.0 != 0;
    let folder = network::owner(inner, container).folder.clone();
    let path = |name: &str| {
        if ran {
            folder.join(name).to_string_lossy().into_owned()
        } else {
            String::new()
        }
    };

    let logs = ran && record.host_config.log_config.kind == "json-file";
    ContainerInspect {
        id: record.id.clone(),
        created: record.created.to_string(),
        path: record.path.clone(),
        args: record.args.clone(),
        state: state(&record.state, health, oom_kills),
        image: record.image.to_string(),
        resolv_conf_path: path("resolv.conf"),
        hostname_path: path("hostname"),
        hosts_path: path("hosts"),
        log_path: if logs {
            container.log_path().to_string_lossy().into_owned()
        } else {
            String::new()
        },
        name: format!("/{}", record.name),
        restart_count: record.state.restart_count,
        driver: inner.snapshots.driver().into_str().to_owned(),
        platform: "linux".to_owned(),
        mount_label: String::new(),
        process_label: String::new(),
        app_armor_profile: crate::apparmor::profile(&record.host_config).unwrap_or_default(),
        exec_ids: (!execs.is_empty()).then_some(execs),
        graph_driver: inner.snapshots.graph_driver(&record.id),
        size_rw: None,
        size_root_fs: None,
        mounts: record
            .mounts
            .iter()
            .map(record::MountRecord::point)
            .collect(),
        files: record
            .own_files
            .iter()
            .map(|file| file.path.clone())
            .collect(),
        network_settings: network_settings(inner, &record),
        config: config(&record),
        host_config: HostConfig {
            links: links::shown(&record),
            ulimits: defaults::ulimits(&inner.current().containers, &record.host_config),
            ..record.host_config
        },
    }
}

/// Returns the container's configuration. A MAC address that was requested for the container's
/// first network is also shown in the top-level field, where older clients look for it.
fn config(record: &Record) -> ContainerConfig {
    let mut config = record.config.clone();
    let mode = record.host_config.network_mode.as_str();
    if config.mac_address.is_empty()
        && let Some(asked) = record.asked_macs.get(network::network_of(mode))
    {
        config.mac_address.clone_from(asked);
    }
    config
}

/// `oom_kills` is the number of processes that the kernel has killed in the present run.
fn state(state: &State, health: Option<Health>, oom_kills: u64) -> ContainerState {
    use crate::container::lifecycle::Phase;
    ContainerState {
        status: state.phase.into_str().to_owned(),
        running: state.phase.is_running(),
        paused: state.phase == Phase::Paused,
        restarting: state.phase == Phase::Restarting,
        oom_killed: state.oom_killed || (state.phase.has_process() && oom_kills > 0),
        dead: state.phase == Phase::Dead,
        pid: i64::from(state.pid),
        exit_code: i64::from(state.exit_code),
        error: state.error.clone(),
        started_at: state.started_at.to_string(),
        finished_at: state.finished_at.to_string(),
        health,
    }
}

fn network_settings(inner: &Arc<Inner>, record: &Record) -> NetworkSettings {
    let sandbox = match network::mode(record) {
        Mode::Own(_) if record.state.phase.has_process() => inner.networks.sandbox(&record.id),
        _ => None,
    };

    let mut settings = NetworkSettings {
        sandbox_id: sandbox
            .as_ref()
            .map(|sandbox| sandbox.id.clone())
            .unwrap_or_default(),
        sandbox_key: sandbox
            .map(|sandbox| sandbox.path.to_string_lossy().into_owned())
            .unwrap_or_default(),
        ports: record.ports.clone(),
        networks: network::shown(record),
        ..NetworkSettings::default()
    };

    // Scripts pass the key to `nsenter`.
    if network::mode(record) == Mode::Host && record.state.phase.has_process() {
        settings.sandbox_id.clone_from(&record.id);
        settings.sandbox_key = format!("/proc/{}/ns/net", record.state.pid);
    }

    // The top-level address fields describe the container's endpoint on the default bridge. Older
    // clients read them.
    if let Some(bridge) = record.networks.get("bridge") {
        settings.endpoint_id.clone_from(&bridge.endpoint_id);
        settings.gateway.clone_from(&bridge.gateway);
        settings.ip_address.clone_from(&bridge.ip_address);
        settings.ip_prefix_len = bridge.ip_prefix_len;
        settings.ipv6_gateway.clone_from(&bridge.ipv6_gateway);
        settings
            .global_ipv6_address
            .clone_from(&bridge.global_ipv6_address);
        settings.global_ipv6_prefix_len = bridge.global_ipv6_prefix_len;
        settings.mac_address.clone_from(&bridge.mac_address);
    }

    settings
}

/// Returns the disk usage of the container's writable layer in bytes.
pub(crate) async fn writable_size(inner: &Arc<Inner>, container: &Arc<Container>) -> u64 {
    let snapshots = inner.snapshots.clone();
    let id = container.id.clone();
    let usage = tokio::task::spawn_blocking(move || snapshots.usage(&id)).await;
    match usage {
        Ok(Ok(usage)) => usage.bytes,
        _ => 0,
    }
}

/// Returns the size of the container's image in bytes.
pub(crate) fn image_size(inner: &Arc<Inner>, container: &Arc<Container>) -> u64 {
    let image = container.record().image.to_string();
    inner
        .images
        .inspect(&image)
        .map_or(0, |image| u64::try_from(image.size).unwrap_or(0))
}

/// Returns the image name to show for a container: the name from its creation, or the image id if
/// that name now refers to another image. `seen` caches the lookups while a list of containers is
/// built.
pub(crate) fn image_name(
    inner: &Arc<Inner>,
    record: &Record,
    seen: &mut BTreeMap<String, bool>,
) -> String {
    let name = record.image_name();
    let key = format!("{name} {}", record.image);
    let still = *seen
        .entry(key)
        .or_insert_with(|| inner.images.is_name_of(&name, &record.image));
    if still {
        name
    } else {
        record.image.to_string()
    }
}
