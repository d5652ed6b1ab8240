//! Leads the first packet of a connection to a published port through the host's input rules.
//!
//! The kernel translates a destination before it chooses between input and forwarding, so input rules would never see
//! a published port. A connection from another machine therefore takes these steps:
//!
//! 1. The chain `hold` leaves its first packet untranslated, and the host's input chains judge it.
//! 2. The chain `detour` runs after them. It marks the packet with its link, sends a copy to `lo`, and drops the
//!    original before the kernel stores its connection.
//! 3. A filter on `lo` (`firewalls/input.rs`) hands the copy to that link, where it arrives again and is translated.
//!    Rules in `FORWARD` and `DOCKER-USER` see the right link, and all later packets go there directly.
//!
//! ## Design notes
//! - The packet's priority tells its step. Other programs overwrite marks on the way in, as wg-quick does, and choose
//!   routes by them. The mark exists only between the steps 2 and 3.
//! - The copy passes the host's output rules. These accept `lo` even where they refuse everything else.
//! - A host without a firewall takes the detour, too, so that a new firewall applies at once.
//! - A packet whose link has no filter goes on from step 1 to the companion's listener.

use std::collections::{BTreeMap, BTreeSet};

use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::nft::{
    Action, Chain, Datum, Field, Hook, Kind, Match, Purpose, Rule, Ruleset, Set, Values, Verdict,
};
use shoal_proto::spec::Protocol;

use super::host::{HostRules, SERVICE, SERVICE_KIND, unforwardable};
use super::mesh::{MeshBalancers, SERVED_PORTS};
use super::{discard, jump, names, protocol_number, service_key};

/// Priority of a packet that the input rules have yet to judge.
const HELD: u32 = 0x5348_0001;
/// Priority of the copy of a packet that they have admitted.
const ADMITTED: u32 = 0x5348_0002;
/// The mark of a copy has this value in the bits of `TAG_MASK`, and the index of a link in the others.
const TAG: u32 = 0x5300_0000;
const TAG_MASK: u32 = 0xff00_0000;
/// The last priority before the kernel stores a connection, which it does at `i32::MAX - 1` for IPv6.
const PRIORITY_LAST: i32 = i32::MAX - 2;

/// Set of the ports of containers.
const PORTS: &str = "published_ports";
/// Set of the ports that bypass the input rules.
const EXEMPT: &str = "exempt";
/// Set of the links that have a filter, and map from them to their marks.
const LINKS: &str = "detour_links";
const MARKS: &str = "detour_marks";

/// The facts about a host from which its detour is built.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Detour {
    /// Device group of the daemon's links.
    pub group: u32,
    /// The links to which a copy can return, with their marks.
    pub links: BTreeMap<String, u32>,
    /// Whether the host has input rules. Without them, the kernel also translates the packets of other links.
    pub has_firewall: bool,
    /// Ports that bypass the input rules.
    pub exempt: BTreeSet<(Protocol, u16)>,
}

/// Returns the mark of the copies that return to a link; `None` if its index is too large.
pub(crate) fn mark_of(index: u32) -> Option<u32> {
    (index & TAG_MASK == 0).then_some(TAG | index)
}

/// Returns a ruleset that only a kernel with the modules for copies accepts.
pub(crate) fn needs(version: IpVersion) -> Ruleset {
    let mut ruleset = Ruleset::new(version);
    let copy = Rule::new([], Action::CopyToLoopback);
    ruleset.chain("detour", Chain::regular(vec![copy]));
    ruleset
}

fn skip(condition: Match) -> Rule {
    Rule::new([condition], Action::Verdict(Verdict::Return))
}

fn is_port_in(set: &str) -> Match {
    Match::In(SERVICE.to_vec(), set.to_owned())
}

fn port_set(ports: impl Iterator<Item = (Protocol, u16)>) -> Set {
    let keys = ports.map(|(protocol, port)| service_key(protocol, port));
    Set::of(&SERVICE_KIND, keys)
}

