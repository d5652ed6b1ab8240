//! What this node derives from one network of the cluster: the tables of its VXLAN device, the backends of its
//! services, and its DNS names.
//!
//! ## Design notes
//! - The values follow the differences between two versions of the network, and are persistent maps themselves. So a
//!   changed endpoint costs time for the tasks of its service, on the whole way to the kernel and the companion.
//! - Any other change, such as a new subnet or a blocked path, is rare, and begins again from an empty network. A
//!   property test checks that both ways give the same result.

mod names;
#[cfg(test)]
mod tests;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use shoal_proto::assignment::cluster_network::{ClusterNetwork, changes};
use shoal_proto::assignment::{EndpointOwner, EndpointRecord};
use shoal_proto::id::{NodeId, ServiceId};

use crate::dns::zone::{Fact, Zone};
use crate::overlay::plan::{Tables, node_address};
use crate::rules::sandbox::VirtualAddresses;

/// The tasks that get a service's traffic, ordered by address.
pub(crate) type Backends = OrdMap<ServiceId, Vec<Arc<EndpointRecord>>>;

/// The facts about this node on which the values depend.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Viewpoint {
    pub node: NodeId,
    pub has_ipv6_underlay: bool,
    /// Nodes that this node's packets do not reach.
    pub blocked: BTreeSet<NodeId>,
    /// Tasks that do not answer while no manager can tell.
    pub silent: BTreeSet<EndpointOwner>,
}

#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Derived {
    source: ClusterNetwork,
    viewpoint: Viewpoint,
    pub tables: Tables,
    /// The addresses to which the tables lead.
    pub senders: OrdSet<IpAddr>,
    /// Number of the endpoints behind each sender.
    sender_counts: BTreeMap<IpAddr, usize>,
    pub by_address: BTreeMap<Ipv4Addr, Arc<EndpointRecord>>,
    tasks: BTreeSet<(ServiceId, Ipv4Addr)>,
    pub backends: Backends,
    /// Empty on the routing mesh, as is the zone.
    pub virtual_addresses: VirtualAddresses,
    pub zone: Zone,
    /// The part of the zone that each service has added.
    service_facts: BTreeMap<ServiceId, Vec<Fact>>,
}

impl Derived {
    /// Moves to another version of the network.
    pub(crate) fn follow(&mut self, network: &ClusterNetwork, viewpoint: Viewpoint) {
        if viewpoint != self.viewpoint
            || network.record != self.source.record
            || network.peers != self.source.peers
        {
            *self = Self {
                viewpoint,
                zone: Zone::new(network.record.name.clone()),
                ..Self::default()
            };
        }

        let old = std::mem::replace(&mut self.source, network.clone());
        let endpoints = Vec::from_iter(changes(&old.endpoints, &network.endpoints));
        let removed = || endpoints.iter().filter_map(|(_, old, _)| *old);
        let added = || endpoints.iter().filter_map(|(_, _, new)| *new);
        let records = changes(&old.services, &network.services).map(|(id, ..)| *id);
        let owners = removed()
            .chain(added())
            .filter_map(|endpoint| endpoint.service);
        let services = BTreeSet::from_iter(records.chain(owners));

        // An address may have changed its owner, so all removals come first.
        removed().for_each(|endpoint| self.remove_endpoint(endpoint));
        services
            .iter()
            .for_each(|id| self.remove_service(&old, *id));
        added().for_each(|endpoint| self.add_endpoint(endpoint));
        services.iter().for_each(|id| self.add_service(*id));
    }

    /// Returns where the frames for an endpoint go; `None` if the device needs no entry for it.
    fn destination(&self, endpoint: &EndpointRecord) -> Option<IpAddr> {
        let own = &self.viewpoint;
        let addr = node_address(own.node, &self.source, endpoint)?;
        // The kernel refuses an entry of the other IP version. The tunnel has only IPv4 inside.
        let needs_ipv6 = own.has_ipv6_underlay && self.source.record.tunnel.is_none();
        (endpoint.node != own.node && addr.is_ipv6() == needs_ipv6).then_some(addr)
    }

