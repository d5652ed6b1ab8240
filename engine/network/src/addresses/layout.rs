//! The address layout of a local network: its subnets of both IP versions, with their ranges, gateways and
//! reserved addresses. A layout knows nothing of the network's driver.

mod request;
pub(crate) mod stored;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use shoal_engine_sys::ip::IpVersion;
use shoal_model::network::IpamPool;
use shoal_proto::error::{ErrorKind, Failure};

pub(crate) use self::request::{RequestedSubnet, read_subnets};
use super::{is_host, pick_address};
use crate::types::endpoint_addresses::{EndpointAddress, EndpointAddresses};

/// A subnet of a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Subnet {
    #[serde(rename = "subnet")]
    pub net: IpNet,
    /// Part of the subnet from which addresses are assigned.
    pub range: IpNet,
    /// Whether the user set `range`.
    pub range_given: bool,
    /// Whether the user set `net`. Only then may containers request a fixed address.
    pub subnet_given: bool,
    /// Default gateway of the containers; the unspecified address if there is no room for one.
    pub gateway: IpAddr,
    /// Whether the user set `gateway`.
    pub gateway_given: bool,
    /// Addresses that are never assigned to containers. The keys are names that the user chose.
    pub reserved: BTreeMap<String, IpAddr>,
    /// Router that the containers use in place of `gateway`.
    #[serde(default)]
    pub route_via: Option<IpAddr>,
}

impl Subnet {
    pub(crate) fn version(&self) -> IpVersion {
        IpVersion::of(self.net.addr())
    }

    /// Returns the gateway with the prefix length of the subnet.
    pub(crate) fn gateway_net(&self) -> IpNet {
        EndpointAddress::new(self.gateway, self.net).net
    }

    /// Returns the addresses that no container gets.
    fn unassignable(&self) -> impl Iterator<Item = IpAddr> {
        let reserved = self.reserved.values().copied();
        reserved.chain([self.gateway]).chain(self.route_via)
    }

    fn inspect(&self) -> IpamPool {
        let reserved = self.reserved.iter();
        let reserved = reserved.map(|(name, addr)| (name.clone(), addr.to_string()));
        let range = self.range_given.then(|| self.range.to_string());
        let gateway = (!self.gateway.is_unspecified()).then(|| self.gateway.to_string());
        IpamPool {
            subnet: self.net.to_string(),
            ip_range: range.unwrap_or_default(),
            gateway: gateway.unwrap_or_default(),
            auxiliary_addresses: (!self.reserved.is_empty()).then(|| reserved.collect()),
        }
    }
}

/// The subnets of a network. Those of one IP version are filled in their order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Layout(pub Vec<Subnet>);

/// The addresses that a new endpoint asks for.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct AddressRequest<'a> {
    /// Fixed addresses, which [`Layout::check_choice`] has accepted.
    pub fixed: &'a [IpAddr],
    /// Addresses that are selected first, unless they are used, spared or outside of the ranges.
    pub former: &'a [IpAddr],
    /// Addresses that are selected last but for `spared`.
    pub former_of_others: &'a [IpAddr],
    /// Addresses that are selected only if no other one is free.
    pub spared: &'a [IpAddr],
    /// Whether the endpoint gets no IPv6 address.
    pub without_ipv6: bool,
    /// Whether the endpoint gets no default gateway.
    pub internal: bool,
}

impl Layout {
    pub(crate) fn of(&self, version: IpVersion) -> impl Iterator<Item = &Subnet> {
        self.0.iter().filter(move |one| one.version() == version)
    }

    /// Returns the first subnet of a version. A bridge has no second one.
    pub(crate) fn first(&self, version: IpVersion) -> Option<&Subnet> {
        self.of(version).next()
    }

    pub(crate) fn has(&self, version: IpVersion) -> bool {
        self.first(version).is_some()
    }

    pub(crate) fn nets(&self) -> impl Iterator<Item = IpNet> {
        self.0.iter().map(|subnet| subnet.net)
    }

    /// Returns the subnets in the form of Docker's API.
    pub(crate) fn inspect(&self) -> Vec<IpamPool> {
        self.0.iter().map(Subnet::inspect).collect()
    }

