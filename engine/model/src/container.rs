//! Requests that create or update a container, and the replies to them.

use std::collections::BTreeMap;
use std::fmt;

use serde::de::value::SeqAccessDeserializer;
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use super::{InternalOptions, model};

/// A set of strings in Docker's JSON form: an object with the strings as keys and `{}` as every
/// value.
pub type StringSet = BTreeMap<String, Empty>;

/// The empty JSON object `{}`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Empty {}

/// Deserializes a list of strings. Clients may send a list with one element as a plain string.
pub(crate) fn string_or_list<'de, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<Option<Vec<String>>, D::Error> {
    Ok(Option::<Words>::deserialize(deserializer)?.map(|words| words.0))
}

struct Words(Vec<String>);

impl<'de> Deserialize<'de> for Words {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(WordsVisitor)
    }
}

struct WordsVisitor;

impl<'de> Visitor<'de> for WordsVisitor {
    type Value = Words;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a string or a list of strings")
    }

    fn visit_str<E>(self, one: &str) -> Result<Words, E> {
        Ok(Words(vec![one.to_owned()]))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, many: A) -> Result<Words, A::Error> {
        Vec::deserialize(SeqAccessDeserializer::new(many)).map(Words)
    }
}

/// The part of a container's configuration that does not depend on the host.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[serde(rename_all = "PascalCase", default)]
pub struct ContainerConfig {
    /// Host name in the container. An empty value selects the first 12 characters of the container
    /// ID.
    #[serde(deserialize_with = "super::null_as_default")]
    pub hostname: String,
    /// Domain name in the container.
    #[serde(deserialize_with = "super::null_as_default")]
    pub domainname: String,
    /// User that runs the command, as `user[:group]`, by name or number.
    #[serde(deserialize_with = "super::null_as_default")]
    pub user: String,
    /// Whether `docker run` attached standard input when it created the container.
    #[serde(deserialize_with = "super::null_as_default")]
    pub attach_stdin: bool,
    /// Whether `docker run` attached standard output when it created the container.
    #[serde(deserialize_with = "super::null_as_default")]
    pub attach_stdout: bool,
    /// Whether `docker run` attached standard error when it created the container.
    #[serde(deserialize_with = "super::null_as_default")]
    pub attach_stderr: bool,
    /// Ports that the container listens on, such as `80/tcp`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub exposed_ports: Option<StringSet>,
    /// Whether the container gets a terminal.
    #[serde(deserialize_with = "super::null_as_default")]
    pub tty: bool,
    /// Whether standard input stays open when no client is attached.
    #[serde(deserialize_with = "super::null_as_default")]
    pub open_stdin: bool,
    /// Whether standard input closes when the first attached client disconnects.
    #[serde(deserialize_with = "super::null_as_default")]
    pub stdin_once: bool,
    /// Environment variables as `NAME=value`. A name without `=` removes the variable that the
    /// image sets.
    pub env: Option<Vec<String>>,
    /// Arguments of the entrypoint, or the whole command if there is no entrypoint.
    #[serde(deserialize_with = "string_or_list")]
    pub cmd: Option<Vec<String>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub healthcheck: Option<HealthConfig>,
    /// Windows only: accepted and ignored.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[serde(deserialize_with = "super::null_as_default")]
    pub args_escaped: bool,
    /// Image reference as the user typed it.
    #[serde(deserialize_with = "super::null_as_default")]
    pub image: String,
    /// Container paths that get an anonymous volume each.
    pub volumes: Option<StringSet>,
    #[serde(deserialize_with = "super::null_as_default")]
    pub working_dir: String,
    /// Program to run and its first arguments, followed by the arguments in `cmd`.
    #[serde(deserialize_with = "string_or_list")]
    pub entrypoint: Option<Vec<String>>,
    /// Whether the container has only a loopback interface.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    #[serde(deserialize_with = "super::null_as_default")]
    pub network_disabled: bool,
    /// MAC address on the first network. Clients before API 1.44 use this field.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[serde(deserialize_with = "super::null_as_default")]
    pub mac_address: String,
    /// `ONBUILD` instructions of the image.
    pub on_build: Option<Vec<String>>,
    #[serde(deserialize_with = "super::null_as_default")]
    pub labels: BTreeMap<String, String>,
    /// Signal that asks the container to stop. An empty value selects `SIGTERM`.
    #[serde(skip_serializing_if = "String::is_empty")]
    #[serde(deserialize_with = "super::null_as_default")]
    pub stop_signal: String,
    /// Seconds between the stop signal and `SIGKILL`; 10 if absent. With a negative value,
    /// `SIGKILL` is never sent.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stop_timeout: Option<i64>,
    /// Shell that runs instructions written in shell form.
    #[serde(
        skip_serializing_if = "Option::is_none",
        deserialize_with = "string_or_list"
    )]
    pub shell: Option<Vec<String>>,
}

