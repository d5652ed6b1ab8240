//! Converts objects of the store into the records that nodes receive.

use std::collections::{BTreeMap, BTreeSet};
use std::net::Ipv4Addr;
use std::sync::Arc;

use shoal_proto::assignment::{
    AssignmentItem, EndpointOwner, EndpointRecord, FormerOwner, NetworkRecord, PublishedRecord,
    ServiceRecord,
};
use shoal_proto::flaw::Flaw;
use shoal_proto::id::{NetworkId, NodeId, ServiceId};
use shoal_proto::network::encryption::PeerRecord;
use shoal_proto::object::host_network::overlay_overhead;
use shoal_proto::object::template::Values;
use shoal_proto::object::{Attachment, Network, Node, NodeState, Service, Task, TaskState};
use shoal_proto::spec::{PortConfig, PublishMode};

use super::backends::Backends;
use crate::network::allocator::former_networks;
use crate::network::encryption::ring::takes_part;
use crate::network::encryption::tunnel_of;
use crate::network::hosts::{answers_probes, data_address};
use crate::slot::restraint::restraint;
use crate::store::Store;

/// Number of digits in the short id of a container.
const SHORT_ID: usize = 12;
/// The kernel refuses longer host names.
const LONGEST_HOSTNAME: usize = 64;

/// Returns whether the task is in the assignment set of its node. A terminated task stays in the
/// set until it is deleted. An orphaned task is not in the set, so that its node deletes the
/// container when it connects again.
pub(super) fn is_assigned(task: &Task) -> bool {
    task.node_id.is_some() && task.is_placed() && task.status.state != TaskState::Orphaned
}

/// Returns a task as its node has to see it. The node may return before the leader has decided about a task on
/// standby. With the desired state `READY`, the agents of all releases leave its container as it is.
pub(super) fn task(store: &Store, task: &Arc<Task>) -> Arc<Task> {
    let mut task = Arc::clone(task);
    if let Some(found) = restraint(store, &task) {
        Arc::make_mut(&mut task).restraint = Some(found);
    }
    if task.is_on_standby {
        Arc::make_mut(&mut task).desired_state = TaskState::Ready;
    }
    task
}

/// Returns whether both versions of a task are equal for the agent. The status is ignored, because
/// it comes from the agent.
pub(super) fn is_same_assignment(old: &Task, new: &Task) -> bool {
    old.node_id == new.node_id
        && old.desired_state == new.desired_state
        && old.is_on_standby == new.is_on_standby
        && old.networks == new.networks
        && old.ports == new.ports
        && old.not_before == new.not_before
        && old.spec_version == new.spec_version
        && (Arc::ptr_eq(&old.spec, &new.spec) || old.spec == new.spec)
        && old.service_name == new.service_name
}

fn is_reachable(node: &Node) -> bool {
    !matches!(node.status.state, NodeState::Down | NodeState::Disconnected)
}

/// Returns whether a node changed in a way that affects other nodes.
pub(super) fn is_other_place(old: &Node, new: &Node) -> bool {
    let hostname = |node: &Node| {
        node.description
            .as_ref()
            .map(|known| known.hostname.clone())
    };
    let level = |node: &Node| node.description.as_ref().map(|known| known.level);
    data_address(old) != data_address(new)
        || answers_probes(old) != answers_probes(new)
        || hostname(old) != hostname(new)
        || is_reachable(old) != is_reachable(new)
        || old.status.is_responsive() != new.status.is_responsive()
        || old.status.silent != new.status.silent
        || old.ingress_address != new.ingress_address
        || old.tunnel != new.tunnel
        || old.reported_after != new.reported_after
        || takes_part(old) != takes_part(new)
        || level(old) != level(new)
}

