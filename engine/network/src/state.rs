//! In-memory state of the controller: networks, sandboxes, endpoints, host ports and DNS names.

pub(crate) mod core;
pub(crate) mod disk;

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::path::PathBuf;
use std::sync::Arc;

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use shoal_engine_sys::ip::IpVersion;
use shoal_engine_sys::netlink::NetlinkSocket;
use shoal_engine_sys::netns::Namespace;
use shoal_engine_sys::nft::Table;
use shoal_proto::error::{ErrorKind, Failure};
use shoal_proto::id::{NetworkId, NodeId, ServiceId, TaskId};

use super::addresses::overlay_subnets;
use super::dns::forward::chosen_servers;
use super::dns::server::Sockets;
use super::dns::zone::{Resolver, Zone};
use super::mesh::MeshPorts;
use super::rules::sandbox::{SandboxBalancers, SandboxRules};
use super::types::{
    ClusterNetwork, ClusterNetworkState, EndpointInfo, PortPublish, SandboxOptions,
};
use crate::cluster::probe::{Silent, Tally};
use crate::companion::ports::PortTable;
use crate::local::definition;
use crate::local::definition::{Driver, GATEWAY_NETWORK, LocalNetwork};
use crate::overlay::derived::{Derived, Viewpoint};

/// Network to which an endpoint belongs.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Target {
    /// A local network, by id.
    Local(String),
    /// An overlay network of the cluster.
    Cluster {
        network: NetworkId,
        /// The task that owns the address; `None` for a container that was started by hand on an
        /// attachable network.
        task: Option<TaskId>,
        /// The service that the task belongs to.
        service: Option<ServiceId>,
    },
}

/// Connection between a sandbox and a network.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Endpoint {
    pub target: Target,
    /// Description of the endpoint for callers of the controller.
    pub info: EndpointInfo,
    /// Name of the veth link on the bridge; empty on the networks `host` and `none`.
    pub link: String,
    /// Priority as default gateway. The endpoint with the highest priority is selected.
    pub gateway_priority: i64,
}

/// Persistent description of a sandbox. Each description is stored in a file, which the daemon
/// reads after a restart.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct SandboxRecord {
    pub id: String,
    /// Whether the container has its own network namespace; false on the network `host`.
    pub own_namespace: bool,
    pub options: SandboxOptions,
    pub endpoints: Vec<Endpoint>,
    /// UDP port and TCP port of the sandbox's DNS server; `None` until the server first starts.
    pub name_ports: Option<(u16, u16)>,
    /// Ports to publish as soon as the sandbox has a default route.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub waiting_ports: Vec<PortPublish>,
    /// Whether the container may only answer on the routing mesh. False for sandboxes of older releases: the
    /// kernel has not tracked their connections, and would take answers for new ones.
    #[serde(default)]
    pub keeps_off_mesh: bool,
    /// Whether the routing mesh may show the container the addresses of outside clients.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub sees_clients: bool,
}

impl SandboxRecord {
    /// Returns the published ports of all endpoints.
    pub(super) fn ports(&self) -> Vec<crate::types::PublishedPort> {
        let all = self.endpoints.iter().flat_map(|one| &one.info.ports);
        all.cloned().collect()
    }
}

/// Netlink sockets in the namespace of a sandbox, and the rules that were applied through them.
#[derive(Debug)]
pub(super) struct SandboxKernel {
    /// Netlink socket for links, addresses and routes.
    pub route: NetlinkSocket,
    /// The sandbox's nftables table; `None` until the sandbox needs rules.
    pub rules: Option<Table>,
    /// nftables rules that the kernel last received for this sandbox.
    pub applied: SandboxRules,
    pub balancers: SandboxBalancers,
    /// Subnets to which the sandbox has got a route, each with the id of its endpoint.
    pub routed: BTreeSet<(String, ipnet::Ipv4Net)>,
    /// Sockets for the DNS server and for nftables. They are opened when the namespace is created,
    /// and moved out of this field when the sandbox first needs them.
    pub unused: Option<(Sockets, NetlinkSocket)>,
}

