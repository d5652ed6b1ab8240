//! Translation of a task's generic resources, and of the options that Swarm lacks.

use std::collections::BTreeMap;

use shoal_engine::cdi;
use shoal_engine::model::{DeviceMapping, DeviceRequest, HostConfig, ThrottleDevice, WeightDevice};
use shoal_proto::object::Task;
use shoal_proto::spec::{Device, Gpus, SeccompMode, SecurityOption};

use super::SpecError;

/// Returns the variables that tell a task its generic resources: their names, or else their number.
pub(super) fn resource_variables(task: &Task) -> Vec<String> {
    let mut variables = Vec::new();
    for (kind, amount) in &task.spec.resources.reservations.generic {
        let value = match task.named_resources.as_ref().and_then(|all| all.get(kind)) {
            Some(names) => Vec::from_iter(names.iter().map(String::as_str)).join(","),
            None => amount.to_string(),
        };
        variables.push(format!("DOCKER_RESOURCE_{}={value}", kind.to_uppercase()));
    }
    variables
}

/// Returns the hidden labels by which the container of a task shows its named resources to later tasks.
pub(crate) fn resource_labels(task: &Task) -> BTreeMap<String, String> {
    task.resource_names()
        .map(|(kind, name)| (format!("resource:{kind}={name}"), String::new()))
        .collect()
}

pub(super) fn add_options(config: &mut HostConfig, task: &Task) -> Result<(), SpecError> {
    let Some(host) = &task.spec.container.host else {
        return Ok(());
    };
    config.privileged = host.privileged;
    config.shm_size = host.shm_size_bytes;
    config.limit_bandwidth = host.bandwidth;
    for option in &host.security {
        config
            .security_opt
            .get_or_insert_default()
            .push(security_option(option));
    }

    config.blkio_weight = host.io_weight;
    for (path, weight) in host.io_weights.clone() {
        config
            .blkio_weight_device
            .get_or_insert_default()
            .push(WeightDevice { path, weight });
    }
    config.blkio_device_read_bps = throttles(&host.read_bps);
    config.blkio_device_write_bps = throttles(&host.write_bps);
    config.blkio_device_read_iops = throttles(&host.read_iops);
    config.blkio_device_write_iops = throttles(&host.write_iops);

    let mut requests = gpu_requests(host.gpus.as_ref(), task)?;
    for device in host.devices.clone() {
        match device {
            Device::Cdi(name) => requests.push(by_name(&name)),
            Device::File {
                source,
                target,
                permissions,
            } => config.devices.get_or_insert_default().push(DeviceMapping {
                path_on_host: source,
                path_in_container: target,
                cgroup_permissions: permissions,
            }),
        }
    }
    config.device_requests = (!requests.is_empty()).then_some(requests);
    Ok(())
}

fn security_option(option: &SecurityOption) -> String {
    match option {
        SecurityOption::NoNewPrivileges(is_on) => format!("no-new-privileges={is_on}"),
        SecurityOption::Seccomp(SeccompMode::Default) => "seccomp=builtin".to_owned(),
        SecurityOption::Seccomp(SeccompMode::Unconfined) => "seccomp=unconfined".to_owned(),
        SecurityOption::Seccomp(SeccompMode::Custom(profile)) => format!("seccomp={profile}"),
        SecurityOption::Apparmor(profile) => format!("apparmor={profile}"),
        SecurityOption::SelinuxLabel(part) => format!("label={part}"),
        SecurityOption::SelinuxDisabled => "label=disable".to_owned(),
        SecurityOption::UnmaskedSystemPaths => "systempaths=unconfined".to_owned(),
        SecurityOption::WritableCgroups(is_on) => format!("writable-cgroups={is_on}"),
    }
}

fn throttles(rates: &BTreeMap<String, u64>) -> Option<Vec<ThrottleDevice>> {
    let devices = rates
        .clone()
        .into_iter()
        .map(|(path, rate)| ThrottleDevice { path, rate });
    (!rates.is_empty()).then(|| devices.collect())
}