/// Returns the record of a network for one node.
pub(super) fn network(store: &Store, id: NetworkId, node: NodeId) -> Option<AssignmentItem> {
    let network = store.network(id)?;
    let spec = &network.spec;
    let mtu = spec
        .driver_options
        .get("com.docker.network.driver.mtu")
        .and_then(|mtu| mtu.parse::<u32>().ok());
    let tunnel = tunnel_of(store, id);
    let underlay = store.node(node).and_then(|node| data_address(node));
    let underlay = underlay.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    let overhead = match spec.mtu_is_of_path {
        true => overlay_overhead(underlay, tunnel.is_some()),
        false => 0,
    };
    let subnets = network.subnets();
    let own_address = store.node(node).and_then(|node| node.ingress_address);
    Some(AssignmentItem::Network(NetworkRecord {
        id,
        name: spec.name.clone(),
        driver: spec.driver.clone(),
        node_local: spec.node_local.is_some().then(|| Box::new(spec.clone())),
        subnet: subnets.map(|all| all.first.subnet),
        gateway: subnets.map(|all| all.first.gateway),
        further_subnets: subnets.map_or_else(Vec::new, |all| all.further.to_vec()),
        ipv6_subnet: subnets.and_then(|all| all.ipv6),
        vni: network
            .allocation
            .as_ref()
            .map_or(0, |allocation| allocation.vni),
        mtu: mtu.unwrap_or(0).saturating_sub(overhead),
        path_mtu: network.allocation.as_ref().and_then(|known| known.path_mtu),
        tunnel,
        internal: spec.internal,
        ingress: spec.ingress,
        attachable: spec.attachable,
        node_address: own_address.filter(|_| spec.ingress),
        former_owners: former_owners(store, network),
    }))
}

fn former_owners(store: &Store, network: &Network) -> Vec<FormerOwner> {
    let mut owners = Vec::new();
    for (node, addresses) in network.allocation.iter().flat_map(|one| &one.reclaimed) {
        let sender = store
            .node(*node)
            .and_then(|node| match tunnel_of(store, network.id) {
                Some(_) => node.tunnel.map(|end| end.address.into()),
                None => data_address(node),
            });
        let owner = |(task, addr): &(shoal_proto::id::TaskId, Ipv4Addr)| {
            Some(FormerOwner {
                task: *task,
                addr: *addr,
                node: *node,
                sender: sender?,
            })
        };
        owners.extend(addresses.iter().filter_map(owner));
    }
    owners
}

/// Returns the records of a network that are equal for all nodes.
pub(super) fn contents(store: &Store, id: NetworkId) -> Vec<AssignmentItem> {
    let mut backends = Backends::of(store);
    let mut items: Vec<AssignmentItem> = store
        .tasks_on_network(id)
        .filter_map(|task| task_endpoint(&mut backends, task, id))
        .collect();
    let of_tasks = store.tasks_on_network(id).map(|task| task.service_id);
    let named = store.services_on_network(id).map(|known| known.id);
    for known in BTreeSet::from_iter(named.chain(of_tasks)) {
        items.extend(service(store, known).remove(&id));
    }
    items.extend(
        store
            .attachments_on_network(id)
            .filter(|attachment| attachment.has_address())
            .map(|attachment| attachment_endpoint(store, attachment)),
    );
    if store
        .network(id)
        .is_some_and(|network| network.spec.ingress)
    {
        items.extend(
            store
                .nodes()
                .filter_map(|node| node_endpoint(store, node, id)),
        );
        items.extend(store.services().filter_map(|known| published(known)));
    }
    if tunnel_of(store, id).is_some() {
        let nodes = super::members(store, id).into_iter();
        items.extend(nodes.filter_map(|node| peer(store, id, node)));
    }

    items
}

/// Returns a node's end of the tunnel, if the node is on this encrypted network.
pub(super) fn peer(store: &Store, network: NetworkId, id: NodeId) -> Option<AssignmentItem> {
    tunnel_of(store, network)?;
    let node = store.node(id)?;
    let is_on_mesh = node.ingress_address.is_some() && store.network(network)?.spec.ingress;
    if !is_on_mesh && !store.is_node_on_network(id, network) {
        return None;
    }

    Some(AssignmentItem::Peer(PeerRecord {
        network,
        node: id,
        node_addr: data_address(node)?,
        end: node.tunnel?,
    }))
}

