//! The subnets of an overlay network, and the rule that gives each endpoint its IPv6 address.
//!
//! ## Design notes
//! Only IPv4 addresses are allocated, and they identify the endpoints. The IPv4 subnets are laid end to end,
//! and the position of an address in this row is added to the IPv6 subnet: 10.0.1.5 of 10.0.1.0/24 is
//! `fd00:1::5` of `fd00:1::/64`. So IPv6 needs no allocator, and adds nothing to tasks and assignments.

use std::net::{Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use serde::{Deserialize, Serialize};

/// Smallest MTU in bytes of a link with IPv6 (RFC 8200). Below it, the kernel turns IPv6 off.
pub const SMALLEST_IPV6_MTU: u32 = 1280;

/// An IPv4 subnet of an overlay network.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Subnet {
    pub subnet: Ipv4Net,
    pub gateway: Ipv4Addr,
}

/// All subnets of an overlay network. They share one Ethernet segment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Subnets<'a> {
    pub first: Subnet,
    pub further: &'a [Subnet],
    /// `None` if the network has only IPv4.
    pub ipv6: Option<Ipv6Net>,
}

impl<'a> Subnets<'a> {
    /// Returns the IPv4 subnets in the order in which they are used.
    pub fn ipv4(self) -> impl Iterator<Item = Subnet> + Clone + 'a {
        std::iter::once(self.first).chain(self.further.iter().copied())
    }

    /// Returns the address with the prefix length of its subnet; `None` if no subnet contains it.
    pub fn with_prefix(self, addr: Ipv4Addr) -> Option<Ipv4Net> {
        let own = self.ipv4().find(|one| one.subnet.contains(&addr))?;
        Ipv4Net::new(addr, own.subnet.prefix_len()).ok()
    }

    /// Returns the IPv6 address of the endpoint with this IPv4 address, with its prefix length.
    pub fn ipv6_of(self, addr: Ipv4Addr) -> Option<Ipv6Net> {
        let ipv6 = self.ipv6?;
        let (start, own) = self.starts().find(|(_, one)| one.contains(&addr))?;
        let position = start + u128::from(addr.to_bits() - own.network().to_bits());
        let found = Ipv6Addr::from(ipv6.network().to_bits().checked_add(position)?);
        let found = Ipv6Net::new(found, ipv6.prefix_len()).ok()?;
        ipv6.contains(&found.addr()).then_some(found)
    }

    /// Returns the IPv4 address that leads to this IPv6 address, if any does.
    pub fn ipv4_of(self, addr: Ipv6Addr) -> Option<Ipv4Addr> {
        let ipv6 = self.ipv6.filter(|subnet| subnet.contains(&addr))?;
        let position = addr.to_bits() - ipv6.network().to_bits();
        let mut starts = self.starts();
        let (start, own) = starts.find(|(start, one)| position < start + size(*one))?;
        let offset = u32::try_from(position - start).ok()?;
        Some(Ipv4Addr::from(own.network().to_bits() + offset))
    }

    /// Returns each IPv4 subnet with the position of its first address.
    fn starts(self) -> impl Iterator<Item = (u128, Ipv4Net)> + 'a {
        self.ipv4().scan(0, |next, one| {
            let start = *next;
            *next += size(one.subnet);
            Some((start, one.subnet))
        })
    }
}

fn size(subnet: Ipv4Net) -> u128 {
    1 << (32 - subnet.prefix_len())
}

/// Returns the longest prefix of an IPv6 subnet that has an address for each address of these subnets.
pub fn longest_ipv6_prefix(ipv4: impl IntoIterator<Item = Ipv4Net>) -> u8 {
    let total: u128 = ipv4.into_iter().map(size).sum();
    128 - total.next_power_of_two().ilog2() as u8
}

/// Returns whether two subnets have an address in common.
pub fn overlap(one: &(impl Into<IpNet> + Copy), other: &(impl Into<IpNet> + Copy)) -> bool {
    let one: IpNet = (*one).into();
    let other: IpNet = (*other).into();
    one.contains(&other.network()) || other.contains(&one.network())
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn subnet(text: &str) -> Subnet {
        let subnet: Ipv4Net = text.parse().unwrap();
        let gateway = subnet.hosts().next().unwrap();
        Subnet { subnet, gateway }
    }

    fn row<'a>(all: &'a [Subnet], ipv6: &str) -> Subnets<'a> {
        Subnets {
            first: all[0],
            further: &all[1..],
            ipv6: ipv6.parse().ok(),
        }
    }

    #[test]
    fn an_ipv6_address_has_the_position_of_the_ipv4_address() {
        let all = [subnet("10.0.9.0/24"), subnet("10.0.1.16/28")];
        for (ipv6, addr, expected) in [
            ("fd00:1::/64", "10.0.9.5", Some("fd00:1::5/64")),
            ("fd00:1::/64", "10.0.1.18", Some("fd00:1::102/64")),
            ("fd00:1::/64", "10.0.1.2", None),
            ("fd00:1::/120", "10.0.1.18", None),
            ("", "10.0.9.5", None),
        ] {
            let found = row(&all, ipv6).ipv6_of(addr.parse().unwrap());
            assert_eq!(found.map(|one| one.to_string()).as_deref(), expected);
        }
    }

    #[test]
    fn an_address_has_the_prefix_of_its_own_subnet() {
        let all = [subnet("10.0.9.0/24"), subnet("10.0.1.16/28")];
        let found = row(&all, "").with_prefix([10, 0, 1, 18].into());
        assert_eq!(found, "10.0.1.18/28".parse().ok());
        assert_eq!(row(&all, "").with_prefix([10, 0, 1, 2].into()), None);
    }

    proptest! {
        #[test]
        fn the_addresses_of_both_families_form_pairs(
            lengths in prop::collection::vec(24u8..=29, 1..4),
        ) {
            let named = |(index, length)| subnet(&format!("10.{}.0.0/{length}", 9 - index));
            let all: Vec<_> = lengths.into_iter().enumerate().map(named).collect();
            let length = longest_ipv6_prefix(all.iter().map(|one| one.subnet));
            let subnets = row(&all, &format!("fd00::/{length}"));
            for addr in all.iter().flat_map(|one| one.subnet.hosts()) {
                let ipv6 = subnets.ipv6_of(addr).unwrap();
                prop_assert_eq!(subnets.ipv4_of(ipv6.addr()), Some(addr));
            }

            let last = all[all.len() - 1].subnet.broadcast();
            let beyond = subnets.ipv6_of(last).unwrap().addr().to_bits() + 1;
            prop_assert_eq!(subnets.ipv4_of(beyond.into()), None);
            prop_assert_eq!(row(&all, &format!("fd00::/{}", length + 1)).ipv6_of(last), None);
        }
    }
}
