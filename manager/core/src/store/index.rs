//! Indexes derived from the objects of the store: names, relations, and resources in use.

mod usage;

use std::net::Ipv4Addr;
use std::ops::Bound;
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use shoal_proto::flaw::Flaw;
use shoal_proto::id::{AttachmentId, ConfigId, NetworkId, NodeId, SecretId, ServiceId, TaskId};
use shoal_proto::object::{Attachment, Config, Network, Node, Secret, Service, Task, TaskState};
use shoal_proto::spec::{EndpointMode, Protocol, PublishMode};

use super::address::AddressSpace;
use super::counts::Counts;
use super::kinds::Kind;
use super::relation::Relation;
use super::restless::Restless;
use super::routes::RouteIndex;
use super::tunnels::TunnelEnds;
use crate::store::change::{ApplyError, Object};
pub use usage::NodeUsage;
pub(crate) use usage::{PlacementCount, host_ports, ingress_ports};

type Names<Id> = OrdMap<Arc<str>, Id>;

#[derive(Debug, Clone, PartialEq, Default)]
pub(crate) struct Index {
    pub(super) service_names: Names<ServiceId>,
    pub(super) network_names: Names<NetworkId>,
    pub(super) secret_names: Names<SecretId>,
    pub(super) config_names: Names<ConfigId>,
    /// Service names as shared strings, which the tasks refer to.
    pub(super) shared_names: OrdMap<ServiceId, Arc<str>>,
    pub(super) by_slot: OrdSet<(ServiceId, u64, TaskId)>,
    pub(super) by_node: OrdSet<(NodeId, ServiceId, TaskId)>,
    /// Tasks that wait for their addresses.
    pub(super) unallocated: Relation<ServiceId, TaskId>,
    /// Tasks that have their addresses and wait for a node.
    pub(super) unassigned: OrdSet<(ServiceId, u64, TaskId)>,
    pub(super) managers: OrdSet<NodeId>,
    pub(super) counts: Counts,
    pub(super) restless: Restless,
    pub(super) usage: OrdMap<NodeId, Arc<NodeUsage>>,
    pub(super) placement: OrdMap<(ServiceId, NodeId), PlacementCount>,
    pub(super) network_tasks: Relation<NetworkId, TaskId>,
    pub(super) network_nodes: OrdMap<(NetworkId, NodeId), u32>,
    pub(super) network_attachments: Relation<NetworkId, AttachmentId>,
    pub(super) node_attachments: Relation<NodeId, AttachmentId>,
    pub(super) network_services: Relation<NetworkId, ServiceId>,
    pub(super) spaces: OrdMap<NetworkId, AddressSpace>,
    pub(super) ports: OrdMap<(Protocol, u16), ServiceId>,
    pub(super) vnis: OrdMap<u32, NetworkId>,
    /// Services that may lack a virtual IP address or a port.
    pub(super) incomplete: OrdSet<ServiceId>,
    pub(super) removed_writers: OrdSet<ServiceId>,
    pub(super) stopping_later: OrdSet<ServiceId>,
    pub(super) ingress: Option<NetworkId>,
    pub(super) tunnel_ends: TunnelEnds,
    pub(super) routes: RouteIndex,
    pub(super) secret_users: Relation<SecretId, ServiceId>,
    pub(super) config_users: Relation<ConfigId, ServiceId>,
    pub(super) port_cursor: u16,
    pub(super) vni_cursor: u32,
    pub(super) subnet_cursor: u32,
}

/// Returns the node whose resources the task uses.
fn occupied_node(task: &Task) -> Option<NodeId> {
    let occupies = task.is_on_node();
    task.node_id.filter(|_| occupies)
}

/// Returns `Some(true)` if the task waits for addresses, `Some(false)` if it waits for a node, and
/// `None` if it waits for neither.
fn queue(task: &Task) -> Option<bool> {
    let waits = !task.is_placed() && task.is_runnable();
    waits.then_some(task.status.state == TaskState::New)
}

