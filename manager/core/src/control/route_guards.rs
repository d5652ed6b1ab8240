//! Notes the options `allow` and `password` that admins have given to routes. No deployer can loosen them.
//!
//! ## Design notes
//! A deployer can replace a secret, and can remove a service and create it again. So the cluster stores each guard by
//! its host and path, with the hashes of its passwords. It holds for all below that path, so an open route there is
//! stored, too, if the admin wrote it or it was there first. As with the floors of retentions, the leader plans a request
//! first, and then adds the guards to its changes.

use std::collections::BTreeSet;
use std::sync::Arc;

use shoal_proto::control::ControlRequest;
use shoal_proto::network::route::is_below;
use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_proto::object::{Cluster, Service};
use shoal_proto::spec::{SecretReference, ServiceSpec};

use crate::network::routes::guard_of;
use crate::services::revision::{is_admin, is_same};
use crate::store::Store;
use crate::store::change::{Change, Object};

/// Adds the guards that an admin's request sets or lifts to the changes of that request.
pub fn note(store: &Store, request: &ControlRequest, author: &str, changes: &mut Vec<Change>) {
    let Some(cluster) = store.cluster().filter(|cluster| is_admin(cluster, author)) else {
        return;
    };

    let chosen = Vec::from_iter(objects(changes).flat_map(|one| choices(store, request, one)));
    let replaced = chosen
        .iter()
        .filter_map(|spec| store.service_by_name(&spec.name));
    let former = Vec::from_iter(replaced.chain(removed(store, request)));
    let specs = former
        .iter()
        .map(|one| &one.spec)
        .chain(chosen.iter().copied());
    let lifted = Vec::from_iter(specs.flat_map(|spec| &spec.routes));
    if lifted.is_empty() {
        return;
    }

    let mut guards = cluster.route_guards.clone();
    for route in &lifted {
        if let Some(of_host) = guards.get_mut(&route.host) {
            of_host.remove(&route.path);
        }
    }

    let mut written = Vec::from_iter(
        chosen
            .iter()
            .flat_map(|spec| spec.routes.iter().map(move |route| (*spec, route))),
    );
    written.sort_by_key(|(_, route)| &route.path);
    let hosts = BTreeSet::from_iter(lifted.iter().map(|route| &route.host));
    let others = hosts
        .into_iter()
        .flat_map(|host| store.routes_of_host(host))
        .filter(|(service, route)| {
            former.iter().all(|one| one.id != service.id)
                && store.admins_guard(&route.host, &route.path).is_none()
        });
    let others = others.map(|(service, route)| (false, (&service.spec, route)));
    for (is_written, (spec, route)) in written.into_iter().map(|one| (true, one)).chain(others) {
        let of_host = guards.entry(route.host.clone()).or_default();
        if is_written && route.is_guarded()
            || of_host.keys().any(|path| is_below(&route.path, path))
        {
            let guard = guard_of(spec, route, |secret| content(store, changes, secret));
            of_host.insert(route.path.clone(), guard);
        }
    }
    guards.retain(|_, of_host| of_host.values().any(|guard| !guard.is_open()));
    if guards == cluster.route_guards {
        return;
    }

    // The request may write the cluster already.
    for change in changes.iter_mut().rev() {
        if let Change::Put {
            object: Object::Cluster(next),
            ..
        } = change
        {
            Arc::make_mut(next).route_guards = guards;
            return;
        }
    }
    changes.push(Change::update(Cluster {
        route_guards: guards,
        ..Cluster::clone(cluster)
    }));
}

fn objects(changes: &[Change]) -> impl Iterator<Item = &Object> {
    changes.iter().filter_map(|change| match change {
        Change::Put { object, .. } => Some(object),
        _ => None,
    })
}

/// A deployment brings its secrets along.
fn content<'a>(
    store: &'a Store,
    changes: &'a [Change],
    wanted: &SecretReference,
) -> Option<&'a [u8]> {
    let new = objects(changes).find_map(|object| match object {
        Object::Secret(secret) if secret.id == wanted.id => Some(secret),
        _ => None,
    });
    Some(&new.or_else(|| store.secret(wanted.id))?.spec.data[..])
}

/// Returns the specs whose routes the sender has chosen. An update of something else only passes them on.
fn choices<'a>(
    store: &Store,
    request: &ControlRequest,
    object: &'a Object,
) -> Vec<&'a ServiceSpec> {
    match (object, request) {
        (Object::Service(new), _) => {
            let is_update = matches!(request, ControlRequest::UpdateService { .. });
            // An update without any difference confirms the routes as they are.
            let is_chosen = store.service(new.id).is_none_or(|old| {
                old.spec.routes != new.spec.routes
                    || old.spec.task.container.secrets != new.spec.task.container.secrets
                    || is_update && is_same(&old.spec, &new.spec)
            });
            Vec::from_iter(is_chosen.then_some(&new.spec))
        }
        (
            Object::Stack(stack),
            ControlRequest::DeployStack(_) | ControlRequest::RollbackStack { .. },
        ) => Vec::from_iter(stack.revision.spec.services.values().map(|one| &one.spec)),
        _ => Vec::new(),
    }
}

fn removed<'a>(store: &'a Store, request: &ControlRequest) -> Vec<&'a Arc<Service>> {
    match request {
        ControlRequest::RemoveService(id) => Vec::from_iter(store.service(*id)),
        ControlRequest::RemoveStack(name) => {
            let is_member =
                |one: &&Arc<Service>| one.spec.labels.get(NAMESPACE_LABEL) == Some(name);
            store.routed_services().filter(is_member).collect()
        }
        _ => Vec::new(),
    }
}
