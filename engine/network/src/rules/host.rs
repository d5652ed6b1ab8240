//! nftables rules of the host: forwarding between bridges, published ports and the routing mesh.
//!
//! Networks are elements of sets. The number of rules, and the cost of a new network and of a packet,
//! therefore do not depend on the number of networks.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::nft::{
    Action, Chain, Datum, Field, Hook, Kind, Match, Purpose, Rule, Ruleset, Set, Value, Verdict,
};
use shoal_host::options::PacketMark;
use shoal_proto::spec::Protocol;

use super::bridge_sets::BridgeSets;
use super::detour::Detour;
use super::mesh::{MeshBalancers, MeshTable};
use super::{
    PRIORITY_DESTINATION, PRIORITY_FILTER, PRIORITY_RAW, PRIORITY_SOURCE, accept, discard, jump,
    names, service_key,
};
use crate::addresses::gateway_mode::GatewayMode;
use crate::types::PublishedPort;

/// Data from which the host's rules for one IP version are built.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct HostRules {
    pub version: IpVersion,
    pub bridges: Vec<BridgeRules>,
    /// Published ports, each with the address of its container. All addresses have the version of the rules.
    pub published: Vec<(PublishedPort, IpAddr)>,
    /// Ports of the host whose clients of this version the companion may relay to containers.
    pub relayed: BTreeSet<(Protocol, u16)>,
    /// Whether the companion listens on the published IPv4 ports.
    pub proxy: bool,
    /// Name of the host's link to the routing mesh, and the mesh's subnets; `None` if the host is not connected.
    pub ingress: Option<(String, Vec<IpNet>)>,
    pub mesh: MeshTable,
    /// Number that selects the first backend of each port of the routing mesh.
    pub rotation: u64,
    /// Whether the kernel has loaded `br_netfilter`, which applies the rules inside of bridges, too.
    pub bridge_netfilter: bool,
    /// Whether the host has Docker's rules for published ports. Saved copies of them lead to containers that are gone.
    pub has_docker_rules: bool,
    /// Mark of packets that may enter all networks except internal ones.
    pub accepted_mark: Option<PacketMark>,
    /// `None` if published ports bypass the host's input rules.
    pub detour: Option<Detour>,
}

/// Settings of a local network's bridge that affect the rules.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BridgeRules {
    /// Name of the bridge's link.
    pub link: String,
    /// `None` if the network has only addresses of the other IP version.
    pub subnet: Option<IpNet>,
    /// Whether the network is cut off from the outside.
    pub internal: bool,
    pub mode: GatewayMode,
    /// Whether containers on the network can reach each other.
    pub icc: bool,
    /// Whether packets that leave the network carry the host's address instead of the container's.
    pub masquerade: bool,
    /// The host's address that they carry; `None` selects that of the link through which they leave.
    pub source: Option<IpAddr>,
}

impl BridgeRules {
    /// Returns whether the host replaces the source of packets that leave the network.
    pub(super) fn hides_containers(&self) -> bool {
        self.masquerade && !self.internal && self.mode != GatewayMode::Routed
    }

    fn chosen_source(&self) -> Option<Rule> {
        let subnet = self.subnet.filter(|_| self.hides_containers())?;
        let leaving = [
            Match::Subnet(Field::Source, subnet.network(), subnet.prefix_len()),
            Match::NotInterface(Field::Output, self.link.clone()),
        ];
        Some(Rule::new(leaving, Action::SendFrom(self.source?)))
    }
}

pub(super) const SERVICE: [Field; 2] = [Field::Protocol, Field::Port];
pub(super) const SERVICE_KIND: [Kind; 2] = [Kind::Protocol, Kind::Port];
const ENDPOINT_KIND: [Kind; 2] = [Kind::Address, Kind::Port];

fn link(name: &str) -> Datum {
    Datum::Interface(name.to_owned())
}

fn loopback(version: IpVersion, field: Field) -> Match {
    match version {
        IpVersion::V4 => Match::Subnet(field, Ipv4Addr::new(127, 0, 0, 0).into(), 8),
        IpVersion::V6 => Match::Subnet(field, Ipv6Addr::LOCALHOST.into(), 128),
    }
}

