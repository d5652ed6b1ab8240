//! The controller, through which the engine uses the networks of this node.

pub(crate) mod data_path;
mod exemption;
mod host_table;
pub(crate) mod repair;
mod restore;
mod teardown;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;
use std::time::Duration;

use ipnet::Ipv4Net;
use parking_lot::Mutex;
use shoal_engine_sys::netns;
use shoal_proto::assignment::{EndpointOwner, NetworkRecord};
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::id::NetworkId;
use shoal_proto::network::bandwidth::Bandwidth;
use shoal_proto::network::encryption::PrivateKeys;
use shoal_proto::spec::{PortScope, Protocol};
use tokio::task::AbortHandle;

use super::companion;
use super::error::Result as NetworkResult;
use super::mesh::HostAddresses;
use super::state::Target;
use super::types::{
    ClusterNetworkState, EndpointInfo, EndpointOptions, NetworkOptions, NetworkStatus,
    OverlayAttachment, PortPublish, Sandbox, SandboxOptions, SandboxUser,
};
use crate::dns::files;
use crate::local::definition::GATEWAY_NETWORK;
use crate::local::inspect;
use crate::state::core::Core;
use shoal_model::Filters;
use shoal_model::network::{
    NetworkContainer, NetworkCreate, NetworkCreateResponse, NetworkInspect, NetworksPruneReport,
};

/// Time that tasks get to answer a probe.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Manages the networks of this node. Clones share their state.
///
/// A container's network is set up in this order: [`create_sandbox`](Self::create_sandbox), then
/// [`attach`](Self::attach) or [`attach_cluster`](Self::attach_cluster). After the container
/// exited, [`destroy_sandbox`](Self::destroy_sandbox) disconnects it from all networks. Each call
/// returns after the kernel was changed.
///
/// Dropping or shutting down a controller leaves namespaces, links and rules in the kernel. The
/// next controller with the same directories takes them over.
#[derive(Debug, Clone)]
pub struct NetworkController {
    core: Arc<Core>,
    /// The periodic comparison, and the task that restarts the companion.
    timers: Arc<Mutex<Vec<AbortHandle>>>,
}

impl NetworkController {
    /// Creates the predefined networks, takes over the sandboxes of an earlier daemon, and starts
    /// the periodic comparison with the kernel. Call [`Self::restore`] next.
    pub async fn open(options: NetworkOptions) -> Result<Self, Failure> {
        let every = options.resync;
        let open = move || {
            let core = Core::new(options)?;
            core.host.enter(crate::host::neighbours::raise_limits)?;
            core.take_over()?;
            Ok(core)
        };

        let core = Arc::new(blocking(open).await?);
        let timers = vec![
            tokio::spawn(repair::run(Arc::downgrade(&core), every)).abort_handle(),
            tokio::spawn(companion::run(Arc::downgrade(&core))).abort_handle(),
        ];
        Ok(Self {
            core,
            timers: Arc::new(Mutex::new(timers)),
        })
    }

