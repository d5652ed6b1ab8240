//! DNS names of networks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwap;
use serde::{Deserialize, Serialize};
use shoal_proto::assignment::EndpointOwner;
use shoal_proto::spec::EndpointMode;

use crate::types::ClusterNetwork;

/// DNS names of one network, in lower case.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Zone {
    /// Name of the network. Queries may append this name as a suffix, as in `web.mynet`.
    pub network: String,
    names: BTreeMap<String, BTreeSet<Ipv4Addr>>,
    owners: BTreeMap<Ipv4Addr, String>,
}

/// A zone that can be replaced while DNS servers use it.
pub type SharedZone = Arc<ArcSwap<Zone>>;

impl Zone {
    pub fn new(network: impl Into<String>) -> Self {
        Self {
            network: network.into(),
            ..Self::default()
        }
    }

    /// Adds an address to a name. A name can have several addresses.
    pub fn add(&mut self, name: &str, addr: Ipv4Addr) {
        if !name.is_empty() {
            self.names
                .entry(name.to_ascii_lowercase())
                .or_default()
                .insert(addr);
        }
    }

    /// Adds a name without an address. Queries for the name then get an empty answer and are not
    /// forwarded to other name servers.
    pub fn announce(&mut self, name: &str) {
        if !name.is_empty() {
            self.names.entry(name.to_ascii_lowercase()).or_default();
        }
    }

    /// Sets the name that a reverse lookup of the address returns. If the address already has a
    /// name, that name is kept.
    pub fn own(&mut self, addr: Ipv4Addr, name: &str) {
        if !name.is_empty() {
            self.owners.entry(addr).or_insert_with(|| name.to_owned());
        }
    }

    /// Returns the addresses of a name, which may end with the name of the network. Returns `None`
    /// if the zone does not contain the name.
    pub fn resolve(&self, name: &str) -> Option<&BTreeSet<Ipv4Addr>> {
        self.names.get(name).or_else(|| {
            let suffix = self.network.to_ascii_lowercase();
            self.names
                .get(name.strip_suffix(&suffix)?.strip_suffix('.')?)
        })
    }

    /// Returns the name for the reverse lookup of an address, with the name of the network as
    /// suffix.
    pub fn owner(&self, addr: Ipv4Addr) -> Option<String> {
        self.owners
            .get(&addr)
            .map(|name| format!("{name}.{}", self.network))
    }

    /// Builds the zone of an overlay network. It contains:
    /// - each service, with its virtual IP address or with the addresses of its tasks;
    /// - `tasks.<service>`, with the addresses of the service's tasks;
    /// - each task, with its aliases;
    /// - each container that was started by hand, with its aliases.
    pub fn of_cluster(network: &ClusterNetwork) -> Self {
        let mut zone = Self::new(network.record.name.clone());
        let serving = network
            .endpoints
            .values()
            .filter(|endpoint| endpoint.serving);

        let mut backends: BTreeMap<_, Vec<Ipv4Addr>> = BTreeMap::new();
        for endpoint in serving {
            if let Some(service) = endpoint.service {
                backends.entry(service).or_default().push(endpoint.addr);
            }
        }

        let mut idle = Vec::new();
        for (id, service) in &network.services {
            let tasks = backends.get(id).map(Vec::as_slice).unwrap_or_default();
            let names = std::iter::once(&service.name).chain(&service.aliases);
            for name in names {
                let own = format!("tasks.{name}");
                zone.announce(name);
                zone.announce(&own);
                match (service.mode, service.virtual_ip) {
                    (EndpointMode::Vip, Some(addr)) if tasks.is_empty() => idle.push((name, addr)),
                    (EndpointMode::Vip, Some(addr)) => zone.add(name, addr),
                    _ => tasks.iter().for_each(|addr| zone.add(name, *addr)),
                }

                tasks.iter().for_each(|addr| zone.add(&own, *addr));
            }

            if let Some(addr) = service.virtual_ip {
                zone.own(addr, &service.name);
            }
        }

        // Several services may share an alias. One without tasks would refuse its part of the connections.
        idle.retain(|(name, _)| {
            zone.resolve(&name.to_ascii_lowercase())
                .is_none_or(BTreeSet::is_empty)
        });
        idle.into_iter()
            .for_each(|(name, addr)| zone.add(name, addr));

        let of_services: BTreeSet<String> = zone.names.keys().cloned().collect();
        for (owner, endpoint) in network.endpoints.iter() {
            if matches!(owner, EndpointOwner::Task(_) | EndpointOwner::Attachment(_)) {
                zone.add(&endpoint.name, endpoint.addr);
                // The host name of a task does not change the name of a service.
                let is_free = |alias: &&String| {
                    endpoint.service.is_none() || !of_services.contains(&alias.to_ascii_lowercase())
                };
                for alias in endpoint.aliases.iter().filter(is_free) {
                    zone.add(alias, endpoint.addr);
                }

                zone.own(endpoint.addr, &endpoint.name);
            }
        }

        zone
    }
}

/// Description of the names that one container can resolve, as the daemon sends it to the companion.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Resolver {
    /// Ids of the zones of the container's networks, in order of precedence.
    pub zones: Vec<String>,
    /// Aliases that only this container resolves (`--link`), each with the name of the linked
    /// container.
    pub links: BTreeMap<String, String>,
    /// Whether queries for names outside the zones are forwarded to name servers outside Shoal.
    pub forward: bool,
    /// Name servers of the container (`--dns`). If the list is empty, the host's are asked.
    pub servers: Vec<SocketAddr>,
}

/// DNS names that one container can resolve, with the zones that contain them.
#[derive(Debug, Clone, Default)]
pub struct View {
    /// Zones of the container's networks, in order of precedence.
    pub zones: Vec<SharedZone>,
    pub resolver: Resolver,
    /// Path of the container's network namespace, from which the container's own name servers are
    /// asked: they can be in a network of the container, or in the container itself.
    pub namespace: PathBuf,
}

impl View {
    /// Returns the addresses of a name. Returns `None` if no zone contains the name.
    pub fn resolve(&self, name: &str) -> Option<Vec<Ipv4Addr>> {
        let target = self.resolver.links.get(name);
        let linked = target.and_then(|target| self.resolve_in_zones(target));
        linked.or_else(|| self.resolve_in_zones(name))
    }

    fn resolve_in_zones(&self, name: &str) -> Option<Vec<Ipv4Addr>> {
        let mut known = None;
        for zone in &self.zones {
            let zone = zone.load();
            if let Some(addrs) = zone.resolve(name) {
                if !addrs.is_empty() {
                    return Some(addrs.iter().copied().collect());
                }

                known = Some(Vec::new());
            }
        }

        known
    }

    /// Returns the name for the reverse lookup of an address.
    pub fn owner(&self, addr: Ipv4Addr) -> Option<String> {
        self.zones.iter().find_map(|zone| zone.load().owner(addr))
    }
}
