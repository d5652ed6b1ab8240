//! The part of the host's nftables rules that leads published ports into the routing mesh.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use ipnet::IpNet;
use shoal_engine_sys::nft::{
    Action, Chain, Datum, Field, Hook, Kind, Match, Purpose, Rule, Ruleset, Values, Verdict,
};
use shoal_proto::assignment::cluster_network::changes;
use shoal_proto::spec::{PortConfig, Protocol};

use super::balancers::{Balancer, Balancers};
use super::host::{HostRules, SERVICE, SERVICE_KIND};
use super::{PRIORITY_FILTER, PRIORITY_SOURCE, accept, balance, names, service_key};

/// Set of the host's addresses on which the ports with scopes are open.
const SCOPED: &str = "mesh_at";
/// Set of the backends that see the addresses of their clients.
const SEEING: &str = "mesh_seeing";
/// Map from the ports with backends to their chains.
const SERVED: &str = "mesh";
/// Set of the keys of that map. Older kernels cannot use a map as a set.
pub(super) const SERVED_PORTS: &str = "mesh_served";
/// Set of the ports without backends.
const IDLE: &str = "mesh_idle";

/// The ports of the routing mesh for one IP version.
pub type MeshTable = imbl::OrdMap<(Protocol, u16), std::sync::Arc<MeshPort>>;
pub type MeshBalancers = Balancers<(Protocol, u16), std::sync::Arc<MeshPort>>;

const DESTINATION: [Field; 3] = [Field::Destination, Field::Protocol, Field::Port];
const DESTINATION_KIND: [Kind; 3] = [Kind::Address, Kind::Protocol, Kind::Port];

/// A port of the routing mesh, for one IP version.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct MeshPort {
    pub protocol: Protocol,
    /// Port that every node of the cluster publishes.
    pub published: u16,
    /// Addresses of the service's containers on the routing mesh, and the ports on which they listen. The
    /// ports differ while an update changes them.
    pub backends: Vec<SocketAddr>,
    /// The backends that can answer outside clients, and are to see their addresses.
    pub seeing: Vec<SocketAddr>,
    /// Addresses of the host on which the port belongs to another program.
    pub spared: Vec<IpNet>,
    /// Addresses of the host on which the port is open; `None` means all that are not spared.
    pub only_on: Option<Vec<IpAddr>>,
}

impl MeshPort {
    /// Collects the backends of a port. Each task is given with its former ports.
    pub fn new<'a>(
        port: &PortConfig,
        tasks: impl Iterator<Item = (IpAddr, &'a [PortConfig])>,
    ) -> Self {
        let is_same =
            |own: &&PortConfig| (own.protocol, own.published) == (port.protocol, port.published);
        let mut collected = Self {
            protocol: port.protocol,
            published: port.published,
            ..Self::default()
        };
        for (addr, former) in tasks {
            let own = former.iter().find(is_same).unwrap_or(port);
            let backend = SocketAddr::new(addr, own.target);
            collected.backends.push(backend);
            collected
                .seeing
                .extend(own.keeps_client_address.then_some(backend));
        }
        collected
    }

    fn key(&self, addr: IpAddr, port: u16) -> Vec<Datum> {
        [vec![Datum::Address(addr)], service_key(self.protocol, port)].concat()
    }

    fn balancer(&self, rotation: u64) -> Balancer {
        let key = service_key(self.protocol, self.published);
        let mut balancer = Balancer::default();
        if !self.backends.is_empty() {
            let chain = format!("mesh_{}_{}", self.protocol.into_str(), self.published);
            balancer = Balancer::served(SERVED, key.clone(), chain, self.rules(rotation));
            balancer.add_keys(SERVED_PORTS, [key]);
        } else if self.spared.is_empty() && self.only_on.is_none() {
            balancer.add_keys(IDLE, [key]);
        }

        let open = self.only_on.iter().flatten();
        balancer.add_keys(SCOPED, open.map(|addr| self.key(*addr, self.published)));
        balancer.add_keys(
            SEEING,
            self.seeing.iter().map(|one| self.key(one.ip(), one.port())),
        );
        balancer
    }

