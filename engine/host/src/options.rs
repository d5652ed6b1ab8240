//! Options of the engine, which the daemon reads from its flags and its configuration file.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};
use shoal_kit::clock::{Clock, SystemClock};
use shoal_model::{LogConfig, Ulimit};

use crate::remap::IdMap;

/// Options of the engine.
#[derive(Debug, Clone)]
pub struct EngineOptions {
    /// Directory for data that must survive a reboot: containers, images, volumes and networks.
    pub data_root: PathBuf,
    /// Directory for state that is valid only until the next reboot: shims and network namespaces.
    /// The directory may be in a memory file system.
    pub exec_root: PathBuf,
    /// Cgroup that contains the cgroups of all containers.
    pub cgroup_parent: String,
    /// `None` leaves the choice to the data root: new ones have the usual reserve, and older ones none.
    pub host_reserve: Option<HostReserve>,
    /// ID map of the containers' user namespaces (`--userns-remap`). If set, `data_root` must not
    /// be used with any other map. `None` lets containers share the user namespace of the host.
    pub remap: Option<IdMap>,
    /// Labels of the engine, which `docker info` shows.
    pub labels: BTreeMap<String, String>,
    /// Runtime of the containers that do not name a runtime; `shoal` is the built-in runtime.
    pub default_runtime: String,
    /// Additional OCI runtimes: path of the program by name.
    pub runtimes: BTreeMap<String, PathBuf>,
    /// Program that runs as the shim of each container. The engine passes `shim` as the first
    /// argument.
    pub shim_program: PathBuf,
    /// Init process for `docker run --init`. If `None`, the engine searches for `tini-static` and
    /// `docker-init` when a container needs the program.
    pub init_program: Option<PathBuf>,
    /// Whether `docker info` reports debug mode.
    pub debug: bool,
    /// Whether the daemon will call `Engine::enter_cluster` or `Engine::stay_outside`. If false,
    /// the engine runs outside a cluster.
    pub joins_cluster: bool,
    /// Address and subnet of the default bridge. If `None`, the engine chooses a free subnet, which
    /// usually is 172.17.0.0/16.
    pub bip: Option<Ipv4Net>,
    /// Further options of the networks on this host.
    pub local_networks: LocalNetworkOptions,
    /// Settings of the containers that do not choose their own.
    pub containers: ContainerDefaults,
    /// Settings of the containers that run the steps of builds.
    pub build_steps: BuildStepOptions,
    pub task_logs: TaskLogOptions,
    /// Generic resources that the node offers to tasks: quantity by kind, for example two GPUs.
    pub generic_resources: BTreeMap<String, i64>,
    /// Generic resources that the node offers by name. No kind has both a quantity and names.
    pub named_resources: shoal_proto::spec::NamedResources,
    /// Folders in which the engine looks for volume plugins.
    pub plugin_folders: Vec<PathBuf>,
    /// Unix sockets on which the daemon serves the API. The first one stands in for Docker's socket.
    pub api_sockets: Vec<PathBuf>,
    pub map_docker_paths: MapDockerPaths,
    /// Whether the engine, when it starts, also starts the containers that should run according to
    /// their restart policies.
    pub starts_containers: bool,
    /// Whether containers keep running when the daemon exits. The engine only reports this value.
    /// If it is false, the daemon calls `Engine::stop_containers` before it exits.
    pub live_restore: bool,
    /// Version that `docker version` shows.
    pub version: String,
    pub clock: Arc<dyn Clock>,
}

/// The memory that containers leave to the host. With any memory, the host also keeps some processes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum HostReserve {
    Off,
    /// A share that follows from the machine's size.
    Auto,
    Bytes(u64),
}

/// The cases in which a bind mount of Docker's socket or data gets the engine's own.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MapDockerPaths {
    /// The source does not exist on the host.
    Missing,
    Always,
    Never,
}

