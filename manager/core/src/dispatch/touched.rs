//! Finds out which objects changed between two versions of the store, and what this means for the
//! contents of networks.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::assignment::AssignmentItem;
use shoal_proto::id::{
    AttachmentId, ConfigId, NetworkId, NodeId, SecretId, ServiceId, TaskId, VolumeId,
};
use shoal_proto::object::Task;

use super::backends::{Backends, is_responsive};
use super::{Items, own_facts, record};
use crate::network::allocator::has_former_networks;
use crate::network::encryption::{self, tunnel_of};
use crate::store::change::Object;
use crate::store::{Event, Store};

/// Objects that changed between two versions of the store.
#[derive(Default)]
pub(super) struct Touched<'a> {
    /// The first and the last version of each task whose assignment has changed.
    pub(super) versions: BTreeMap<TaskId, [Option<&'a Arc<Task>>; 2]>,
    /// Tasks whose endpoints may have changed.
    pub(super) tasks: BTreeSet<TaskId>,
    /// Nodes whose address, reachability or address on the routing mesh changed.
    pub(super) nodes: BTreeSet<NodeId>,
    /// Nodes that may need other networks, secrets or configs.
    pub(super) populations: BTreeSet<NodeId>,
    pub(super) services: BTreeSet<ServiceId>,
    pub(super) networks: BTreeSet<NetworkId>,
    pub(super) secrets: BTreeSet<SecretId>,
    pub(super) configs: BTreeSet<ConfigId>,
    pub(super) attachments: BTreeSet<AttachmentId>,
    pub(super) volumes: BTreeSet<VolumeId>,
}

impl<'a> Touched<'a> {
    pub(super) fn event(&mut self, event: &'a Event) {
        let Event { before, after, .. } = event;
        match before.as_ref().or(after.as_ref()) {
            Some(Object::Task(task)) => self.task(task.id, before.as_ref(), after.as_ref()),
            Some(Object::Node(node)) => {
                let changed = match (before, after) {
                    (Some(Object::Node(old)), Some(Object::Node(new))) => {
                        record::is_other_place(old, new)
                    }
                    _ => true,
                };
                if changed {
                    self.nodes.insert(node.id);
                }
            }
            Some(Object::Service(service)) => {
                self.services.insert(service.id);
            }
            Some(Object::Volume(volume)) => {
                self.volumes.insert(volume.id);
            }
            Some(Object::Network(network)) => {
                self.networks.insert(network.id);
            }
            // Only a task can make a node gain or lose a secret or config.
            Some(Object::Secret(_) | Object::Config(_)) if before.is_none() || after.is_none() => {}
            Some(Object::Secret(secret)) => {
                self.secrets.insert(secret.id);
            }
            Some(Object::Config(config)) => {
                self.configs.insert(config.id);
            }
            Some(Object::Attachment(attachment)) => {
                self.attachments.insert(attachment.id);

                // An existing attachment can change only its names. This does not affect which
                // networks the node needs.
                if before.is_none() || after.is_none() {
                    self.populations.insert(attachment.node_id);
                }
            }
            _ => {}
        }
    }

    fn task(&mut self, id: TaskId, before: Option<&'a Object>, after: Option<&'a Object>) {
        let [before, after] = [before, after].map(|object| match object {
            Some(Object::Task(task)) => Some(task),
            _ => None,
        });
        let is_news = before.zip(after).is_none_or(|(old, new)| {
            record::is_assigned(old) != record::is_assigned(new)
                || !record::is_same_assignment(old, new)
        });
        if is_news || self.versions.contains_key(&id) {
            self.versions.entry(id).or_insert([before, None])[1] = after;
        }

        let has_same_needs = before.zip(after).is_some_and(|(old, new)| {
            old.is_on_node() == new.is_on_node()
                && old.node_id == new.node_id
                && Arc::ptr_eq(&old.spec, &new.spec)
                && old.networks == new.networks
        });
        for task in before.into_iter().chain(after) {
            let container = &task.spec.container;
            let has_networks = !task.networks.is_empty();
            let has_files = !container.secrets.is_empty() || !container.configs.is_empty();
            if has_networks {
                self.tasks.insert(id);
            }
            if !has_same_needs && (has_networks || has_files) {
                self.populations.extend(task.node_id);
            }
        }
    }

    /// Adds the tasks of services with changed ports or DNS settings, on which their endpoints depend. Adds the
    /// services whose old tasks have ended, because these have kept their former names.
    pub(super) fn spread_services(&mut self, old: &Store, new: &Store) {
        for id in &self.tasks {
            let keeping = |store: &Store| {
                let task = store.task(*id)?;
                let service = store.service(task.service_id)?;
                has_former_networks(service, task).then_some(service.id)
            };
            let (before, after) = (keeping(old), keeping(new));
            self.services.extend(before.xor(after));
        }

        for id in &self.services {
            if let (Some(before), Some(after)) = (old.service(*id), new.service(*id))
                && (before.endpoint.ports != after.endpoint.ports
                    || before.spec.lists_starting_tasks != after.spec.lists_starting_tasks)
            {
                self.tasks
                    .extend(new.tasks_of_service(*id).map(|task| task.id));
            }
        }
    }

