//! The options of `docker run` that Swarm's services lack: privileges, devices, and limits of disks and networks.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use strum::{EnumString, IntoStaticStr};

use super::SeccompMode;
use crate::network::bandwidth::Bandwidth;

/// Names of generic resources by kind, such as those of a node's graphics cards.
pub type NamedResources = BTreeMap<String, BTreeSet<String>>;

/// The access to their nodes that a cluster allows its services. Each value includes the ones before it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(EnumString, IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum ServicePrivileges {
    /// Only the access that Swarm gives.
    #[default]
    None,
    Devices,
    All,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct HostOptions {
    pub privileged: bool,
    /// These options override the `Privileges` of the container.
    pub security: Vec<SecurityOption>,
    pub devices: Vec<Device>,
    /// `None` gives no GPU.
    pub gpus: Option<Gpus>,
    /// Size of `/dev/shm`; 0 selects the node's default.
    pub shm_size_bytes: i64,
    /// Share of disk I/O, from 10 to 1000; 0 selects the node's default.
    pub io_weight: u16,
    /// The keys of this map and of the following ones are the paths of block devices.
    pub io_weights: BTreeMap<String, u16>,
    pub read_bps: BTreeMap<String, u64>,
    pub write_bps: BTreeMap<String, u64>,
    pub read_iops: BTreeMap<String, u64>,
    pub write_iops: BTreeMap<String, u64>,
    /// Limit for the network traffic of each task; `None` sets no limit.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bandwidth: Option<Bandwidth>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SecurityOption {
    NoNewPrivileges(bool),
    Seccomp(SeccompMode),
    /// The name of a profile on the node, or `unconfined`.
    Apparmor(String),
    SelinuxDisabled,
    /// A part of a label, such as `type:spc_t`. Only nodes without SELinux run such a task.
    SelinuxLabel(String),
    UnmaskedSystemPaths,
    WritableCgroups(bool),
}

impl SecurityOption {
    /// Returns whether the text is a part of an SELinux label, such as `level:s0:c1,c2`.
    pub fn is_selinux_label(text: &str) -> bool {
        let (part, value) = text.split_once(':').unwrap_or_default();
        matches!(part, "user" | "role" | "type" | "level" | "filetype") && !value.is_empty()
    }

    /// Returns whether the option lifts a protection that Swarm's `Privileges` cannot lift.
    pub const fn is_privilege(&self) -> bool {
        match self {
            Self::NoNewPrivileges(is_on) => !*is_on,
            Self::WritableCgroups(is_on) => *is_on,
            Self::UnmaskedSystemPaths => true,
            Self::Seccomp(_)
            | Self::Apparmor(_)
            | Self::SelinuxDisabled
            | Self::SelinuxLabel(_) => false,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Device {
    File {
        source: String,
        target: String,
        /// Any of the letters `r`, `w` and `m`.
        permissions: String,
    },
    /// A name of the Container Device Interface, such as `nvidia.com/gpu=0`.
    Cdi(String),
}

impl Device {
    /// Parses `/dev/sda[:/dev/xvda][:rwm]`, or a name of CDI.
    pub fn parse(text: &str) -> Option<Self> {
        if Self::is_cdi_name(text) {
            return Some(Self::Cdi(text.to_owned()));
        }

        let is_permissions =
            |text: &str| !text.is_empty() && text.chars().all(|letter| "rwm".contains(letter));
        let (source, target, permissions) = match Vec::from_iter(text.split(':'))[..] {
            [source] => (source, source, "rwm"),
            [source, permissions] if is_permissions(permissions) => (source, source, permissions),
            [source, target] => (source, target, "rwm"),
            [source, target, permissions] if is_permissions(permissions) => {
                (source, target, permissions)
            }
            _ => return None,
        };
        Some(Self::File {
            source: source.to_owned(),
            target: target.to_owned(),
            permissions: permissions.to_owned(),
        })
    }

    /// Returns whether the text has the form `vendor/class=name`.
    pub fn is_cdi_name(text: &str) -> bool {
        let (kind, name) = text.split_once('=').unwrap_or_default();
        let (vendor, class) = kind.split_once('/').unwrap_or_default();
        ![vendor, class, name].contains(&"")
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Gpus {
    All,
    /// This many of the node's first cards.
    Count(u8),
    Ids(Vec<String>),
    /// The named resources of the kind `gpu` that the scheduler gives the task.
    Reserved,
}

impl Gpus {
    /// Returns whether [`Self::Reserved`] takes generic resources of this kind. NVIDIA's guides use the longer name.
    pub fn is_kind(kind: &str) -> bool {
        kind.eq_ignore_ascii_case("gpu") || kind.eq_ignore_ascii_case("nvidia-gpu")
    }
}
