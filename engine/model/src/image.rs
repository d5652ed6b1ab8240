//! Images in the API: configuration, inspect, list, history, removal and progress messages.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::container::{ContainerConfig, HealthConfig, StringSet, string_or_list};
use super::inspect::GraphDriver;
use super::manifest::{ImageDescriptor, ManifestSummary};
use super::model;

/// Defaults that an image sets for its containers. As in dockerd, some fields are null in JSON
/// if they are not set, and the others are omitted.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ImageConfig {
    /// User that runs the command, as `user[:group]`.
    #[serde(deserialize_with = "super::null_as_default")]
    pub user: String,
    /// Ports that containers listen on, such as `80/tcp`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exposed_ports: Option<StringSet>,
    /// Environment variables as `NAME=value`.
    pub env: Option<Vec<String>>,
    /// Program to run and its first arguments, followed by the arguments in `cmd`.
    #[serde(deserialize_with = "string_or_list")]
    pub entrypoint: Option<Vec<String>>,
    /// Arguments of the entrypoint, or the whole command if there is no entrypoint.
    #[serde(deserialize_with = "string_or_list")]
    pub cmd: Option<Vec<String>>,
    /// Container paths that get an anonymous volume each.
    pub volumes: Option<StringSet>,
    #[serde(deserialize_with = "super::null_as_default")]
    pub working_dir: String,
    pub labels: Option<BTreeMap<String, String>>,
    /// Signal that asks a container to stop.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[serde(deserialize_with = "super::null_as_default")]
    pub stop_signal: String,
    /// Whether the command is already escaped for Windows. Has no effect on Linux.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[serde(deserialize_with = "super::null_as_default")]
    pub args_escaped: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub healthcheck: Option<HealthConfig>,
    /// `ONBUILD` instructions, which run when another image is built from this image.
    pub on_build: Option<Vec<String>>,
    /// Shell that runs instructions written in shell form.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[serde(deserialize_with = "string_or_list")]
    pub shell: Option<Vec<String>>,
}

impl From<&ContainerConfig> for ImageConfig {
    /// Copies the settings that an image can store, for `docker commit`.
    fn from(config: &ContainerConfig) -> Self {
        Self {
            user: config.user.clone(),
            exposed_ports: config.exposed_ports.clone(),
            env: config.env.clone(),
            entrypoint: config.entrypoint.clone(),
            cmd: config.cmd.clone(),
            volumes: config.volumes.clone(),
            working_dir: config.working_dir.clone(),
            labels: (!config.labels.is_empty()).then(|| config.labels.clone()),
            stop_signal: config.stop_signal.clone(),
            args_escaped: config.args_escaped,
            healthcheck: config.healthcheck.clone(),
            on_build: config.on_build.clone(),
            shell: config.shell.clone(),
        }
    }
}

impl From<ImageConfig> for ContainerConfig {
    fn from(config: ImageConfig) -> Self {
        Self {
            user: config.user,
            exposed_ports: config.exposed_ports,
            env: config.env,
            entrypoint: config.entrypoint,
            cmd: config.cmd,
            volumes: config.volumes,
            working_dir: config.working_dir,
            labels: config.labels.unwrap_or_default(),
            stop_signal: config.stop_signal,
            args_escaped: config.args_escaped,
            healthcheck: config.healthcheck,
            on_build: config.on_build,
            shell: config.shell,
            ..Self::default()
        }
    }
}

model! {
    /// Full description of one image.
    #[serde_with::apply(Option => #[serde(skip_serializing_if = "Option::is_none")])]
    pub struct ImageInspect {
        /// Image ID: `sha256:` and the digest of the image's configuration.
        pub id: String,
        /// Tags of the image as `name:tag`.
        pub repo_tags: Vec<String>,
        /// Digest references of the image as `name@digest`.
        pub repo_digests: Vec<String>,
        /// ID of the image that this image was built or committed from on this host; empty if
        /// unknown.
        pub parent: String,
        /// Message given to `docker import` or `docker commit`.
        pub comment: String,
        /// Creation time in RFC 3339 format.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub created: String,
        /// Version of Docker that created the image.
        pub docker_version: String,
        pub author: String,
        /// Defaults for containers of the image.
        pub config: ImageConfig,
        /// ID of the container that the image was committed from. Only old API versions show the
        /// ID.
        #[serde(skip)]
        pub container: String,
        /// Configuration of the container that the image was committed from. Only old API versions
        /// show the configuration.
        #[serde(skip)]
        pub container_config: ContainerConfig,
        /// Processor architecture as Go names it, such as `amd64`.
        pub architecture: String,
        /// Variant of the processor architecture, such as `v7`.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub variant: String,
        pub os: String,
        #[serde(skip_serializing_if = "String::is_empty")]
        pub os_version: String,
        /// Total size in bytes of the files in all layers.
        pub size: i64,
        /// Storage driver and the directories of the layers.
        pub graph_driver: GraphDriver,
        #[serde(rename = "RootFS")]
        pub root_fs: RootFs,
        /// Information that is not part of the image and stays on this host.
        pub metadata: ImageMetadata,
        /// Manifest of the image, or the index that lists its manifests.
        pub descriptor: Option<ImageDescriptor>,
        /// Manifests for all platforms; `None` if the client did not request them.
        pub manifests: Option<Vec<ManifestSummary>>,
    }
}