    /// Returns the rules that give each backend the same share of the connections.
    fn rules(&self, rotation: u64) -> Vec<Rule> {
        let protocol = || Match::Protocol(super::protocol_number(self.protocol));
        let mut counts: BTreeMap<u16, usize> = BTreeMap::new();
        for backend in &self.backends {
            *counts.entry(backend.port()).or_default() += 1;
        }
        let most = counts.into_iter().max_by_key(|(_, count)| *count);
        let target = most.map(|(port, _)| port);
        let backends = self.backends.iter();
        let (alike, others): (Vec<&SocketAddr>, Vec<_>) =
            backends.partition(|one| Some(one.port()) == target);

        // A balancing rule has one target port, so each other backend takes its share before.
        let remaining = (0..=u32::try_from(self.backends.len()).unwrap_or(u32::MAX)).rev();
        let shares = others.iter().zip(remaining).map(|(one, count)| {
            let redirect = Action::Redirect(one.ip(), Some(one.port()));
            Rule::new([protocol(), Match::OneOf(count)], redirect)
        });
        let alike = Vec::from_iter(alike.iter().map(|one| one.ip()));
        let rest = balance(&alike, rotation, target)
            .into_iter()
            .map(|action| Rule::new([protocol()], action));
        let spared = self.spared.iter().map(|network| {
            let is_spared = Match::Subnet(Field::Destination, network.addr(), network.prefix_len());
            Rule::new([is_spared], Action::Verdict(Verdict::Return))
        });
        let elsewhere = self.only_on.as_ref().map(|open| {
            // The set exists only while a port is open on some address.
            let is_closed =
                (!open.is_empty()).then(|| Match::NotIn(DESTINATION.to_vec(), SCOPED.to_owned()));
            Rule::new(Vec::from_iter(is_closed), Action::Verdict(Verdict::Return))
        });
        spared.chain(elsewhere).chain(shares).chain(rest).collect()
    }
}

#[cfg(test)]
pub(crate) fn table(ports: impl IntoIterator<Item = MeshPort>) -> MeshTable {
    let entry = |port: MeshPort| ((port.protocol, port.published), std::sync::Arc::new(port));
    ports.into_iter().map(entry).collect()
}

/// Returns the backends that were removed from UDP ports of the routing mesh, by port.
///
/// UDP has no message that closes a connection. The kernel would continue to send packets to these
/// backends, so the caller removes the tracked connections.
pub fn lost_backends(before: &MeshTable, after: &MeshTable) -> BTreeMap<u16, BTreeSet<IpAddr>> {
    let mut lost = BTreeMap::new();
    for (&(protocol, port), old, new) in changes(before, after) {
        if protocol != Protocol::Udp {
            continue;
        }

        let kept = BTreeSet::from_iter(new.iter().flat_map(|new| &new.backends));
        let gone = old
            .iter()
            .flat_map(|old| &old.backends)
            .filter(|addr| !kept.contains(addr));
        let gone = BTreeSet::from_iter(gone.map(SocketAddr::ip));
        if !gone.is_empty() {
            lost.insert(port, gone);
        }
    }

    lost
}

impl HostRules {
    /// Returns the first part of the host's rules.
    pub(super) fn mesh(&self, balancers: &mut MeshBalancers) -> Ruleset {
        let ports = std::slice::from_ref(&self.mesh);
        balancers.follow(ports, self.rotation, |_, port| port.balancer(self.rotation));

        let mut ruleset = Ruleset {
            chains: balancers.chains(),
            ..Ruleset::new(self.version)
        };
        for name in [SCOPED, SEEING]
            .into_iter()
            .filter(|name| balancers.has_elements(name))
        {
            ruleset.set(name, balancers.set(name, &DESTINATION_KIND, Values::None));
        }
        Self::mesh_ports(balancers, &mut ruleset);
        self.mesh_sources(&mut ruleset);
        ruleset
    }

    /// Gives connections to the mesh the host's address, without which the answers would not come back through this
    /// host. Tasks that see their clients have a [way back](super::way_back) of their own. It does not work for
    /// addresses that mean something else to the task: those of the mesh, of bridges and of the host itself.
    fn mesh_sources(&self, ruleset: &mut Ruleset) {
        let Some((link, subnets)) = &self.ingress else {
            return;
        };
        let to_mesh = || {
            vec![
                Match::Interface(Field::Output, link.clone()),
                Match::Translated,
            ]
        };
        let hide = |more: Option<Match>| {
            Rule::new(
                [to_mesh(), Vec::from_iter(more)].concat(),
                Action::Masquerade,
            )
        };

        let mut rules = Vec::new();
        if ruleset.sets.contains_key(SEEING) {
            let inside = subnets
                .iter()
                .map(|one| Match::Subnet(Field::Source, one.network(), one.prefix_len()));
            let nearby = [
                Match::In(vec![Field::Input], names::BRIDGES.to_owned()),
                Match::LocalSource,
            ];
            rules.extend(inside.chain(nearby).map(Some).map(hide));
            rules.push(accept([Match::In(DESTINATION.to_vec(), SEEING.to_owned())]));
        }
        rules.push(hide(None));

        let chain = Chain::base(Purpose::Nat, Hook::Postrouting, PRIORITY_SOURCE - 1, rules);
        ruleset.chain("to_mesh", chain);
    }

