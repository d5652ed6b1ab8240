//! The tables of the companion, and the sockets that serve them.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use arc_swap::ArcSwap;
use rustix::process::{Resource, getrlimit};
use shoal_engine_sys::socket;
use shoal_kit::entropy::Entropy;
use shoal_proto::spec::Protocol;
use tokio::runtime::Handle;
use tokio::task::JoinHandle;

use super::tunnel::Tunnel;
use crate::companion::ports::PortKey;
use crate::companion::protocol::{ContainerTable, Hello, Served, SocketName, Update, program_id};
use crate::companion::relay::Relay;
use crate::dns::server::{NameServer, Shared, Sockets};
use crate::dns::zone::{SharedZone, View, Zone, ZoneChange};

pub(super) struct Tables {
    host_servers: Arc<ArcSwap<Vec<SocketAddr>>>,
    zones: BTreeMap<String, SharedZone>,
    containers: BTreeMap<String, Container>,
    pub(super) tunnel: Option<Tunnel>,
    entropy: Entropy,
}

#[derive(Default)]
struct Container {
    table: ContainerTable,
    /// DNS server of the container.
    names: Option<NameServer>,
    ports: BTreeMap<PortKey, Port>,
}

impl Container {
    fn update_port(
        &mut self,
        key: PortKey,
        targets: &[SocketAddr],
        new: Option<OwnedFd>,
    ) -> io::Result<()> {
        let socket = match (new, self.ports.get(&key)) {
            (Some(socket), _) => socket,
            (None, Some(Port::Relayed(relay))) if !targets.is_empty() => {
                relay.set_targets(targets);
                return Ok(());
            }
            (None, Some(Port::Held(_))) if targets.is_empty() => return Ok(()),
            (None, Some(port)) => port.socket_for_other_target(key.protocol)?,
            // The daemon could not open the port.
            (None, None) => return Ok(()),
        };

        let port = Port::start(socket, key.protocol, targets)?;
        // The last task of a service still answers its open requests.
        if let Some(Port::Relayed(former)) = self.ports.insert(key, port)
            && targets.is_empty()
        {
            former.retire();
        }
        Ok(())
    }
}

/// Socket of a published port.
enum Port {
    Relayed(Relay),
    /// The port is only reserved. The kernel translates its traffic.
    Held(OwnedFd),
}

impl Port {
    fn start(socket: OwnedFd, protocol: Protocol, targets: &[SocketAddr]) -> io::Result<Self> {
        if targets.is_empty() {
            if protocol != Protocol::Udp {
                socket::stop_listening(&socket)?;
            }
            return Ok(Self::Held(socket));
        }

        if protocol == Protocol::Tcp {
            socket::listen(&socket)?;
        }

        Ok(Self::Relayed(Relay::start(socket, protocol, targets)?))
    }

    /// Returns a second handle of the socket.
    fn socket(&self) -> io::Result<OwnedFd> {
        match self {
            Self::Relayed(relay) => relay.socket(),
            Self::Held(socket) => socket.try_clone(),
        }
    }

    /// Returns a second handle of the socket for another target. A UDP socket that was only held may
    /// contain old datagrams, which the new target must not get.
    fn socket_for_other_target(&self, protocol: Protocol) -> io::Result<OwnedFd> {
        let socket = self.socket()?;
        if matches!(self, Self::Held(_)) && protocol == Protocol::Udp {
            socket::discard_datagrams(&socket);
        }
        Ok(socket)
    }
}

type NewSockets = BTreeMap<SocketName, OwnedFd>;

