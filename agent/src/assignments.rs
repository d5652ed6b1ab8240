//! The agent's copy of the data that a manager assigned to this node.

mod contents;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use shoal_proto::assignment::cluster_network::{ClusterNetwork, Published};
use shoal_proto::assignment::{
    AssignmentItem, AssignmentKey, AssignmentSet, EndpointOwner, EndpointRecord,
};
use shoal_proto::flaw::Flaw;
use shoal_proto::id::{AttachmentId, ConfigId, NetworkId, SecretId, ServiceId, TaskId, VolumeId};
use shoal_proto::network::encryption::{TunnelRecord, TunnelSpec};
use shoal_proto::network::route::{CertificateRecord, ProxyRecord, RouteRecord};
use shoal_proto::object::{Attachment, Config, Secret, Task, TaskState};
use shoal_proto::volume::VolumeRecord;

use self::contents::Contents;

/// The state of the cluster networks, as far as this node needs it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct NetworkView {
    /// The routing mesh, and the networks of this node's tasks and attached containers.
    pub networks: BTreeMap<NetworkId, ClusterNetwork>,
    /// Ports that services publish on the routing mesh.
    pub published: Published,
    /// Network attachments of this node's containers that belong to no task.
    pub attachments: BTreeMap<AttachmentId, Arc<Attachment>>,
    /// `None` if the cluster has no routes.
    pub proxy: Option<Arc<ProxyRecord>>,
    pub routes: BTreeMap<ServiceId, Arc<RouteRecord>>,
    pub certificates: Vec<Arc<CertificateRecord>>,
    /// `None` if only encrypted networks need the tunnel.
    pub tunnel: Option<Arc<TunnelRecord>>,
    /// Whether this state comes from a disk that stores no keys. `certificates` and the key of the hop are then missing.
    pub lacks_keys: bool,
}

impl NetworkView {
    /// Returns the settings of the node's tunnel; `None` if the node needs none.
    pub fn tunnel_spec(&self) -> Option<TunnelSpec> {
        let ordered = self.tunnel.as_ref().map(|record| record.spec);
        ordered.or_else(|| self.networks.values().find_map(|one| one.record.tunnel))
    }

    fn set_serving(&mut self, task: &Task, serving: bool) {
        let owner = EndpointOwner::Task(task.id);
        for attachment in &task.networks {
            let Some(network) = self.networks.get_mut(&attachment.network) else {
                continue;
            };
            if let Some(endpoint) = network.endpoints.get_mut(&owner) {
                if endpoint.serving != serving {
                    Arc::make_mut(endpoint).serving = serving;
                }
            } else if let (true, Some(addr), Some(node)) = (serving, attachment.addr, task.node_id)
            {
                // The managers send the endpoint on the routing mesh only when the task runs.
                let endpoint = EndpointRecord {
                    service: Some(task.service_id),
                    name: task.name(),
                    serving,
                    ..EndpointRecord::new(attachment.network, owner, addr.addr(), node)
                };
                network.endpoints.insert(owner, Arc::new(endpoint));
            }
        }
    }
}

/// Changes that one message made to the assignment set.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Changed {
    /// New or changed tasks.
    pub tasks: Vec<TaskId>,
    /// Tasks that are not assigned any more.
    pub gone: Vec<TaskId>,
    /// Whether the state of the networks changed.
    pub networks: bool,
    /// Networks that are newly assigned to this node, or have a new record: a task may need their new subnet.
    pub new_networks: Vec<NetworkId>,
    /// Whether a record of a volume changed.
    pub volumes: bool,
    /// Whether the message contained the complete assignment set.
    pub complete: bool,
    /// Whether a stored copy would now let a container start that must not, or cut one off.
    pub is_urgent: bool,
}

/// The reason why a message was not applied.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Unusable {
    /// The message is not the next one in order. The agent missed messages and needs the complete
    /// assignment set.
    #[error("received assignment message {got} instead of {expected}")]
    OutOfSequence {
        /// Number of the next message in order.
        expected: u64,
        /// Number of the received message.
        got: u64,
    },
    /// The message describes an older state of the cluster than this node already knows. Such a
    /// message must not affect the running tasks.
    #[error(
        "the manager is behind: it knows version {got} of the cluster, \
         this node already knows {newest}. If the managers were restored from older data, run \
         `swarm init --force-new-cluster` on one of them"
    )]
    Behind {
        /// Latest version of the cluster state that this node knows.
        newest: u64,
        /// Version of the cluster state that the message describes.
        got: u64,
    },
}

