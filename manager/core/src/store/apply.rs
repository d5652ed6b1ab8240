//! Applies batches of changes. The result is deterministic, a batch is applied completely or not at
//! all, and no data can cause a panic.
//!
//! ## Design notes
//! Managers of release 485eb5d apply the same entries, and have to accept the same ones. They do not
//! know the fields in [`super::newer`]. So a patch that changes nothing but these fields leaves the
//! version of the object as it is.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::id::{NetworkId, NodeId, ServiceId, TaskId};
use shoal_proto::level::Feature;
use shoal_proto::object::{Attachment, Cluster, Meta, Node, Service, Task};
use shoal_proto::spec::{Labels, LogDriver, ServiceSpec, TaskSpec};
use shoal_proto::task_state::TaskState;
use shoal_proto::template;
use shoal_proto::time::Timestamp;

use super::log::Event;
use super::{Store, newer};
use crate::store::change::{
    ApplyError, Change, Expect, NewTask, NodePatch, Object, ObjectKey, ServicePatch, Standby,
    TaskPatch,
};

/// The effect of a batch.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct Applied {
    /// Number of changes with an effect.
    pub changed: usize,
    /// Number of changes without an effect, because they were outdated.
    pub skipped: usize,
}

/// Returns a cluster for the log of events, which would otherwise hold thousands of copies of a list that may
/// be long.
fn event_of(cluster: Arc<Cluster>) -> Object {
    if cluster.removed_nodes.is_empty() {
        return Object::Cluster(cluster);
    }
    Object::Cluster(Arc::new(Cluster {
        removed_nodes: BTreeMap::new(),
        ..Cluster::clone(&cluster)
    }))
}

impl Store {
    /// Applies a batch as entry `version` of the log, written at `now`. Versions must grow, but may
    /// have gaps. If a change is invalid, the store stays as it was.
    pub fn apply(
        &mut self,
        version: u64,
        now: Timestamp,
        batch: &[Change],
    ) -> Result<Applied, ApplyError> {
        if version <= self.version {
            return Err(ApplyError::OldEntry {
                version,
                at: self.version,
            });
        }

        let mut next = self.clone();
        next.version = version;
        next.log.expire(version, now);
        let mut applied = Applied::default();
        for change in batch {
            if next.apply_one(now, change)? {
                applied.changed += 1;
            } else {
                applied.skipped += 1;
            }
        }

        *self = next;
        Ok(applied)
    }

    /// Records that entry `version` of the log had no changes or was refused.
    pub fn skip_to(&mut self, version: u64) {
        self.version = self.version.max(version);
    }

    /// Applies one change to a planner's scratch copy, without a new version. After an error, the
    /// change may be applied in part.
    pub(crate) fn apply_scratch(
        &mut self,
        now: Timestamp,
        change: &Change,
    ) -> Result<bool, ApplyError> {
        self.apply_one(now, change)
    }

    fn apply_one(&mut self, now: Timestamp, change: &Change) -> Result<bool, ApplyError> {
        match change {
            Change::Put { object, expect } => {
                self.check(object.key(), *expect)?;
                self.put(now, object)
            }
            Change::Delete { key, expect } => {
                self.check(*key, *expect)?;
                self.delete(now, *key)
            }
            Change::NewTask(new) => self.new_task(now, new),
            Change::Task { id, patch } => self.patch_task(now, *id, patch),
            Change::Service { id, patch, expect } => {
                self.check(ObjectKey::Service(*id), *expect)?;
                self.patch_service(now, *id, patch)
            }
            Change::Node { id, patch, expect } => {
                self.check(ObjectKey::Node(*id), *expect)?;
                self.patch_node(now, *id, patch)
            }
            Change::Stack { id, patch, version } => {
                self.check(ObjectKey::Stack(*id), Expect::Version(*version))?;
                for change in &patch.changes {
                    self.apply_one(now, change)?;
                }
                Ok(self.patch_stack(now, *id, patch))
            }
        }
    }

