//! Format of a CDI file.

use std::path::{Path, PathBuf};

use serde::Deserialize;

/// Content of a CDI file.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Document {
    /// Vendor and class of the devices, for example `vendor.com/class`.
    pub(super) kind: String,
    #[serde(default)]
    pub(super) devices: Vec<Device>,
    /// Changes needed for every device in the file.
    #[serde(default)]
    pub(super) container_edits: Edits,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub(super) struct Device {
    pub(super) name: String,
    #[serde(default)]
    pub(super) container_edits: Edits,
}

/// Changes to a container that a device needs.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Edits {
    /// Environment variables in the form `NAME=value`.
    pub env: Vec<String>,
    pub device_nodes: Vec<DeviceNode>,
    /// Programs that the runtime runs on the host during the container's life.
    pub hooks: Vec<Hook>,
    pub mounts: Vec<Mount>,
    /// Additional groups of the container's process.
    #[serde(rename = "additionalGids")]
    pub additional_gids: Vec<u32>,
    /// Intel RDT settings. Not supported: a device that needs them is refused.
    pub intel_rdt: Option<serde_json::Value>,
    /// Network interfaces to move into the container. The engine does not support this, and refuses
    /// a device with this field.
    pub net_devices: Option<serde_json::Value>,
}

impl Edits {
    /// Appends the changes of `other`.
    pub(super) fn extend(&mut self, other: &Self) {
        let other = other.clone();
        self.env.extend(other.env);
        self.device_nodes.extend(other.device_nodes);
        self.hooks.extend(other.hooks);
        self.mounts.extend(other.mounts);
        self.additional_gids.extend(other.additional_gids);
        self.intel_rdt = self.intel_rdt.take().or(other.intel_rdt);
        self.net_devices = self.net_devices.take().or(other.net_devices);
    }
}

/// Device node that is created in the container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct DeviceNode {
    /// Path of the device in the container.
    pub path: PathBuf,
    /// Path of the device on the host. If empty, equal to `path`.
    pub host_path: PathBuf,
    /// Device type: `b`, `c`, `u` or `p`. If empty, taken from the host's device.
    #[serde(rename = "type")]
    pub kind: String,
    /// Major device number. If absent, taken from the host's device.
    pub major: Option<i64>,
    /// Minor device number. If absent, taken from the host's device.
    pub minor: Option<i64>,
    pub file_mode: Option<u32>,
    /// Allowed kinds of access, a combination of `r`, `w` and `m`. If empty, all are allowed.
    pub permissions: String,
    /// User id of the owner. If absent, the user of the container's process.
    pub uid: Option<u32>,
    /// Group id of the owner. If absent, the group of the container's process.
    pub gid: Option<u32>,
}

impl DeviceNode {
    /// Path of the device on the host.
    pub fn host_path(&self) -> &Path {
        if self.host_path.as_os_str().is_empty() {
            &self.path
        } else {
            &self.host_path
        }
    }
}

/// Point in the container's life at which a hook runs, as defined by the OCI runtime specification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum HookKind {
    /// Deprecated; runs at the same point as `CreateRuntime`.
    Prestart,
    /// In the runtime's namespaces, before `pivot_root`.
    CreateRuntime,
    /// In the container's namespaces, before `pivot_root`.
    CreateContainer,
    /// In the container, before its program starts.
    StartContainer,
    /// After the container's program has started.
    Poststart,
    /// After the container was deleted.
    Poststop,
}

/// Program that the runtime runs at some point of the container's life.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Hook {
    #[serde(rename = "hookName")]
    pub kind: HookKind,
    pub path: PathBuf,
    /// Arguments of the program. The first one is the program's name.
    #[serde(default)]
    pub args: Vec<String>,
    /// Environment variables in the form `NAME=value`.
    #[serde(default)]
    pub env: Vec<String>,
    /// Time limit for the hook in seconds.
    #[serde(default)]
    pub timeout: Option<i64>,
}

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Mount {
    pub host_path: PathBuf,
    pub container_path: PathBuf,
    #[serde(default)]
    pub options: Vec<String>,
    /// Type of the file system to mount; empty for a bind mount.
    #[serde(default, rename = "type")]
    pub kind: String,
}

impl Document {
    /// Reads a CDI file. Returns `None` if the file name does not end in `.json`, `.yaml` or
    /// `.yml`. The error is a message for the user.
    pub(super) fn read(path: &Path) -> Option<Result<Self, String>> {
        let json = match path.extension()?.to_str()? {
            "json" => true,
            "yaml" | "yml" => false,
            _ => return None,
        };
        let read = shoal_proto::syntax::text::read(path).map_err(|error| error.to_string());
        Some(read.and_then(|text| match json {
            true => serde_json::from_str(&text).map_err(|error| error.to_string()),
            false => serde_saphyr::from_str(&text).map_err(|error| error.to_string()),
        }))
    }
}