/// Returns the rules that leave IPv6 connections to the companion if the kernel cannot forward them: those to the
/// loopback address, and those from a link-local address.
pub(super) fn unforwardable() -> [Rule; 2] {
    let link_local = Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0);
    [
        accept([loopback(IpVersion::V6, Field::Destination)]),
        accept([Match::Subnet(Field::Source, link_local.into(), 10)]),
    ]
}

impl HostRules {
    /// Returns the nftables rules. The ruleset is empty if the host needs no rules. `sets` and `balancers`
    /// have the parts of the call before.
    pub fn ruleset(&self, sets: &mut BridgeSets, balancers: &mut MeshBalancers) -> Ruleset {
        sets.update(&self.bridges);
        if self.bridges.is_empty() && self.mesh.is_empty() && self.ingress.is_none() {
            return Ruleset::new(self.version);
        }

        let mut ruleset = self.mesh(balancers);
        self.ports(&mut ruleset);
        self.translation(sets, &mut ruleset);
        self.add_detour(balancers, &mut ruleset);
        self.forwarding(sets, &mut ruleset);
        Self::isolation(sets, &mut ruleset);
        self.close_relays(sets, &mut ruleset);
        ruleset
    }

    /// Keeps internal networks from the companion, which would pass their connections to other networks.
    fn close_relays(&self, sets: &BridgeSets, ruleset: &mut Ruleset) {
        let closed = sets.set(names::CLOSED, &[Kind::Interface]);
        if closed.elements.is_empty() || self.relayed.is_empty() {
            return;
        }

        ruleset.set(names::CLOSED, closed);
        let keys = self
            .relayed
            .iter()
            .map(|(protocol, port)| service_key(*protocol, *port));
        ruleset.set("relays", Set::of(&SERVICE_KIND, keys));
        let rule = discard([
            Match::In(vec![Field::Input], names::CLOSED.to_owned()),
            Match::In(SERVICE.to_vec(), "relays".to_owned()),
        ]);
        ruleset.chain(
            "to_relays",
            Chain::base(Purpose::Filter, Hook::Input, PRIORITY_FILTER, vec![rule]),
        );
    }

    /// Drops the packets that isolated networks send to the host.
    fn isolation(sets: &BridgeSets, ruleset: &mut Ruleset) {
        let isolated = sets.set(names::ISOLATED, &[Kind::Interface]);
        if isolated.elements.is_empty() {
            return;
        }

        ruleset.set(names::ISOLATED, isolated);
        let rule = discard([Match::In(vec![Field::Input], names::ISOLATED.to_owned())]);
        ruleset.chain(
            "from_isolated",
            Chain::base(Purpose::Filter, Hook::Input, PRIORITY_FILTER, vec![rule]),
        );
    }

    /// Returns the published ports that have a port of the host.
    pub(super) fn translated(&self) -> impl Iterator<Item = &(PublishedPort, IpAddr)> {
        self.published.iter().filter(|(port, _)| !port.is_routed)
    }

    fn ports(&self, ruleset: &mut Ruleset) {
        let backend = |port: &PublishedPort, addr: IpAddr| {
            vec![Datum::Address(addr), Datum::Port(port.container_port)]
        };

        let (everywhere, somewhere): (Vec<_>, Vec<_>) = self
            .translated()
            .partition(|(port, _)| port.host_ip.is_unspecified());

        let everywhere = everywhere.into_iter().map(|(port, addr)| {
            (
                service_key(port.protocol, port.host_port),
                backend(port, *addr),
            )
        });

        ruleset.set(
            "published",
            Set::map(&SERVICE_KIND, &ENDPOINT_KIND, everywhere),
        );

        let somewhere = somewhere.into_iter().map(|(port, addr)| {
            let mut key = vec![Datum::Address(port.host_ip)];
            key.extend(service_key(port.protocol, port.host_port));
            (key, backend(port, *addr))
        });

        let key = [Kind::Address, Kind::Protocol, Kind::Port];
        ruleset.set("published_at", Set::map(&key, &ENDPOINT_KIND, somewhere));
        let at = vec![Field::Destination, Field::Protocol, Field::Port];
        let mut rules = Vec::from_iter(self.relayed(ruleset));
        match self.version {
            IpVersion::V4 => rules.extend(self.proxy.then(|| self.relayed_loopback(ruleset))),
            IpVersion::V6 => rules.extend(unforwardable()),
        }
        rules.extend([
            Rule::new([], Action::RedirectBy(at, "published_at".to_owned())),
            Rule::new(
                [],
                Action::RedirectBy(SERVICE.to_vec(), "published".to_owned()),
            ),
            Rule::new([], Action::Lookup(SERVICE.to_vec(), "mesh".to_owned())),
        ]);
        ruleset.chain("ports", Chain::regular(rules));
    }