    fn version_of(&self, key: ObjectKey) -> Option<u64> {
        match key {
            ObjectKey::Cluster(id) => self
                .cluster
                .as_ref()
                .filter(|cluster| cluster.id == id)
                .map(|cluster| cluster.meta.version),
            ObjectKey::Node(id) => self.nodes.get(&id).map(|node| node.meta.version),
            ObjectKey::Service(id) => self.services.get(&id).map(|service| service.meta.version),
            ObjectKey::Task(id) => self.tasks.get(&id).map(|task| task.meta.version),
            ObjectKey::Network(id) => self.networks.get(&id).map(|network| network.meta.version),
            ObjectKey::Secret(id) => self.secrets.get(&id).map(|secret| secret.meta.version),
            ObjectKey::Config(id) => self.configs.get(&id).map(|config| config.meta.version),
            ObjectKey::Attachment(id) => self
                .attachments
                .get(&id)
                .map(|attachment| attachment.meta.version),
            ObjectKey::Tag(_)
            | ObjectKey::KeptImage(_)
            | ObjectKey::Protection(_)
            | ObjectKey::ProblemRecord(_)
            | ObjectKey::Receiver(_)
            | ObjectKey::Certificate(_)
            | ObjectKey::Stack(_)
            | ObjectKey::Volume(_) => self.get(key).map(|object| object.meta().version),
        }
    }

    fn check(&self, key: ObjectKey, expect: Expect) -> Result<(), ApplyError> {
        let found = match expect {
            Expect::Any => return Ok(()),
            Expect::Absent | Expect::Version(_) => self.version_of(key),
        };
        match (expect, found) {
            (Expect::Absent, Some(_)) => Err(ApplyError::Exists { key }),
            (Expect::Version(_), None) => Err(ApplyError::Missing { key }),
            (Expect::Version(expected), Some(found)) if expected != found => {
                Err(ApplyError::Stale {
                    key,
                    expected,
                    found,
                })
            }
            _ => Ok(()),
        }
    }

    fn put(&mut self, now: Timestamp, object: &Object) -> Result<bool, ApplyError> {
        match object {
            Object::Cluster(cluster) => {
                let before = self.cluster.clone();
                if let Some(old) = before.as_ref().filter(|old| old.id != cluster.id) {
                    return Err(ApplyError::Exists {
                        key: ObjectKey::Cluster(old.id),
                    });
                }

                let mut after = Cluster {
                    meta: self.meta(now, before.as_ref().map(|old| &old.meta)),
                    ..Cluster::clone(cluster)
                };
                // Leaders of older versions do not know the last recovery, the level and the list, and send none.
                after.level = after.level.max(before.as_ref().map_or(0, |old| old.level));
                if after.recovery.is_none() {
                    after.recovery = before.as_ref().and_then(|old| old.recovery.clone());
                }
                let known = before.iter().flat_map(|old| &old.removed_nodes);
                let known = known.filter(|(_, until)| **until > now);
                let known: Vec<_> = known.map(|(node, until)| (*node, *until)).collect();
                for (node, until) in known {
                    after.removed_nodes.entry(node).or_insert(until);
                }

                let after = Arc::new(after);
                let former_level = self.level();
                self.cluster = Some(Arc::clone(&after));
                self.migrate(now, former_level);
                self.record(before.map(event_of), Some(event_of(after)));
            }
            Object::Node(node) => return self.set_node(now, Node::clone(node)),
            Object::Service(service) => return self.set_service(now, Service::clone(service)),
            Object::Task(task) => {
                return self.set_task(now, self.task(task.id).cloned(), Task::clone(task));
            }
            Object::Network(network) => {
                let before = self.networks.get(&network.id).cloned();
                let mut after = (**network).clone();
                after.meta = self.meta(now, before.as_ref().map(|old| &old.meta));
                self.index
                    .network_changed(before.as_deref(), Some(&after))?;
                let after = Arc::new(after);
                self.networks.insert(after.id, Arc::clone(&after));
                self.record(before.map(Object::Network), Some(Object::Network(after)));
            }
            Object::Secret(secret) => {
                let before = self.secrets.get(&secret.id).cloned();
                let mut after = (**secret).clone();
                after.meta = self.meta(now, before.as_ref().map(|old| &old.meta));
                self.index.secret_changed(before.as_deref(), Some(&after))?;
                let after = Arc::new(after);
                self.secrets.insert(after.id, Arc::clone(&after));
                self.record(before.map(Object::Secret), Some(Object::Secret(after)));
            }
            Object::Config(config) => {
                let before = self.configs.get(&config.id).cloned();
                let mut after = (**config).clone();
                after.meta = self.meta(now, before.as_ref().map(|old| &old.meta));
                self.index.config_changed(before.as_deref(), Some(&after))?;
                let after = Arc::new(after);
                self.configs.insert(after.id, Arc::clone(&after));
                self.record(before.map(Object::Config), Some(Object::Config(after)));
            }
            Object::Attachment(attachment) => self.put_attachment(now, attachment)?,
            Object::Tag(tag) => self.put_tag(now, (**tag).clone()),
            Object::Protection(record) => self.put_protection(now, (**record).clone()),
            Object::ProblemRecord(record) => self.put_problem_record(now, (**record).clone()),
            Object::Receiver(receiver) => self.put_receiver(now, (**receiver).clone()),
            Object::Certificate(record) => self.put_certificate(now, (**record).clone()),
            Object::KeptImage(kept) => self.put_kept_image(now, (**kept).clone()),
            Object::Stack(stack) => self.put_stack(now, (**stack).clone()),
            Object::Volume(volume) => self.put_volume(now, volume)?,
        }

        Ok(true)
    }