    pub(super) async fn run<T: Send + 'static>(
        &self,
        work: impl FnOnce(&Core) -> NetworkResult<T> + Send + 'static,
    ) -> Result<T, Failure> {
        let core = Arc::clone(&self.core);
        blocking(move || work(&core)).await
    }

    /// Destroys all sandboxes except those of the containers in `live`, which still run after a
    /// restart of the daemon.
    ///
    /// If a step fails, the remaining steps are still carried out. All errors are returned
    /// together.
    pub async fn restore(&self, live: &BTreeSet<String>) -> Result<(), Failure> {
        let live = live.clone();
        self.run(move |core| core.restore(&live)).await
    }

    /// Creates a local network.
    pub async fn create_network(
        &self,
        request: NetworkCreate,
    ) -> Result<NetworkCreateResponse, Failure> {
        self.run(move |core| core.create_network(request, None))
            .await
    }

    /// Removes a local network by its name, its id or a prefix of the id. Returns the name and the
    /// id. Predefined networks and networks in use cannot be removed.
    pub async fn remove_network(&self, name: &str) -> Result<(String, String), Failure> {
        let name = name.to_owned();
        self.run(move |core| core.remove_network(&name)).await
    }

    /// Returns a local network with its containers, by its name, its id or a prefix of the id.
    pub fn inspect_network(&self, name: &str) -> Result<NetworkInspect, Failure> {
        let state = self.core.state.lock();
        let network = state.own_network(name)?;
        if network.is_absent() {
            return Err(Failure::not_found(format!("network {name} not found")));
        }

        Ok(NetworkInspect {
            containers: inspect::containers(&state, &network.id),
            ..network.inspect()
        })
    }

    /// Returns whether a local network has this name, id or prefix of an id.
    pub fn has_network(&self, name: &str) -> bool {
        self.core.state.lock().own_network(name).is_ok()
    }

    /// Returns whether a text begins the id of one or several local networks, and is the name or id
    /// of none.
    pub fn is_id_prefix(&self, text: &str) -> bool {
        if !text.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return false;
        }
        match self.core.state.lock().network(text) {
            Ok(network) => network.name != text && network.id != text,
            Err(failure) => failure.kind != ErrorKind::NotFound,
        }
    }

    /// Returns the id and the name of the local network with this name, id or prefix of an id.
    pub fn id_and_name(&self, wanted: &str) -> Option<(String, String)> {
        let state = self.core.state.lock();
        let network = state.own_network(wanted).ok()?;
        Some((network.id.clone(), network.name.clone()))
    }

    /// Returns the driver of a local network.
    pub fn driver(&self, network: &str) -> Option<String> {
        let state = self.core.state.lock();
        Some(state.network(network).ok()?.inspect().driver)
    }

    /// Checks that containers may choose the address `wanted` on a local network. Accepts every
    /// address on an unknown network.
    pub fn check_address(&self, network: &str, wanted: IpAddr) -> Result<(), Failure> {
        let state = self.core.state.lock();
        match state.network(network) {
            Ok(network) => network.check_choice(wanted),
            Err(_) => Ok(()),
        }
    }

    /// Returns containers whose overlay address is no longer reserved in the cluster, each with the
    /// name of the overlay network.
    ///
    /// Each element of `held` describes an address that the cluster has reserved for a container of
    /// this node. It holds the container's id, the network and the address. Containers of tasks are
    /// not returned, because the cluster manages their addresses.
    pub fn lost_places(
        &self,
        held: &BTreeSet<(String, NetworkId, Ipv4Addr)>,
    ) -> Vec<(String, String)> {
        self.core.state.lock().lost_places(held)
    }

    /// Returns the endpoints on local networks whose files are lost, each with the id of its container.
    pub fn stranded(&self) -> Vec<(String, EndpointInfo)> {
        self.core.state.lock().stranded()
    }

    /// Returns the containers of this node on an overlay network, by container id.
    pub fn cluster_containers(&self, network: NetworkId) -> BTreeMap<String, NetworkContainer> {
        inspect::cluster_containers(&self.core.state.lock(), &network.to_string())
    }

    /// Returns the overlay networks that this node knows from the last call of
    /// [`Self::apply_cluster`].
    pub fn cluster_networks(&self) -> Vec<NetworkRecord> {
        let cluster = self.core.state.lock().cluster.clone();
        cluster
            .iter()
            .flat_map(|cluster| cluster.networks.values())
            .map(|network| network.record.clone())
            .collect()
    }

    /// Returns the local networks that match the filters, without their containers. Supported
    /// filters are `dangling`, `driver`, `id`, `label`, `name`, `scope` and `type`.
    pub fn list_networks(&self, filters: &Filters) -> Result<Vec<NetworkInspect>, Failure> {
        let state = self.core.state.lock();
        let mut list = Vec::new();
        for network in state
            .networks
            .values()
            .filter(|network| !network.is_absent() && !network.is_instance)
        {
            if inspect::passes(network, &state, filters)? {
                list.push(network.inspect());
            }
        }

        Ok(list)
    }

    /// Removes unused local networks that match the filters `label`, `label!` and `until`.
    pub async fn prune_networks(&self, filters: &Filters) -> Result<NetworksPruneReport, Failure> {
        let filters = filters.clone();
        self.run(move |core| {
            let mut names = Vec::new();
            {
                let state = core.state.lock();
                for network in state.networks.values() {
                    if inspect::prunable(network, &state, &filters, core.options.clock.now())? {
                        names.push(network.name.clone());
                    }
                }
            }

            // Removing a network fails if a container has joined it since the check above. The
            // network is then kept and not reported.
            names.retain(|name| core.remove_network(name).is_ok());
            Ok(NetworksPruneReport {
                networks_deleted: (!names.is_empty()).then_some(names),
            })
        })
        .await
    }

    /// Creates a network namespace at `<exec_root>/netns/<id>` with an active loopback link.
    pub async fn create_sandbox(
        &self,
        id: &str,
        options: SandboxOptions,
        user: SandboxUser,
    ) -> Result<Sandbox, Failure> {
        let id = id.to_owned();
        let made = self
            .run(move |core| core.create_sandbox(&id, options, &user))
            .await;
        refill(&self.core);
        made
    }

    /// Returns the network namespace of a container. Returns `None` if the container has no sandbox
    /// or uses the network namespace of the host.
    pub fn sandbox(&self, id: &str) -> Option<Sandbox> {
        let live = self.core.state.lock().live.get(id).cloned()?;
        let user = self.core.user_path(id);
        Some(Sandbox {
            id: id.to_owned(),
            path: live.path.clone(),
            user: netns::is_bound(&user).then_some(user),
        })
    }

    /// Sets [`SandboxOptions::creates_links`] for a container that joins the sandbox of another one.
    pub async fn expect_links(&self, id: &str) -> Result<(), Failure> {
        let id = id.to_owned();
        self.run(move |core| core.expect_links(&id)).await
    }

    /// Changes the bandwidth limit of a container that has a sandbox. After an error, the former limit holds.
    pub async fn set_bandwidth(&self, id: &str, bandwidth: Bandwidth) -> Result<(), Failure> {
        let id = id.to_owned();
        self.run(move |core| core.set_bandwidth(&id, bandwidth))
            .await
    }

    /// Connects a container to a local network and publishes its ports.
    ///
    /// On the networks `host` and `none` the connection is only recorded. A container on `host`
    /// needs no sandbox.
    pub async fn attach(
        &self,
        id: &str,
        network: &str,
        options: EndpointOptions,
    ) -> Result<EndpointInfo, Failure> {
        let id = id.to_owned();
        let network = network.to_owned();
        self.run(move |core| core.attach(&id, &network, &options))
            .await
    }

    /// Returns whether a network of the cluster is a macvlan network or a bridge, of which each node has an instance.
    pub fn has_instances(&self, network: NetworkId) -> bool {
        self.core.state.lock().instance_spec(network).is_some()
    }

    /// Returns this node's instance of a network of the cluster, without its containers.
    pub fn instance(&self, network: NetworkId) -> Option<NetworkInspect> {
        let state = self.core.state.lock();
        Some(state.networks.get(&network.to_string())?.inspect())
    }

    /// Does the same as [`Self::attach`] for this node's instance of a network, and creates it if it is missing.
    pub async fn attach_instance(
        &self,
        id: &str,
        network: NetworkId,
        options: EndpointOptions,
    ) -> Result<EndpointInfo, Failure> {
        let id = id.to_owned();
        self.run(move |core| {
            core.ensure_instance(network)?;
            core.attach(&id, &network.to_string(), &options)
        })
        .await
    }

    /// Publishes the ports of a container after it was connected to all its networks without them.
    pub async fn publish(&self, id: &str, ports: Vec<PortPublish>) -> Result<(), Failure> {
        let id = id.to_owned();
        self.run(move |core| core.publish(&id, ports)).await
    }

    /// Connects a container to overlay networks.
    ///
    /// If one of them is not internal, also connects the container to the gateway network, which is its route
    /// out of the cluster and has its `ports`. That endpoint is the last element of the result. Otherwise the
    /// ports wait for a network that leads out.
    ///
    /// If a step fails, the container is disconnected from all these networks again.
    pub async fn attach_cluster(
        &self,
        id: &str,
        attachments: Vec<OverlayAttachment>,
        ports: Vec<PortPublish>,
    ) -> Result<Vec<EndpointInfo>, Failure> {
        let id = id.to_owned();
        self.run(move |core| core.attach_cluster(&id, &attachments, &ports))
            .await
    }

    /// Disconnects a container from a network, given by name or id.
    pub async fn detach(&self, id: &str, network: &str) -> Result<EndpointInfo, Failure> {
        let id = id.to_owned();
        let network = network.to_owned();
        self.run(move |core| core.detach(&id, &network)).await
    }

    /// Takes a container's links off their bridges. Has to precede [`Self::destroy_sandbox`] if processes stay
    /// in the namespace. They would get the packets of the next container with the same address.
    pub async fn unplug(&self, id: &str) {
        let id = id.to_owned();
        let unplugged = self.run(move |core| {
            core.unplug(&id);
            Ok(())
        });
        // The periodic comparison removes the links in any case.
        drop(unplugged.await);
    }

    /// Disconnects a container from all networks and removes its network namespace. A missing
    /// sandbox is not an error.
    ///
    /// If a step fails, the remaining steps are still carried out. All errors are returned
    /// together.
    pub async fn destroy_sandbox(&self, id: &str) -> Result<(), Failure> {
        let id = id.to_owned();
        self.run(move |core| core.destroy_sandbox(&id)).await
    }

    /// Replaces the aliases that only this container resolves (`--link`). The new aliases take
    /// effect the next time the container is connected to a network.
    pub fn set_links(&self, id: &str, links: BTreeMap<String, String>) {
        self.core.set_links(id, links);
    }

    /// Changes the container's name in DNS and in `network inspect`.
    pub fn rename(&self, id: &str, name: &str, hostname: &str) {
        self.core.rename(id, name, hostname);
    }

    /// Returns the endpoints of a container in the order in which they were connected.
    pub fn endpoints(&self, id: &str) -> Vec<EndpointInfo> {
        let state = self.core.state.lock();
        let endpoints = state
            .records
            .get(id)
            .map(|record| record.endpoints.as_slice())
            .unwrap_or_default();

        endpoints
            .iter()
            .map(|endpoint| endpoint.info.clone())
            .collect()
    }

    /// Returns the addresses that `host-gateway` means, beginning with that of IPv4. There are none without the default
    /// bridge and without the daemon's option for them.
    pub fn host_gateways(&self) -> Vec<IpAddr> {
        let chosen = &self.core.options.local.host_gateways;
        if !chosen.is_empty() {
            return chosen.clone();
        }
        let state = self.core.state.lock();
        let bridge = state
            .network("bridge")
            .ok()
            .and_then(|network| network.bridge.as_ref());
        let subnets = bridge.into_iter().flat_map(|bridge| &bridge.layout.0);
        subnets.map(|subnet| subnet.gateway).collect()
    }

    /// Returns the contents of the container's `/etc/hosts`: the loopback names, `extra_hosts`, and
    /// the container's own addresses.
    ///
    /// An extra host has the form `name:address`. The address `host-gateway` is replaced with the
    /// address of the host.
    pub fn hosts_file(
        &self,
        id: &str,
        hostname: &str,
        domain: &str,
        extra_hosts: &[String],
    ) -> String {
        let gateways = self.host_gateways();
        let state = self.core.state.lock();
        files::hosts(
            &own_addresses(&state, id),
            hostname,
            domain,
            extra_hosts,
            &gateways,
        )
    }

    /// Returns the contents of the container's `/etc/resolv.conf`. A container on the host's
    /// network gets the contents of the host's file, unless `options` change it.
    pub fn resolv_conf(&self, id: &str, options: &SandboxOptions) -> String {
        let host = files::read(&self.core.options.resolv_conf);
        let state = self.core.state.lock();
        let on_host = state
            .records
            .get(id)
            .is_none_or(|record| !record.own_namespace);

        let plain = options.dns.is_empty()
            && options.dns_search.is_empty()
            && options.dns_options.is_empty();
        if on_host && plain {
            return host;
        }

        if on_host {
            return files::resolv_conf(&host, options, files::Servers::Host);
        }
        let servers = match state.resolver(id) {
            Some(_) => files::Servers::Embedded,
            None => files::Servers::Reachable,
        };
        files::resolv_conf(&files::without_stub(host), options, servers)
    }

    /// Replaces the state of the cluster's networks, and applies it to the kernel before returning.
    /// Changes that fail are repeated by the next periodic comparison with the kernel.
    pub async fn apply_cluster(&self, state: ClusterNetworkState) -> Result<(), Failure> {
        self.run(move |core| core.apply_cluster(state)).await
    }

    /// Returns this node's public key for encrypted networks. A new `generation` gets a new key.
    pub async fn tunnel_key(&self, generation: u64) -> Result<[u8; 32], Failure> {
        self.run(move |core| core.tunnel.key(generation)).await
    }

    /// Returns this node's private keys, for a place that outlasts a reboot. Blocks while the tunnel changes.
    pub fn tunnel_keys(&self) -> PrivateKeys {
        self.core.tunnel.export_keys()
    }

    /// Takes back the result of [`Self::tunnel_keys`], unless the node has keys.
    pub async fn restore_tunnel_keys(&self, keys: PrivateKeys) -> Result<(), Failure> {
        self.run(move |core| core.tunnel.import_keys(&keys)).await
    }

    /// Returns the reason why the tunnel is not as wanted; empty if it is.
    pub fn tunnel_error(&self) -> String {
        self.core.tunnel.error.lock().clone()
    }

    /// Returns the MTU in bytes of the link that carries overlay traffic from the address `local`.
    pub async fn underlay_mtu(&self, local: IpAddr) -> Result<u32, Failure> {
        self.run(move |core| core.underlay_mtu(local)).await
    }

    /// Returns the other machines with which the host or its containers have connections, and the subnets of this
    /// daemon's bridges. Takes time in proportion to the number of connections.
    pub async fn host_contacts(
        &self,
    ) -> Result<(BTreeSet<std::net::Ipv4Addr>, Vec<Ipv4Net>), Failure> {
        self.run(Core::host_contacts).await
    }

    /// Returns the most important networks to which the host has routes. Takes time in proportion to the
    /// number of routes.
    pub async fn host_subnets(&self) -> Result<Vec<Ipv4Net>, Failure> {
        self.run(Core::host_subnets).await
    }

    /// Returns the ports of the routing mesh that a program or a container of this host keeps.
    pub fn taken_mesh_ports(&self) -> BTreeSet<(Protocol, u16)> {
        self.core.state.lock().mesh.taken()
    }

    /// Returns the address by which programs of the host reach an address of the routing mesh.
    pub fn mesh_address(&self, addr: std::net::Ipv4Addr) -> IpAddr {
        self.core.mesh.address(addr)
    }

    /// Listens on this node's own address in the routing mesh, which only other nodes can reach. Returns `None` if the node
    /// is not connected, or if the port has a listener.
    pub async fn listen_on_mesh(
        &self,
        port: u16,
    ) -> Result<Option<std::net::TcpListener>, Failure> {
        self.run(move |core| {
            let _applying = core.applying.lock();
            core.mesh.listen(&core.host, port)
        })
        .await
    }

    /// Returns the addresses of the host that lie in any of the scopes.
    pub async fn host_addresses(
        &self,
        scopes: Vec<PortScope>,
    ) -> Result<BTreeSet<IpAddr>, Failure> {
        self.run(move |core| {
            Ok(HostAddresses::read(&mut core.host.route.lock(), &scopes)?.select(&scopes))
        })
        .await
    }

    /// Asks tasks on the overlay networks whether they still answer, and keeps traffic away from those that have
    /// repeatedly failed to. Takes a second. Meant for times in which no manager sends a state.
    pub async fn probe_tasks(&self) -> Result<(), Failure> {
        let round = self.run(|core| Ok(core.send_probes())).await;
        tokio::time::sleep(PROBE_TIMEOUT).await;
        let round = round?;
        self.run(move |core| core.finish_probes(round)).await
    }

    /// Returns whether results of [`Self::probe_tasks`] are in use.
    pub fn has_probes(&self) -> bool {
        self.core.state.lock().tally.round() > 0
    }

    /// Returns the tasks on the routing mesh that [`Self::probe_tasks`] has found silent.
    pub fn silent_on_mesh(&self) -> BTreeSet<EndpointOwner> {
        let state = self.core.state.lock();
        let mesh = state.joined_ingress().map(|(_, mesh)| mesh.record.id);
        let silent = mesh.and_then(|id| state.silent.get(&id));
        silent.cloned().unwrap_or_default()
    }

    /// Drops the results of [`Self::probe_tasks`].
    pub async fn forget_probes(&self) -> Result<(), Failure> {
        self.run(Core::forget_probes).await
    }

    /// Compares the kernel's state with the wanted state now, and repairs differences.
    pub async fn resync(&self) -> NetworkStatus {
        self.run(|core| Ok(core.resync())).await.unwrap_or_default()
    }

    /// Returns the warnings about the host's firewall for `docker info`.
    pub fn firewall_warnings(&self) -> Vec<&'static str> {
        self.core.firewalls.warnings()
    }

    /// Returns the result of the last comparison with the kernel.
    pub fn status(&self) -> NetworkStatus {
        self.core.repairs.lock().status.clone()
    }

    /// Stops the periodic comparison. Namespaces, links and rules stay in the kernel if containers or the
    /// cluster need them, and the companion keeps running if containers need it.
    pub async fn shutdown(&self) {
        self.stop_timers();

        let _ = self
            .run(|core| {
                core.spares.close();
                let _applying = core.applying.lock();
                core.companion.lock().leave();
                if let Err(error) = core.leave_unused_host() {
                    tracing::warn!(error = %Failure::from(error), "cannot remove unused bridges");
                }
                let cluster = core.state.lock().cluster.clone();
                cluster.map_or(Ok(()), |cluster| core.disk.save_cluster(&cluster))
            })
            .await;
    }

    /// Removes everything that this daemon created in the kernel: sandboxes, bridges, rules and
    /// mounts. Used when a node is decommissioned.
    ///
    /// If a step fails, the remaining steps are still carried out. All errors are returned
    /// together.
    pub async fn purge(&self) -> Result<(), Failure> {
        self.stop_timers();
        self.run(|core| {
            core.spares.close();
            core.purge()
        })
        .await
    }

    fn stop_timers(&self) {
        self.timers.lock().drain(..).for_each(|timer| timer.abort());
    }
}

