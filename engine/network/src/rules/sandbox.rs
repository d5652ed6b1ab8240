//! nftables rules in the network namespace of a container. They redirect DNS queries to the
//! container's DNS server, and distribute connections to a service among its backends.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use shoal_engine_sys::ip::{self, IpVersion};
use shoal_engine_sys::nft::{
    Action, Chain, Datum, Field, Hook, Kind, Match, Purpose, Rule, Ruleset, Values,
};

use super::balancers::{Balancer, Balancers};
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

const SERVED: &str = "virtual";
const IDLE: &str = "idle";

/// Virtual IP addresses of services, each with the addresses of its backends.
pub type VirtualAddresses = imbl::OrdMap<IpAddr, Vec<IpAddr>>;

/// The balancers of a sandbox's last rules, for IPv4 and for IPv6.
pub type SandboxBalancers = [Balancers<IpAddr, Vec<IpAddr>>; 2];

/// Data from which the rules of a sandbox are built.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct SandboxRules {
    /// UDP port and TCP port on which the DNS server listens; `None` if the sandbox has no DNS
    /// server. The rules redirect port 53 to these ports, so that the container itself can still
    /// bind port 53.
    pub names: Option<(u16, u16)>,
    /// One map for each overlay network of the sandbox.
    pub virtual_addresses: Vec<VirtualAddresses>,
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
fn keep_off(subnets: &[&IpNet], link: &str, ruleset: &mut Ruleset) {
    for (name, hook) in [
        ("mesh_output", Hook::Output),
        ("mesh_forward", Hook::Forward),
    ] {
        let others = subnets.iter().map(|subnet| {
            [
                Match::Subnet(Field::Destination, subnet.network(), subnet.prefix_len()),
                Match::NotInterface(Field::Output, "lo".to_owned()),
            ]
        });
        let mut rules = vec![accept([Match::Established])];
        if ruleset.version == IpVersion::V6 {
            // Neighbour discovery belongs to no connection.
            rules.push(accept([Match::Protocol(ICMPV6)]));
        }
        // Link-local addresses lead to other tasks, too, and so does a subnet that these rules do not know yet.
        let on_link = [Match::Interface(Field::Output, link.to_owned())];
        rules.push(Rule::new(on_link, Action::Reject));
        rules.extend(others.map(|others| Rule::new(others, Action::Reject)));
        ruleset.chain(
            name,
            Chain::base(Purpose::Filter, hook, PRIORITY_FILTER, rules),
        );
    }
}

impl SandboxRules {
    /// Returns the nftables rules for one IP version. The ruleset is empty if the sandbox needs no rules.
    pub fn ruleset(&self, version: IpVersion, balancers: &mut SandboxBalancers) -> Ruleset {
        let balancers = &mut balancers[usize::from(version == IpVersion::V6)];
        balancers.follow(
            &self.virtual_addresses,
            self.rotation,
            |addr, backends| match version.has(*addr) {
                true => self.balancer(*addr, backends),
                false => Balancer::default(),
            },
        );

        let mut ruleset = Ruleset {
            chains: balancers.chains(),
            ..Ruleset::new(version)
        };
        let mesh = Vec::from_iter(self.ingress.iter().filter(|one| version.has(one.addr())));
        if !mesh.is_empty() {
            keep_off(&mesh, &self.ingress_link, &mut ruleset);
        }

        for way in self.ways_back.iter().filter(|way| way.version() == version) {
            way.add_rules(&mut ruleset);
        }

        let names = self.names.filter(|_| version.has(NAME_SERVER));
        let has_services = balancers.has_elements(SERVED) || balancers.has_elements(IDLE);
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
            Self::balancing(balancers, &mut ruleset);
            let lookup = Action::Lookup(vec![Field::Destination], SERVED.to_owned());
            let lookup = Rule::new([], lookup);
            rules.push(lookup.clone());
            // A filter rule would make `sendto` fail, which senders of metrics and logs do not expect. The
            // kernel answers this closed port with "port unreachable".
            let idle = Match::In(vec![Field::Destination], IDLE.to_owned());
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

    fn balancer(&self, addr: IpAddr, backends: &[IpAddr]) -> Balancer {
        let key = vec![Datum::Address(addr)];
        if backends.is_empty() {
            let mut idle = Balancer::default();
            idle.add_keys(IDLE, [key]);
            return idle;
        }

        let turn = self.rotation.wrapping_add(ip::number(addr) as u64);
        let actions = balance(backends, turn, None).into_iter();
        Balancer::served(
            SERVED,
            key,
            chain_of(addr),
            actions.map(|action| Rule::new([], action)).collect(),
        )
    }

    fn balancing(balancers: &Balancers<IpAddr, Vec<IpAddr>>, ruleset: &mut Ruleset) {
        ruleset.set(
            SERVED,
            balancers.set(SERVED, &[Kind::Address], Values::Verdicts),
        );
        ruleset.set(IDLE, balancers.set(IDLE, &[Kind::Address], Values::None));

        let nobody = || Match::In(vec![Field::Destination], IDLE.to_owned());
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
            &rules
                .ruleset(IpVersion::V4, &mut Default::default())
                .to_text("shoal"),
        );
    }

    #[test]
    fn nothing_needs_no_table() {
        assert!(
            SandboxRules::default()
                .ruleset(IpVersion::V4, &mut Default::default())
                .is_empty()
        );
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
        let virtual_addresses = VirtualAddresses::from_iter([
            (ip(2), vec![ip(5), ip(6), ip(7)]),
            (ip(3), vec![ip(8)]),
            (ip(4), vec![]),
        ]);

        golden(
            "virtual",
            &SandboxRules {
                ways_back: Vec::new(),
                names: Some((40001, 40002)),
                virtual_addresses: vec![virtual_addresses],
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
            virtual_addresses: vec![VirtualAddresses::unit(ip("10.0.1.2"), vec![ip("10.0.1.5")])],
            ingress: vec!["10.0.0.0/24".parse().unwrap()],
            ingress_link: "eth0".to_owned(),
            ..SandboxRules::default()
        };
        assert!(
            rules
                .ruleset(IpVersion::V6, &mut Default::default())
                .is_empty()
        );

        let ipv4 = rules.ruleset(IpVersion::V4, &mut Default::default());
        rules.ingress.push("fd00::/64".parse().unwrap());
        rules.virtual_addresses[0].extend([
            (ip("fd01::2"), vec![ip("fd01::5"), ip("fd01::6")]),
            (ip("fd01::3"), vec![]),
        ]);
        assert_eq!(rules.ruleset(IpVersion::V4, &mut Default::default()), ipv4);
        let text = rules
            .ruleset(IpVersion::V6, &mut Default::default())
            .to_text("shoal");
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
