//! Reserves the ports of the routing mesh on the host.
//!
//! The kernel translates a packet's destination before it looks for a socket. So the rules of the mesh have to
//! spare the addresses on which a program of the host had the port first.

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use ipnet::{IpNet, Ipv4Net};
use shoal_engine_sys::ip::IpVersion;
use shoal_proto::spec::{PortConfig, Protocol};
use tokio::time::Instant;

use super::HostAddresses;
use crate::companion::ports::{PortKey, PortTable, ReserveError, open_port};
use crate::error::Result;
use crate::host::Host;
use crate::types::ClusterNetworkState;

/// Time for which a released port stays free, so that its program can restart.
const RESTART: Duration = Duration::from_secs(10);
/// The same after a start of the daemon. At a boot, the program may start much later.
const BOOT: Duration = Duration::from_secs(300);
const LOOPBACK: Ipv4Net = Ipv4Net::new_assert(Ipv4Addr::new(127, 0, 0, 0), 8);
/// An address of every host that only sockets for all addresses occupy.
const UNUSED_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 255, 255, 254);

type Port = (Protocol, u16);

/// A port of the routing mesh that this node could not reserve.
#[derive(Debug)]
struct Refusal {
    /// Addresses on which the port stays with its user; empty if the reservation failed for another reason.
    spared: Vec<Ipv4Net>,
    /// The mesh does not take the port before this time.
    until: Instant,
}

/// The ports that the cluster publishes on this node.
#[derive(Debug, Default)]
pub(crate) struct WantedPorts {
    everywhere: BTreeSet<Port>,
    scoped: BTreeSet<PortKey>,
}

/// The ports of the routing mesh on this node.
#[derive(Debug, Default)]
pub(crate) struct MeshPorts {
    /// Ports that are reserved on all addresses.
    everywhere: BTreeSet<Port>,
    /// Those of them that the mesh has for IPv6, too.
    with_ipv6: BTreeSet<Port>,
    /// Ports for all addresses that another program or a container of this node uses.
    refused: BTreeMap<Port, Refusal>,
    /// Ports that other programs had before this daemon started, until the mesh asks for them.
    taken_before: BTreeMap<Port, Refusal>,
    /// Ports that are reserved on single addresses.
    scoped: BTreeSet<PortKey>,
    refused_scoped: BTreeSet<PortKey>,
    /// Depends on the reservations, so each of their changes clears its basis.
    pub(crate) table: super::backends::PortTables,
}

impl WantedPorts {
    /// Resolves the scopes of the published ports to the current addresses of the host.
    pub(crate) fn read(host: &Host, cluster: Option<&ClusterNetworkState>) -> Result<Self> {
        let records = || cluster.iter().flat_map(|one| one.published.values());
        let scoped = || records().flat_map(|record| &record.scoped_ports);
        let scopes = scoped().flat_map(|port| &port.scopes);
        let addresses = HostAddresses::read(&mut host.route.lock(), scopes)?;

        let mut wanted = Self::default();
        let ports = records().flat_map(|record| &record.ports);
        let numbered = ports.filter(|port| port.published != 0);
        wanted
            .everywhere
            .extend(numbered.map(|port| (port.protocol, port.published)));
        for port in scoped() {
            let key = |host_ip| PortKey {
                protocol: port.protocol,
                port: port.published,
                host_ip,
            };
            wanted
                .scoped
                .extend(addresses.select(&port.scopes).into_iter().map(key));
        }
        Ok(wanted)
    }
}

impl MeshPorts {
    /// Records the ports whose sockets the companion of the last daemon has. Keeps the ports free that other
    /// programs had `taken` then.
    pub(crate) fn take_over(
        &mut self,
        ports: &mut PortTable,
        wanted: &WantedPorts,
        taken: BTreeSet<Port>,
    ) {
        self.table.basis = None;
        let free = wanted.everywhere.difference(&taken);
        self.everywhere
            .extend(free.filter(|(protocol, port)| ports.record_mesh(*protocol, *port)));
        self.scoped
            .extend(wanted.scoped.iter().filter(|key| ports.record_key(**key)));
        for port in taken {
            let refusal = Refusal {
                spared: vec![Ipv4Net::default()],
                until: Instant::now() + BOOT,
            };
            self.taken_before.insert(port, refusal);
        }
    }