    /// Derives the state that a risen level adds.
    fn migrate(&mut self, now: Timestamp, former_level: u32) {
        let level = self.level();
        let is_new = |feature: Feature| feature.is_in(level) && !feature.is_in(former_level);
        if is_new(Feature::VolumeAffinity) {
            self.find_homes();
        }
        if is_new(Feature::Volumes) {
            self.migrate_homes(now);
        }
    }

    /// Refuses an attachment whose node or network was removed, because nothing would ever delete
    /// it.
    fn put_attachment(
        &mut self,
        now: Timestamp,
        attachment: &Attachment,
    ) -> Result<(), ApplyError> {
        let network = ObjectKey::Network(attachment.network);
        if self
            .networks
            .get(&attachment.network)
            .is_none_or(|network| network.pending_delete)
        {
            return Err(ApplyError::Missing { key: network });
        }

        let node = ObjectKey::Node(attachment.node_id);
        if !self.nodes.contains_key(&attachment.node_id) {
            return Err(ApplyError::Missing { key: node });
        }

        let before = self.attachments.get(&attachment.id).cloned();
        let mut after = attachment.clone();
        after.meta = self.meta(now, before.as_ref().map(|old| &old.meta));
        let twin = self.attachment_of(after.node_id, after.network, &after.container_id);
        if let Some(twin) = twin.filter(|twin| twin.id != after.id) {
            return Err(ApplyError::Exists {
                key: ObjectKey::Attachment(twin.id),
            });
        }

        self.index
            .attachment_changed(before.as_deref(), Some(&after))?;
        let after = Arc::new(after);
        self.attachments.insert(after.id, Arc::clone(&after));
        self.record(
            before.map(Object::Attachment),
            Some(Object::Attachment(after)),
        );
        Ok(())
    }

    fn set_node(&mut self, now: Timestamp, mut after: Node) -> Result<bool, ApplyError> {
        let before = self.nodes.get(&after.id).cloned();
        after.meta = self.meta(now, before.as_ref().map(|old| &old.meta));
        self.track_availability(now, before.as_deref(), &mut after);
        after.tunnel = self.index.tunnel_ends.end_of(before.as_deref(), &after);
        self.index.node_changed(before.as_deref(), Some(&after))?;
        let after = Arc::new(after);
        self.nodes.insert(after.id, Arc::clone(&after));
        self.record(before.map(Object::Node), Some(Object::Node(after)));
        Ok(true)
    }

