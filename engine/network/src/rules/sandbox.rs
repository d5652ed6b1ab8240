//! nftables rules in the network namespace of a container. They redirect DNS queries to the
//! container's DNS server, and distribute connections to a service among its backends.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use shoal_engine_sys::ip::{self, IpVersion};
use shoal_engine_sys::nft::{
    Action, Chain, Datum, Field, Hook, Kind, Match, Purpose, Rule, Ruleset, Set, Verdict,
};

use super::way_back::WayBack;
use super::{PRIORITY_DESTINATION, PRIORITY_FILTER, accept, balance};

/// Address of the embedded DNS server, as in Docker.
pub const NAME_SERVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);

/// The container's own translations come first, so a rule that forces DNS through a VPN holds. With
/// the priority of iptables, the order would change at the next start of the daemon.
const PRIORITY: i32 = PRIORITY_DESTINATION + 1;

/// UDP port on which nobody listens.
const CLOSED_PORT: u16 = 1;

const ICMPV6: u8 = 58;

/// Data from which the rules of a sandbox are built.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SandboxRules {
    /// UDP port and TCP port on which the DNS server listens; `None` if the sandbox has no DNS
    /// server. The rules redirect port 53 to these ports, so that the container itself can still
    /// bind port 53.
    pub names: Option<(u16, u16)>,
    /// Virtual IP addresses of services, each with the addresses of its backends.
    pub virtual_addresses: BTreeMap<IpAddr, Vec<IpAddr>>,
    /// Number that selects the first backend of each virtual IP address.
    pub rotation: u64,
    /// Subnets of the routing mesh, if the sandbox is on it.
    pub ingress: Vec<IpNet>,
    /// Name of the link to the routing mesh.
    pub ingress_link: String,
    /// One for each IP version, if the task sees its clients.
    pub ways_back: Vec<WayBack>,
}

fn chain_of(addr: IpAddr) -> String {
    format!("vip_{addr}").replace(['.', ':'], "_")
}

/// Lets the container only answer on the routing mesh. Tasks of all stacks are on that network, and must not
/// reach each other's unpublished ports through it.
fn keep_off(subnet: IpNet, link: &str, ruleset: &mut Ruleset) {
    for (name, hook) in [
        ("mesh_output", Hook::Output),
        ("mesh_forward", Hook::Forward),
    ] {
        let others = [
            Match::Subnet(Field::Destination, subnet.network(), subnet.prefix_len()),
            Match::NotInterface(Field::Output, "lo".to_owned()),
        ];
        let mut rules = vec![accept([Match::Established])];
        if ruleset.version == IpVersion::V6 {
            // Neighbour discovery belongs to no connection. Link-local addresses lead to other tasks, too.
            let on_link = [Match::Interface(Field::Output, link.to_owned())];
            rules.push(accept([Match::Protocol(ICMPV6)]));
            rules.push(Rule::new(on_link, Action::Reject));
        }
        rules.push(Rule::new(others, Action::Reject));
        ruleset.chain(
            name,
            Chain::base(Purpose::Filter, hook, PRIORITY_FILTER, rules),
        );
    }
}

impl SandboxRules {
    /// Returns the nftables rules for one IP version. The ruleset is empty if the sandbox needs no rules.
    pub fn ruleset(&self, version: IpVersion) -> Ruleset {
        let mut ruleset = Ruleset::new(version);
        if let Some(subnet) = self.ingress.iter().find(|one| version.has(one.addr())) {
            keep_off(*subnet, &self.ingress_link, &mut ruleset);
        }
        for way in self.ways_back.iter().filter(|way| way.version() == version) {
            way.add_rules(&mut ruleset);
        }

        let names = self.names.filter(|_| version.has(NAME_SERVER));
        let has_services = self.virtual_addresses.keys().any(|one| version.has(*one));
        if names.is_none() && !has_services {
            return ruleset;
        }

        let mut rules = Vec::new();
        if let Some((udp, tcp)) = names {
            for (protocol, port) in [(17, udp), (6, tcp)] {
                let matches = [
                    Match::Subnet(Field::Destination, NAME_SERVER.into(), 32),
                    Match::Port(protocol, 53),
                ];

                rules.push(Rule::new(
                    matches,
                    Action::Redirect(NAME_SERVER.into(), Some(port)),
                ));
            }
        }

        if has_services {
            self.balancing(&mut ruleset);
            let lookup = Action::Lookup(vec![Field::Destination], "virtual".to_owned());
            let lookup = Rule::new([], lookup);
            rules.push(lookup.clone());
            // A filter rule would make `sendto` fail, which senders of metrics and logs do not expect. The
            // kernel answers this closed port with "port unreachable".
            let idle = Match::In(vec![Field::Destination], "idle".to_owned());
            let loopback = match version {
                IpVersion::V4 => NAME_SERVER.into(),
                IpVersion::V6 => Ipv6Addr::LOCALHOST.into(),
            };
            let nowhere = Action::Redirect(loopback, Some(CLOSED_PORT));
            rules.push(Rule::new([idle, Match::Protocol(17)], nowhere));

            // A container may route for others: the clients of a VPN, or containers of its own.
            ruleset.chain(
                "prerouting",
                Chain::base(Purpose::Nat, Hook::Prerouting, PRIORITY, vec![lookup]),
            );
        }

        ruleset.chain(
            "output",
            Chain::base(Purpose::Nat, Hook::Output, PRIORITY, rules),
        );

        ruleset
    }