/// The current assignment set, updated by messages.
#[derive(Debug, Clone, Default)]
pub struct Assignments {
    sequence: u64,
    /// Latest store version that this node has received from any manager.
    version: u64,
    /// Everything but the contents of networks.
    items: BTreeMap<AssignmentKey, AssignmentItem>,
    contents: Contents,
    /// Whether a complete set only adds and changes items, because the manager may have lost some.
    pub(crate) keeps_missing: bool,
    /// See [`NetworkView::lacks_keys`].
    pub(crate) lacks_keys: bool,
    /// Whether a task of this node can answer. A refusal always counts, a consent only while `is_alone`.
    answers: BTreeMap<TaskId, bool>,
    /// Whether the session has ended since the last message.
    is_alone: bool,
}

impl Assignments {
    pub(crate) fn version(&self) -> u64 {
        self.version
    }

    /// Applies a message and returns its effect. A message that is out of sequence or outdated
    /// changes nothing.
    pub fn apply(&mut self, message: AssignmentSet) -> Result<Changed, Unusable> {
        if !message.complete && message.sequence != self.sequence + 1 {
            return Err(Unusable::OutOfSequence {
                expected: self.sequence + 1,
                got: message.sequence,
            });
        }
        if message.version != 0 && message.version < self.version {
            return Err(Unusable::Behind {
                newest: self.version,
                got: message.version,
            });
        }

        self.version = self.version.max(message.version);
        self.sequence = message.sequence;
        self.is_alone = false;
        let mut changed = Changed {
            complete: message.complete,
            is_urgent: message.complete,
            ..Changed::default()
        };
        let mut removed = message.remove;
        if message.complete {
            let keys = message.put.iter().map(AssignmentItem::key);
            let kept: BTreeSet<_> = keys.filter(|key| self.items.contains_key(key)).collect();
            removed = self
                .items
                .keys()
                .filter(|key| !self.keeps_missing && !kept.contains(key))
                .copied()
                .collect();
            if self.keeps_missing {
                self.contents.clear_endpoints();
            } else if !Flaw::StaleEndpoints.is_planted() {
                self.contents = Contents::default();
            }
            self.lacks_keys = false;
            changed.networks = true;
        }

        for key in removed {
            self.remove(key, &mut changed);
        }
        for item in message.put {
            self.put(item, &mut changed);
        }

        Ok(changed)
    }

    fn remove(&mut self, key: AssignmentKey, changed: &mut Changed) {
        if !self.contents.remove(key) && self.items.remove(&key).is_none() {
            return;
        }

        changed.is_urgent |= matches!(key, AssignmentKey::Attachment(_));
        match key {
            AssignmentKey::Task(id) => changed.gone.push(id),
            AssignmentKey::Volume(_) => changed.volumes = true,
            AssignmentKey::Secret(_) | AssignmentKey::Config(_) => {}
            _ => changed.networks = true,
        }
    }

    fn put(&mut self, item: AssignmentItem, changed: &mut Changed) {
        let item = match self.contents.put(item) {
            Ok(is_new) => return changed.networks |= is_new,
            Err(other) => other,
        };

        let key = item.key();
        if self.items.get(&key) == Some(&item) {
            return;
        }

        changed.is_urgent |= match &item {
            AssignmentItem::Task(task) => self
                .task(task.id)
                .is_some_and(|known| known.restraint != task.restraint),
            item => matches!(item, AssignmentItem::Attachment(_)),
        };
        match key {
            AssignmentKey::Task(id) => changed.tasks.push(id),
            AssignmentKey::Volume(_) => changed.volumes = true,
            AssignmentKey::Secret(_) | AssignmentKey::Config(_) => {}
            AssignmentKey::Network(id) => {
                changed.networks = true;
                changed.new_networks.push(id);
            }
            _ => changed.networks = true,
        }

        self.items.insert(key, item);
    }

    /// `None` leaves the decision to the managers. Returns whether the view of the networks may have changed.
    pub(crate) fn set_answers(&mut self, task: TaskId, answers: Option<bool>) -> bool {
        let before = match answers {
            Some(answers) => self.answers.insert(task, answers),
            None => self.answers.remove(&task),
        };
        before != answers && (self.is_alone || [before, answers].contains(&Some(false)))
    }

