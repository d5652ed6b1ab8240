//! Collects the tasks behind each port of the routing mesh.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use shoal_engine_sys::ip::IpVersion;

use super::Mesh;
use crate::host::Host;
use crate::rules::mesh::MeshPort;
use crate::state::State;

impl Mesh {
    /// Returns the ports of the routing mesh with their backends of one IP version. A mesh without IPv6 has no
    /// ports of that version: the companion relays its IPv6 clients.
    pub(crate) fn ports(&self, host: &Host, state: &State, version: IpVersion) -> Vec<MeshPort> {
        let mut mesh = Vec::new();
        let Some((cluster, ingress)) = state.joined_ingress() else {
            return mesh;
        };
        if subnet(host, state, version).is_none() {
            return mesh;
        }
        let in_version = |addr: Ipv4Addr| match version {
            IpVersion::V4 => Some(IpAddr::from(addr)),
            IpVersion::V6 => ingress.record.ipv6_of(addr).map(IpAddr::from),
        };

        let serving = state.serving.get(&ingress.record.id);
        let outdated = ingress.endpoints.values();
        let outdated = outdated.filter(|endpoint| !endpoint.former_ports.is_empty());
        let former: BTreeMap<_, _> = outdated.map(|one| (one.addr, &one.former_ports)).collect();
        for (service, record) in &cluster.published {
            let tasks = serving.and_then(|serving| serving.get(service));
            let ports = record.ports.iter().chain(&record.scoped_ports);
            for port in ports.filter(|port| port.published != 0) {
                let Some(spared) = state.mesh.spared(port, version) else {
                    continue;
                };
                let backends = tasks.into_iter().flatten().filter_map(|addr| {
                    let ports = former.get(addr).map_or(&[][..], |ports| ports.as_slice());
                    Some((self.address(in_version(*addr)?), ports))
                });
                mesh.push(MeshPort {
                    spared,
                    only_on: state.mesh.only_on(port, version),
                    ..MeshPort::new(port, backends)
                });
            }
        }

        mesh
    }
}

/// Returns the subnet of the routing mesh; `None` if the host sends no packets of this IP version there.
pub(crate) fn subnet(host: &Host, state: &State, version: IpVersion) -> Option<IpNet> {
    let record = &state.joined_ingress()?.1.record;
    match version {
        IpVersion::V4 => record.subnet.map(IpNet::from),
        IpVersion::V6 => record
            .ipv6_subnet
            .filter(|_| host.writes_rules(version))
            .map(IpNet::from),
    }
}
