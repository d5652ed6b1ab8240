//! nftables rules of the router between the host and the routing mesh.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::{IpNet, Ipv4Net, Ipv6Net};
use shoal_engine_sys::ip::{IpVersion, number};
use shoal_engine_sys::nft::{Action, Chain, Field, Hook, Match, Purpose, Rule, Ruleset};

use super::{PRIORITY_DESTINATION, PRIORITY_FILTER, PRIORITY_SOURCE, accept, discard};

/// The addresses by which a host knows the routing mesh. They are reserved (RFC 1112), so no machine of a
/// site has one.
pub const ALIASES: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(247, 0, 0, 0), 8);
/// The aliases of a mesh with IPv6: a private prefix (RFC 4193) that spells "shoal".
pub const ALIASES_IPV6: Ipv6Net =
    Ipv6Net::new_assert(Ipv6Addr::new(0xfd73, 0x686f, 0x616c, 0x247, 0, 0, 0, 0), 96);
/// Names of the router's links.
pub const HOST_LINK: &str = "host";
pub const MESH_LINK: &str = "mesh";

pub fn aliases(version: IpVersion) -> IpNet {
    match version {
        IpVersion::V4 => ALIASES.into(),
        IpVersion::V6 => ALIASES_IPV6.into(),
    }
}

/// Returns the alias of an address of the routing mesh. Only the prefix differs.
pub fn alias(addr: IpAddr) -> IpAddr {
    let version = IpVersion::of(addr);
    let all = aliases(version);
    version.address(number(all.network()) | (number(addr) & number(all.hostmask())))
}

/// Returns the rules of a router with the address `own` in the mesh. Containers cannot open connections
/// through the router.
pub fn ruleset(own: IpAddr) -> Ruleset {
    let version = IpVersion::of(own);
    let aliases = aliases(version);
    let from_host = || Match::Interface(Field::Input, HOST_LINK.to_owned());
    let prefix = version.address(number(own) & number(aliases.netmask()));
    let real = Action::RedirectInto(prefix, aliases.prefix_len());

    let mut ruleset = Ruleset::new(version);
    let rules = vec![Rule::new([from_host()], real)];
    ruleset.chain(
        "prerouting",
        Chain::base(Purpose::Nat, Hook::Prerouting, PRIORITY_DESTINATION, rules),
    );

    let rules = vec![
        accept([Match::Established]),
        accept([from_host(), Match::Translated]),
        discard([]),
    ];
    ruleset.chain(
        "forward",
        Chain::base(Purpose::Filter, Hook::Forward, PRIORITY_FILTER, rules),
    );

    // The host has replaced the source by its own alias, unless the task is to see the client.
    let hidden = [
        Match::Interface(Field::Output, MESH_LINK.to_owned()),
        Match::Subnet(Field::Source, aliases.network(), aliases.prefix_len()),
    ];
    let rules = vec![Rule::new(hidden, Action::Masquerade)];
    ruleset.chain(
        "postrouting",
        Chain::base(Purpose::Nat, Hook::Postrouting, PRIORITY_SOURCE, rules),
    );
    ruleset
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_router_restores_the_prefix_of_an_alias() {
        for (own, expected, golden) in [
            ("172.30.255.2", "247.30.255.2", "router.nft"),
            ("fd01:2::102", "fd73:686f:616c:247::102", "router-ipv6.nft"),
        ] {
            let own = own.parse().unwrap();
            assert_eq!(alias(own).to_string(), expected);
            crate::golden::check(golden, &ruleset(own).to_text("shoal"));
        }
    }
}
