//! Keeps a deployer from removing or bypassing the options `allow` and `password` of an admin.

use shoal_manager_core::network::routes::guard_of;
use shoal_manager_core::store::Store;
use shoal_proto::control::StackRequest;
use shoal_proto::route::{Route, is_below};
use shoal_proto::spec::{SecretReference, ServiceSpec};

use super::ownership::{Refusal, Verdict};

/// Checks a spec that replaces `present`, or that is new. `file` is the deployment that brings the spec.
pub(super) fn check(
    store: &Store,
    spec: &ServiceSpec,
    present: Option<&ServiceSpec>,
    file: Option<&StackRequest>,
) -> Verdict {
    let held = present.map_or(&[][..], |present| &present.routes);
    let hosts = store
        .cluster()
        .into_iter()
        .flat_map(|one| &one.route_guards);
    let guards = hosts.flat_map(|(host, of_host)| of_host.iter().map(move |one| (host, one)));
    for (host, (path, admins)) in guards {
        let place = Route {
            host: host.clone(),
            path: path.clone(),
            ..Route::default()
        };
        let takes_requests = |route: &&Route| {
            if route.has_place_of(&place) {
                true
            } else if covers(&place, route) {
                // An admin may have opened a part of a guarded path, or given it another guard.
                !is_unchanged(route, held) && store.admins_guard(route).is_none()
            } else {
                let is_as_before = is_unchanged(route, held) && !has_place(held, &place);
                covers(route, &place) && !is_as_before && !stays_routed(store, spec, file, &place)
            }
        };

        for route in spec.routes.iter().filter(takes_requests) {
            let guard = guard_of(spec, route, |secret| content(store, file, secret));
            if !guard.is_as_strict_as(admins) {
                return Err(Refusal(format!(
                    "the route {route} would loosen the guard that an admin has set for \
                     {host}{path}: keep its options allow and password, and the content of its secret"
                )));
            }
        }
    }
    Ok(())
}

/// Returns whether `outer` would get requests of `inner`, if `inner` did not exist.
fn covers(outer: &Route, inner: &Route) -> bool {
    if outer.host == inner.host {
        return is_below(&inner.path, &outer.path);
    }

    let parent = inner.host.split_once('.').map_or("", |(_, parent)| parent);
    let overlaps = is_below(&inner.path, &outer.path) || is_below(&outer.path, &inner.path);
    outer.host.strip_prefix("*.") == Some(parent) && overlaps
}

fn has_place(routes: &[Route], place: &Route) -> bool {
    routes.iter().any(|route| route.has_place_of(place))
}

fn is_unchanged(route: &Route, held: &[Route]) -> bool {
    held.iter().any(|old| {
        old.has_place_of(route) && old.allowed == route.allowed && old.password == route.password
    })
}

/// Returns whether a place has a route of its own after the request.
fn stays_routed(
    store: &Store,
    spec: &ServiceSpec,
    file: Option<&StackRequest>,
    place: &Route,
) -> bool {
    let in_file = file.iter().flat_map(|file| &file.services);
    let wanted = Vec::from_iter(in_file.map(|one| &one.spec).chain([spec]));
    let stored = store.routes_of_host(&place.host).map(|(one, _)| &one.spec);
    let others = stored.filter(|old| wanted.iter().all(|new| new.name != old.name));
    let mut all = others.chain(wanted.iter().copied());
    all.any(|one| has_place(&one.routes, place))
}

/// The specs of a deployment refer to secrets by name alone.
fn content<'a>(
    store: &'a Store,
    file: Option<&'a StackRequest>,
    secret: &SecretReference,
) -> Option<&'a [u8]> {
    let Some(file) = file else {
        return Some(&store.secret(secret.id)?.spec.data[..]);
    };
    let new = file.secrets.iter().find(|one| one.name == secret.name);
    let stored = || Some(&store.secret_by_name(&secret.name)?.spec);
    Some(&new.or_else(stored)?.data[..])
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_manager_core::store::change::Change;
    use shoal_proto::object::Cluster;
    use shoal_proto::route::{Guard, parse_routes, parse_users};
    use shoal_proto::spec::SecretSpec;

    use super::*;
    use crate::rights::testing::{apply, spec_in, store};

    fn routed(routes: &str) -> ServiceSpec {
        ServiceSpec {
            routes: parse_routes(routes).unwrap(),
            ..spec_in("shop")
        }
    }

    fn guarded(host: &str, guard: Guard) -> Store {
        let mut store = store();
        let mut cluster = Cluster::clone(store.cluster().unwrap());
        cluster.route_guards = [(host.into(), [("/admin".into(), guard)].into())].into();
        apply(&mut store, &[Change::update(cluster)]);
        store
    }

    #[test]
    fn no_route_of_a_deployer_leads_around_the_subnets_of_an_admin() {
        let office = Guard {
            allowed: vec!["10.0.0.0/8".parse().unwrap()],
            users: None,
        };
        let store = guarded("a.shop.test", office);
        let routed = |text: &str| routed(&text.replace('@', "a.shop.test"));
        let present = routed("@:80 @/admin:80,allow=10.0.0.0/8 @/admin/health:80");
        for (routes, is_allowed) in [
            ("@:81 @/admin:81,allow=10.1.0.0/16 @/admin/health:81", true),
            ("@:80,allow=10.0.0.0/8", true),
            ("@/administrator:80 b.shop.test/admin:80", true),
            ("@/admin:80", false),
            ("@/admin:80,allow=10.0.0.0/8,allow=192.0.2.1", false),
            ("@/admin:80,allow=10.0.0.0/8 @/admin/users:80", false),
            ("@:80", false),
            ("*.shop.test:80", false),
        ] {
            let verdict = check(&store, &routed(routes), Some(&present), None);
            assert_eq!(verdict.is_ok(), is_allowed, "{routes}");
        }

        let after_removal = check(&store, &routed("@/admin:80"), None, None);
        assert!(after_removal.is_err());
    }

    #[test]
    fn a_deployment_cannot_bring_other_passwords() {
        let line = |letter: &str| format!("ann:$2y$05${}", letter.repeat(53));
        let staff = Guard {
            allowed: Vec::new(),
            users: parse_users(line("a").as_bytes()).ok(),
        };
        let store = guarded("shop.test", staff);
        let mut spec = routed("shop.test/admin:80,password=staff");
        Arc::make_mut(&mut spec.task).container.secrets = vec![SecretReference {
            name: "staff".into(),
            ..SecretReference::default()
        }];

        for (letter, is_allowed) in [("a", true), ("b", false)] {
            let file = StackRequest {
                secrets: vec![SecretSpec {
                    name: "staff".into(),
                    data: line(letter).into(),
                    ..SecretSpec::default()
                }],
                ..StackRequest::default()
            };
            assert_eq!(check(&store, &spec, None, Some(&file)).is_ok(), is_allowed);
        }
    }
}
