//! The replicated store: every object of the cluster, immutable behind `Arc`, in persistent maps.
//!
//! ## Design notes
//! `Clone` is O(1): a clone is a consistent snapshot, and serves planners as a scratch copy. A
//! batch of changes is applied to a clone, which replaces the original if all changes are valid. An
//! invalid change therefore leaves nothing behind.
//!
//! Every manager derives the same indexes from the objects, with the same code. Only the positions
//! from which the allocators continue their search cannot be derived; they are part of the
//! snapshot.
//!
//! The store itself refuses every change that breaks an invariant: two objects with the same name,
//! an address or port that is allocated twice, or a change based on an old version.

mod address;
mod apply;
mod availability;
mod backups;
pub(crate) mod calendar;
pub mod change;
pub mod constraint;
mod counts;
mod difference;
mod digest;
pub(crate) mod draft;
pub(crate) mod fate;
mod fixed_names;
pub(crate) mod guards;
mod images;
mod index;
mod kinds;
pub(crate) mod listening;
mod log;
pub mod migrate;
pub mod newer;
pub mod plan;
mod problems;
mod relation;
mod restless;
mod routes;
mod snapshot;
mod stacks;
mod stop_delay;
mod table;
#[cfg(test)]
mod tests;
mod tunnels;
mod volumes;

use std::net::Ipv4Addr;
use std::ops::{Bound, RangeInclusive};
use std::sync::Arc;

use imbl::{OrdMap, OrdSet};
use shoal_proto::id::{
    AttachmentId, ConfigId, NetworkId, NodeId, SecretId, ServiceId, StackId, TaskId,
};
use shoal_proto::object::{Attachment, Cluster, Config, Network, Node, Secret, Service, Task};
use shoal_proto::spec::Protocol;

pub(crate) use self::routes::dashboard_of;
pub use apply::Applied;
pub use backups::no_target;
pub(crate) use counts::start_deadline;
pub use index::NodeUsage;
pub(crate) use index::{host_ports, ingress_ports};
pub use log::Event;
pub use snapshot::{Restore, RestoreError, SnapshotChunks};
pub(crate) use stacks::{payloads, stack_name};
pub use volumes::Ties;
pub(crate) use volumes::{Data, Place, attracts, handed_over, nodes_of, shares_volume};

#[cfg(test)]
pub(crate) use tests::check_indexes;

use self::change::{Object, ObjectKey};
use address::AddressSpace;
use index::{Index, PlacementCount};
use log::ChangeLog;
use migrate::former_homes::FormerHomes;
use migrate::homes::Home;
use table::Table;
use volumes::VolumeIndex;

/// Range of published ports that the allocator assigns automatically, as in Swarm.
pub const AUTOMATIC_PORTS: RangeInclusive<u16> = 30_000..=32_767;

/// The objects of the cluster, with indexes to find them.
#[derive(Debug, Clone, Default)]
pub struct Store {
    version: u64,
    cluster: Option<Arc<Cluster>>,
    tasks: OrdMap<TaskId, Arc<Task>>,
    /// The objects of the other kinds, by the row of the kind.
    tables: [Table; kinds::ROWS],
    volume_index: VolumeIndex,
    /// By service and slot. Only level 3 has homes.
    homes: OrdMap<(ServiceId, u64), Home>,
    former_homes: OrdMap<StackId, Vec<FormerHomes>>,
    /// Index of the objects with the label of a stack.
    stack_members: OrdSet<(StackId, ObjectKey)>,
    index: Index,
    log: ChangeLog,
    digest: u64,
}

impl Store {
    pub fn new() -> Self {
        Self::default()
    }

    /// Version of the last applied batch.
    pub const fn version(&self) -> u64 {
        self.version
    }

    /// The cluster object; `None` until the cluster is created.
    pub const fn cluster(&self) -> Option<&Arc<Cluster>> {
        self.cluster.as_ref()
    }

