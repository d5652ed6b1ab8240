//! The host's rules that accept plain VXLAN packets only from nodes of the cluster.
//!
//! ## Design notes
//! - The kernel's VXLAN socket takes packets from any sender. A node counts as a member while it has an endpoint
//!   on a plain network of this node, so the rules need no list of their own from the managers.
//! - The packets of members pass one rule with one lookup. Only those of strangers are compared with each VNI,
//!   which leaves the VXLAN devices of other programs alone.
//! - A forged source address passes. Only encryption proves the sender.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnet::IpNet;
use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::nft::{
    Action, Chain, Datum, Field, Hook, Kind, Match, Purpose, Rule, Ruleset, Set, Verdict,
};
use shoal_proto::id::NetworkId;
use shoal_proto::spec::Protocol;

use super::{PRIORITY_FILTER, accept, discard, protocol_number};

/// The VNI of the probes between nodes. The allocator gives networks the identifiers above this one.
pub(crate) const PROBE_VNI: u32 = 4095;

const NODES: &str = "overlay_nodes";
const LOST: &str = "overlay_lost";
const FORMER_OWNERS: &str = "overlay_former_owners";
const SENDERS: &str = "overlay_senders";

/// The senders that one network needs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Senders {
    pub vni: u32,
    /// Underlay addresses of the other nodes. An encrypted network has none.
    pub nodes: imbl::OrdSet<IpAddr>,
    pub is_encrypted: bool,
    /// Lost nodes, each with an address that the cluster has taken back from it.
    pub former_owners: BTreeSet<(IpAddr, std::net::Ipv4Addr)>,
}

/// The overlay networks of this node with their senders.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Members {
    /// IP version of the underlay.
    pub version: IpVersion,
    /// The data path port.
    pub port: u16,
    pub networks: BTreeMap<NetworkId, Senders>,
}

impl Members {
    /// Returns the sets and chains for the host's table. `group` is the device group of the daemon's links, and
    /// `trusted` has further subnets whose packets are accepted.
    pub(crate) fn ruleset(&self, group: u32, trusted: &[IpNet]) -> Ruleset {
        let mut ruleset = Ruleset::new(self.version);
        if self.networks.is_empty() {
            return ruleset;
        }

        let nodes = self.networks.values().flat_map(|network| &network.nodes);
        let nodes = nodes.filter(|addr| IpVersion::of(**addr) == self.version);
        let keys = nodes.map(|addr| vec![Datum::Address(*addr)]);
        ruleset.set(NODES, Set::of(&[Kind::Address], keys));
        ruleset.chain(SENDERS, Chain::regular(self.judge_senders(group, trusted)));

        let vxlan = Match::Port(protocol_number(Protocol::Udp), self.port);
        let judge = Action::Verdict(Verdict::Jump(SENDERS.to_owned()));
        let mut input = Vec::from_iter(self.drop_former_owners(false, &mut ruleset));
        input.push(Rule::new([vxlan.clone()], judge));
        ruleset.chain("overlay_input", filter(Hook::Input, input));

        // A container's packet would be masqueraded, and other nodes would take it for one of this node.
        // Answers of published ports are no such packets.
        let leaving = |more: Match| [vxlan.clone(), Match::InputGroup(group), more];
        let exempt = self.sources(trusted).chain([Match::Translated]);
        let mut forward = Vec::from_iter(exempt.map(leaving).map(accept));
        forward.push(discard(leaving(Match::NotOutputGroup(group))));
        ruleset.chain("overlay_forward", filter(Hook::Forward, forward));
        ruleset
    }

    /// Returns the rules for the tunnel's namespace, where only peers can send.
    pub(crate) fn tunnel_ruleset(&self) -> Ruleset {
        let mut ruleset = Ruleset::new(IpVersion::V4);
        if let Some(rule) = self.drop_former_owners(true, &mut ruleset) {
            ruleset.chain("overlay_input", filter(Hook::Input, vec![rule]));
        }
        ruleset
    }