    fn set_service(&mut self, now: Timestamp, mut after: Service) -> Result<bool, ApplyError> {
        let before = self.services.get(&after.id).cloned();
        after.meta = self.meta(now, before.as_ref().map(|old| &old.meta));
        if let Some(old) = before.as_ref() {
            share_specs(&mut after, old);
            after.listens = self.still_listens(old, &after);
        }

        self.index
            .service_changed(before.as_deref(), Some(&after))?;
        self.track_former_homes(before.as_deref(), &after);
        let after = Arc::new(after);
        self.services.insert(after.id, Arc::clone(&after));
        self.record(before.map(Object::Service), Some(Object::Service(after)));
        Ok(true)
    }

    fn set_task(
        &mut self,
        now: Timestamp,
        before: Option<Arc<Task>>,
        mut after: Task,
    ) -> Result<bool, ApplyError> {
        after.meta = self.meta(now, before.as_ref().map(|old| &old.meta));
        if let Some(service) = self.services.get(&after.service_id) {
            intern(&mut after.spec, &service.spec.task);
        }
        if let Some(name) = self.index.shared_names.get(&after.service_id)
            && *name == after.service_name
        {
            after.service_name = Arc::clone(name);
        }
        if after.status.state.is_terminal() {
            if after.ended_at == Timestamp::ZERO {
                after.ended_at = now;
            }
        } else if after.status.state == TaskState::Running && after.running_since == Timestamp::ZERO
        {
            after.running_since = now;
        }

        if let Some(before) = &before {
            self.set_stop_delay(before, &mut after);
        }
        self.learn_listening(&after);
        self.track_home(before.as_deref(), &mut after);
        self.track_volumes(now, before.as_deref(), &mut after);
        self.index.task_changed(before.as_deref(), Some(&after))?;
        let after = Arc::new(after);
        self.tasks.insert(after.id, Arc::clone(&after));
        self.review_slot(&after);
        if let Some(moved) = before.as_ref().filter(|old| old.slot() != after.slot()) {
            self.review_slot(moved);
        }
        self.record(before.map(Object::Task), Some(Object::Task(after)));
        Ok(true)
    }

    /// Returns the labels of the service if the task's templates use them. Otherwise returns
    /// `None`, because labels that no task reads would waste memory in a store with a million
    /// tasks.
    fn service_labels(&self, spec: &ServiceSpec) -> Option<Arc<Labels>> {
        let labels = &spec.labels;
        let container = &spec.task.container;
        let is_template = || {
            let secret = |id| {
                self.secrets
                    .get(id)
                    .is_some_and(|secret| secret.spec.is_template)
            };
            let config = |id| {
                self.configs
                    .get(id)
                    .is_some_and(|config| config.spec.is_template)
            };
            container.secrets.iter().any(|one| secret(&one.id))
                || container.configs.iter().any(|one| config(&one.id))
        };
        let wanted =
            !labels.is_empty() && (template::uses_service_labels(container) || is_template());
        wanted.then(|| Arc::new(labels.clone()))
    }

