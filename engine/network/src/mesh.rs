//! Connects the host to the routing mesh, and reserves the mesh's ports.
//!
//! ## Design notes
//! The mesh's subnet is usually 10.0.0.0/24, which many sites use for their own machines. So the host has
//! neither an address nor a route in it. It knows the tasks by [`alias`] addresses, and the [`router`]
//! translates them.
//!
//! Release 485eb5d connected the host directly. Such a link stays until it is lost, at the latest with the
//! next boot, because replacing it would end all connections to published ports.
//!
//! Marks and routing rules on the host would make the router unnecessary. But they clash with those
//! of other programs, and fail for a task that has the host's own address.

mod backends;
mod ports;
mod router;
mod scopes;
pub(super) mod way_back;

use std::io::ErrorKind;
use std::net::{IpAddr, TcpListener};
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use parking_lot::Mutex;
use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::address::{self, Address, Route};
use shoal_engine_sys::netlink::link::{self, Link};
use shoal_engine_sys::netns;
use shoal_proto::error::Failure;
use shoal_proto::id::NetworkId;
use shoal_proto::network::subnets::overlap;

use super::addresses::{mac_of, routed_networks};
use super::error::{NetworkError, Result};
use super::host::Host;
use super::overlay::Overlays;
use super::overlay::device::BRIDGE;
use super::rules::router::{alias, aliases};
use super::state::State;
use crate::error::vanished;
use crate::host::half_closed;
pub(super) use backends::subnets;
pub(super) use ports::{MeshPorts, WantedPorts};
use router::{Links, Router};
pub(super) use scopes::HostAddresses;

/// Name of the port that connects the router to the bridge of the routing mesh.
pub(super) const INGRESS_PORT: &str = "host0";
/// Name of the file to which the router's namespace is bound.
pub(super) const ROUTER_FILE: &str = "mesh";

/// This node's connection to the routing mesh.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Ingress {
    network: NetworkId,
    /// The node's address, with the prefix length of its subnet.
    addr: Ipv4Net,
    /// The other IPv4 subnets of the mesh.
    others: Vec<Ipv4Net>,
    /// `None` if the mesh has only IPv4.
    ipv6: Option<Ipv6Net>,
}

impl Ingress {
    /// Returns the wanted connection; `None` if the node needs none.
    pub(super) fn wanted(state: &State) -> Option<Self> {
        let record = &state.joined_ingress()?.1.record;
        let addr = record.node_address?;
        let subnets = record.subnets()?;
        let all = subnets.ipv4().map(|one| one.subnet);
        Some(Self {
            network: record.id,
            addr: subnets.with_prefix(addr)?,
            others: all.filter(|subnet| !subnet.contains(&addr)).collect(),
            ipv6: subnets.ipv6_of(addr),
        })
    }

    fn addresses(&self) -> Vec<IpNet> {
        let ipv6 = self.ipv6.map(IpNet::from);
        std::iter::once(self.addr.into()).chain(ipv6).collect()
    }
}

/// The host's connection to the routing mesh in the kernel.
#[derive(Debug, Default)]
pub(super) struct Mesh {
    /// The connection as last applied; `None` if there is none, or if the kernel must be updated.
    applied: Mutex<Option<Ingress>>,
    /// Whether the host is connected without a router.
    is_direct: AtomicBool,
    /// `None` until this daemon has created or opened the router.
    router: Mutex<Option<Router>>,
}

impl Mesh {
    /// Makes the next update compare the connection with the kernel.
    pub(super) fn invalidate(&self) {
        *self.applied.lock() = None;
    }

    /// Returns whether `wanted` is the connection that was last applied.
    pub(super) fn is_applied(&self, wanted: Option<&Ingress>) -> bool {
        self.applied.lock().as_ref() == wanted
    }

    fn is_direct(&self) -> bool {
        self.is_direct.load(Ordering::Acquire)
    }