fn failed_on(task: &Task) -> Option<NodeId> {
    task.node_id
        .filter(|_| matches!(task.status.state, TaskState::Failed | TaskState::Rejected))
        .filter(|_| !task.status.is_interrupted)
}

impl Index {
    /// Updates the indexes for a changed object, and refuses one whose name, address or port is taken.
    pub(super) fn changed(
        &mut self,
        before: Option<&Object>,
        after: Option<&Object>,
    ) -> Result<(), ApplyError> {
        fn of<T: Kind>(object: Option<&Object>) -> Option<&T> {
            object.and_then(T::of).map(Arc::as_ref)
        }

        match before.or(after) {
            Some(Object::Task(_)) => self.task_changed(of(before), of(after)),
            Some(Object::Node(_)) => self.node_changed(of(before), of(after)),
            Some(Object::Service(_)) => self.service_changed(of(before), of(after)),
            Some(Object::Network(_)) => self.network_changed(of(before), of(after)),
            Some(Object::Secret(_)) => self.secret_changed(of(before), of(after)),
            Some(Object::Config(_)) => self.config_changed(of(before), of(after)),
            Some(Object::Attachment(_)) => self.attachment_changed(of(before), of(after)),
            _ => Ok(()),
        }
    }

    /// Updates the indexes for a changed task. `before` is `None` for a new task, and `after` is
    /// `None` for a deleted one.
    pub(super) fn task_changed(
        &mut self,
        before: Option<&Task>,
        after: Option<&Task>,
    ) -> Result<(), ApplyError> {
        self.counts.task_changed(before, after);

        let (Some(old), Some(new)) = (before, after) else {
            if let Some(old) = before {
                self.remove_task(old);
            }

            return after.map_or(Ok(()), |new| self.add_task(new));
        };
        let same_shape = old.service_id == new.service_id
            && old.slot == new.slot
            && old.spec_version == new.spec_version
            && Arc::ptr_eq(&old.spec, &new.spec)
            && old.ports == new.ports;
        if !same_shape {
            self.remove_task(old);
            return self.add_task(new);
        }
        if old.node_id != new.node_id {
            self.unlink_node(old);
            self.link_node(new);
        }
        if queue(old) != queue(new) {
            self.leave_queue(old);
            self.enter_queue(new);
        }
        if (occupied_node(old), old.is_runnable()) != (occupied_node(new), new.is_runnable()) {
            self.vacate(old);
            self.occupy(new);
        }
        if failed_on(old) != failed_on(new) {
            self.forget_failure(old);
            self.remember_failure(new);
        }

        let terminal = (
            old.status.state.is_terminal(),
            new.status.state.is_terminal(),
        );
        let moved = old.networks != new.networks || terminal.0 != terminal.1;
        if moved || occupied_node(old) != occupied_node(new) {
            self.leave_networks(old);
            self.join_networks(new);
        }
        if moved {
            self.release_addresses(old);
            self.take_addresses(new)?;
        }

        Ok(())
    }

    fn add_task(&mut self, task: &Task) -> Result<(), ApplyError> {
        self.by_slot.insert((task.service_id, task.slot, task.id));
        self.link_node(task);
        self.enter_queue(task);
        self.occupy(task);
        self.remember_failure(task);
        self.join_networks(task);
        self.take_addresses(task)
    }

    fn remove_task(&mut self, task: &Task) {
        self.by_slot.remove(&(task.service_id, task.slot, task.id));
        self.unlink_node(task);
        self.leave_queue(task);
        self.vacate(task);
        self.forget_failure(task);
        self.leave_networks(task);
        self.release_addresses(task);
    }

    fn link_node(&mut self, task: &Task) {
        if let Some(node) = task.node_id {
            self.by_node.insert((node, task.service_id, task.id));
        }
    }