model! {
    /// Health check of a container. Durations are in nanoseconds. A duration of 0 selects the value
    /// of the image, or the default if the image has none.
    #[serde_with::apply(i64 => #[serde(skip_serializing_if = "super::is_zero")])]
    pub struct HealthConfig {
        /// Command of the check. An empty list selects the command of the image, `NONE` disables
        /// the check, `CMD` executes a program, and `CMD-SHELL` runs a shell command.
        #[serde(skip_serializing_if = "super::is_empty_list")]
        pub test: Option<Vec<String>>,
        /// Time between two checks; 30 s by default.
        pub interval: i64,
        /// Time limit of one check; 30 s by default.
        pub timeout: i64,
        /// Time after the container's start in which failed checks do not count.
        pub start_period: i64,
        /// Time between two checks during `start_period`; 5 s by default.
        pub start_interval: i64,
        /// Consecutive failures that make the container unhealthy; 3 by default.
        pub retries: i64,
    }
}

model! {
    /// Rule for restarting a container that exited.
    pub struct RestartPolicy {
        /// Name of the policy: `no`, `always`, `on-failure` or `unless-stopped`.
        pub name: String,
        /// Maximum number of restarts for `on-failure`; 0 means no limit.
        pub maximum_retry_count: i64,
    }
}

model! {
    /// Log driver of a container and the driver's options.
    pub struct LogConfig {
        /// Name of the log driver.
        #[serde(rename = "Type")]
        pub kind: String,
        pub config: BTreeMap<String, String>,
    }
}

model! {
    /// Address and port on the host at which a container port is published.
    pub struct PortBinding {
        /// Host address. An empty value selects all addresses of the host.
        pub host_ip: String,
        /// Host port or range of ports. An empty value or 0 selects a free port.
        pub host_port: String,
    }
}

/// Container ports, such as `80/tcp`, and the host ports at which they are published.
pub type PortMap = BTreeMap<String, Option<Vec<PortBinding>>>;

model! {
    /// I/O weight of a container on one block device.
    pub struct WeightDevice {
        /// Path of the device on the host.
        pub path: String,
        /// Weight from 10 to 1000.
        pub weight: u16,
    }
}

model! {
    /// I/O rate limit of a container on one block device.
    pub struct ThrottleDevice {
        /// Path of the device on the host.
        pub path: String,
        /// Bytes per second or operations per second, depending on the field that holds the limit.
        pub rate: u64,
    }
}

model! {
    /// A host device that is available in the container.
    pub struct DeviceMapping {
        pub path_on_host: String,
        pub path_in_container: String,
        /// Allowed operations: any of `r` (read), `w` (write) and `m` (create the device node).
        pub cgroup_permissions: String,
    }
}

model! {
    /// A request for devices that a driver provides, such as GPUs.
    pub struct DeviceRequest {
        pub driver: String,
        /// Number of devices; -1 requests all devices.
        pub count: i64,
        /// IDs of the requested devices, as an alternative to `count`.
        #[serde(rename = "DeviceIDs")]
        pub device_ids: Option<Vec<String>>,
        /// Sets of capabilities. A device must have all capabilities of at least one set.
        pub capabilities: Option<Vec<Vec<String>>>,
        /// Options for the driver.
        pub options: Option<BTreeMap<String, String>>,
    }
}

model! {
    /// A resource limit (`setrlimit`) of the container's processes.
    pub struct Ulimit {
        /// Name of the resource in lower case without `RLIMIT_`, such as `nofile`.
        pub name: String,
        /// Hard limit; -1 means no limit.
        pub hard: i64,
        /// Soft limit; -1 means no limit.
        pub soft: i64,
    }
}

