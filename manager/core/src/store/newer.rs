//! The level of the cluster, and the fields that older releases do not know.
//!
//! ## Design notes
//! Older managers would drop such a field, and their stores would differ from the others. So [`restrict`]
//! removes the fields of every [`Feature`] above the cluster's level from every entry.
//!
//! The list of removed nodes, with the validity of their certificates, is the one exception. Without it, a manager
//! that is removed during an upgrade could announce a recovery later, and the other managers would stop.

use std::sync::Arc;

use shoal_proto::extension::Extended;
use shoal_proto::level::Feature;
pub use shoal_proto::level::{FIRST_LEVEL, LEVEL};
use shoal_proto::object::{Cluster, Service};
use shoal_proto::spec::ServiceSpec;
use shoal_proto::stack::Stack;

use super::Store;
pub use super::old::fields::Restrict;
use super::old::first_release::has_newer_fields;
use super::old::inert;
use crate::store::change::{Change, Expect, NodePatch, Object};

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
    let mut raised = Service {
        spec: extended(&service.spec),
        previous_spec: service.previous_spec.as_deref().map(extended).map(Arc::new),
        ..service.clone()
    };
    // A rollback takes these specs as they are, and would otherwise have a label without its effect.
    let history = raised
        .history
        .iter_mut()
        .map(|one| &mut Arc::make_mut(one).spec);
    let proven = raised
        .proven
        .iter_mut()
        .map(|one| &mut Arc::make_mut(one).spec);
    for spec in history.chain(proven) {
        *spec = extended(spec);
    }

    let may_differ = level == FIRST_LEVEL && has_newer_fields(service);
    (may_differ || raised != *stored).then(|| Change::update(raised))
}

/// Returns the specs of the services in all revisions.
pub(super) fn specs_of(stack: &mut Stack) -> impl Iterator<Item = &mut ServiceSpec> {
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
