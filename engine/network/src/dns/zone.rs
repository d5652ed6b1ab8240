//! DNS names of networks.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwap;
use serde::{Deserialize, Serialize};
use shoal_engine_sys::ip;
use shoal_proto::assignment::{EndpointOwner, NetworkRecord};
use shoal_proto::spec::EndpointMode;

use crate::types::ClusterNetwork;

/// DNS names of one network, in lower case.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Zone {
    /// Name of the network. Queries may append this name as a suffix, as in `web.mynet`.
    pub network: String,
    names: BTreeMap<String, BTreeSet<IpAddr>>,
    owners: BTreeMap<IpAddr, String>,
    /// Virtual addresses of services that have no running task on this network.
    #[serde(default)]
    idle: BTreeSet<IpAddr>,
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
    pub fn add(&mut self, name: &str, addr: impl Into<IpAddr>) {
        if !name.is_empty() {
            self.names
                .entry(name.to_ascii_lowercase())
                .or_default()
                .insert(addr.into());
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
    pub fn own(&mut self, addr: impl Into<IpAddr>, name: &str) {
        if !name.is_empty() {
            self.owners
                .entry(addr.into())
                .or_insert_with(|| name.to_owned());
        }
    }

    /// Returns the addresses of a name, which may end with the name of the network. Returns `None`
    /// if the zone does not contain the name.
    pub fn resolve(&self, name: &str) -> Option<&BTreeSet<IpAddr>> {
        self.names.get(name).or_else(|| {
            let suffix = self.network.to_ascii_lowercase();
            self.names
                .get(name.strip_suffix(&suffix)?.strip_suffix('.')?)
        })
    }

    /// Returns the name for the reverse lookup of an address, with the name of the network as
    /// suffix.
    pub fn owner(&self, addr: IpAddr) -> Option<String> {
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

        let mut backends: BTreeMap<_, Vec<IpAddr>> = BTreeMap::new();
        for endpoint in serving {
            if let Some(service) = endpoint.service {
                backends
                    .entry(service)
                    .or_default()
                    .push(endpoint.addr.into());
            }
        }

        for (id, service) in &network.services {
            let tasks = backends.get(id).map(Vec::as_slice).unwrap_or_default();
            let names = std::iter::once(&service.name).chain(&service.aliases);
            for name in names {
                let own = format!("tasks.{name}");
                zone.announce(name);
                zone.announce(&own);
                match (service.mode, service.virtual_ip) {
                    (EndpointMode::Vip, Some(addr)) => zone.add(name, addr),
                    _ => tasks.iter().for_each(|addr| zone.add(name, *addr)),
                }

                tasks.iter().for_each(|addr| zone.add(&own, *addr));
            }

            if let Some(addr) = service.virtual_ip {
                zone.own(addr, &service.name);
                zone.idle
                    .extend(tasks.is_empty().then_some(IpAddr::from(addr)));
            }
        }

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

        zone.add_ipv6(&network.record);
        zone
    }

    /// Puts beside each IPv4 address of an overlay network the IPv6 address that belongs to it.
    fn add_ipv6(&mut self, record: &NetworkRecord) {
        if record.ipv6_subnet.is_none() {
            return;
        }

        let ipv6_of = |addr: &IpAddr| record.ipv6_of(ip::v4(*addr)?).map(IpAddr::V6);
        for addrs in self.names.values_mut().chain([&mut self.idle]) {
            addrs.extend(Vec::from_iter(addrs.iter().filter_map(ipv6_of)));
        }
        let owners = self.owners.iter();
        let owners = owners.filter_map(|(addr, name)| Some((ipv6_of(addr)?, name.clone())));
        self.owners.extend(Vec::from_iter(owners));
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
    /// Returns the addresses of a name, of both IP versions and from one network. Returns `None` if no zone contains the name.
    pub fn resolve(&self, name: &str) -> Option<Vec<IpAddr>> {
        let target = self.resolver.links.get(name);
        let linked = target.and_then(|target| self.resolve_in_zones(target));
        linked.or_else(|| self.resolve_in_zones(name))
    }

    /// A virtual address without tasks refuses connections, so it counts only if the name has no other address.
    /// Services may share an alias, and the tasks of a service get a new network only as they are replaced.
    fn resolve_in_zones(&self, name: &str) -> Option<Vec<IpAddr>> {
        let mut fallback: Option<Vec<IpAddr>> = None;
        for zone in &self.zones {
            let zone = zone.load();
            let Some(addrs) = zone.resolve(name) else {
                continue;
            };
            let working: Vec<_> = addrs.difference(&zone.idle).copied().collect();
            if !working.is_empty() {
                return Some(working);
            }
            if fallback.as_ref().is_none_or(Vec::is_empty) {
                fallback = Some(addrs.iter().copied().collect());
            }
        }

        fallback
    }

    /// Returns the name for the reverse lookup of an address.
    pub fn owner(&self, addr: IpAddr) -> Option<String> {
        self.zones.iter().find_map(|zone| zone.load().owner(addr))
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;

    use shoal_proto::assignment::{EndpointRecord, ServiceRecord};
    use shoal_proto::id::{NetworkId, NodeId, ServiceId, TaskId};

    use super::*;

    /// Returns the zone of a network whose services all have the alias `app`. Each is given by the last byte of its
    /// virtual address, and by whether it has a running task there.
    fn zone(services: &[(u8, bool)]) -> SharedZone {
        let network = NetworkId::from_bits(1);
        let service = |number: u8| ServiceRecord {
            network,
            service: ServiceId::from_bits(number.into()),
            name: format!("s{number}"),
            aliases: vec!["app".to_owned()],
            mode: EndpointMode::Vip,
            virtual_ip: Some(Ipv4Addr::new(10, 0, 0, number)),
        };
        let task = |&(number, serving): &(u8, bool)| EndpointRecord {
            network,
            owner: EndpointOwner::Task(TaskId::from_bits(number.into())),
            addr: Ipv4Addr::new(10, 0, 1, number),
            node: NodeId::default(),
            node_addr: None,
            service: Some(service(number).service),
            name: String::new(),
            aliases: Vec::new(),
            serving,
            lost: false,
            answers_probes: false,
            former_ports: Vec::new(),
        };
        let record = NetworkRecord {
            id: network,
            name: "net".to_owned(),
            driver: "overlay".to_owned(),
            node_local: None,
            subnet: None,
            gateway: None,
            further_subnets: Vec::new(),
            ipv6_subnet: None,
            vni: 1,
            mtu: 0,
            path_mtu: None,
            tunnel: None,
            internal: false,
            ingress: false,
            attachable: false,
            node_address: None,
        };
        let endpoints = services.iter().map(task).map(|one| (one.owner, one));
        let services = services.iter().map(|(number, _)| service(*number));
        let zone = Zone::of_cluster(&ClusterNetwork {
            record,
            endpoints: Arc::new(endpoints.collect()),
            services: services.map(|one| (one.service, one)).collect(),
            peers: Default::default(),
        });
        Arc::new(ArcSwap::from_pointee(zone))
    }

    #[test]
    fn names_owners_and_idle_addresses_get_their_ipv6_addresses() {
        let mut zone = Zone::clone(&zone(&[(1, false), (2, true)]).load());
        zone.add_ipv6(&NetworkRecord {
            subnet: "10.0.0.0/23".parse().ok(),
            ipv6_subnet: "fd00::/64".parse().ok(),
            ..NetworkRecord::default()
        });
        let view = View {
            zones: vec![Arc::new(ArcSwap::from_pointee(zone))],
            ..View::default()
        };

        let found = |name| format!("{:?}", view.resolve(name).unwrap());
        assert_eq!(found("app"), "[10.0.0.2, fd00::2]");
        assert_eq!(found("tasks.s2"), "[10.0.1.2, fd00::102]");
        assert_eq!(view.owner("fd00::2".parse().unwrap()).unwrap(), "s2.net");
    }

    #[test]
    fn a_virtual_address_without_tasks_is_the_last_resort() {
        let app = |networks: &[&[(u8, bool)]]| {
            let view = View {
                zones: networks.iter().map(|services| zone(services)).collect(),
                ..View::default()
            };
            let addrs = view.resolve("app").expect("a known name");
            Vec::from_iter(
                addrs
                    .iter()
                    .map(|addr| crate::addresses::last_bytes(*addr).octets()[3]),
            )
        };
        assert_eq!(app(&[&[(1, false), (2, true), (3, true)]]), [2, 3]);
        assert_eq!(app(&[&[(1, false)], &[(2, true)]]), [2]);
        assert_eq!(app(&[&[(1, true)], &[(2, true)]]), [1]);
        assert_eq!(app(&[&[], &[(1, false)], &[(2, false)]]), [1]);
    }
}