    fn new_task(&mut self, now: Timestamp, new: &NewTask) -> Result<bool, ApplyError> {
        let service_key = ObjectKey::Service(new.service_id);
        let service = self
            .services
            .get(&new.service_id)
            .ok_or(ApplyError::Missing { key: service_key })?;
        if service.spec_version != new.spec_version {
            return Err(ApplyError::Stale {
                key: service_key,
                expected: new.spec_version,
                found: service.spec_version,
            });
        }
        if self.tasks.contains_key(&new.id) {
            return Err(ApplyError::Exists {
                key: ObjectKey::Task(new.id),
            });
        }

        let service_name = match self.index.shared_names.get(&new.service_id) {
            Some(name) => Arc::clone(name),
            None => Arc::from(service.spec.name.as_str()),
        };
        let (spec, spec_version, ports) = match &service.proven {
            _ if !new.has_proven_spec => (&service.spec, new.spec_version, &service.endpoint.ports),
            Some(proven) => (&proven.spec, proven.spec_version, &proven.ports),
            None => return Err(ApplyError::Missing { key: service_key }),
        };
        let mut task = Task {
            id: new.id,
            meta: Meta::default(),
            service_id: new.service_id,
            service_name,
            slot: new.slot,
            node_id: new.node_id,
            spec: Arc::clone(&spec.task),
            spec_version,
            desired_state: new.desired_state,
            status: new.status.clone(),
            networks: new.networks.clone(),
            ports: ports.clone(),
            not_before: new.not_before,
            restart: new.restart.clone(),
            endpoint_mode: spec.endpoint.mode,
            by_update: new.by_update,
            is_on_standby: false,
            running_since: Timestamp::ZERO,
            ended_at: Timestamp::ZERO,
            default_log_driver: self.default_log_driver(spec),
            service_labels: self.service_labels(spec),
            data_left_on: None,
            awaits_port: service.listens && !service.spec.skips_port_wait,
            stop_delay_ms: None,
            named_resources: new.named_resources.clone(),
            by_move: new.by_move.clone(),
        };
        if let Some(id) = new.spec_of {
            let key = ObjectKey::Task(id);
            let model = self.tasks.get(&id).ok_or(ApplyError::Missing { key })?;
            task.spec = Arc::clone(&model.spec);
            task.spec_version = model.spec_version;
            task.ports.clone_from(&model.ports);
            task.endpoint_mode = model.endpoint_mode;
            task.default_log_driver
                .clone_from(&model.default_log_driver);
            task.service_labels.clone_from(&model.service_labels);
        }
        self.set_task(now, None, task)
    }

    /// Returns the cluster's default log driver if the spec of the service names none. As in Swarm,
    /// each task stores the default at its creation, so a later change of the default does not
    /// replace the task.
    fn default_log_driver(&self, spec: &ServiceSpec) -> Option<Arc<LogDriver>> {
        if spec.task.log_driver.is_some() {
            return None;
        }

        self.cluster()
            .and_then(|cluster| cluster.spec.default_log_driver.clone())
            .map(Arc::new)
    }

    fn patch_task(
        &mut self,
        now: Timestamp,
        id: TaskId,
        patch: &TaskPatch,
    ) -> Result<bool, ApplyError> {
        let Some(before) = self.tasks.get(&id) else {
            return Ok(false);
        };
        let status = patch.status.as_ref().filter(|new| {
            let old = &before.status;
            new.state >= old.state && !old.state.is_terminal() && *new != old
        });
        let (desired, is_on_standby) = wish_after(before, patch);
        let is_same_wish = desired == before.desired_state && is_on_standby == before.is_on_standby;
        let node = patch.node_id.filter(|new| before.node_id != Some(*new));
        let networks = patch
            .networks
            .as_ref()
            .filter(|new| **new != before.networks);
        if status.is_none() && is_same_wish && node.is_none() && networks.is_none() {
            return Ok(false);
        }

        let mut after = Task::clone(before);
        if let Some(status) = status {
            after.status = status.clone();
        }
        after.desired_state = desired;
        after.is_on_standby = is_on_standby;
        after
            .stop_delay_ms
            .take_if(|_| desired <= TaskState::Running);
        if let Some(node) = node {
            after.node_id = Some(node);
        }
        if let Some(networks) = networks {
            after.networks.clone_from(networks);
        }
        if patch.named_resources.is_some() {
            after.named_resources.clone_from(&patch.named_resources);
        }

        self.set_task(now, Some(Arc::clone(before)), after)
    }

    fn patch_service(
        &mut self,
        now: Timestamp,
        id: ServiceId,
        patch: &ServicePatch,
    ) -> Result<bool, ApplyError> {
        let Some(before) = self.services.get(&id) else {
            return Ok(false);
        };
        let mut after = Service::clone(before);
        if let Some(endpoint) = &patch.endpoint {
            after.endpoint.clone_from(endpoint);
        }
        if let Some(rebalance) = &patch.rebalance {
            after.rebalance = Some(rebalance.clone());
        }
        if let Some(status) = &patch.update_status {
            after.update_status = Some(status.clone());
            after.proven.take_if(|_| status.state.is_completed());
        }
        if after == **before {
            return Ok(false);
        }
        if newer::is_same_service(before, &after) {
            let before = Arc::clone(before);
            let after = Arc::new(after);
            self.services.insert(id, Arc::clone(&after));
            self.record(Some(Object::Service(before)), Some(Object::Service(after)));
            return Ok(true);
        }

        self.set_service(now, after)
    }

