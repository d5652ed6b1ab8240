//! The network namespace of the host, with the daemon's sockets and names in it.

pub(crate) mod half_closed;
pub(crate) mod neighbours;
pub(crate) mod settings;

use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use shoal_engine_sys::netlink::{Family, NetlinkSocket};
use shoal_engine_sys::netns::{self, Namespace};
use shoal_engine_sys::nft::Table;
use shoal_host::options::LocalNetworkOptions;
use shoal_kit::clock::Clock;

use crate::error::{NetworkError, Result};
use crate::rules::bridge_sets::BridgeSets;
use crate::rules::mesh::{MeshBalancers, MeshTable};
use crate::types::NetworkOptions;

const DEFAULT_EXEC_ROOT: &str = "/run/shoal";

/// Access to the host's kernel. Networks and containers are no part of this type.
#[derive(Debug)]
pub(crate) struct Host {
    pub options: LocalNetworkOptions,
    pub clock: Arc<dyn Clock>,
    /// Name of the daemon's nftables table. The name also marks the rules that the daemon adds to
    /// tables of other programs.
    pub owner: String,
    /// Suffix of link names, which lets several daemons share a host. The daemon with the default
    /// `exec_root` has an empty suffix.
    tag: String,
    /// Device group of all links that the daemon creates. The next daemon finds the links by this
    /// group.
    pub group: u32,
    pub namespace: Namespace,
    is_separate: bool,
    /// Netlink socket for links, addresses and routes of the host's namespace.
    pub route: Mutex<NetlinkSocket>,
    /// The daemon's nftables table in the host's namespace.
    pub rules: Mutex<HostTable>,
    exec_root: PathBuf,
    folder_ready: AtomicBool,
}

impl Host {
    pub(crate) fn open(options: &NetworkOptions) -> Result<Self> {
        let namespace = match &options.host_netns {
            Some(path) => Namespace::open(path)
                .map_err(NetworkError::io(format!("open {}", path.display())))?,
            None => Namespace::current().map_err(NetworkError::io("open the network namespace"))?,
        };

        let is_separate = options.host_netns.is_some();
        let open = |family| {
            let open = || NetlinkSocket::open(family);
            let socket = match is_separate {
                true => namespace.enter(open).flatten(),
                false => open(),
            };
            socket.map_err(NetworkError::io("open netlink sockets"))
        };
        let netfilter = open(Family::Netfilter)?;
        let route = open(Family::Route)?;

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

        Ok(Self {
            options: options.local.clone(),
            clock: Arc::clone(&options.clock),
            group: hash(owner.as_bytes()) | 1,
            namespace,
            is_separate,
            route: Mutex::new(route),
            rules: Mutex::new(HostTable::new(Table::new(netfilter, owner.clone()))),
            exec_root: options.exec_root.clone(),
            folder_ready: AtomicBool::new(false),
            owner,
            tag,
        })
    }

    /// Runs `work` in the host's network namespace.
    pub(crate) fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> Result<T> {
        if !self.is_separate {
            return Ok(work());
        }

        self.namespace
            .enter(work)
            .map_err(NetworkError::io("enter the host's network namespace"))
    }

    /// Returns the directory in which network namespaces are bind-mounted.
    pub(crate) fn netns_folder(&self) -> PathBuf {
        self.exec_root.join("netns")
    }

    /// Prepares the directory in which network namespaces are bind-mounted, unless this is already
    /// done.
    pub(crate) fn prepare_netns_folder(&self) -> Result<()> {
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
    pub(crate) fn link_name(&self, plain: &str, short: &str) -> String {
        if self.tag.is_empty() {
            plain.to_owned()
        } else {
            format!("{short}_{}", self.tag)
        }
    }
}

fn hash(bytes: &[u8]) -> u32 {
    bytes.iter().fold(0x811c_9dc5, |hash, byte| {
        (hash ^ u32::from(*byte)).wrapping_mul(0x0100_0193)
    })
}

/// The daemon's table, with the values from which it was last built.
#[derive(Debug)]
pub(crate) struct HostTable {
    pub table: Table,
    /// The elements for IPv4 and for IPv6.
    pub(crate) bridge_sets: [BridgeSets; 2],
    pub(crate) balancers: [MeshBalancers; 2],
    pub(crate) mesh: [MeshTable; 2],
}

impl HostTable {
    pub(crate) fn new(table: Table) -> Self {
        Self {
            table,
            bridge_sets: Default::default(),
            balancers: Default::default(),
            mesh: Default::default(),
        }
    }
}