    /// The UDP port of plain overlay traffic.
    pub(crate) fn data_path_port(&self) -> u16 {
        match self.cluster() {
            Some(cluster) => cluster.pools.data_path_port,
            None => shoal_proto::spec::AddressPools::default().data_path_port,
        }
    }

    pub fn node(&self, id: NodeId) -> Option<&Arc<Node>> {
        self.find(id)
    }

    /// Returns `None` if the task has no node yet, or its node was removed.
    pub fn node_of(&self, task: &Task) -> Option<&Node> {
        self.node(task.node_id?).map(Arc::as_ref)
    }

    /// Returns the hostname of a node for messages to users, or its id if the hostname is not known.
    pub fn node_name(&self, id: NodeId) -> String {
        let description = self.node(id).and_then(|node| node.description.as_ref());
        let hostname = description.map(|known| known.hostname.clone());
        let known = hostname.filter(|name| !name.is_empty());
        known.unwrap_or_else(|| id.to_string())
    }

    /// Returns whether a node has reported that its disk is nearly full.
    pub fn has_disk_pressure(&self, id: NodeId) -> bool {
        self.node(id).is_some_and(|node| node.has_disk_pressure())
    }

    /// All nodes, ordered by id.
    pub fn nodes(&self) -> impl ExactSizeIterator<Item = &Arc<Node>> {
        self.all()
    }

    /// The other nodes as a ring in the order of their ids, which begins after `id`.
    pub(crate) fn nodes_around(&self, id: NodeId) -> impl DoubleEndedIterator<Item = &Arc<Node>> {
        self.around::<Node>(id)
    }

    /// The nodes that are recorded as members of the raft group, ordered by id.
    pub fn manager_nodes(&self) -> impl Iterator<Item = &Arc<Node>> {
        self.index.managers.iter().filter_map(|id| self.node(*id))
    }

    /// Returns a service, even if its removal was requested.
    pub fn service(&self, id: ServiceId) -> Option<&Arc<Service>> {
        self.find(id)
    }

    /// All services, ordered by id, including those whose removal was requested.
    pub fn services(&self) -> impl ExactSizeIterator<Item = &Arc<Service>> {
        self.all()
    }

    /// Services with a writable volume or bind mount, whose removal was requested.
    pub(crate) fn removed_writers(&self) -> impl Iterator<Item = ServiceId> {
        self.index.removed_writers.iter().copied()
    }

    /// Removed services whose tasks keep running until other services have stopped.
    pub(crate) fn services_stopping_later(&self) -> impl Iterator<Item = &Arc<Service>> {
        let ids = self.index.stopping_later.iter();
        ids.filter_map(|id| self.service(*id))
    }

    /// Services whose endpoint may lack a virtual IP address or a port.
    pub fn services_incomplete(&self) -> impl Iterator<Item = ServiceId> {
        self.index.incomplete.iter().copied()
    }

    /// Returns the service with this name. Ignores services whose removal was requested.
    pub fn service_by_name(&self, name: &str) -> Option<&Arc<Service>> {
        self.find(*index::find_name(&self.index.service_names, name)?)
    }

    pub fn task(&self, id: TaskId) -> Option<&Arc<Task>> {
        self.tasks.get(&id)
    }

    /// Returns the name of a task and of its node for messages to users, such as `web.2 on node w1`.
    pub fn place(&self, task: &Task) -> String {
        let name = match task.slot {
            0 => task.service_name.to_string(),
            slot => format!("{}.{slot}", task.service_name),
        };
        match task.node_id {
            Some(node) => format!("{name} on node {}", self.node_name(node)),
            None => name,
        }
    }

    /// All tasks, ordered by id.
    pub fn tasks(&self) -> impl ExactSizeIterator<Item = &Arc<Task>> {
        self.tasks.values()
    }

    pub fn task_count(&self) -> usize {
        self.tasks.len()
    }