    /// Returns the rule that leaves connections to loopback addresses to the companion, as dockerd leaves them to its
    /// proxy. Translated packets would not use `lo`, so the host's firewall would refuse or overlook them.
    fn relayed_loopback(&self, ruleset: &mut Ruleset) -> Rule {
        let keys = self
            .translated()
            .filter(|(port, _)| port.protocol != Protocol::Sctp)
            .filter(|(port, _)| port.host_ip.is_unspecified() || port.host_ip.is_loopback())
            .map(|(port, _)| service_key(port.protocol, port.host_port));
        ruleset.set("on_loopback", Set::of(&SERVICE_KIND, keys));
        let published = Match::In(SERVICE.to_vec(), "on_loopback".to_owned());
        // Unlike `accept`, a translation that changes nothing keeps the packet from Docker's saved rules.
        let keep = Action::RedirectInto(Ipv4Addr::new(127, 0, 0, 0).into(), 8);
        Rule::new(
            [loopback(self.version, Field::Destination), published],
            keep,
        )
    }

    /// Returns the rule that leaves a connection to the companion if it comes from the network of the
    /// published container, and the containers of this network cannot reach each other. With
    /// `br_netfilter`, the translated packets would stay in the bridge, which drops them.
    fn relayed(&self, ruleset: &mut Ruleset) -> Option<Rule> {
        if !self.bridge_netfilter {
            return None;
        }

        let mut keys = Vec::new();
        for bridge in self.bridges.iter().filter(|bridge| !bridge.icc) {
            for (port, addr) in self.translated() {
                if bridge.subnet.is_some_and(|subnet| subnet.contains(addr)) {
                    let mut key = vec![link(&bridge.link)];
                    key.extend(service_key(port.protocol, port.host_port));
                    keys.push(key);
                }
            }
        }
        if keys.is_empty() {
            return None;
        }

        let kinds = [Kind::Interface, Kind::Protocol, Kind::Port];
        ruleset.set("relayed", Set::of(&kinds, keys));
        let fields = vec![Field::Input, Field::Protocol, Field::Port];
        Some(accept([Match::In(fields, "relayed".to_owned())]))
    }

    fn translation(&self, sets: &BridgeSets, ruleset: &mut Ruleset) {
        // Ports published on 127.0.0.1 must be reachable from this host only. This rule drops
        // packets for loopback addresses that arrive through any link except `lo`. The chain runs
        // before address translation, which would otherwise forward such packets to the container.
        let guard = discard([
            Match::NotInterface(Field::Input, "lo".to_owned()),
            loopback(self.version, Field::Destination),
        ]);

        let rules = Vec::from_iter(self.to_returned().into_iter().chain([guard]));
        ruleset.chain(
            "guard",
            Chain::base(Purpose::Filter, Hook::Prerouting, PRIORITY_RAW, rules),
        );

        // The administrator's own translations come first. Among chains with the priority of iptables, the order
        // would change with each start of the daemon.
        let priority = PRIORITY_DESTINATION + if self.has_docker_rules { -1 } else { 1 };
        for (name, hook, first) in [
            ("prerouting", Hook::Prerouting, self.to_arrivals()),
            ("output", Hook::Output, None),
        ] {
            let to_ports = Rule::new([Match::LocalDestination], jump("ports"));
            let rules = Vec::from_iter(first.into_iter().chain([to_ports]));
            ruleset.chain(name, Chain::base(Purpose::Nat, hook, priority, rules));
        }

        ruleset.set(names::BRIDGES, sets.set(names::BRIDGES, &[Kind::Interface]));
        let mut rules = vec![Rule::new(
            [
                Match::In(vec![Field::Output], names::BRIDGES.to_owned()),
                loopback(self.version, Field::Source),
            ],
            Action::Masquerade,
        )];

        rules.extend(self.bridges.iter().filter_map(BridgeRules::chosen_source));
        for length in self.prefix_lengths() {
            rules.extend(Self::masquerade(length, sets, ruleset));
        }

        let chain = Chain::base(Purpose::Nat, Hook::Postrouting, PRIORITY_SOURCE + 1, rules);
        ruleset.chain("postrouting", chain);
    }

