//! The part of a container's configuration that concerns the host: mounts, networks, privileges and
//! limits.

use std::collections::BTreeMap;

use shoal_proto::network::bandwidth::Bandwidth;

use super::container::{
    DeviceMapping, DeviceRequest, LogConfig, Mount, PortMap, RestartPolicy, ThrottleDevice, Ulimit,
    WeightDevice,
};
use super::model;

model! {
    /// The part of a container's configuration that concerns the host. An [`UpdateRequest`] can
    /// change the limits and the restart policy later.
    pub struct HostConfig {
        /// Bind and volume mounts as `source:target[:options]`.
        pub binds: Option<Vec<String>>,
        /// File into which the client writes the container ID.
        #[serde(rename = "ContainerIDFile")]
        pub container_id_file: String,
        pub log_config: LogConfig,
        /// Network of the container: `default`, `bridge`, `host`, `none`, `container:<id>` or the
        /// name of a network.
        pub network_mode: String,
        /// Published ports.
        pub port_bindings: Option<PortMap>,
        pub restart_policy: RestartPolicy,
        /// Whether the engine removes the container when it exits.
        pub auto_remove: bool,
        /// Driver of the volumes that the engine creates for `binds`.
        pub volume_driver: String,
        /// Containers whose volumes are mounted in the new container as well, as `id[:ro]`.
        pub volumes_from: Option<Vec<String>>,
        /// Initial height and width of the terminal in characters.
        pub console_size: [u32; 2],
        /// Annotations that the engine passes to the OCI runtime.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub annotations: Option<BTreeMap<String, String>>,
        /// Capabilities in addition to the default set; `ALL` adds every capability.
        pub cap_add: Option<Vec<String>>,
        /// Capabilities to remove from the default set.
        pub cap_drop: Option<Vec<String>>,
        /// Cgroup namespace of the container: `host` or `private`.
        pub cgroupns_mode: String,
        /// Addresses of DNS servers.
        pub dns: Option<Vec<String>>,
        /// Options for `/etc/resolv.conf`.
        pub dns_options: Option<Vec<String>>,
        /// DNS search domains.
        pub dns_search: Option<Vec<String>>,
        /// Lines for `/etc/hosts` as `name:address`. The engine replaces the address `host-gateway`
        /// with the address of the host.
        pub extra_hosts: Option<Vec<String>>,
        /// Supplementary groups of the container's processes.
        pub group_add: Option<Vec<String>>,
        /// IPC namespace of the container: `none`, `private`, `shareable`, `host` or
        /// `container:<id>`.
        pub ipc_mode: String,
        /// Another container whose cgroup the container joins.
        pub cgroup: String,
        /// Links to other containers, as `container:alias`.
        pub links: Option<Vec<String>>,
        /// Preference of the kernel's out-of-memory killer for the container, from -1000 (never
        /// killed) to 1000 (killed first).
        pub oom_score_adj: i64,
        /// PID namespace of the container: empty for a new namespace, `host` or `container:<id>`.
        pub pid_mode: String,
        /// Whether the container gets all devices and capabilities.
        pub privileged: bool,
        /// Whether every exposed port is published at a free port of the host.
        pub publish_all_ports: bool,
        pub readonly_rootfs: bool,
        /// Security options: `seccomp=`, `apparmor=`, `no-new-privileges`, `label=` and
        /// `systempaths=`.
        pub security_opt: Option<Vec<String>>,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub storage_opt: Option<BTreeMap<String, String>>,
        /// Tmpfs mounts: mount options by mount point.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub tmpfs: Option<BTreeMap<String, String>>,
        /// UTS namespace of the container: empty for a new namespace, or `host`.
        #[serde(rename = "UTSMode")]
        pub uts_mode: String,
        /// User namespace of the container: empty for the engine's default, or `host`.
        pub userns_mode: String,
        /// Size of `/dev/shm` in bytes; 0 selects 64 MiB.
        pub shm_size: i64,
        /// Kernel parameters (sysctls) of the container's namespaces, such as `net.core.somaxconn`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub sysctls: Option<BTreeMap<String, String>>,
        /// Name of the OCI runtime. An empty value selects the engine's default runtime.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub runtime: String,
        /// Isolation technology of containers on Windows. Has no effect on Linux.
        pub isolation: String,
        /// Relative CPU weight.
        pub cpu_shares: i64,
        /// Memory limit in bytes.
        pub memory: i64,
        /// CPU limit in billionths of a CPU.
        pub nano_cpus: i64,
        pub cgroup_parent: String,
        /// Relative I/O weight from 10 to 1000; 0 selects the kernel's default.
        pub blkio_weight: u16,
        /// I/O weight for each block device.
        pub blkio_weight_device: Option<Vec<WeightDevice>>,
        /// Read limit in bytes per second for each block device.
        pub blkio_device_read_bps: Option<Vec<ThrottleDevice>>,
        /// Write limit in bytes per second for each block device.
        pub blkio_device_write_bps: Option<Vec<ThrottleDevice>>,
        /// Read limit in operations per second for each block device.
        #[serde(rename = "BlkioDeviceReadIOps")]
        pub blkio_device_read_iops: Option<Vec<ThrottleDevice>>,
        /// Write limit in operations per second for each block device.
        #[serde(rename = "BlkioDeviceWriteIOps")]
        pub blkio_device_write_iops: Option<Vec<ThrottleDevice>>,
        /// Length of a CPU scheduling period in microseconds.
        pub cpu_period: i64,
        /// CPU time in microseconds that the container may use in each `cpu_period`.
        pub cpu_quota: i64,
        /// Length of a real-time scheduling period in microseconds.
        pub cpu_realtime_period: i64,
        /// Real-time CPU time in microseconds that the container may use in each
        /// `cpu_realtime_period`.
        pub cpu_realtime_runtime: i64,
        /// CPUs that the container may use, such as `0-3,5`.
        pub cpuset_cpus: String,
        /// NUMA memory nodes that the container may use, such as `0,1`.
        pub cpuset_mems: String,
        /// Host devices that are available in the container.
        pub devices: Option<Vec<DeviceMapping>>,
        /// Rules for the device cgroup, such as `c 1:3 rwm`.
        pub device_cgroup_rules: Option<Vec<String>>,
        /// Devices that a driver provides, such as GPUs.
        pub device_requests: Option<Vec<DeviceRequest>>,
        /// Obsolete limit of kernel memory in bytes: accepted and ignored.
        #[serde(skip_serializing_if = "super::is_zero")]
        pub kernel_memory: i64,
        /// Obsolete limit of kernel memory for TCP buffers in bytes: accepted and ignored.
        #[serde(rename = "KernelMemoryTCP", skip_serializing_if = "super::is_zero")]
        pub kernel_memory_tcp: i64,
        /// Soft memory limit in bytes.
        pub memory_reservation: i64,
        /// Limit of memory and swap together in bytes. -1 allows unlimited swap, and 0 selects
        /// twice the memory limit.
        pub memory_swap: i64,
        /// Tendency of the kernel to swap out the container's memory, from 0 to 100.
        pub memory_swappiness: Option<i64>,
        /// Whether the out-of-memory killer is disabled for the container.
        pub oom_kill_disable: Option<bool>,
        /// Maximum number of processes; 0 and -1 mean no limit.
        pub pids_limit: Option<i64>,
        /// Resource limits (`setrlimit`) of the container's processes.
        pub ulimits: Option<Vec<Ulimit>>,
        /// Number of CPUs on Windows. Has no effect on Linux.
        pub cpu_count: i64,
        /// CPU limit in percent on Windows. Has no effect on Linux.
        pub cpu_percent: i64,
        /// Limit of I/O operations per second on Windows. Has no effect on Linux.
        #[serde(rename = "IOMaximumIOps")]
        pub io_maximum_iops: u64,
        /// Limit of I/O bytes per second on Windows. Has no effect on Linux.
        #[serde(rename = "IOMaximumBandwidth")]
        pub io_maximum_bandwidth: u64,
        /// Limit for the traffic on all networks together, which Docker lacks. `None` sets no limit.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub limit_bandwidth: Option<Bandwidth>,
        /// Mounts in the form of `docker run --mount`.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub mounts: Option<Vec<Mount>>,
        /// Container paths that are hidden from the processes; `None` selects the default list.
        pub masked_paths: Option<Vec<String>>,
        /// Container paths that are mounted read-only; `None` selects the default list.
        pub readonly_paths: Option<Vec<String>>,
        /// Whether an init process runs as PID 1; `None` selects the engine's default.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub init: Option<bool>,
    }
}