    /// Adds the tasks of services that have lost their last responsive backend, or got their first. The tasks on
    /// suspect nodes then enter or leave the load balancers.
    pub(super) fn spread_backends(&mut self, old: &Store, new: &Store) {
        let mut changed = BTreeSet::new();
        for id in &self.tasks {
            let [before, after] = [old, new].map(|store| {
                store
                    .task(*id)
                    .filter(|task| !task.networks.is_empty() && is_responsive(store, task))
            });
            if let Some(task) = before.xor(after) {
                changed.extend(
                    task.networks
                        .iter()
                        .map(|one| (task.service_id, one.network)),
                );
            }
        }

        for (service, network) in changed {
            let [before, after] =
                [old, new].map(|store| Backends::of(store).has_responsive(service, network));
            if before != after {
                self.tasks
                    .extend(new.tasks_of_service(service).map(|task| task.id));
            }
        }
    }

    /// Adds the encrypted networks if the port or the generation of the keys has changed.
    pub(super) fn spread_tunnel(&mut self, old: &Store, new: &Store) {
        if encryption::settings(old).tunnel != encryption::settings(new).tunnel {
            let all = new.networks().map(|network| network.id);
            self.networks
                .extend(all.filter(|id| tunnel_of(new, *id).is_some()));
        }
    }

    /// Adds the tasks and attachments of changed nodes, because their endpoints change with the
    /// node.
    pub(super) fn spread_nodes(&mut self, old: &Store, new: &Store) {
        for node in &self.nodes {
            if own_facts(old, *node) != own_facts(new, *node) {
                self.populations.insert(*node);
            }
            // A task that has left the node since has an event of its own.
            let tasks = new.tasks_of_node(*node);
            let connected = tasks.filter(|task| task.is_on_node() && !task.networks.is_empty());
            self.tasks.extend(connected.map(|task| task.id));
            for store in [old, new] {
                self.attachments.extend(
                    store
                        .attachments_of_node(*node)
                        .map(|attachment| attachment.id),
                );
            }
        }
    }
}

/// Returns the changed contents of each network.
pub(super) fn network_items(
    old: &Store,
    new: &Store,
    touched: &Touched<'_>,
) -> BTreeMap<NetworkId, Items> {
    let mut changed: BTreeMap<NetworkId, Items> = BTreeMap::new();
    let mut compare =
        |network: NetworkId, before: Option<AssignmentItem>, after: Option<AssignmentItem>| {
            if before != after
                && let Some(key) = after.as_ref().or(before.as_ref()).map(AssignmentItem::key)
            {
                changed.entry(network).or_default().insert(key, after);
            }
        };
    // Nodes that may have entered or left an encrypted network, or have another end of the tunnel.
    let mut peers: BTreeSet<(NetworkId, NodeId)> = BTreeSet::new();
    let mut old_backends = Backends::of(old);
    let mut new_backends = Backends::of(new);
    for id in &touched.tasks {
        let versions = [old, new].into_iter().filter_map(|store| store.task(*id));
        let networks = versions
            .flat_map(|task| &task.networks)
            .map(|one| one.network);
        for network in BTreeSet::from_iter(networks) {
            let item = |backends: &mut Backends<'_>| {
                let task = backends.store.task(*id)?;
                record::task_endpoint(backends, task, network)
            };
            compare(network, item(&mut old_backends), item(&mut new_backends));
            if tunnel_of(new, network).is_some() {
                let nodes = [old, new].map(|store| store.task(*id)?.node_id);
                peers.extend(nodes.into_iter().flatten().map(|node| (network, node)));
            }
        }
    }

    for id in &touched.attachments {
        let Some(attachment) = new.attachment(*id).or(old.attachment(*id)) else {
            continue;
        };
        let item = |store: &Store| {
            store
                .attachment(*id)
                .filter(|found| found.has_address())
                .map(|found| record::attachment_endpoint(store, found))
        };
        compare(attachment.network, item(old), item(new));
        peers.insert((attachment.network, attachment.node_id));
    }

    let ingress: BTreeSet<NetworkId> = [old, new]
        .into_iter()
        .filter_map(|store| store.ingress_network().map(|network| network.id))
        .collect();
    for id in &touched.nodes {
        for network in &ingress {
            let item = |store: &Store| {
                store
                    .node(*id)
                    .and_then(|node| record::node_endpoint(store, node, *network))
            };
            compare(*network, item(old), item(new));
            peers.insert((*network, *id));
        }
    }

    for (network, node) in peers {
        let item = |store| record::peer(store, network, node);
        compare(network, item(old), item(new));
    }

    for id in &touched.services {
        let (mut before, mut after) = (record::service(old, *id), record::service(new, *id));
        for network in BTreeSet::from_iter(before.keys().chain(after.keys()).copied()) {
            compare(network, before.remove(&network), after.remove(&network));
        }

        for network in &ingress {
            let item = |store: &Store| {
                store
                    .service(*id)
                    .and_then(|service| record::published(service))
            };
            compare(*network, item(old), item(new));
        }
    }

    changed
}
