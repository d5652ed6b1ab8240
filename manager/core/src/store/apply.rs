//! Applies batches of changes. The result is deterministic, a batch is applied completely or not at
//! all, and no data can cause a panic.
//!
//! ## Design notes
//! The entries of earlier levels have to give the store that they gave their writers, so some rules hold only
//! [`since`] a level. A patch that changes nothing but the fields in [`first_release`] leaves the version of the
//! object as it is.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::id::{NetworkId, NodeId, ServiceId, TaskId};
use shoal_proto::object::stack::Stack;
use shoal_proto::object::{Attachment, Cluster, Meta, Node, Service, Task, TaskState, template};
use shoal_proto::spec::{Labels, LogDriver, ServiceSpec, TaskSpec};
use shoal_proto::time::Timestamp;

use super::Store;
use super::log::Event;
use super::migrate::{first_release, since};
use super::stacks::payloads;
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

    fn check(&self, key: ObjectKey, expect: Expect) -> Result<(), ApplyError> {
        let found = match expect {
            Expect::Any => return Ok(()),
            Expect::Absent | Expect::Version(_) => self.get(key).map(|found| found.meta().version),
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
                self.index.routes.cluster_changed(&after.spec);
                self.cluster = Some(Arc::clone(&after));
                self.migrate(now, former_level);
                self.record(before.map(event_of), Some(event_of(after)));
            }
            Object::Node(node) => self.set_node(now, Node::clone(node))?,
            Object::Service(service) => self.set_service(now, Service::clone(service))?,
            Object::Task(task) => {
                self.set_task(now, self.task(task.id).cloned(), Task::clone(task))?;
            }
            Object::Attachment(attachment) => {
                self.check_attachment(attachment)?;
                self.put_indexed(now, object.clone())?;
            }
            Object::Stack(stack) => self.put_stack(now, Stack::clone(stack)),
            Object::Volume(volume) => self.put_volume(now, volume)?,
            _ => self.put_indexed(now, object.clone())?,
        }

        Ok(true)
    }

    fn put_indexed(&mut self, now: Timestamp, after: Object) -> Result<(), ApplyError> {
        self.index
            .changed(self.get(after.key()).as_ref(), Some(&after))?;
        self.write(now, after);
        Ok(())
    }

    /// Stores the next version of an object that [`Index`](super::Index) has accepted, or does not cover.
    pub(super) fn write(&mut self, now: Timestamp, mut after: Object) {
        let before = self.get(after.key());
        *after.meta_mut() = self.meta(now, before.as_ref().map(Object::meta));
        self.replace(before, after);
    }

    /// Stores an object with the version that it has.
    pub(super) fn replace(&mut self, before: Option<Object>, after: Object) {
        self.insert(after.clone());
        self.record(before, Some(after));
    }

    /// Refuses an attachment whose node or network was removed, because nothing would ever delete
    /// it.
    fn check_attachment(&self, attachment: &Attachment) -> Result<(), ApplyError> {
        let Attachment {
            node_id, network, ..
        } = *attachment;
        if self.network(network).is_none_or(|one| one.pending_delete) {
            let key = ObjectKey::Network(network);
            return Err(ApplyError::Missing { key });
        }
        if self.node(node_id).is_none() {
            let key = ObjectKey::Node(node_id);
            return Err(ApplyError::Missing { key });
        }

        match self.attachment_of(node_id, network, &attachment.container_id) {
            Some(twin) if twin.id != attachment.id => Err(ApplyError::Exists {
                key: ObjectKey::Attachment(twin.id),
            }),
            _ => Ok(()),
        }
    }

    fn set_node(&mut self, now: Timestamp, mut after: Node) -> Result<(), ApplyError> {
        let before = self.node(after.id).map(Arc::as_ref);
        if self.level() >= since::DRAINS {
            self.track_availability(now, before, &mut after);
            if let Some(drain) = after
                .drain
                .as_mut()
                .filter(|_| self.level() < since::VOLUMES)
            {
                drain.is_deadline_set = false;
                drain.keeps_volumes = false;
            }
        }
        after.tunnel = self.index.tunnel_ends.end_of(before, &after);
        self.put_indexed(now, after.into())
    }

    /// A deployment is planned beside the requests of users, one of which may have removed a secret or config since.
    fn check_payloads(&self, before: Option<&Service>, after: &Service) -> Result<(), ApplyError> {
        let is_lost = |key: &ObjectKey| {
            let is_kept = |old: &Service| payloads(&old.spec).any(|own| own == *key);
            self.get(*key).is_none() && !before.is_some_and(is_kept)
        };
        match payloads(&after.spec).find(is_lost) {
            Some(key) if self.level() >= since::GUARDED_PAYLOADS => {
                Err(ApplyError::Missing { key })
            }
            _ => Ok(()),
        }
    }

    fn set_service(&mut self, now: Timestamp, mut after: Service) -> Result<(), ApplyError> {
        let before = self.service(after.id).cloned();
        self.check_payloads(before.as_deref(), &after)?;
        after.meta = self.meta(now, before.as_ref().map(|old| &old.meta));
        if let Some(old) = before.as_ref() {
            share_specs(&mut after, old);
            after.listens = self.still_listens(old, &after);
        }

        self.index
            .service_changed(before.as_deref(), Some(&after))?;
        self.track_former_homes(before.as_deref(), &after);
        if let Some(old) = &before {
            self.note_untied(now, old, &after);
        }
        self.replace(before.map(Object::Service), after.into());
        Ok(())
    }

    fn set_task(
        &mut self,
        now: Timestamp,
        before: Option<Arc<Task>>,
        mut after: Task,
    ) -> Result<bool, ApplyError> {
        after.meta = self.meta(now, before.as_ref().map(|old| &old.meta));
        if let Some(service) = self.service(after.service_id) {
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
        if self.level() >= since::VOLUMES {
            self.track_volumes(now, before.as_deref(), &mut after);
        } else {
            self.track_home(before.as_deref(), &mut after);
        }
        self.index.task_changed(before.as_deref(), Some(&after))?;
        let after = Arc::new(after);
        self.replace(before.clone().map(Object::Task), Arc::clone(&after).into());
        self.review_slot(&after);
        if let Some(moved) = before.filter(|old| old.slot() != after.slot()) {
            self.review_slot(&moved);
        }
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
                self.secret(id)
                    .is_some_and(|secret| secret.spec.is_template)
            };
            let config = |id| {
                self.config(id)
                    .is_some_and(|config| config.spec.is_template)
            };
            container.secrets.iter().any(|one| secret(one.id))
                || container.configs.iter().any(|one| config(one.id))
        };
        let wanted =
            !labels.is_empty() && (template::uses_service_labels(container) || is_template());
        wanted.then(|| Arc::new(labels.clone()))
    }

    fn new_task(&mut self, now: Timestamp, new: &NewTask) -> Result<bool, ApplyError> {
        let service_key = ObjectKey::Service(new.service_id);
        let service = self
            .service(new.service_id)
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
            has_new_image: self.has_new_image(service, new),
            is_on_standby: false,
            running_since: Timestamp::ZERO,
            ended_at: Timestamp::ZERO,
            default_log_driver: self.default_log_driver(spec),
            service_labels: self.service_labels(spec),
            data_left_on: None,
            slot_volumes: Box::default(),
            awaits_port: service.listens && !service.spec.skips_port_wait,
            stop_delay_ms: None,
            named_resources: new.named_resources.clone(),
            by_move: new.by_move.clone(),
            restraint: None,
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
            // The status in a plan, or in the same batch of reports, may be older than the stored one.
            after.status.keep_restarts(&before.status);
            after.status.is_out_of_service &= !status.state.is_terminal();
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
        let Some(before) = self.service(id) else {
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
        if first_release::is_same_service(before, &after) {
            self.replace(Some(Arc::clone(before).into()), after.into());
            return Ok(true);
        }

        self.set_service(now, after).map(|()| true)
    }

    fn patch_node(
        &mut self,
        now: Timestamp,
        id: NodeId,
        patch: &NodePatch,
    ) -> Result<bool, ApplyError> {
        let Some(before) = self.node(id) else {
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
        after.reported_after = patch.reported_after.or(after.reported_after);
        if after == **before {
            return Ok(false);
        }
        if first_release::is_same_node(before, &after) {
            self.replace(Some(Arc::clone(before).into()), after.into());
            return Ok(true);
        }

        self.set_node(now, after).map(|()| true)
    }

    fn delete(&mut self, now: Timestamp, key: ObjectKey) -> Result<bool, ApplyError> {
        if let Some(user) = self.user_of(key) {
            return Err(ApplyError::InUse { key, user });
        }
        if let ObjectKey::Stack(id) = key {
            self.former_homes.remove(&id);
        }

        let Some(before) = self.remove(key) else {
            return Ok(false);
        };
        self.index.changed(Some(&before), None)?;
        match &before {
            Object::Node(node) => self.release_volumes(now, node.id),
            Object::Service(service) => self.forget_homes(service.id),
            Object::Task(task) => self.review_slot(task),
            _ => {}
        }
        self.record(Some(before), None);
        Ok(true)
    }

    /// Returns an object that keeps another one from being deleted. The cluster keeps itself.
    fn user_of(&self, key: ObjectKey) -> Option<ObjectKey> {
        match key {
            ObjectKey::Cluster(_) => Some(key),
            ObjectKey::Node(id) => {
                let attached = self.node(id).and(self.attachments_of_node(id).next());
                Some(ObjectKey::Attachment(attached?.id))
            }
            ObjectKey::Service(id) => Some(ObjectKey::Task(self.tasks_of_service(id).next()?.id)),
            ObjectKey::Network(id) => self.user_of_network(id),
            _ if self.level() < since::GUARDED_PAYLOADS => None,
            ObjectKey::Secret(id) => Some(ObjectKey::Service(
                self.services_using_secret(id).next()?.id,
            )),
            ObjectKey::Config(id) => Some(ObjectKey::Service(
                self.services_using_config(id).next()?.id,
            )),
            _ => None,
        }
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

    fn meta(&self, now: Timestamp, before: Option<&Meta>) -> Meta {
        Meta {
            version: self.version,
            created_at: before.map_or(now, |meta| meta.created_at),
            updated_at: now,
        }
    }

    /// Updates the indexes that refuse nothing, and the digest.
    pub(super) fn track(&mut self, before: Option<&Object>, after: Option<&Object>) {
        self.track_membership(before, after);
        self.volume_index.track(before, after);
        self.track_digest(before, after);
    }

    pub(super) fn record(&mut self, before: Option<Object>, after: Option<Object>) {
        self.track(before.as_ref(), after.as_ref());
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
