//! Reads the links and routes of the host, on which the overlay networks are built.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use shoal_engine_sys::ip::{self, IpVersion};
use shoal_engine_sys::netlink::{Family, NetlinkSocket, address, conntrack, link};
use shoal_proto::object::host_network::ETHERNET_MTU;

use crate::addresses::{routed_networks, v4_net};
use crate::error::{NetworkError, Result};
use crate::rules::router::ALIASES;
use crate::state::core::Core;

/// Largest MTU of a real link in bytes. Nodes on the loopback link, which has more, use that of Ethernet.
const JUMBO_MTU: u32 = 9216;
/// Largest number of networks that a node reports.
const SUBNET_LIMIT: usize = 64;

impl Core {
    /// Returns the MTU of the link with the address `addr`. For the unspecified address, the link of the
    /// default route counts.
    pub(crate) fn underlay_mtu(&self, addr: IpAddr) -> Result<u32> {
        let mut route = self.host.route.lock();
        let index = if addr.is_unspecified() {
            address::find_default_route(&mut route, IpVersion::of(addr))?
                .map(|default| default.link)
        } else {
            let mut all = address::list(&mut route, IpVersion::of(addr))?.into_iter();
            all.find(|own| own.addr == addr).map(|own| own.link)
        };
        // A route over several links names none.
        let Some(index) = index.filter(|index| *index != 0) else {
            return Ok(ETHERNET_MTU);
        };

        let mtu = link::find_index(&mut route, index)?.map(|found| found.mtu);
        Ok(mtu.filter(|mtu| *mtu <= JUMBO_MTU).unwrap_or(ETHERNET_MTU))
    }

    /// Returns both ends of the host's tracked IPv4 connections, without the containers of this daemon, and the
    /// subnets of its bridges.
    pub(crate) fn host_contacts(&self) -> Result<(BTreeSet<Ipv4Addr>, Vec<Ipv4Net>)> {
        let socket = self.host.enter(|| NetlinkSocket::open(Family::Netfilter))?;
        let mut socket = socket.map_err(NetworkError::io("open a netlink socket"))?;
        // A kernel that has never tracked a connection may refuse the question.
        let connections = conntrack::list(&mut socket)
            .inspect_err(
                |error| tracing::debug!(%error, "cannot list the connections of this host"),
            )
            .unwrap_or_default()
            .into_iter();
        let mut ends = BTreeSet::from_iter(
            connections
                .flat_map(|one| [one.source, one.destination])
                .filter_map(ip::v4),
        );

        let state = self.state.lock();
        let own = Vec::from_iter(
            state
                .bridges()
                .flat_map(|(_, bridge)| bridge.layout.nets().filter_map(v4_net)),
        );
        drop(state);
        ends.retain(|addr| !own.iter().any(|subnet| subnet.contains(addr)));
        Ok((ends, own))
    }

    /// Returns the networks to which the host has routes, without those of this daemon.
    pub(crate) fn host_subnets(&self) -> Result<Vec<Ipv4Net>> {
        // A long list of routes on the shared socket would delay the starts of containers.
        let socket = self.host.enter(|| NetlinkSocket::open(Family::Route))?;
        let mut socket = socket.map_err(NetworkError::io("open a netlink socket"))?;
        let own = address::list(&mut socket, IpVersion::V4)?.into_iter();
        let attached = own.filter_map(|own| v4_net(own.net()));
        let attached: BTreeSet<_> = attached.map(|network| network.trunc()).collect();
        let mut routed = routed_networks(&mut socket)?;

        let bridges: BTreeSet<_> = self
            .state
            .lock()
            .bridges()
            .flat_map(|(_, bridge)| bridge.layout.nets().filter_map(v4_net))
            .collect();
        routed.retain(|network| !bridges.contains(network) && !ALIASES.contains(network));

        // The limit first drops public and small networks behind routers.
        routed.sort_by_cached_key(|network| {
            let is_public = !network.addr().is_private();
            (
                !attached.contains(network),
                is_public,
                network.prefix_len(),
                *network,
            )
        });
        routed.dedup();
        routed.truncate(SUBNET_LIMIT);
        Ok(routed)
    }
}