    /// The tasks of a service, ordered by slot.
    pub fn tasks_of_service(&self, id: ServiceId) -> impl Iterator<Item = &Arc<Task>> {
        let range = (id, 0, TaskId::from_bits(0))..=(id, u64::MAX, TaskId::from_bits(u128::MAX));
        self.index
            .by_slot
            .range(range)
            .filter_map(|(_, _, task)| self.tasks.get(task))
    }

    /// The tasks in one slot of a replicated service, including terminated ones.
    pub fn tasks_of_slot(&self, id: ServiceId, slot: u64) -> impl Iterator<Item = &Arc<Task>> {
        let range = (id, slot, TaskId::from_bits(0))..=(id, slot, TaskId::from_bits(u128::MAX));
        self.index
            .by_slot
            .range(range)
            .filter_map(|(_, _, task)| self.tasks.get(task))
    }

    /// The tasks assigned to a node, ordered by service, including terminated ones.
    pub fn tasks_of_node(&self, id: NodeId) -> impl Iterator<Item = &Arc<Task>> {
        let range = (id, ServiceId::from_bits(0), TaskId::from_bits(0))
            ..=(
                id,
                ServiceId::from_bits(u128::MAX),
                TaskId::from_bits(u128::MAX),
            );
        self.index
            .by_node
            .range(range)
            .filter_map(|(_, _, task)| self.tasks.get(task))
    }

    /// The tasks of a service that are assigned to a node, including terminated ones.
    pub fn tasks_of_service_on(
        &self,
        service: ServiceId,
        node: NodeId,
    ) -> impl Iterator<Item = &Arc<Task>> {
        let range =
            (node, service, TaskId::from_bits(0))..=(node, service, TaskId::from_bits(u128::MAX));
        self.index
            .by_node
            .range(range)
            .filter_map(|(_, _, task)| self.tasks.get(task))
    }

    /// Tasks that wait for their addresses, ordered by service.
    pub fn tasks_unallocated(&self) -> impl Iterator<Item = (ServiceId, TaskId)> {
        self.index.unallocated.pairs()
    }

    /// Tasks of one service that wait for their addresses.
    pub fn tasks_unallocated_of(&self, id: ServiceId) -> impl Iterator<Item = TaskId> {
        self.index.unallocated.of(id)
    }

    /// Tasks that have their addresses and wait for a node: service, spec version and task, in this
    /// order.
    pub fn tasks_unassigned(&self) -> impl Iterator<Item = (ServiceId, u64, TaskId)> {
        self.index.unassigned.iter().copied()
    }

    /// Tasks of one service that have their addresses and wait for a node.
    pub fn tasks_unassigned_of(
        &self,
        id: ServiceId,
    ) -> impl Iterator<Item = (ServiceId, u64, TaskId)> {
        let range = (id, 0, TaskId::from_bits(0))..=(id, u64::MAX, TaskId::from_bits(u128::MAX));
        self.index.unassigned.range(range).copied()
    }

    /// Tasks on a network that have not terminated.
    pub fn tasks_on_network(&self, id: NetworkId) -> impl Iterator<Item = &Arc<Task>> {
        let ids = self.index.network_tasks.of(id);
        ids.filter_map(|id| self.task(id))
    }

    /// Nodes that run a task on the network or have an attached container there.
    pub fn nodes_on_network(&self, id: NetworkId) -> impl Iterator<Item = NodeId> {
        let range = (id, NodeId::from_bits(0))..=(id, NodeId::from_bits(u128::MAX));
        self.index
            .network_nodes
            .range(range)
            .map(|((_, node), _)| *node)
    }