    /// Returns the prefix lengths of the bridges' subnets.
    pub(super) fn prefix_lengths(&self) -> BTreeSet<u8> {
        let subnets = self.bridges.iter().filter_map(|bridge| bridge.subnet);
        subnets.map(|subnet| subnet.prefix_len()).collect()
    }

    /// Adds the sets of the networks whose subnets have this prefix length, and returns the rules that
    /// masquerade the packets of these networks.
    fn masquerade(length: u8, sets: &BridgeSets, ruleset: &mut Ruleset) -> [Rule; 2] {
        let subnets = names::subnets(length);
        let hidden = names::masquerade(length);
        ruleset.set(
            &subnets,
            sets.set(&subnets, &[Kind::Address, Kind::Interface]),
        );
        ruleset.set(&hidden, sets.set(&hidden, &[Kind::Address]));

        let network = Field::SourceNetwork(length);
        let own_link = vec![network, Field::Output];
        [
            // If a container or the host itself connects to a published port, the answer must pass
            // through the host again, because the host must restore the original source address of
            // the answer. Masquerading the source address makes the container send the answer to
            // the host.
            Rule::new(
                [
                    Match::In(own_link.clone(), subnets.clone()),
                    Match::Translated,
                ],
                Action::Masquerade,
            ),
            Rule::new(
                [
                    Match::In(vec![network], hidden),
                    Match::NotIn(own_link, subnets),
                ],
                Action::Masquerade,
            ),
        ]
    }

    fn forwarding(&self, sets: &BridgeSets, ruleset: &mut Ruleset) {
        let lead = |set: &mut Set, name: &str, chain: &str| {
            let jump = Value::Verdict(Verdict::Jump(chain.to_owned()));
            set.elements.insert(vec![link(name)], jump);
        };
        let (mut inward, mut outward) =
            (sets.verdicts(names::INWARD), sets.verdicts(names::OUTWARD));

        self.networks(sets, ruleset);
        if let Some((link, _)) = &self.ingress {
            let rules = vec![
                accept([Match::Established]),
                accept([Match::Translated]),
                discard([]),
            ];

            ruleset.chain("to_ingress", Chain::regular(rules));
            ruleset.chain(
                "from_ingress",
                Chain::regular(vec![accept([Match::Established]), discard([])]),
            );

            lead(&mut inward, link, "to_ingress");
            lead(&mut outward, link, "from_ingress");
        }

        ruleset.set(names::INWARD, inward);
        ruleset.set(names::OUTWARD, outward);
        let rules = vec![
            Rule::new(
                [],
                Action::Lookup(vec![Field::Input], names::OUTWARD.to_owned()),
            ),
            Rule::new(
                [],
                Action::Lookup(vec![Field::Output], names::INWARD.to_owned()),
            ),
        ];

        ruleset.chain(
            "forward",
            Chain::base(Purpose::Filter, Hook::Forward, PRIORITY_FILTER, rules),
        );
    }