/// Network namespace of a sandbox, with its sockets.
#[derive(Debug)]
pub(super) struct LiveSandbox {
    /// Path at which the namespace is bound.
    pub path: PathBuf,
    pub kernel: Mutex<SandboxKernel>,
}

impl LiveSandbox {
    pub(super) fn namespace(&self) -> std::io::Result<Namespace> {
        Namespace::open(&self.path)
    }
}

/// DNS names of networks, by network id. Copies are cheap until one of them changes.
pub(super) type Zones = Arc<BTreeMap<String, Arc<Zone>>>;

#[derive(Debug, Default)]
pub(super) struct State {
    /// Local networks, by id.
    pub networks: BTreeMap<String, LocalNetwork>,
    /// DNS names of local and overlay networks, by network id.
    pub zones: Zones,
    /// Descriptions of all sandboxes, by container id.
    pub records: BTreeMap<String, SandboxRecord>,
    /// Network namespaces of the sandboxes, by container id.
    pub live: BTreeMap<String, Arc<LiveSandbox>>,
    pub ports: PortTable,
    /// Whether containers without a DNS server of their own need one, because they cannot reach the host's
    /// name servers.
    pub relays_names: bool,
    pub mesh: MeshPorts,
    /// State of the cluster's networks; `None` until the agent first sends it.
    pub cluster: Option<Arc<ClusterNetworkState>>,
    /// Computed from `cluster` by [`State::derive`].
    pub derived: BTreeMap<NetworkId, Derived>,
    /// Nodes that the probes of the plain and of the encrypted networks do not reach.
    pub blocked: [BTreeSet<NodeId>; 2],
    /// Answers of tasks while no manager could tell their state, and the tasks that get no traffic as a result.
    pub tally: Tally,
    pub silent: Silent,
}

impl State {
    /// Finds a local network by its name, its id or an unambiguous prefix of the id. An instance of a cluster's
    /// network is found only by its id.
    pub(super) fn network(&self, wanted: &str) -> Result<&LocalNetwork, Failure> {
        let wanted = if wanted == "default" {
            "bridge"
        } else {
            wanted
        };

        if let Some(network) = self.networks.get(wanted) {
            return Ok(network);
        }

        let own = || self.networks.values().filter(|one| !one.is_instance);
        if let Some(network) = own().find(|network| network.name == wanted) {
            return Ok(network);
        }

        let mut matching =
            own().filter(|network| !wanted.is_empty() && network.id.starts_with(wanted));
        match (matching.next(), matching.next()) {
            (Some(network), None) => Ok(network),
            (Some(_), Some(_)) => Err(Failure::invalid(format!(
                "network {wanted} is ambiguous (the ids of several networks begin with it)"
            ))),
            (None, _) => Err(Failure::not_found(format!("network {wanted} not found"))),
        }
    }

    /// Returns the description of a sandbox, or an error if there is none.
    pub(super) fn record(&self, id: &str) -> Result<&SandboxRecord, Failure> {
        self.records.get(id).ok_or_else(|| no_sandbox(id))
    }

