//! Compares the wanted tables of the companion with those that it has confirmed, and sends the
//! differences.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Weak};
use std::time::Duration;

use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::{Family, NetlinkSocket};
use shoal_engine_sys::nft::Table;
use shoal_proto::assignment::cluster_network::changes;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::spec::Protocol;

use super::client::{Companion, KnownContainer};
use super::ports::{PortKey, open_port};
use super::protocol::{ContainerTable, Served, SocketName, Update};
use crate::dns::server::Sockets;
use crate::error::{NetworkError, Result};
use crate::rules::mesh::MeshTable;
use crate::state::core::{Core, SANDBOX_TABLE};
use crate::state::{LiveSandbox, SandboxKernel, SandboxRecord, State, Zones};

/// Minimum time between two starts of a companion that ends again and again.
const RESTART_INTERVAL: Duration = Duration::from_secs(1);

/// Name of the table with the ports of the routing mesh. No container has this id.
const MESH: &str = "mesh";

/// New sockets for the companion.
type NewSockets = BTreeMap<SocketName, OwnedFd>;

impl Core {
    /// Sends the companion the names that a container can resolve, its published ports, and changed
    /// names of networks. Returns the UDP port and the TCP port of the container's DNS server, or
    /// `None` if the container needs no DNS server.
    pub(crate) fn sync_companion(
        &self,
        id: &str,
        live: &LiveSandbox,
        kernel: &mut SandboxKernel,
    ) -> Result<Option<(u16, u16)>> {
        // Take this lock before reading the wanted state, so that the newest state is sent last.
        let mut companion = self.companion.lock();
        let (table, recorded, zones) = {
            let state = self.state.lock();
            // The record is missing if the sandbox was destroyed in the meantime.
            let Some(record) = state.records.get(id) else {
                return Ok(None);
            };
            let table = self.companion_table(&state, record, live);
            (table, record.name_ports, state.zones.clone())
        };

        if table.names.is_none() {
            kernel.unused = None;
        }
        if table.is_empty() {
            self.send_names(&mut companion, &zones, Some(id));
            return Ok(None);
        }

        self.serve_table(&mut companion, id, &table, &zones, |companion, sockets| {
            if table.names.is_none() {
                return Ok(());
            }
            self.open_names(companion, id, live, kernel, recorded, sockets)
        })?;

        let known = companion.known.containers.get(id);
        let names = known.and_then(|known| known.served.names);
        if let Some(record) = self.state.lock().records.get_mut(id) {
            record.name_ports = names.or(record.name_ports);
        }

        Ok(names)
    }

    /// Sends the companion the ports of the routing mesh. It passes the connections that the kernel does not translate
    /// to the containers of the service in turn. Returns whether a reserved port was lost to another program.
    pub(crate) fn sync_mesh(&self) -> Result<bool> {
        let mut companion = self.companion.lock();
        let (mesh, ports, zones) = {
            let state = self.state_with_mesh_table();
            let mesh = state.mesh.table.of(IpVersion::V4).clone();
            let keys = state.mesh.keys(&state.ports).into_iter();
            let ports = BTreeMap::from_iter(keys.map(|key| (key, self.mesh_targets(&mesh, key))));
            (mesh, ports, state.zones.clone())
        };

        if ports.is_empty() {
            self.send_names(&mut companion, &zones, Some(MESH));
            return Ok(false);
        }

        let table = ContainerTable {
            ports,
            ..ContainerTable::default()
        };
        self.serve_table(&mut companion, MESH, &table, &zones, |_, _| Ok(()))?;
        companion.known.mesh = mesh;

        let State { mesh, ports, .. } = &mut *self.state.lock();
        Ok(mesh.confirm(ports, &companion.refused))
    }

    fn mesh_targets(&self, mesh: &MeshTable, key: PortKey) -> Vec<SocketAddr> {
        let relayed = mesh
            .get(&(key.protocol, key.port))
            .filter(|_| self.listens(key));
        relayed
            .map(|port| port.backends.clone())
            .unwrap_or_default()
    }

