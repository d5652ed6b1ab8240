//! The engine's part of `docker info` and `docker version`. The API adds the cluster's part.

use super::model;

model! {
    /// State and features of the engine and its host. The API adds the registry settings and the
    /// cluster state.
    pub struct EngineInfo {
        /// Engine ID, which stays the same across restarts.
        #[serde(rename = "ID")]
        pub id: String,
        /// Number of all containers.
        pub containers: usize,
        pub containers_running: usize,
        pub containers_paused: usize,
        /// Number of containers that are neither running nor paused.
        pub containers_stopped: usize,
        /// Number of images.
        pub images: usize,
        /// Storage driver.
        pub driver: String,
        /// Details of the storage driver as pairs of a label and a value.
        pub driver_status: Vec<(String, String)>,
        /// Whether the host supports a memory limit.
        pub memory_limit: bool,
        /// Whether the host supports a swap limit.
        pub swap_limit: bool,
        /// Whether the host supports setting the CPU scheduling period.
        pub cpu_cfs_period: bool,
        /// Whether the host supports a CPU limit in each scheduling period.
        pub cpu_cfs_quota: bool,
        /// Whether the host supports CPU weights.
        #[serde(rename = "CPUShares")]
        pub cpu_shares: bool,
        /// Whether the host supports binding containers to CPUs.
        #[serde(rename = "CPUSet")]
        pub cpu_set: bool,
        /// Whether the host supports a limit on the number of processes.
        pub pids_limit: bool,
        /// Whether IP forwarding is enabled on the host.
        #[serde(rename = "IPv4Forwarding")]
        pub ipv4_forwarding: bool,
        /// Whether the out-of-memory killer can be disabled for a container.
        pub oom_kill_disable: bool,
        /// Whether the daemon runs in debug mode.
        pub debug: bool,
        /// Number of open file descriptors of the daemon.
        #[serde(rename = "NFd")]
        pub n_fd: usize,
        /// Number of threads of the daemon.
        #[serde(rename = "NGoroutines")]
        pub n_goroutines: usize,
        /// Current time in RFC 3339 format.
        pub system_time: String,
        /// Default log driver.
        pub logging_driver: String,
        /// Cgroup driver; always `cgroupfs`.
        pub cgroup_driver: String,
        /// Version of the cgroup hierarchy: `1` or `2`.
        pub cgroup_version: String,
        /// Number of clients that receive events.
        #[serde(rename = "NEventsListener")]
        pub n_events_listener: usize,
        pub kernel_version: String,
        /// Name of the Linux distribution.
        pub operating_system: String,
        /// Version of the Linux distribution.
        #[serde(rename = "OSVersion")]
        pub os_version: String,
        /// Operating system; always `linux`.
        #[serde(rename = "OSType")]
        pub os_type: String,
        /// Machine name from `uname`, such as `x86_64`.
        pub architecture: String,
        /// Number of CPUs.
        #[serde(rename = "NCPU")]
        pub ncpu: usize,
        /// Memory size of the host in bytes.
        pub mem_total: u64,
        /// Data directory of the engine.
        pub docker_root_dir: String,
        /// Host name.
        pub name: String,
        /// Labels of the engine as `name=value`.
        pub labels: Vec<String>,
        /// Version of the engine.
        pub server_version: String,
        /// Available OCI runtimes by name.
        pub runtimes: std::collections::BTreeMap<String, RuntimeInfo>,
        pub default_runtime: String,
        /// Whether containers keep running when the daemon exits.
        pub live_restore_enabled: bool,
        /// Init process for `docker run --init`.
        pub init_binary: String,
        /// Enabled security features, such as `name=seccomp,profile=builtin`.
        pub security_options: Vec<String>,
        /// Address pools that the options name for new networks.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub default_address_pools: Vec<AddressPoolInfo>,
        /// Warnings about features that the host does not support or that the engine's options
        /// disable.
        pub warnings: Option<Vec<String>>,
    }
}

model! {
    /// A range of addresses for the subnets of new networks.
    pub struct AddressPoolInfo {
        /// The whole range, such as `10.0.0.0/8`.
        pub base: String,
        /// Prefix length of each subnet.
        pub size: u8,
    }
}

/// An OCI runtime.
#[derive(Debug, Clone, PartialEq, Eq, Default, serde::Serialize, serde::Deserialize)]
#[serde(default)]
pub struct RuntimeInfo {
    /// Path of the program; empty for a runtime that runs inside the shim.
    pub path: String,
}

model! {
    /// Versions of the engine, the kernel and the default runtime.
    pub struct EngineVersion {
        /// Version of the engine.
        pub version: String,
        /// Git commit of the build; empty if unknown.
        pub git_commit: String,
        /// Operating system; always `linux`.
        pub os: String,
        /// Processor architecture as Go names it, such as `amd64`.
        pub arch: String,
        pub kernel_version: String,
        /// Name and version of the default runtime.
        pub runtime: (String, String),
    }
}
