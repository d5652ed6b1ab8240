//! Builds the default network `bridge` from the daemon's options.

use std::net::IpAddr;

use ipnet::{IpNet, Ipv4Net};
use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::{Family, NetlinkSocket, address, link};
use shoal_host::options::{DefaultBridge, LocalNetworkOptions};
use shoal_proto::error::Failure;
use shoal_proto::network::subnets::{SMALLEST_IPV6_MTU, overlap};

use super::{check_ipv6, check_ipv6_link};
use crate::addresses::layout::{Layout, RequestedSubnet, Subnet};
use crate::addresses::{check_usable, is_host};
use crate::error::Result;
use crate::local::definition::{Bridge, Driver, RequestedBridge, default_bridge_options};
use crate::state::State;
use crate::state::core::Core;

/// The daemon's options for one subnet of the default bridge.
#[derive(Debug, Clone, Copy)]
struct SubnetOptions {
    version: IpVersion,
    /// Address of the bridge, with the prefix length of the subnet.
    bip: Option<IpNet>,
    /// Part of the subnet from which addresses are assigned.
    fixed: Option<IpNet>,
    /// Router that the containers use in place of the bridge.
    route_via: Option<IpAddr>,
}

impl SubnetOptions {
    /// Returns the options of each enabled IP version.
    fn all(bip: Option<Ipv4Net>, local: &LocalNetworkOptions) -> Vec<Self> {
        let ipv4 = Self {
            version: IpVersion::V4,
            bip: bip.map(Into::into),
            fixed: local.fixed_cidr.map(Into::into),
            route_via: local.default_gateway.map(Into::into),
        };
        let ipv6 = local.ipv6.map(|ipv6| Self {
            version: IpVersion::V6,
            bip: ipv6.bip.map(Into::into),
            fixed: ipv6.fixed_cidr.map(Into::into),
            route_via: ipv6.default_gateway.map(Into::into),
        });
        [ipv4].into_iter().chain(ipv6).collect()
    }

    /// Checks that the range and the router suit the subnet.
    fn check(&self, subnet: &IpNet) -> Result<(), Failure> {
        check_usable(subnet)?;
        let is_outside =
            |fixed: &IpNet| !subnet.contains(&fixed.trunc()) && !fixed.contains(subnet);
        if let Some(fixed) = self.fixed.filter(is_outside) {
            let (range, bip) = match self.version {
                IpVersion::V4 => ("fixed-cidr", "bip"),
                IpVersion::V6 => ("fixed-cidr-v6", "bip6"),
            };
            return Err(Failure::invalid(format!(
                "no matching subnet for range {fixed}: {range} must lie in {subnet}, which {bip} sets"
            )));
        }

        match self.route_via.filter(|gateway| !is_host(subnet, *gateway)) {
            Some(gateway) => Err(Failure::invalid(format!(
                "no matching subnet for gateway {gateway}"
            ))),
            None => Ok(()),
        }
    }
}

/// Checks the options of the default bridge as far as they do not depend on the host.
///
/// # Errors
/// The subnet is unusable, or a range or a gateway lies outside of it.
pub fn check_default_bridge(
    bip: Option<Ipv4Net>,
    local: &LocalNetworkOptions,
) -> Result<(), Failure> {
    for options in SubnetOptions::all(bip, local) {
        // An existing bridge brings its own subnet.
        let fixed = options.fixed.filter(|_| local.bridge == DefaultBridge::Own);
        if let Some(subnet) = options.bip.or(fixed) {
            options.check(&subnet.trunc())?;
        }
    }

    if local.ipv6.is_some() && local.bridge != DefaultBridge::Absent {
        check_ipv6_link(local.mtu.unwrap_or(SMALLEST_IPV6_MTU))?;
    }
    Ok(())
}

/// Returns whether a container with the settings of the `former` bridge would lose its gateway on the new one.
fn strands_containers(former: &Bridge, new: &Bridge) -> bool {
    let stays = |old: &Subnet| {
        let subnet = new.layout.first(old.version());
        subnet.is_some_and(|subnet| subnet.gateway_net() == old.gateway_net())
    };
    former.link != new.link || !former.layout.0.iter().all(stays)
}