model! {
    /// A mount that the client requests in the form of `docker run --mount`.
    #[serde_with::apply(
        String => #[serde(skip_serializing_if = "String::is_empty")],
        Option => #[serde(skip_serializing_if = "Option::is_none")],
    )]
    pub struct Mount {
        /// Type of the mount: `bind`, `volume`, `tmpfs` or `image`.
        #[serde(rename = "Type")]
        pub kind: String,
        /// Host path of a bind mount, or name of a volume or image.
        pub source: String,
        /// Mount point in the container.
        pub target: String,
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        pub read_only: bool,
        /// Consistency of a bind mount on macOS. Accepted and ignored on Linux.
        pub consistency: String,
        /// Options for the type `bind`.
        pub bind_options: Option<BindOptions>,
        /// Options for the type `volume`.
        pub volume_options: Option<VolumeOptions>,
        /// Options for the type `image`.
        pub image_options: Option<ImageOptions>,
        /// Options for the type `tmpfs`.
        pub tmpfs_options: Option<TmpfsOptions>,
    }
}

model! {
    #[serde_with::apply(bool => #[serde(skip_serializing_if = "std::ops::Not::not")])]
    pub struct BindOptions {
        /// Mount propagation. An empty value selects `rprivate`.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub propagation: String,
        /// Whether mounts below the source directory are left out of the container.
        pub non_recursive: bool,
        /// Whether the engine creates the source directory if it does not exist.
        pub create_mountpoint: bool,
        /// Whether a read-only mount leaves the mounts below the source writable.
        pub read_only_non_recursive: bool,
        /// Whether the container fails to start if the mounts below the source cannot be made
        /// read-only.
        pub read_only_force_recursive: bool,
    }
}

model! {
    #[serde_with::apply(Option => #[serde(skip_serializing_if = "Option::is_none")])]
    pub struct VolumeOptions {
        /// Whether an empty volume stays empty instead of receiving the image's files at the mount
        /// point.
        #[serde(skip_serializing_if = "std::ops::Not::not")]
        pub no_copy: bool,
        /// Labels for a volume that the engine creates for this mount.
        pub labels: Option<BTreeMap<String, String>>,
        /// Directory of the volume that is mounted instead of the volume's root.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub subpath: String,
        /// Driver for a volume that the engine creates for this mount.
        pub driver_config: Option<MountDriver>,
    }
}

model! {
    pub struct ImageOptions {
        /// Directory of the image that is mounted instead of the image's root.
        #[serde(skip_serializing_if = "String::is_empty")]
        pub subpath: String,
    }
}

model! {
    /// Volume driver that a mount requests.
    pub struct MountDriver {
        #[serde(skip_serializing_if = "String::is_empty")]
        pub name: String,
        #[serde(skip_serializing_if = "Option::is_none")]
        pub options: Option<BTreeMap<String, String>>,
    }
}

model! {
    /// Options of a tmpfs mount.
    pub struct TmpfsOptions {
        /// Maximum size in bytes; 0 means no limit.
        #[serde(skip_serializing_if = "super::is_zero")]
        pub size_bytes: i64,
        /// Permission bits of the root directory; 0 means 1777 (octal).
        #[serde(skip_serializing_if = "super::is_zero")]
        pub mode: u32,
        /// Mount options. Each option is a list of its name and, optionally, its value.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub options: Option<Vec<Vec<String>>>,
    }
}

model! {
    /// Networks that a new container connects to.
    pub struct NetworkingConfig {
        /// Endpoint settings by network name or ID.
        pub endpoints_config: Option<BTreeMap<String, Option<EndpointSettings>>>,
    }
}