model! {
    pub struct RootFs {
        /// Type of the list; always `layers`.
        #[serde(rename = "Type")]
        pub kind: String,
        /// Digest of each uncompressed layer, starting with the lowest layer.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub layers: Vec<String>,
    }
}

model! {
    /// Information that the engine stores about an image, but not in the image itself.
    pub struct ImageMetadata {
        /// Time of the last `docker tag` in RFC 3339 format; Go's zero time if the image was never
        /// tagged.
        pub last_tag_time: String,
    }
}

model! {
    /// Description of one image in the list of images.
    pub struct ImageSummary {
        /// Image ID: `sha256:` and the digest of the image's configuration.
        pub id: String,
        /// ID of the image that this image was built or committed from on this host; empty if
        /// unknown.
        pub parent_id: String,
        /// Tags of the image as `name:tag`.
        pub repo_tags: Vec<String>,
        /// Digest references of the image as `name@digest`.
        pub repo_digests: Vec<String>,
        /// Creation time as Unix time in seconds.
        pub created: i64,
        /// Total size in bytes of the files in all layers.
        pub size: i64,
        /// Size in bytes of the layers that other images also use; -1 if the client did not request
        /// the value.
        pub shared_size: i64,
        /// Labels; null if there are none.
        pub labels: Option<BTreeMap<String, String>>,
        /// Number of containers that use the image; -1 if they were not counted.
        pub containers: i64,
        /// Manifest of the image, or the index that lists its manifests.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub descriptor: Option<ImageDescriptor>,
        /// Manifests for all platforms; `None` if the client did not request them.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub manifests: Option<Vec<ManifestSummary>>,
    }
}

/// Options of a request that lists images.
#[derive(Debug, Clone, Default)]
pub struct ImageListOptions {
    /// Whether the list includes untagged intermediate images.
    pub all: bool,
    /// Whether even such a list leaves out the further platforms of a name.
    pub folds_platforms: bool,
    /// Supported filters: `dangling`, `label`, `reference`, `before`, `since` and `until`.
    pub filters: super::Filters,
    /// Whether to compute `ImageSummary::shared_size`.
    pub shared_size: bool,
    /// Whether the sizes include the packed form of the layers, which takes up disk space, too.
    pub packed_size: bool,
    /// Whether to describe the manifests of each image.
    pub manifests: bool,
}

model! {
    /// One build step in the history of an image.
    pub struct ImageHistoryItem {
        /// ID of the image that this step produced; `<missing>` if this host does not have that
        /// image.
        pub id: String,
        /// Creation time as Unix time in seconds.
        pub created: i64,
        /// Instruction that the step executed.
        pub created_by: String,
        /// Tags of the image that this step produced.
        pub tags: Option<Vec<String>>,
        /// Size of the step's layer in bytes.
        pub size: i64,
        pub comment: String,
    }
}

model! {
    /// One result of removing an image. Exactly one of the two fields is set.
    #[serde_with::apply(Option => #[serde(skip_serializing_if = "Option::is_none")])]
    pub struct ImageDeleteItem {
        /// Removed reference.
        pub untagged: Option<String>,
        /// Digest of a deleted image or layer.
        pub deleted: Option<String>,
    }
}

model! {
    /// Result of removing unused images.
    pub struct ImagesPruneReport {
        /// Removed references, images and layers; null if nothing was removed.
        pub images_deleted: Option<Vec<ImageDeleteItem>>,
        /// Disk space in bytes that the removal freed.
        pub space_reclaimed: u64,
    }
}

/// One message of the progress stream that `docker load` and `docker import` receive.
#[serde_with::apply(Option => #[serde(skip_serializing_if = "Option::is_none")])]
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct ProgressMessage {
    /// Plain text to print.
    pub stream: Option<String>,
    /// Description of the current operation, such as `Loading layer`.
    pub status: Option<String>,
    pub progress_detail: Option<ProgressDetail>,
    /// Progress bar drawn in text, for old clients.
    pub progress: Option<String>,
    /// Short ID of the layer that the message is about.
    pub id: Option<String>,
    /// Result of a push.
    pub aux: Option<PushResult>,
    /// Error that ended the operation.
    pub error_detail: Option<ProgressError>,
    /// Message of `error_detail`, for old clients.
    pub error: Option<String>,
}

/// The manifest or index that a push has stored in the registry.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct PushResult {
    pub tag: String,
    pub digest: String,
    pub size: u64,
}

/// Progress of a transfer in bytes.
#[serde_with::apply(u64 => #[serde(skip_serializing_if = "super::is_zero")])]
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProgressDetail {
    /// Number of bytes transferred so far.
    pub current: u64,
    /// Total number of bytes.
    pub total: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ProgressError {
    pub message: String,
}

impl ProgressMessage {
    /// Creates a message that prints `text`.
    pub fn text(text: impl Into<String>) -> Self {
        Self {
            stream: Some(text.into()),
            ..Self::default()
        }
    }

    /// Creates a message that has only a status.
    pub fn status(status: impl Into<String>) -> Self {
        Self {
            status: Some(status.into()),
            ..Self::default()
        }
    }

    /// Creates the message that ends the stream after a failure.
    pub fn failed(message: impl Into<String>) -> Self {
        let message = message.into();
        Self {
            error: Some(message.clone()),
            error_detail: Some(ProgressError { message }),
            ..Self::default()
        }
    }
}
