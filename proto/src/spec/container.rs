//! The spec of a task's container, with the same fields as Swarm's `ContainerSpec`.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use strum::IntoStaticStr;

use super::{HostOptions, Labels};
use crate::id::{ConfigId, SecretId};

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ContainerSpec {
    /// Image reference, with a digest after it was resolved.
    pub image: String,
    /// Labels of the container. The labels of the service are separate.
    pub labels: Labels,
    /// Entrypoint; empty selects the image's entrypoint.
    pub command: Vec<String>,
    /// Command; empty selects the image's command.
    pub args: Vec<String>,
    /// Host name inside the container; empty selects the container id. Can contain templates.
    pub hostname: String,
    /// Environment variables in the form `NAME=value`. Can contain templates.
    pub env: Vec<String>,
    /// Working directory; empty selects the image's directory.
    pub dir: String,
    /// User in the form `user[:group]`; empty selects the image's user.
    pub user: String,
    /// Supplementary groups.
    pub groups: Vec<String>,
    pub privileges: Privileges,
    /// Whether an init process runs as pid 1; `None` selects the node's default.
    pub init: Option<bool>,
    /// Whether the container gets a terminal.
    pub tty: bool,
    /// Whether standard input stays open.
    pub open_stdin: bool,
    /// Whether the root file system is mounted read-only.
    pub read_only: bool,
    /// Signal that stops the container; empty selects the image's signal or SIGTERM.
    pub stop_signal: String,
    /// Time between the stop signal and SIGKILL; `None` selects 10 s.
    pub stop_grace_period: Option<Duration>,
    pub mounts: Vec<Mount>,
    /// Health check; `None` selects the image's health check.
    pub healthcheck: Option<Healthcheck>,
    /// Lines for the hosts file in the form `address name [alias...]`.
    pub hosts: Vec<String>,
    /// Resolver settings; `None` selects the node's settings.
    pub dns: Option<DnsConfig>,
    /// Secrets that appear as files.
    pub secrets: Vec<SecretReference>,
    /// Configs that appear as files.
    pub configs: Vec<ConfigReference>,
    /// Namespaced kernel parameters.
    pub sysctls: BTreeMap<String, String>,
    /// Capabilities in addition to the default set.
    pub capability_add: Vec<String>,
    /// Capabilities removed from the default set.
    pub capability_drop: Vec<String>,
    /// Resource limits of the process.
    pub ulimits: Vec<Ulimit>,
    /// Adjustment of the out-of-memory score, from -1000 to 1000.
    pub oom_score_adj: i32,
    /// Credentials for the image's registry. Older versions of Shoal drop this field.
    #[serde(skip_serializing_if = "RegistryAuth::is_empty")]
    pub registry_auth: RegistryAuth,
    /// Options that Swarm lacks, from the labels of the service; `None` if all have their defaults.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub host: Option<Box<HostOptions>>,
}

impl ContainerSpec {
    /// Returns whether the container can write to a volume or a bind mount.
    pub fn writes_data(&self) -> bool {
        let mut mounts = self.mounts.iter();
        mounts.any(|mount| mount.kind != MountKind::Tmpfs && !mount.read_only)
    }

    /// Returns whether both specs describe the same container. New credentials for the registry
    /// change no container.
    pub fn is_same_container(&self, other: &Self) -> bool {
        self == other
            || self.registry_auth != other.registry_auth
                && Self {
                    registry_auth: other.registry_auth.clone(),
                    ..self.clone()
                } == *other
    }
}

/// Credentials for a registry, in the form in which clients of the API send them.
#[derive(Clone, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(transparent)]
pub struct RegistryAuth(String);

impl RegistryAuth {
    pub fn new(header: impl Into<String>) -> Self {
        Self(header.into())
    }

