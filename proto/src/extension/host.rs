//! The labels for the options of `docker run` that Swarm's services lack. Lists are comma-separated values.

use std::collections::BTreeMap;
use std::sync::Arc;

use crate::bandwidth::Bandwidth;
use crate::spec::{
    ClusterSpec, Device, Gpus, HostOptions, SeccompMode, SecurityOption, ServicePrivileges,
    ServiceSpec,
};
use crate::{boolean, csv, size};

pub const SERVICE_PRIVILEGES: &str = "shoal.service-privileges";

pub const PRIVILEGED: &str = "shoal.privileged";
pub const SECURITY_OPT: &str = "shoal.security-opt";
pub const DEVICE: &str = "shoal.device";
pub const GPUS: &str = "shoal.gpus";
pub const SHM_SIZE: &str = "shoal.shm-size";
pub const BLKIO_WEIGHT: &str = "shoal.blkio-weight";
pub const BLKIO_WEIGHT_DEVICE: &str = "shoal.blkio-weight-device";
pub const DEVICE_READ_BPS: &str = "shoal.device-read-bps";
pub const DEVICE_WRITE_BPS: &str = "shoal.device-write-bps";
pub const DEVICE_READ_IOPS: &str = "shoal.device-read-iops";
pub const DEVICE_WRITE_IOPS: &str = "shoal.device-write-iops";
/// Single containers have this label, too.
pub const LIMIT_BANDWIDTH: &str = "shoal.limit-bandwidth";

/// The labels of a service that change its containers.
pub const LABELS: [&str; 12] = [
    PRIVILEGED,
    SECURITY_OPT,
    DEVICE,
    GPUS,
    SHM_SIZE,
    BLKIO_WEIGHT,
    BLKIO_WEIGHT_DEVICE,
    DEVICE_READ_BPS,
    DEVICE_WRITE_BPS,
    DEVICE_READ_IOPS,
    DEVICE_WRITE_IOPS,
    LIMIT_BANDWIDTH,
];

impl HostOptions {
    /// Returns the setting of the cluster that these options need, with the label of an option that needs it.
    pub fn needed_privileges(&self) -> Option<(ServicePrivileges, &'static str)> {
        if self.privileged {
            Some((ServicePrivileges::All, PRIVILEGED))
        } else if self.security.iter().any(SecurityOption::is_privilege) {
            Some((ServicePrivileges::All, SECURITY_OPT))
        } else if self.gpus.is_some() {
            Some((ServicePrivileges::Devices, GPUS))
        } else {
            (!self.devices.is_empty()).then_some((ServicePrivileges::Devices, DEVICE))
        }
    }
}

pub(super) fn set_service_privileges(spec: &mut ClusterSpec, text: &str) -> Option<()> {
    spec.service_privileges = Some(match text.to_ascii_lowercase().as_str() {
        "none" => ServicePrivileges::None,
        "devices" => ServicePrivileges::Devices,
        "all" => ServicePrivileges::All,
        _ => return None,
    });
    Some(())
}

/// Changes the options. Defaults are not stored, so a label such as `shoal.privileged=false` replaces no task.
fn edit(spec: &mut ServiceSpec, change: impl FnOnce(&mut HostOptions)) -> Option<()> {
    let host = &mut Arc::make_mut(&mut spec.task).container.host;
    change(host.get_or_insert_default().as_mut());
    host.take_if(|host| **host == HostOptions::default());
    Some(())
}

pub(super) fn set_privileged(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let value = boolean::parse(text)?;
    edit(spec, |host| host.privileged = value)
}

pub(super) fn set_security(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let value = list(text, security_option)?;
    edit(spec, |host| host.security = value)
}

pub(super) fn set_devices(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let value = list(text, device)?;
    edit(spec, |host| host.devices = value)
}

pub(super) fn set_gpus(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let value = Some(gpus(text)?).filter(|gpus| *gpus != Gpus::Count(0));
    edit(spec, |host| host.gpus = value)
}

pub(super) fn set_shm_size(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let value = size::bytes(text)?.try_into().ok()?;
    edit(spec, |host| host.shm_size_bytes = value)
}

pub(super) fn set_io_weight(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let value = weight(text)?;
    edit(spec, |host| host.io_weight = value)
}

pub(super) fn set_io_weights(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let value = per_disk(text, weight)?;
    edit(spec, |host| host.io_weights = value)
}

pub(super) fn set_read_bps(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let value = per_disk(text, bytes)?;
    edit(spec, |host| host.read_bps = value)
}

pub(super) fn set_write_bps(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let value = per_disk(text, bytes)?;
    edit(spec, |host| host.write_bps = value)
}

pub(super) fn set_read_iops(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let value = per_disk(text, operations)?;
    edit(spec, |host| host.read_iops = value)
}

pub(super) fn set_write_iops(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let value = per_disk(text, operations)?;
    edit(spec, |host| host.write_iops = value)
}

pub(super) fn set_bandwidth(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let value: Bandwidth = text.parse().ok()?;
    edit(spec, |host| {
        host.bandwidth = value.is_limited().then_some(value)
    })
}

fn list<T>(text: &str, parse: impl Fn(&str) -> Option<T>) -> Option<Vec<T>> {
    let fields = csv::fields(text).ok().filter(|_| !text.contains('\0'))?;
    fields.iter().map(|field| parse(field.trim())).collect()
}

