//! Selects subnets that are free on this host.
//!
//! Several daemons can run on a host, and share the address pools. A daemon that stops removes its
//! unused bridges. Those of a killed daemon are removed when another daemon finds no free subnet.

use std::collections::BTreeSet;

use ipnet::IpNet;
use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::address;
use shoal_engine_sys::netlink::link::{self, Link};
use shoal_engine_sys::netlink::{Family, NetlinkSocket};
use shoal_host::options::AddressPool;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::network::subnets::overlap;

use super::BRIDGE_ALIAS;
use crate::addresses::layout::{Layout, RequestedSubnet, Subnet};
use crate::addresses::{
    default_pools, first_host, overlay_subnets, pick_address, pick_subnet, subnet_size,
    unique_local_pool,
};
use crate::error::{NetworkError, Result};
use crate::local::definition::{Bridge, POOL_OVERLAPS, check_overlap};
use crate::state::core::Core;
use crate::state::rotation;

impl Core {
    /// Returns the pools that the administrator has set for a version.
    fn chosen_pools(&self, version: IpVersion) -> Vec<AddressPool> {
        let pools = self.options.local.pools.iter().copied();
        pools.filter(|pool| version.has(pool.base.addr())).collect()
    }

    fn pools(&self, version: IpVersion) -> Vec<AddressPool> {
        let chosen = self.chosen_pools(version);
        match version {
            _ if !chosen.is_empty() => chosen,
            IpVersion::V4 => default_pools(),
            IpVersion::V6 => {
                // The id of the network `host` is random, and lasts as long as the daemon's data.
                let seed = self
                    .state
                    .lock()
                    .network("host")
                    .map_or(0, |host| rotation(&host.id));
                vec![unique_local_pool(seed)]
            }
        }
    }

    /// Checks the subnets that a new network asks for, and selects those that it leaves open. The caller holds
    /// the lock `defining`.
    pub(crate) fn place_subnets(&self, requested: &[RequestedSubnet]) -> Result<Layout> {
        let mut layout = Layout::default();
        for subnet in requested {
            let net = match subnet.net {
                Some(net) => {
                    check_overlap(&net, self.state.lock().networks.values())?;
                    self.check_overlays(&net)?;
                    net
                }
                None => self.free_subnet(subnet.version, None)?,
            };
            layout.0.push(subnet.clone().place(net));
        }
        Ok(layout)
    }

    /// Returns the subnets that a new network must not overlap: the subnets of other networks and
    /// the destinations of the host's routes. Routes of the link `except_link` are ignored, because
    /// the new network takes over that link. Routes through a gateway count only if `distant` is true.
    fn used_subnets(
        &self,
        version: IpVersion,
        except_link: Option<&str>,
        distant: bool,
    ) -> Result<Vec<IpNet>> {
        let (routes, except) = {
            let mut route = self.host.route.lock();
            let except = match except_link {
                Some(name) => link::find(&mut route, name)?.map(|link| link.index),
                None => None,
            };

            (address::list_routes(&mut route, version)?, except)
        };

        let routed = routes
            .iter()
            // VPNs split the default route into two halves.
            .filter(|route| route.prefix_len > 1 && Some(route.link) != except)
            .filter(|route| distant || route.gateway.is_none())
            .map(address::Route::net);

        let state = self.state.lock();
        let local = state
            .bridges()
            .filter(|(_, b)| Some(b.link.as_str()) != except_link)
            .flat_map(|(_, b)| b.layout.nets())
            .chain(state.macvlans().flat_map(|macvlan| macvlan.layout.nets()));

        let cluster = state
            .cluster
            .iter()
            .flat_map(|cluster| cluster.networks.values());

        let cluster = cluster.flat_map(|network| overlay_subnets(&network.record));
        Ok(routed.chain(local).chain(cluster).collect())
    }

    /// Fails if a subnet overlaps an overlay network that this node uses: a container could reach
    /// only one of the two. The routing mesh does not count, because users cannot join it.
    pub(super) fn check_overlays(&self, subnet: &IpNet) -> Result<()> {
        let state = self.state.lock();
        let all = state
            .cluster
            .iter()
            .flat_map(|cluster| cluster.networks.values());
        let clash = all
            .map(|network| &network.record)
            .find(|one| !one.ingress && overlay_subnets(one).any(|other| overlap(&other, subnet)));
        let Some(overlay) = clash else {
            return Ok(());
        };
        let message = format!("{POOL_OVERLAPS}: overlay network {}", overlay.name);
        Err(Failure::new(ErrorKind::PermissionDenied, message).into())
    }

    /// Returns whether the default bridge can keep its subnet. While the bridge did not exist, another
    /// program may have taken the subnet. Administrators also set address pools to move the bridge.
    pub(super) fn keeps_subnet(&self, link: &str, subnet: IpNet) -> Result<bool> {
        let version = IpVersion::of(subnet.addr());
        let pools = self.chosen_pools(version);
        let is_from = |pool: &AddressPool| {
            pool.base.contains(&subnet) && subnet.prefix_len() == subnet_size(pool)
        };
        if !pools.is_empty() && !pools.iter().any(is_from) {
            return Ok(false);
        }
        if link::find(&mut self.host.route.lock(), link)?.is_some() {
            return Ok(true);
        }

        let used = self.used_subnets(version, Some(link), true)?;
        Ok(!used.iter().any(|other| overlap(other, &subnet)))
    }