    fn mesh_ports(balancers: &MeshBalancers, ruleset: &mut Ruleset) {
        ruleset.set(
            SERVED,
            balancers.set(SERVED, &SERVICE_KIND, Values::Verdicts),
        );
        ruleset.set(IDLE, balancers.set(IDLE, &SERVICE_KIND, Values::None));

        let idle = || Match::In(SERVICE.to_vec(), IDLE.to_owned());
        ruleset.chain(
            "input",
            Chain::base(
                Purpose::Filter,
                Hook::Input,
                PRIORITY_FILTER,
                vec![
                    Rule::new([Match::Protocol(6), idle()], Action::Reset),
                    Rule::new([idle()], Action::Reject),
                ],
            ),
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backends_of_udp_that_went_are_known() {
        let port = |protocol, published, backends: &[u8]| MeshPort {
            protocol,
            published,
            backends: backends
                .iter()
                .map(|last| SocketAddr::from(([10, 0, 0, *last], 53)))
                .collect(),
            ..MeshPort::default()
        };

        let before = [
            port(Protocol::Udp, 53, &[5, 6]),
            port(Protocol::Udp, 54, &[7]),
            port(Protocol::Udp, 55, &[8]),
            port(Protocol::Tcp, 80, &[5]),
        ];

        let after = [
            port(Protocol::Udp, 53, &[6, 9]),
            port(Protocol::Udp, 55, &[8]),
        ];

        let (before, after) = (table(before), table(after));
        let lost = lost_backends(&before, &after);
        let gone = |last| BTreeSet::from([IpAddr::from([10, 0, 0, last])]);
        assert_eq!(lost, BTreeMap::from([(53, gone(5)), (54, gone(7))]));
        assert!(lost_backends(&after, &after).is_empty());
    }

    #[test]
    fn each_task_serves_on_its_own_port_while_the_target_changes() {
        let port = |target| PortConfig {
            published: 8080,
            target,
            ..PortConfig::default()
        };
        let former = [port(80)];
        let tasks = (1..=4).map(|number| {
            let ports = if number % 2 == 0 { &former[..] } else { &[] };
            (IpAddr::from([10, 0, 0, number]), ports)
        });
        let rules = MeshPort::new(&port(81), tasks).rules(0);
        assert_eq!(
            Vec::from_iter(rules.iter().map(|rule| rule.to_text(Default::default()))),
            [
                "meta l4proto tcp numgen inc mod 4 0 dnat to 10.0.0.2:80",
                "meta l4proto tcp numgen inc mod 3 0 dnat to 10.0.0.4:80",
                "meta l4proto tcp dnat to numgen inc mod 2 map { 0 : 10.0.0.1, 1 : 10.0.0.3 }:81",
                "meta l4proto tcp dnat to 10.0.0.1:81",
            ]
        );
    }

    #[test]
    fn only_tasks_with_a_way_back_see_their_clients() {
        let former = [PortConfig {
            published: 8080,
            target: 80,
            ..PortConfig::default()
        }];
        let port = PortConfig {
            keeps_client_address: true,
            ..former[0].clone()
        };
        let tasks = [(5, &former[..]), (6, &[])]
            .map(|(last, ports)| (IpAddr::from([247, 0, 0, last]), ports));
        let rules = HostRules {
            ingress: Some((
                "shoal_ingress".to_owned(),
                vec!["10.0.0.0/24".parse().unwrap()],
            )),
            mesh: table([MeshPort {
                only_on: Some(vec![[192, 168, 1, 2].into()]),
                ..MeshPort::new(&port, tasks.into_iter())
            }]),
            ..HostRules::default()
        };

        let ruleset = rules.mesh(&mut Default::default());
        crate::golden::check("mesh-options.nft", &ruleset.to_text("shoal"));
    }
}
