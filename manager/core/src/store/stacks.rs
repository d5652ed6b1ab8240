//! The stacks of the store, and their members.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::id::{ClusterId, StackId};
use shoal_proto::object::stack::{NAMESPACE_LABEL, Stack, StackState};
use shoal_proto::object::{Service, TaskState};
use shoal_proto::spec::ServiceSpec;
use shoal_proto::time::Timestamp;

use super::Store;
use crate::store::change::{Object, ObjectKey, StackPatch};

/// Returns the name of the stack whose member `object` is.
pub(crate) fn stack_name(object: &Object) -> Option<&str> {
    let labels = match object {
        Object::Service(service) => &service.spec.labels,
        Object::Network(network) => &network.spec.labels,
        Object::Secret(secret) => &secret.spec.labels,
        Object::Config(config) => &config.spec.labels,
        _ => return None,
    };
    labels.get(NAMESPACE_LABEL).map(String::as_str)
}

fn membership(object: &Object) -> Option<(StackId, ObjectKey)> {
    Some((StackId::of(stack_name(object)?), object.key()))
}

/// Returns the secrets and configs of a spec.
pub(crate) fn payloads(spec: &ServiceSpec) -> impl Iterator<Item = ObjectKey> {
    let container = &spec.task.container;
    let secrets = container
        .secrets
        .iter()
        .map(|one| ObjectKey::Secret(one.id));
    let configs = container
        .configs
        .iter()
        .map(|one| ObjectKey::Config(one.id));
    secrets.chain(configs)
}

impl Store {
    pub fn stack(&self, id: StackId) -> Option<&Arc<Stack>> {
        self.find(id)
    }

    /// Returns `None` for a stack that only `docker stack deploy` has deployed.
    pub fn stack_by_name(&self, name: &str) -> Option<&Arc<Stack>> {
        self.stack(StackId::of(name))
            .filter(|stack| stack.name == name)
    }

    /// All stacks, ordered by id.
    pub fn stacks(&self) -> impl ExactSizeIterator<Item = &Arc<Stack>> {
        self.all()
    }

    /// The services, networks, secrets and configs with the label of a stack, in this order. Includes those whose
    /// removal was requested.
    pub fn stack_members(&self, name: &str) -> impl Iterator<Item = Object> {
        let id = StackId::of(name);
        let first = (id, ObjectKey::Cluster(ClusterId::default()));
        let entries = self
            .stack_members
            .range(first..)
            .take_while(move |(stack, _)| *stack == id);
        entries
            .filter_map(|(_, key)| self.get(*key))
            .filter(move |member| stack_name(member) == Some(name))
    }

    /// The services with the label of a stack. Ignores services whose removal was requested.
    pub fn stack_services(&self, name: &str) -> impl Iterator<Item = Arc<Service>> {
        self.stack_members(name).filter_map(|member| match member {
            Object::Service(service) if !service.pending_delete => Some(service),
            _ => None,
        })
    }

    /// Returns the name of a service that is down, and on which `service` depends, directly or through others.
    pub(crate) fn down_dependency(&self, service: &Service) -> Option<&str> {
        let stack = self.stack_by_name(service.spec.labels.get(NAMESPACE_LABEL)?)?;
        let file = &stack.revision.spec.services;
        let mut open = vec![file.get(&service.spec.name)?];
        let mut seen = BTreeSet::new();
        while let Some(dependent) = open.pop() {
            for name in dependent
                .depends_on
                .keys()
                .filter(|name| seen.insert(*name))
            {
                let found = self.service_by_name(name);
                if found.is_none_or(|one| self.is_service_down(one)) {
                    return Some(name.as_str());
                }
                open.extend(file.get(name));
            }
        }
        None
    }

    /// Returns whether no task of a service runs. A job, or a service that has done its work, needs none.
    fn is_service_down(&self, service: &Service) -> bool {
        let mut tasks = self.tasks_of_service(service.id);
        !service.spec.mode.is_job()
            && self.running_tasks(service.id) == 0
            && (service.spec.mode.is_stopped()
                || tasks.any(|task| task.status.state != TaskState::Complete))
    }

    pub(super) fn track_membership(&mut self, before: Option<&Object>, after: Option<&Object>) {
        if let Some(entry) = before.and_then(membership) {
            self.stack_members.remove(&entry);
        }
        if let Some(entry) = after.and_then(membership) {
            self.stack_members.insert(entry);
        }
    }

    pub(super) fn put_stack(&mut self, now: Timestamp, mut stack: Stack) {
        let before = self.stack(stack.id());

        // A decoded entry has copies of all revisions, which the log of events would keep in memory.
        for revision in stack.history.iter_mut().chain([&mut stack.revision]) {
            let mut known = before.iter().flat_map(|old| old.revisions());
            if let Some(same) =
                known.find(|old| old.number == revision.number && old.spec == revision.spec)
            {
                revision.spec = Arc::clone(&same.spec);
            }
        }

        self.write(now, stack.into());
    }

    /// Returns whether the stack exists.
    pub(super) fn patch_stack(&mut self, now: Timestamp, id: StackId, patch: &StackPatch) -> bool {
        let Some(mut stack) = self.stack(id).map(|stack| Stack::clone(stack)) else {
            return false;
        };
        stack.steps.extend(patch.steps.clone());
        stack.revision.state = patch.state;
        stack.revision.message.clone_from(&patch.message);
        stack.revision.has_worked |= patch.state == StackState::Deployed;
        self.put_stack(now, stack);
        true
    }
}
