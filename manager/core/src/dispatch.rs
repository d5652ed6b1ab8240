//! Computes the data that each node needs: its tasks, and only those secrets, configs and networks
//! that these tasks use.
//!
//! ## Design notes
//! A session stores only its sequence number, not the data that was sent, because the data of a
//! node can be computed from any version of the store. To find the changes for a node, the hub
//! computes the data of the changed objects from the old and from the new version, and compares the
//! results. A changed endpoint is built and encoded once, and the messages to all nodes on its network
//! share the bytes ([`message`]). The complete data of a node is compared only if it gets or loses a task with a
//! network, secret or config. So the cost of a change grows with the number of nodes that need it.
//!
//! When many nodes connect at the same time, each needs the contents of its networks. The hub keeps them
//! encoded ([`contents`]).
//!
//! A task stays in the data of its node until the task is deleted, even after it terminated,
//! because the agent keeps the container and its logs for that time. A status is not sent back to
//! the node that reported it.

mod backends;
mod contents;
mod message;
mod record;
mod restraints;
mod routes;
#[cfg(test)]
mod tests;
mod touched;
mod volumes;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::assignment::{AssignmentItem, AssignmentKey, AssignmentSet};
use shoal_proto::id::{AttachmentId, ConfigId, NetworkId, NodeId, SecretId, TaskId};
use shoal_proto::object::Task;

use crate::dispatch::contents::Contents;
use crate::dispatch::message::Shared;
use crate::dispatch::touched::{Touched, network_items};
use crate::network::encryption::{self, ring};
use crate::slot::restraint::restraint;
use crate::store::{Event, Store};

pub use crate::dispatch::message::Message;
pub use routes::dashboard_nodes;

/// Returns the complete assignment set of a node, with sequence number 0. The session sets the
/// number.
#[cfg(test)]
pub(crate) fn full(store: &Store, node: NodeId) -> AssignmentSet {
    let (mut set, networks) = own_data(store, node);
    for network in networks {
        set.put.extend(record::contents(store, network));
    }

    set
}

/// Returns the complete assignment set of a node without the contents of its networks, and these
/// networks.
fn own_data(store: &Store, node: NodeId) -> (AssignmentSet, BTreeSet<NetworkId>) {
    let mut put: Vec<AssignmentItem> = Vec::new();
    let tasks = store
        .tasks_of_node(node)
        .filter(|task| record::is_assigned(task));
    put.extend(
        tasks
            .map(|task| record::task(store, task))
            .map(AssignmentItem::Task),
    );
    put.extend(
        store
            .attachments_of_node(node)
            .cloned()
            .map(AssignmentItem::Attachment),
    );
    put.extend(crate::volumes::records(store, node).map(AssignmentItem::Volume));
    put.extend(routes::records(store, node));
    put.extend(ring::record(store, node));
    let needs = Needs::of(store, node);
    put.extend(
        needs
            .secrets
            .iter()
            .filter_map(|id| store.secret(*id))
            .cloned()
            .map(AssignmentItem::Secret),
    );
    put.extend(
        needs
            .configs
            .iter()
            .filter_map(|id| store.config(*id))
            .cloned()
            .map(AssignmentItem::Config),
    );
    for network in &needs.networks {
        put.extend(record::network(store, *network, node));
    }

    let set = AssignmentSet {
        complete: true,
        sequence: 0,
        version: store.version(),
        put,
        remove: Vec::new(),
    };
    (set, needs.networks)
}

/// Objects that the tasks of a node use.
#[derive(Debug, Default, PartialEq, Eq)]
struct Needs {
    secrets: BTreeSet<SecretId>,
    configs: BTreeSet<ConfigId>,
    networks: BTreeSet<NetworkId>,
}

impl Needs {
    fn of(store: &Store, node: NodeId) -> Self {
        let mut needs = Self::default();
        for task in store.tasks_of_node(node).filter(|task| task.is_on_node()) {
            needs
                .secrets
                .extend(task.spec.container.secrets.iter().map(|secret| secret.id));
            needs
                .configs
                .extend(task.spec.container.configs.iter().map(|config| config.id));
            needs
                .networks
                .extend(task.networks.iter().map(|attachment| attachment.network));
        }

        needs.networks.extend(
            store
                .attachments_of_node(node)
                .map(|attachment| attachment.network),
        );
        if store
            .node(node)
            .is_some_and(|node| node.ingress_address.is_some())
        {
            needs
                .networks
                .extend(store.ingress_network().map(|network| network.id));
        }

        needs
    }
}