    fn patch_node(
        &mut self,
        now: Timestamp,
        id: NodeId,
        patch: &NodePatch,
    ) -> Result<bool, ApplyError> {
        let Some(before) = self.nodes.get(&id) else {
            return Ok(false);
        };
        if patch.if_session_manager.is_some()
            && before.status.session_manager != patch.if_session_manager
        {
            return Ok(false);
        }

        let mut after = Node::clone(before);
        if let Some(spec) = &patch.spec {
            after.spec.clone_from(spec);
        }
        if let Some(status) = &patch.status {
            after.status.clone_from(status);
        }
        if let Some(description) = &patch.description {
            after.description = Some(description.clone());
        }
        if let Some(addr) = patch.ingress_address {
            after.ingress_address = addr;
        }
        if let Some(role) = patch.certificate_role {
            after.certificate_role = role;
        }
        if let Some(manager) = &patch.manager {
            after.manager.clone_from(manager);
        }
        if after == **before {
            return Ok(false);
        }
        if newer::is_same_node(before, &after) {
            let before = Arc::clone(before);
            let after = Arc::new(after);
            self.nodes.insert(id, Arc::clone(&after));
            self.record(Some(Object::Node(before)), Some(Object::Node(after)));
            return Ok(true);
        }

        self.set_node(now, after)
    }

    fn delete(&mut self, now: Timestamp, key: ObjectKey) -> Result<bool, ApplyError> {
        let before = match key {
            ObjectKey::Cluster(_) => return Err(ApplyError::InUse { key, user: key }),
            ObjectKey::Node(id) => match self.nodes.get(&id).cloned() {
                Some(node) => {
                    if let Some(attachment) = self.attachments_of_node(id).next() {
                        return Err(ApplyError::InUse {
                            key,
                            user: ObjectKey::Attachment(attachment.id),
                        });
                    }

                    self.nodes.remove(&id);
                    self.index.node_changed(Some(&node), None)?;
                    self.release_volumes(now, id);
                    Object::Node(node)
                }
                None => return Ok(false),
            },
            ObjectKey::Service(id) => match self.delete_service(id)? {
                Some(service) => Object::Service(service),
                None => return Ok(false),
            },
            ObjectKey::Task(id) => match self.tasks.remove(&id) {
                Some(task) => {
                    self.index.task_changed(Some(&task), None)?;
                    self.review_slot(&task);
                    Object::Task(task)
                }
                None => return Ok(false),
            },
            ObjectKey::Network(id) => {
                if let Some(user) = self.user_of_network(id) {
                    return Err(ApplyError::InUse { key, user });
                }

                let Some(network) = self.networks.remove(&id) else {
                    return Ok(false);
                };
                self.index.network_changed(Some(&network), None)?;
                Object::Network(network)
            }
            ObjectKey::Secret(id) => match self.secrets.remove(&id) {
                Some(secret) => {
                    self.index.secret_changed(Some(&secret), None)?;
                    Object::Secret(secret)
                }
                None => return Ok(false),
            },
            ObjectKey::Config(id) => match self.configs.remove(&id) {
                Some(config) => {
                    self.index.config_changed(Some(&config), None)?;
                    Object::Config(config)
                }
                None => return Ok(false),
            },
            ObjectKey::Tag(id) => return Ok(self.delete_tag(id)),
            ObjectKey::Protection(id) => return Ok(self.delete_protection(id)),
            ObjectKey::ProblemRecord(id) => return Ok(self.delete_problem_record(id)),
            ObjectKey::Receiver(id) => return Ok(self.delete_receiver(id)),
            ObjectKey::Certificate(id) => return Ok(self.delete_certificate(id)),
            ObjectKey::KeptImage(id) => return Ok(self.delete_kept_image(id)),
            ObjectKey::Stack(id) => return Ok(self.delete_stack(id)),
            ObjectKey::Volume(id) => return Ok(self.delete_volume(id)),
            ObjectKey::Attachment(id) => match self.attachments.remove(&id) {
                Some(attachment) => {
                    self.index.attachment_changed(Some(&attachment), None)?;
                    Object::Attachment(attachment)
                }
                None => return Ok(false),
            },
        };
        self.record(Some(before), None);
        Ok(true)
    }

