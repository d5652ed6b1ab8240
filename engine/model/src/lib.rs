//! The data that the parts of the engine share: Docker's JSON types. The client uses
//! them, too, so nothing here needs Linux.
//!
//! Most modules mirror the Docker Engine API. Their types have the same field names, the same field
//! order and the same null or missing fields as the JSON of dockerd: [`container`] and
//! [`host_config`] describe a container to create, [`inspect`] describes an existing container, and
//! [`filters`] holds the `filters` parameter of lists. [`internal`] holds the options that only
//! the cluster sets.
//!
//! Start with [`CreateRequest`] and [`ContainerInspect`].
//!
//! ## Design notes
//! Go reads a JSON null as the zero value of any field, and every struct defined with [`model!`]
//! does too. A field is an `Option` if dockerd distinguishes a value that was never set (null) from
//! an empty list (`[]`).

use serde::{Deserialize, Deserializer};

pub mod container;
pub mod event;
pub mod exec;
pub mod filters;
pub mod go_json;
pub mod go_regex;
#[cfg(test)]
mod golden;
pub mod host_config;
pub mod image;
pub mod inspect;
pub mod internal;
pub mod manifest;
pub mod network;
mod own_file;
pub mod stats;
pub mod system;
mod task_mount;
pub mod volume;

pub use container::{
    BindOptions, ContainerConfig, ContainersPruneReport, CreateRequest, CreateResponse,
    DeviceMapping, DeviceRequest, Empty, EndpointIpamConfig, EndpointSettings, HealthConfig,
    ImageOptions, LogConfig, Mount, MountDriver, NetworkingConfig, PortBinding, PortMap,
    RestartPolicy, StringSet, ThrottleDevice, TmpfsOptions, Top, Ulimit, UpdateResponse,
    VolumeOptions, WaitError, WaitResponse, WeightDevice,
};
pub use event::{Actor, Event};
pub use exec::{ExecCreate, ExecInspect, ExecProcessConfig, ExecStart};
pub use filters::Filters;
pub use host_config::{HostConfig, UpdateRequest};
pub use image::{
    ImageConfig, ImageDeleteItem, ImageHistoryItem, ImageInspect, ImageListOptions, ImageMetadata,
    ImageSummary, ImagesPruneReport, ProgressDetail, ProgressError, ProgressMessage, PushResult,
    RootFs,
};
pub use inspect::{
    ContainerInspect, ContainerState, ContainerSummary, GraphDriver, Health, HealthLogEntry,
    MountPoint, NetworkSettings, Port, SummaryHostConfig, SummaryNetworkSettings,
};
pub use internal::{ClusterAttachment, InternalFile, InternalOptions};
pub use manifest::{
    AttestationData, ImageData, ImageDataSize, ImageDescriptor, ImagePlatform, ManifestKind,
    ManifestSize, ManifestSummary,
};
pub use own_file::OwnFile;
pub use stats::{
    BlkioEntry, BlkioStats, CpuStats, CpuUsage, MemoryStats, NetworkStats, PidsStats, Stats,
    ThrottlingData,
};
pub use system::{AddressPoolInfo, EngineInfo, EngineVersion, RuntimeInfo};
pub use volume::{Volume, VolumeCreate, VolumeList, VolumeUsage, VolumesPruneReport};

/// Defines a struct in the shape of Docker's JSON: field names in Pascal case, every field optional
/// in a request, and null read as the zero value.
macro_rules! model {
    (
        $(#[$meta:meta])*
        pub struct $name:ident {
            $($(#[$field_meta:meta])* pub $field:ident: $kind:ty),* $(,)?
        }
    ) => {
        $(#[$meta])*
        #[derive(Debug, Clone, PartialEq, Default, serde::Serialize, serde::Deserialize)]
        #[serde(rename_all = "PascalCase", default)]
        pub struct $name {
            $(
                $(#[$field_meta])*
                #[serde(deserialize_with = "crate::null_as_default")]
                pub $field: $kind,
            )*
        }
    };
}
pub(crate) use model;

pub(crate) fn is_empty_list<T>(list: &Option<Vec<T>>) -> bool {
    list.as_ref().is_none_or(Vec::is_empty)
}

/// Deserializes a value, and returns the default value for null.
pub fn null_as_default<'de, D: Deserializer<'de>, T: Default + Deserialize<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    Ok(Option::<T>::deserialize(deserializer)?.unwrap_or_default())
}

/// Returns whether a number is 0, for serde's `skip_serializing_if`.
pub fn is_zero<T: Default + PartialEq>(number: &T) -> bool {
    *number == T::default()
}
