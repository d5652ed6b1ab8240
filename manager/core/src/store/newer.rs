//! The level of the cluster, and the fields that older releases do not know.
//!
//! ## Design notes
//! Older managers would drop such a field, and their stores would differ from the others. So [`restrict`]
//! removes the fields of every [`Feature`] above the cluster's level from every entry.
//!
//! The list of removed nodes, with the validity of their certificates, is the one exception. Without it, a manager
//! that is removed during an upgrade could announce a recovery later, and the other managers would stop.
//!
//! Builds between release 485eb5d and the second level stored the fields of that level in any case. Their logs have to
//! give the same store as before, so the fields decide neither whether a change is accepted nor which
//! version an object gets. The entry that leaves the first level writes them again, so that all stores are equal.

mod fields;
mod inert;

use std::sync::Arc;

use shoal_proto::error::Failure;
use shoal_proto::extension::{Extended, HOLD_LEVEL};
use shoal_proto::level::Feature;
pub use shoal_proto::level::{FIRST_LEVEL, LEVEL};
use shoal_proto::object::{Cluster, Node, Service};
use shoal_proto::spec::{ContainerSpec, ServiceSpec};
use shoal_proto::stack::Stack;
use shoal_proto::template;

pub use self::fields::Restrict;
use super::Store;
use crate::store::change::{Change, Expect, NodePatch, Object};

/// Returns whether both versions of a node are equal for release 485eb5d.
pub(super) fn is_same_node(old: &Node, new: &Node) -> bool {
    let mut known = new.clone();
    if let (Some(new), Some(old)) = (&mut known.description, &old.description) {
        new.exchanges_images = old.exchanges_images;
        new.level = old.level;
    }
    known == *old
}

/// Returns whether both versions of a service are equal for release 485eb5d, if their specs are the
/// same.
pub(super) fn is_same_service(old: &Service, new: &Service) -> bool {
    let mut known = new.clone();
    if let (Some(new), Some(old)) = (&mut known.update_status, &old.update_status) {
        new.rollback_reason.clone_from(&old.rollback_reason);
    }
    known == *old
}

fn has_newer_fields(service: &Service) -> bool {
    let specs = [Some(&service.spec), service.previous_spec.as_deref()];
    let mut specs = specs.into_iter().flatten();
    let status = service.update_status.as_ref();
    specs.any(|spec| !spec.task.container.registry_auth.is_empty())
        || status.is_some_and(|status| !status.rollback_reason.is_empty())
}

impl Store {
    /// The level of the cluster. Nobody writes anything that an older level does not know.
    pub fn level(&self) -> u32 {
        let level = self.cluster().map_or(0, |cluster| cluster.level);
        level.max(FIRST_LEVEL)
    }

    /// Returns whether all managers of the cluster support a feature.
    pub fn allows(&self, feature: Feature) -> bool {
        feature.is_in(self.level())
    }

    /// Returns whether the user keeps the level from rising.
    pub fn holds_level(&self) -> bool {
        self.cluster()
            .is_some_and(|cluster| cluster.spec.holds_level())
    }

    /// Fails unless the cluster [allows](Self::allows) a feature. `wish` names the user's request.
    pub fn require(&self, feature: Feature, wish: &str) -> Result<(), Failure> {
        if self.allows(feature) {
            return Ok(());
        }

        let level = feature.level();
        let mut message =
            format!("{wish} needs level {level} of the cluster: upgrade all managers");
        if self.holds_level() {
            message = format!("{message}, and set {HOLD_LEVEL}=false");
        }
        Err(Failure::conflict(message))
    }

