//! The parts of the controller, and the sockets and names that they share.

use std::net::SocketAddr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use arc_swap::ArcSwap;
use parking_lot::Mutex;
use shoal_engine_sys::netlink::{Family, NetlinkSocket};
use shoal_engine_sys::netns::{self, Namespace};
use shoal_engine_sys::nft::Table;
use tokio::runtime::Handle;

use super::bridge::Bridges;
use super::companion::Companion;
use super::disk::Disk;
use super::error::{NetworkError, Result};
use super::firewalls::{self, Firewalls};
use super::host_table::HostTable;
use super::mesh::Mesh;
use super::overlay::Overlays;
use super::repair::Repairs;
use super::shaper::Shapers;
use super::spares::Spares;
use super::state::State;
use super::tunnel::Tunnel;
use super::types::NetworkOptions;

const DEFAULT_EXEC_ROOT: &str = "/run/shoal";
/// Name of the nftables table in each container's namespace.
pub(super) const SANDBOX_TABLE: &str = "shoal";
pub(super) const SETTING_FORWARD: &str = "ipv4/ip_forward";

/// State shared by all clones of the controller and by the periodic comparison.
///
/// Locks are taken in this order: `applying`, `defining`, `shapers`, `overlays`, `tunnel`, `firewalls`,
/// `rules`, a sandbox's `kernel`, `companion`, `route`, `state`. Code that holds a lock outside this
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
    pub rules: Mutex<HostTable>,
    pub firewalls: Firewalls,
    pub mesh: Mesh,
    pub state: Mutex<State>,
    pub overlays: Overlays,
    pub tunnel: Mutex<Tunnel>,
    /// Held while the state of the cluster's networks is applied to the kernel, so that only one
    /// thread does so at a time.
    pub applying: Mutex<()>,
    pub bridges: Bridges,
    pub host_servers: ArcSwap<Vec<SocketAddr>>,
    /// Process that serves the containers' names and ports.
    pub companion: Mutex<Companion>,
    pub runtime: Handle,
    folder_ready: AtomicBool,
    pub repairs: Mutex<Repairs>,
    pub spares: Spares,
    pub shapers: Shapers,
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
            rules: Mutex::new(HostTable::new(Table::new(netfilter, owner.clone()))),
            firewalls: Firewalls::new(has_docker_rules),
            mesh: Mesh::default(),
            state: Mutex::default(),
            overlays: Overlays::default(),
            tunnel: Mutex::default(),
            applying: Mutex::default(),
            bridges: Bridges::default(),

            host_servers: ArcSwap::default(),
            runtime: Handle::current(),
            folder_ready: AtomicBool::new(false),
            repairs: Mutex::default(),
            spares: Spares::default(),
            shapers: Shapers::default(),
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
