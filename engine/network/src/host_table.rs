//! Applies the wanted rules to the daemon's nftables table in the host's namespace.

use std::net::Ipv4Addr;

use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::conntrack;
use shoal_engine_sys::nft::{Ruleset, Table};
use shoal_proto::spec::Protocol;

use super::core::Core;
use super::error::Result;
use super::rules::bridge_sets::BridgeSets;
use super::rules::host::{BridgeRules, HostRules};
use super::rules::mesh::{MeshPort, lost_backends};
use super::state::{State, rotation};
use super::types::PublishedPort;

/// The daemon's table, with the values from which it was last built.
#[derive(Debug)]
pub(super) struct HostTable {
    pub table: Table,
    bridge_sets: BridgeSets,
    mesh: Vec<MeshPort>,
}

impl HostTable {
    pub(super) fn new(table: Table) -> Self {
        Self {
            table,
            bridge_sets: BridgeSets::default(),
            mesh: Vec::new(),
        }
    }
}

impl Core {
    /// Collects the networks and ports from which the host's rules are built.
    fn host_rules(&self, state: &State) -> HostRules {
        let bridges = state.bridges().map(|(network, bridge)| BridgeRules {
            link: bridge.link.clone(),
            subnet: bridge.subnet,
            internal: network.internal,
            isolated: network.is_isolated(),
            icc: bridge.icc,
            masquerade: bridge.masquerade,
        });

        let endpoints = state.records.values().flat_map(|record| &record.endpoints);
        let published = endpoints.flat_map(|endpoint| {
            let addr = endpoint.info.ip;
            endpoint
                .info
                .ports
                .iter()
                .filter_map(move |port| Some((port.clone(), addr?)))
        });

        let mut rules = HostRules {
            bridges: bridges.collect(),
            published: published.collect(),
            proxy: self.options.local.proxy,
            mesh: self.mesh_ports(state, IpVersion::V4),
            rotation: rotation(&self.owner),
            bridge_netfilter: std::path::Path::new("/proc/sys/net/bridge").exists(),
            has_docker_rules: self.firewalls.had_docker_rules,
            accepted_mark: self.options.local.accepted_mark,
            ..HostRules::default()
        };

        if let Some((cluster, ingress)) = state.joined_ingress() {
            let node = rotation(&cluster.node_id.to_string());
            rules.ingress = ingress
                .record
                .subnet
                .map(|subnet| (self.ingress_link(), subnet.into()));
            rules.rotation = rules.rotation.wrapping_add(node);
        }
        rules
    }

    /// Updates the host's nftables rules.
    pub(super) fn sync_host_rules(&self) -> Result<()> {
        let mut host = self.rules.lock();
        let HostTable {
            table,
            bridge_sets,
            mesh,
        } = &mut *host;
        let wanted = self.host_rules(&self.state.lock());
        if !self.options.local.rules {
            // The daemon may have written rules before its options changed.
            table.apply(&Ruleset::default())?;
            return Ok(());
        }
        let mut rulesets = vec![wanted.ruleset(bridge_sets)];
        self.overlays.member_rules.lock().add_to(&mut rulesets);
        table.apply_all(&rulesets)?;
        let lost = lost_backends(mesh, &wanted.mesh);
        *mesh = wanted.mesh;
        if lost.is_empty() {
            return Ok(());
        }

        let forgotten = conntrack::forget(table.socket(), |connection| {
            let gone = lost.get(&connection.destination_port);
            connection.protocol == 17
                && gone.is_some_and(|gone| gone.contains(&connection.answers_from))
        });

        if let Err(error) = forgotten {
            tracing::warn!(
                %error,
                "could not reset UDP connections of the routing mesh, which may still lead to \
                 removed containers"
            );
        }

        Ok(())
    }

    /// Removes tracked UDP connections to the given ports. The kernel would otherwise continue to
    /// send packets of these connections to the previous container. The same holds for connections
    /// that a container at one of the `former` addresses has begun.
    pub(super) fn forget_connections(&self, ports: &[PublishedPort], former: &[Ipv4Addr]) {
        let udp: Vec<_> = ports
            .iter()
            .filter(|port| port.protocol == Protocol::Udp)
            .map(|p| p.host_port)
            .collect();

        if udp.is_empty() {
            return;
        }

        let table = &mut self.rules.lock().table;
        let forgotten = conntrack::forget(table.socket(), |connection| {
            connection.protocol == 17
                && (udp.contains(&connection.destination_port)
                    || former.iter().any(|addr| *addr == connection.source))
        });
        if let Err(error) = forgotten {
            tracing::warn!(
                %error,
                "could not reset connections to published UDP ports, which may still lead to an \
                 earlier container"
            );
        }
    }
}
