//! Creates the router between the host and the routing mesh: a network namespace with this node's address in
//! the mesh. It works without the daemon.

use std::os::fd::AsFd;
use std::path::Path;

use ipnet::IpNet;
use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::address::{self, Address, Route};
use shoal_engine_sys::netlink::link::{self, Mac, Veth};
use shoal_engine_sys::netlink::{Family, NetlinkSocket};
use shoal_engine_sys::netns::{self, Namespace};
use shoal_engine_sys::nft::{Table, Verified};

use crate::error::{NetworkError, Result, vanished};
use crate::overlay::device::{BRIDGE, Overlay};
use crate::rules::router::{HOST_LINK, MESH_LINK, ruleset};
use crate::state::core::SANDBOX_TABLE;

#[derive(Debug)]
pub(super) struct Router {
    namespace: Namespace,
    route: NetlinkSocket,
    table: Table,
}

/// The settings of a new router's links.
#[derive(Debug, Clone, Copy)]
pub(super) struct Links<'a> {
    /// Name of the port on the bridge of the mesh.
    pub port: &'a str,
    /// Name of the link in the host's namespace.
    pub on_host: &'a str,
    pub mac: Mac,
    pub group: u32,
}

fn open_sockets() -> std::io::Result<(NetlinkSocket, NetlinkSocket)> {
    let route = NetlinkSocket::open(Family::Route)?;
    Ok((route, NetlinkSocket::open(Family::Netfilter)?))
}

fn prepare_namespace(has_ipv6: bool) -> std::io::Result<(NetlinkSocket, NetlinkSocket)> {
    netns::write_setting("ipv4/ip_forward", "1")?;
    if has_ipv6 {
        netns::write_setting("ipv6/conf/default/disable_ipv6", "0")?;
        // The router could not look for neighbours while the kernel tries its link-local address.
        netns::write_setting("ipv6/conf/default/accept_dad", "0")?;
        netns::write_setting("ipv6/conf/all/forwarding", "1")?;
    } else {
        // Kernels without IPv6 do not have this setting.
        let _ = netns::write_setting("ipv6/conf/default/disable_ipv6", "1");
    }
    open_sockets()
}

impl Router {
    /// Creates the namespace with its rules, and binds it to `path`. `addresses` are those of the node in the mesh.
    pub(super) fn create(path: &Path, addresses: &[IpNet]) -> Result<Self> {
        let failed = || NetworkError::io("create the router of the routing mesh");
        let has_ipv6 = addresses.iter().any(|own| own.addr().is_ipv6());
        let (namespace, sockets) =
            Namespace::create(|| prepare_namespace(has_ipv6)).map_err(failed())?;
        let mut router = Self::new(namespace, sockets.map_err(failed())?);
        router.apply_rules(addresses)?;
        router.namespace.bind(path).map_err(failed())?;
        Ok(router)
    }

    /// Opens the router that an earlier daemon has bound to `path`.
    pub(super) fn open(path: &Path) -> Result<Self> {
        let failed = || NetworkError::io("enter the router of the routing mesh");
        let namespace = Namespace::open(path).map_err(failed())?;
        let sockets = namespace.enter(open_sockets).and_then(|opened| opened);
        Ok(Self::new(namespace, sockets.map_err(failed())?))
    }

    fn new(namespace: Namespace, (route, netfilter): (NetlinkSocket, NetlinkSocket)) -> Self {
        let table = Table::new(netfilter, SANDBOX_TABLE);
        Self {
            namespace,
            route,
            table,
        }
    }

    fn index_of(&mut self, name: &str) -> Result<u32> {
        let found = link::find(&mut self.route, name)?;
        Ok(found.ok_or_else(|| vanished(name))?.index)
    }

    fn apply_rules(&mut self, addresses: &[IpNet]) -> Result<()> {
        let rulesets = Vec::from_iter(addresses.iter().map(|own| ruleset(own.addr())));
        self.table.apply_all(&rulesets)?;
        Ok(())
    }

    /// Writes the rules, and the routes to the mesh's other subnets, to the host and to the clients behind it. Open
    /// connections stay. Returns whether another program had changed the rules.
    pub(super) fn update(
        &mut self,
        addresses: &[IpNet],
        other_subnets: &[ipnet::Ipv4Net],
    ) -> Result<bool> {
        let verified = self.table.verify()?;
        self.apply_rules(addresses)?;

        let index = self.index_of(MESH_LINK)?;
        for subnet in other_subnets {
            self.route
                .request(address::put_route(Route::direct(index, *subnet)))?;
        }

        let index = self.index_of(HOST_LINK)?;
        for own in addresses {
            let everything = IpNet::new_assert(IpVersion::of(own.addr()).unspecified(), 0);
            self.route
                .request(address::put_route(Route::direct(index, everything)))?;
        }
        Ok(verified == Verified::Repaired)
    }

    pub(super) const fn namespace(&self) -> &Namespace {
        &self.namespace
    }

    pub(super) fn has_ipv6(&mut self) -> Result<bool> {
        let index = self.index_of(MESH_LINK)?;
        Ok(!address::list_of(&mut self.route, IpVersion::V6, index)?.is_empty())
    }

    pub(super) fn set_mtu(&mut self, mtu: u32) -> Result<()> {
        for name in [MESH_LINK, HOST_LINK] {
            let index = self.index_of(name)?;
            self.route.request(link::set_mtu(index, mtu))?;
        }
        Ok(())
    }

    /// Connects the router to the bridge of the mesh. Returns the MTU.
    pub(super) fn connect_mesh(
        &mut self,
        overlay: &mut Overlay,
        links: Links<'_>,
        addresses: &[IpNet],
    ) -> Result<u32> {
        // The kernel may not have removed the previous router yet.
        overlay
            .route
            .request_if_present(link::delete_by_name(links.port))?;

        let bridge = link::find(&mut overlay.route, BRIDGE)?;
        let mtu = bridge.ok_or_else(|| vanished(BRIDGE))?.mtu;
        overlay.route.request(link::create_veth(&Veth {
            name: links.port,
            master: overlay.bridge,
            peer_name: MESH_LINK,
            peer_mac: Some(links.mac),
            peer_netns: self.namespace.as_fd(),
            mtu,
            group: links.group,
        }))?;

        let index = self.index_of(MESH_LINK)?;
        self.route.request(link::set_up(index))?;
        for own in addresses {
            self.route
                .request(address::add(Address::new(index, *own)))?;
        }
        Ok(mtu)
    }

    /// Creates the link in the host's namespace that leads to the router. Both ends have the same MAC address and
    /// look for no neighbours, so each sends all packets to the other.
    pub(super) fn connect_host(
        &mut self,
        host: &Namespace,
        links: Links<'_>,
        mtu: u32,
    ) -> Result<()> {
        self.route.request(link::create_veth(&Veth {
            name: HOST_LINK,
            master: 0,
            peer_name: links.on_host,
            peer_mac: Some(links.mac),
            peer_netns: host.as_fd(),
            mtu,
            group: links.group,
        }))?;

        let index = self.index_of(HOST_LINK)?;
        self.route.request(link::set_mac(index, links.mac))?;
        Ok(self.route.request(link::set_up_without_arp(index))?)
    }
}
