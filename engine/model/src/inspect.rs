//! Replies that describe existing containers: the full description and the entries of the list.

use std::collections::BTreeMap;

use super::container::{ContainerConfig, EndpointSettings, PortBinding};
use super::{HostConfig, model};

model! {
    /// Full description of one container.
    pub struct ContainerInspect {
        pub id: String,
        /// Creation time in RFC 3339 format.
        pub created: String,
        /// Path of the program.
        pub path: String,
        /// Arguments of the program.
        pub args: Vec<String>,
        pub state: ContainerState,
        /// ID of the image.
        pub image: String,
        /// Host path of the container's `/etc/resolv.conf`.
        pub resolv_conf_path: String,
        /// Host path of the container's `/etc/hostname`.
        pub hostname_path: String,
        /// Host path of the container's `/etc/hosts`.
        pub hosts_path: String,
        /// Host path of the log file.
        pub log_path: String,
        /// Container name with a leading slash.
        pub name: String,
        /// Number of restarts that the restart policy caused.
        pub restart_count: u64,
        /// Storage driver.
        pub driver: String,
        /// Operating system; always `linux`.
        pub platform: String,
        /// SELinux label of the container's files.
        pub mount_label: String,
        /// SELinux label of the container's processes.
        pub process_label: String,
        pub app_armor_profile: String,
        /// IDs of the `docker exec` commands that are prepared or running.
        #[serde(rename = "ExecIDs")]
        pub exec_ids: Option<Vec<String>>,
        pub host_config: HostConfig,
        /// Storage driver and the directories of the root file system.
        pub graph_driver: GraphDriver,
        /// Size in bytes of the writable layer; set only if the client requests sizes.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub size_rw: Option<i64>,
        /// Size in bytes of the image and the writable layer together; set only if the client
        /// requests sizes.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub size_root_fs: Option<i64>,
        pub mounts: Vec<MountPoint>,
        /// Paths of the create request's `Files`. Docker has no such field.
        #[serde(skip_serializing_if = "Vec::is_empty")]
        pub files: Vec<String>,
        pub config: ContainerConfig,
        pub network_settings: NetworkSettings,
    }
}

model! {
    /// State of a container and result of its last run.
    pub struct ContainerState {
        /// State: `created`, `running`, `paused`, `restarting`, `removing`, `exited` or `dead`.
        pub status: String,
        /// Whether the container counts as running. As in dockerd, also true for paused and
        /// restarting containers.
        pub running: bool,
        pub paused: bool,
        /// Whether the container has exited and the restart policy will start it again.
        pub restarting: bool,
        /// Whether the kernel killed a process of the container because of the memory limit.
        #[serde(rename = "OOMKilled")]
        pub oom_killed: bool,
        /// Whether an attempt to remove the container failed halfway.
        pub dead: bool,
        /// Process ID on the host; 0 if the container is not running.
        pub pid: i64,
        pub exit_code: i64,
        /// Reason why the last start failed.
        pub error: String,
        /// Time of the last start in RFC 3339 format.
        pub started_at: String,
        /// Time of the last exit in RFC 3339 format.
        pub finished_at: String,
        /// Result of the health checks; absent if the container has no health check.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub health: Option<Health>,
    }
}

model! {
    /// Result of a container's health checks.
    pub struct Health {
        /// Health: `starting`, `healthy` or `unhealthy`.
        pub status: String,
        /// Number of failed checks since the last successful check.
        pub failing_streak: i64,
        /// Results of the last five checks.
        pub log: Option<Vec<HealthLogEntry>>,
    }
}

model! {
    /// Result of one health check.
    pub struct HealthLogEntry {
        /// Start time in RFC 3339 format.
        pub start: String,
        /// End time in RFC 3339 format.
        pub end: String,
        /// Exit status: 0 for healthy, 1 for unhealthy, and -1 if the check could not run.
        pub exit_code: i64,
        /// Output of the check, truncated to 4,096 bytes.
        pub output: String,
    }
}

model! {
    /// Storage driver of an image or container, and the host directories that the driver uses.
    pub struct GraphDriver {
        /// Host directories by their role, such as `UpperDir`.
        pub data: Option<BTreeMap<String, String>>,
        /// Name of the storage driver.
        pub name: String,
    }
}