    fn unlink_node(&mut self, task: &Task) {
        if let Some(node) = task.node_id {
            self.by_node.remove(&(node, task.service_id, task.id));
        }
    }

    fn enter_queue(&mut self, task: &Task) {
        match queue(task) {
            Some(true) => self.unallocated.insert(task.service_id, task.id),
            Some(false) => {
                self.unassigned
                    .insert((task.service_id, task.spec_version, task.id));
            }
            None => {}
        }
    }

    fn leave_queue(&mut self, task: &Task) {
        match queue(task) {
            Some(true) => self.unallocated.remove(task.service_id, task.id),
            Some(false) => {
                self.unassigned
                    .remove(&(task.service_id, task.spec_version, task.id));
            }
            None => {}
        }
    }

    fn occupy(&mut self, task: &Task) {
        let Some(node) = occupied_node(task) else {
            return;
        };
        Arc::make_mut(self.usage.entry(node).or_default()).add(task, task.is_runnable());
        if task.is_runnable() {
            self.placement
                .entry((task.service_id, node))
                .or_default()
                .active += 1;
        }
    }

    fn vacate(&mut self, task: &Task) {
        let Some(node) = occupied_node(task) else {
            return;
        };
        if let Some(usage) = self.usage.get_mut(&node) {
            let usage = Arc::make_mut(usage);
            usage.remove(task, task.is_runnable());
            if usage.tasks == 0 {
                self.usage.remove(&node);
            }
        }
        if task.is_runnable() {
            self.change_placement(task.service_id, node, |count| count.active -= 1);
        }
    }

    fn change_placement(
        &mut self,
        service: ServiceId,
        node: NodeId,
        change: impl FnOnce(&mut PlacementCount),
    ) {
        if let Some(count) = self.placement.get_mut(&(service, node)) {
            change(count);
            if *count == PlacementCount::default() {
                self.placement.remove(&(service, node));
            }
        }
    }

    fn remember_failure(&mut self, task: &Task) {
        if let Some(node) = failed_on(task) {
            let count = self.placement.entry((task.service_id, node)).or_default();
            let failure = (task.ended_at, task.spec_version, task.id);
            let at = count.failures.partition_point(|known| *known < failure);
            count.failures.insert(at, failure);
        }
    }

    fn forget_failure(&mut self, task: &Task) {
        if let Some(node) = failed_on(task) {
            self.change_placement(task.service_id, node, |count| {
                count.failures.retain(|(_, _, id)| *id != task.id)
            });
        }
    }

    fn join_networks(&mut self, task: &Task) {
        if task.status.state.is_terminal() {
            return;
        }

        for attachment in &task.networks {
            self.network_tasks.insert(attachment.network, task.id);
            if let Some(node) = occupied_node(task) {
                self.join_network(attachment.network, node);
            }
        }
    }

    fn join_network(&mut self, network: NetworkId, node: NodeId) {
        *self.network_nodes.entry((network, node)).or_insert(0) += 1;
    }

    fn leave_network(&mut self, network: NetworkId, node: NodeId) {
        if let Some(count) = self.network_nodes.get_mut(&(network, node)) {
            *count -= 1;
            if *count == 0 {
                self.network_nodes.remove(&(network, node));
            }
        }
    }

    fn leave_networks(&mut self, task: &Task) {
        if task.status.state.is_terminal() {
            return;
        }

        for attachment in &task.networks {
            self.network_tasks.remove(attachment.network, task.id);
            if let Some(node) = occupied_node(task) {
                self.leave_network(attachment.network, node);
            }
        }
    }

    fn take_addresses(&mut self, task: &Task) -> Result<(), ApplyError> {
        if task.status.state.is_terminal() {
            return Ok(());
        }

        for attachment in &task.networks {
            if let Some(addr) = attachment.addr {
                self.take_address(attachment.network, addr.addr(), true)?;
            }
        }

        Ok(())
    }