    /// Sends the companion only the changed backends of the routing mesh, if it has the ports.
    pub(crate) fn sync_mesh_targets(&self) -> Result<()> {
        let mut companion = self.companion.lock();
        let state = self.state_with_mesh_table();
        let mesh = state.mesh.table.of(IpVersion::V4).clone();
        drop(state);

        if self.send_targets(&mut companion, mesh).is_some() {
            return Ok(());
        }
        drop(companion);
        self.sync_mesh().map(drop)
    }

    /// Returns `None` if the companion needs the whole table.
    fn send_targets(&self, companion: &mut Companion, mesh: MeshTable) -> Option<()> {
        let mut table = companion.known.containers.get_mut(MESH)?.table.take()?;
        let mut changed = BTreeMap::new();
        for (&(protocol, port), ..) in changes(&companion.known.mesh, &mesh) {
            let key = |host_ip| PortKey {
                protocol,
                port,
                host_ip,
            };
            let all = key(IpVersion::V4.unspecified())..=key(IpVersion::V6.address(u128::MAX));
            for (key, targets) in table.ports.range_mut(all) {
                *targets = self.mesh_targets(&mesh, *key);
                changed.insert(*key, targets.clone());
            }
        }

        if !changed.is_empty() {
            let update = Update {
                targets: [(MESH.to_owned(), changed)].into(),
                ..Update::default()
            };
            companion
                .update(update, &[])
                .inspect_err(|_| companion.replace())
                .ok()?
                .ok()?;
        }
        companion.known.mesh = mesh;
        companion.known.containers.get_mut(MESH)?.table = Some(table);
        Some(())
    }

    /// Sends a table with the sockets that it needs. `open_names` adds those of a DNS server.
    fn serve_table(
        &self,
        companion: &mut Companion,
        id: &str,
        table: &ContainerTable,
        zones: &Zones,
        mut open_names: impl FnMut(&mut Companion, &mut NewSockets) -> Result<()>,
    ) -> Result<()> {
        let mut sockets = NewSockets::new();
        // The companion may have ended since the last request. A second attempt starts a new one.
        for is_last in [false, true] {
            companion
                .ensure(&self.host.namespace)
                .map_err(NetworkError::io("start the network companion"))?;
            open_names(companion, &mut sockets)?;
            self.open_ports(companion, id, table, &mut sockets)?;
            match self.send_table(companion, id, table, zones, &sockets) {
                Ok(Ok(())) => break,
                Ok(Err(why)) => return Err(Failure::new(ErrorKind::Internal, why).into()),
                Err(error) if is_last => {
                    companion.replace();
                    return Err(NetworkError::io("reach the network companion")(error));
                }
                Err(_) => companion.replace(),
            }
        }

        Ok(())
    }

    /// Returns whether the companion listens on a port. Otherwise it only reserves the port.
    fn listens(&self, key: PortKey) -> bool {
        let local = &self.options.local;
        let needs_relay = local.proxy
            || !local.rules
            || key.host_ip.is_ipv6()
            || self.firewalls.input.needs_relay();
        needs_relay && key.protocol != Protocol::Sctp
    }

    /// Returns what the companion does for a container.
    fn companion_table(
        &self,
        state: &State,
        record: &SandboxRecord,
        live: &LiveSandbox,
    ) -> ContainerTable {
        let ports = record.endpoints.iter().flat_map(|endpoint| {
            let on_host = endpoint.info.ports.iter().filter(|port| !port.is_routed);
            on_host.map(move |port| {
                let key = PortKey::from(port);
                let is_relayed = |addr: &IpAddr| {
                    self.listens(key)
                        || addr.is_ipv4() != key.host_ip.is_ipv4() && key.protocol != Protocol::Sctp
                };
                let addr = endpoint
                    .info
                    .addresses
                    .behind(key.host_ip)
                    .filter(is_relayed);
                (
                    key,
                    Vec::from_iter(addr.map(|addr| SocketAddr::new(addr, port.container_port))),
                )
            })
        });

        ContainerTable {
            namespace: live.path.clone(),
            names: state.resolver(&record.id),
            ports: ports.collect(),
        }
    }