pub(super) fn task_endpoint(
    backends: &mut Backends<'_>,
    task: &Task,
    network: NetworkId,
) -> Option<AssignmentItem> {
    if !task.is_on_node() {
        return None;
    }

    let addr = task
        .networks
        .iter()
        .find(|attachment| attachment.network == network)?
        .addr?
        .addr();
    let store = backends.store;
    // A task only answers on the routing mesh, so no node needs it there before it gets traffic.
    if task.status.state < TaskState::Running && store.network(network)?.spec.ingress {
        return None;
    }

    let id = task.node_id?;
    let node = store.node(id);
    let is_given_up = !task.is_runnable();
    let is_up = node.is_some_and(|node| is_reachable(node));
    let is_last_resort = backends.is_last_resort(task, network);
    let is_wanted =
        is_last_resort || is_up && (!is_given_up || backends.keeps_delayed(task, network));
    let serving = task.status.can_serve() && (is_wanted || Flaw::DeadBackends.is_planted());
    // The task's own names stay, because no other task could answer for them.
    let is_avoided = node.is_some_and(|node| node.status.is_suspect())
        && backends.has_responsive(task.service_id, network);
    // Programs pass their host name to others as an address, and the members of a database do so before they are
    // healthy. The short id is the default host name.
    let is_started = is_wanted && task.status.state >= TaskState::Starting;
    let container = task.status.container.as_ref().filter(|_| is_started);
    let short_id = container.and_then(|container| container.container_id.get(..SHORT_ID));
    let hostname = node
        .filter(|_| is_started)
        .and_then(|node| hostname(task, node));
    // A host name that equals a name of the service counts only while the service has no task that answers.
    let hostname = hostname.filter(|name| {
        let aliases = task.spec.networks.iter().flat_map(|one| &one.aliases);
        let mut taken = aliases.map(String::as_str).chain([&*task.service_name]);
        !taken.any(|taken| taken.eq_ignore_ascii_case(name))
            || !backends.has_responsive(task.service_id, network)
    });
    let service = store.service(task.service_id);
    let listed_early = is_started
        && !is_avoided
        && task.status.state == TaskState::Starting
        && service.is_some_and(|service| service.spec.lists_starting_tasks);
    Some(AssignmentItem::Endpoint(EndpointRecord {
        network,
        owner: EndpointOwner::Task(task.id),
        addr,
        node: id,
        node_addr: node.and_then(|node| data_address(node)),
        answers_probes: node.is_some_and(|node| answers_probes(node)),
        service: Some(task.service_id),
        name: task.name(),
        aliases: short_id
            .map(str::to_owned)
            .into_iter()
            .chain(hostname)
            .collect(),
        serving: serving && !is_avoided && task.status.exit_code().is_none(),
        listed_early,
        lost: is_given_up && !is_up && !is_last_resort,
        former_ports: former_ports(store, task, network),
    }))
}

/// Returns the task's ports on the routing mesh that the service now leads to another target, or in another way.
fn former_ports(store: &Store, task: &Task, network: NetworkId) -> Vec<PortConfig> {
    if task.ports.is_empty() || !store.network(network).is_some_and(|one| one.spec.ingress) {
        return Vec::new();
    }

    let service = store.service(task.service_id);
    let present = service.map_or(&[][..], |service| &service.endpoint.ports);
    let has_way_back = task.ports.iter().any(|own| own.keeps_client_address);
    let former = |port: &PortConfig| {
        let key = |port: &PortConfig| (port.mode, port.protocol, port.published);
        let own = task.ports.iter().find(|own| key(own) == key(port));
        // A port that is newer than the task leads to the task, too.
        let own = own.cloned().unwrap_or_else(|| PortConfig {
            keeps_client_address: port.keeps_client_address && has_way_back,
            ..port.clone()
        });
        let way = |port: &PortConfig| (port.target, port.keeps_client_address);
        (port.mode == PublishMode::Ingress && way(&own) != way(port)).then_some(own)
    };
    present.iter().filter_map(former).collect()
}