    fn release_addresses(&mut self, task: &Task) {
        if task.status.state.is_terminal() {
            return;
        }

        for attachment in &task.networks {
            if let Some(addr) = attachment.addr {
                self.release_address(attachment.network, addr.addr());
            }
        }
    }

    /// Marks an address as used. If it is `fresh`, that is, just allocated, the next search
    /// continues after it.
    fn take_address(
        &mut self,
        network: NetworkId,
        addr: Ipv4Addr,
        fresh: bool,
    ) -> Result<(), ApplyError> {
        let space = self.spaces.entry(network).or_default();
        if !space.take(addr) {
            return Err(ApplyError::AddressTaken { network, addr });
        }
        if fresh {
            space.cursor = addr.into();
        }

        Ok(())
    }

    fn release_address(&mut self, network: NetworkId, addr: Ipv4Addr) {
        if let Some(space) = self.spaces.get_mut(&network) {
            space.release(addr);
        }
    }

    pub(super) fn service_changed(
        &mut self,
        before: Option<&Service>,
        after: Option<&Service>,
    ) -> Result<(), ApplyError> {
        self.routes.service_changed(before, after);
        if let Some(old) = before {
            self.remove_service(old);
        }

        after.map_or(Ok(()), |new| self.add_service(before, new))
    }

    fn add_service(
        &mut self,
        before: Option<&Service>,
        service: &Service,
    ) -> Result<(), ApplyError> {
        let id = service.id;
        let known = before.map(|service| &service.endpoint);
        let name: Arc<str> = match self.shared_names.get(&id) {
            Some(name) if **name == *service.spec.name => Arc::clone(name),
            _ => Arc::from(service.spec.name.as_str()),
        };
        self.shared_names.insert(id, Arc::clone(&name));
        if !service.pending_delete {
            take_name(&mut self.service_names, &name, id, "service")?;
            for (protocol, port) in wanted_ports(service) {
                if let Some(owner) = self.ports.insert((protocol, port), id)
                    && owner != id
                {
                    return Err(ApplyError::PortTaken {
                        protocol,
                        port,
                        service: owner,
                    });
                }

                let fresh =
                    !known.is_some_and(|known| known.ports.iter().any(|old| old.published == port));
                if fresh && super::AUTOMATIC_PORTS.contains(&port) {
                    self.port_cursor = port;
                }
            }

            for secret in &service.spec.task.container.secrets {
                self.secret_users.insert(secret.id, id);
            }

            for config in &service.spec.task.container.configs {
                self.config_users.insert(config.id, id);
            }
        }
        if service.pending_delete && service.spec.task.container.writes_data() {
            self.removed_writers.insert(id);
        }
        if !service.stops_after.is_empty() {
            self.stopping_later.insert(id);
        }
        if may_be_incomplete(service) {
            self.incomplete.insert(id);
        }

        for network in networks_of(service) {
            self.network_services.insert(network, id);
        }

        if Flaw::ForgottenVips.is_planted() {
            return Ok(());
        }
        for vip in &service.endpoint.virtual_ips {
            let fresh = !known.is_some_and(|known| known.virtual_ips.contains(vip));
            self.take_address(vip.network, vip.addr, fresh)?;
        }

        Ok(())
    }

    fn remove_service(&mut self, service: &Service) {
        let id = service.id;
        self.shared_names.remove(&id);
        self.incomplete.remove(&id);
        self.removed_writers.remove(&id);
        self.stopping_later.remove(&id);
        if !service.pending_delete {
            self.service_names.remove(service.spec.name.as_str());
            for key in wanted_ports(service) {
                self.ports.remove(&key);
            }

            for secret in &service.spec.task.container.secrets {
                self.secret_users.remove(secret.id, id);
            }

            for config in &service.spec.task.container.configs {
                self.config_users.remove(config.id, id);
            }
        }

        for network in networks_of(service) {
            self.network_services.remove(network, id);
        }

        for vip in &service.endpoint.virtual_ips {
            self.release_address(vip.network, vip.addr);
        }
    }