    /// Checks that containers may choose the address `wanted`. Another container may still have it.
    ///
    /// # Errors
    /// The network assigns all addresses itself, or `wanted` is outside of its subnets. These messages
    /// are dockerd's.
    pub(crate) fn check_choice(&self, wanted: IpAddr) -> Result<(), Failure> {
        let version = IpVersion::of(wanted);
        if !self.has(version) {
            return Err(Failure::invalid(format!(
                "cannot use the address {wanted}: the network has no {version} addresses"
            )));
        }
        if !self.of(version).any(|subnet| subnet.subnet_given) {
            return Err(Failure::invalid(
                "user specified IP address is supported only when connecting to networks with user \
                 configured subnets",
            ));
        }
        if !self.of(version).any(|subnet| is_host(&subnet.net, wanted)) {
            return Err(Failure::invalid(format!(
                "no configured subnet or ip-range contain the IP address {wanted}"
            )));
        }
        Ok(())
    }

    /// Selects the addresses of a new endpoint on the network with the name `network`. Other endpoints have
    /// the addresses in `used`.
    pub(crate) fn assign(
        &self,
        network: &str,
        request: AddressRequest<'_>,
        mut used: BTreeSet<IpAddr>,
    ) -> Result<EndpointAddresses, Failure> {
        used.extend(self.0.iter().flat_map(Subnet::unassignable));
        let mut addresses = Vec::new();
        for version in IpVersion::BOTH {
            if !self.has(version) || version == IpVersion::V6 && request.without_ipv6 {
                continue;
            }
            let addr = match request.fixed.iter().find(|addr| version.has(**addr)) {
                Some(addr) if used.contains(addr) => {
                    let message = format!("Address {addr} already in use on network {network}");
                    return Err(Failure::new(ErrorKind::PermissionDenied, message));
                }
                Some(addr) => *addr,
                None => self.choose(version, request, &mut used)?,
            };
            let subnet = self.of(version).find(|subnet| subnet.net.contains(&addr));
            addresses.extend(subnet.map(|subnet| EndpointAddress {
                gateway:
                    Some(subnet.route_via.unwrap_or(subnet.gateway)).filter(|_| !request.internal),
                ..EndpointAddress::new(addr, subnet.net)
            }));
        }

        if addresses.is_empty() {
            return Err(Failure::invalid(format!(
                "network {network} has no IPv4 subnet, and IPv6 is off for the container or the host"
            )));
        }
        Ok(addresses.into_iter().collect())
    }

    /// Selects an address that the request does not fix. Adds avoided addresses of this version to `used`.
    fn choose(
        &self,
        version: IpVersion,
        request: AddressRequest<'_>,
        used: &mut BTreeSet<IpAddr>,
    ) -> Result<IpAddr, Failure> {
        for addr in request.former {
            let fits = |subnet: &Subnet| subnet.range.contains(addr) && is_host(&subnet.net, *addr);
            if self.of(version).any(fits) && !used.contains(addr) && !request.spared.contains(addr)
            {
                return Ok(*addr);
            }
        }

        let mut best = self.pick(version, used)?;
        for avoided in [request.spared, request.former_of_others] {
            used.extend(avoided.iter().filter(|addr| version.has(**addr)));
            best = self.pick(version, used).unwrap_or(best);
        }
        Ok(best)
    }

