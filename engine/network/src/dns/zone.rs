//! DNS names of networks.
//!
//! A zone is a persistent set of facts. A changed copy shares the other facts with its original, so the daemon finds
//! and sends only the differences.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::sync::Arc;

use arc_swap::ArcSwap;
use imbl::OrdSet;
use imbl::ordset::DiffItem;
use serde::{Deserialize, Serialize};
use shoal_proto::id::ServiceId;

/// The beginning of the name that lists the tasks of a service.
pub(crate) const TASKS_PREFIX: &str = "tasks.";

/// DNS names of one network.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Zone {
    /// Name of the network. Queries may append this name as a suffix, as in `web.mynet`.
    pub network: String,
    pub(crate) facts: OrdSet<Fact>,
}

#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Fact {
    /// A name in lower case, with one of its meanings.
    Name(String, Meaning),
    /// The result of a reverse lookup.
    Owner(IpAddr, String),
    /// The virtual address of a service that has no running task on this network.
    Idle(IpAddr),
    /// The address of a task that gets no requests. The task may run before the managers know of its start.
    Unready(ServiceId, IpAddr),
    /// The address of an unready task whose start the managers know.
    Started(ServiceId, IpAddr),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Meaning {
    /// A service has the name, so queries are not forwarded even if the name has no address.
    Service(ServiceId),
    Address(IpAddr),
    /// The address of a task with this host name. It counts only while no service of that name has a healthy task.
    HostName(IpAddr),
}

impl Fact {
    pub(crate) fn name(name: &str, meaning: Meaning) -> Self {
        Self::Name(name.to_ascii_lowercase(), meaning)
    }
}

/// Turns one version of a zone into another.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct ZoneChange {
    network: String,
    /// Whether the former facts are dropped.
    is_whole: bool,
    added: Vec<Fact>,
    removed: Vec<Fact>,
}

/// A zone that can be replaced while DNS servers use it.
pub type SharedZone = Arc<ArcSwap<Zone>>;

/// The addresses of a name.
#[derive(Debug, Default)]
struct Addresses {
    working: Vec<IpAddr>,
    idle: Vec<IpAddr>,
    /// The addresses of the asking container, if it is an unready task of a service with this name.
    own: Vec<IpAddr>,
}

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
            self.facts
                .insert(Fact::name(name, Meaning::Address(addr.into())));
        }
    }

    /// Sets the name that a reverse lookup of the address returns.
    pub fn own(&mut self, addr: impl Into<IpAddr>, name: &str) {
        if !name.is_empty() {
            self.facts.insert(Fact::Owner(addr.into(), name.to_owned()));
        }
    }

    /// Returns the addresses of a name, which may end with the name of the network. Returns `None`
    /// if the zone does not contain the name. `asker` has the addresses of the asking container.
    fn resolve(&self, name: &str, asker: &[IpAddr]) -> Option<Addresses> {
        self.addresses(name, asker).or_else(|| {
            let suffix = self.network.to_ascii_lowercase();
            self.addresses(name.strip_suffix(&suffix)?.strip_suffix('.')?, asker)
        })
    }

    fn addresses(&self, name: &str, asker: &[IpAddr]) -> Option<Addresses> {
        let first = Fact::Name(name.to_owned(), Meaning::Service(ServiceId::default()));
        let meanings = self.facts.range(first..).map_while(|fact| match fact {
            Fact::Name(found, meaning) if found == name => Some(*meaning),
            _ => None,
        });

        let mut found = Addresses::default();
        let mut hosts = Vec::new();
        let mut is_service = false;
        for meaning in meanings {
            match meaning {
                Meaning::Service(service) => {
                    is_service = true;
                    self.add_own(&mut found, name, service, asker);
                }
                Meaning::Address(addr) if self.facts.contains(&Fact::Idle(addr)) => {
                    found.idle.push(addr)
                }
                Meaning::Address(addr) => found.working.push(addr),
                Meaning::HostName(addr) => hosts.push(addr),
            }
        }

        if !is_service || found.working.is_empty() {
            found.working.append(&mut hosts);
        }
        found.working.sort_unstable();
        found.working.dedup();
        (is_service || !found.working.is_empty()).then_some(found)
    }

    /// Adds the addresses that only an unready task of the service gets. Many programs look for themselves and
    /// their peers before they listen, and health checks call their service by its name.
    fn add_own(&self, found: &mut Addresses, name: &str, service: ServiceId, asker: &[IpAddr]) {
        let is_unready = |addr: &IpAddr| self.facts.contains(&Fact::Unready(service, *addr));
        let own = Vec::from_iter(asker.iter().copied().filter(is_unready));
        if own.is_empty() || !name.starts_with(TASKS_PREFIX) {
            found.own.extend(own);
            return;
        }

        let first = Fact::Started(service, Ipv4Addr::UNSPECIFIED.into());
        let started = self.facts.range(first..).map_while(|fact| match fact {
            Fact::Started(of, addr) if *of == service => Some(*addr),
            _ => None,
        });
        found.working.extend(started.chain(own));
    }

    /// Returns the name for the reverse lookup of an address, with the name of the network as
    /// suffix.
    pub fn owner(&self, addr: IpAddr) -> Option<String> {
        match self
            .facts
            .range(Fact::Owner(addr, String::new())..)
            .next()?
        {
            Fact::Owner(found, name) if *found == addr => Some(format!("{name}.{}", self.network)),
            _ => None,
        }
    }

    /// Returns the change that leads from a `known` zone, or from any zone, to this one; `None` if they are equal.
    pub(crate) fn change_from(&self, known: Option<&Self>) -> Option<ZoneChange> {
        let mut change = ZoneChange {
            network: self.network.clone(),
            is_whole: known.is_none(),
            ..ZoneChange::default()
        };
        for difference in known.unwrap_or(&Self::default()).facts.diff(&self.facts) {
            match difference {
                DiffItem::Add(fact) => change.added.push(fact.clone()),
                DiffItem::Remove(fact) => change.removed.push(fact.clone()),
            }
        }

        let is_same = change.added.is_empty()
            && change.removed.is_empty()
            && known.is_some_and(|known| known.network == self.network);
        (!is_same).then_some(change)
    }

    pub(crate) fn changed(&self, change: ZoneChange) -> Self {
        let mut facts = if change.is_whole {
            OrdSet::new()
        } else {
            self.facts.clone()
        };
        for fact in &change.removed {
            facts.remove(fact);
        }
        facts.extend(change.added);
        Self {
            network: change.network,
            facts,
        }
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
    /// The container's addresses on the cluster's networks.
    pub addresses: Vec<IpAddr>,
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
    /// Services may share an alias, and the tasks of a service get a new network only as they are replaced. An
    /// unready task gets its own address instead of such a virtual one.
    fn resolve_in_zones(&self, name: &str) -> Option<Vec<IpAddr>> {
        let mut fallback: Option<Vec<IpAddr>> = None;
        let mut itself = None;
        for zone in &self.zones {
            let found = zone.load().resolve(name, &self.resolver.addresses);
            let Some(Addresses { working, idle, own }) = found else {
                continue;
            };
            if !working.is_empty() {
                return Some(working);
            }
            if !own.is_empty() {
                itself.get_or_insert(own);
            }
            if fallback.as_ref().is_none_or(Vec::is_empty) {
                fallback = Some(idle);
            }
        }

        itself.or(fallback)
    }

    /// Returns the name for the reverse lookup of an address.
    pub fn owner(&self, addr: IpAddr) -> Option<String> {
        self.zones.iter().find_map(|zone| zone.load().owner(addr))
    }
}
