//! State and netlink sockets of the controller, and the functions that apply the wanted state to
//! the host and to sandboxes.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::net::{IpAddr, SocketAddr};
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use shoal_engine_sys::netlink::{Family, NetlinkSocket, conntrack};
use shoal_engine_sys::netns::{self, Namespace};
use shoal_engine_sys::nft::{Ruleset, Table, foreign};
use shoal_proto::id::NetworkId;
use shoal_proto::spec::Protocol;
use tokio::runtime::Handle;

use super::companion::Companion;
use super::disk::Disk;
use super::error::{NetworkError, Result};
use super::firewalls;
use super::mesh::Ingress;
use super::overlay::device::Overlay;
use super::rules::bridge_sets::BridgeSets;
use super::rules::firewalld::Firewalld;
use super::rules::host::{BridgeRules, HostRules, MeshPort, lost_backends};
use super::rules::legacy;
use super::rules::sandbox::SandboxRules;
use super::spares::NewNamespace;
use super::state::{SandboxKernel, State, rotation};
use super::types::{NetworkOptions, PublishedPort};

const DEFAULT_EXEC_ROOT: &str = "/run/shoal";
/// Name of the nftables table in each container's namespace.
pub(super) const SANDBOX_TABLE: &str = "shoal";
pub(super) const SETTING_FORWARD: &str = "ipv4/ip_forward";

/// State shared by all clones of the controller and by the periodic comparison.
///
/// Locks are taken in this order: `applying`, `defining`, `overlays`, `firewalld`, `rules`, a sandbox's
/// `kernel`, `companion`, `route`, `ingress_applied`, `state`. Code that holds a lock outside this
/// list takes no further lock.
#[derive(Debug)]
pub(super) struct Core {
    pub options: NetworkOptions,
    /// Name of the daemon's nftables table. The name also marks the rules that the daemon adds to
    /// tables of other programs.
    pub owner: String,
    /// Suffix of link names, which lets several daemons share a host. The daemon with the default
    /// `exec_root` has an empty suffix.
    pub tag: String,
    /// Device group of all links that the daemon creates. The next daemon finds the links by this
    /// group.
    pub group: u32,
    pub disk: Disk,
    /// Network namespace of the host.
    pub host_namespace: Namespace,
    has_separate_host: bool,
    /// Netlink socket for links, addresses and routes of the host's namespace.
    pub route: Mutex<NetlinkSocket>,
    /// The daemon's nftables table in the host's namespace.
    pub rules: Mutex<Table>,
    /// Whether the host had Docker's rules for published ports when the daemon started.
    has_docker_rules: bool,
    /// Whether these rules are still there, and Docker has not been seen since.
    pub has_docker_leftovers: AtomicBool,
    /// The elements of bridges in that table.
    bridge_sets: Mutex<BridgeSets>,
    /// The zone of firewalld that contains the links of networks.
    pub firewalld: Mutex<Firewalld>,
    /// Whether this daemon has updated the firewalls of other programs before.
    pub has_met_firewalls: AtomicBool,
    /// Chains of other programs that the log has named as opened for containers.
    pub opened_chains: Mutex<BTreeSet<String>>,
    /// Whether the chain `DOCKER-USER` leaves out the routing mesh.
    pub mesh_guard: Mutex<firewalls::mesh_guard::MeshGuard>,
    pub state: Mutex<State>,
    /// Overlay networks that exist in the kernel.
    pub overlays: Mutex<BTreeMap<NetworkId, Overlay>>,
    /// Held while the state of the cluster's networks is applied to the kernel, so that only one
    /// thread does so at a time.
    pub applying: Mutex<()>,
    /// Held while a local network is created or removed. Otherwise two new networks could get the same
    /// subnet, and the periodic comparison could mistake a bridge for a missing or forgotten one.
    pub defining: Mutex<()>,
    /// Socket whose port number shows that this daemon runs.
    pub presence: Mutex<Option<NetlinkSocket>>,
    pub host_servers: ArcSwap<Vec<SocketAddr>>,
    /// Process that serves the containers' names and ports.
    pub companion: Mutex<Companion>,
    pub runtime: Handle,
    folder_ready: AtomicBool,
    /// Number of unexpected differences that were repaired since the daemon started.
    pub repaired: AtomicU64,
    /// Whether the kernel's state has been compared with the wanted state.
    pub has_compared: AtomicBool,
    /// Differences that the last comparison could not repair, as messages for the user.
    pub problems: Mutex<BTreeSet<String>>,
    /// Whether the state of the cluster's networks changed since it was last written to disk.
    pub cluster_dirty: AtomicBool,
    /// Ports of the routing mesh for which the kernel last received rules.
    mesh_applied: Mutex<Vec<MeshPort>>,
    /// Underlay address of this node, and the MTU of its link in bytes, as last read.
    pub underlay: Mutex<Option<(IpAddr, u32)>>,
    /// The host's connection to the routing mesh as last applied to the kernel; `None` if there is
    /// no connection or the kernel must be updated.
    pub ingress_applied: Mutex<Option<Ingress>>,
    /// Whether the host is connected to the routing mesh without a router; see [`super::mesh`].
    pub is_mesh_direct: AtomicBool,
    /// Network namespaces that were created in advance for new sandboxes.
    pub spares: Mutex<Vec<NewNamespace>>,
    /// Whether spare namespaces may be created; false once the controller shuts down.
    pub keeps_spares: AtomicBool,
}