model! {
    /// A mount of an existing container.
    pub struct MountPoint {
        /// Type of the mount: `bind`, `volume`, `tmpfs` or `image`.
        #[serde(rename = "Type")]
        pub kind: String,
        /// Name of the volume.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub name: String,
        pub source: String,
        /// Mount point in the container.
        pub destination: String,
        /// Driver of the volume.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub driver: String,
        /// Mount options as the user gave them.
        pub mode: String,
        /// Whether the mount is writable.
        #[serde(rename = "RW")]
        pub rw: bool,
        /// Mount propagation, such as `rprivate`.
        pub propagation: String,
    }
}

model! {
    /// Networks of a container. The fields `endpoint_id` to `mac_address` repeat the values of the
    /// endpoint on the default network.
    pub struct NetworkSettings {
        /// Obsolete; kept for old clients.
        pub bridge: String,
        /// ID of the network sandbox.
        #[serde(rename = "SandboxID")]
        pub sandbox_id: String,
        /// Path of the sandbox's network namespace.
        pub sandbox_key: String,
        /// Exposed ports and the host ports at which they are published; null for a port that is
        /// not published.
        pub ports: BTreeMap<String, Option<Vec<PortBinding>>>,
        /// Obsolete; kept for old clients.
        pub hairpin_mode: bool,
        /// Obsolete; kept for old clients.
        #[serde(rename = "LinkLocalIPv6Address")]
        pub link_local_ipv6_address: String,
        /// Obsolete; kept for old clients.
        #[serde(rename = "LinkLocalIPv6PrefixLen")]
        pub link_local_ipv6_prefix_len: u8,
        /// Obsolete; kept for old clients.
        #[serde(rename = "SecondaryIPAddresses")]
        pub secondary_ip_addresses: Option<Vec<String>>,
        /// Obsolete; kept for old clients.
        #[serde(rename = "SecondaryIPv6Addresses")]
        pub secondary_ipv6_addresses: Option<Vec<String>>,
        #[serde(rename = "EndpointID")]
        pub endpoint_id: String,
        pub gateway: String,
        #[serde(rename = "GlobalIPv6Address")]
        pub global_ipv6_address: String,
        #[serde(rename = "GlobalIPv6PrefixLen")]
        pub global_ipv6_prefix_len: u8,
        #[serde(rename = "IPAddress")]
        pub ip_address: String,
        #[serde(rename = "IPPrefixLen")]
        pub ip_prefix_len: u8,
        #[serde(rename = "IPv6Gateway")]
        pub ipv6_gateway: String,
        pub mac_address: String,
        /// Endpoints of the container by network name.
        pub networks: BTreeMap<String, EndpointSettings>,
    }
}

model! {
    /// Description of one container in the list of containers.
    pub struct ContainerSummary {
        pub id: String,
        /// Container names with a leading slash.
        pub names: Vec<String>,
        /// Image reference as the user typed it, or the image ID if the reference now points to
        /// another image.
        pub image: String,
        /// ID of the image.
        #[serde(rename = "ImageID")]
        pub image_id: String,
        /// Command line of the container.
        pub command: String,
        /// Creation time as Unix time in seconds.
        pub created: i64,
        pub ports: Vec<Port>,
        /// Size in bytes of the writable layer; set only if the client requests sizes.
        #[serde(skip_serializing_if = "super::is_zero")]
        pub size_rw: i64,
        /// Size in bytes of the image and the writable layer together; set only if the client
        /// requests sizes.
        #[serde(skip_serializing_if = "super::is_zero")]
        pub size_root_fs: i64,
        pub labels: BTreeMap<String, String>,
        /// State of the container, such as `running`.
        pub state: String,
        /// Human-readable description of the state, such as `Up 3 seconds (healthy)`.
        pub status: String,
        pub host_config: SummaryHostConfig,
        pub network_settings: SummaryNetworkSettings,
        pub mounts: Vec<MountPoint>,
    }
}

model! {
    /// The settings of a container's host configuration that the list of containers shows.
    pub struct SummaryHostConfig {
        pub network_mode: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub annotations: Option<BTreeMap<String, String>>,
    }
}

model! {
    /// The networks that the list of containers shows.
    pub struct SummaryNetworkSettings {
        /// Endpoints of the container by network name.
        pub networks: BTreeMap<String, EndpointSettings>,
    }
}

model! {
    /// A container port and the host port at which it is published.
    pub struct Port {
        /// Address on the host.
        #[serde(rename = "IP", skip_serializing_if = "String::is_empty")]
        pub ip: String,
        /// Port in the container.
        pub private_port: u16,
        /// Port on the host; 0 if the container port is not published.
        #[serde(skip_serializing_if = "super::is_zero")]
        pub public_port: u16,
        /// Protocol: `tcp`, `udp` or `sctp`.
        #[serde(rename = "Type")]
        pub kind: String,
    }
}