/// Follows the store for all sessions of one manager, and computes the messages to the nodes.
#[derive(Debug, Default)]
pub struct Hub {
    store: Store,
    sequences: BTreeMap<NodeId, u64>,
    contents: Contents,
}

/// New contents by key; `None` tells the node to delete the object.
type Items = BTreeMap<AssignmentKey, Option<AssignmentItem>>;

/// The changes for one node.
#[derive(Default)]
struct Difference {
    /// Changes that all nodes on a network get.
    shared: Vec<Arc<Shared>>,
    own: Items,
    tasks: Vec<Arc<Task>>,
}

impl Hub {
    /// Creates a hub at this version of the store.
    pub fn new(store: Store) -> Self {
        Self {
            store,
            ..Self::default()
        }
    }

    /// Starts a session and returns its first message, with sequence number 1. The message
    /// describes the version of the store that the hub has reached.
    pub fn attach(&mut self, node: NodeId) -> Message {
        self.sequences.insert(node, 0);
        let message = self.whole(node);
        self.number(node, message).1
    }

    /// Returns the complete assignment set of a node.
    fn whole(&mut self, node: NodeId) -> Message {
        let (own, networks) = own_data(&self.store, node);
        let contents = networks
            .into_iter()
            .map(|network| self.contents.get(&self.store, network));
        Message {
            own,
            tasks: Vec::new(),
            shared: contents.collect(),
        }
    }

    /// Ends a session.
    pub fn detach(&mut self, node: NodeId) {
        self.sequences.remove(&node);
    }

    /// Moves to a newer version of the store and returns the messages for all affected nodes.
    pub fn advance(&mut self, store: &Store) -> Vec<(NodeId, Message)> {
        let old = std::mem::replace(&mut self.store, store.clone());
        if encryption::covers_all(&old) != encryption::covers_all(store) {
            // All networks have changed, so every node gets its complete data.
            self.contents.clear();
            let nodes: Vec<NodeId> = self.sequences.keys().copied().collect();
            return nodes
                .into_iter()
                .map(|node| {
                    let message = self.whole(node);
                    self.number(node, message)
                })
                .collect();
        }

        let differences = match store.changes_since(old.version()) {
            Some(events) => self.differences(&old, &events),
            None => self.differences(&old, &Vec::from_iter(&store.difference_from(&old))),
        };
        let mut messages = Vec::with_capacity(differences.len());
        for (node, difference) in differences {
            let mut own = AssignmentSet::default();
            for (key, item) in difference.own {
                match item {
                    Some(item) => own.put.push(item),
                    None => own.remove.push(key),
                }
            }

            let mut shared = difference.shared;
            shared.retain(|part| !part.is_empty());
            let tasks = difference.tasks;
            if !tasks.is_empty()
                || !own.put.is_empty()
                || !own.remove.is_empty()
                || !shared.is_empty()
            {
                messages.push(self.number(node, Message { own, tasks, shared }));
            }
        }

        messages
    }

    /// Returns the version of the store up to which the sessions have received the changes.
    pub fn version(&self) -> u64 {
        self.store.version()
    }

    fn number(&mut self, node: NodeId, mut message: Message) -> (NodeId, Message) {
        let sequence = self.sequences.entry(node).or_insert(0);
        *sequence += 1;
        message.own.sequence = *sequence;
        message.own.version = self.store.version();
        (node, message)
    }