    /// Opens the sockets of a container's DNS server unless the companion has them, and the socket for
    /// the container's nftables rules unless it is open.
    fn open_names(
        &self,
        companion: &mut Companion,
        id: &str,
        live: &LiveSandbox,
        kernel: &mut SandboxKernel,
        recorded: Option<(u16, u16)>,
        sockets: &mut NewSockets,
    ) -> Result<()> {
        let names = [
            SocketName::Datagrams(id.to_owned()),
            SocketName::Streams(id.to_owned()),
        ];
        companion.give_inherited(&names, sockets);
        let known = companion.known.containers.get(id);
        let has_names = known.is_some_and(|known| known.served.names.is_some())
            || names.iter().all(|name| sockets.contains_key(name));
        let has_rules = kernel.rules.is_some();
        if has_names && has_rules {
            return Ok(());
        }

        let (opened, netfilter) = match kernel.unused.take() {
            Some((opened, netfilter)) => (Some(opened), Some(netfilter)),
            None => {
                let what = || format!("open sockets in {}", live.path.display());
                let namespace = live.namespace().map_err(NetworkError::io(what()))?;
                let open = || {
                    let netfilter = (!has_rules).then(|| NetlinkSocket::open(Family::Netfilter));
                    let opened = (!has_names).then(|| Sockets::open(recorded));
                    io::Result::Ok((opened.transpose()?, netfilter.transpose()?))
                };
                let opened = namespace.enter(open).and_then(|opened| opened);
                opened.map_err(NetworkError::io(what()))?
            }
        };

        if let (false, Some(netfilter)) = (has_rules, netfilter) {
            kernel.rules = Some(Table::new(netfilter, SANDBOX_TABLE));
        }

        if let (false, Some(opened)) = (has_names, opened) {
            sockets.extend(names.into_iter().zip(opened.into_descriptors()));
        }

        Ok(())
    }

    /// Collects the sockets of published ports that the companion does not have yet.
    fn open_ports(
        &self,
        companion: &mut Companion,
        id: &str,
        table: &ContainerTable,
        sockets: &mut NewSockets,
    ) -> Result<()> {
        let names: Vec<_> = table.ports.keys().copied().map(SocketName::Port).collect();
        companion.give_inherited(&names, sockets);
        let known = companion.known.containers.get(id);
        let is_served = |key: &PortKey| known.is_some_and(|it| it.served.ports.contains(key));
        let missing: Vec<_> = table
            .ports
            .keys()
            .filter(|key| !sockets.contains_key(&SocketName::Port(**key)) && !is_served(key))
            .copied()
            .collect();
        if missing.is_empty() {
            return Ok(());
        }

        let opened = self.host.enter(|| {
            let mut state = self.state.lock();
            let open = |key: PortKey| {
                let held = state.ports.take(key).map(Ok);
                (key, held.unwrap_or_else(|| open_port(key)))
            };
            missing.into_iter().map(open).collect::<Vec<_>>()
        })?;

        for (key, opened) in opened {
            match opened {
                Ok(socket) => {
                    companion.refused.remove(&key);
                    sockets.insert(SocketName::Port(key), socket);
                }
                // The kernel does not support SCTP, so no program can use the port.
                Err(error) if error.kind() == io::ErrorKind::Unsupported => {}
                Err(error) => {
                    if companion.refused.insert(key) {
                        tracing::warn!(
                            port = key.port,
                            addr = %key.host_ip,
                            %error,
                            "cannot listen on a published port, will try again"
                        );
                    }
                }
            }
        }

        Ok(())
    }