    pub(crate) fn is_complete(&self, wanted: &WantedPorts) -> bool {
        self.everywhere == wanted.everywhere && self.scoped == wanted.scoped
    }

    /// Opens the missing ports in the thread's network namespace, which has these `addresses`.
    pub(crate) fn reserve_missing(
        &mut self,
        ports: &mut PortTable,
        wanted: &WantedPorts,
        addresses: &[Ipv4Addr],
    ) {
        self.table.basis = None;
        for port in &wanted.everywhere - &self.everywhere {
            self.reserve(ports, port, addresses);
        }
        for key in &wanted.scoped - &self.scoped {
            self.reserve_scoped(ports, key);
        }
    }

    /// Returns the ports for all addresses that could not be reserved.
    pub(crate) fn refused(&self) -> BTreeSet<Port> {
        self.refused.keys().copied().collect()
    }

    /// Returns the addresses that the rules of a port have to spare; `None` if the port must have no rules.
    pub(super) fn spared(&self, port: &PortConfig, version: IpVersion) -> Option<Vec<IpNet>> {
        let key = (port.protocol, port.published);
        let reserved = match version {
            IpVersion::V4 => &self.everywhere,
            IpVersion::V6 => &self.with_ipv6,
        };
        if !port.scopes.is_empty() || reserved.contains(&key) {
            return Some(Vec::new());
        }

        let spared = &self
            .refused
            .get(&key)
            .filter(|_| version == IpVersion::V4)?
            .spared;
        let is_whole = spared.contains(&Ipv4Net::default());
        (!is_whole).then(|| spared.iter().copied().map(IpNet::from).collect())
    }

    /// Returns the addresses on which a port with scopes is reserved; `None` for other ports.
    pub(super) fn only_on(&self, port: &PortConfig, version: IpVersion) -> Option<Vec<IpAddr>> {
        let key = |host_ip| PortKey {
            protocol: port.protocol,
            port: port.published,
            host_ip,
        };
        let all = key(version.unspecified())..=key(version.address(u128::MAX));
        (!port.scopes.is_empty()).then(|| self.scoped.range(all).map(|key| key.host_ip).collect())
    }

    /// Returns the keys of all sockets that the mesh has reserved.
    pub(crate) fn keys(&self, ports: &PortTable) -> Vec<PortKey> {
        let everywhere = self.everywhere.iter();
        let everywhere = everywhere.flat_map(|(protocol, port)| ports.mesh(*protocol, *port));
        everywhere.chain(self.scoped.iter().copied()).collect()
    }

    /// Returns the ports that a program or a container of this host keeps.
    pub(crate) fn taken(&self) -> BTreeSet<Port> {
        let refused = self
            .refused
            .iter()
            .filter(|(_, one)| !one.spared.is_empty());
        let scoped = self
            .refused_scoped
            .iter()
            .map(|key| (key.protocol, key.port));
        refused.map(|(port, _)| *port).chain(scoped).collect()
    }

    /// Notes which sockets could not be opened for the companion. After a restart of the daemon or the companion, a
    /// recorded port may belong to another program. Returns whether a reservation was lost.
    pub(crate) fn confirm(&mut self, ports: &mut PortTable, refused: &BTreeSet<PortKey>) -> bool {
        self.table.basis = None;
        let mut has_lost = false;
        self.with_ipv6.clear();
        for key in self.keys(ports) {
            let port = (key.protocol, key.port);
            let is_refused = refused.contains(&key);
            if !key.host_ip.is_unspecified() {
                if is_refused && self.scoped.remove(&key) {
                    ports.release_key(key);
                    has_lost = true;
                }
            } else if key.host_ip.is_ipv6() {
                self.with_ipv6
                    .extend((!is_refused && self.everywhere.contains(&port)).then_some(port));
            } else if is_refused && self.everywhere.remove(&port) {
                ports.release_mesh(key.protocol, key.port);
                has_lost = true;
            }
        }
        has_lost
    }