fn gpu_requests(gpus: Option<&Gpus>, task: &Task) -> Result<Vec<DeviceRequest>, SpecError> {
    Ok(match gpus {
        None => Vec::new(),
        Some(Gpus::All) => vec![by_count(-1)],
        Some(Gpus::Count(count)) => vec![by_count(i64::from(*count))],
        Some(Gpus::Ids(ids)) => ids.iter().map(|id| by_name(id)).collect(),
        Some(Gpus::Reserved) => {
            let cards = task
                .resource_names()
                .filter(|(kind, _)| Gpus::is_kind(kind));
            let requests = Vec::from_iter(cards.map(|(_, name)| by_name(name)));
            if requests.is_empty() {
                return Err(SpecError::UnnamedGpus);
            }
            requests
        }
    })
}

/// Requests a number of GPUs, or all of them with -1.
fn by_count(count: i64) -> DeviceRequest {
    DeviceRequest {
        count,
        capabilities: Some(vec![vec!["gpu".to_owned()]]),
        ..DeviceRequest::default()
    }
}

/// Requests a device by its name of CDI, or a GPU by its id.
fn by_name(name: &str) -> DeviceRequest {
    let device_ids = Some(vec![name.to_owned()]);
    if Device::is_cdi_name(name) {
        return DeviceRequest {
            driver: cdi::DRIVER.to_owned(),
            device_ids,
            ..DeviceRequest::default()
        };
    }
    DeviceRequest {
        device_ids,
        ..by_count(0)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use serde_json::json;
    use shoal_proto::extension::Extended;
    use shoal_proto::spec::ServiceSpec;

    use super::*;

    fn task(setting: &str, value: &str) -> Task {
        let labels = [(format!("shoal.{setting}"), value.to_owned())].into();
        let spec = ServiceSpec {
            labels,
            ..ServiceSpec::default()
        };
        Task {
            spec: spec.with_extensions().unwrap().task,
            ..Task::default()
        }
    }

    fn config(task: &Task) -> Result<HostConfig, SpecError> {
        let mut config = HostConfig::default();
        add_options(&mut config, task).map(|()| config)
    }

    #[test]
    fn each_setting_reaches_its_field() {
        let field = |setting: &str, value: &str, name: &str| {
            json!(config(&task(setting, value)).unwrap())[name].clone()
        };
        assert_eq!(field("privileged", "true", "Privileged"), true);
        assert_eq!(field("blkio-weight", "20", "BlkioWeight"), 20);
        for (setting, name, unit) in [
            ("blkio-weight-device", "BlkioWeightDevice", "Weight"),
            ("device-read-bps", "BlkioDeviceReadBps", "Rate"),
            ("device-write-bps", "BlkioDeviceWriteBps", "Rate"),
            ("device-read-iops", "BlkioDeviceReadIOps", "Rate"),
            ("device-write-iops", "BlkioDeviceWriteIOps", "Rate"),
        ] {
            assert_eq!(
                field(setting, "/dev/a:30", name),
                json!([{"Path": "/dev/a", unit: 30}])
            );
        }
        for option in [
            "seccomp=builtin",
            "apparmor=mine",
            "systempaths=unconfined",
            "writable-cgroups=true",
        ] {
            assert_eq!(
                field("security-opt", option, "SecurityOpt"),
                json!([option])
            );
        }
    }

    #[test]
    fn reserved_cards_become_devices_and_a_variable() {
        let mut task = task("gpus", "reserved");
        Arc::make_mut(&mut task.spec).resources.reservations.generic =
            [("gpu".into(), 2), ("ssd".into(), 3)].into();
        assert!(matches!(config(&task), Err(SpecError::UnnamedGpus)));

        let names = ["GPU-a".into(), "amd.com/gpu=1".into()].into();
        task.named_resources = Some(Arc::new([("gpu".into(), names)].into()));
        let requests = config(&task).unwrap().device_requests.unwrap();
        assert_eq!(
            cdi::names(&requests).unwrap(),
            ["nvidia.com/gpu=GPU-a", "amd.com/gpu=1"]
        );
        assert_eq!(
            resource_variables(&task),
            [
                "DOCKER_RESOURCE_GPU=GPU-a,amd.com/gpu=1",
                "DOCKER_RESOURCE_SSD=3"
            ]
        );
    }
}