    /// Adds the chains of the gateway modes that accept more packets than the `usual` rules, if a network has them.
    fn open_networks(&self, sets: &BridgeSets, usual: &[Rule], ruleset: &mut Ruleset) {
        let is_in = |fields: &[Field], set: &str| Match::In(fields.to_vec(), set.to_owned());
        if !sets
            .set(names::UNPROTECTED, &[Kind::Interface])
            .elements
            .is_empty()
        {
            let more = [
                discard([is_in(&[Field::Input], names::BRIDGES)]),
                accept([]),
            ];
            ruleset.chain(
                names::TO_UNPROTECTED,
                Chain::regular([usual, &more].concat()),
            );
        }

        let routed = sets.set(names::ROUTED, &[Kind::Interface, Kind::Interface]);
        if routed.elements.is_empty() {
            return;
        }
        ruleset.set(names::ROUTED, routed);
        let ports = self.published.iter().filter(|(port, _)| port.is_routed);
        let keys = ports.map(|(port, addr)| {
            [
                vec![Datum::Address(*addr)],
                service_key(port.protocol, port.container_port),
            ]
            .concat()
        });
        ruleset.set(
            "routed_ports",
            Set::of(&[Kind::Address, Kind::Protocol, Kind::Port], keys),
        );
        let icmp = match self.version {
            IpVersion::V4 => 1,
            IpVersion::V6 => 58,
        };
        let more = [
            discard([is_in(&[Field::Input, Field::Output], names::ROUTED)]),
            accept([Match::Protocol(icmp)]),
            accept([is_in(
                &[Field::Destination, Field::Protocol, Field::Port],
                "routed_ports",
            )]),
            discard([]),
        ];
        ruleset.chain(names::TO_ROUTED, Chain::regular([usual, &more].concat()));
    }

