//! Applies the wanted rules to the daemon's nftables table in the host's namespace.

use std::collections::BTreeSet;
use std::net::IpAddr;

use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::conntrack;
use shoal_proto::spec::Protocol;

use crate::companion::ports::PortKey;
use crate::error::Result;
use crate::host::HostTable;
use crate::local::definition::{Bridge, LocalNetwork};
use crate::mesh;
use crate::rules::host::{BridgeRules, HostRules};
use crate::rules::mesh::lost_backends;
use crate::state::core::Core;
use crate::state::{State, rotation};
use crate::types::PublishedPort;

/// Returns the settings of a bridge for the rules of one IP version; `None` if it needs no such rules.
fn bridge_rules(
    network: &LocalNetwork,
    bridge: &Bridge,
    version: IpVersion,
) -> Option<BridgeRules> {
    let subnet = bridge.layout.first(version).map(|subnet| subnet.net);
    // A link cannot refuse IPv4, so a container could leave an internal network with packets that it builds itself.
    let is_guarded = version == IpVersion::V4 && network.internal;
    (subnet.is_some() || is_guarded).then(|| BridgeRules {
        link: bridge.link.clone(),
        subnet,
        internal: network.internal,
        mode: network.gateway_mode(if subnet.is_some() {
            version
        } else {
            IpVersion::V6
        }),
        icc: bridge.icc,
        masquerade: bridge.masquerade,
        source: network.source_address(version),
    })
}

/// Returns the ports whose clients of one IP version the companion may relay. With IPv6, these are all ports, because
/// the kernel translates no client with a link-local address.
fn relayed_ports(state: &State, version: IpVersion) -> BTreeSet<(Protocol, u16)> {
    if !state.bridges().any(|(network, _)| network.internal) {
        return BTreeSet::new();
    }

    let endpoints = state.records.values().flat_map(|record| &record.endpoints);
    let relayed = endpoints
        .filter(|one| version == IpVersion::V6 || one.info.addresses.ip(version).is_none());
    let ports = relayed.flat_map(|endpoint| &endpoint.info.ports);
    let mut keys = Vec::from_iter(ports.filter(|port| !port.is_routed).map(PortKey::from));
    if version == IpVersion::V6 {
        keys.extend(state.mesh.keys(&state.ports));
    }
    keys.retain(|key| version.has(key.host_ip) && !key.host_ip.is_loopback());
    keys.iter().map(|key| (key.protocol, key.port)).collect()
}

impl Core {
    /// Collects the networks and ports from which the host's rules are built.
    fn host_rules(&self, state: &State, version: IpVersion) -> HostRules {
        let bridges = state
            .bridges()
            .filter_map(|(network, bridge)| bridge_rules(network, bridge, version));
        let endpoints = state.records.values().flat_map(|record| &record.endpoints);
        // The companion relays a port whose container has no address of the same version.
        let published = endpoints.flat_map(|endpoint| {
            let addr = endpoint.info.addresses.ip(version);
            let ports = endpoint
                .info
                .ports
                .iter()
                .filter(move |port| version.has(port.host_ip));
            ports.filter_map(move |port| Some((port.clone(), addr?)))
        });

        let mut rules = HostRules {
            version,
            bridges: bridges.collect(),
            published: published.collect(),
            relayed: relayed_ports(state, version),
            proxy: self.options.local.proxy,
            rotation: rotation(&self.host.owner),
            bridge_netfilter: std::path::Path::new("/proc/sys/net/bridge").exists(),
            has_docker_rules: self.firewalls.had_docker_rules,
            accepted_mark: self.options.local.accepted_mark,
            detour: self.firewalls.detour(&self.host, version),
            ..HostRules::default()
        };

        let subnets = mesh::subnets(&self.host, state, version);
        if let Some((cluster, _)) = state.joined_ingress().filter(|_| !subnets.is_empty()) {
            rules.mesh = state.mesh.table.of(version).clone();
            let node = rotation(&cluster.node_id.to_string());
            rules.ingress = Some((mesh::ingress_link(&self.host), subnets));
            rules.rotation = rules.rotation.wrapping_add(node);
        }
        rules
    }

    /// Updates the host's nftables rules.
    pub(crate) fn sync_host_rules(&self) -> Result<()> {
        let mut host = self.host.rules.lock();
        let HostTable {
            table,
            bridge_sets,
            balancers,
            mesh,
        } = &mut *host;
        let [ipv4, ipv6] = {
            let state = self.state_with_mesh_table();
            // The daemon may have written rules before its options changed, so it still applies empty ones.
            IpVersion::BOTH.map(|version| match self.host.writes_rules(version) {
                true => self.host_rules(&state, version),
                false => HostRules {
                    version,
                    ..HostRules::default()
                },
            })
        };
        let mut rulesets = vec![
            ipv4.ruleset(&mut bridge_sets[0], &mut balancers[0]),
            ipv6.ruleset(&mut bridge_sets[1], &mut balancers[1]),
        ];
        if self.options.local.rules {
            self.overlays.member_rules.lock().add_to(&mut rulesets);
        }
        table.apply_all(&rulesets)?;
        let mut lost = lost_backends(&mesh[0], &ipv4.mesh);
        for (port, gone) in lost_backends(&mesh[1], &ipv6.mesh) {
            lost.entry(port).or_default().extend(gone);
        }
        *mesh = [ipv4.mesh, ipv6.mesh];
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
    pub(crate) fn forget_connections(&self, ports: &[PublishedPort], former: &[IpAddr]) {
        let udp: Vec<_> = ports
            .iter()
            .filter(|port| port.protocol == Protocol::Udp)
            .map(|p| p.host_port)
            .collect();

        if udp.is_empty() {
            return;
        }

        let table = &mut self.host.rules.lock().table;
        let forgotten = conntrack::forget(table.socket(), |connection| {
            connection.protocol == 17
                && (udp.contains(&connection.destination_port)
                    || former.contains(&connection.source))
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