/// Options of the networks on this host, mostly of the default bridge.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LocalNetworkOptions {
    pub bridge: DefaultBridge,
    /// Part of the default bridge's subnet from which containers get their addresses. If `bip` is
    /// not set, this range is also the subnet.
    pub fixed_cidr: Option<Ipv4Net>,
    /// Default gateway of containers on the default bridge; `None` selects the bridge itself.
    pub default_gateway: Option<Ipv4Addr>,
    /// `None` if the default bridge has no IPv6.
    pub ipv6: Option<DefaultIpv6>,
    /// MTU of the default bridge. `None` selects the MTU of the interface with the default route,
    /// but at most 1500.
    pub mtu: Option<u32>,
    /// Whether containers on the default bridge can reach each other (`--icc`).
    pub icc: bool,
    /// Whether packets that leave the default bridge get the host's address as their source
    /// address.
    pub masquerade: bool,
    /// Host address at which ports of containers on the default bridge are published, unless the
    /// user names an address.
    pub binding: Ipv4Addr,
    /// Whether the engine enables IP forwarding on the host.
    pub forwarding: bool,
    /// Whether the host drops forwarded packets of other programs, if the engine has enabled IP forwarding.
    pub drop_strangers: bool,
    /// Mark with which other programs let packets into local networks.
    pub accepted_mark: Option<PacketMark>,
    /// Whether published ports pass the host's input rules unseen, as with dockerd.
    pub bypasses_firewall: bool,
    /// Whether encrypted networks use the built-in WireGuard even if the kernel has one.
    pub userland_wireguard: bool,
    /// Subnets from which plain overlay traffic is accepted, besides the addresses of the cluster's nodes.
    pub overlay_sources: Vec<ipnet::IpNet>,
    /// Whether the engine writes nftables rules on the host. Without the rules, it relays the traffic of
    /// published ports itself.
    pub rules: bool,
    /// The same for IPv6.
    pub ipv6_rules: bool,
    /// Whether the engine listens on published IPv4 ports and relays connections that the rules do not
    /// translate. Otherwise it only holds these ports, so that no other program can use them.
    pub proxy: bool,
    /// Address ranges from which the engine selects a subnet for a new network if the user does not
    /// choose one. An IP version without a range gets the pools of dockerd.
    pub pools: Vec<AddressPool>,
    /// Default options of new networks, by network driver.
    pub driver_options: BTreeMap<String, BTreeMap<String, String>>,
    /// Addresses that replace `host-gateway` in `--add-host`, at most one for each IP version. An empty list
    /// selects the addresses of the default bridge.
    pub host_gateways: Vec<IpAddr>,
}

/// Options for the IPv6 subnet of the default bridge. Without the first two, the subnet comes from the pools.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct DefaultIpv6 {
    /// Address of the bridge, with the prefix length of the subnet.
    pub bip: Option<Ipv6Net>,
    /// Part of the subnet from which containers get their addresses. Without `bip` it is also the subnet.
    pub fixed_cidr: Option<Ipv6Net>,
    /// Default gateway of the containers; `None` selects the bridge itself.
    pub default_gateway: Option<Ipv6Addr>,
}

/// Bits that a firewall sets in the mark of a packet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PacketMark {
    pub value: u32,
    /// The bits that are compared.
    pub mask: u32,
}

impl std::str::FromStr for PacketMark {
    type Err = ();

    /// Parses `VALUE` or `VALUE/MASK`, with decimal or hexadecimal numbers. Refuses the value 0, which
    /// unmarked packets have, and a value that no packet can have.
    fn from_str(text: &str) -> Result<Self, ()> {
        let number = |text: &str| match text.to_ascii_lowercase().strip_prefix("0x") {
            Some(digits) => u32::from_str_radix(digits, 16).map_err(drop),
            None => text.parse().map_err(drop),
        };
        let (value, mask) = match text.split_once('/') {
            Some((value, mask)) => (number(value)?, number(mask)?),
            None => (number(text)?, u32::MAX),
        };
        let is_valid = value != 0 && value & mask == value;
        is_valid.then_some(Self { value, mask }).ok_or(())
    }
}

/// A range of addresses that the engine divides into subnets for new networks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct AddressPool {
    /// The whole range.
    pub base: IpNet,
    /// Prefix length of each subnet.
    pub size: u8,
}

/// Network interface of the default bridge.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum DefaultBridge {
    /// A bridge that the engine creates.
    #[default]
    Own,
    /// An existing bridge with this name.
    Existing(String),
    /// No default bridge. Containers that do not name a network have only a loopback interface.
    Absent,
}

impl Default for LocalNetworkOptions {
    fn default() -> Self {
        Self {
            bridge: DefaultBridge::Own,
            fixed_cidr: None,
            default_gateway: None,
            mtu: None,
            icc: true,
            masquerade: true,
            binding: Ipv4Addr::UNSPECIFIED,
            forwarding: true,
            drop_strangers: true,
            accepted_mark: None,
            bypasses_firewall: false,
            userland_wireguard: false,
            overlay_sources: Vec::new(),
            rules: true,
            proxy: true,
            pools: Vec::new(),
            driver_options: BTreeMap::new(),
            host_gateways: Vec::new(),
            ipv6: None,
            ipv6_rules: true,
        }
    }
}

/// Settings of the containers that do not choose their own. Empty and zero values select the
/// defaults of dockerd.
#[derive(Debug, Clone, PartialEq, Default)]
pub struct ContainerDefaults {
    /// Log driver and its options. The options also apply to containers that choose the same driver
    /// themselves.
    pub log: LogConfig,
    /// Resource limits (`setrlimit`) of the containers' processes.
    pub ulimits: Vec<Ulimit>,
    /// Size of `/dev/shm` in bytes.
    pub shm_size_bytes: i64,
    /// IPC namespace: `private` or `shareable`.
    pub ipc_mode: String,
    /// Cgroup namespace: `private` or `host`.
    pub cgroupns_mode: String,
    /// Whether containers run an init process as PID 1.
    pub init: bool,
    /// Whether processes are prevented from gaining privileges, for example through setuid
    /// programs.
    pub no_new_privileges: bool,
    /// Filter for system calls.
    pub seccomp: SeccompDefault,
    /// Addresses of DNS servers.
    pub dns: Vec<String>,
    /// DNS search domains.
    pub dns_search: Vec<String>,
    /// Options for `/etc/resolv.conf`.
    pub dns_options: Vec<String>,
    /// Directories with device specifications of the Container Device Interface (CDI). A later
    /// directory overrides the earlier ones. An empty list selects the two directories that the CDI
    /// standard defines.
    pub cdi_folders: Vec<PathBuf>,
}