impl Core {
    /// Creates or updates the default network `bridge` from the daemon's options. If an option is
    /// not given, its setting keeps the previous value.
    pub(super) fn ensure_default_bridge(&self) -> Result<()> {
        let known = self.state.lock().network("bridge").ok().cloned();
        let mut network = known
            .clone()
            .unwrap_or_else(|| self.plain("bridge", Driver::Bridge));
        let before = network.bridge.take();
        if self.options.local.bridge == DefaultBridge::Absent {
            // With `--bridge=none`, the network `bridge` stays in the list of networks, but
            // containers on it have no connection.
            (network.driver, network.options) = (Driver::Null, Default::default());
            if self.has_to_stay(before.as_ref())? {
                return Ok(());
            }
            if known.as_ref() != Some(&network) {
                self.insert_network(network)?;
            }

            return before.map_or(Ok(()), |bridge| self.delete_link(&bridge.link));
        }

        let mut bridge = self.default_bridge(before.as_ref())?;
        if let Some(former) = before.filter(|former| strands_containers(former, &bridge)) {
            if self.has_to_stay(Some(&former))? {
                (bridge.link, bridge.layout) = (former.link, former.layout);
            } else {
                self.leave_former_subnets(&former, &bridge)?;
            }
        }

        network.driver = Driver::Bridge;
        network.options = default_bridge_options(&bridge);
        network.bridge = Some(bridge);
        if known.as_ref() == Some(&network) {
            Ok(())
        } else {
            self.insert_network(network)
        }
    }

