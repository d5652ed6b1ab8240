//! Notes who has made a revision of a service or a stack.
//!
//! ## Design notes
//! Many requests can make a revision, and none of them depends on its sender. So the leader plans a request first, and
//! then adds the author and the note to its changes. The services of a stack get the author of their deployment.

use std::sync::Arc;

use shoal_proto::object::rollout::Revision;
use shoal_proto::object::rollout::note::{MANAGERS, Note};
use shoal_proto::object::{Cluster, Service, UserRole};
use shoal_proto::time::Timestamp;

use crate::store::Store;
use crate::store::change::{Change, Object};

/// Returns whether an admin has sent a request. Only the names of users have no colon, and all other callers have the
/// rights of an admin. The managers choose nothing: a deployer can bring about their rollbacks.
pub fn is_admin(cluster: &Cluster, author: &str) -> bool {
    let mut users = cluster.users.iter().map(|user| &user.spec);
    author.contains(':') && author != MANAGERS
        || users.any(|user| user.name == author && user.role == UserRole::Admin)
}

/// Names the author in the revisions that the changes of a request make. An empty name changes nothing.
pub fn attribute(store: &Store, changes: &mut [Change], author: &str, note: &Note, now: Timestamp) {
    if author.is_empty() {
        return;
    }

    for change in changes {
        let Change::Put { object, .. } = change else {
            continue;
        };
        match object {
            Object::Service(service) => {
                attribute_service(store, Arc::make_mut(service), author, note, now);
            }
            Object::Stack(stack) => {
                let stored = store.stack_by_name(&stack.name);
                let revision = &mut Arc::make_mut(stack).revision;
                author.clone_into(&mut revision.author);
                revision.note.claim.clone_from(&note.claim);
                // An unchanged stack is deployed again under its revision, whose message still holds.
                if stored.is_none_or(|old| old.revision.number != revision.number) {
                    revision.note.message.clone_from(&note.message);
                }
            }
            _ => {}
        }
    }
}

/// Names the author of the service's current revision, unless the store has that revision already.
pub(crate) fn attribute_service(
    store: &Store,
    service: &mut Service,
    author: &str,
    note: &Note,
    now: Timestamp,
) {
    let stored = store.service(service.id).map(|old| revision_number(old));
    if author.is_empty() || stored == Some(revision_number(service)) {
        return;
    }

    let revision = service.revision.get_or_insert_with(|| Revision {
        number: 1,
        created_at: now,
        ..Revision::default()
    });
    author.clone_into(&mut revision.author);
    revision.note.clone_from(note);
}

/// A service without a record still has its first spec.
fn revision_number(service: &Service) -> u64 {
    service.revision.as_ref().map_or(1, |own| own.number)
}

#[cfg(test)]
mod tests {
    use shoal_proto::control::{ControlRequest, StackRequest};
    use shoal_proto::object::stack::StackService;
    use shoal_proto::spec::{FailureAction, ServiceMode, ServiceSpec, UpdateConfig};

    use super::*;
    use crate::control::{Context, plan_request};
    use crate::services::revision::current;
    use crate::testing::{Fate, World, image, replicated};

    fn send(world: &mut World, author: &str, request: &ControlRequest) {
        let context = Context {
            now: world.now,
            ..Context::default()
        };
        let mut planned = plan_request(&world.store, request, context, &mut world.ids).unwrap();
        let note = Note::new(&format!("by {author}"), "").unwrap();
        attribute(&world.store, &mut planned.changes, author, &note, world.now);
        crate::store::newer::restrict(&world.store, &mut planned.changes);
        world.apply(&planned.changes);
        for _ in 0..4 {
            world.run();
            world.pass(10);
        }
    }

    fn create(world: &mut World, author: &str) {
        let mut spec = Box::new(replicated("web", 1));
        spec.update = Some(UpdateConfig {
            failure_action: FailureAction::Rollback,
            ..UpdateConfig::default()
        });
        send(world, author, &ControlRequest::CreateService(spec));
    }

    fn update(world: &mut World, author: &str, change: impl FnOnce(&mut ServiceSpec)) {
        let service = world.store.service_by_name("web").unwrap();
        let mut spec = Box::new(service.spec.clone());
        change(&mut spec);
        let request = ControlRequest::UpdateService {
            id: service.id,
            version: service.meta.version,
            spec,
            edit: None,
        };
        send(world, author, &request);
    }

    fn authors(world: &World, name: &str) -> Vec<String> {
        let service = world.store.service_by_name(name).unwrap();
        let former = service.history.iter().map(|one| one.revision.clone());
        let all = former.chain([current(&world.store, service, world.now)]);
        all.map(|revision| revision.author).collect()
    }

    #[test]
    fn a_revision_keeps_its_author_and_passes_it_to_no_other() {
        let mut world = World::new(1);
        create(&mut world, "ann");
        update(&mut world, "bo", |spec| {
            spec.mode = ServiceMode::Replicated { replicas: 2 };
        });
        update(&mut world, "", |spec| {
            spec.labels.insert("team".into(), "shop".into());
        });
        update(&mut world, "cy", |spec| image(spec, "web:2"));
        assert_eq!(authors(&world, "web"), ["ann", "", "cy"]);
    }

    #[test]
    fn the_managers_are_the_author_of_an_automatic_rollback() {
        let mut world = World::new(1);
        world.fates.insert("web:2".into(), Fate::Rejected);
        create(&mut world, "ann");
        update(&mut world, "bo", |spec| image(spec, "web:2"));
        assert_eq!(authors(&world, "web"), ["ann", "bo", MANAGERS]);
    }

    #[test]
    fn the_services_of_a_stack_get_the_author_of_their_deployment() {
        let mut world = World::new(1);
        for (author, name) in [("ann", "web:2"), ("bo", "web:3")] {
            let mut spec = replicated("shop_web", 1);
            image(&mut spec, name);
            let stack = Box::new(StackRequest {
                name: "shop".into(),
                services: vec![StackService {
                    spec,
                    ..StackService::default()
                }],
                ..StackRequest::default()
            });
            send(&mut world, author, &ControlRequest::DeployStack(stack));
        }

        let revisions = world.store.stack_by_name("shop").unwrap().revisions();
        let of_stack = Vec::from_iter(revisions.map(|one| one.author.as_str()));
        assert_eq!(of_stack, ["ann", "bo"]);
        assert_eq!(authors(&world, "shop_web"), of_stack);
    }

    #[test]
    fn a_note_makes_no_revision_and_outlives_a_rollback() {
        let mut world = World::new(1);
        create(&mut world, "ann");
        update(&mut world, "bo", |_| ());
        let last = |world: &World| {
            let service = world.store.services().next().unwrap();
            let revision = service.last_change(world.now).unwrap();
            (revision.number, revision.note.message.clone())
        };
        assert_eq!(last(&world), (1, "by ann".to_owned()));

        update(&mut world, "bo", |spec| image(spec, "web:2"));
        update(&mut world, MANAGERS, |spec| image(spec, "web:1"));
        assert_eq!(last(&world), (2, "by bo".to_owned()));
    }
}