    /// Returns the endpoints on a network, each with its sandbox.
    pub(super) fn on_network<'a>(
        &'a self,
        id: &'a str,
    ) -> impl Iterator<Item = (&'a SandboxRecord, &'a Endpoint)> {
        let on = move |endpoint: &&Endpoint| endpoint.info.network_id == id;
        self.records
            .values()
            .flat_map(move |record| record.endpoints.iter().filter(on).map(move |e| (record, e)))
    }

    /// Returns the overlay networks that have endpoints on this node.
    pub(super) fn cluster_networks_in_use(&self) -> BTreeSet<NetworkId> {
        let network = |endpoint: &Endpoint| match endpoint.target {
            Target::Cluster { network, .. } => Some(network),
            Target::Local(_) => None,
        };

        self.records
            .values()
            .flat_map(|record| record.endpoints.iter().filter_map(network))
            .collect()
    }

    pub(super) fn cluster_network(&self, id: NetworkId) -> Option<&ClusterNetwork> {
        self.cluster.as_ref()?.networks.get(&id)
    }

    /// Computes the DNS names of this node's containers on a network.
    ///
    /// For a local network, computes all DNS names. For an overlay network, computes only the names
    /// that the cluster does not know, such as host names.
    pub(super) fn rebuild_zone(&mut self, id: &str) {
        let local = self
            .networks
            .get(id)
            .filter(|network| network.has_names())
            .map(|network| network.name.clone());

        let cluster = || {
            let network = self.cluster_network(id.parse().ok()?)?;
            (!network.record.ingress).then(|| network.record.name.clone())
        };

        let is_local = local.is_some();
        let (key, name) = match local {
            Some(name) => (id.to_owned(), name),
            None => match cluster() {
                Some(name) => (own_names(id), name),
                None => return,
            },
        };

        let mut zone = Zone::new(name);
        for (_, endpoint) in self.on_network(id) {
            // Leave out aliases on an overlay network. They belong to the service and resolve to
            // all its backends, and the cluster's zone already contains them.
            let own = |name: &&String| is_local || !endpoint.info.aliases.contains(name);
            let names = &endpoint.info.dns_names;
            for addr in endpoint.info.addresses.ips() {
                names
                    .iter()
                    .filter(own)
                    .for_each(|name| zone.add(name, addr));
                if let Some(name) = names.first() {
                    zone.own(addr, name);
                }
            }
        }

        Arc::make_mut(&mut self.zones).insert(key, Arc::new(zone));
    }

    /// Returns whether the endpoint's network has DNS names.
    fn has_names(&self, endpoint: &Endpoint) -> bool {
        match &endpoint.target {
            Target::Local(id) => self.networks.get(id).is_some_and(LocalNetwork::has_names),
            Target::Cluster { network, .. } => !self
                .cluster_network(*network)
                .is_some_and(|n| n.record.ingress),
        }
    }

    /// Describes the DNS names that a sandbox can resolve. Returns `None` if the sandbox needs no DNS
    /// server.
    pub(super) fn resolver(&self, id: &str) -> Option<Resolver> {
        let record = self.records.get(id)?;
        // As in Docker, this order decides if several networks have the same name.
        let mut endpoints = Vec::from_iter(&record.endpoints);
        endpoints.sort_by_key(|endpoint| {
            let priority = std::cmp::Reverse(endpoint.gateway_priority);
            (
                matches!(endpoint.target, Target::Local(_)),
                priority,
                self.is_internal(endpoint),
                &endpoint.info.network_name,
            )
        });
        let zones: Vec<_> = endpoints
            .into_iter()
            .filter(|endpoint| self.has_names(endpoint))
            .flat_map(|endpoint| {
                let id = &endpoint.info.network_id;
                let own = matches!(endpoint.target, Target::Cluster { .. }).then(|| own_names(id));
                std::iter::once(id.clone()).chain(own)
            })
            .collect();

        let forward = record
            .endpoints
            .iter()
            .any(|endpoint| self.leads_out(endpoint));

        // A container that has used the DNS server keeps it, because programs read `resolv.conf` only once.
        // For the same reason, a task follows a change of the host's name servers only through the DNS server.
        let dns = &record.options.dns;
        let asks_host = (self.relays_names || record.options.is_task) && dns.is_empty();
        let needs_relay = forward && (record.name_ports.is_some() || asks_host);
        if zones.is_empty() && !needs_relay {
            return None;
        }

        let servers = chosen_servers(dns.iter().filter_map(|addr| addr.parse().ok()));
        let in_cluster = |endpoint: &&Endpoint| matches!(endpoint.target, Target::Cluster { .. });
        let cluster_endpoints = record.endpoints.iter().filter(in_cluster);
        let addresses = cluster_endpoints.flat_map(|endpoint| endpoint.info.addresses.ips());
        Some(Resolver {
            zones,
            addresses: addresses.collect(),
            links: record.options.links.clone(),
            // The container itself asks its own servers, so it reaches only those that it may reach.
            forward: forward || !servers.is_empty(),
            servers,
        })
    }

    fn is_internal(&self, endpoint: &Endpoint) -> bool {
        match &endpoint.target {
            Target::Local(_) => !self.leads_out(endpoint),
            Target::Cluster { network, .. } => self
                .cluster_network(*network)
                .is_some_and(|known| known.record.internal),
        }
    }

    fn leads_out(&self, endpoint: &Endpoint) -> bool {
        match &endpoint.target {
            Target::Local(id) => self.networks.get(id).is_some_and(LocalNetwork::leads_out),
            Target::Cluster { .. } => false,
        }
    }

    /// Returns the endpoint that has the published ports of a sandbox: that of the default route for IPv4, or else
    /// for IPv6.
    pub(super) fn gateway<'a>(&self, record: &'a SandboxRecord) -> Option<&'a Endpoint> {
        IpVersion::BOTH
            .into_iter()
            .find_map(|version| self.gateway_of(record, version))
    }

    /// Returns the endpoint that a default route of a sandbox uses. As in dockerd, one with both versions is preferred.
    pub(super) fn gateway_of<'a>(
        &self,
        record: &'a SandboxRecord,
        version: IpVersion,
    ) -> Option<&'a Endpoint> {
        let usable = |endpoint: &&Endpoint| endpoint.info.addresses.gateway(version).is_some();
        record
            .endpoints
            .iter()
            .filter(usable)
            .min_by_key(|endpoint| {
                let last_resort = endpoint.info.network_name == GATEWAY_NETWORK;
                (
                    std::cmp::Reverse(endpoint.gateway_priority),
                    last_resort,
                    std::cmp::Reverse(endpoint.info.addresses.iter().count()),
                    endpoint.info.network_name.clone(),
                )
            })
    }

    /// Returns the sandbox's endpoint on the gateway network if the sandbox no longer needs it after it has
    /// left the network with the id `left`. Overlay networks need this endpoint as their way out, unless
    /// they are internal.
    pub(super) fn idle_gateway(&self, id: &str, left: &str) -> Option<EndpointInfo> {
        let endpoints = &self.records.get(id)?.endpoints;
        let gateway = endpoints
            .iter()
            .find(|endpoint| endpoint.info.network_name == GATEWAY_NETWORK)?;

        let needs_gateway = |endpoint: &Endpoint| match endpoint.target {
            Target::Cluster { network, .. } => self
                .cluster_network(network)
                .is_none_or(|network| !network.record.internal),
            Target::Local(_) => false,
        };
        let left_overlay = self.network(left).is_err();
        let unused = endpoints.len() == 1 || left_overlay && !endpoints.iter().any(needs_gateway);
        unused.then(|| gateway.info.clone())
    }

    /// Returns whether a sandbox needs an endpoint on the gateway network: it has no default route,
    /// but is on an overlay network that is not internal.
    pub(super) fn lacks_way_out(&self, id: &str) -> bool {
        let Some(record) = self.records.get(id) else {
            return false;
        };

        let leads_out = |endpoint: &Endpoint| match endpoint.target {
            Target::Cluster { network, .. } => self
                .cluster_network(network)
                .is_some_and(|network| !network.record.internal),
            Target::Local(_) => false,
        };

        record.endpoints.iter().any(leads_out) && self.gateway(record).is_none()
    }

    /// Returns containers whose address on an overlay network is missing from `held`, each with the
    /// name of that network. Skips containers that run a task.
    pub(super) fn lost_places(
        &self,
        held: &BTreeSet<(String, NetworkId, Ipv4Addr)>,
    ) -> Vec<(String, String)> {
        let is_lost = |record: &SandboxRecord, endpoint: &Endpoint| match (
            &endpoint.target,
            endpoint.info.addresses.ipv4(),
        ) {
            (
                Target::Cluster {
                    network,
                    task: None,
                    ..
                },
                Some(addr),
            ) => !held.contains(&(record.id.clone(), *network, addr)),
            _ => false,
        };

        let endpoints = self
            .records
            .values()
            .flat_map(|record| record.endpoints.iter().map(move |e| (record, e)));

        let lost = endpoints.filter(|(record, endpoint)| is_lost(record, endpoint));
        lost.map(|(record, endpoint)| (record.id.clone(), endpoint.info.network_name.clone()))
            .collect()
    }

    /// Returns the endpoints on local networks that no longer exist, each with the id of its sandbox.
    pub(super) fn stranded(&self) -> Vec<(String, EndpointInfo)> {
        let is_stranded = |endpoint: &&Endpoint| {
            !endpoint.link.is_empty()
                && matches!(&endpoint.target, Target::Local(id) if !self.networks.contains_key(id))
        };
        let of = |record: &SandboxRecord| {
            let endpoints = record.endpoints.iter().filter(is_stranded);
            Vec::from_iter(endpoints.map(|endpoint| (record.id.clone(), endpoint.info.clone())))
        };
        self.records.values().flat_map(of).collect()
    }

    /// Returns the data from which the rules of a sandbox are built, without the ports of its DNS
    /// server.
    pub(super) fn sandbox_rules(&self, id: &str) -> SandboxRules {
        let mut rules = SandboxRules {
            rotation: rotation(id),
            ..SandboxRules::default()
        };

        let Some(record) = self.records.get(id) else {
            return rules;
        };

        for endpoint in &record.endpoints {
            let Target::Cluster { network, .. } = endpoint.target else {
                continue;
            };

            let Some(network) = self.cluster_network(network) else {
                continue;
            };
            if network.record.ingress {
                if record.keeps_off_mesh {
                    rules.ingress = overlay_subnets(&network.record).collect();
                    rules.ingress_link.clone_from(&endpoint.info.interface);
                }
                rules.ways_back = self.ways_back(record, endpoint, network);
                continue;
            }

            let derived = self.derived.get(&network.record.id);
            rules
                .virtual_addresses
                .extend(derived.map(|one| one.virtual_addresses.clone()));
        }

        rules
    }

    /// Updates the tables, DNS names and backends of an overlay network. All sandboxes share the result.
    pub(super) fn derive(&mut self, id: NetworkId) {
        // The zone with this id has the names of the instance.
        if self.instance_spec(id).is_some() {
            return;
        }

        let cluster = self.cluster.as_ref();
        let Some((cluster, network)) = cluster.and_then(|all| Some((all, all.networks.get(&id)?)))
        else {
            self.derived.remove(&id);
            return;
        };

        let viewpoint = Viewpoint {
            node: cluster.node_id,
            has_ipv6_underlay: cluster.data_path_addr.is_ipv6(),
            blocked: self.blocked[usize::from(network.record.tunnel.is_some())].clone(),
            silent: self.silent.get(&id).cloned().unwrap_or_default(),
        };
        let derived = self.derived.entry(id).or_default();
        derived.follow(network, viewpoint);
        Arc::make_mut(&mut self.zones).insert(id.to_string(), Arc::new(derived.zone.clone()));
    }

    /// Returns whether a network has endpoints.
    pub(super) fn is_used(&self, id: &str) -> bool {
        self.on_network(id).next().is_some()
    }

    /// Returns the cluster and the network of its routing mesh, if this node has an address on it.
    pub(super) fn joined_ingress(&self) -> Option<(&ClusterNetworkState, &ClusterNetwork)> {
        let cluster = self.cluster.as_deref()?;
        let mut networks = cluster.networks.values();
        let ingress = networks.find(|network| network.record.ingress)?;
        ingress.record.node_address.map(|_| (cluster, ingress))
    }

    /// Returns the local networks that have a bridge.
    pub(super) fn bridges(&self) -> impl Iterator<Item = (&LocalNetwork, &definition::Bridge)> {
        self.networks
            .values()
            .filter(|network| network.driver == Driver::Bridge)
            .filter_map(|network| Some((network, network.bridge.as_ref()?)))
    }
}

/// An overlay network has a second zone for the DNS names that only this node knows. Returns the
/// key of that zone.
pub(super) fn own_names(id: &str) -> String {
    format!("{id}/own")
}

/// Returns the error for a missing sandbox.
pub(super) fn no_sandbox(id: &str) -> Failure {
    Failure::new(
        ErrorKind::NotFound,
        format!("container {id} has no network namespace"),
    )
}

/// Returns the number that selects the first backend for a namespace. The number depends only on
/// `id`, so it stays the same after a restart.
pub(super) fn rotation(id: &str) -> u64 {
    id.bytes().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
