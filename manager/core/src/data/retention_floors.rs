//! Notes the retentions that admins have set for services. No deployer can go below such a floor.
//!
//! ## Design notes
//! A deployer can replace a spec, and can remove a service and create it again, while the backups stay under the name
//! of the service. So the cluster stores the floors by that name. As with the authors of revisions, the leader plans a
//! request first, and then adds the floors to its changes.

use shoal_proto::control::ControlRequest;
use shoal_proto::object::Cluster;
use shoal_proto::spec::ServiceSpec;

use crate::services::revision::{is_admin, is_same};
use crate::services::stack::with_protection;
use crate::store::Store;
use crate::store::change::{Change, Object};

/// Adds the floors that an admin's request sets or lifts to the changes of that request.
pub fn note(store: &Store, request: &ControlRequest, author: &str, changes: &mut Vec<Change>) {
    let Some(cluster) = store.cluster().filter(|cluster| is_admin(cluster, author)) else {
        return;
    };

    let mut chosen = Vec::from_iter(changes.iter().flat_map(|one| choices(store, request, one)));
    chosen.retain(|spec| store.retention_floor(&spec.name) != spec.backup.keep);
    if chosen.is_empty() {
        return;
    }

    let mut next = Cluster::clone(cluster);
    for spec in chosen {
        let key = spec.name.to_ascii_lowercase();
        match spec.backup.keep {
            Some(keep) => next.retention_floors.insert(key, keep),
            None => next.retention_floors.remove(&key),
        };
    }
    changes.push(Change::update(next));
}

/// Returns the specs whose retention the sender has chosen. An update of something else only passes the retention on.
fn choices<'a>(
    store: &Store,
    request: &ControlRequest,
    change: &'a Change,
) -> Vec<&'a ServiceSpec> {
    let Change::Put { object, .. } = change else {
        return Vec::new();
    };
    match object {
        Object::Service(new) => {
            let is_update = matches!(request, ControlRequest::UpdateService { .. });
            // An update without any difference confirms the retention that a deployer has set.
            let is_chosen = store.service(new.id).is_none_or(|old| {
                old.spec.backup.keep != new.spec.backup.keep
                    || is_update && is_same(&old.spec, &new.spec)
            });
            Vec::from_iter(is_chosen.then_some(&new.spec))
        }
        Object::Stack(stack) => {
            let spec = &stack.revision.spec;
            let orphans = spec
                .orphans
                .values()
                .filter(|_| stack.revision.rollback_to.is_some());
            let specs = spec.services.values().chain(orphans).map(|one| &one.spec);
            // A retention that no file has named stays, and so does its floor.
            let is_chosen = |spec: &&ServiceSpec| {
                with_protection(store, stack, spec).backup.keep == spec.backup.keep
            };
            specs.filter(is_chosen).collect()
        }
        _ => Vec::new(),
    }
}

#[cfg(test)]
mod tests {
    use shoal_proto::control::StackRequest;
    use shoal_proto::level::LEVEL;
    use shoal_proto::object::User;
    use shoal_proto::object::UserRole;
    use shoal_proto::object::stack::StackService;
    use shoal_proto::spec::Retention;

    use super::*;
    use crate::control::{Context, plan_request};
    use crate::store::migrate::raise;
    use crate::testing::{World, replicated};

    fn world(level: u32) -> World {
        let mut world = World::with_level(1, level);
        let mut cluster = Cluster::clone(world.store.cluster().unwrap());
        for (name, role) in [("ann", UserRole::Admin), ("ci", UserRole::Deployer)] {
            let mut user = User::default();
            user.spec.name = name.into();
            user.spec.role = role;
            cluster.users.push(user);
        }
        world.apply(&[Change::update(cluster)]);
        world
    }

    fn keeping(keep: &str, replicas: u64) -> ServiceSpec {
        let mut spec = replicated("shop_db", replicas);
        spec.backup.keep = Retention::parse(keep);
        spec
    }

    /// Returns the floor after the request.
    fn send(world: &mut World, author: &str, request: &ControlRequest) -> Option<Retention> {
        let context = Context {
            now: world.now,
            ..Context::default()
        };
        let mut planned = plan_request(&world.store, request, context, &mut world.ids).unwrap();
        note(&world.store, request, author, &mut planned.changes);
        world.apply(&planned.changes);
        world.run();
        world.store.retention_floor("shop_DB")
    }

    fn write(world: &mut World, author: &str, spec: ServiceSpec) -> Option<Retention> {
        let spec = Box::new(spec);
        let request = match world.store.service_by_name(&spec.name) {
            Some(old) => ControlRequest::UpdateService {
                id: old.id,
                version: old.meta.version,
                spec,
                edit: None,
            },
            None => ControlRequest::CreateService(spec),
        };
        send(world, author, &request)
    }

    #[test]
    fn only_the_choice_of_an_admin_moves_the_floor() {
        let mut world = world(LEVEL);
        for (author, keep, replicas, floor) in [
            ("unix:0", "12m", 1, "12m"),
            ("ci", "24m", 1, "12m"),
            ("ann", "24m", 2, "12m"),
            ("ann", "24m", 2, "24m"),
            ("", "2d", 2, "24m"),
            ("ann", "1d", 2, "1d"),
            ("ann", "", 2, ""),
        ] {
            let found = write(&mut world, author, keeping(keep, replicas));
            assert_eq!(found, Retention::parse(floor), "{author} sets {keep}");
        }
    }

    #[test]
    fn the_floor_of_a_deployment_outlasts_its_service() {
        let mut world = world(LEVEL);
        let deploy = |keep| {
            ControlRequest::DeployStack(Box::new(StackRequest {
                name: "shop".into(),
                services: vec![StackService {
                    spec: keeping(keep, 1),
                    ..StackService::default()
                }],
                ..StackRequest::default()
            }))
        };
        for (author, request) in [
            ("ann", deploy("12m")),
            ("ci", ControlRequest::RemoveStack("shop".into())),
            ("ci", deploy("24m")),
        ] {
            assert_eq!(send(&mut world, author, &request), Retention::parse("12m"));
        }
    }

    #[test]
    fn a_retention_of_a_lower_level_counts_as_that_of_an_admin() {
        let mut world = world(4);
        let year = Retention::parse("12m");
        write(&mut world, "ci", keeping("12m", 1));
        assert!(world.store.cluster().unwrap().retention_floors.is_empty());

        let rise = raise(&world.store, LEVEL);
        world.apply(&rise);
        assert_eq!(write(&mut world, "ci", keeping("24m", 1)), year);
    }
}