    /// No manager will put the tasks into service that have just started. Returns whether the view of the networks
    /// may have changed.
    pub(crate) fn lose_session(&mut self) -> bool {
        !std::mem::replace(&mut self.is_alone, true) && !self.answers.is_empty()
    }

    pub(crate) fn into_items(self) -> Vec<AssignmentItem> {
        let mut items = Vec::from_iter(self.items.into_values());
        self.contents.add_to(&mut items);
        items
    }

    pub fn task(&self, id: TaskId) -> Option<&Arc<Task>> {
        match self.items.get(&AssignmentKey::Task(id)) {
            Some(AssignmentItem::Task(task)) => Some(task),
            _ => None,
        }
    }

    pub fn tasks(&self) -> impl Iterator<Item = &Arc<Task>> {
        self.items.values().filter_map(|item| match item {
            AssignmentItem::Task(task) => Some(task),
            _ => None,
        })
    }

    pub(crate) fn volumes(&self) -> impl Iterator<Item = &VolumeRecord> {
        let first = AssignmentKey::Volume(VolumeId::from_bits(0));
        self.items.range(first..).map_while(|(_, item)| match item {
            AssignmentItem::Volume(record) => Some(record),
            _ => None,
        })
    }

    pub fn has_network(&self, id: NetworkId) -> bool {
        self.items.contains_key(&AssignmentKey::Network(id))
    }

    fn secret(&self, id: SecretId) -> Option<Arc<Secret>> {
        match self.items.get(&AssignmentKey::Secret(id)) {
            Some(AssignmentItem::Secret(secret)) => Some(Arc::clone(secret)),
            _ => None,
        }
    }

    fn config(&self, id: ConfigId) -> Option<Arc<Config>> {
        match self.items.get(&AssignmentKey::Config(id)) {
            Some(AssignmentItem::Config(config)) => Some(Arc::clone(config)),
            _ => None,
        }
    }

    /// Returns the secrets and configs of a task, as far as the manager has sent them.
    pub fn dependencies(&self, task: &Task) -> Dependencies {
        let container = &task.spec.container;
        Dependencies {
            secrets: container
                .secrets
                .iter()
                .filter_map(|reference| self.secret(reference.id))
                .collect(),
            configs: container
                .configs
                .iter()
                .filter_map(|reference| self.config(reference.id))
                .collect(),
        }
    }

    /// Returns the part of the assignment set that concerns networks.
    pub fn network_view(&self) -> NetworkView {
        let mut view = NetworkView {
            published: self.contents.published.clone(),
            lacks_keys: self.lacks_keys,
            ..NetworkView::default()
        };
        for item in self.items.values() {
            match item {
                AssignmentItem::Network(record) => {
                    view.networks
                        .insert(record.id, self.contents.network(record));
                }
                AssignmentItem::Attachment(attachment) => {
                    view.attachments
                        .insert(attachment.id, Arc::clone(attachment));
                }
                AssignmentItem::Tunnel(record) => view.tunnel = Some(Arc::clone(record)),
                AssignmentItem::Proxy(record) => view.proxy = Some(Arc::clone(record)),
                AssignmentItem::Route(record) => {
                    view.routes.insert(record.service, Arc::clone(record));
                }
                AssignmentItem::Certificate(record) => view.certificates.push(Arc::clone(record)),
                _ => {}
            }
        }

        for (id, answers) in &self.answers {
            let counts = |task: &&Arc<Task>| {
                !answers || self.is_alone && task.desired_state == TaskState::Running
            };
            if let Some(task) = self.task(*id).filter(counts) {
                view.set_serving(task, *answers);
            }
        }
        view
    }
}

/// The secrets and configs of a task.
#[derive(Debug, Clone, Default)]
pub struct Dependencies {
    pub secrets: Vec<Arc<Secret>>,
    pub configs: Vec<Arc<Config>>,
}

#[cfg(test)]
mod tests {
    use shoal_proto::assignment::NetworkRecord;
    use shoal_proto::id::NodeId;
    use shoal_proto::object::NetworkAttachment;

    use super::*;

    fn task(bits: u128, slot: u64) -> AssignmentItem {
        AssignmentItem::Task(Arc::new(Task {
            id: TaskId::from_bits(bits),
            slot,
            ..Task::default()
        }))
    }

    fn message(
        complete: bool,
        sequence: u64,
        put: Vec<AssignmentItem>,
        remove: Vec<AssignmentKey>,
    ) -> AssignmentSet {
        AssignmentSet {
            complete,
            sequence,
            version: 0,
            put,
            remove,
        }
    }