    /// Updates the indexes for a changed attachment. Only a new attachment changes the position
    /// from which the search for free addresses continues.
    pub(super) fn attachment_changed(
        &mut self,
        before: Option<&Attachment>,
        after: Option<&Attachment>,
    ) -> Result<(), ApplyError> {
        if let Some(old) = before {
            self.node_attachments.remove(old.node_id, old.id);
            self.network_attachments.remove(old.network, old.id);
            self.leave_network(old.network, old.node_id);
            if old.has_address() {
                self.release_address(old.network, old.addr.addr());
            }
        }

        let Some(new) = after else { return Ok(()) };
        self.node_attachments.insert(new.node_id, new.id);
        self.network_attachments.insert(new.network, new.id);
        self.join_network(new.network, new.node_id);
        if !new.has_address() {
            return Ok(());
        }
        self.take_address(new.network, new.addr.addr(), before.is_none())
    }

    pub(super) fn node_changed(
        &mut self,
        before: Option<&Node>,
        after: Option<&Node>,
    ) -> Result<(), ApplyError> {
        self.tunnel_ends.node_changed(before, after);
        self.counts.node_changed(before, after);
        if let Some(old) = before {
            self.managers.remove(&old.id);
        }
        if let Some(new) = after.filter(|new| new.manager.is_some()) {
            self.managers.insert(new.id);
        }

        let old = before.and_then(|node| node.ingress_address);
        let new = after.and_then(|node| node.ingress_address);
        let Some(ingress) = self.ingress.filter(|_| old != new) else {
            return Ok(());
        };
        if let Some(addr) = old {
            self.release_address(ingress, addr);
        }

        new.map_or(Ok(()), |addr| self.take_address(ingress, addr, true))
    }

    pub(super) fn network_changed(
        &mut self,
        before: Option<&Network>,
        after: Option<&Network>,
    ) -> Result<(), ApplyError> {
        if let Some(old) = before {
            if !old.pending_delete {
                self.network_names.remove(old.spec.name.as_str());
            }
            if old.spec.ingress {
                self.ingress = None;
            }
            if let Some(allocation) = &old.allocation {
                self.vnis.remove(&allocation.vni);
                for addr in reserved_addresses(old) {
                    self.release_address(old.id, addr);
                }
            }
        }

        let Some(new) = after else {
            if let Some(old) = before {
                self.spaces.remove(&old.id);
            }

            return Ok(());
        };
        if !new.pending_delete {
            take_name(
                &mut self.network_names,
                &Arc::from(new.spec.name.as_str()),
                new.id,
                "network",
            )?;
        }
        if new.spec.ingress {
            self.ingress = Some(new.id);
        }
        if let Some(allocation) = &new.allocation {
            if self.vnis.insert(allocation.vni, new.id).is_some() {
                return Err(ApplyError::VniTaken {
                    vni: allocation.vni,
                });
            }
            if before.is_none_or(|old| old.allocation.is_none()) {
                self.vni_cursor = allocation.vni;
                if new.spec.ipam.iter().all(|ipam| ipam.subnet.is_none()) {
                    self.subnet_cursor = allocation.subnet.network().into();
                }
            }

            let space = self.spaces.entry(new.id).or_default();
            for addr in reserved_addresses(new) {
                space.take(addr);
            }
        }

        Ok(())
    }

    pub(super) fn secret_changed(
        &mut self,
        before: Option<&Secret>,
        after: Option<&Secret>,
    ) -> Result<(), ApplyError> {
        if let Some(old) = before {
            self.secret_names.remove(old.spec.name.as_str());
        }

        let Some(new) = after else { return Ok(()) };
        take_name(
            &mut self.secret_names,
            &Arc::from(new.spec.name.as_str()),
            new.id,
            "secret",
        )
    }

