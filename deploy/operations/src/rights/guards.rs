//! Refuses a deployer's route that is looser than an admin's guard. The nodes would enforce that guard anyway.

use shoal_manager_core::network::routes::guard_of;
use shoal_manager_core::store::Store;
use shoal_proto::control::StackRequest;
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
        let mut admins = Vec::from_iter(store.admins_guard(&route.host, &route.path));
        // A new host takes all its paths from the wildcard.
        if let Some((_, parent)) = route.host.split_once('.')
            && held.iter().all(|old| old.host != route.host)
            && store.routes_of_host(&route.host).next().is_none()
        {
            admins.extend(
                store
                    .admins_guards(&format!("*.{parent}"))
                    .map(|(_, guard)| guard),
            );
        }

        let guard = guard_of(spec, route, |secret| content(store, file, secret));
        if !admins.iter().all(|admins| guard.is_as_strict_as(admins)) {
            return Err(Refusal(format!(
                "the route {route} would loosen a guard that an admin has set: keep its options \
                 allow and password, and the content of its secret"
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
    let stored = || Some(&store.secret_by_name(&secret.name)?.spec);
    Some(&new.or_else(stored)?.data[..])
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use shoal_manager_core::store::change::Change;
    use shoal_proto::network::route::{Guard, parse_routes, parse_users};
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
        cluster.route_guards = [(
            host.into(),
            [
                ("/admin".into(), guard),
                ("/admin/health".into(), Guard::default()),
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
            ("@/administrator:80 b.shop.test/admin:80", true),
            ("@/admin:80", false),
            ("@/admin:80,allow=10.0.0.0/8,allow=192.0.2.1", false),
            ("@/admin:80,allow=10.0.0.0/8 @/admin/users:80", false),
        ] {
            let verdict = check(&store, &routed(routes), Some(&present), None);
            assert_eq!(verdict.is_ok(), is_allowed, "{routes}");
        }

        let after_removal = check(&store, &routed("@/admin:80"), None, None);
        assert!(after_removal.is_err());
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