/// Creates spare namespaces in the background.
///
/// If the daemon is killed while the kernel creates a namespace, the daemon's file locks remain
/// until the kernel has finished. For this reason, this function is not called when the daemon
/// starts, but only after a sandbox was created.
fn refill(core: &Arc<Core>) {
    /// Lets the container that has taken a spare start first. Both need the kernel's lock for links.
    const PAUSE: std::time::Duration = std::time::Duration::from_millis(20);
    let core = Arc::downgrade(core);
    tokio::spawn(async move {
        tokio::time::sleep(PAUSE).await;
        if let Some(core) = core.upgrade() {
            tokio::task::spawn_blocking(move || core.spares.refill(core.options.id_map.as_ref()));
        }
    });
}

/// Returns the addresses that a container's `/etc/hosts` lists for its host name. Addresses on the
/// gateway network and on the routing mesh are left out, unless the container has no other address.
fn own_addresses(state: &super::state::State, id: &str) -> Vec<IpAddr> {
    let Some(record) = state.records.get(id) else {
        return Vec::new();
    };

    let serves_itself = |endpoint: &&super::state::Endpoint| match &endpoint.target {
        Target::Local(network) => state
            .networks
            .get(network)
            .is_some_and(|n| n.layout().is_some() && n.name != GATEWAY_NETWORK),
        Target::Cluster { network, .. } => !state
            .cluster_network(*network)
            .is_some_and(|n| n.record.ingress),
    };

    let own: Vec<_> = record
        .endpoints
        .iter()
        .filter(serves_itself)
        .flat_map(|endpoint| endpoint.info.addresses.ips())
        .collect();

    if own.is_empty() {
        record
            .endpoints
            .iter()
            .flat_map(|endpoint| endpoint.info.addresses.ips())
            .take(1)
            .collect()
    } else {
        own
    }
}

/// Runs blocking work, such as netlink requests, on a thread that may block.
async fn blocking<T: Send + 'static>(
    work: impl FnOnce() -> NetworkResult<T> + Send + 'static,
) -> Result<T, Failure> {
    match tokio::task::spawn_blocking(work).await {
        Ok(result) => result.map_err(Failure::from),
        Err(error) => Err(Failure::new(
            ErrorKind::Internal,
            format!("a network operation was interrupted: {error}"),
        )),
    }
}