    /// Returns whether a reservation was released.
    pub(crate) fn release_unwanted(&mut self, ports: &mut PortTable, wanted: &WantedPorts) -> bool {
        self.table.basis = None;
        self.refused
            .retain(|port, _| wanted.everywhere.contains(port));
        self.refused_scoped
            .retain(|key| wanted.scoped.contains(key));

        let before = self.everywhere.len() + self.scoped.len();
        for (protocol, port) in self
            .everywhere
            .extract_if(.., |port| !wanted.everywhere.contains(port))
        {
            ports.release_mesh(protocol, port);
            self.with_ipv6.remove(&(protocol, port));
        }
        for key in self
            .scoped
            .extract_if(.., |key| !wanted.scoped.contains(key))
        {
            ports.release_key(key);
        }
        self.everywhere.len() + self.scoped.len() < before
    }

    fn reserve_scoped(&mut self, ports: &mut PortTable, key: PortKey) {
        let reason = match ports.try_reserve(key) {
            Ok(()) => {
                self.refused_scoped.remove(&key);
                self.scoped.insert(key);
                return;
            }
            Err(ReserveError::InUse) => "a container keeps it".to_owned(),
            Err(ReserveError::Bind(error)) => error.to_string(),
        };
        if self.refused_scoped.insert(key) {
            let PortKey {
                protocol,
                port,
                host_ip,
            } = key;
            let protocol = protocol.into_str();
            tracing::warn!(
                "cannot reserve port {port}/{protocol} of a service on {host_ip}: {reason}"
            );
        }
    }

    fn reserve(&mut self, ports: &mut PortTable, key: Port, addresses: &[Ipv4Addr]) {
        let (protocol, port) = key;
        self.refused.extend(self.taken_before.remove_entry(&key));
        let now = Instant::now();
        let is_kept = self.refused.get(&key).is_some_and(|one| now < one.until);
        let spared = || occupied(protocol, port, addresses);
        let (spared, until, reason) = match ports.reserve_mesh(protocol, port) {
            Ok(()) if is_kept => return ports.release_mesh(protocol, port),
            Ok(()) => {
                self.everywhere.insert(key);
                if self.refused.remove(&key).is_some() {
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
            .refused
            .insert(key, Refusal { spared, until })
            .is_none()
        {
            let protocol = protocol.into_str();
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

    use shoal_proto::spec::PortScope;

    use super::*;
    use crate::state::State;

    fn udp_port(published: u16) -> PortConfig {
        PortConfig {
            protocol: Protocol::Udp,
            published,
            ..PortConfig::default()
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_program_keeps_its_addresses_and_may_restart() {
        for (addr, expected) in [
            ("0.0.0.0", None),
            ("127.0.0.53", Some(vec![LOOPBACK.into()])),
        ] {
            let program = UdpSocket::bind((addr, 0)).unwrap();
            let port = program.local_addr().unwrap().port();
            let mut state = State::default();
            let mut reserve = || {
                state
                    .mesh
                    .reserve(&mut state.ports, (Protocol::Udp, port), &[]);
                state.mesh.spared(&udp_port(port), IpVersion::V4)
            };
            assert_eq!(reserve(), expected);

            drop(program);
            assert_eq!(reserve(), expected);
            drop(UdpSocket::bind((addr, port)).expect("the port is still free"));

            tokio::time::advance(RESTART).await;
            assert_eq!(reserve(), Some(Vec::new()));
        }
    }

    #[test]
    fn a_port_with_scopes_is_open_only_where_it_is_reserved() {
        let program = UdpSocket::bind("127.0.0.53:0").unwrap();
        let number = program.local_addr().unwrap().port();
        let port = PortConfig {
            scopes: vec![PortScope::Interface("lo".to_owned())],
            ..udp_port(number)
        };
        let State { mesh, ports, .. } = &mut State::default();
        let [free, used] = [54, 53].map(|last| PortKey {
            protocol: Protocol::Udp,
            port: number,
            host_ip: [127, 0, 0, last].into(),
        });

        mesh.reserve_scoped(ports, free);
        mesh.reserve_scoped(ports, used);
        assert_eq!(mesh.only_on(&port, IpVersion::V4), Some(vec![free.host_ip]));
        assert_eq!(mesh.only_on(&port, IpVersion::V6), Some(Vec::new()));
        assert_eq!(mesh.taken(), [(Protocol::Udp, number)].into());

        assert!(mesh.confirm(ports, &[free].into()));
        assert_eq!(mesh.only_on(&port, IpVersion::V4), Some(Vec::new()));
        assert!(!mesh.release_unwanted(ports, &WantedPorts::default()));
        assert_eq!(mesh.taken(), BTreeSet::new());
    }
}