impl Tables {
    pub(super) fn new() -> Self {
        Self {
            host_servers: Arc::default(),
            zones: BTreeMap::new(),
            containers: BTreeMap::new(),
            tunnel: None,
            entropy: Entropy::from_system(),
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.containers.is_empty() && self.tunnel.is_none()
    }

    pub(super) fn hello(&self) -> Hello {
        let served = |container: &Container| Served {
            names: container
                .names
                .as_ref()
                .and_then(|names| names.ports().ok()),
            ports: container.ports.keys().copied().collect(),
        };
        let containers = self.containers.iter();

        Hello {
            // Without an id, the daemon replaces this companion.
            program: program_id("/proc/self/exe".as_ref()).unwrap_or_default(),
            zones: self.zones.keys().cloned().collect(),
            containers: containers
                .map(|(id, container)| (id.clone(), served(container)))
                .collect(),
            has_tunnel: self.tunnel.is_some(),
        }
    }

    pub(super) fn update(&mut self, update: Update, descriptors: Vec<OwnedFd>) -> io::Result<()> {
        if update.sockets.len() != descriptors.len() {
            let limit = getrlimit(Resource::Nofile).current.unwrap_or(u64::MAX);
            return Err(io::Error::other(format!(
                "too many published ports: each needs two open files, and the limit of open files is \
                 {limit}"
            )));
        }

        if let Some(servers) = update.linked_servers() {
            self.host_servers.store(Arc::new(servers));
        }

        let mut sockets: NewSockets = update.sockets.into_iter().zip(descriptors).collect();
        let has_other_zones = self.update_zones(update.zones);
        for (id, table) in update.containers {
            match table {
                Some(table) => self.update_container(id, table, &mut sockets)?,
                None => drop(self.containers.remove(&id)),
            }
        }

        for (id, ports) in update.targets {
            let container = self
                .containers
                .get_mut(&id)
                .ok_or(io::ErrorKind::NotFound)?;
            for (key, targets) in ports {
                container.update_port(key, &targets, None)?;
                container.table.ports.insert(key, targets);
            }
        }

        if has_other_zones {
            for container in self.containers.values() {
                if let Some(names) = &container.names {
                    names.set_view(view(&self.zones, &container.table));
                }
            }
        }

        Ok(())
    }

    /// Returns whether a zone was added or removed.
    fn update_zones(&mut self, zones: BTreeMap<String, Option<ZoneChange>>) -> bool {
        let mut has_others = false;
        for (id, zone) in zones {
            let Some(zone) = zone else {
                has_others |= self.zones.remove(&id).is_some();
                continue;
            };

            if let Some(known) = self.zones.get(&id) {
                known.store(Arc::new(known.load().changed(zone)));
            } else {
                self.zones.insert(
                    id,
                    Arc::new(ArcSwap::from_pointee(Zone::default().changed(zone))),
                );
                has_others = true;
            }
        }

        has_others
    }

    fn update_container(
        &mut self,
        id: String,
        table: ContainerTable,
        sockets: &mut NewSockets,
    ) -> io::Result<()> {
        let container = self.containers.entry(id.clone()).or_default();
        container
            .ports
            .retain(|key, _| table.ports.contains_key(key));
        for (key, targets) in &table.ports {
            container.update_port(*key, targets, sockets.remove(&SocketName::Port(*key)))?;
        }

        let view = view(&self.zones, &table);
        let datagrams = sockets.remove(&SocketName::Datagrams(id.clone()));
        let streams = sockets.remove(&SocketName::Streams(id));
        if table.names.is_none() {
            container.names = None;
        } else if let (Some(datagrams), Some(streams)) = (datagrams, streams) {
            let shared = Shared {
                view: ArcSwap::from_pointee(view),
                host_servers: Arc::clone(&self.host_servers),
                entropy: self.entropy.clone(),
            };
            let sockets = Sockets::from_descriptors(datagrams, streams);
            let server = NameServer::start(sockets, Arc::new(shared), &Handle::current())?;
            container.names = Some(server);
        } else if let Some(names) = &container.names {
            names.set_view(view);
        }

        container.table = table;
        Ok(())
    }

    /// Returns second handles of all sockets.
    pub(super) fn sockets(&self) -> io::Result<(Vec<SocketName>, Vec<OwnedFd>)> {
        let mut names = Vec::new();
        let mut descriptors = Vec::new();
        for (id, container) in &self.containers {
            if let Some(server) = &container.names {
                names.extend([
                    SocketName::Datagrams(id.clone()),
                    SocketName::Streams(id.clone()),
                ]);
                descriptors.extend(server.sockets()?);
            }

            for (key, port) in &container.ports {
                names.push(SocketName::Port(*key));
                descriptors.push(port.socket()?);
            }
        }

        Ok((names, descriptors))
    }

    /// Serves no more queries and connections, and returns the tasks that finish the open ones.
    pub(super) fn retire(self) -> Vec<JoinHandle<()>> {
        let mut tasks = Vec::new();
        for container in self.containers.into_values() {
            tasks.extend(container.names.map(|names| tokio::spawn(names.retire())));
            for port in container.ports.into_values() {
                if let Port::Relayed(relay) = port {
                    tasks.extend(relay.retire());
                }
            }
        }

        tasks
    }
}

/// Returns the names that a container can resolve. Zones that the daemon has removed are left out.
fn view(zones: &BTreeMap<String, SharedZone>, table: &ContainerTable) -> View {
    let resolver = table.names.clone().unwrap_or_default();
    let known = resolver.zones.iter().filter_map(|id| zones.get(id));
    View {
        zones: known.cloned().collect(),
        namespace: table.namespace.clone(),
        resolver,
    }
}
