//! The part of the host's nftables rules that leads published ports into the routing mesh.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddrV4};

use ipnet::Ipv4Net;
use shoal_engine_sys::nft::{
    Action, Chain, Field, Hook, Match, Purpose, Rule, Ruleset, Set, Verdict,
};
use shoal_proto::spec::{PortConfig, Protocol};

use super::host::{HostRules, SERVICE, SERVICE_KIND};
use super::{PRIORITY_FILTER, balance, service_key};

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MeshPort {
    pub protocol: Protocol,
    /// Port that every node of the cluster publishes.
    pub published: u16,
    /// Addresses of the service's containers on the routing mesh, and the ports on which they listen. The
    /// ports differ while an update changes them.
    pub backends: Vec<SocketAddrV4>,
    /// Addresses of the host on which the port belongs to another program.
    pub spared: Vec<Ipv4Net>,
}

impl MeshPort {
    /// Collects the backends of a port. Each task is given with its former ports.
    pub fn new<'a>(
        port: &PortConfig,
        tasks: impl Iterator<Item = (Ipv4Addr, &'a [PortConfig])>,
    ) -> Self {
        let is_same =
            |own: &&PortConfig| (own.protocol, own.published) == (port.protocol, port.published);
        let backends = tasks.map(|(addr, former)| {
            SocketAddrV4::new(addr, former.iter().find(is_same).unwrap_or(port).target)
        });
        Self {
            protocol: port.protocol,
            published: port.published,
            backends: backends.collect(),
            spared: Vec::new(),
        }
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
        let (alike, others): (Vec<&SocketAddrV4>, Vec<_>) =
            backends.partition(|one| Some(one.port()) == target);

        // A balancing rule has one target port, so each other backend takes its share before.
        let remaining = (0..=u32::try_from(self.backends.len()).unwrap_or(u32::MAX)).rev();
        let shares = others.iter().zip(remaining).map(|(one, count)| {
            let redirect = Action::Redirect((*one.ip()).into(), Some(one.port()));
            Rule::new([protocol(), Match::OneOf(count)], redirect)
        });
        let alike = Vec::from_iter(alike.iter().map(|one| *one.ip()));
        let rest = balance(&alike, rotation, target)
            .into_iter()
            .map(|action| Rule::new([protocol()], action));
        let spared = self.spared.iter().map(|network| {
            let is_spared = Match::Subnet(
                Field::Destination,
                network.addr().into(),
                network.prefix_len(),
            );
            Rule::new([is_spared], Action::Verdict(Verdict::Return))
        });
        spared.chain(shares).chain(rest).collect()
    }
}

/// Returns the backends that were removed from UDP ports of the routing mesh, by port.
///
/// UDP has no message that closes a connection. The kernel would continue to send packets to these
/// backends, so the caller removes the tracked connections.
pub fn lost_backends(before: &[MeshPort], after: &[MeshPort]) -> BTreeMap<u16, BTreeSet<Ipv4Addr>> {
    let udp = |port: &&MeshPort| port.protocol == Protocol::Udp;
    let now: BTreeMap<u16, &[SocketAddrV4]> = after
        .iter()
        .filter(udp)
        .map(|port| (port.published, port.backends.as_slice()))
        .collect();

    let mut lost = BTreeMap::new();
    for port in before.iter().filter(udp) {
        let kept = now.get(&port.published).copied().unwrap_or_default();
        let gone: BTreeSet<_> = port
            .backends
            .iter()
            .filter(|addr| !kept.contains(addr))
            .map(|addr| *addr.ip())
            .collect();

        if !gone.is_empty() {
            lost.insert(port.published, gone);
        }
    }

    lost
}

impl HostRules {
    pub(super) fn mesh(&self, ruleset: &mut Ruleset) {
        let name = |port: &MeshPort| format!("mesh_{}_{}", port.protocol.as_str(), port.published);
        let (served, idle): (Vec<_>, Vec<_>) =
            self.mesh.iter().partition(|port| !port.backends.is_empty());
        for port in &served {
            ruleset.chain(name(port), Chain::regular(port.rules(self.rotation)));
        }

        let lead = served.iter().map(|port| {
            (
                service_key(port.protocol, port.published),
                Verdict::Jump(name(port)),
            )
        });

        ruleset.set("mesh", Set::verdicts(&SERVICE_KIND, lead));
        let refuse = idle
            .iter()
            .filter(|port| port.spared.is_empty())
            .map(|port| service_key(port.protocol, port.published));
        ruleset.set("mesh_idle", Set::of(&SERVICE_KIND, refuse));
        let idle = || Match::In(SERVICE.to_vec(), "mesh_idle".to_owned());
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
            spared: Vec::new(),
            protocol,
            published,
            backends: backends
                .iter()
                .map(|last| SocketAddrV4::new(Ipv4Addr::new(10, 0, 0, *last), 53))
                .collect(),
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

        let lost = lost_backends(&before, &after);
        let gone = |last| BTreeSet::from([Ipv4Addr::new(10, 0, 0, last)]);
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
            (Ipv4Addr::new(10, 0, 0, number), ports)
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
}