impl Core {
    /// Opens the netlink sockets and creates the directories. Must be called within a tokio
    /// runtime.
    pub(super) fn new(options: NetworkOptions) -> Result<Self> {
        let host_namespace = match &options.host_netns {
            Some(path) => Namespace::open(path)
                .map_err(NetworkError::io(format!("open {}", path.display())))?,
            None => Namespace::current().map_err(NetworkError::io("open the network namespace"))?,
        };

        let has_separate_host = options.host_netns.is_some();
        let open = || {
            let mut netfilter = NetlinkSocket::open(Family::Netfilter)?;
            let has_docker_rules =
                options.local.rules && firewalls::has_docker_rules(&mut netfilter);
            Ok((
                NetlinkSocket::open(Family::Route)?,
                netfilter,
                has_docker_rules,
            ))
        };

        let sockets = if has_separate_host {
            host_namespace.enter(open)
        } else {
            Ok(open())
        };

        let (route, netfilter, has_docker_rules) = sockets
            .and_then(|opened| opened)
            .map_err(NetworkError::io("open netlink sockets"))?;
        let tag = if options.exec_root.as_os_str() == DEFAULT_EXEC_ROOT {
            String::new()
        } else {
            format!("{:08x}", hash(options.exec_root.as_os_str().as_bytes()))
        };

        let owner = if tag.is_empty() {
            "shoal".to_owned()
        } else {
            format!("shoal_{tag}")
        };

        let companion = Companion::new(options.exec_root.join("network"), &options.program)
            .map_err(NetworkError::io(
                "open the program of the network companion",
            ))?;

        Ok(Self {
            group: hash(owner.as_bytes()) | 1,
            disk: Disk::open(&options.data_root, &options.exec_root)?,
            companion: Mutex::new(companion),
            host_namespace,
            has_separate_host,
            route: Mutex::new(route),
            rules: Mutex::new(Table::new(netfilter, owner.clone())),
            has_docker_rules,
            has_docker_leftovers: AtomicBool::new(has_docker_rules),
            bridge_sets: Mutex::default(),
            state: Mutex::default(),
            firewalld: Mutex::default(),
            has_met_firewalls: AtomicBool::new(false),
            opened_chains: Mutex::default(),
            mesh_guard: Mutex::default(),
            overlays: Mutex::default(),
            applying: Mutex::default(),
            defining: Mutex::default(),
            presence: Mutex::default(),
            host_servers: ArcSwap::default(),
            runtime: Handle::current(),
            folder_ready: AtomicBool::new(false),
            repaired: AtomicU64::new(0),
            has_compared: AtomicBool::new(false),
            problems: Mutex::default(),
            cluster_dirty: AtomicBool::new(false),
            mesh_applied: Mutex::default(),
            underlay: Mutex::default(),
            ingress_applied: Mutex::default(),
            is_mesh_direct: AtomicBool::new(false),
            spares: Mutex::default(),
            keeps_spares: AtomicBool::new(true),
            owner,
            tag,
            options,
        })
    }

