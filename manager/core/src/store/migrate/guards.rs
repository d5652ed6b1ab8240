//! Level 5 stores only the guards that admins have given to routes, and its routes inherit no others.

use shoal_proto::extension::ports::is_same_port;
use shoal_proto::network::route::{HostGuards, Route, StoredGuard, is_below};
use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_proto::object::{Cluster, PortGuard};
use shoal_proto::spec::{PortConfig, ServiceSpec};

use crate::store::Store;
use crate::store::guards::tidy;

/// Stores the guards of all specs, and notes the routes below them that stay as open as they are.
pub(super) fn store_all(store: &Store, cluster: &mut Cluster) {
    for service in store.services().filter(|one| !one.pending_delete) {
        let spec = &service.spec;
        let file = file_of(store, spec);
        for route in &spec.routes {
            let of_host = cluster.route_guards.entry(route.host.clone()).or_default();
            let stored = of_host
                .entry(route.path.clone())
                .or_insert_with(|| of_deployer(store, spec, route));
            let mut written = file.iter().flat_map(|file| &file.routes);
            if let Some(written) = written.find(|one| one.has_place_of(route)) {
                stored.is_allow_in_file = !written.allowed.is_empty();
                stored.is_password_in_file = written.password.is_some();
            }
        }

        let guards = Vec::from_iter(scoped(spec).map(|port| PortGuard {
            port: port.clone(),
            is_in_file: file.is_some_and(|file| scoped(file).any(|one| is_same_port(one, port))),
        }));
        cluster.port_guards.insert(spec.name.clone(), guards);
    }

    cluster
        .route_guards
        .values_mut()
        .for_each(inherit_later_guards);
    tidy(cluster);
}

/// Only the files of `shoal stack deploy` are known. All other guards count as made by hand.
fn file_of<'a>(store: &'a Store, spec: &ServiceSpec) -> Option<&'a ServiceSpec> {
    let stack = store.stack_by_name(spec.labels.get(NAMESPACE_LABEL)?)?;
    Some(&stack.revision.spec.services.get(&spec.name)?.spec)
}

fn scoped(spec: &ServiceSpec) -> impl Iterator<Item = &PortConfig> {
    let ports = spec.endpoint.ports.iter();
    ports.filter(|port| !port.scopes.is_empty())
}

fn of_deployer(store: &Store, spec: &ServiceSpec, route: &Route) -> StoredGuard {
    let own = store.own_guard(spec, route);
    StoredGuard {
        allowed: own.allowed,
        users: own.users,
        inherits: !store.admins_guard(&route.host, &route.path).is_open(),
        is_deployers: true,
        ..StoredGuard::default()
    }
}

/// A path without a guard above it needs no exception.
fn inherit_later_guards(of_host: &mut HostGuards) {
    let mut guarded = Vec::<&String>::new();
    for (path, stored) in of_host {
        stored.inherits |= !guarded.iter().any(|above| is_below(path, above));
        guarded.extend(stored.has_options().then_some(path));
    }
}