    /// Adds the chain that drops the frames of former owners, and returns the rule that leads to it. A MAC address
    /// ends with its IPv4 address, which no other network has.
    fn drop_former_owners(&self, is_encrypted: bool, ruleset: &mut Ruleset) -> Option<Rule> {
        let networks = self
            .networks
            .values()
            .filter(|one| one.is_encrypted == is_encrypted);
        let owners = networks.flat_map(|network| &network.former_owners);
        let owners = Vec::from_iter(owners.filter(|(node, _)| ruleset.version.has(*node)));
        if owners.is_empty() {
            return None;
        }

        let bits = ruleset.version.bits();
        let rules = owners.iter().map(|(node, addr)| {
            discard([
                Match::Subnet(Field::Source, *node, bits),
                Match::FrameSource(addr.octets()),
            ])
        });
        ruleset.chain(FORMER_OWNERS, Chain::regular(rules.collect()));
        let nodes = owners.iter().map(|(node, _)| vec![Datum::Address(*node)]);
        ruleset.set(LOST, Set::of(&[Kind::Address], nodes));

        let vxlan = Match::Port(protocol_number(Protocol::Udp), self.port);
        let is_lost = Match::In(vec![Field::Source], LOST.to_owned());
        Some(Rule::new(
            [vxlan, is_lost],
            Action::Verdict(Verdict::Jump(FORMER_OWNERS.to_owned())),
        ))
    }

    fn sources<'a>(&'a self, subnets: &'a [IpNet]) -> impl Iterator<Item = Match> + 'a {
        let own = subnets
            .iter()
            .filter(|subnet| self.version.has(subnet.addr()));
        own.map(|subnet| Match::Subnet(Field::Source, subnet.network(), subnet.prefix_len()))
    }

    fn judge_senders(&self, group: u32, trusted: &[IpNet]) -> Vec<Rule> {
        // A container can send with the address of a node.
        let is_node = Match::In(vec![Field::Source], NODES.to_owned());
        let nodes = accept([is_node, Match::NotInputGroup(group)]);
        let members =
            std::iter::once(nodes).chain(self.sources(trusted).map(|source| accept([source])));

        let vnis = BTreeSet::from_iter(self.networks.values().map(|network| network.vni));
        let strangers = vnis.into_iter().map(|vni| discard([Match::Vni(vni)]));

        // The last rule takes probes, and fragments of IPv6 that end before their VNI.
        let others = [accept([Match::NotVni(PROBE_VNI)]), discard([])];
        members.chain(strangers).chain(others).collect()
    }
}

fn filter(hook: Hook, rules: Vec<Rule>) -> Chain {
    Chain::base(Purpose::Filter, hook, PRIORITY_FILTER, rules)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn members(version: IpVersion) -> Members {
        let network = |vni: u32, nodes: &[&str]| {
            let nodes = nodes
                .iter()
                .map(|addr| addr.parse::<IpAddr>().unwrap())
                .collect();
            (
                NetworkId::from_bits(vni.into()),
                Senders {
                    vni,
                    nodes,
                    is_encrypted: false,
                    former_owners: BTreeSet::new(),
                },
            )
        };
        let networks = [
            network(4096, &["192.0.2.2", "192.0.2.3", "2001:db8::4"]),
            network(4097, &["192.0.2.2"]),
            network(4098, &[]),
        ];
        Members {
            version,
            port: 4789,
            networks: networks.into(),
        }
    }

    #[test]
    fn the_rules_name_only_addresses_of_the_underlays_version() {
        let trusted = ["198.51.100.7/24", "2001:db8:1::/48"].map(|text| text.parse().unwrap());
        let text =
            IpVersion::BOTH.map(|version| members(version).ruleset(7, &trusted).to_text("shoal"));
        crate::golden::check("host-members.nft", &text.concat());
    }

    #[test]
    fn a_host_without_overlay_networks_has_no_rules() {
        assert!(Members::default().ruleset(7, &[]).is_empty());
    }
}