    /// Runs `work` in the host's network namespace.
    pub(super) fn in_host_namespace<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T> {
        if !self.has_separate_host {
            return Ok(work());
        }

        self.host_namespace
            .enter(work)
            .map_err(NetworkError::io("enter the host's network namespace"))
    }

    /// Returns the directory in which network namespaces are bind-mounted.
    pub(super) fn netns_folder(&self) -> PathBuf {
        self.options.exec_root.join("netns")
    }

    /// Prepares the directory in which network namespaces are bind-mounted, unless this is already
    /// done.
    pub(super) fn prepare_netns_folder(&self) -> Result<()> {
        if self.folder_ready.load(Ordering::Acquire) {
            return Ok(());
        }

        let folder = self.netns_folder();
        netns::prepare_folder(&folder)
            .map_err(NetworkError::io(format!("prepare {}", folder.display())))?;
        self.folder_ready.store(true, Ordering::Release);
        Ok(())
    }

    /// Returns the name for a link of this daemon: `plain` for the daemon with the default
    /// `exec_root`, and otherwise `short` with the daemon's suffix, such as `gw_1a2b3c4d`.
    pub(super) fn link_name(&self, plain: &str, short: &str) -> String {
        if self.tag.is_empty() {
            plain.to_owned()
        } else {
            format!("{short}_{}", self.tag)
        }
    }

    /// Returns a random name for the host's end of a veth pair.
    pub(super) fn veth_name(&self) -> String {
        format!("veth{:07x}", self.options.entropy.next_u64() & 0x0fff_ffff)
    }

    /// Returns a random id of 64 hexadecimal digits.
    pub(super) fn fresh_id(&self) -> String {
        (0..4)
            .map(|_| format!("{:016x}", self.options.entropy.next_u64()))
            .collect()
    }

    /// Enables IPv4 forwarding on the host. Returns whether that changed the setting.
    ///
    /// The host must not become a router for everyone. Therefore forwarded packets are first dropped by
    /// default, as dockerd does.
    pub(super) fn ensure_forwarding(&self) -> Result<bool> {
        if !self.options.local.forwarding {
            return Ok(false);
        }

        let is_on = self
            .in_host_namespace(|| netns::read_setting(SETTING_FORWARD))?
            .map_err(NetworkError::io("read net.ipv4.ip_forward"))?
            == "1";
        if is_on {
            return Ok(false);
        }
        if self.options.local.rules && self.options.local.drop_strangers {
            if legacy::is_selected() {
                self.in_host_namespace(legacy::drop_forwarded)?
                    .map_err(NetworkError::io("set the policy of chain FORWARD"))?;
            } else {
                foreign::drop_forwarded(self.rules.lock().socket())?;
            }
        }
        self.in_host_namespace(|| netns::write_setting(SETTING_FORWARD, "1"))?
            .map_err(NetworkError::io("enable net.ipv4.ip_forward"))?;
        Ok(true)
    }

    /// Prepares a link of the host for containers. Disables IPv6 on the link if the daemon has created it.
    pub(super) fn link_settings(&self, name: &str, is_own: bool) -> Result<()> {
        if is_own {
            // Ignore the error, because kernels without IPv6 do not have this setting.
            let disable = || netns::write_setting(&format!("ipv6/conf/{name}/disable_ipv6"), "1");
            drop(self.in_host_namespace(disable)?);
        }
        self.route_loopback(name, true)
    }

    /// Switches the routing of loopback addresses on a link of the host. Rules for ports that are published on
    /// 127.0.0.1 need it. Without the daemon's rules it stays off: the link's neighbours would reach all programs
    /// that listen on 127.0.0.1.
    pub(super) fn route_loopback(&self, name: &str, is_needed: bool) -> Result<()> {
        let value = if is_needed && self.options.local.rules {
            "1"
        } else {
            "0"
        };
        let write = || netns::write_setting(&format!("ipv4/conf/{name}/route_localnet"), value);
        self.in_host_namespace(write)?
            .map_err(NetworkError::io(format!(
                "set net.ipv4.conf.{name}.route_localnet"
            )))
    }

