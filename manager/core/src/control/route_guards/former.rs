//! The rule of level 5, which goes with that level: an admin's request replaces the guards of its routes. An open route
//! below a guard is stored, too, if the admin wrote it or it was there first.

use std::collections::BTreeSet;

use shoal_proto::network::route::{HostGuards, Route, StoredGuard, is_below};
use shoal_proto::object::Cluster;

use super::{Cause, Request};

pub(super) fn revise(request: &Request<'_>, next: &mut Cluster) {
    let store = request.store;
    let is_written = |(old, new): &super::Pair<'_>| match new {
        Some(_) => request.is_chosen(*old, *new),
        None => request.cause == Cause::Removal,
    };
    let pairs = Vec::from_iter(request.pairs.iter().copied().filter(is_written));
    let former = Vec::from_iter(pairs.iter().filter_map(|pair| pair.0));
    let chosen = Vec::from_iter(pairs.iter().filter_map(|pair| pair.1));
    let lifted = Vec::from_iter(former.iter().chain(&chosen).flat_map(|spec| &spec.routes));

    let guards = &mut next.route_guards;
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
            former.iter().all(|one| one.name != service.spec.name)
                && !is_covered(store.guards_of_host(&route.host), route)
        });
    let others = others.map(|(service, route)| (false, (&service.spec, route)));
    for (is_written, (spec, route)) in written.into_iter().map(|one| (true, one)).chain(others) {
        let of_host = guards.entry(route.host.clone()).or_default();
        if is_written && route.is_guarded() || is_covered(of_host, route) {
            let guard = request.guard(spec, route);
            let stored = StoredGuard {
                allowed: guard.allowed,
                users: guard.users,
                ..StoredGuard::default()
            };
            of_host.insert(route.path.clone(), stored);
        }
    }
    guards.retain(|_, of_host| of_host.values().any(StoredGuard::has_options));
}

fn is_covered(of_host: &HostGuards, route: &Route) -> bool {
    of_host.keys().any(|path| is_below(&route.path, path))
}