model! {
    /// A request that changes limits and the restart policy of a container. A field that is zero or
    /// absent leaves its setting unchanged.
    pub struct UpdateRequest {
        /// Relative CPU weight.
        pub cpu_shares: i64,
        /// Memory limit in bytes.
        pub memory: i64,
        /// CPU limit in billionths of a CPU.
        pub nano_cpus: i64,
        /// Relative I/O weight from 10 to 1000.
        pub blkio_weight: u16,
        /// Length of a CPU scheduling period in microseconds.
        pub cpu_period: i64,
        /// CPU time in microseconds that the container may use in each `cpu_period`.
        pub cpu_quota: i64,
        /// Length of a real-time scheduling period in microseconds.
        pub cpu_realtime_period: i64,
        /// Real-time CPU time in microseconds that the container may use in each
        /// `cpu_realtime_period`.
        pub cpu_realtime_runtime: i64,
        /// CPUs that the container may use, such as `0-3,5`.
        pub cpuset_cpus: String,
        /// NUMA memory nodes that the container may use, such as `0,1`.
        pub cpuset_mems: String,
        /// Soft memory limit in bytes.
        pub memory_reservation: i64,
        /// Limit of memory and swap together in bytes.
        pub memory_swap: i64,
        /// Maximum number of processes.
        pub pids_limit: Option<i64>,
        /// Tendency of the kernel to swap out the container's memory, from 0 to 100.
        pub memory_swappiness: Option<i64>,
        /// Whether the out-of-memory killer is disabled for the container.
        pub oom_kill_disable: Option<bool>,
        /// I/O weight for each block device.
        pub blkio_weight_device: Option<Vec<WeightDevice>>,
        /// Read limit in bytes per second for each block device.
        pub blkio_device_read_bps: Option<Vec<ThrottleDevice>>,
        /// Write limit in bytes per second for each block device.
        pub blkio_device_write_bps: Option<Vec<ThrottleDevice>>,
        /// Read limit in operations per second for each block device.
        #[serde(rename = "BlkioDeviceReadIOps")]
        pub blkio_device_read_iops: Option<Vec<ThrottleDevice>>,
        /// Write limit in operations per second for each block device.
        #[serde(rename = "BlkioDeviceWriteIOps")]
        pub blkio_device_write_iops: Option<Vec<ThrottleDevice>>,
        /// Replaces the limits of both directions.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub limit_bandwidth: Option<Bandwidth>,
        /// Cannot be changed: the engine refuses a request that sets this field.
        pub devices: Option<Vec<serde_json::Value>>,
        /// Cannot be changed: the engine refuses a request that sets this field.
        pub device_cgroup_rules: Option<Vec<serde_json::Value>>,
        /// Cannot be changed: the engine refuses a request that sets this field.
        pub device_requests: Option<Vec<serde_json::Value>>,
        /// Cannot be changed: the engine refuses a request that sets this field.
        pub ulimits: Option<Vec<serde_json::Value>>,
        /// Cannot be changed: the engine refuses a request that sets this field.
        pub cgroup_parent: String,
        /// Cannot be changed: the engine refuses a request that sets this field.
        pub init: Option<bool>,
        /// New restart policy; an empty name keeps the current policy.
        pub restart_policy: RestartPolicy,
    }
}