    /// Returns the value of the header `X-Registry-Auth`.
    pub fn header(&self) -> &str {
        &self.0
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl std::fmt::Debug for RegistryAuth {
    /// Shows only whether there are credentials.
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(if self.is_empty() { "none" } else { "hidden" })
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Privileges {
    /// Whether processes cannot gain privileges through set-user-id programs.
    pub no_new_privileges: bool,
    pub seccomp: SeccompMode,
    pub apparmor_disabled: bool,
    pub selinux_disabled: bool,
}

/// The system-call filter of a container.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SeccompMode {
    /// The built-in profile.
    #[default]
    Default,
    /// No filter.
    Unconfined,
    /// A custom profile in Docker's JSON format.
    Custom(String),
}

/// The source of a mount.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
#[derive(IntoStaticStr)]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum MountKind {
    /// A path on the host.
    #[default]
    Bind,
    /// A named or anonymous volume.
    Volume,
    /// A file system in memory.
    Tmpfs,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Mount {
    pub kind: MountKind,
    /// Host path or volume name; empty for anonymous volumes and tmpfs. Can contain templates.
    pub source: String,
    /// Absolute path inside the container.
    pub target: String,
    pub read_only: bool,
    /// Bind mounts: propagation; empty selects `rprivate`.
    pub propagation: String,
    /// Bind mounts: whether mounts below the source are left out.
    pub non_recursive: bool,
    /// Volumes: whether an empty volume is not filled from the image.
    pub no_copy: bool,
    /// Volumes: directory to mount instead of the root of the volume.
    pub subpath: String,
    /// Volumes: labels of a volume created for this mount.
    pub volume_labels: Labels,
    /// Volumes: driver; empty selects `local`.
    pub volume_driver: String,
    /// Volumes: options of the driver.
    pub volume_options: BTreeMap<String, String>,
    /// Tmpfs: size limit in bytes; 0 means no limit.
    pub tmpfs_size_bytes: u64,
    /// Tmpfs: mode of the root directory; 0 selects 1777.
    pub tmpfs_mode: u32,
    /// Tmpfs: further mount options, each `name` or `name=value`.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub tmpfs_options: Vec<String>,
    /// Bind mounts: whether the node creates a missing source.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub create_source: bool,
    /// Read-only bind mounts: `None` if the user has not chosen, which has the effect of `All`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub read_only_depth: Option<ReadOnlyDepth>,
}

/// The file systems of a bind mount that are read-only.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ReadOnlyDepth {
    /// The mounts below the source stay writable.
    Top,
    All,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Healthcheck {
    /// The command. Empty selects the image's command, `["NONE"]` disables the check, `["CMD", …]`
    /// runs a program, and `["CMD-SHELL", line]` runs a shell.
    pub test: Vec<String>,
    /// Time between two checks; `None` selects 30 s.
    pub interval: Option<Duration>,
    /// Time limit of a check; `None` selects 30 s.
    pub timeout: Option<Duration>,
    /// Number of consecutive failures after which the container is unhealthy; 0 selects 3.
    pub retries: u32,
    /// Time after the start in which failures do not count; `None` selects 0.
    pub start_period: Option<Duration>,
    /// Time between two checks during the start period; `None` selects 5 s.
    pub start_interval: Option<Duration>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct DnsConfig {
    /// Addresses of name servers.
    pub nameservers: Vec<String>,
    /// Search domains.
    pub search: Vec<String>,
    /// Resolver options.
    pub options: Vec<String>,
}

/// The file that contains a secret or config inside the container.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileTarget {
    /// Path of the file. A relative path starts at `/run/secrets` for secrets and at `/` for
    /// configs.
    pub name: String,
    /// Numeric user id of the owner.
    pub uid: String,
    /// Numeric group id.
    pub gid: String,
    /// Permission bits.
    pub mode: u32,
}

impl Default for FileTarget {
    fn default() -> Self {
        Self {
            name: String::new(),
            uid: "0".to_owned(),
            gid: "0".to_owned(),
            mode: 0o444,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct SecretReference {
    pub id: SecretId,
    /// Name of the secret, for display.
    pub name: String,
    pub target: FileTarget,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct ConfigReference {
    pub id: ConfigId,
    /// Name of the config, for display.
    pub name: String,
    pub target: FileTarget,
}

/// One resource limit of a process.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Ulimit {
    /// Name as in setrlimit(2), in lower case and without `RLIMIT_`.
    pub name: String,
    /// Soft limit; -1 means unlimited.
    pub soft: i64,
    /// Hard limit; -1 means unlimited.
    pub hard: i64,
}

impl Ulimit {
    /// All valid names of resource limits.
    pub const NAMES: [&'static str; 16] = [
        "as",
        "core",
        "cpu",
        "data",
        "fsize",
        "locks",
        "memlock",
        "msgqueue",
        "nice",
        "nofile",
        "nproc",
        "rss",
        "rtprio",
        "rttime",
        "sigpending",
        "stack",
    ];
}

/// The origin of the digest in the image of a service.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum DigestSource {
    /// The image has no digest, or its origin was not stored.
    #[default]
    Unknown,
    /// A tag of the cluster. A forced update resolves the tag again.
    ClusterTag,
    /// A registry or the user.
    Fixed,
}

impl DigestSource {
    pub fn is_unknown(&self) -> bool {
        *self == Self::Unknown
    }
}
