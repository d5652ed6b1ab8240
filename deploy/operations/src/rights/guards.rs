//! Refuses a deployer's route that is looser than an admin's guard, or that leads around one.

use shoal_manager_core::network::routes::{enforced_routes, guard_of};
use shoal_manager_core::store::Store;
use shoal_proto::control::StackRequest;
use shoal_proto::level::Feature;
use shoal_proto::network::route::{Guard, Route};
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
    for route in &spec.routes {
        let mut admins = vec![store.admins_guard(&route.host, &route.path)];
        // A new host takes all its paths from the wildcard.
        if let Some((_, parent)) = route.host.split_once('.')
            && held.iter().all(|old| old.host != route.host)
            && store.routes_of_host(&route.host).next().is_none()
        {
            let wildcard = format!("*.{parent}");
            let paths = store.guarded_paths(&wildcard);
            admins.extend(paths.map(|path| store.admins_guard(&wildcard, path)));
        }

        let mut guard = guard_of(spec, route, |secret| content(store, file, secret));
        if store.allows(Feature::Guards) {
            complete(store, route, file.is_some(), &mut guard);
        }
        if !admins.iter().all(|admins| guard.is_as_strict_as(admins)) {
            return Err(Refusal(format!(
                "the route {route} would loosen a guard that an admin has set: keep its options \
                 allow and password, and the content of its secret"
            )));
        }
        if store.allows(Feature::Guards) {
            check_open(store, route, held)?;
            check_port(store, route, &guard, spec, present)?;
        }
    }
    Ok(())
}

/// Adds the options that a route may omit: those that it inherits, and in a file those that no file has had.
fn complete(store: &Store, route: &Route, is_file: bool, guard: &mut Guard) {
    let admins = store.admins_guard(&route.host, &route.path);
    let stored = store.guards_of_host(&route.host).get(&route.path);
    let own = stored.filter(|one| !one.is_deployers);
    if guard.allowed.is_empty()
        && own.is_none_or(|own| own.allowed.is_empty() || is_file && !own.is_allow_in_file)
    {
        guard.allowed = admins.allowed;
    }
    if guard.users.is_none()
        && own.is_none_or(|own| own.users.is_none() || is_file && !own.is_password_in_file)
    {
        guard.users = admins.users;
    }
}

fn check_open(store: &Store, route: &Route, held: &[Route]) -> Verdict {
    let stored = store.guards_of_host(&route.host).get(&route.path);
    let was_open = stored.is_some_and(|one| !one.inherits)
        || held
            .iter()
            .any(|old| old.is_open && old.has_place_of(route));
    if route.is_open && !was_open {
        return Err(Refusal::for_admins("the option open of a route"));
    }
    Ok(())
}

/// Fails if a new route gives another name to the paths that an admin guards on a port of the tasks.
fn check_port(
    store: &Store,
    route: &Route,
    guard: &Guard,
    spec: &ServiceSpec,
    present: Option<&ServiceSpec>,
) -> Verdict {
    let way = |one: &Route| (one.port, one.strips_prefix);
    let mut held = present.iter().flat_map(|present| &present.routes);
    if held.any(|old| old.has_place_of(route) && way(old) == way(route)) {
        return Ok(());
    }

    let specs = present.into_iter().chain([spec]);
    for other in specs.flat_map(|one| enforced_routes(store, one)) {
        let is_renamed = other.host != route.host || route.strips_prefix;
        let admins = store.admins_guard(&other.host, &other.path);
        if other.port == route.port && is_renamed && !guard.is_as_strict_as(&admins) {
            return Err(Refusal(format!(
                "the route {route} would lead around the guard that an admin has set for {other}: \
                 give it the same options allow and password, or another port"
            )));
        }
    }
    Ok(())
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
    let stored = || Some(&store.secret_meant_by(&secret.name)?.spec);
    Some(&new.or_else(stored)?.data[..])
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_manager_core::store::change::Change;
    use shoal_proto::level::LEVEL;
    use shoal_proto::network::route::{StoredGuard, parse_routes, parse_users};
    use shoal_proto::object::Cluster;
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
        let guard = StoredGuard {
            allowed: guard.allowed,
            users: guard.users,
            ..StoredGuard::default()
        };
        cluster.level = LEVEL;
        cluster.route_guards = [(
            host.into(),
            [
                ("/admin".into(), guard),
                ("/admin/health".into(), StoredGuard::default()),
            ]
            .into(),
        )]
        .into();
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
            ("@/administrator:80 b.shop.test/admin:81", true),
            ("b.shop.test:80", false),
            ("b.shop.test:80,allow=10.0.0.0/8", true),
            ("@/public:80,strip-prefix", false),
            ("@/admin/health:80,open", true),
            ("@/admin/users:80,open,allow=10.0.0.0/8", false),
            ("@/admin:80", false),
            ("@/admin:80,allow=10.0.0.0/8,allow=192.0.2.1", false),
            ("@/admin:80,allow=10.0.0.0/8 @/admin/users:80", true),
            ("@/admin/users:80,allow=192.0.2.1", false),
        ] {
            let verdict = check(&store, &routed(routes), Some(&present), None);
            assert_eq!(verdict.is_ok(), is_allowed, "{routes}");
        }

        let after_removal = check(&store, &routed("@/admin:80"), None, None);
        assert!(after_removal.is_err());

        let file = StackRequest::default();
        assert!(check(&store, &routed("@/admin:80"), Some(&present), Some(&file)).is_ok());
    }

    #[test]
    fn a_new_host_keeps_the_guard_of_its_wildcard() {
        let office = Guard {
            allowed: vec!["10.0.0.0/8".parse().unwrap()],
            users: None,
        };
        let store = guarded("*.shop.test", office);
        assert!(check(&store, &routed("a.shop.test:80"), None, None).is_err());
        assert!(check(&store, &routed("a.shop.test:80,allow=10.0.0.1"), None, None).is_ok());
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
