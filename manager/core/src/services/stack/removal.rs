//! Removes services of a stack, so that each stops after those that depend on it.

use std::collections::BTreeMap;
use std::sync::Arc;

use shoal_proto::id::ServiceId;
use shoal_proto::object::Service;

use crate::store::Store;
use crate::store::change::{Change, Object};

/// Returns the changes that remove these services of a stack.
///
/// The dependencies of a service are those of the newest revision that defines it. That revision also defines the
/// awaited services, so several revisions cannot form a circle.
pub(crate) fn remove_services(store: &Store, name: &str, removed: &[Arc<Service>]) -> Vec<Change> {
    let stack = store.stack_by_name(name);
    // A service that was removed a moment ago may still be saving its work.
    let stopping = store.stack_members(name).filter_map(|member| match member {
        Object::Service(service) if service.pending_delete => Some(service),
        _ => None,
    });

    let mut dependents = BTreeMap::<&String, Vec<ServiceId>>::new();
    for service in stopping.chain(removed.iter().cloned()) {
        let mut revisions = stack.iter().flat_map(|stack| stack.revisions()).rev();
        let defined = revisions.find_map(|one| one.spec.services.get(&service.spec.name));
        for awaited in defined.into_iter().flat_map(|one| one.depends_on.keys()) {
            dependents.entry(awaited).or_default().push(service.id);
        }
    }

    let removal = |service: &Arc<Service>| {
        Change::update(Service {
            pending_delete: true,
            stops_after: dependents.remove(&service.spec.name).unwrap_or_default(),
            ..Service::clone(service)
        })
    };
    removed.iter().map(removal).collect()
}