    /// Returns the lowest free address of the first subnet that has one.
    fn pick(&self, version: IpVersion, used: &BTreeSet<IpAddr>) -> Result<IpAddr, Failure> {
        let mut subnets = self.of(version);
        let found = subnets.find_map(|subnet| pick_address(&subnet.net, &subnet.range, used));
        found.ok_or_else(|| {
            let ranges = Vec::from_iter(self.of(version).map(|subnet| subnet.range.to_string()));
            let message = format!(
                "no available {version} addresses on this network's address pool {}",
                ranges.join(", ")
            );
            Failure::new(ErrorKind::Internal, message)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    pub(super) fn layout(nets: &[&str]) -> Layout {
        let subnet = |text: &&str| {
            let net: IpNet = text.parse().unwrap();
            let requested = RequestedSubnet {
                net: Some(net),
                ..RequestedSubnet::any(IpVersion::of(net.addr()))
            };
            requested.place(net)
        };
        Layout(nets.iter().map(subnet).collect())
    }

    fn ips(texts: &[&str]) -> Vec<IpAddr> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    fn assign(
        layout: &Layout,
        request: AddressRequest<'_>,
        used: &[&str],
    ) -> Result<Vec<IpAddr>, String> {
        let assigned = layout.assign("lan", request, ips(used).into_iter().collect());
        assigned
            .map(|all| all.ips().collect())
            .map_err(|failure| failure.message)
    }

    #[test]
    fn each_version_gets_its_fixed_or_its_lowest_free_address() {
        let both = layout(&["10.0.0.0/24", "fd00::/64"]);
        let any = AddressRequest::default();
        assert_eq!(
            assign(&both, any, &["fd00::2"]),
            Ok(ips(&["10.0.0.2", "fd00::3"]))
        );

        let request = AddressRequest {
            fixed: &ips(&["fd00::80"]),
            spared: &ips(&["10.0.0.2"]),
            ..any
        };
        assert_eq!(
            assign(&both, request, &[]),
            Ok(ips(&["10.0.0.3", "fd00::80"]))
        );
        assert!(
            assign(&both, request, &["fd00::80"])
                .unwrap_err()
                .contains("already in use")
        );
    }

    #[test]
    fn former_addresses_return_if_they_are_free_and_fit() {
        let both = layout(&["10.0.0.0/24", "fd00::/64"]);
        let former = ips(&["10.9.0.7", "10.0.0.1", "10.0.0.255", "10.0.0.7", "fd00::7"]);
        let request = AddressRequest {
            former: &former,
            former_of_others: &former,
            ..AddressRequest::default()
        };
        assert_eq!(
            assign(&both, request, &[]),
            Ok(ips(&["10.0.0.7", "fd00::7"]))
        );

        let request = AddressRequest {
            spared: &ips(&["fd00::7"]),
            ..request
        };
        assert_eq!(
            assign(&both, request, &["10.0.0.7"]),
            Ok(ips(&["10.0.0.2", "fd00::2"]))
        );
    }

    #[test]
    fn a_full_network_gives_away_former_addresses_before_fixed_ones() {
        let small = layout(&["10.0.0.0/29"]);
        let request = AddressRequest {
            spared: &ips(&["10.0.0.2"]),
            former_of_others: &ips(&["10.0.0.3"]),
            ..AddressRequest::default()
        };
        let mut used = vec!["10.0.0.5", "10.0.0.6"];
        for expected in ["10.0.0.4", "10.0.0.3", "10.0.0.2"] {
            assert_eq!(assign(&small, request, &used), Ok(ips(&[expected])));
            used.push(expected);
        }
    }

    #[test]
    fn a_container_without_ipv6_needs_an_ipv4_subnet() {
        let request = AddressRequest {
            without_ipv6: true,
            ..AddressRequest::default()
        };
        assert_eq!(
            assign(&layout(&["10.0.0.0/24", "fd00::/64"]), request, &[]),
            Ok(ips(&["10.0.0.2"]))
        );
        assert!(
            assign(&layout(&["fd00::/64"]), request, &[])
                .unwrap_err()
                .contains("IPv6 is off")
        );
    }

    #[test]
    fn subnets_are_filled_in_their_order() {
        let two = layout(&["fd00::/126", "fd01::/126"]);
        let any = AddressRequest::default();
        let used = ["fd00::2", "fd00::3", "fd01::2", "fd01::3"];
        assert_eq!(assign(&two, any, &used[..2]), Ok(ips(&["fd01::2"])));
        assert!(
            assign(&two, any, &used)
                .unwrap_err()
                .contains("no available IPv6")
        );
    }

    #[test]
    fn a_fixed_address_needs_a_subnet_of_the_user() {
        let mut six = layout(&["fd00::/64"]);
        let refusal = |layout: &Layout, addr: &str| {
            layout
                .check_choice(addr.parse().unwrap())
                .unwrap_err()
                .message
        };
        assert!(refusal(&six, "10.0.0.2").contains("no IPv4 addresses"));
        assert!(refusal(&six, "fd01::2").contains("no configured subnet"));
        six.0[0].subnet_given = false;
        assert!(refusal(&six, "fd00::2").contains("user configured subnets"));
    }
}
