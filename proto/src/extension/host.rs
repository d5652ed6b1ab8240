//! The labels for the options of `docker run` that Swarm's services lack. Lists are comma-separated values.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::row::{Allowed, Extension, Flag, Group};
use crate::network::bandwidth::Bandwidth;
use crate::spec::{
    ClusterSpec, Device, Gpus, HostOptions, SeccompMode, SecurityOption, ServicePrivileges,
    ServiceSpec,
};
use crate::syntax::{boolean, csv, size};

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

/// The settings of a service that change its containers.
pub(super) const GROUP: Group<ServiceSpec> = Group {
    heading: "Devices and privileges",
    rows: &[
        Extension {
            label: PRIVILEGED,
            help: "Give extended privileges to the containers",
            flag: Flag::Switch,
            values: "true or false",
            default: "false",
            example: "true",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: |spec, text| set(spec, |host| &mut host.privileged, boolean::parse(text)?),
            reset: |spec| reset(spec, |host| &mut host.privileged),
        },
        Extension {
            label: SECURITY_OPT,
            help: "Security options (e.g., no-new-privileges or seccomp=profile.json)",
            flag: Flag::List("OPTION"),
            values: "a list of security options, as for run",
            default: "none",
            example: "no-new-privileges",
            is_secret: false,
            deployer: Allowed::Only("no-new-privileges", only_confines),
            set: |spec, text| {
                set(
                    spec,
                    |host| &mut host.security,
                    list(text, security_option)?,
                )
            },
            reset: |spec| reset(spec, |host| &mut host.security),
        },
        Extension {
            label: DEVICE,
            help: "Add a device of the node, by its path or its CDI name",
            flag: Flag::List("DEVICE"),
            values: "a list of /PATH[:/TARGET][:rwm] or VENDOR/CLASS=NAME",
            default: "none",
            example: "/dev/fuse",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: |spec, text| set(spec, |host| &mut host.devices, list(text, device)?),
            reset: |spec| reset(spec, |host| &mut host.devices),
        },
        Extension {
            label: GPUS,
            help: "GPUs of each task (e.g., \"all\", a number, \"device=0,2\", or \"reserved\" \
                with --generic-resource)",
            flag: Flag::Text("GPUS"),
            values: "all, reserved, a number or device=ID,ID",
            default: "none",
            example: "all",
            is_secret: false,
            deployer: Allowed::Nothing,
            set: set_gpus,
            reset: |spec| reset(spec, |host| &mut host.gpus),
        },
        Extension {
            label: SHM_SIZE,
            help: "Size of /dev/shm",
            flag: Flag::Text("BYTES"),
            values: "a size such as 256m",
            default: "the node's",
            example: "256m",
            is_secret: false,
            deployer: Allowed::Any,
            set: |spec, text| set(spec, |host| &mut host.shm_size_bytes, signed_bytes(text)?),
            reset: |spec| reset(spec, |host| &mut host.shm_size_bytes),
        },
        Extension {
            label: BLKIO_WEIGHT,
            help: "Block IO (relative weight), between 10 and 1000",
            flag: Flag::Text("N"),
            values: "a weight from 10 to 1000",
            default: "none",
            example: "200",
            is_secret: false,
            deployer: Allowed::Any,
            set: |spec, text| set(spec, |host| &mut host.io_weight, weight(text)?),
            reset: |spec| reset(spec, |host| &mut host.io_weight),
        },
        Extension {
            label: BLKIO_WEIGHT_DEVICE,
            help: "Block IO weight on one device (e.g., /dev/sda:200)",
            flag: Flag::List("DEVICE:WEIGHT"),
            values: "a list of /dev/NAME:WEIGHT, from 10 to 1000",
            default: "none",
            example: "/dev/sda:200",
            is_secret: false,
            deployer: Allowed::Any,
            set: |spec, text| set(spec, |host| &mut host.io_weights, per_disk(text, weight)?),
            reset: |spec| reset(spec, |host| &mut host.io_weights),
        },
        Extension {
            label: DEVICE_READ_BPS,
            help: "Limit read rate (bytes per second) from a device (e.g., /dev/sda:1mb)",
            flag: Flag::List("DEVICE:RATE"),
            values: "a list of /dev/NAME:SIZE",
            default: "none",
            example: "/dev/sda:1mb",
            is_secret: false,
            deployer: Allowed::Any,
            set: |spec, text| set(spec, |host| &mut host.read_bps, per_disk(text, bytes)?),
            reset: |spec| reset(spec, |host| &mut host.read_bps),
        },
        Extension {
            label: DEVICE_WRITE_BPS,
            help: "Limit write rate (bytes per second) to a device",
            flag: Flag::List("DEVICE:RATE"),
            values: "a list of /dev/NAME:SIZE",
            default: "none",
            example: "/dev/sda:1mb",
            is_secret: false,
            deployer: Allowed::Any,
            set: |spec, text| set(spec, |host| &mut host.write_bps, per_disk(text, bytes)?),
            reset: |spec| reset(spec, |host| &mut host.write_bps),
        },
        Extension {
            label: DEVICE_READ_IOPS,
            help: "Limit read rate (IO per second) from a device",
            flag: Flag::List("DEVICE:RATE"),
            values: "a list of /dev/NAME:NUMBER",
            default: "none",
            example: "/dev/sda:100",
            is_secret: false,
            deployer: Allowed::Any,
            set: |spec, text| {
                set(
                    spec,
                    |host| &mut host.read_iops,
                    per_disk(text, operations)?,
                )
            },
            reset: |spec| reset(spec, |host| &mut host.read_iops),
        },
        Extension {
            label: DEVICE_WRITE_IOPS,
            help: "Limit write rate (IO per second) to a device",
            flag: Flag::List("DEVICE:RATE"),
            values: "a list of /dev/NAME:NUMBER",
            default: "none",
            example: "/dev/sda:100",
            is_secret: false,
            deployer: Allowed::Any,
            set: |spec, text| {
                set(
                    spec,
                    |host| &mut host.write_iops,
                    per_disk(text, operations)?,
                )
            },
            reset: |spec| reset(spec, |host| &mut host.write_iops),
        },
        Extension {
            label: LIMIT_BANDWIDTH,
            help: "Limit the network traffic of each task (e.g., 10mbit or in=10mbit,out=1mbit)",
            flag: Flag::Text("RATE"),
            values: Bandwidth::VALUES,
            default: "none",
            example: "10mbit",
            is_secret: false,
            deployer: Allowed::Any,
            set: set_bandwidth,
            reset: |spec| reset(spec, |host| &mut host.bandwidth),
        },
    ],
};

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
    spec.service_privileges = Some(text.to_ascii_lowercase().parse().ok()?);
    Some(())
}