    /// Returns the address by which the host knows an address of the routing mesh.
    pub(super) fn address(&self, addr: impl Into<IpAddr>) -> IpAddr {
        if self.is_direct() {
            addr.into()
        } else {
            alias(addr.into())
        }
    }

    /// Returns the address of the host's link to the routing mesh. `own` is that of the node in the mesh.
    fn host_address(&self, link: u32, own: impl Into<IpNet>) -> Address {
        let own = own.into();
        let aliases = aliases(IpVersion::of(own.addr()));
        Address {
            link,
            addr: self.address(own.addr()),
            prefix_len: own.prefix_len().max(aliases.prefix_len()),
        }
    }

    /// Gives the host's link its IPv6 address, if it needs one. The connections of IPv4 do not depend on this. Returns
    /// whether the address was missing.
    fn sync_host_ipv6(&self, host: &Host, link: &Link, wanted: &Ingress) -> Result<bool> {
        let Some(own) = wanted.ipv6.filter(|_| host.writes_rules(IpVersion::V6)) else {
            return Ok(false);
        };
        let own = self.host_address(link.index, own);
        let is_missing = !has_address(host, own)?;
        if is_missing {
            host.enable_ipv6(&link.name, true)?;
            host.route.lock().request(address::add(own))?;
            host.ensure_forwarding(IpVersion::V6)?;
        }
        write_route(host, own)?;
        Ok(is_missing)
    }

    /// Leads the other subnets of the mesh to the host's link. Even with a direct link they hide no network of the site,
    /// because the managers have chosen them beside the hosts' routes.
    fn route_other_subnets(&self, host: &Host, link: u32, wanted: &Ingress) -> Result<()> {
        for subnet in &wanted.others {
            let route = Route::direct(link, self.host_address(link, *subnet).net());
            host.route.lock().request(address::put_route(route))?;
        }
        Ok(())
    }

    /// Runs `work` on the router. Returns `None` if the host is connected without one.
    fn with_router<T>(
        &self,
        host: &Host,
        work: impl FnOnce(&mut Router) -> Result<T>,
    ) -> Result<Option<T>> {
        if self.is_direct() {
            return Ok(None);
        }
        let mut known = self.router.lock();
        let router = match known.take() {
            Some(router) => router,
            None => Router::open(&router_path(host))?,
        };
        work(known.insert(router)).map(Some)
    }

    /// Listens on this node's own address in the mesh. Returns `None` if the node is not connected, or if the port has a
    /// listener.
    pub(super) fn listen(&self, host: &Host, port: u16) -> Result<Option<TcpListener>> {
        let Some(addr) = self.applied.lock().as_ref().map(|own| own.addr.addr()) else {
            return Ok(None);
        };

        let bind = || TcpListener::bind((addr, port));
        let failed = || NetworkError::io(format!("listen on port {port} of the routing mesh"));
        let in_router = self.with_router(host, |router| {
            router.namespace().enter(bind).map_err(failed())
        })?;
        match in_router.map_or_else(|| host.enter(bind), Ok)? {
            Err(error) if error.kind() == ErrorKind::AddrInUse => Ok(None),
            bound => bound.map(Some).map_err(failed()),
        }
    }

    /// Notices whether an earlier daemon has connected the host without a router.
    pub(super) fn take_over(&self, host: &Host) -> Result<()> {
        let mut route = host.route.lock();
        let Some(found) = link::find(&mut route, &ingress_link(host))? else {
            return Ok(());
        };

        let addresses = address::list_of(&mut route, IpVersion::V4, found.index)?;
        let is_direct = addresses.iter().any(|own| !is_alias(own.addr));
        self.is_direct.store(is_direct, Ordering::Release);
        Ok(())
    }

