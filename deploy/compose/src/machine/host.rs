//! The limits, privileges and devices of a container.

use serde_json::{Value, json};

use super::json::{compact, extend, push};
use crate::model::{BlockIo, DeviceRate, DeviceRequest, Service};

/// Returns the API's `HostConfig`, without mounts and networks.
pub(super) fn config(service: &Service) -> Value {
    let mut host = compact(json!({
        "Annotations": service.annotations,
        "CapAdd": service.cap_add,
        "CapDrop": service.cap_drop,
        "CgroupParent": service.cgroup_parent,
        "CgroupnsMode": service.cgroup,
        "DeviceCgroupRules": service.device_cgroup_rules,
        "GroupAdd": service.group_add,
        "IpcMode": service.ipc,
        "PidMode": service.pid,
        "Privileged": service.privileged,
        "ReadonlyRootfs": service.read_only,
        "Runtime": service.runtime,
        "StorageOpt": service.storage_opt,
        "Sysctls": service.sysctls,
        "UTSMode": service.uts,
        "UsernsMode": service.userns_mode,
    }));
    extend(&mut host, limits(service));
    add_devices(&mut host, service);

    // `false` overrides the default of the daemon.
    if let Some(init) = service.init {
        host["Init"] = init.into();
    }
    if let Some(settings) = &service.blkio_config {
        extend(&mut host, block_io(settings));
    }
    if let Some(logging) = &service.logging {
        host["LogConfig"] = compact(json!({"Type": logging.driver, "Config": logging.options}));
    }
    for (name, limit) in &service.ulimits {
        let limit = json!({"Name": name, "Soft": limit.soft, "Hard": limit.hard});
        push(&mut host["Ulimits"], limit);
    }
    host
}

fn limits(service: &Service) -> Value {
    let resources = &service.deploy.resources;
    json!({
        "CpuPeriod": service.cpu_period,
        "CpuQuota": service.cpu_quota,
        "CpuRealtimePeriod": service.cpu_rt_period,
        "CpuRealtimeRuntime": service.cpu_rt_runtime,
        "CpuShares": service.cpu_shares,
        "CpusetCpus": service.cpuset,
        "Memory": resources.limits.memory.or(service.mem_limit),
        "MemoryReservation": resources.reservations.memory.or(service.mem_reservation),
        "MemorySwap": service.memswap_limit,
        "MemorySwappiness": service.mem_swappiness,
        "NanoCpus": resources.limits.cpus.or(service.cpus).map(billionths),
        "OomKillDisable": service.oom_kill_disable,
        "OomScoreAdj": service.oom_score_adj,
        "PidsLimit": resources.limits.pids.or(service.pids_limit),
        "ShmSize": service.shm_size,
    })
}

fn billionths(cpus: f64) -> i64 {
    (cpus * 1e9).round() as i64
}

fn block_io(settings: &BlockIo) -> Value {
    let rate = |device: &DeviceRate| json!({"Path": device.path, "Rate": device.rate});
    let rates = |devices: &[DeviceRate]| Value::from_iter(devices.iter().map(rate));
    let weights = settings.weight_device.iter();
    let weights = weights.map(|device| json!({"Path": device.path, "Weight": device.weight}));
    json!({
        "BlkioWeight": settings.weight,
        "BlkioWeightDevice": Value::from_iter(weights),
        "BlkioDeviceReadBps": rates(&settings.device_read_bps),
        "BlkioDeviceReadIOps": rates(&settings.device_read_iops),
        "BlkioDeviceWriteBps": rates(&settings.device_write_bps),
        "BlkioDeviceWriteIOps": rates(&settings.device_write_iops),
    })
}

fn add_devices(host: &mut Value, service: &Service) {
    for device in &service.devices {
        if shoal_proto::spec::Device::is_cdi_name(&device.source) {
            let request = json!({"Driver": "cdi", "DeviceIDs": [device.source]});
            push(&mut host["DeviceRequests"], request);
        } else {
            let mapping = json!({
                "PathOnHost": device.source,
                "PathInContainer": device.target.as_ref().unwrap_or(&device.source),
                "CgroupPermissions": device.permissions.as_deref().unwrap_or("rwm"),
            });
            push(&mut host["Devices"], mapping);
        }
    }
    for request in &service.deploy.resources.reservations.devices {
        push(&mut host["DeviceRequests"], device_request(request, None));
    }
    for request in &service.gpus {
        push(
            &mut host["DeviceRequests"],
            device_request(request, Some("gpu")),
        );
    }
}

fn device_request(request: &DeviceRequest, implied: Option<&str>) -> Value {
    let capabilities = request.capabilities.iter().map(String::as_str);
    compact(json!({
        "Driver": request.driver,
        "Count": request.count,
        "DeviceIDs": request.device_ids,
        "Capabilities": [Value::from_iter(capabilities.chain(implied))],
        "Options": request.options,
    }))
}