    /// Sends the table of a container and changed names of networks, if anything changed.
    fn send_table(
        &self,
        companion: &mut Companion,
        id: &str,
        table: &ContainerTable,
        zones: &Zones,
        sockets: &NewSockets,
    ) -> io::Result<Result<(), String>> {
        let mut update = self.common_update(companion, zones);
        let known = companion.known.containers.get(id);
        let is_known = known.is_some_and(|known| known.table.as_ref() == Some(table));
        if is_known && sockets.is_empty() && update.is_empty() {
            return Ok(Ok(()));
        }

        update.containers.insert(id.to_owned(), Some(table.clone()));
        update.sockets = sockets.keys().cloned().collect();
        let descriptors: Vec<_> = sockets.values().map(AsFd::as_fd).collect();
        if let Err(why) = companion.update(update, &descriptors)? {
            // The companion may have changed its zones before it failed, so it gets them whole next time.
            companion.known.sent_zones = None;
            companion
                .known
                .zones
                .extend(zones.keys().map(|id| (id.clone(), None)));
            return Ok(Err(why));
        }

        companion.remember(zones);
        let served = served(id, table, sockets, companion.known.containers.get(id))?;
        let table = Some(table.clone());
        let known = KnownContainer { served, table };
        companion.known.containers.insert(id.to_owned(), known);
        Ok(Ok(()))
    }

    /// Returns the changes that do not belong to a single container.
    fn common_update(&self, companion: &Companion, zones: &Zones) -> Update {
        let known = &companion.known;
        let servers = self.host_servers.load_full();
        let host_servers =
            (known.host_servers.as_ref() != Some(&servers)).then(|| servers.to_vec());
        let sent = known.sent_zones.as_ref();
        if sent.is_some_and(|sent| Arc::ptr_eq(sent, zones)) {
            return Update {
                host_servers,
                ..Update::default()
            };
        }

        let new = zones.iter().filter_map(|(id, zone)| {
            let change = zone.change_from(known.zones.get(id).and_then(Option::as_deref))?;
            Some((id.clone(), Some(change)))
        });
        let gone = known.zones.keys().filter(|id| !zones.contains_key(*id));
        Update {
            host_servers,
            zones: new.chain(gone.map(|id| (id.clone(), None))).collect(),
            ..Update::default()
        }
    }

    /// Closes the companion's sockets for a container. When this returns, its ports are free.
    pub(crate) fn leave_companion(&self, id: &str) {
        let mut companion = self.companion.lock();
        let zones = self.state.lock().zones.clone();
        self.send_names(&mut companion, &zones, Some(id));
    }

    /// Closes the companion's sockets for the routing mesh.
    pub(crate) fn close_mesh_ports(&self) {
        self.leave_companion(MESH);
    }

    /// Sends changed names of networks.
    pub(crate) fn sync_names(&self) {
        let mut companion = self.companion.lock();
        let zones = self.state.lock().zones.clone();
        self.send_names(&mut companion, &zones, None);
    }

    /// Sends changed names of networks, and removes the container `gone`.
    fn send_names(&self, companion: &mut Companion, zones: &Zones, gone: Option<&str>) {
        if !companion.is_connected() {
            return;
        }

        let mut update = self.common_update(companion, zones);
        let gone = gone.and_then(|id| companion.known.containers.remove_entry(id));
        update.containers.extend(gone.map(|(id, _)| (id, None)));

        if update.is_empty() {
            return;
        }

        match companion.update(update, &[]) {
            Ok(_) => companion.remember(zones),
            // A companion that has ended holds no sockets. `run` starts a new one if it is needed.
            Err(_) => companion.replace(),
        }
    }

    /// Connects to the companion of an earlier daemon.
    pub(crate) fn adopt_companion(&self) {
        if let Err(error) = self.companion.lock().adopt() {
            tracing::warn!(%error, "cannot take over the network companion, will start a new one");
        }
    }