    /// Nodes that use the network: those of [`Self::nodes_on_network`], and then the routers of the routing
    /// mesh if this is its network. A node that is both comes twice.
    pub fn network_members(&self, id: NetworkId) -> impl Iterator<Item = NodeId> {
        let is_ingress = self.network(id).is_some_and(|network| network.spec.ingress);
        let routers = self.nodes().take_while(move |_| is_ingress);
        let routers = routers.filter(|node| node.ingress_address.is_some());
        self.nodes_on_network(id).chain(routers.map(|node| node.id))
    }

    /// Returns whether the node runs a task on the network or has an attached container there.
    pub fn is_node_on_network(&self, node: NodeId, network: NetworkId) -> bool {
        self.index.network_nodes.contains_key(&(network, node))
    }

    /// Services that request a network or have an address on it, including those whose removal was
    /// requested.
    pub fn services_on_network(&self, id: NetworkId) -> impl Iterator<Item = &Arc<Service>> {
        let ids = self.index.network_services.of(id);
        ids.filter_map(|id| self.service(id))
    }

    /// Returns the connection of a plain container to a cluster network.
    pub fn attachment(&self, id: AttachmentId) -> Option<&Arc<Attachment>> {
        self.find(id)
    }

    /// All attachments, ordered by id.
    pub fn attachments(&self) -> impl ExactSizeIterator<Item = &Arc<Attachment>> {
        self.all()
    }

    pub fn attachments_of_node(&self, id: NodeId) -> impl Iterator<Item = &Arc<Attachment>> {
        let ids = self.index.node_attachments.of(id);
        ids.filter_map(|id| self.attachment(id))
    }

    pub fn attachments_on_network(&self, id: NetworkId) -> impl Iterator<Item = &Arc<Attachment>> {
        let ids = self.index.network_attachments.of(id);
        ids.filter_map(|id| self.attachment(id))
    }

    /// Returns the attachment of a container to a network.
    pub fn attachment_of(
        &self,
        node: NodeId,
        network: NetworkId,
        container_id: &str,
    ) -> Option<&Arc<Attachment>> {
        let is_it = |attachment: &&Arc<Attachment>| {
            attachment.network == network && attachment.container_id == container_id
        };
        self.attachments_of_node(node).find(is_it)
    }

    /// Returns a network, even if its removal was requested.
    pub fn network(&self, id: NetworkId) -> Option<&Arc<Network>> {
        self.find(id)
    }

    /// All networks, ordered by id, including those whose removal was requested.
    pub fn networks(&self) -> impl ExactSizeIterator<Item = &Arc<Network>> {
        self.all()
    }

    /// Returns the network with this name. Ignores networks whose removal was requested.
    pub fn network_by_name(&self, name: &str) -> Option<&Arc<Network>> {
        self.find(*index::find_name(&self.index.network_names, name)?)
    }

    /// Returns the network of the routing mesh, even if its removal was requested; `None` if there
    /// is no such network.
    pub fn ingress_network(&self) -> Option<&Arc<Network>> {
        self.network(self.index.ingress?)
    }

    pub fn secret(&self, id: SecretId) -> Option<&Arc<Secret>> {
        self.find(id)
    }

    /// All secrets, ordered by id.
    pub fn secrets(&self) -> impl ExactSizeIterator<Item = &Arc<Secret>> {
        self.all()
    }

    pub fn secret_by_name(&self, name: &str) -> Option<&Arc<Secret>> {
        self.find(*index::find_name(&self.index.secret_names, name)?)
    }

    /// Services whose current spec uses a secret. Ignores services whose removal was requested.
    pub fn services_using_secret(&self, id: SecretId) -> impl Iterator<Item = &Arc<Service>> {
        let ids = self.index.secret_users.of(id);
        ids.filter_map(|id| self.service(id))
    }

    pub fn config(&self, id: ConfigId) -> Option<&Arc<Config>> {
        self.find(id)
    }

    /// All configs, ordered by id.
    pub fn configs(&self) -> impl ExactSizeIterator<Item = &Arc<Config>> {
        self.all()
    }