    /// Returns whether a container has a template that nodes of the first level refuse, in its settings or
    /// in one of its files.
    pub(crate) fn has_newer_templates(&self, container: &ContainerSpec) -> bool {
        let secrets = container.secrets.iter().filter_map(|one| {
            let spec = &self.secret(one.id)?.spec;
            spec.is_template.then_some(&spec.data[..])
        });
        let configs = container.configs.iter().filter_map(|one| {
            let spec = &self.config(one.id)?.spec;
            spec.is_template.then_some(&spec.data[..])
        });
        let settings = template::texts(container).map(String::as_bytes);
        let mut templates = settings.chain(secrets).chain(configs);
        templates.any(|bytes| {
            str::from_utf8(bytes)
                .ok()
                .is_none_or(template::uses_language)
        })
    }
}

/// Removes the fields that the level of the cluster does not have from the changes of an entry. The entry
/// that raises the level keeps them.
pub fn restrict(store: &Store, changes: &mut [Change]) {
    let named = changes.iter().filter_map(|change| match change {
        Change::Put {
            object: Object::Cluster(cluster),
            ..
        } => Some(cluster.level),
        _ => None,
    });
    let level = named.fold(store.level(), u32::max);
    if level < LEVEL {
        changes.iter_mut().for_each(|change| change.restrict(level));
    }
}

/// A lower level has stored the labels of settings, but not their typed fields. An older release has also accepted
/// invalid values, which stay without effect.
fn extended<S: Extended>(spec: &S) -> S {
    spec.clone()
        .with_extensions()
        .unwrap_or_else(|_| spec.clone())
}

fn raise_service(stored: &Service, level: u32) -> Option<Change> {
    let service = &inert::service(stored, level);
    let raised = Service {
        spec: extended(&service.spec),
        previous_spec: service.previous_spec.as_deref().map(extended).map(Arc::new),
        ..service.clone()
    };
    let may_differ = level == FIRST_LEVEL && has_newer_fields(service);
    (may_differ || raised != *stored).then(|| Change::update(raised))
}

/// Returns the specs of the services in all revisions.
fn specs_of(stack: &mut Stack) -> impl Iterator<Item = &mut ServiceSpec> {
    let revisions = stack.history.iter_mut().chain([&mut stack.revision]);
    revisions
        .map(|revision| Arc::make_mut(&mut revision.spec))
        .flat_map(|file| file.services.values_mut().chain(file.orphans.values_mut()))
        .map(|service| &mut service.spec)
}

fn raise_stack(stored: &Stack, level: u32) -> Option<Change> {
    let mut raised = stored.clone();
    for spec in specs_of(&mut raised) {
        inert::rename::<ServiceSpec>(&mut spec.labels, level);
        *spec = extended(spec);
    }
    (raised != *stored).then(|| Change::update(raised))
}

/// Returns the changes that raise the level of the cluster. They have to be applied in one entry.
/// Returns none if the cluster has the level.
pub fn raise(store: &Store, level: u32) -> Vec<Change> {
    let Some(cluster) = store.cluster().filter(|_| store.level() < level) else {
        return Vec::new();
    };
    let mut raised = Cluster {
        level,
        spec: extended(&inert::cluster(&cluster.spec, store.level())),
        ..Cluster::clone(cluster)
    };
    if Feature::RetentionFloors.is_in(level) && !store.allows(Feature::RetentionFloors) {
        raised.retention_floors = store.initial_retention_floors();
    }

    let may_differ = store.level() == FIRST_LEVEL;
    // The expected version protects a description that an upgraded node sends at this moment.
    let nodes = store
        .nodes()
        .filter(|node| may_differ && node.description.is_some());
    let nodes = nodes.map(|node| Change::Node {
        id: node.id,
        patch: Box::new(NodePatch {
            description: node.description.clone(),
            ..NodePatch::default()
        }),
        expect: Expect::Version(node.meta.version),
    });
    let services = store
        .services()
        .filter_map(|service| raise_service(service, store.level()));
    let stacks = store
        .stacks()
        .filter_map(|stack| raise_stack(stack, store.level()));
    std::iter::once(Change::update(raised))
        .chain(nodes)
        .chain(services)
        .chain(stacks)
        .collect()
}

#[cfg(test)]
mod bytes;
#[cfg(test)]
mod tests;