    #[test]
    fn a_manager_that_is_behind_is_not_believed() {
        let mut set = Assignments::default();
        let at = |version, sequence, complete| AssignmentSet {
            version,
            ..message(complete, sequence, vec![], vec![])
        };
        set.apply(AssignmentSet {
            version: 7,
            ..message(true, 1, vec![task(1, 1)], vec![])
        })
        .expect("first");
        set.apply(at(9, 2, false)).expect("second");
        assert_eq!(
            set.apply(at(8, 1, true)),
            Err(Unusable::Behind { newest: 9, got: 8 })
        );
        assert_eq!(set.tasks().count(), 1, "what runs goes on running");
        set.apply(at(9, 1, true)).expect("as new as what was seen");
        assert_eq!(set.tasks().count(), 0);
    }

    #[test]
    fn a_whole_set_replaces_and_names_what_went() {
        let mut set = Assignments::default();
        set.apply(message(true, 1, vec![task(1, 1), task(2, 2)], vec![]))
            .expect("first");
        let changed = set
            .apply(message(true, 1, vec![task(2, 2), task(3, 3)], vec![]))
            .expect("second");
        assert_eq!(changed.tasks, vec![TaskId::from_bits(3)]);
        assert_eq!(changed.gone, vec![TaskId::from_bits(1)]);
        assert!(changed.complete);
    }

    #[test]
    fn differences_must_follow_each_other() {
        let mut set = Assignments::default();
        set.apply(message(true, 1, vec![task(1, 1)], vec![]))
            .expect("whole");
        assert!(
            set.apply(message(false, 3, vec![task(2, 1)], vec![]))
                .is_err()
        );
        assert_eq!(set.tasks().count(), 1);
        let changed = set
            .apply(message(false, 2, vec![task(1, 9)], vec![]))
            .expect("next");
        assert_eq!(changed.tasks, vec![TaskId::from_bits(1)]);
        assert_eq!(
            set.task(TaskId::from_bits(1)).map(|task| task.slot),
            Some(9)
        );
    }

    #[test]
    fn a_task_that_starts_as_the_session_ends_gets_traffic() {
        let [overlay, mesh] = [1, 2].map(NetworkId::from_bits);
        let (id, node) = (TaskId::from_bits(1), NodeId::from_bits(1));
        let attach = |network| NetworkAttachment {
            network,
            addr: "10.0.0.2/24".parse().ok(),
            aliases: Vec::new(),
        };
        let task = |desired_state| {
            AssignmentItem::Task(Arc::new(Task {
                id,
                desired_state,
                node_id: Some(node),
                networks: vec![attach(overlay), attach(mesh)],
                ..Task::default()
            }))
        };
        let network = |id| {
            AssignmentItem::Network(NetworkRecord {
                id,
                ..NetworkRecord::default()
            })
        };
        let endpoint =
            EndpointRecord::new(overlay, EndpointOwner::Task(id), [10, 0, 0, 2].into(), node);
        let serving = |set: &Assignments| {
            let networks = set.network_view().networks.into_values();
            networks
                .filter(|one| one.endpoints.values().any(|endpoint| endpoint.serving))
                .count()
        };

        let mut set = Assignments::default();
        assert!(!set.lose_session(), "an empty view would remove networks");
        let items = vec![
            task(TaskState::Running),
            network(overlay),
            network(mesh),
            AssignmentItem::Endpoint(endpoint),
        ];
        set.apply(message(true, 1, items, vec![])).expect("whole");
        assert!(!set.set_answers(id, Some(true)));
        assert_eq!(serving(&set), 0, "the managers decide");
        assert!(set.lose_session());
        assert_eq!(serving(&set), 2);
        assert!(set.set_answers(id, Some(false)));
        assert_eq!(serving(&set), 0);

        set.set_answers(id, Some(true));
        let stop = message(false, 2, vec![task(TaskState::Shutdown)], vec![]);
        set.apply(stop).expect("next");
        set.lose_session();
        assert_eq!(serving(&set), 0, "it waits out its stop delay");
    }

    #[test]
    fn an_equal_item_changes_nothing() {
        let mut set = Assignments::default();
        set.apply(message(true, 1, vec![task(1, 1)], vec![]))
            .expect("whole");
        let changed = set
            .apply(message(false, 2, vec![task(1, 1)], vec![]))
            .expect("same");
        assert_eq!(changed, Changed::default());
    }
}
