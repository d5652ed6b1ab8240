//! Creates network namespaces for sandboxes in advance.
//!
//! The kernel needs at least a millisecond for a new namespace, and longer while other namespaces
//! are created or removed. With a spare namespace, a container starts without this delay.
//!
//! ## Design notes
//! With `--userns-remap`, a network namespace has to belong to the container's user namespace. Both
//! namespaces are therefore created together, and live equally long.

use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;
use shoal_engine_sys::netlink::{Family, NetlinkSocket, link};
use shoal_engine_sys::netns::{self, Namespace};
use shoal_engine_sys::user_namespace::UserNamespace;
use shoal_proto::error::Failure;

use crate::dns::server::Sockets;
use crate::error::{NetworkError, Result};
use crate::state::core::Core;
use crate::types::SandboxUser;
use shoal_host::remap::IdMap;

/// Number of spare namespaces.
const SPARES: usize = 4;

/// Kernel settings of a new network namespace.
///
/// As in dockerd, any user may send pings and use ports below 1024, because the namespace belongs
/// to the container alone. IPv6 is disabled on links that are created later.
const SANDBOX_SETTINGS: [(&str, &str); 3] = [
    ("ipv6/conf/default/disable_ipv6", "1"),
    ("ipv4/ip_unprivileged_port_start", "0"),
    ("ipv4/ping_group_range", "0 2147483647"),
];

/// Unused network namespace with an active loopback link, and sockets that were opened in it.
#[derive(Debug)]
pub(crate) struct NewNamespace {
    pub namespace: Namespace,
    /// User namespace that owns the network namespace. `None` means the host's user namespace.
    pub user: Option<UserNamespace>,
    /// Netlink socket for links, addresses and routes.
    pub route: NetlinkSocket,
    /// Netlink socket for nftables.
    pub netfilter: NetlinkSocket,
    /// Sockets for the embedded DNS server.
    pub names: Sockets,
}

impl NewNamespace {
    /// Creates a namespace that belongs to the host's user namespace.
    fn in_host_user_namespace() -> Result<Self> {
        let (namespace, opened) = Namespace::create(NamespaceSockets::open)
            .map_err(NetworkError::io("create a network namespace"))?;
        Self::new(namespace, None, opened)
    }

    /// Creates a namespace that belongs to a new user namespace with the given ID map.
    fn with_id_map(map: &IdMap) -> Result<Self> {
        let made = map.with_text(UserNamespace::create_with_network);
        let (user, namespace) = made.map_err(NetworkError::io("create a user namespace"))?;
        let opened = namespace
            .enter(NamespaceSockets::open)
            .map_err(NetworkError::io("enter a network namespace"))?;
        Self::new(namespace, Some(user), opened)
    }

    /// Creates a namespace that belongs to the user namespace bound to `path`.
    fn in_user_namespace(path: &Path) -> Result<Self> {
        let user = UserNamespace::open(path)
            .map_err(NetworkError::io(format!("open {}", path.display())))?;
        let namespace = user
            .new_network()
            .map_err(NetworkError::io("create a network namespace"))?;
        let opened = namespace
            .enter(NamespaceSockets::open)
            .map_err(NetworkError::io("enter a network namespace"))?;
        Self::new(namespace, Some(user), opened)
    }

    fn new(
        namespace: Namespace,
        user: Option<UserNamespace>,
        opened: io::Result<NamespaceSockets>,
    ) -> Result<Self> {
        let NamespaceSockets {
            route,
            netfilter,
            names,
        } = opened.map_err(NetworkError::io("set up a network namespace"))?;

        Ok(Self {
            namespace,
            user,
            route,
            netfilter,
            names,
        })
    }
}

/// Sockets that were opened in a network namespace.
struct NamespaceSockets {
    route: NetlinkSocket,
    netfilter: NetlinkSocket,
    names: Sockets,
}

impl NamespaceSockets {
    /// Configures the network namespace of the calling thread, and opens the sockets.
    fn open() -> io::Result<Self> {
        for (name, value) in SANDBOX_SETTINGS {
            // Ignore errors, because kernels without IPv6 do not have all these settings.
            let _ = netns::write_setting(name, value);
        }

        let mut route = NetlinkSocket::open(Family::Route)?;
        // The loopback link is always the first link of a namespace and has index 1.
        route.request(link::set_up(1)).map_err(io::Error::other)?;
        Ok(Self {
            route,
            netfilter: NetlinkSocket::open(Family::Netfilter)?,
            names: Sockets::open(None)?,
        })
    }
}

impl Core {
    /// Returns a spare network namespace, or creates one if there is none.
    pub(crate) fn fresh_namespace(&self, user: &SandboxUser) -> Result<NewNamespace> {
        let map = match user {
            SandboxUser::Of(path) => return NewNamespace::in_user_namespace(path),
            // With `id_map` set, all spare namespaces belong to mapped user namespaces and cannot
            // be used here.
            SandboxUser::Host if self.options.id_map.is_some() => {
                return NewNamespace::in_host_user_namespace();
            }
            SandboxUser::Host => None,
            SandboxUser::Own => {
                let missing = || {
                    Failure::invalid(
                        "the daemon has no ids for user namespaces: start it with --userns-remap",
                    )
                };

                Some(self.options.id_map.as_ref().ok_or_else(missing)?)
            }
        };

        let spare = self.spares.namespaces.lock().pop();
        spare.map_or_else(
            || {
                map.map_or_else(
                    NewNamespace::in_host_user_namespace,
                    NewNamespace::with_id_map,
                )
            },
            Ok,
        )
    }
}

/// Network namespaces that were created in advance.
#[derive(Debug, Default)]
pub(crate) struct Spares {
    namespaces: Mutex<Vec<NewNamespace>>,
    /// Whether the controller shuts down.
    is_closed: AtomicBool,
}

impl Spares {
    /// Creates spare namespaces until [`SPARES`] exist. Errors are ignored here. If the kernel
    /// still cannot create a namespace when a container needs one, [`Core::fresh_namespace`]
    /// returns the error.
    pub(crate) fn refill(&self, id_map: Option<&IdMap>) {
        while !self.is_closed.load(Ordering::Acquire) && self.namespaces.lock().len() < SPARES {
            let made = id_map.map_or_else(
                NewNamespace::in_host_user_namespace,
                NewNamespace::with_id_map,
            );

            let Ok(fresh) = made else { return };
            self.namespaces.lock().push(fresh);
        }
    }

    /// Removes all spare namespaces and creates no more.
    pub(crate) fn close(&self) {
        self.is_closed.store(true, Ordering::Release);
        self.namespaces.lock().clear();
    }
}