    /// Closes sockets for containers that no longer exist, after all others were taken over.
    pub(crate) fn tidy_companion(&self) {
        let known: Vec<_> = {
            let companion = self.companion.lock();
            companion.known.containers.keys().cloned().collect()
        };
        for id in known {
            if id != MESH && !self.state.lock().records.contains_key(&id) {
                self.leave_companion(&id);
            }
        }

        if let Err(error) = self.sync_mesh_ports() {
            tracing::warn!(
                error = %Failure::from(error),
                "could not restore the ports of the routing mesh"
            );
        }

        // What nobody has taken belongs to containers that no longer exist.
        self.companion.lock().inherited.clear();
    }

    /// Starts a new companion with all tables if the last one has ended.
    fn restore_companion(&self) {
        self.companion.lock().notice_end();
        tracing::warn!("the network companion ended unexpectedly, starting a new one");
        if let Err(error) = self.tunnel.restore(&self.host, &self.companion) {
            tracing::warn!(
                error = %Failure::from(error),
                "could not restore the encryption of networks, will try again"
            );
        }

        let ids: Vec<_> = self.state.lock().live.keys().cloned().collect();
        let containers = ids.iter().map(|id| self.sync_sandbox(id));
        for result in containers.chain([self.sync_mesh().map(drop)]) {
            if let Err(error) = result {
                tracing::warn!(
                    error = %Failure::from(error),
                    "could not restore names and ports of a container, will try again"
                );
            }
        }
    }
}

impl Update {
    fn is_empty(&self) -> bool {
        self.host_servers.is_none() && self.zones.is_empty() && self.containers.is_empty()
    }
}

impl Companion {
    /// Moves those of the named sockets to `sockets` that an earlier companion has handed over.
    fn give_inherited(&mut self, names: &[SocketName], sockets: &mut NewSockets) {
        let inherited = names
            .iter()
            .filter_map(|name| self.inherited.remove_entry(name));
        sockets.extend(inherited);
    }

    /// Stores what the companion has confirmed.
    fn remember(&mut self, zones: &Zones) {
        let sent = self.known.sent_zones.as_ref();
        if sent.is_some_and(|sent| Arc::ptr_eq(sent, zones)) {
            return;
        }

        self.known.sent_zones = Some(Arc::clone(zones));
        self.known.zones = zones
            .iter()
            .map(|(id, zone)| (id.clone(), Some(Arc::clone(zone))))
            .collect();
    }
}

/// Returns the sockets that the companion has for a container after it got `sockets`.
fn served(
    id: &str,
    table: &ContainerTable,
    sockets: &NewSockets,
    known: Option<&KnownContainer>,
) -> io::Result<Served> {
    let port_of = |name: SocketName| {
        let socket = sockets.get(&name);
        let addr = socket.map(rustix::net::getsockname);
        let addr = addr.transpose()?.map(SocketAddr::try_from).transpose()?;
        io::Result::Ok(addr.map(|addr| addr.port()))
    };
    let udp = port_of(SocketName::Datagrams(id.to_owned()))?;
    let tcp = port_of(SocketName::Streams(id.to_owned()))?;
    let before = known.map(|known| known.served.clone()).unwrap_or_default();
    let has_socket = |key: &&PortKey| {
        before.ports.contains(key) || sockets.contains_key(&SocketName::Port(**key))
    };

    Ok(Served {
        names: udp
            .zip(tcp)
            .or(before.names)
            .filter(|_| table.names.is_some()),
        ports: table.ports.keys().filter(has_socket).copied().collect(),
    })
}

/// Waits for the end of the companion, and starts a new one, until the controller is dropped.
pub(crate) async fn run(core: Weak<Core>) {
    let Some(lost) = core
        .upgrade()
        .map(|core| Arc::clone(&core.companion.lock().lost))
    else {
        return;
    };

    loop {
        lost.notified().await;
        let Some(core) = core.upgrade() else { return };
        let restored = tokio::task::spawn_blocking(move || core.restore_companion());
        if let Err(error) = restored.await {
            tracing::error!(%error, "restoring the network companion failed");
        }

        tokio::time::sleep(RESTART_INTERVAL).await;
    }
}
