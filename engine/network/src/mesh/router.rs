//! Creates the router between the host and the routing mesh: a network namespace with this node's address in
//! the mesh. It works without the daemon.

use std::os::fd::AsFd;
use std::path::Path;

use ipnet::Ipv4Net;
use shoal_engine_sys::netlink::address::{self, Address, Route};
use shoal_engine_sys::netlink::link::{self, Veth};
use shoal_engine_sys::netlink::{Family, NetlinkSocket};
use shoal_engine_sys::netns::{self, Namespace};
use shoal_engine_sys::nft::Table;

use crate::addresses::mac_of;
use crate::core::{SANDBOX_TABLE, SETTING_FORWARD};
use crate::error::{NetworkError, Result};
use crate::overlay::device::{BRIDGE, Overlay, vanished};
use crate::rules::router::{ALIASES, HOST_LINK, MESH_LINK, ruleset};

/// A router that is being connected.
pub(super) struct Router {
    namespace: Namespace,
    route: NetlinkSocket,
    /// The node's address, with the prefix length of the mesh's subnet.
    addr: Ipv4Net,
    group: u32,
}

fn prepare_namespace() -> std::io::Result<(NetlinkSocket, NetlinkSocket)> {
    // Kernels without IPv6 do not have this setting.
    let _ = netns::write_setting("ipv6/conf/default/disable_ipv6", "1");
    netns::write_setting(SETTING_FORWARD, "1")?;
    let route = NetlinkSocket::open(Family::Route)?;
    Ok((route, NetlinkSocket::open(Family::Netfilter)?))
}

/// Sets the MTU of both links of the router whose namespace is bound to `path`.
pub(super) fn set_mtu(path: &Path, mtu: u32) -> Result<()> {
    let mut route = Namespace::open(path)
        .and_then(|namespace| namespace.enter(|| NetlinkSocket::open(Family::Route))?)
        .map_err(NetworkError::io("enter the router of the routing mesh"))?;
    for name in [MESH_LINK, HOST_LINK] {
        let found = link::find(&mut route, name)?.ok_or_else(|| vanished(name))?;
        route.request(link::set_mtu(found.index, mtu))?;
    }
    Ok(())
}

impl Router {
    /// Creates the namespace with its rules, and binds it to `path`.
    pub(super) fn create(path: &Path, addr: Ipv4Net, group: u32) -> Result<Self> {
        let failed = || NetworkError::io("create the router of the routing mesh");
        let (namespace, sockets) = Namespace::create(prepare_namespace).map_err(failed())?;
        let (route, netfilter) = sockets.map_err(failed())?;
        Table::new(netfilter, SANDBOX_TABLE).apply(&ruleset(addr.addr()))?;
        namespace.bind(path).map_err(failed())?;
        Ok(Self {
            namespace,
            route,
            addr,
            group,
        })
    }

    fn index_of(&mut self, name: &str) -> Result<u32> {
        let found = link::find(&mut self.route, name)?;
        Ok(found.ok_or_else(|| vanished(name))?.index)
    }

    /// Connects the router to the bridge of the mesh, through a port with this name. Returns the MTU.
    pub(super) fn connect_mesh(&mut self, overlay: &mut Overlay, port: &str) -> Result<u32> {
        // The kernel may not have removed the previous router yet.
        match overlay.route.request(link::delete_by_name(port)) {
            Err(error) if !error.missing() => return Err(error.into()),
            _ => {}
        }

        let bridge = link::find(&mut overlay.route, BRIDGE)?;
        let mtu = bridge.ok_or_else(|| vanished(BRIDGE))?.mtu;
        overlay.route.request(link::create_veth(&Veth {
            name: port,
            master: overlay.bridge,
            peer_name: MESH_LINK,
            peer_mac: Some(mac_of(self.addr.addr())),
            peer_netns: self.namespace.as_fd(),
            mtu,
            group: self.group,
        }))?;

        let index = self.index_of(MESH_LINK)?;
        self.route.request(link::set_up(index))?;
        self.route
            .request(address::add(Address::new(index, self.addr)))?;
        Ok(mtu)
    }

    /// Creates the link `name` in the host's namespace, which leads to the router. Both ends have the same
    /// MAC address and use no ARP, so the host sends the packets for all aliases to the router.
    pub(super) fn connect_host(&mut self, host: &Namespace, name: &str, mtu: u32) -> Result<()> {
        let mac = mac_of(self.addr.addr());
        self.route.request(link::create_veth(&Veth {
            name: HOST_LINK,
            master: 0,
            peer_name: name,
            peer_mac: Some(mac),
            peer_netns: host.as_fd(),
            mtu,
            group: self.group,
        }))?;

        let index = self.index_of(HOST_LINK)?;
        self.route.request(link::set_mac(index, mac))?;
        self.route.request(link::set_up_without_arp(index))?;
        Ok(self
            .route
            .request(address::put_route(Route::direct(index, ALIASES)))?)
    }
}
