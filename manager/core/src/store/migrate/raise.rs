//! The entry that raises the level of the cluster.

use std::sync::Arc;

use shoal_proto::extension::Extended;
use shoal_proto::level::{FIRST_LEVEL, Feature};
use shoal_proto::network::encryption::Coverage;
use shoal_proto::object::stack::Stack;
use shoal_proto::object::{Cluster, Service};
use shoal_proto::spec::ServiceSpec;

use super::first_release::has_newer_fields;
use super::{guards, inert, since};
use crate::store::Store;
use crate::store::change::{Change, Expect, NodePatch};
use crate::store::newer::specs_of;

/// A lower level has stored the labels of settings, but not their typed fields. An older release has also accepted
/// invalid values, which stay without effect.
fn extended<S: Extended>(spec: &S) -> S {
    spec.clone()
        .with_extensions()
        .unwrap_or_else(|_| spec.clone())
}

fn raise_service(store: &Store, stored: &Service, new_level: u32) -> Option<Change> {
    let level = store.level();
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

    if Feature::Data.is_in(new_level) && !store.allows(Feature::Data) {
        raised.inherited = store.inheritance(&raised);
    }

    let may_differ = level == FIRST_LEVEL && has_newer_fields(service);
    (may_differ || raised != *stored).then(|| Change::update(raised))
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
    if Feature::Encryption.is_in(level) && !store.allows(Feature::Encryption) {
        raised.encryption_coverage = Coverage::of_upgraded(&raised.spec);
    }
    if store.level() < since::RETENTION_FLOORS {
        // Lower levels do not store who has set a retention, so each counts as an admin's.
        let specs = store.services().map(|service| &service.spec);
        let floors =
            specs.filter_map(|spec| Some((spec.name.to_ascii_lowercase(), spec.backup.keep?)));
        raised.retention_floors = floors.collect();
    }
    if Feature::Guards.is_in(level) && !store.allows(Feature::Guards) {
        guards::store_all(store, &mut raised);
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
        .filter_map(|service| raise_service(store, service, level));
    let stacks = store
        .stacks()
        .filter_map(|stack| raise_stack(stack, store.level()));
    std::iter::once(Change::update(raised))
        .chain(nodes)
        .chain(services)
        .chain(stacks)
        .collect()
}
