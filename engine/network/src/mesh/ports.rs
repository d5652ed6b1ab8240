//! Reserves the ports of the routing mesh on the host.
//!
//! The kernel translates a packet's destination before it looks for a socket. So the rules of the mesh have to
//! spare the addresses on which a program of the host had the port first.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::Ipv4Addr;
use std::time::Duration;

use ipnet::Ipv4Net;
use shoal_engine_sys::ip::{self, IpVersion};
use shoal_engine_sys::netlink::address;
use shoal_proto::spec::Protocol;
use tokio::time::Instant;

use crate::core::Core;
use crate::error::Result;
use crate::ports::{PortKey, ReserveError, open_port};
use crate::rules::mesh::MeshPort;
use crate::state::State;

/// Time for which a released port stays free, so that its program can restart.
const RESTART: Duration = Duration::from_secs(10);
/// The same after a start of the daemon. At a boot, the program may start much later.
const BOOT: Duration = Duration::from_secs(300);
const LOOPBACK: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 0, 0), 8);
/// An address of every host that only sockets for all addresses occupy.
const UNUSED_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 255, 255, 254);

/// A port of the routing mesh that this node could not reserve.
#[derive(Debug)]
pub(crate) struct Refusal {
    /// Addresses on which the port stays with its user; empty if the reservation failed for another reason.
    pub spared: Vec<Ipv4Net>,
    /// The mesh does not take the port before this time.
    until: Instant,
}

impl Core {
    /// Returns the ports of the routing mesh with their backends.
    pub(crate) fn mesh_ports(&self, state: &State) -> Vec<MeshPort> {
        let mut mesh = Vec::new();
        let Some((cluster, ingress)) = state.joined_ingress() else {
            return mesh;
        };

        let serving = state.serving.get(&ingress.record.id);
        let outdated = ingress.endpoints.values();
        let outdated = outdated.filter(|endpoint| !endpoint.former_ports.is_empty());
        let former: BTreeMap<_, _> = outdated.map(|one| (one.addr, &one.former_ports)).collect();
        for (service, record) in &cluster.published {
            let tasks = serving.and_then(|serving| serving.get(service));
            for port in record.ports.iter().filter(|port| port.published != 0) {
                let Some(spared) = state.spared_by_mesh(port.protocol, port.published) else {
                    continue;
                };
                let backends = tasks.into_iter().flatten().map(|addr| {
                    let ports = former.get(addr).map_or(&[][..], |ports| ports.as_slice());
                    (self.mesh_address(*addr), ports)
                });
                mesh.push(MeshPort {
                    spared,
                    ..MeshPort::new(port, backends)
                });
            }
        }

        mesh
    }

    /// Repairs the ports of the routing mesh, and takes those that another program has released.
    pub(crate) fn resync_mesh_ports(&self) -> Result<()> {
        let is_complete = {
            let state = self.state.lock();
            state.refused_mesh.is_empty() && state.mesh == wanted(&state)
        };
        if is_complete {
            self.sync_mesh()
        } else {
            self.sync_mesh_ports()
        }
    }

    /// Reserves the ports of the routing mesh, and passes them to the companion.
    pub(crate) fn sync_mesh_ports(&self) -> Result<()> {
        self.reserve_mesh_ports()?;
        self.sync_mesh()
    }

    /// Reserves the published ports, and releases those that are no longer published.
    pub(crate) fn reserve_mesh_ports(&self) -> Result<()> {
        let taken = || BTreeSet::from_iter(self.state.lock().refused_mesh.keys().copied());
        let before = taken();
        self.update_reservations()?;
        let after = taken();
        if after != before
            && let Err(error) = self.disk.save_taken_ports(&after)
        {
            tracing::warn!(%error, "cannot record the published ports that other programs have");
        }
        Ok(())
    }

    /// Keeps the ports free that other programs had under the last daemon.
    pub(crate) fn recall_taken_ports(&self) {
        let until = Instant::now() + BOOT;
        let refusal = |port| {
            (
                port,
                Refusal {
                    spared: vec![Ipv4Net::default()],
                    until,
                },
            )
        };
        match self.disk.load_taken_ports() {
            Ok(ports) => self.state.lock().taken_before = ports.into_iter().map(refusal).collect(),
            Err(error) => {
                tracing::warn!(%error, "cannot read which published ports other programs have")
            }
        }
    }