    fn differences(&mut self, old: &Store, events: &[&Event]) -> BTreeMap<NodeId, Difference> {
        let new = self.store.clone();
        let mut touched = Touched::default();
        for event in events {
            touched.event(event);
        }

        touched.spread_nodes(old, &new);
        touched.spread_tunnel(old, &new);
        touched.spread_services(old, &new);
        touched.spread_backends(old, &new);
        let mut changes = Vec::new();
        for (network, items) in network_items(old, &new, &touched) {
            let mut nodes = members(&new, network);
            nodes.retain(|node| self.sequences.contains_key(node));
            if nodes.is_empty() {
                self.contents.forget(network);
            } else {
                changes.push((
                    network,
                    nodes,
                    Arc::new(self.contents.update(&new, network, items)),
                ));
            }
        }

        let mut per_node: BTreeMap<NodeId, Difference> = BTreeMap::new();
        let arrivals = self.populations(old, &touched, &mut per_node);
        for (network, nodes, shared) in changes {
            // A node that is new on the network gets the complete contents.
            for node in nodes
                .into_iter()
                .filter(|node| !arrivals.contains(&(network, *node)))
            {
                per_node
                    .entry(node)
                    .or_default()
                    .shared
                    .push(Arc::clone(&shared));
            }
        }

        for network in &touched.networks {
            self.network_record(old, *network, &mut per_node);
        }

        for [before, after] in restraints::changed(old, &new, &touched) {
            let versions = [Some(before), Some(after)];
            touched.versions.entry(after.id).or_insert(versions);
        }
        for (id, [before, after]) in &touched.versions {
            self.own_task(old, *id, *before, *after, &mut per_node);
        }

        for attachment in &touched.attachments {
            self.own_attachment(old, *attachment, &mut per_node);
        }

        for (node, id, record) in volumes::changed(old, &new, &touched) {
            if self.sequences.contains_key(&node) {
                let own = &mut per_node.entry(node).or_default().own;
                own.insert(
                    AssignmentKey::Volume(id),
                    record.map(AssignmentItem::Volume),
                );
            }
        }

        self.tunnels(old, &touched, &mut per_node);
        self.payloads(&touched, &mut per_node);
        self.routes(old, events, &mut per_node);
        per_node
    }

    /// Compares everything that nodes with new or removed tasks needed before with everything that they
    /// need now. Returns the networks that nodes have entered.
    fn populations(
        &mut self,
        old: &Store,
        touched: &Touched<'_>,
        per_node: &mut BTreeMap<NodeId, Difference>,
    ) -> BTreeSet<(NetworkId, NodeId)> {
        let new = self.store.clone();
        let mut arrivals = BTreeSet::new();
        let mut departures: BTreeMap<NetworkId, Arc<Shared>> = BTreeMap::new();
        for node in &touched.populations {
            if !self.sequences.contains_key(node) {
                continue;
            }

            let difference = per_node.entry(*node).or_default();
            let before = Needs::of(old, *node);
            let after = Needs::of(&new, *node);
            population(old, &new, *node, (&before, &after), &mut difference.own);
            for id in before.networks.difference(&after.networks) {
                let left = departures
                    .entry(*id)
                    .or_insert_with(|| Arc::new(contents::departure(old, *id)));
                difference.shared.push(Arc::clone(left));
            }

            for id in after.networks.difference(&before.networks) {
                difference.shared.push(self.contents.get(&new, *id));
                arrivals.insert((*id, *node));
            }
        }

        arrivals
    }

    /// Adds the record of a changed network.
    fn network_record(
        &self,
        old: &Store,
        id: NetworkId,
        per_node: &mut BTreeMap<NodeId, Difference>,
    ) {
        for node in members(&self.store, id)
            .into_iter()
            .filter(|node| self.sequences.contains_key(node))
        {
            let after = record::network(&self.store, id, node);
            if after != record::network(old, id, node) {
                per_node
                    .entry(node)
                    .or_default()
                    .own
                    .insert(AssignmentKey::Network(id), after);
            }
        }
    }

    /// Adds a changed task to the messages for its present node and for a node that it has left.
    fn own_task(
        &self,
        old: &Store,
        id: TaskId,
        before: Option<&Arc<Task>>,
        after: Option<&Arc<Task>>,
        per_node: &mut BTreeMap<NodeId, Difference>,
    ) {
        let before = before.filter(|task| record::is_assigned(task));
        let after = after.filter(|task| record::is_assigned(task));
        let node_of = |task: Option<&Arc<Task>>| task.and_then(|task| task.node_id);
        let key = AssignmentKey::Task(id);
        if let Some(left) = node_of(before).filter(|node| node_of(after) != Some(*node))
            && self.sequences.contains_key(&left)
        {
            per_node.entry(left).or_default().own.insert(key, None);
        }
        if let (Some(node), Some(task)) = (node_of(after), after)
            && self.sequences.contains_key(&node)
            && !before.is_some_and(|known| {
                record::is_same_assignment(known, task)
                    && restraint(old, known) == restraint(&self.store, task)
            })
        {
            per_node
                .entry(node)
                .or_default()
                .tasks
                .push(record::task(&self.store, task));
        }
    }