impl HostRules {
    /// Returns the rule that precedes the translation of arriving connections.
    pub(super) fn to_arrivals(&self) -> Option<Rule> {
        self.detour.as_ref()?;
        Some(Rule::new([], jump("arrivals")))
    }

    /// Returns the rule that a copy has to pass before other programs read its mark.
    pub(super) fn to_returned(&self) -> Option<Rule> {
        self.detour.as_ref()?;
        Some(Rule::new([Match::Priority(ADMITTED)], jump("returned")))
    }

    pub(super) fn add_detour(&self, balancers: &MeshBalancers, ruleset: &mut Ruleset) {
        let Some(detour) = &self.detour else {
            return;
        };

        let ports = self.translated().map(|(port, _)| port);
        let ports = ports.filter(|port| !port.host_ip.is_loopback());
        let ports = ports.map(|port| (port.protocol, port.host_port));
        ruleset.set(PORTS, port_set(ports));
        let served = balancers.set(SERVED_PORTS, &SERVICE_KIND, Values::None);
        ruleset.set(SERVED_PORTS, served);
        ruleset.set(EXEMPT, port_set(detour.exempt.iter().copied()));
        ruleset.chain("arrivals", Chain::regular(self.arrivals(detour)));

        // Unlike `accept`, a translation that changes nothing keeps the packet from Docker's saved rules.
        let keep = Action::RedirectInto(self.version.unspecified(), 0);
        let hold = [Action::SetPriority(HELD), keep].map(|action| Rule::new([], action));
        ruleset.chain("hold", Chain::regular(hold.into()));
        detour.add_copies(ruleset);
    }

    /// Returns the rules that select the connections of other machines to published ports.
    fn arrivals(&self, detour: &Detour) -> Vec<Rule> {
        let mut rules = vec![
            skip(Match::Priority(ADMITTED)),
            skip(Match::InputGroup(detour.group)),
            skip(is_port_in(EXEMPT)),
        ];
        // An administrator's bridge may be the uplink, too, so only its own subnet counts as containers.
        for length in self.prefix_lengths() {
            let origin = vec![Field::SourceNetwork(length), Field::Input];
            rules.push(skip(Match::In(origin, names::subnets(length))));
        }
        if self.version == IpVersion::V6 {
            rules.extend(unforwardable());
        }
        if !detour.has_firewall {
            rules.push(skip(Match::NotIn(vec![Field::Input], LINKS.to_owned())));
        }

        let hold = |set| Rule::new([is_port_in(set), Match::LocalDestination], jump("hold"));
        rules.extend([PORTS, SERVED_PORTS].map(hold));
        rules
    }
}

