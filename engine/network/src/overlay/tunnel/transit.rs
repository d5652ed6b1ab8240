//! The transit namespace, with the link, the address and the route of the WireGuard device.

use std::net::Ipv4Addr;
use std::os::fd::AsFd;
use std::path::PathBuf;

use ipnet::Ipv4Net;
use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::address::{self, Address, Route};
use shoal_engine_sys::netlink::link::{self, Link};
use shoal_engine_sys::netlink::{Family, NetlinkSocket, Request};
use shoal_engine_sys::netns::{self, Namespace};
use shoal_engine_sys::nft::Table;

use super::DEVICE;
use crate::error::{NetworkError, Result, vanished};

/// The namespace in which the VXLAN devices of encrypted networks have their sockets.
#[derive(Debug)]
pub(crate) struct Transit {
    /// Changes when the namespace is opened anew. Sockets of an earlier namespace lead nowhere, and the
    /// kernel removes its VXLAN devices once these sockets are closed.
    pub id: u64,
    pub namespace: Namespace,
    /// Netlink socket in the namespace.
    pub route: NetlinkSocket,
    pub rules: Table,
    path: PathBuf,
}

impl Transit {
    /// Creates the namespace, or takes over that of an earlier daemon.
    pub(super) fn open(path: PathBuf, id: u64) -> Result<Self> {
        let open = || {
            let namespace = match netns::is_bound(&path) {
                true => Namespace::open(&path)?,
                false => Namespace::create(settings)?.0,
            };
            let sockets = || [Family::Route, Family::Netfilter].map(NetlinkSocket::open);
            let [route, netfilter] = namespace.enter(sockets)?;
            Ok((namespace, route?, netfilter?))
        };
        let (namespace, mut route, netfilter) =
            open().map_err(NetworkError::io("open the namespace of encrypted networks"))?;
        route.request(link::set_up(1))?;

        let transit = Self {
            id,
            namespace,
            route,
            rules: Table::new(netfilter, crate::state::core::SANDBOX_TABLE),
            path,
        };
        transit.ensure_bound().map(|_| transit)
    }

    /// Binds the namespace, so that it outlasts the daemon. Returns whether it was not bound.
    pub(super) fn ensure_bound(&self) -> Result<bool> {
        if netns::is_bound(&self.path) {
            return Ok(false);
        }

        self.unbind()?;
        let bound = self.namespace.bind(&self.path);
        bound.map_err(NetworkError::io(format!("bind {}", self.path.display())))?;
        Ok(true)
    }

    pub(super) fn unbind(&self) -> Result<()> {
        let unbound = netns::unbind(&self.path);
        unbound.map_err(NetworkError::io(format!("unbind {}", self.path.display())))
    }

    pub(super) fn device(&mut self) -> Result<Option<Link>> {
        Ok(link::find(&mut self.route, DEVICE)?)
    }

    /// `host` is a socket in the host's namespace, where the device then has its UDP socket.
    pub(super) fn create_wireguard(&self, host: &mut NetlinkSocket, group: u32) -> Result<()> {
        let request = link::create_wireguard(DEVICE, self.namespace.as_fd(), group);
        Ok(host.request(request)?)
    }

    pub(super) fn remove_device(&mut self) -> Result<()> {
        Ok(self
            .route
            .request_if_present(link::delete_by_name(DEVICE))?)
    }

    /// Activates the device, and routes all packets to it. Returns the number of changes.
    pub(super) fn configure(&mut self, addr: Ipv4Addr, mtu: u32) -> Result<usize> {
        let device = self.device()?.ok_or_else(|| vanished(DEVICE))?;
        let addresses = address::list_of(&mut self.route, IpVersion::V4, device.index)?;
        let routes = address::list_routes(&mut self.route, IpVersion::V4)?;

        let requests = plan(&device, &addresses, &routes, addr, mtu);
        for result in self.route.batch(&requests) {
            result?;
        }
        Ok(requests.len())
    }
}

fn plan(
    device: &Link,
    addresses: &[Address],
    routes: &[Route],
    addr: Ipv4Addr,
    mtu: u32,
) -> Vec<Request> {
    let link = device.index;
    let own = Address::new(link, Ipv4Net::from(addr));
    let everything = Route::direct(link, Ipv4Net::default());

    let mut requests = Vec::new();
    requests.extend((device.mtu != mtu).then(|| link::set_mtu(link, mtu)));
    requests.extend((!device.up).then(|| link::set_up(link)));
    // The new address comes first, because a link loses its routes with its last address.
    requests.extend((!addresses.contains(&own)).then(|| address::add(own)));
    let others = addresses.iter().filter(|address| **address != own);
    requests.extend(others.copied().map(address::remove));
    requests.extend((!routes.contains(&everything)).then(|| address::put_route(everything)));
    requests
}

/// A new namespace inherits forwarding from the host. Errors are ignored, because kernels without IPv6
/// lack its setting.
fn settings() {
    let _ = netns::write_setting("ipv4/ip_forward", "0");
    let _ = netns::write_setting("ipv6/conf/default/disable_ipv6", "1");
}