    pub(super) fn config_changed(
        &mut self,
        before: Option<&Config>,
        after: Option<&Config>,
    ) -> Result<(), ApplyError> {
        if let Some(old) = before {
            self.config_names.remove(old.spec.name.as_str());
        }

        let Some(new) = after else { return Ok(()) };
        take_name(
            &mut self.config_names,
            &Arc::from(new.spec.name.as_str()),
            new.id,
            "config",
        )
    }
}

/// Finds a name in any letter case, as Swarm and DNS do. Release 485eb5d accepted names that differ only in
/// their case. Each of these needs its own spelling.
pub(super) fn find_name<'a, Id: Clone>(names: &'a Names<Id>, name: &str) -> Option<&'a Id> {
    names.get(name).or_else(|| {
        // Only the spellings with which a stored name begins are followed.
        let is_used = |start: &String| {
            let from = (Bound::Included(start.as_str()), Bound::Unbounded);
            let next = names.range::<_, str>(from).next();
            next.is_some_and(|(name, _)| name.starts_with(start))
        };
        let mut spellings = vec![String::new()];
        for letter in name.chars() {
            let mut cases = vec![letter.to_ascii_lowercase(), letter.to_ascii_uppercase()];
            cases.dedup();
            let longer = spellings
                .iter()
                .flat_map(|start| cases.iter().map(move |last| format!("{start}{last}")));
            spellings = longer.filter(is_used).collect();
            spellings.first()?;
        }

        let mut alike = spellings.iter().filter_map(|one| names.get(one.as_str()));
        alike.next().filter(|_| alike.next().is_none())
    })
}

fn take_name<Id: Copy>(
    names: &mut Names<Id>,
    name: &Arc<str>,
    id: Id,
    kind: &str,
) -> Result<(), ApplyError> {
    if names.contains_key(name) {
        return Err(ApplyError::NameTaken {
            kind: kind.to_owned(),
            name: name.to_string(),
        });
    }

    names.insert(Arc::clone(name), id);
    Ok(())
}

/// Returns the ports that a service has on the routing mesh, and those that its spec requests by
/// number.
fn wanted_ports(service: &Service) -> impl Iterator<Item = (Protocol, u16)> + '_ {
    ingress_ports(&service.endpoint.ports).chain(ingress_ports(&service.spec.endpoint.ports))
}

/// Returns whether the endpoint may lack an address or a port. This is also true for services on
/// networks without address allocation.
fn may_be_incomplete(service: &Service) -> bool {
    let wanted = &service.spec.endpoint;
    let on_mesh = wanted
        .ports
        .iter()
        .any(|port| port.mode == PublishMode::Ingress);
    let networks = service.spec.task.networks.len() + usize::from(on_mesh);
    let addresses = if wanted.mode == EndpointMode::Vip {
        networks
    } else {
        0
    };
    !service.pending_delete
        && (service.endpoint.virtual_ips.len() < addresses
            || service.endpoint.ports.len() != wanted.ports.len())
}

/// Returns the networks that a service requests or has an address on.
fn networks_of(service: &Service) -> impl Iterator<Item = NetworkId> + '_ {
    let wanted = service
        .spec
        .task
        .networks
        .iter()
        .map(|attachment| attachment.target);
    wanted.chain(service.endpoint.virtual_ips.iter().map(|vip| vip.network))
}

/// Returns the addresses of a network that are never allocated: network, broadcast and gateway
/// address, and those reserved by the user.
fn reserved_addresses(network: &Network) -> Vec<Ipv4Addr> {
    let Some(subnets) = network.subnets() else {
        return Vec::new();
    };
    let mut reserved: Vec<_> = subnets
        .ipv4()
        .flat_map(|one| [one.subnet.network(), one.subnet.broadcast(), one.gateway])
        .collect();
    reserved.extend(
        network
            .spec
            .ipam
            .iter()
            .flat_map(|ipam| ipam.reserved.values().copied()),
    );
    reserved.sort_unstable();
    reserved.dedup();
    reserved
}