    pub fn config_by_name(&self, name: &str) -> Option<&Arc<Config>> {
        self.find(*index::find_name(&self.index.config_names, name)?)
    }

    /// Services whose current spec uses a config. Ignores services whose removal was requested.
    pub fn services_using_config(&self, id: ConfigId) -> impl Iterator<Item = &Arc<Service>> {
        let ids = self.index.config_users.of(id);
        ids.filter_map(|id| self.service(id))
    }

    /// Returns the service that publishes a port on the routing mesh.
    pub fn port_owner(&self, protocol: Protocol, port: u16) -> Option<ServiceId> {
        self.index.ports.get(&(protocol, port)).copied()
    }

    /// Published ports on the routing mesh from `port` upwards, in ascending order.
    pub fn ports_from(&self, protocol: Protocol, port: u16) -> impl Iterator<Item = u16> {
        let range = (
            Bound::Included((protocol, port)),
            Bound::Included((protocol, u16::MAX)),
        );
        self.index.ports.range(range).map(|((_, port), _)| *port)
    }

    /// Returns whether any service has a published port or a route on the routing mesh.
    pub fn is_mesh_needed(&self) -> bool {
        !self.index.ports.is_empty() || self.has_routes()
    }

    /// Returns the network with this VXLAN identifier.
    pub fn vni_owner(&self, vni: u32) -> Option<NetworkId> {
        self.index.vnis.get(&vni).copied()
    }

    /// Addresses in use on a network; `None` if the network has no subnet.
    pub(crate) fn addresses(&self, id: NetworkId) -> Option<&AddressSpace> {
        self.index.spaces.get(&id)
    }

    /// Returns whether an address of a network is in use or reserved.
    pub fn is_address_taken(&self, id: NetworkId, addr: Ipv4Addr) -> bool {
        self.index
            .spaces
            .get(&id)
            .is_some_and(|space| space.contains(addr))
    }

    /// Resources in use on a node; `None` if no task is using any.
    pub fn node_usage(&self, id: NodeId) -> Option<&Arc<NodeUsage>> {
        self.index.usage.get(&id)
    }

    /// Number of running and failed tasks of a service on each node. Nodes without such tasks are
    /// left out.
    pub(crate) fn placement_of(
        &self,
        id: ServiceId,
    ) -> impl Iterator<Item = (NodeId, &PlacementCount)> {
        let range = (id, NodeId::from_bits(0))..=(id, NodeId::from_bits(u128::MAX));
        self.index
            .placement
            .range(range)
            .map(|((_, node), count)| (*node, count))
    }

    /// Returns the changes after `version`, oldest first. Returns `None` if the change log does not
    /// reach back to this version, or if the store has not reached it yet; callers then have to
    /// check everything.
    pub fn changes_since(&self, version: u64) -> Option<Vec<&Event>> {
        if version > self.version {
            return None;
        }

        self.log.since(version)
    }

    /// Returns the latest changes, as far as this manager remembers them, the oldest first.
    pub fn recent_changes(&self) -> impl Iterator<Item = Event> + use<> {
        self.log.oldest_first()
    }

    /// Returns the earlier states of an object that the store remembers, the newest first.
    pub(crate) fn history(&self, key: ObjectKey) -> impl Iterator<Item = &Object> {
        let events = self.log.newest_first();
        let earlier = events.filter_map(|event| event.before.as_ref());
        earlier.filter(move |object| object.key() == key)
    }

    /// The last port that was allocated automatically. The search for the next one continues there.
    pub(crate) const fn port_cursor(&self) -> u16 {
        self.index.port_cursor
    }

    /// The last allocated VXLAN identifier. The search for the next one continues there.
    pub(crate) const fn vni_cursor(&self) -> u32 {
        self.index.vni_cursor
    }

    /// Start address of the last allocated subnet. The search for the next one continues there.
    pub(crate) const fn subnet_cursor(&self) -> u32 {
        self.index.subnet_cursor
    }
}
