//! The OCI runtime specification of a container, built from a plain description.
//!
//! No option is ignored: an option that contradicts another option, or that the specification
//! cannot express, causes an error.

mod build;
mod devices;
mod mounts;
mod process;
mod sysctl;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use serde::{Deserialize, Serialize};
use shoal_host::remap::IdMap;
use strum::{EnumString, IntoStaticStr};

pub use build::build;
pub(crate) use mounts::{INIT_PATH, REPLACEABLE_IN_PROC};
pub use mounts::{MASKED_PATHS, READ_ONLY_PATHS, THIS_PROGRAM};
pub use process::{ExecBasis, exec_process, rlimits};

use crate::cgroup::limits::Limits;
use crate::seccomp::{Filter, Profile};
use crate::user::ContainerUser;

/// Description of a container. Everything in it is resolved: users to numbers, volumes to paths,
/// and other containers to the paths of their namespaces.
#[derive(Debug, Clone, Default)]
pub struct SpecInput {
    pub id: String,
    /// Path of the root file system on the host.
    pub rootfs: PathBuf,
    /// Whether the root file system is mounted read-only.
    pub read_only_root: bool,
    /// Program and arguments.
    pub args: Vec<String>,
    /// Environment variables as `NAME=value`. If `HOME` is missing, it is added from `user`.
    pub env: Vec<String>,
    /// Working directory in the container; empty means `/`.
    pub cwd: String,
    pub user: ContainerUser,
    /// Whether the standard streams are a terminal.
    pub terminal: bool,
    /// Host name of a new UTS namespace. Empty keeps the name that the kernel copies from the host.
    pub hostname: String,
    /// NIS domain name of a new UTS namespace.
    pub domainname: String,
    /// Changes to the default capabilities.
    pub capabilities: CapabilityChange,
    pub seccomp: SeccompChoice,
    /// Name of the AppArmor profile; `None` on hosts without AppArmor.
    pub apparmor_profile: Option<String>,
    /// Paths that are hidden from the container; `None` selects the default list.
    pub masked_paths: Option<Vec<String>>,
    /// Paths that are made read-only; `None` selects the default list.
    pub read_only_paths: Option<Vec<String>>,
    /// Whether the container may make cgroups below its own. `None` allows it to privileged
    /// containers only.
    pub writable_cgroups: Option<bool>,
    /// Whether `execve` never grants more rights than the process has (`no_new_privs`).
    pub no_new_privileges: bool,
    /// Whether the container has all capabilities and devices, no system call filter, and no masked
    /// paths.
    pub privileged: bool,
    /// Mounts in addition to the default ones. A mount replaces a default mount at the same
    /// destination.
    pub mounts: Vec<MountInput>,
    pub shm: Shm,
    pub network: NamespaceMode,
    /// Path of the user namespace that the container joins, and its id map. `None` is the host's
    /// user namespace.
    pub user_namespace: Option<(PathBuf, IdMap)>,
    /// Whether every user may listen on ports below 1024 and use ping, as with dockerd.
    pub default_network_sysctls: bool,
    pub ipc: NamespaceMode,
    pub pid: NamespaceMode,
    pub uts: NamespaceMode,
    pub cgroup_namespace: NamespaceMode,
    /// Resource limits of the process.
    pub ulimits: Vec<UlimitInput>,
    /// Kernel parameters of the container's own namespaces, by name.
    pub sysctls: BTreeMap<String, String>,
    /// Adjustment of the OOM score, from -1000 to 1000. The higher the value, the earlier the
    /// kernel kills the process when memory runs out.
    pub oom_score_adj: Option<i32>,
    /// Devices of the host that the container may use.
    pub devices: Vec<DeviceInput>,
    /// Cgroup device rules in Docker's format: `c 42:* rmw`.
    pub device_cgroup_rules: Vec<String>,
    /// Path of a statically linked init program on the host. If set, the container's program runs
    /// below an init process. An OCI runtime binary such as runc executes the program at this path
    /// as the init process. The built-in runtime acts as the init process itself.
    pub init: Option<PathBuf>,
    /// Annotations for the runtime.
    pub annotations: BTreeMap<String, String>,
    /// Path of the container's cgroup below the root of each hierarchy: `/shoal/<id>`.
    pub cgroup: String,
    pub limits: Limits,
}

/// Changes to the default capabilities. Names are accepted in any case, with or without `CAP_`.
/// `ALL` stands for every capability.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct CapabilityChange {
    pub add: Vec<String>,
    pub drop: Vec<String>,
}

/// The system call filter of a container.
#[derive(Debug, Clone, Default)]
pub enum SeccompChoice {
    /// The default profile. Privileged containers have no filter.
    #[default]
    Default,
    /// The container has no system call filter.
    Unconfined,
    Profile(Arc<Profile>),
}