impl Detour {
    /// Adds the chains that send and receive the copies.
    fn add_copies(&self, ruleset: &mut Ruleset) {
        let key = |name: &String| vec![Datum::Interface(name.clone())];
        let links = self.links.keys().map(key);
        ruleset.set(LINKS, Set::of(&[Kind::Interface], links));
        let marks = self.links.iter();
        let marks = marks.map(|(name, mark)| (key(name), vec![Datum::Mark(*mark)]));
        ruleset.set(MARKS, Set::map(&[Kind::Interface], &[Kind::Mark], marks));

        let is_tagged = Match::Mark {
            value: TAG,
            mask: TAG_MASK,
        };
        let mut returned = vec![
            // The link has lost its filter. The client repeats its packet, and the next comparison repairs the filter.
            discard([Match::Interface(Field::Input, "lo".to_owned())]),
            Rule::new([is_tagged], Action::ClearMark),
        ];
        if ruleset.version == IpVersion::V4 {
            // The kernel forbids to fragment a copy. A sender whose datagrams exceed the container's MTU would lose all.
            let is_udp = Match::Protocol(protocol_number(Protocol::Udp));
            returned.push(Rule::new([is_udp], Action::AllowFragments));
        }
        ruleset.chain("returned", Chain::regular(returned));

        // A kernel that cannot copy would refuse the whole table.
        if self.links.is_empty() {
            return;
        }
        let has_filter = Match::In(vec![Field::Input], LINKS.to_owned());
        let admitted = vec![Rule::new(
            [Match::Priority(HELD), has_filter],
            jump("detour"),
        )];
        let chain = Chain::base(Purpose::Filter, Hook::Input, PRIORITY_LAST, admitted);
        ruleset.chain("admitted", chain);

        let steps = [
            Action::MarkPacketBy(vec![Field::Input], MARKS.to_owned()),
            Action::SetPriority(ADMITTED),
            Action::CopyToLoopback,
            Action::Verdict(Verdict::Drop),
        ];
        let rules = steps.map(|action| Rule::new([], action));
        ruleset.chain("detour", Chain::regular(rules.into()));
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;

    use super::*;
    use crate::rules::mesh::{MeshPort, table};
    use crate::types::PublishedPort;

    fn ruleset(detour: Detour) -> Ruleset {
        let container = |host_ip: [u8; 4], host_port| {
            let port = PublishedPort {
                host_ip: host_ip.into(),
                host_port,
                container_port: 80,
                protocol: Protocol::Tcp,
                follows_network: false,
                is_routed: false,
            };
            (port, IpAddr::from([172, 17, 0, 2]))
        };
        let service = MeshPort {
            published: 30000,
            backends: vec![([247, 0, 0, 5], 80).into()],
            ..MeshPort::default()
        };
        let rules = HostRules {
            published: vec![container([0; 4], 8080), container([127, 0, 0, 1], 8081)],
            mesh: table([service]),
            detour: Some(detour),
            ..HostRules::default()
        };
        rules.ruleset(&mut Default::default(), &mut Default::default())
    }

    fn lines(ruleset: &Ruleset, chain: &str) -> Vec<String> {
        let rules = ruleset.chains[chain].rules.iter();
        rules.map(|rule| rule.to_text(ruleset.version)).collect()
    }

    #[test]
    fn the_ports_of_containers_and_services_wait_for_the_input_rules() {
        let ruleset = ruleset(Detour {
            group: 7,
            links: [("eth0".to_owned(), mark_of(2).unwrap())].into(),
            has_firewall: true,
            exempt: [(Protocol::Udp, 53)].into(),
        });
        for (set, port) in [
            (PORTS, (Protocol::Tcp, 8080)),
            (SERVED_PORTS, (Protocol::Tcp, 30000)),
            (EXEMPT, (Protocol::Udp, 53)),
        ] {
            assert_eq!(*ruleset.sets[set], port_set([port].into_iter()), "{set}");
        }

        let chains = ["prerouting", "arrivals", "hold", "admitted", "detour"];
        assert_eq!(
            chains.map(|chain| lines(&ruleset, chain)).concat(),
            [
                "jump arrivals",
                "fib daddr type local jump ports",
                "meta priority 0x53480002 return",
                "iifgroup 7 return",
                "meta l4proto . th dport @exempt return",
                "meta l4proto . th dport @published_ports fib daddr type local jump hold",
                "meta l4proto . th dport @mesh_served fib daddr type local jump hold",
                "meta priority set 0x53480001",
                "dnat to ip daddr & 255.255.255.255 | 0.0.0.0",
                "meta priority 0x53480001 iifname @detour_links jump detour",
                "meta mark set iifname map @detour_marks",
                "meta priority set 0x53480002",
                "dup to 127.0.0.1 device \"lo\"",
                "drop",
            ]
        );
    }

    #[test]
    fn a_link_without_a_filter_needs_the_companion_only_behind_a_firewall() {
        for has_firewall in [false, true] {
            let ruleset = ruleset(Detour {
                has_firewall,
                ..Detour::default()
            });
            let text = ruleset.to_text("shoal");
            let is_translated = text.contains("iifname != @detour_links return");
            assert_eq!(is_translated, !has_firewall, "{text}");
            assert!(!text.contains("dup to"), "{text}");
        }
    }
}