    /// Connects the host to the network of the routing mesh. If this node has no such network,
    /// disconnects the host. Returns whether anything was changed.
    ///
    /// If a direct link is removed, the results of [`Self::address`] change. `readdress` then has to
    /// pass them on, before the router is connected.
    pub(super) fn sync(
        &self,
        host: &Host,
        overlays: &Overlays,
        wanted: Option<Ingress>,
        readdress: impl FnOnce() -> Result<()>,
    ) -> Result<bool> {
        let is_new = !self.is_applied(wanted.as_ref());
        self.invalidate();
        let changed = self.apply(host, overlays, wanted.as_ref(), readdress)?;
        if wanted.is_some() && (is_new || changed) {
            half_closed::keep(&host.namespace);
            self.with_router(host, |router| {
                half_closed::keep(router.namespace());
                Ok(())
            })?;
        }
        *self.applied.lock() = wanted;
        Ok(changed)
    }

    fn apply(
        &self,
        host: &Host,
        overlays: &Overlays,
        wanted: Option<&Ingress>,
        readdress: impl FnOnce() -> Result<()>,
    ) -> Result<bool> {
        let found = link::find(&mut host.route.lock(), &ingress_link(host))?;
        match (&found, wanted) {
            (Some(found), Some(wanted)) if self.is_connected(host, overlays, found, wanted)? => {
                let repaired = self.with_router(host, |router| {
                    router.update(&wanted.addresses(), &wanted.others)
                })?;
                write_route(host, self.host_address(found.index, wanted.addr))?;
                self.route_other_subnets(host, found.index, wanted)?;
                let has_new_mtu = self.follow_mtu(host, overlays, found, wanted.network)?;
                let has_new_ipv6 = self.sync_host_ipv6(host, found, wanted)?;
                return Ok(has_new_mtu || has_new_ipv6 || repaired == Some(true));
            }
            (None, None) if !router_path(host).exists() => return Ok(false),
            _ => {}
        }

        if let Some(found) = found {
            host.route.lock().request(link::delete(found.index))?;
        }
        self.remove_router(host)?;
        if self.is_direct.swap(false, Ordering::AcqRel) {
            readdress()?;
        }
        if let Some(wanted) = wanted {
            self.connect(host, overlays, wanted)?;
        }

        Ok(true)
    }

    /// Returns whether the host's link `found` leads to the routing mesh. The link gets its address last, so the router
    /// is complete if the address is there. Older releases have connected a mesh with IPv6 for IPv4 only.
    fn is_connected(
        &self,
        host: &Host,
        overlays: &Overlays,
        found: &Link,
        wanted: &Ingress,
    ) -> Result<bool> {
        Ok(found.up
            && found.mac == mac_of(wanted.addr.addr())
            && has_address(host, self.host_address(found.index, wanted.addr))?
            && has_ingress_port(overlays, wanted.network)?
            && (wanted.ipv6.is_none() || self.with_router(host, Router::has_ipv6)? == Some(true)))
    }

    /// Gives the links from the host to the mesh the MTU of the mesh's bridge. New links would end the open
    /// connections. Returns whether anything was changed.
    fn follow_mtu(
        &self,
        host: &Host,
        overlays: &Overlays,
        found: &Link,
        network: NetworkId,
    ) -> Result<bool> {
        let mtu = {
            let mut overlays = overlays.lock();
            let Some(overlay) = overlays.get_mut(&network) else {
                return Ok(false);
            };
            let bridge = link::find(&mut overlay.route, BRIDGE)?;
            let mtu = bridge.ok_or_else(|| vanished(BRIDGE))?.mtu;
            let port = link::find(&mut overlay.route, INGRESS_PORT)?;
            let port = port.ok_or_else(|| vanished(INGRESS_PORT))?;
            if mtu == found.mtu && mtu == port.mtu {
                return Ok(false);
            }
            overlay.route.request(link::set_mtu(port.index, mtu))?;
            mtu
        };
        self.with_router(host, |router| router.set_mtu(mtu))?;
        // This link comes last, so an interrupted change is repeated.
        host.route.lock().request(link::set_mtu(found.index, mtu))?;
        Ok(true)
    }