    fn user_of_network(&self, id: NetworkId) -> Option<ObjectKey> {
        let service = self
            .services_on_network(id)
            .next()
            .map(|service| ObjectKey::Service(service.id));
        let task = self
            .tasks_on_network(id)
            .next()
            .map(|task| ObjectKey::Task(task.id));
        let attached = self
            .attachments_on_network(id)
            .next()
            .map(|found| ObjectKey::Attachment(found.id));
        task.or(service).or(attached)
    }

    fn delete_service(&mut self, id: ServiceId) -> Result<Option<Arc<Service>>, ApplyError> {
        if let Some(task) = self.tasks_of_service(id).next() {
            return Err(ApplyError::InUse {
                key: ObjectKey::Service(id),
                user: ObjectKey::Task(task.id),
            });
        }

        let Some(service) = self.services.remove(&id) else {
            return Ok(None);
        };
        self.index.service_changed(Some(&service), None)?;
        self.forget_homes(id);
        Ok(Some(service))
    }

    pub(super) fn meta(&self, now: Timestamp, before: Option<&Meta>) -> Meta {
        Meta {
            version: self.version,
            created_at: before.map_or(now, |meta| meta.created_at),
            updated_at: now,
        }
    }

    pub(super) fn record(&mut self, before: Option<Object>, after: Option<Object>) {
        self.track_membership(before.as_ref(), after.as_ref());
        self.volume_index.track(before.as_ref(), after.as_ref());
        self.track_digest(before.as_ref(), after.as_ref());
        self.log.push(Event {
            version: self.version,
            before,
            after,
        });
    }
}

/// Returns the desired state of a task after a patch, and whether the task is on standby then.
fn wish_after(task: &Task, patch: &TaskPatch) -> (TaskState, bool) {
    let (present, is_on_standby) = match patch.standby {
        Some(Standby::Begin) if task.desired_state == TaskState::Running => {
            (task.desired_state, true)
        }
        Some(Standby::Resume) if task.is_on_standby => (TaskState::Running, false),
        Some(Standby::GiveUp) => (task.desired_state, false),
        _ => (task.desired_state, task.is_on_standby),
    };
    let desired = present.max(patch.desired_state.unwrap_or(present));
    (desired, is_on_standby && desired != TaskState::Remove)
}

/// Replaces `spec` by a reference to `known` if both are equal, to store equal specs once.
fn intern(spec: &mut Arc<TaskSpec>, known: &Arc<TaskSpec>) {
    if !Arc::ptr_eq(spec, known) && **spec == **known {
        *spec = Arc::clone(known);
    }
}

/// Lets a changed service share its task specs with the previous version of the service.
fn share_specs(after: &mut Service, old: &Service) {
    intern(&mut after.spec.task, &old.spec.task);
    for former in &mut after.history {
        match old.history.iter().find(|known| **known == *former) {
            Some(known) => *former = Arc::clone(known),
            None => intern(&mut Arc::make_mut(former).spec.task, &old.spec.task),
        }
    }
    if let Some(previous) = &mut after.previous_spec {
        if let Some(known) = &old.previous_spec {
            if *previous == *known {
                *previous = Arc::clone(known);
                return;
            }
            if *known.task != *old.spec.task {
                intern(&mut Arc::make_mut(previous).task, &known.task);
            }
        }

        intern(&mut Arc::make_mut(previous).task, &old.spec.task);
    }
}