    /// Returns the first subnet of the pools that no network and no route uses. `except_link` is explained at
    /// [`Self::used_subnets`].
    ///
    /// If there is none, the bridges of daemons that were killed are removed.
    pub(super) fn unrouted_subnet(
        &self,
        version: IpVersion,
        except_link: Option<&str>,
    ) -> Result<IpNet> {
        let pick = || {
            Ok(pick_subnet(
                version,
                &self.pools(version),
                &self.used_subnets(version, except_link, true)?,
            )?)
        };
        match pick() {
            Err(_) if self.remove_abandoned_bridges()? > 0 => pick(),
            result => result,
        }
    }

    /// Returns a subnet for a new network. If routes through gateways cover all pools, as those of a company's
    /// VPN do, they are ignored, as in dockerd.
    pub(super) fn free_subnet(
        &self,
        version: IpVersion,
        except_link: Option<&str>,
    ) -> Result<IpNet> {
        self.unrouted_subnet(version, except_link).or_else(|_| {
            Ok(pick_subnet(
                version,
                &self.pools(version),
                &self.used_subnets(version, except_link, false)?,
            )?)
        })
    }

    /// Gives new subnets to the networks whose subnet a link of another program has taken while their bridge did
    /// not exist. A published port would otherwise lead to a container of that program. A subnet that the user
    /// chose stays.
    pub(super) fn leave_taken_subnets(&self) -> Result<()> {
        let routes = address::list_routes(&mut self.host.route.lock(), IpVersion::V4)?;
        let taken: Vec<_> = routes
            .iter()
            .filter(|route| route.prefix_len > 1 && route.gateway.is_none())
            .map(address::Route::net)
            .collect();
        let networks: Vec<_> = self.state.lock().networks.values().cloned().collect();
        for mut network in networks.into_iter().filter(|one| !one.is_predefined()) {
            let Some(bridge) = &mut network.bridge else {
                continue;
            };
            // No other program takes the random prefix of IPv6.
            let Some(own) = bridge
                .layout
                .0
                .iter_mut()
                .find(|one| one.net.addr().is_ipv4())
            else {
                continue;
            };
            if own.subnet_given
                || link::find(&mut self.host.route.lock(), &bridge.link)?.is_some()
                || !taken.iter().any(|other| own.net.contains(other))
            {
                continue;
            }
            let Ok(subnet) = self.free_subnet(IpVersion::V4, None) else {
                continue;
            };

            tracing::warn!(
                network = network.name,
                former = %own.net,
                %subnet,
                "a network has got a new subnet, because another link of the host has taken its own"
            );
            (own.net, own.range) = (subnet, subnet);
            own.gateway = first_host(&subnet);
            self.insert_network(network)?;
        }
        Ok(())
    }

    /// Logs and returns a warning if the host sends the packets for a network to another link.
    pub(super) fn warn_of_rival(&self, network: &str, bridge: &Bridge) -> Option<String> {
        let mut subnets = bridge.layout.0.iter();
        subnets.find_map(|subnet| self.warn_of_rival_in(network, bridge, subnet))
    }

    fn warn_of_rival_in(&self, network: &str, bridge: &Bridge, subnet: &Subnet) -> Option<String> {
        let addr = pick_address(&subnet.net, &subnet.range, &[subnet.gateway].into())?;
        let mut socket = self.host.route.lock();
        let route = address::route_to(&mut socket, addr).ok()??;
        let rival = link::find_index(&mut socket, route.link).ok()??.name;
        if bridge.has_no_address
            || rival == bridge.link
            || route.prefix_len < subnet.net.prefix_len()
        {
            return None;
        }

        let warning = format!(
            "the host sends packets for {} to {rival}, so published ports of network {network} lead there: \
             remove that link or its network, or choose another subnet",
            subnet.net
        );
        tracing::warn!("{warning}");
        Some(warning)
    }

    /// Shows other daemons on this host that this one runs, until the daemon exits.
    pub(crate) fn show_presence(&self) -> Result<()> {
        let bound = self
            .host
            .enter(|| bind_presence(self.host.group))?
            .map_err(NetworkError::io(
                "open the socket that protects this daemon's bridges",
            ))?;
        *self.bridges.presence.lock() = Some(bound);
        Ok(())
    }

    /// Removes bridges that a killed daemon has left on this host, unless a container is still attached.
    /// Returns the number of removed bridges.
    fn remove_abandoned_bridges(&self) -> Result<usize> {
        let links = link::list(&mut self.host.route.lock())?;
        let in_use: BTreeSet<u32> = links.iter().map(|link| link.master).collect();
        let others = links.iter().filter(|link| {
            link.kind == "bridge"
                && link.alias == BRIDGE_ALIAS
                && link.group != self.host.group
                && !in_use.contains(&link.index)
        });

        let others: Vec<_> = others.collect();
        let abandoned = self.host.enter(|| {
            let is_abandoned = |link: &&&Link| bind_presence(link.group).is_ok();
            let abandoned = others.iter().filter(is_abandoned);
            abandoned.map(|link| link.index).collect::<Vec<_>>()
        })?;

        let requests: Vec<_> = abandoned.into_iter().map(link::delete).collect();
        let results = self.host.route.lock().batch(&requests);
        let removed = results.iter().filter(|result| result.is_ok()).count();
        if removed > 0 {
            tracing::info!(
                removed,
                "removed unused bridges of daemons that were killed"
            );
        }

        Ok(removed)
    }
}

/// Opens the socket that shows that the daemon with this device group runs. Fails while that daemon
/// runs, because the group is the socket's port number.
///
/// Unlike a unix socket with an abstract name, this socket cannot be reached by containers on the
/// host's network.
fn bind_presence(group: u32) -> std::io::Result<NetlinkSocket> {
    NetlinkSocket::open_at(Family::Route, group)
}