model! {
    /// The endpoint of a container on one network: the requested settings and the assigned
    /// addresses.
    pub struct EndpointSettings {
        /// Addresses that the user requested.
        #[serde(rename = "IPAMConfig")]
        pub ipam_config: Option<EndpointIpamConfig>,
        /// Links to other containers on this network, as `container:alias`.
        pub links: Option<Vec<String>>,
        /// Additional DNS names of the container on this network.
        pub aliases: Option<Vec<String>>,
        pub mac_address: String,
        /// Options for the network driver.
        pub driver_opts: Option<BTreeMap<String, String>>,
        /// Priority for the default route: the endpoint with the highest value provides the
        /// container's default gateway.
        pub gw_priority: i64,
        #[serde(rename = "NetworkID")]
        pub network_id: String,
        #[serde(rename = "EndpointID")]
        pub endpoint_id: String,
        /// IPv4 address of the gateway.
        pub gateway: String,
        /// IPv4 address of the container.
        #[serde(rename = "IPAddress")]
        pub ip_address: String,
        /// Prefix length of the IPv4 subnet.
        #[serde(rename = "IPPrefixLen")]
        pub ip_prefix_len: u8,
        #[serde(rename = "IPv6Gateway")]
        pub ipv6_gateway: String,
        #[serde(rename = "GlobalIPv6Address")]
        pub global_ipv6_address: String,
        /// Prefix length of the IPv6 subnet.
        #[serde(rename = "GlobalIPv6PrefixLen")]
        pub global_ipv6_prefix_len: u8,
        /// All DNS names of the container on this network.
        #[serde(rename = "DNSNames")]
        pub dns_names: Option<Vec<String>>,
    }
}

model! {
    /// Addresses that the user requested for an endpoint.
    pub struct EndpointIpamConfig {
        #[serde(rename = "IPv4Address", skip_serializing_if = "String::is_empty")]
        pub ipv4_address: String,
        #[serde(rename = "IPv6Address", skip_serializing_if = "String::is_empty")]
        pub ipv6_address: String,
        #[serde(rename = "LinkLocalIPs", skip_serializing_if = "Option::is_none")]
        pub link_local_ips: Option<Vec<String>>,
    }
}

/// The request that creates a container. In JSON, the fields of `ContainerConfig` are on the same
/// level as `HostConfig` and `NetworkingConfig`.
#[derive(Debug, Clone, Default, Deserialize)]
#[serde(default)]
pub struct CreateRequest {
    #[serde(flatten)]
    pub config: ContainerConfig,
    #[serde(rename = "HostConfig", deserialize_with = "super::null_as_default")]
    pub host_config: super::HostConfig,
    #[serde(
        rename = "NetworkingConfig",
        deserialize_with = "super::null_as_default"
    )]
    pub networking_config: NetworkingConfig,
    /// Platform as `os[/arch[/variant]]`. An empty value selects the platform of the host. Clients
    /// send the platform as a query parameter, not in the body.
    #[serde(skip)]
    pub platform: String,
    /// Whether a read-only bind mount leaves the mounts below its source writable, as in API
    /// versions before 1.44.
    #[serde(skip)]
    pub writable_below: bool,
    /// The first hexadecimal digits of the container's id; the others are random. Only the cluster's executor sets them.
    #[serde(skip)]
    pub id_prefix: String,
    /// Secrets and configs of a plain container, from the member `Files`.
    #[serde(skip)]
    pub own_files: Vec<super::OwnFile>,
    /// Options that only the cluster's executor sets. API clients cannot set them.
    #[serde(skip)]
    pub internal: InternalOptions,
}

model! {
    /// Reply to a request that created a container.
    pub struct CreateResponse {
        pub id: String,
        /// Messages about requested settings that the engine changed or ignored.
        pub warnings: Vec<String>,
    }
}

model! {
    /// Reply to a request that changed a container's limits.
    pub struct UpdateResponse {
        /// Messages about requested settings that the engine changed or ignored; `None` if there
        /// are no messages.
        pub warnings: Option<Vec<String>>,
    }
}

model! {
    /// Reply to a client that waited for a container to exit.
    pub struct WaitResponse {
        /// Exit status of the container.
        pub status_code: i64,
        /// Reason why the container could not be started or waited for.
        #[serde(skip_serializing_if = "Option::is_none")]
        pub error: Option<WaitError>,
    }
}

model! {
    /// Reason why waiting for a container failed.
    pub struct WaitError {
        pub message: String,
    }
}

model! {
    /// Result of removing all stopped containers.
    pub struct ContainersPruneReport {
        /// IDs of the removed containers.
        pub containers_deleted: Option<Vec<String>>,
        /// Disk space in bytes that the removal freed.
        pub space_reclaimed: u64,
    }
}

model! {
    /// Process list of a container, as `ps` prints it.
    pub struct Top {
        /// Column headings.
        pub titles: Vec<String>,
        /// One row for each process.
        pub processes: Vec<Vec<String>>,
    }
}