    /// Adds the chains for packets from and to bridges.
    fn networks(&self, sets: &BridgeSets, ruleset: &mut Ruleset) {
        for name in [names::NEIGHBOURS, names::INTERNAL] {
            ruleset.set(name, sets.set(name, &[Kind::Interface, Kind::Interface]));
        }
        let within = || vec![Field::Input, Field::Output];
        let established = || accept([Match::Established]);
        let neighbours = || accept([Match::In(within(), names::NEIGHBOURS.to_owned())]);
        let marked = |PacketMark { value, mask }| accept([Match::Mark { value, mask }]);
        let mut rules = vec![established(), accept([Match::Translated]), neighbours()];
        rules.extend(self.accepted_mark.map(marked));
        self.open_networks(sets, &rules, ruleset);
        rules.push(discard([]));
        ruleset.chain(names::TO_NETWORK, Chain::regular(rules));

        ruleset.chain(
            names::TO_INTERNAL,
            Chain::regular(vec![established(), neighbours(), discard([])]),
        );

        let leaving = discard([Match::NotIn(within(), names::INTERNAL.to_owned())]);
        ruleset.chain(names::FROM_INTERNAL, Chain::regular(vec![leaving]));
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rules::mesh::{MeshPort, table};

    fn bridge(link: &str, subnet: &str) -> BridgeRules {
        let subnet = Some(subnet.parse().unwrap());
        BridgeRules {
            link: link.to_owned(),
            subnet,
            internal: false,
            mode: GatewayMode::Nat,
            icc: true,
            masquerade: true,
            source: None,
        }
    }

    fn golden(name: &str, rules: &HostRules) {
        crate::golden::check(
            &format!("host-{name}.nft"),
            &rules
                .ruleset(&mut BridgeSets::default(), &mut Default::default())
                .to_text("shoal"),
        );
    }

    #[test]
    fn nothing_needs_no_table() {
        assert!(
            HostRules::default()
                .ruleset(&mut BridgeSets::default(), &mut Default::default())
                .is_empty()
        );
    }

    #[test]
    fn one_bridge() {
        golden(
            "bridge",
            &HostRules {
                bridges: vec![bridge("shoal0", "172.17.0.0/16")],
                ..HostRules::default()
            },
        );
    }

    #[test]
    fn published_ports() {
        let port = |host: [u8; 4], host_port, protocol| PublishedPort {
            host_ip: Ipv4Addr::from(host).into(),
            host_port,
            container_port: 80,
            protocol,
            follows_network: false,
            is_routed: false,
        };

        let published = vec![
            (
                port([0; 4], 8080, Protocol::Tcp),
                Ipv4Addr::new(172, 17, 0, 2).into(),
            ),
            (
                port([0; 4], 8080, Protocol::Udp),
                Ipv4Addr::new(172, 17, 0, 2).into(),
            ),
            (
                port([127, 0, 0, 1], 8081, Protocol::Tcp),
                Ipv4Addr::new(172, 17, 0, 3).into(),
            ),
            (
                port([0; 4], 9000, Protocol::Sctp),
                Ipv4Addr::new(172, 17, 0, 3).into(),
            ),
        ];

        golden(
            "ports",
            &HostRules {
                bridges: vec![bridge("shoal0", "172.17.0.0/16")],
                published,
                proxy: true,
                ..HostRules::default()
            },
        );
    }

    #[test]
    fn kinds_of_bridges() {
        let closed = BridgeRules {
            internal: true,
            ..bridge("br-internal", "172.18.0.0/16")
        };

        let silent = BridgeRules {
            icc: false,
            ..bridge("shoal_gwbridge", "172.19.0.0/16")
        };

        let routed = BridgeRules {
            masquerade: false,
            ..bridge("br.routed", "10.1.2.0/25")
        };

        golden(
            "bridges",
            &HostRules {
                bridges: vec![closed, silent, routed],
                ..HostRules::default()
            },
        );
    }

    #[test]
    fn ipv6_with_all_gateway_modes() {
        let with_mode = |link, subnet, mode| BridgeRules {
            mode,
            internal: mode == GatewayMode::Isolated,
            ..bridge(link, subnet)
        };
        let port = |addr: &str, is_routed| {
            let port = PublishedPort {
                host_ip: Ipv6Addr::UNSPECIFIED.into(),
                host_port: 8080,
                container_port: 80,
                protocol: Protocol::Tcp,
                follows_network: true,
                is_routed,
            };
            (port, addr.parse().unwrap())
        };
        let rules = HostRules {
            version: IpVersion::V6,
            bridges: vec![
                bridge("br-nat", "fd00:1::/64"),
                with_mode("br-open", "fd00:2::/64", GatewayMode::NatUnprotected),
                with_mode("br-routed", "2001:db8::/80", GatewayMode::Routed),
                with_mode("br-isolated", "fd00:4::/64", GatewayMode::Isolated),
            ],
            relayed: [(Protocol::Tcp, 8080)].into(),
            published: vec![port("fd00:1::2", false), port("2001:db8::2", true)],
            ..HostRules::default()
        };
        golden("ipv6", &rules);
    }

    #[test]
    fn another_network_changes_no_chain() {
        let rules = |bridges| HostRules {
            bridges,
            ..HostRules::default()
        };

        let first = bridge("br-1", "172.18.0.0/16");
        let second = bridge("br-2", "172.19.0.0/16");
        let before =
            rules(vec![first.clone()]).ruleset(&mut BridgeSets::default(), &mut Default::default());
        let after =
            rules(vec![first, second]).ruleset(&mut BridgeSets::default(), &mut Default::default());
        assert_eq!(before.chains, after.chains);
        assert_ne!(before.sets, after.sets);
    }

    #[test]
    fn the_routing_mesh() {
        let mesh = |published, backends: &[u8]| MeshPort {
            published,
            backends: backends
                .iter()
                .map(|last| ([10, 0, 0, *last], 80).into())
                .collect(),
            ..MeshPort::default()
        };

        let rules = HostRules {
            bridges: vec![bridge("shoal_gwbridge", "172.18.0.0/16")],
            ingress: Some((
                "shoal_ingress".to_owned(),
                vec!["10.0.0.0/24".parse().unwrap()],
            )),
            mesh: table([mesh(30000, &[5, 6, 7]), mesh(30001, &[8]), mesh(30002, &[])]),
            rotation: 1,
            ..HostRules::default()
        };

        golden("mesh", &rules);
    }
}
