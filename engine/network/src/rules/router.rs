//! nftables rules of the router between the host and the routing mesh.

use std::net::Ipv4Addr;

use ipnet::Ipv4Net;
use shoal_engine_sys::nft::{Action, Chain, Field, Hook, Match, Purpose, Rule, Ruleset};

use super::{PRIORITY_DESTINATION, PRIORITY_FILTER, PRIORITY_SOURCE, accept, discard};

/// The addresses by which a host knows the routing mesh. They are reserved (RFC 1112), so no machine of a
/// site has one.
pub const ALIASES: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(247, 0, 0, 0), 8);
/// Names of the router's links.
pub const HOST_LINK: &str = "host";
pub const MESH_LINK: &str = "mesh";

/// Returns the alias of an address of the routing mesh. Only the first byte differs.
pub fn alias(addr: Ipv4Addr) -> Ipv4Addr {
    ALIASES.network() | (addr & ALIASES.hostmask())
}

/// Returns the rules of a router with the address `own` in the mesh. Containers cannot open connections
/// through the router.
pub fn ruleset(own: Ipv4Addr) -> Ruleset {
    let from_host = || Match::Interface(Field::Input, HOST_LINK.to_owned());
    let to_mesh = Match::Interface(Field::Output, MESH_LINK.to_owned());
    let real = Action::RedirectInto((own & ALIASES.netmask()).into(), ALIASES.prefix_len());

    let mut ruleset = Ruleset::default();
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

    let rules = vec![Rule::new([to_mesh], Action::Masquerade)];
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
    fn the_router_restores_the_first_byte_of_an_alias() {
        let own = Ipv4Addr::new(172, 30, 255, 2);
        assert_eq!(alias(own), Ipv4Addr::new(247, 30, 255, 2));
        crate::golden::check("router.nft", &ruleset(own).to_text("shoal"));
    }
}