    /// Collects the networks and ports from which the host's rules are built.
    fn host_rules(&self, state: &State) -> HostRules {
        let bridges = state.bridges().map(|(network, bridge)| BridgeRules {
            link: bridge.link.clone(),
            subnet: bridge.subnet,
            internal: network.internal,
            isolated: network.is_isolated(),
            icc: bridge.icc,
            masquerade: bridge.masquerade,
        });

        let endpoints = state.records.values().flat_map(|record| &record.endpoints);
        let published = endpoints.flat_map(|endpoint| {
            let addr = endpoint.info.ip;
            endpoint
                .info
                .ports
                .iter()
                .filter_map(move |port| Some((port.clone(), addr?)))
        });

        let mut rules = HostRules {
            bridges: bridges.collect(),
            published: published.collect(),
            proxy: self.options.local.proxy,
            mesh: self.mesh_ports(state),
            rotation: rotation(&self.owner),
            bridge_netfilter: std::path::Path::new("/proc/sys/net/bridge").exists(),
            has_docker_rules: self.has_docker_rules,
            accepted_mark: self.options.local.accepted_mark,
            ..HostRules::default()
        };

        if let Some((cluster, _)) = state.joined_ingress() {
            let node = rotation(&cluster.node_id.to_string());
            rules.ingress = Some(self.ingress_link());
            rules.rotation = rules.rotation.wrapping_add(node);
        }
        rules
    }

    /// Returns the ports of the routing mesh with their backends.
    pub(super) fn mesh_ports(&self, state: &State) -> Vec<MeshPort> {
        let mut mesh = Vec::new();
        let Some((cluster, ingress)) = state.joined_ingress() else {
            return mesh;
        };

        let serving = state.serving.get(&ingress.record.id);
        let outdated = ingress.endpoints.values();
        let outdated = outdated.filter(|endpoint| !endpoint.former_ports.is_empty());
        let former: BTreeMap<_, _> = outdated.map(|one| (one.addr, &one.former_ports)).collect();
        for (service, record) in &cluster.published {
            let tasks = serving.and_then(|serving| serving.get(service));
            for port in record.ports.iter().filter(|port| port.published != 0) {
                let Some(spared) = state.spared_by_mesh(port.protocol, port.published) else {
                    continue;
                };
                let backends = tasks.into_iter().flatten().map(|addr| {
                    let ports = former.get(addr).map_or(&[][..], |ports| ports.as_slice());
                    (self.mesh_address(*addr), ports)
                });
                mesh.push(MeshPort {
                    spared,
                    ..MeshPort::new(port, backends)
                });
            }
        }

        mesh
    }

    /// Updates the host's nftables rules.
    pub(super) fn sync_host_rules(&self) -> Result<()> {
        let mut table = self.rules.lock();
        let wanted = self.host_rules(&self.state.lock());
        if !self.options.local.rules {
            // The daemon may have written rules before its options changed.
            table.apply(&Ruleset::default())?;
            return Ok(());
        }
        let ruleset = wanted.ruleset(&mut self.bridge_sets.lock());
        table.apply(&ruleset)?;
        let mut applied = self.mesh_applied.lock();
        let lost = lost_backends(&applied, &wanted.mesh);
        *applied = wanted.mesh;
        drop(applied);
        if lost.is_empty() {
            return Ok(());
        }

        let forgotten = conntrack::forget(table.socket(), |connection| {
            let gone = lost.get(&connection.destination_port);
            connection.protocol == 17
                && gone.is_some_and(|gone| gone.contains(&connection.answers_from))
        });

        if let Err(error) = forgotten {
            tracing::warn!(
                %error,
                "could not reset UDP connections of the routing mesh, which may still lead to \
                 removed containers"
            );
        }

        Ok(())
    }