    fn update_reservations(&self) -> Result<()> {
        let mut state = self.state.lock();
        let wanted = wanted(&state);
        state.refused_mesh.retain(|port, _| wanted.contains(port));
        for (protocol, port) in &state.mesh - &wanted {
            state.release_mesh_port(protocol, port);
        }
        if state.mesh == wanted {
            return Ok(());
        }
        drop(state);

        let addresses = address::list(&mut self.route.lock(), IpVersion::V4)?;
        let addresses = Vec::from_iter(addresses.iter().filter_map(|own| ip::v4(own.addr)));
        self.in_host_namespace(|| {
            let mut state = self.state.lock();
            for (protocol, port) in &wanted - &state.mesh {
                state.reserve_mesh_port(protocol, port, &addresses);
            }
        })
    }
}

fn wanted(state: &State) -> BTreeSet<(Protocol, u16)> {
    let records = state.cluster.iter().flat_map(|one| one.published.values());
    let ports = records.flat_map(|record| &record.ports);
    let numbered = ports.filter(|port| port.published != 0);
    numbered
        .map(|port| (port.protocol, port.published))
        .collect()
}

impl State {
    /// Returns the addresses that the rules of a port have to spare; `None` if the port must have no rules.
    pub(crate) fn spared_by_mesh(&self, protocol: Protocol, port: u16) -> Option<Vec<Ipv4Net>> {
        if self.mesh.contains(&(protocol, port)) {
            return Some(Vec::new());
        }
        let spared = &self.refused_mesh.get(&(protocol, port))?.spared;
        (!spared.contains(&Ipv4Net::default())).then(|| spared.clone())
    }

    pub(crate) fn release_mesh_port(&mut self, protocol: Protocol, port: u16) {
        if self.mesh.remove(&(protocol, port)) {
            self.ports.release_mesh(protocol, port);
        }
    }

    fn reserve_mesh_port(&mut self, protocol: Protocol, port: u16, addresses: &[Ipv4Addr]) {
        let key = (protocol, port);
        self.refused_mesh
            .extend(self.taken_before.remove_entry(&key));
        let now = Instant::now();
        let is_kept = self
            .refused_mesh
            .get(&key)
            .is_some_and(|one| now < one.until);
        let spared = || occupied(protocol, port, addresses);
        let (spared, until, reason) = match self.ports.reserve_mesh(protocol, port) {
            Ok(()) if is_kept => return self.ports.release_mesh(protocol, port),
            Ok(()) => {
                self.mesh.insert(key);
                if self.refused_mesh.remove(&key).is_some() {
                    tracing::info!(port, "a service has got its published port on this node");
                }
                return;
            }
            Err(ReserveError::InUse) => {
                let cure = "a container keeps it: stop the container, or publish another port";
                (spared(), now, cure.to_owned())
            }
            Err(ReserveError::Bind(error)) if error.kind() == ErrorKind::AddrInUse => {
                let cure = "it is in use, and stays with its program: stop the program, or publish another port";
                (spared(), now + RESTART, cure.to_owned())
            }
            Err(ReserveError::Bind(error)) => (Vec::new(), now, error.to_string()),
        };

        if self
            .refused_mesh
            .insert(key, Refusal { spared, until })
            .is_none()
        {
            let protocol = protocol.as_str();
            tracing::warn!("cannot reserve port {port}/{protocol} of a service: {reason}");
        }
    }
}

/// Returns the addresses on which a port is in use. Programs listen on loopback addresses that no interface
/// lists, such as 127.0.0.53, so all of these count.
fn occupied(protocol: Protocol, port: u16, addresses: &[Ipv4Addr]) -> Vec<Ipv4Net> {
    let is_in_use = |addr: Ipv4Addr| {
        let host_ip = addr.into();
        open_port(PortKey {
            protocol,
            port,
            host_ip,
        })
        .is_err()
    };
    if is_in_use(UNUSED_ADDRESS) {
        return vec![Ipv4Net::default()];
    }

    let outer = addresses.iter().copied().filter(|addr| !addr.is_loopback());
    let used = outer.filter(|addr| is_in_use(*addr)).map(Ipv4Net::from);
    used.chain([LOOPBACK]).collect()
}

#[cfg(test)]
mod tests {
    use std::net::UdpSocket;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_program_keeps_its_addresses_and_may_restart() {
        for (addr, expected) in [("0.0.0.0", None), ("127.0.0.53", Some(vec![LOOPBACK]))] {
            let program = UdpSocket::bind((addr, 0)).unwrap();
            let port = program.local_addr().unwrap().port();
            let mut state = State::default();
            let mut reserve = || {
                state.reserve_mesh_port(Protocol::Udp, port, &[]);
                state.spared_by_mesh(Protocol::Udp, port)
            };
            assert_eq!(reserve(), expected);

            drop(program);
            assert_eq!(reserve(), expected);
            drop(UdpSocket::bind((addr, port)).expect("the port is still free"));

            tokio::time::advance(RESTART).await;
            assert_eq!(reserve(), Some(Vec::new()));
        }
    }
}
