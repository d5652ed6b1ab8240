//! Keeps the links of bridges in the kernel: observes them, and carries out their [`plan`].

use std::collections::BTreeMap;

use ipnet::IpNet;
use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::address::{self, Address};
use shoal_engine_sys::netlink::link::{self, Link, Mac};
use shoal_proto::error::Failure;

use super::BRIDGE_ALIAS;
use super::plan::{self, Action, Observed, Wanted};
use crate::addresses::layout::Subnet;
use crate::addresses::{last_bytes, mac_of};
use crate::error::{Result, vanished};
use crate::host::settings::has_ipv6;
use crate::local::definition::Bridge;
use crate::state::core::Core;

fn wanted(bridge: &Bridge) -> Wanted {
    let is_on_link = |subnet: &&Subnet| match subnet.version() {
        IpVersion::V4 => !bridge.has_no_address,
        IpVersion::V6 => has_ipv6(),
    };
    let subnets = bridge.layout.0.iter().filter(is_on_link);
    Wanted {
        mtu: bridge.mtu,
        mtu_given: bridge.mtu_given,
        addresses: subnets.map(Subnet::gateway_net).collect(),
    }
}

fn mac(bridge: &Bridge) -> Option<Mac> {
    let gateway = bridge.layout.0.first()?.gateway;
    let mut mac = mac_of(last_bytes(gateway));
    // The IPv6 address of a container may end like that of the gateway.
    if gateway.is_ipv6() {
        mac[1] -= 1;
    }
    Some(mac)
}

impl Core {
    /// Returns the addresses of these versions by the index of their link, for one link or for all if `link` is 0.
    fn addresses_by_link(
        &self,
        versions: &[IpVersion],
        link: u32,
    ) -> Result<BTreeMap<u32, Vec<IpNet>>> {
        let mut found: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for version in versions {
            for own in address::list_of(&mut self.host.route.lock(), *version, link)? {
                found.entry(own.link).or_default().push(own.net());
            }
        }
        Ok(found)
    }

    fn observed(&self, link: &Link, addresses: &BTreeMap<u32, Vec<IpNet>>) -> Observed {
        Observed {
            is_own: link.group == self.host.group,
            up: link.up,
            mtu: link.mtu,
            addresses: addresses.get(&link.index).cloned().unwrap_or_default(),
        }
    }

    /// Returns the bridges that are missing from `links`, are down, or have lost an address.
    pub(crate) fn broken_bridges(&self, links: &[Link]) -> Result<Vec<Bridge>> {
        let mut versions = IpVersion::BOTH.to_vec();
        versions.retain(|version| {
            self.state
                .lock()
                .bridges()
                .any(|(_, one)| one.layout.has(*version))
        });
        let addresses = self.addresses_by_link(&versions, 0)?;
        let by_name = BTreeMap::from_iter(links.iter().map(|link| (link.name.as_str(), link)));
        let is_broken = |bridge: &&Bridge| {
            let link = by_name.get(bridge.link.as_str());
            !link.is_some_and(|link| {
                plan::is_whole(&wanted(bridge), &self.observed(link, &addresses))
            })
        };

        let state = self.state.lock();
        let bridges = state.bridges().map(|(_, bridge)| bridge);
        Ok(bridges.filter(is_broken).cloned().collect())
    }

    /// Creates a bridge, or repairs its settings. Returns whether anything was changed.
    pub(crate) fn ensure_bridge(&self, bridge: &Bridge) -> Result<bool> {
        let found = link::find(&mut self.host.route.lock(), &bridge.link)?;
        let is_new = found.is_none();
        let found = found.map_or_else(|| self.create_bridge(bridge), Ok)?;
        if found.kind != "bridge" {
            let message = format!("link {} exists and is not a bridge", bridge.link);
            return Err(Failure::conflict(message).into());
        }

        let versions = Vec::from_iter(bridge.layout.0.iter().map(Subnet::version));
        let observed = self.observed(&found, &self.addresses_by_link(&versions, found.index)?);
        let actions = plan::plan(&wanted(bridge), &observed);
        let is_changed = is_new || !actions.is_empty();
        // A new link gets its link-local address again when IPv6 is enabled, and then without a delay.
        if observed.is_own && (is_new || is_changed && !bridge.layout.has(IpVersion::V6)) {
            self.host.disable_ipv6(&bridge.link)?;
        }
        for action in actions {
            let request = match action {
                Action::SetUp => link::set_up(found.index),
                Action::SetMtu(mtu) => link::set_mtu(found.index, mtu),
                Action::RemoveAddress(net) => address::remove(Address::new(found.index, net)),
                Action::AddAddress(net) => address::add(Address::new(found.index, net)),
                Action::EnableIpv6 => {
                    self.host.enable_ipv6(&bridge.link, observed.is_own)?;
                    continue;
                }
            };
            self.host.route.lock().request(request)?;
        }

        if is_changed {
            self.route_loopback_of(bridge)?;
        }
        Ok(is_changed)
    }

    fn create_bridge(&self, bridge: &Bridge) -> Result<Link> {
        let mut route = self.host.route.lock();
        route.request(link::create_bridge(
            &bridge.link,
            mac(bridge),
            bridge.mtu,
            self.host.group,
        ))?;
        let created =
            link::find(&mut route, &bridge.link)?.ok_or_else(|| vanished(&bridge.link))?;
        route.request(link::set_alias(created.index, BRIDGE_ALIAS))?;
        Ok(created)
    }

    /// Lets a bridge route loopback addresses if it has IPv4.
    pub(super) fn route_loopback_of(&self, bridge: &Bridge) -> Result<()> {
        self.host
            .route_loopback(&bridge.link, bridge.layout.has(IpVersion::V4))
    }

    /// Removes the bridge `name` if this daemon created it. Otherwise only ends its routing of loopback addresses.
    pub(crate) fn delete_link(&self, name: &str) -> Result<()> {
        let mut route = self.host.route.lock();
        match link::find(&mut route, name)? {
            Some(found) if found.group == self.host.group => {
                Ok(route.request_if_present(link::delete(found.index))?)
            }
            Some(found) if found.kind == "bridge" => self.host.route_loopback(name, false),
            _ => Ok(()),
        }
    }
}