/// Returns whether no security option loosens the confinement of the containers.
fn only_confines(spec: &ServiceSpec) -> bool {
    let harmless = [
        SecurityOption::NoNewPrivileges(true),
        SecurityOption::WritableCgroups(false),
    ];
    let host = spec.task.container.host.as_deref();
    host.is_none_or(|host| host.security.iter().all(|one| harmless.contains(one)))
}

type Field<T> = fn(&mut HostOptions) -> &mut T;

/// Sets an option. Defaults are not stored, so a label such as `shoal.privileged=false` replaces no task.
fn set<T>(spec: &mut ServiceSpec, field: Field<T>, value: T) -> Option<()> {
    let host = &mut Arc::make_mut(&mut spec.task).container.host;
    *field(host.get_or_insert_default().as_mut()) = value;
    host.take_if(|host| **host == HostOptions::default());
    Some(())
}

/// A task's spec without options stays shared with its tasks.
fn reset<T: Default>(spec: &mut ServiceSpec, field: Field<T>) {
    if spec.task.container.host.is_some() {
        set(spec, field, T::default());
    }
}

fn set_gpus(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let value = Some(gpus(text)?).filter(|gpus| *gpus != Gpus::Count(0));
    set(spec, |host| &mut host.gpus, value)
}

fn set_bandwidth(spec: &mut ServiceSpec, text: &str) -> Option<()> {
    let value: Bandwidth = text.parse().ok()?;
    let limit = value.is_limited().then_some(value);
    set(spec, |host| &mut host.bandwidth, limit)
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

fn signed_bytes(text: &str) -> Option<i64> {
    size::bytes(text)?.try_into().ok()
}

fn bytes(text: &str) -> Option<u64> {
    signed_bytes(text).map(i64::cast_unsigned)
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
        for (label, value) in GROUP.labels().map(|label| (label, "maybe")).chain(bad) {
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
            assert_eq!(needed.unwrap_or_default().0.into_str(), expected, "{value}");
        }
        assert_eq!(options(PRIVILEGED, "false"), Ok(None));
    }
}