    /// Lets the kernel remove the router and its links, which takes a moment.
    pub(super) fn remove_router(&self, host: &Host) -> Result<()> {
        *self.router.lock() = None;
        let path = router_path(host);
        netns::unbind(&path).map_err(NetworkError::io(format!("unbind {}", path.display())))
    }

    fn connect(&self, host: &Host, overlays: &Overlays, wanted: &Ingress) -> Result<()> {
        host.ensure_forwarding(IpVersion::V4)?;
        warn_of_hidden_network(host, wanted.addr.trunc());
        let name = ingress_link(host);
        {
            let mut overlays = overlays.lock();
            let overlay = overlays.get_mut(&wanted.network).ok_or_else(|| {
                NetworkError::Refused(Failure::unavailable(
                    "the routing mesh's network is not ready on this node yet",
                ))
            })?;

            host.prepare_netns_folder()?;
            let addresses = wanted.addresses();
            let links = Links {
                port: INGRESS_PORT,
                on_host: &name,
                mac: mac_of(wanted.addr.addr()),
                group: host.group,
            };
            let mut router = Router::create(&router_path(host), &addresses)?;
            let mtu = router.connect_mesh(overlay, links, &addresses)?;
            router.connect_host(&host.namespace, links, mtu)?;
            router.update(&addresses, &wanted.others)?;
            *self.router.lock() = Some(router);
        }

        host.disable_ipv6(&name)?;
        host.route_loopback(&name, true)?;
        let mut route = host.route.lock();
        let found = link::find(&mut route, &name)?.ok_or_else(|| vanished(&name))?;
        route.request(link::set_up_without_arp(found.index))?;
        route.request(address::add(self.host_address(found.index, wanted.addr)))?;
        drop(route);
        self.route_other_subnets(host, found.index, wanted)?;
        self.sync_host_ipv6(host, &found, wanted).map(drop)
    }
}

fn is_alias(addr: IpAddr) -> bool {
    aliases(IpVersion::of(addr)).contains(&addr)
}

/// Returns the name of the host's link to the routing mesh.
pub(super) fn ingress_link(host: &Host) -> String {
    host.link_name("shoal_ingress", "ing")
}

pub(super) fn router_path(host: &Host) -> PathBuf {
    host.netns_folder().join(ROUTER_FILE)
}

fn has_address(host: &Host, own: Address) -> Result<bool> {
    let found = address::list_of(&mut host.route.lock(), IpVersion::of(own.addr), own.link)?;
    Ok(found.contains(&own))
}

/// Writes the route to the subnet of the host's link, which another program may have removed. This costs less
/// than searching a large routing table for it.
fn write_route(host: &Host, own: Address) -> Result<()> {
    // The route of a direct link could replace that to a network of the site.
    if !is_alias(own.addr) {
        return Ok(());
    }

    Ok(host
        .route
        .lock()
        .request(address::put_route(Route::direct(own.link, own.net())))?)
}

/// Warns if the containers in the routing mesh cannot reach a network of the host.
fn warn_of_hidden_network(host: &Host, mesh: Ipv4Net) {
    // The mesh has to work even if the kernel does not list the routes.
    let Ok(routed) = routed_networks(&mut host.route.lock()) else {
        return;
    };
    if let Some(network) = routed.iter().find(|network| overlap(*network, &mesh)) {
        tracing::warn!(
            %mesh,
            %network,
            "the routing mesh overlaps a network of this host, so tasks with published ports cannot \
             connect to machines in the mesh's subnet: if they have to, create the network ingress \
             again with another --subnet"
        );
    }
}

/// Returns whether the network's bridge has a port for the host. The port is missing after the network was
/// created again.
fn has_ingress_port(overlays: &Overlays, network: NetworkId) -> Result<bool> {
    let mut overlays = overlays.lock();
    let Some(overlay) = overlays.get_mut(&network) else {
        return Ok(false);
    };

    let port = link::find(&mut overlay.route, INGRESS_PORT)?;
    Ok(port.is_some_and(|port| port.master == overlay.bridge && port.up))
}
