//! Revises the guards of routes.

use std::collections::{BTreeMap, BTreeSet};

use shoal_proto::network::route::{Guard, Route, StoredGuard, guard_at, is_below};
use shoal_proto::object::Cluster;
use shoal_proto::spec::ServiceSpec;

use super::{Cause, Request};
use crate::store::guards::of_host;

/// A host and a path before and after a request. The route may move between the services of a stack.
#[derive(Default)]
struct Place<'a> {
    old: Option<&'a Route>,
    new: Option<&'a Route>,
    old_guard: Guard,
    new_guard: Guard,
    is_chosen: bool,
}

fn places<'a>(request: &Request<'a>) -> BTreeMap<(&'a str, &'a str), Place<'a>> {
    let key = |route: &'a Route| (route.host.as_str(), route.path.as_str());
    let routes = |spec: &'a ServiceSpec| spec.routes.iter().map(move |one| (spec, one));
    let mut places = BTreeMap::<_, Place<'a>>::new();
    for &(old, new) in &request.pairs {
        for (spec, route) in old.into_iter().flat_map(routes) {
            let place = places.entry(key(route)).or_default();
            place.old = Some(route);
            place.old_guard = request.guard(spec, route);
        }

        let is_chosen = request.is_chosen(old, new);
        for (spec, route) in new.into_iter().flat_map(routes) {
            let place = places.entry(key(route)).or_default();
            place.new = Some(route);
            place.new_guard = request.guard(spec, route);
            place.is_chosen = is_chosen;
        }
    }
    places
}

/// Returns the routes that serve a host after the request.
pub(super) fn routes_after<'a>(request: &Request<'a>, host: &'a str) -> Vec<&'a Route> {
    let is_replaced = |name: &str| {
        let mut former = request.pairs.iter().filter_map(|pair| pair.0);
        former.any(|spec| spec.name == name)
    };
    let others = request
        .store
        .routes_of_host(host)
        .filter(|(service, _)| !is_replaced(&service.spec.name))
        .map(|(_, route)| route);
    let written = request.pairs.iter().filter_map(|pair| pair.1);
    let all = written.flat_map(|spec| &spec.routes).chain(others);
    all.filter(|route| route.host == host).collect()
}

pub(super) fn revise(request: &Request<'_>, next: &mut Cluster, warnings: &mut Vec<String>) {
    let places = places(request);
    if request.cause == Cause::Removal {
        for &(host, path) in places.keys() {
            remove(request, next, host, path);
        }
        return;
    }

    for (&(host, path), place) in &places {
        let of_host = next.route_guards.entry(host.to_owned()).or_default();
        let stored = of_host.entry(path.to_owned()).or_insert(StoredGuard {
            inherits: true,
            ..StoredGuard::default()
        });
        let name = format!("{host}{path}");
        let before = stored.guard();
        revise_place(request, place, request.lifted.contains(&name), stored);
        warnings.extend(told(&name, place, &before, &stored.guard()));
    }
    for host in BTreeSet::from_iter(places.keys().map(|(host, _)| *host)) {
        warnings.extend(heirs(request, next, host));
    }
}

fn revise_place(
    request: &Request<'_>,
    place: &Place<'_>,
    is_named: bool,
    stored: &mut StoredGuard,
) {
    let cause = request.cause;
    let was_open = place.old.is_some_and(|route| route.is_open);
    let is_open = place.new.is_some_and(|route| route.is_open);
    let is_deciding = request.is_admin && !cause.is_rollback();
    if is_open {
        let is_stated = !was_open || is_named || cause == Cause::Deployment;
        stored.inherits &= !(is_deciding && is_stated);
    } else {
        stored.inherits |= is_named
            || if place.new.is_some() {
                was_open
            } else {
                is_deciding
            };
    }

    if !may_change(request, stored) {
        return;
    }
    stored.is_deployers |= !stored.has_options();
    stored.is_deployers &= !(request.is_admin && place.is_chosen);

    // A file with `open` has never had the options that an admin has since given to its route.
    if is_named || cause == Cause::Edit && is_open && !was_open {
        clear(stored);
    }
    let Place {
        old_guard: old,
        new_guard: new,
        ..
    } = place;
    cause.revise(
        &mut stored.allowed,
        &mut stored.is_allow_in_file,
        &old.allowed,
        &new.allowed,
    );
    cause.revise(
        &mut stored.users,
        &mut stored.is_password_in_file,
        &old.users,
        &new.users,
    );
    stored.is_deployers &= stored.has_options();
}

fn may_change(request: &Request<'_>, stored: &StoredGuard) -> bool {
    request.is_admin || stored.is_deployers || !stored.has_options()
}

fn clear(stored: &mut StoredGuard) {
    stored.allowed.clear();
    stored.users = None;
    stored.is_allow_in_file = false;
    stored.is_password_in_file = false;
}

/// A removed service takes the guard of its route along, unless a longer route inherits the guard. The last route of a
/// host takes all guards along.
fn remove(request: &Request<'_>, next: &mut Cluster, host: &str, path: &str) {
    let remaining = routes_after(request, host);
    let is_inherited = remaining.iter().any(|route| is_below(&route.path, path));
    for (own, stored) in next.route_guards.get_mut(host).into_iter().flatten() {
        if (remaining.is_empty() || own == path && !is_inherited) && may_change(request, stored) {
            clear(stored);
            stored.inherits |= request.is_admin;
        }
    }
}

/// Returns the warnings about the options of a place that go, and about those that stay without their spec.
fn told(name: &str, place: &Place<'_>, before: &Guard, after: &Guard) -> Vec<String> {
    let mut lifted = before.clone();
    lifted.allowed.retain(|_| after.allowed.is_empty());
    lifted.users.take_if(|_| after.users.is_some());

    let mut warnings = Vec::new();
    if !lifted.is_open() {
        warnings.push(format!("the guard {lifted} of {name} is lifted"));
    }
    if let Some(route) = place.new.or(place.old)
        && place.old_guard != place.new_guard
        && !place.new_guard.is_as_strict_as(after)
    {
        let scheme = if route.is_plain { "http://" } else { "" };
        warnings.push(format!(
            "the guard {after} of {name} stays, although the new spec lacks it: an admin lifts it \
             with `shoal service update --route-add {scheme}{name}:{},open`",
            route.port
        ));
    }
    warnings
}

/// Returns a warning for each route of a host that begins to have a guard without any option of its own.
fn heirs(request: &Request<'_>, next: &Cluster, host: &str) -> Vec<String> {
    let guards = of_host(Some(next), host);
    let mut warnings = Vec::new();
    for route in routes_after(request, host) {
        let guard = guard_at(guards, &route.path, |_| true);
        let has_own = guards
            .get(&route.path)
            .is_some_and(StoredGuard::has_options);
        if guard.is_open() || has_own {
            continue;
        }

        let mut present = request.store.routes_of_host(host);
        let is_new = !present.any(|(_, old)| old.has_place_of(route));
        if is_new || request.store.stored_guard(host, &route.path).is_open() {
            warnings.push(format!(
                "the route {route} inherits the guard {guard}: an admin can give it the option open"
            ));
        }
    }
    warnings
}