    fn balancing(&self, ruleset: &mut Ruleset) {
        let (served, idle): (Vec<_>, Vec<_>) = self
            .virtual_addresses
            .iter()
            .filter(|(addr, _)| ruleset.version.has(**addr))
            .partition(|(_, behind)| !behind.is_empty());

        for (addr, backends) in &served {
            let turn = self.rotation.wrapping_add(ip::number(**addr) as u64);
            let actions = balance(backends, turn, None).into_iter();
            ruleset.chain(
                chain_of(**addr),
                Chain::regular(actions.map(|action| Rule::new([], action)).collect()),
            );
        }

        let lead = served.iter().map(|(addr, _)| {
            (
                vec![Datum::Address(**addr)],
                Verdict::Jump(chain_of(**addr)),
            )
        });

        ruleset.set("virtual", Set::verdicts(&[Kind::Address], lead));
        ruleset.set(
            "idle",
            Set::of(
                &[Kind::Address],
                idle.iter().map(|(addr, _)| vec![Datum::Address(**addr)]),
            ),
        );

        let nobody = || Match::In(vec![Field::Destination], "idle".to_owned());
        let rules = vec![
            Rule::new([nobody(), Match::Protocol(6)], Action::Reset),
            Rule::new([nobody()], Action::Reject),
        ];

        ruleset.chain(
            "refuse",
            Chain::base(Purpose::Filter, Hook::Output, PRIORITY_FILTER, rules),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn golden(name: &str, rules: &SandboxRules) {
        crate::golden::check(
            &format!("sandbox-{name}.nft"),
            &rules.ruleset(IpVersion::V4).to_text("shoal"),
        );
    }

    #[test]
    fn nothing_needs_no_table() {
        assert!(SandboxRules::default().ruleset(IpVersion::V4).is_empty());
    }

    #[test]
    fn a_name_server() {
        golden(
            "names",
            &SandboxRules {
                names: Some((40001, 40002)),
                ..SandboxRules::default()
            },
        );
    }

    #[test]
    fn virtual_addresses() {
        let ip = |last| IpAddr::from([10, 0, 1, last]);
        let virtual_addresses = BTreeMap::from([
            (ip(2), vec![ip(5), ip(6), ip(7)]),
            (ip(3), vec![ip(8)]),
            (ip(4), vec![]),
        ]);

        golden(
            "virtual",
            &SandboxRules {
                ways_back: Vec::new(),
                names: Some((40001, 40002)),
                virtual_addresses,
                rotation: 7,
                ..SandboxRules::default()
            },
        );
    }

    #[test]
    fn only_ipv6_addresses_need_a_table_for_ipv6() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let mut rules = SandboxRules {
            names: Some((40001, 40002)),
            virtual_addresses: [(ip("10.0.1.2"), vec![ip("10.0.1.5")])].into(),
            ingress: vec!["10.0.0.0/24".parse().unwrap()],
            ingress_link: "eth0".to_owned(),
            ..SandboxRules::default()
        };
        assert!(rules.ruleset(IpVersion::V6).is_empty());

        let ipv4 = rules.ruleset(IpVersion::V4);
        rules.ingress.push("fd00::/64".parse().unwrap());
        rules.virtual_addresses.extend([
            (ip("fd01::2"), vec![ip("fd01::5"), ip("fd01::6")]),
            (ip("fd01::3"), vec![]),
        ]);
        assert_eq!(rules.ruleset(IpVersion::V4), ipv4);
        let text = rules.ruleset(IpVersion::V6).to_text("shoal");
        crate::golden::check("sandbox-ipv6.nft", &text);
    }

    #[test]
    fn every_rotation_has_all_backends() {
        let behind: Vec<_> = (1..=5).map(|last| Ipv4Addr::new(10, 0, 1, last)).collect();
        for rotation in 0..7 {
            let Action::Balance(mut turned, None) = balance(&behind, rotation, None).remove(0)
            else {
                panic!("no balance")
            };

            turned.sort();
            assert_eq!(turned, behind);
        }
    }
}