/// Settings of the containers that run the steps of builds.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BuildStepOptions {
    /// Cgroup that contains the cgroups of the steps, unless a build names another one. If empty, steps are
    /// beside the other containers.
    pub cgroup_parent: String,
    /// Highest memory limit of a step in bytes; 0 means no limit.
    pub memory_bytes: i64,
    /// Highest limit of a step's processor time, in billionths of a processor; 0 means no limit.
    pub nano_cpus: i64,
    /// Rights that builds can ask for: `network.host`, `security.insecure` and `device`.
    pub entitlements: Vec<String>,
}

impl Default for BuildStepOptions {
    fn default() -> Self {
        Self {
            cgroup_parent: String::new(),
            memory_bytes: 0,
            nano_cpus: 0,
            // As in dockerd, privileged steps have to be allowed.
            entitlements: ["network.host", "device"].map(str::to_owned).to_vec(),
        }
    }
}

/// Seccomp profile of the containers that do not name a profile.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum SeccompDefault {
    /// The engine's built-in profile.
    #[default]
    Builtin,
    /// No profile: every system call is allowed.
    Unconfined,
    /// A profile from a file.
    Profile {
        /// File that the profile was read from.
        path: PathBuf,
        /// Profile as JSON.
        text: String,
    },
}

/// Name of the engine's built-in OCI runtime.
pub const BUILTIN_RUNTIME: &str = "shoal";

/// Release of Docker Engine that the API matches. Clients such as cAdvisor and buildx refuse older ones.
pub const DOCKER_RELEASE: &str = "28.5.2";
/// Names that always select the built-in runtime. `libcontainer` was another runtime in older
/// versions; stored containers and the commands of users may still use this name. The last one is the name
/// of containerd for dockerd's default runtime.
pub const INNER_RUNTIMES: [&str; 3] = [BUILTIN_RUNTIME, "libcontainer", "io.containerd.runc.v2"];
/// Name of dockerd's default runtime, which clients request by name. The name selects the built-in
/// runtime unless `EngineOptions::runtimes` has a program of that name.
pub const DOCKER_RUNTIME: &str = "runc";

impl EngineOptions {
    /// Returns the names of all runtimes that run inside the shim.
    pub fn inner_runtimes(&self) -> impl Iterator<Item = &'static str> {
        let docker_name = (!self.runtimes.contains_key(DOCKER_RUNTIME)).then_some(DOCKER_RUNTIME);
        INNER_RUNTIMES.into_iter().chain(docker_name)
    }

    /// Returns whether the runtime `name` runs inside the shim.
    pub fn is_inner_runtime(&self, name: &str) -> bool {
        self.inner_runtimes().any(|inner| inner == name)
    }
}

impl Default for EngineOptions {
    fn default() -> Self {
        Self {
            data_root: PathBuf::from("/var/lib/shoal"),
            exec_root: PathBuf::from("/run/shoal"),
            cgroup_parent: "/shoal".to_owned(),
            host_reserve: None,
            remap: None,
            labels: BTreeMap::new(),
            default_runtime: BUILTIN_RUNTIME.to_owned(),
            runtimes: BTreeMap::new(),
            shim_program: PathBuf::from("/proc/self/exe"),
            init_program: None,
            debug: false,
            joins_cluster: false,
            bip: None,
            local_networks: LocalNetworkOptions::default(),
            containers: ContainerDefaults::default(),
            build_steps: BuildStepOptions::default(),
            task_logs: TaskLogOptions::default(),
            generic_resources: BTreeMap::new(),
            named_resources: BTreeMap::new(),
            plugin_folders: Vec::new(),
            api_sockets: Vec::new(),
            map_docker_paths: MapDockerPaths::Missing,
            starts_containers: true,
            live_restore: true,
            version: DOCKER_RELEASE.to_owned(),
            clock: Arc::new(SystemClock),
        }
    }
}

/// Returns the present name of this machine. DHCP or cloud-init may change it while the daemon runs.
pub fn host_name() -> String {
    let machine = rustix::system::uname();
    machine.nodename().to_string_lossy().into_owned()
}

/// Limits for the logs that have no `max-size`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TaskLogOptions {
    pub budget: LogBudget,
    /// Time from the end of a task until its log is removed, if the container is gone by then.
    pub retention: Duration,
}

/// The disk space that these logs share.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LogBudget {
    /// The logs have no limit, and are removed with their containers.
    Off,
    /// A tenth of the disk, at most 5 GiB.
    Default,
    Bytes(u64),
}

impl Default for TaskLogOptions {
    fn default() -> Self {
        Self {
            budget: LogBudget::Default,
            retention: Duration::from_secs(7 * 24 * 60 * 60),
        }
    }
}