fn per_disk<T>(text: &str, parse: fn(&str) -> Option<T>) -> Option<BTreeMap<String, T>> {
    let entry = |field: &str| {
        let (path, value) = field
            .rsplit_once(':')
            .filter(|_| field.starts_with("/dev/"))?;
        Some((path.to_owned(), parse(value)?))
    };
    list(text, entry).map(BTreeMap::from_iter)
}

/// As for `run`, 0 sets no weight.
fn weight(text: &str) -> Option<u16> {
    text.parse()
        .ok()
        .filter(|weight| matches!(weight, 0 | 10..=1000))
}

fn bytes(text: &str) -> Option<u64> {
    size::bytes(text).filter(|bytes| i64::try_from(*bytes).is_ok())
}

fn operations(text: &str) -> Option<u64> {
    text.parse::<u32>().ok().map(u64::from)
}

fn device(text: &str) -> Option<Device> {
    Device::parse(text).filter(|device| match device {
        Device::File { source, target, .. } => source.starts_with('/') && target.starts_with('/'),
        Device::Cdi(_) => true,
    })
}

/// `run` needs quotes around a list of devices, so they are accepted here.
fn gpus(text: &str) -> Option<Gpus> {
    if let Some(ids) = text.trim_matches('"').strip_prefix("device=") {
        let id = |id: &str| (!id.is_empty() && !id.contains('=')).then(|| id.to_owned());
        return list(ids, id).map(Gpus::Ids);
    }
    match text.strip_prefix("count=").unwrap_or(text) {
        "all" => Some(Gpus::All),
        "reserved" => Some(Gpus::Reserved),
        count => count.parse().ok().map(Gpus::Count),
    }
}

fn security_option(text: &str) -> Option<SecurityOption> {
    let is_profile = |text: &str| {
        serde_json::from_str::<serde_json::Value>(text)
            .is_ok_and(|json| json["defaultAction"].is_string())
    };
    Some(
        match text.split_once(['=', ':']).unwrap_or((text, "true")) {
            ("no-new-privileges", value) => SecurityOption::NoNewPrivileges(boolean::parse(value)?),
            ("writable-cgroups", value) => SecurityOption::WritableCgroups(boolean::parse(value)?),
            ("systempaths", "unconfined") => SecurityOption::UnmaskedSystemPaths,
            ("label", "disable") => SecurityOption::SelinuxDisabled,
            ("label", part) if SecurityOption::is_selinux_label(part) => {
                SecurityOption::SelinuxLabel(part.to_owned())
            }
            ("apparmor", "" | "true") => return None,
            ("apparmor", profile) => SecurityOption::Apparmor(profile.to_owned()),
            ("seccomp", "builtin") => SecurityOption::Seccomp(SeccompMode::Default),
            ("seccomp", "unconfined") => SecurityOption::Seccomp(SeccompMode::Unconfined),
            ("seccomp", profile) if is_profile(profile) => {
                SecurityOption::Seccomp(SeccompMode::Custom(profile.to_owned()))
            }
            _ => return None,
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::error::Failure;
    use crate::extension::Extended;

    fn options(label: &str, value: &str) -> Result<Option<Box<HostOptions>>, Failure> {
        let spec = ServiceSpec {
            labels: [(label.to_owned(), value.to_owned())].into(),
            ..ServiceSpec::default()
        };
        Ok(spec.with_extensions()?.task.container.host.clone())
    }

    #[test]
    fn bad_values_are_refused_by_name() {
        let bad = [
            (DEVICE, "/dev/a:/dev/b:x"),
            (DEVICE, "/dev/a:b"),
            (DEVICE, "vendor/class="),
            (GPUS, "-1"),
            (GPUS, "device="),
            (SECURITY_OPT, "seccomp=profile.json"),
            (SECURITY_OPT, "label=colour:a"),
            (SECURITY_OPT, "apparmor"),
            (SHM_SIZE, "99999999p"),
            (BLKIO_WEIGHT, "9"),
            (DEVICE_READ_BPS, "sda:1m"),
            (DEVICE_READ_IOPS, "/dev/sda:1m"),
        ];
        for (label, value) in LABELS.map(|label| (label, "maybe")).into_iter().chain(bad) {
            assert!(
                options(label, value)
                    .expect_err(value)
                    .message
                    .contains(label)
            );
        }
    }

    #[test]
    fn only_access_that_swarm_lacks_needs_the_setting() {
        let profile =
            csv::line(&[r#"seccomp={"defaultAction":"SCMP_ACT_ALLOW","syscalls":[]}"#.to_owned()]);
        for (label, value, expected) in [
            (PRIVILEGED, "true", "all"),
            (SECURITY_OPT, "label=disable, systempaths:unconfined", "all"),
            (SECURITY_OPT, "no-new-privileges=false", "all"),
            (SECURITY_OPT, "writable-cgroups", "all"),
            (DEVICE, "/dev/fuse", "devices"),
            (DEVICE, "vendor.example/card=0", "devices"),
            (GPUS, "\"device=0,2\"", "devices"),
            (
                SECURITY_OPT,
                "no-new-privileges,apparmor=unconfined",
                "none",
            ),
            (SECURITY_OPT, profile.as_str(), "none"),
            (SECURITY_OPT, "label:type:spc_t", "none"),
            (SHM_SIZE, "1g", "none"),
            (DEVICE_WRITE_BPS, "/dev/sda:1mb", "none"),
        ] {
            let needed = options(label, value).unwrap().unwrap().needed_privileges();
            assert_eq!(needed.unwrap_or_default().0.as_str(), expected, "{value}");
        }
        assert_eq!(options(PRIVILEGED, "false"), Ok(None));
    }
}