    /// Removes tracked UDP connections to the given ports. The kernel would otherwise continue to
    /// send packets of these connections to the previous container. The same holds for connections
    /// that a container at one of the `former` addresses has begun.
    pub(super) fn forget_connections(&self, ports: &[PublishedPort], former: &[Ipv4Addr]) {
        let udp: Vec<_> = ports
            .iter()
            .filter(|port| port.protocol == Protocol::Udp)
            .map(|p| p.host_port)
            .collect();

        if udp.is_empty() {
            return;
        }

        let mut table = self.rules.lock();
        let forgotten = conntrack::forget(table.socket(), |connection| {
            connection.protocol == 17
                && (udp.contains(&connection.destination_port)
                    || former.contains(&connection.source))
        });
        if let Err(error) = forgotten {
            tracing::warn!(
                %error,
                "could not reset connections to published UDP ports, which may still lead to an \
                 earlier container"
            );
        }
    }

    /// Updates the DNS names, the published ports and the nftables rules of a sandbox.
    pub(super) fn sync_sandbox(&self, id: &str) -> Result<()> {
        let Some(live) = self.state.lock().live.get(id).cloned() else {
            return Ok(());
        };

        // Take this lock before reading the wanted state. If two calls run at the same time, the
        // newer state is then applied last.
        let mut kernel = live.kernel.lock();
        let names = self.sync_companion(id, &live, &mut kernel)?;
        let rules = SandboxRules {
            names,
            ..self.state.lock().sandbox_rules(id)
        };

        // A task that is only on the routing mesh has no DNS server, which would have opened the table.
        if rules.ingress.is_some() && kernel.rules.is_none() {
            let open = || NetlinkSocket::open(Family::Netfilter);
            let opened = live
                .namespace()
                .and_then(|namespace| namespace.enter(open)?);
            let what = format!("open a socket in {}", live.path.display());
            let socket = opened.map_err(NetworkError::io(what))?;
            kernel.rules = Some(Table::new(socket, SANDBOX_TABLE));
        }

        self.apply_sandbox_rules(&mut kernel, rules)
    }

    /// Applies nftables rules in a sandbox, unless the kernel already has them.
    fn apply_sandbox_rules(&self, kernel: &mut SandboxKernel, rules: SandboxRules) -> Result<()> {
        let Some(table) = &mut kernel.rules else {
            return Ok(());
        };
        if kernel.applied == rules && table.applied().is_some() {
            return Ok(());
        }

        table.apply(&rules.ruleset())?;
        let before = std::mem::replace(&mut kernel.applied, rules);
        self.forget_backends(kernel, &before);
        Ok(())
    }

    /// Removes tracked UDP connections to backends that no longer exist. UDP has no message that
    /// closes a connection, so the kernel would continue to send packets to these backends.
    fn forget_backends(&self, kernel: &mut SandboxKernel, before: &SandboxRules) {
        let after = &kernel.applied.virtual_addresses;
        let lost = before.virtual_addresses.iter().any(|(addr, behind)| {
            let now = after.get(addr).map_or(&[][..], Vec::as_slice);
            // Datagrams for a service without backends went to a closed port.
            let was_idle = behind.is_empty() && !now.is_empty();
            was_idle || behind.iter().any(|backend| !now.contains(backend))
        });

        let (true, Some(table)) = (lost, &mut kernel.rules) else {
            return;
        };

        let old = &before.virtual_addresses;
        let forgotten = conntrack::forget(table.socket(), |connection| {
            let behind = after.get(&connection.destination);
            connection.protocol == 17
                && old.contains_key(&connection.destination)
                && behind.is_none_or(|now| !now.contains(&connection.answers_from))
        });

        if let Err(error) = forgotten {
            tracing::warn!(
                %error,
                "could not reset UDP connections to a service, which may still lead to removed \
                 containers"
            );
        }
    }

    /// Writes the record of a sandbox to disk.
    pub(super) fn save_sandbox(&self, id: &str) -> Result<()> {
        let record = self.state.lock().records.get(id).cloned();
        record.map_or(Ok(()), |record| self.disk.save_sandbox(&record))
    }
}

fn hash(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0x811c_9dc5, |hash, byte| {
        (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193)
    })
}