/// Returns the host name that the service gives the container of a task.
fn hostname(task: &Task, node: &Node) -> Option<String> {
    let description = node.description.as_ref()?;
    let values = Values {
        task,
        node_id: node.id,
        node_hostname: &description.hostname,
        architecture: &description.platform.architecture,
        os: &description.platform.os,
    };
    let name = values.expand(&task.spec.container.hostname).ok()?;

    (1..=LONGEST_HOSTNAME).contains(&name.len()).then_some(name)
}

pub(super) fn attachment_endpoint(store: &Store, attachment: &Attachment) -> AssignmentItem {
    let node = store.node(attachment.node_id);
    // Containers on other nodes may have the same aliases, and take over.
    let aliases = match node.is_some_and(|node| is_reachable(node)) {
        true => attachment.aliases.clone(),
        false => Vec::new(),
    };
    let owner = EndpointOwner::Attachment(attachment.id);
    let addr = attachment.addr.addr();
    AssignmentItem::Endpoint(EndpointRecord {
        node_addr: node.and_then(|node| data_address(node)),
        answers_probes: node.is_some_and(|node| answers_probes(node)),
        name: attachment.name.clone(),
        aliases,
        ..EndpointRecord::new(attachment.network, owner, addr, attachment.node_id)
    })
}

/// Returns the endpoint of a node on the routing mesh.
pub(super) fn node_endpoint(
    store: &Store,
    node: &Node,
    network: NetworkId,
) -> Option<AssignmentItem> {
    if !store
        .network(network)
        .is_some_and(|network| network.spec.ingress)
    {
        return None;
    }

    let owner = EndpointOwner::Node(node.id);
    Some(AssignmentItem::Endpoint(EndpointRecord {
        node_addr: data_address(node),
        answers_probes: answers_probes(node),
        ..EndpointRecord::new(network, owner, node.ingress_address?, node.id)
    }))
}

/// Returns the names and the virtual IP address of a service on each of its networks. The names of old tasks
/// stay until an update has replaced them.
pub(super) fn service(store: &Store, id: ServiceId) -> BTreeMap<NetworkId, AssignmentItem> {
    let is_needed = |one: &&Arc<Service>| !one.pending_delete || !one.stops_after.is_empty();
    let Some(service) = store.service(id).filter(is_needed) else {
        return BTreeMap::new();
    };

    let virtual_ips = &service.endpoint.virtual_ips;
    let mut aliases: BTreeMap<NetworkId, Vec<String>> = BTreeMap::new();
    aliases.extend(virtual_ips.iter().map(|vip| (vip.network, Vec::new())));
    let present = service.spec.task.networks.iter();
    for attachment in present.chain(former_networks(store, service)) {
        let known = aliases.entry(attachment.target).or_default();
        for alias in &attachment.aliases {
            if !known.contains(alias) {
                known.push(alias.clone());
            }
        }
    }

    let records = aliases.into_iter().map(|(network, aliases)| {
        let vip = virtual_ips.iter().find(|vip| vip.network == network);
        let record = ServiceRecord {
            network,
            service: id,
            name: service.spec.name.clone(),
            aliases,
            mode: service.spec.endpoint.mode,
            virtual_ip: vip.map(|vip| vip.addr),
        };
        (network, AssignmentItem::Service(record))
    });
    records.collect()
}

/// Returns the ports that a service publishes on the routing mesh.
pub(super) fn published(service: &Service) -> Option<AssignmentItem> {
    let on_mesh = |port: &&PortConfig| port.mode == PublishMode::Ingress && port.published != 0;
    let ports: Vec<PortConfig> = service
        .endpoint
        .ports
        .iter()
        .filter(on_mesh)
        .cloned()
        .collect();
    if service.pending_delete || ports.is_empty() {
        return None;
    }

    let (ports, scoped_ports) = ports.into_iter().partition(|port| port.scopes.is_empty());
    Some(AssignmentItem::Published(PublishedRecord {
        service: service.id,
        ports,
        scoped_ports,
    }))
}
