//! Collects the tasks behind each port of the routing mesh.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use ipnet::IpNet;
use shoal_engine_sys::ip::IpVersion;
use shoal_proto::assignment::cluster_network::{Published, changes};
use shoal_proto::assignment::{EndpointRecord, NetworkRecord, PublishedRecord};
use shoal_proto::spec::PortConfig;

use super::{Mesh, MeshPorts};
use crate::addresses::overlay_subnets;
use crate::host::Host;
use crate::overlay::derived::Backends;
use crate::rules::mesh::{MeshPort, MeshTable};
use crate::state::State;

/// The ports of the routing mesh with their backends, and the values from which they were computed.
#[derive(Debug, Default)]
pub(crate) struct PortTables {
    /// The mesh, and whether the host is connected directly; `None` if all ports have to be computed again.
    pub(super) basis: Option<(NetworkRecord, bool)>,
    published: Published,
    backends: Backends,
    /// A mesh without IPv6 has no ports of that version: the companion relays its IPv6 clients.
    versions: [MeshTable; 2],
}

impl PortTables {
    pub(crate) fn of(&self, version: IpVersion) -> &MeshTable {
        &self.versions[usize::from(version == IpVersion::V6)]
    }
}

fn ports_of(record: &PublishedRecord) -> impl Iterator<Item = &PortConfig> {
    let ports = record.ports.iter().chain(&record.scoped_ports);
    ports.filter(|port| port.published != 0)
}

impl Mesh {
    /// Brings the table of the ports up to date. If only backends have changed, only their ports are computed.
    pub(crate) fn update_table(&self, host: &Host, state: &mut State) {
        let old = std::mem::take(&mut state.mesh.table);
        let Some((cluster, ingress)) = state.joined_ingress() else {
            return;
        };

        let derived = state.derived.get(&ingress.record.id);
        let mut new = PortTables {
            basis: Some((ingress.record.clone(), self.is_direct())),
            published: cluster.published.clone(),
            backends: derived.map(|one| one.backends.clone()).unwrap_or_default(),
            versions: Default::default(),
        };
        let services: BTreeSet<_> = if old.basis == new.basis && old.published == new.published {
            new.versions = old.versions;
            changes(&old.backends, &new.backends)
                .map(|(id, ..)| *id)
                .collect()
        } else {
            new.published.keys().copied().collect()
        };

        for (version, table) in IpVersion::BOTH.into_iter().zip(&mut new.versions) {
            if subnets(host, state, version).is_empty() {
                continue;
            }

            for record in services.iter().filter_map(|id| new.published.get(id)) {
                let tasks = new
                    .backends
                    .get(&record.service)
                    .map_or(&[][..], Vec::as_slice);
                let ports = ports_of(record).filter_map(|port| {
                    self.port(&state.mesh, &ingress.record, version, port, tasks)
                });
                table.extend(ports.map(|port| ((port.protocol, port.published), Arc::new(port))));
            }
        }
        state.mesh.table = new;
    }

    /// Returns `None` if the port must have no rules.
    fn port(
        &self,
        reserved: &MeshPorts,
        mesh: &NetworkRecord,
        version: IpVersion,
        port: &PortConfig,
        tasks: &[Arc<EndpointRecord>],
    ) -> Option<MeshPort> {
        let backends = tasks.iter().filter_map(|task| {
            let addr = match version {
                IpVersion::V4 => IpAddr::from(task.addr),
                IpVersion::V6 => mesh.ipv6_of(task.addr)?.into(),
            };
            Some((self.address(addr), task.former_ports.as_slice()))
        });
        Some(MeshPort {
            spared: reserved.spared(port, version)?,
            only_on: reserved.only_on(port, version),
            ..MeshPort::new(port, backends)
        })
    }
}

/// Returns the subnets of the routing mesh; none if the host sends no packets of this IP version there.
pub(crate) fn subnets(host: &Host, state: &State, version: IpVersion) -> Vec<IpNet> {
    let is_used = version == IpVersion::V4 || host.writes_rules(version);
    let mesh = state.joined_ingress().filter(|_| is_used);
    let all = mesh
        .into_iter()
        .flat_map(|(_, mesh)| overlay_subnets(&mesh.record));
    all.filter(|subnet| version.has(subnet.addr())).collect()
}
