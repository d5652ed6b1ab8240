//! Finds the addresses of the host on which a port with scopes is open.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::address::{self, Address};
use shoal_engine_sys::netlink::{NetlinkSocket, link};
use shoal_proto::spec::PortScope;

use crate::error::Result;

#[derive(Debug, Default)]
pub(crate) struct HostAddresses {
    addresses: Vec<Address>,
    /// Indexes of the links that the scopes name.
    links: BTreeMap<String, u32>,
}

impl HostAddresses {
    /// Reads the facts that these scopes need.
    pub(crate) fn read<'a>(
        route: &mut NetlinkSocket,
        scopes: impl IntoIterator<Item = &'a PortScope>,
    ) -> Result<Self> {
        let scopes = BTreeSet::from_iter(scopes);
        let mut found = Self::default();
        if scopes.is_empty() {
            return Ok(found);
        }

        for version in IpVersion::BOTH {
            found.addresses.extend(address::list(route, version)?);
        }
        for scope in scopes {
            if let PortScope::Interface(name) = scope
                && let Some(link) = link::find(route, name)?
            {
                found.links.insert(name.clone(), link.index);
            }
        }
        Ok(found)
    }

    /// Returns the addresses in any of the scopes.
    pub(crate) fn select(&self, scopes: &[PortScope]) -> BTreeSet<IpAddr> {
        let mut selected = BTreeSet::new();
        for scope in scopes {
            let is_in = |own: &&Address| match scope {
                PortScope::Subnet(subnet) => subnet.contains(&own.addr),
                PortScope::Interface(name) => self.links.get(name) == Some(&own.link),
            };
            selected.extend(self.addresses.iter().filter(is_in).map(|own| own.addr));

            // The host has all addresses of 127.0.0.0/8, but lists only the first.
            if let PortScope::Subnet(subnet) = scope
                && subnet.prefix_len() == 32
                && subnet.addr().is_loopback()
            {
                selected.insert(subnet.addr());
            }
        }

        // A socket on a link-local address would have to name its link.
        selected.retain(|addr| !matches!(addr, IpAddr::V6(addr) if addr.is_unicast_link_local()));
        selected
    }
}

#[cfg(test)]
mod tests {
    use ipnet::IpNet;

    use super::*;

    #[test]
    fn scopes_select_by_subnet_and_by_interface() {
        let own = [
            (1, "127.0.0.1/8"),
            (2, "203.0.113.7/24"),
            (3, "10.1.0.7/24"),
            (3, "fd01::7/64"),
            (3, "fe80::7/64"),
        ];
        let host = HostAddresses {
            addresses: own
                .map(|(link, net)| Address::new(link, net.parse::<IpNet>().unwrap()))
                .into(),
            links: [("eth1".to_owned(), 3)].into(),
        };

        for (scopes, expected) in [
            ("10.0.0.0/8", "10.1.0.7"),
            ("eth1", "10.1.0.7 fd01::7"),
            ("127.0.0.1 fd00::/8", "127.0.0.1 fd01::7"),
            ("127.0.0.53", "127.0.0.53"),
            ("10.1.0.8 wg0", ""),
        ] {
            let scopes = Vec::from_iter(
                scopes
                    .split(' ')
                    .map(|text| PortScope::parse(text).unwrap()),
            );
            let found = Vec::from_iter(host.select(&scopes).iter().map(IpAddr::to_string));
            assert_eq!(found.join(" "), expected);
        }
    }
}