/// The origin of a container's namespace.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub enum NamespaceMode {
    /// A new namespace.
    #[default]
    Private,
    /// The host's namespace.
    Host,
    /// The existing namespace at this path.
    Join(PathBuf),
}

/// The mount at `/dev/shm`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Shm {
    /// A new tmpfs.
    Private { size_bytes: u64 },
    /// A bind mount of this directory: `/dev/shm` of another container or of the host.
    Bind(PathBuf),
    /// No mount (`--ipc none`).
    None,
}

impl Default for Shm {
    fn default() -> Self {
        Self::Private {
            size_bytes: 64 << 20,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MountInput {
    /// Absolute path of the mount in the container.
    pub destination: PathBuf,
    pub read_only: bool,
    pub kind: MountKind,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum MountKind {
    /// A file or directory of the host. Volumes are mounted this way, too.
    Bind {
        source: PathBuf,
        /// Whether the mounts below `source` are included.
        recursive: bool,
        /// Propagation of later mounts; `None` selects `rprivate`.
        propagation: Option<Propagation>,
        /// Whether a read-only mount leaves the mounts below `source` writable.
        read_only_non_recursive: bool,
    },
    Tmpfs {
        /// Options as in mount(8): `size=64m`, `mode=1777`, `exec`. They override dockerd's default
        /// options.
        options: Vec<String>,
    },
}

/// Propagation of later mounts between the host and a container. The kinds with the prefix `R`
/// apply not only to the mount itself, but also to all mounts below it.
/// The names are mount options, such as `rprivate`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, EnumString, IntoStaticStr)]
#[serde(rename_all = "lowercase")]
#[strum(serialize_all = "lowercase", const_into_str)]
pub enum Propagation {
    /// Later mounts do not propagate.
    Private,
    RPrivate,
    /// Later mounts on the host appear in the container.
    Slave,
    RSlave,
    /// Later mounts on either side appear on both sides.
    Shared,
    RShared,
}

/// A resource limit of a process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UlimitInput {
    /// Docker's name of the limit: `nofile`, `nproc`, `core`.
    pub name: String,
    /// Initial limit; -1 means unlimited.
    pub soft: i64,
    /// Highest value to which the process may raise the soft limit; -1 means unlimited.
    pub hard: i64,
}

/// A device of the host that the container may use.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DeviceInput {
    /// Path of a device on the host, or of a directory that contains devices.
    pub path_on_host: PathBuf,
    /// Path of the device in the container; empty means the path on the host.
    pub path_in_container: PathBuf,
    /// Allowed access: any of `r` (read), `w` (write) and `m` (make device nodes); empty means all.
    pub permissions: String,
}

/// Error of [`build`] and [`exec_process`].
#[derive(Debug, thiserror::Error)]
pub enum SpecError {
    #[error("no command specified")]
    NoCommand,
    #[error("the working directory '{0}' is invalid, it needs to be an absolute path")]
    RelativeWorkingDirectory(String),
    #[error("invalid capability: \"{0}\"")]
    UnknownCapability(String),
    #[error("invalid ulimit type: {0}")]
    UnknownUlimit(String),
    #[error("ulimit {name}: soft limit {soft} must be less than or equal to hard limit {hard}")]
    UlimitOrder { name: String, soft: i64, hard: i64 },
    /// A kernel parameter with an invalid name or value, or one that belongs to no namespace of the
    /// container.
    #[error("{0}")]
    Sysctl(String),
    /// The path of a device does not exist or is not a device.
    #[error("error gathering device information while adding custom device {path:?}")]
    Device {
        path: PathBuf,
        #[source]
        source: std::io::Error,
    },
    #[error("invalid device cgroup rule format: '{0}'")]
    DeviceRule(String),
    #[error("invalid mount {destination:?}: {reason}")]
    Mount {
        destination: PathBuf,
        reason: String,
    },
    #[error(transparent)]
    Limit(#[from] crate::cgroup::limits::InvalidLimit),
    /// The container shares a namespace, and another option needs a new one.
    #[error("{0}")]
    Namespace(String),
    #[error("invalid seccomp profile")]
    Seccomp(#[from] crate::seccomp::SeccompError),
    #[error("cannot express the container as an OCI specification")]
    Oci(#[from] oci_spec::OciSpecError),
}

/// Result of [`build`]. The system call filter is separate, because each runtime reads it in a
/// different form.
#[derive(Debug, Clone)]
pub struct BuiltSpec {
    /// The specification without the filter.
    pub spec: oci_spec::runtime::Spec,
    /// The system call filter; `None` if the container has none. Containers with equal filters
    /// share it, because a profile contains hundreds of names.
    pub filter: Option<Arc<Filter>>,
}