    /// Adds a changed attachment to the message for its node. Attachments never move to another
    /// node.
    fn own_attachment(
        &self,
        old: &Store,
        id: AttachmentId,
        per_node: &mut BTreeMap<NodeId, Difference>,
    ) {
        let after = self.store.attachment(id);
        let Some(node) = after
            .or(old.attachment(id))
            .map(|attachment| attachment.node_id)
        else {
            return;
        };
        if self.sequences.contains_key(&node) {
            let item = after.cloned().map(AssignmentItem::Attachment);
            per_node
                .entry(node)
                .or_default()
                .own
                .insert(AssignmentKey::Attachment(id), item);
        }
    }

    fn tunnels(
        &self,
        old: &Store,
        touched: &Touched<'_>,
        per_node: &mut BTreeMap<NodeId, Difference>,
    ) {
        for (node, record) in ring::changed(old, &self.store, &touched.nodes) {
            if self.sequences.contains_key(&node) {
                let own = &mut per_node.entry(node).or_default().own;
                own.insert(AssignmentKey::Tunnel, record);
            }
        }
    }

    fn routes(&self, old: &Store, events: &[&Event], per_node: &mut BTreeMap<NodeId, Difference>) {
        let Some(changes) = routes::Changes::between(old, &self.store, events) else {
            return;
        };
        for node in self.sequences.keys() {
            let items = changes.of_node(*node);
            if !items.is_empty() {
                per_node.entry(*node).or_default().own.extend(items);
            }
        }
    }

    /// Adds secrets and configs with changed labels, for the nodes that use them.
    fn payloads(&self, touched: &Touched<'_>, per_node: &mut BTreeMap<NodeId, Difference>) {
        if touched.secrets.is_empty() && touched.configs.is_empty() {
            return;
        }

        for node in self.sequences.keys() {
            let needs = Needs::of(&self.store, *node);
            let secrets = needs
                .secrets
                .intersection(&touched.secrets)
                .filter_map(|id| self.store.secret(*id));
            let configs = needs
                .configs
                .intersection(&touched.configs)
                .filter_map(|id| self.store.config(*id));
            let items = secrets
                .map(|secret| AssignmentItem::Secret(Arc::clone(secret)))
                .chain(configs.map(|config| AssignmentItem::Config(Arc::clone(config))));
            for item in items {
                per_node
                    .entry(*node)
                    .or_default()
                    .own
                    .insert(item.key(), Some(item));
            }
        }
    }
}

/// Returns the nodes that need the data of a network.
fn members(store: &Store, network: NetworkId) -> Vec<NodeId> {
    let mut nodes: Vec<NodeId> = store.network_members(network).collect();
    nodes.sort_unstable();
    nodes.dedup();

    nodes
}

/// Returns the facts of a node on which its records of networks depend. The record of the routing mesh contains the
/// node's own address on the mesh. The MTU of a network depends on the family of the underlay.
fn own_facts(store: &Store, node: NodeId) -> Option<impl PartialEq + use<>> {
    let node = store.node(node)?;
    let has_ipv6 = crate::network::hosts::data_address(node).is_some_and(|addr| addr.is_ipv6());
    Some((node.ingress_address, has_ipv6))
}

/// Adds the differences between the needs of a node before and after, except the contents of networks.
fn population(
    old: &Store,
    new: &Store,
    node: NodeId,
    (before, after): (&Needs, &Needs),
    items: &mut Items,
) {
    for id in after.secrets.difference(&before.secrets) {
        let item = new.secret(*id).cloned().map(AssignmentItem::Secret);
        items.insert(AssignmentKey::Secret(*id), item);
    }

    for id in before.secrets.difference(&after.secrets) {
        items.insert(AssignmentKey::Secret(*id), None);
    }

    for id in after.configs.difference(&before.configs) {
        let item = new.config(*id).cloned().map(AssignmentItem::Config);
        items.insert(AssignmentKey::Config(*id), item);
    }

    for id in before.configs.difference(&after.configs) {
        items.insert(AssignmentKey::Config(*id), None);
    }

    for id in before.networks.difference(&after.networks) {
        items.insert(AssignmentKey::Network(*id), None);
    }

    for id in after.networks.difference(&before.networks) {
        let record = record::network(new, *id, node);
        items.extend(record.map(|item| (item.key(), Some(item))));
    }

    if own_facts(old, node) != own_facts(new, node) {
        for id in before.networks.intersection(&after.networks) {
            let record = record::network(new, *id, node);
            items.extend(record.map(|item| (item.key(), Some(item))));
        }
    }
}