    fn add_endpoint(&mut self, endpoint: &Arc<EndpointRecord>) {
        let addr = endpoint.addr;
        self.by_address.insert(addr, Arc::clone(endpoint));
        self.tasks
            .extend(endpoint.service.map(|service| (service, addr)));
        self.zone
            .facts
            .extend(names::of_endpoint(&self.source.record, endpoint));

        if let Some(node) = self.destination(endpoint) {
            self.tables
                .insert(addr, self.source.record.ipv6_of(addr), node);
            let count = self.sender_counts.entry(node).or_default();
            *count += 1;
            self.senders.extend((*count == 1).then_some(node));
        }
    }

    fn remove_endpoint(&mut self, endpoint: &EndpointRecord) {
        let addr = endpoint.addr;
        self.by_address.remove(&addr);
        if let Some(service) = endpoint.service {
            self.tasks.remove(&(service, addr));
        }
        for fact in names::of_endpoint(&self.source.record, endpoint) {
            self.zone.facts.remove(&fact);
        }

        let Some(node) = self.destination(endpoint) else {
            return;
        };
        self.tables
            .remove(addr, self.source.record.ipv6_of(addr), node);
        if let Entry::Occupied(mut count) = self.sender_counts.entry(node) {
            *count.get_mut() -= 1;
            if *count.get() == 0 {
                count.remove();
                self.senders.remove(&node);
            }
        }
    }

    fn remove_service(&mut self, old: &ClusterNetwork, id: ServiceId) {
        self.backends.remove(&id);
        for fact in self.service_facts.remove(&id).unwrap_or_default() {
            self.zone.facts.remove(&fact);
        }

        let virtual_ip = old.services.get(&id).and_then(|service| service.virtual_ip);
        for addr in virtual_ip
            .into_iter()
            .flat_map(|addr| names::both(&old.record, addr))
        {
            self.virtual_addresses.remove(&addr);
        }
    }

    fn add_service(&mut self, id: ServiceId) {
        let addresses = self
            .tasks
            .range((id, Ipv4Addr::UNSPECIFIED)..=(id, Ipv4Addr::BROADCAST));
        let tasks = Vec::from_iter(addresses.filter_map(|(_, addr)| self.by_address.get(addr)));
        let backends = self.reachable(tasks.iter().copied().filter(|task| task.serving));

        let record = &self.source.record;
        if let Some(service) = self.source.services.get(&id).filter(|_| !record.ingress) {
            let facts = names::of_service(record, service, &backends, &tasks);
            self.zone.facts.extend(facts.iter().cloned());
            self.service_facts.insert(id, facts);

            for addr in service
                .virtual_ip
                .into_iter()
                .flat_map(|addr| names::both(record, addr))
            {
                let all = backends
                    .iter()
                    .flat_map(|task| names::both(record, task.addr));
                let behind = all
                    .filter(|task| task.is_ipv4() == addr.is_ipv4())
                    .collect();
                self.virtual_addresses.insert(addr, behind);
            }
        }

        if !backends.is_empty() {
            self.backends.insert(id, backends);
        }
    }

    /// Leaves out the tasks that this node does not reach, unless no other is left: a probe may be wrong.
    fn reachable<'a>(
        &self,
        tasks: impl Iterator<Item = &'a Arc<EndpointRecord>>,
    ) -> Vec<Arc<EndpointRecord>> {
        let Viewpoint {
            blocked, silent, ..
        } = &self.viewpoint;
        let (avoided, others): (Vec<_>, Vec<_>) = tasks
            .cloned()
            .partition(|task| blocked.contains(&task.node) || silent.contains(&task.owner));
        if others.is_empty() { avoided } else { others }
    }

    /// Returns the senders whose frames must be dropped, each with the address that it may no longer use.
    pub(crate) fn former_owners(&self) -> BTreeSet<(IpAddr, Ipv4Addr)> {
        let owners = self.source.record.former_owners.iter().filter(|former| {
            // A returned node may get the address for a new task.
            self.by_address
                .get(&former.addr)
                .is_none_or(|owner| owner.node != former.node)
        });
        owners.map(|former| (former.sender, former.addr)).collect()
    }
}