    /// Logs the new subnets of the default bridge, and takes IPv6 from its link if it has no such subnet any more.
    fn leave_former_subnets(&self, former: &Bridge, bridge: &Bridge) -> Result<()> {
        for old in &former.layout.0 {
            match bridge.layout.first(old.version()) {
                Some(new) if new.net != old.net => {
                    tracing::info!(former = %old.net, subnet = %new.net, "the default bridge has got a new subnet");
                }
                None if self.options.local.bridge == DefaultBridge::Own => {
                    self.host.disable_ipv6(&bridge.link)?
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// Returns the bridge that the options describe.
    fn default_bridge(&self, before: Option<&Bridge>) -> Result<Bridge> {
        let local = &self.options.local;
        let link = match &local.bridge {
            DefaultBridge::Existing(name) => name.clone(),
            _ => self.host.link_name("shoal0", "sh"),
        };
        let before = before.filter(|bridge| bridge.link == link);

        let mut layout = Layout::default();
        for mut options in SubnetOptions::all(self.options.bip, local) {
            if local.bridge != DefaultBridge::Own {
                options.bip = address_of_link(&mut self.host.route.lock(), &link, options)?;
            }
            layout.0.push(self.default_subnet(&link, options, before)?);
        }

        let mtu = match (local.mtu, before) {
            (Some(mtu), _) => mtu,
            (None, Some(before)) if !before.mtu_given => before.mtu,
            (None, _) => self.default_mtu()?,
        };
        let requested = RequestedBridge {
            icc: Some(local.icc),
            masquerade: Some(local.masquerade),
            binding: Some(local.binding),
            ..RequestedBridge::default()
        };
        let bridge = Bridge {
            mtu_given: local.mtu.is_some(),
            ..requested.bridge(layout, link, mtu)
        };
        check_ipv6(&bridge)?;
        Ok(bridge)
    }

    /// Returns a subnet of the default bridge `link`.
    fn default_subnet(
        &self,
        link: &str,
        options: SubnetOptions,
        before: Option<&Bridge>,
    ) -> Result<Subnet> {
        let version = options.version;
        let asked = options.bip.or(options.fixed).map(|asked| asked.trunc());
        let former = before.and_then(|bridge| bridge.layout.first(version));
        let net = match (asked, former.map(|subnet| subnet.net)) {
            (Some(asked), Some(former)) if asked == former => asked,
            (Some(asked), _) => check_room(&self.state.lock(), &asked).map(|()| asked)?,
            (None, Some(former)) if self.keeps_subnet(link, former)? => former,
            // Without a free subnet, for example while a VPN routes all private ranges, the bridge keeps its own.
            (None, Some(former)) => self.unrouted_subnet(version, Some(link)).unwrap_or(former),
            (None, None) => self.free_subnet(version, Some(link))?,
        };
        options.check(&net)?;

        let requested = RequestedSubnet {
            gateway: options
                .bip
                .map(|bip| bip.addr())
                .filter(|addr| *addr != net.network()),
            // As in dockerd, a range that is wider than the subnet limits nothing.
            range: options
                .fixed
                .map(|range| range.trunc())
                .filter(|range| net.contains(range)),
            ..RequestedSubnet::any(version)
        };
        Ok(Subnet {
            route_via: options.route_via,
            ..requested.place(net)
        })
    }

    /// Returns whether running containers use the former default bridge, and warns of this. They would lose
    /// their gateway.
    fn has_to_stay(&self, former: Option<&Bridge>) -> Result<bool> {
        let Some(former) = former else {
            return Ok(false);
        };

        let links = link::list(&mut self.host.route.lock())?;
        let bridge = links.iter().find(|link| link.name == former.link);
        let ports = links.iter().filter(|link| {
            link.group == self.host.group
                && bridge.is_some_and(|bridge| link.master == bridge.index)
        });
        let containers = ports.count();
        if containers > 0 {
            let subnets = Vec::from_iter(former.layout.nets().map(|net| net.to_string()));
            tracing::warn!(
                containers,
                subnet = %subnets.join(","),
                "the default bridge keeps its addresses while containers use it: stop them, and restart the daemon"
            );
        }

        Ok(containers > 0)
    }
}

/// Returns the address and subnet of an existing bridge that the user created (`--bridge`). As in dockerd, it
/// needs no IPv6 address.
fn address_of_link(
    route: &mut NetlinkSocket,
    name: &str,
    options: SubnetOptions,
) -> Result<Option<IpNet>> {
    let Some(found) = link::find(route, name)?.filter(|found| found.kind == "bridge") else {
        let message =
            format!("bridge device with non default name {name} must be created manually");
        return Err(Failure::invalid(message).into());
    };

    let addresses = address::list_of(route, options.version, found.index)?;
    let nets = addresses.iter().map(|own| own.net());
    // Among several addresses, the range for containers selects one.
    let net = nets
        .filter(|net| check_usable(net).is_ok())
        .min_by_key(|net| !options.fixed.is_some_and(|fixed| overlap(&fixed, net)));
    if net.is_none() && options.version == IpVersion::V4 {
        let message = format!("bridge device {name} has no IPv4 address: assign one to it");
        return Err(Failure::invalid(message).into());
    }
    Ok(net)
}

/// Checks the bridge that the options name, in the caller's network namespace. Returns a warning if it is missing or
/// has no address, because a configuration may be checked before the host's network is set up.
///
/// # Errors
/// The addresses of the bridge do not suit the other options.
pub fn check_existing_bridge(local: &LocalNetworkOptions) -> Result<Option<String>, Failure> {
    let DefaultBridge::Existing(name) = &local.bridge else {
        return Ok(None);
    };

    let mut route =
        NetlinkSocket::open(Family::Route).map_err(|error| Failure::internal(&error))?;
    for options in SubnetOptions::all(None, local) {
        match address_of_link(&mut route, name, options) {
            Ok(Some(own)) => options.check(&own.trunc())?,
            Ok(None) => {}
            Err(error) => return Ok(Some(Failure::from(error).message)),
        }
    }
    Ok(None)
}

/// Fails if a new subnet of the default bridge overlaps that of another network.
fn check_room(state: &State, subnet: &IpNet) -> Result<()> {
    let others = state
        .bridges()
        .filter(|(network, _)| !network.is_predefined());
    let mut nets =
        others.flat_map(|(network, bridge)| bridge.layout.nets().map(move |net| (network, net)));
    match nets.find(|(_, net)| overlap(net, subnet)) {
        Some((network, net)) => Err(Failure::invalid(format!(
            "the subnet {subnet} of the default bridge overlaps {net} of network {}: choose another one, or start \
             with the former options and remove that network",
            network.name
        ))
        .into()),
        None => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_that_would_stop_the_daemon_are_refused_beforehand() {
        let check = |fixed: &str, mtu| {
            let mut local = LocalNetworkOptions {
                mtu,
                ..LocalNetworkOptions::default()
            };
            local.ipv6.get_or_insert_default().fixed_cidr = fixed.parse().ok();
            check_default_bridge(None, &local).map_err(|failure| failure.message)
        };
        assert_eq!(check("fd00::/64", None), Ok(()));
        assert!(check("fe80::/64", None).unwrap_err().contains("link-local"));
        assert!(check("fd00::/64", Some(1200)).unwrap_err().contains("1280"));

        let local = LocalNetworkOptions {
            bridge: DefaultBridge::Existing("nosuch0".into()),
            ..LocalNetworkOptions::default()
        };
        let warning = check_existing_bridge(&local).unwrap();
        assert!(warning.unwrap().contains("nosuch0"));
    }
}
