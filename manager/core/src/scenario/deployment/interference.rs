//! Other commands during and after a deployment.

use shoal_proto::object::TaskState;
use shoal_proto::object::rollout::Steering;
use shoal_proto::spec::{FileTarget, SecretReference, SecretSpec};

use super::*;
use crate::reconcile::Dirty;
use crate::store::change::{Change, ObjectKey};
use crate::testing::with_task;

#[test]
fn a_finished_deployment_undoes_nothing() {
    let mut shop = Shop::deployed();
    shop.world
        .update(shop.service("app").id, |spec| image(spec, "app:7"));
    shop.world.remove(shop.service("db").id);
    shop.world.fail_over();
    shop.world.run();
    assert_eq!((shop.image("app"), shop.has("db")), ("app:7", false));

    for name in ["app", "migrate"] {
        assert_eq!(shop.stack().revision.state, StackState::Deployed);
        shop.world.remove(shop.service(name).id);
        shop.world.settle();
    }
    assert!(shop.world.store.stack_by_name(STACK).is_none());
}

#[test]
fn a_deployment_follows_scaling_and_yields_to_an_update() {
    let mut shop = Shop::new();
    shop.set_image("db", "slow");
    shop.begin();
    shop.world.scale(shop.service("db").id, 2);
    assert_eq!(shop.wait(5), StackState::Deploying);

    shop.world
        .update(shop.service("db").id, |spec| image(spec, "db:7"));
    shop.fail_with("another command changed");
}

#[test]
fn the_removal_of_a_service_ends_the_deployment() {
    let mut shop = Shop::new();
    shop.set_image("migrate", "endless");
    shop.begin();
    shop.world
        .report(shop.tasks("migrate")[0], TaskState::Complete);
    shop.world.remove(shop.service("db").id);
    shop.fail_with("service db: the service was removed");
    assert!(!shop.has("app"));
}

#[test]
fn a_late_plan_creates_no_service_of_a_removed_stack() {
    let mut shop = Shop::new();
    shop.send().unwrap();
    let world = &mut shop.world;
    let plan = world.planner.plan(&world.store, world.now, &mut world.ids);
    world
        .request(ControlRequest::RemoveStack(STACK.into()))
        .unwrap();

    let results = plan.changes.chunks(1).map(|entry| {
        world
            .store
            .apply(world.store.version() + 1, world.now, entry)
    });
    assert_eq!(results.filter(Result::is_err).count(), 1);
    assert!(!shop.has("db"));
}

#[test]
fn a_second_deployment_lets_a_running_migration_end() {
    let mut shop = Shop::new();
    shop.set_image("migrate", "endless");
    shop.begin();
    shop.set_image("migrate", "migrate:2");
    shop.begin();
    assert_eq!(shop.stack().history[0].state, StackState::Superseded);
    assert!(shop.progress()[1].message.contains("end of its last run"));

    shop.world
        .report(shop.tasks("migrate")[0], TaskState::Complete);
    shop.world.settle();
    assert!(!shop.has("app"));
    shop.succeed();
    assert_eq!(shop.migrations(), 2);
}

#[test]
fn canaries_hold_a_deployment_but_no_rollback() {
    let mut shop = Shop::new();
    shop.spec("db").canaries = Some(1);
    shop.deploy();
    let id = shop.service("db").id;
    shop.world.scale(id, 3);
    shop.world.run();

    shop.set_image("db", "db:2");
    shop.begin();
    assert!(shop.progress()[0].is_held);
    shop.world
        .request(ControlRequest::SteerService {
            id,
            steering: Steering::Promote,
        })
        .unwrap();
    shop.succeed();

    shop.roll_back(None).unwrap();
    shop.succeed();
    assert_eq!((shop.image("db"), shop.tasks("db").len()), ("db:1", 3));
}

#[test]
fn tasks_of_other_services_cause_no_work() {
    let mut shop = Shop::new();
    shop.set_image("db", "slow");
    shop.begin();
    let version = shop.world.store.version();
    shop.world.create(replicated("other", 10));
    shop.world.run();

    let events = shop.world.store.changes_since(version).unwrap();
    assert!(Dirty::of(&shop.world.store, &events).stacks.is_empty());
}

#[test]
fn a_running_migration_is_not_pruned() {
    let mut shop = Shop::new();
    shop.set_image("migrate", "endless");
    shop.begin();
    shop.omit("migrate");
    shop.omit("app");
    shop.file.prune = true;
    assert!(
        shop.send()
            .unwrap_err()
            .message
            .contains("middle of its run")
    );

    shop.world
        .report(shop.tasks("migrate")[0], TaskState::Complete);
    shop.deploy();
    assert!(!shop.has("migrate"));
}

#[test]
fn a_secret_and_its_first_user_are_planned_at_once_and_only_the_first_plan_applies() {
    for is_removed_first in [false, true] {
        let mut world = World::new(1);
        let secret = SecretSpec {
            name: "password".into(),
            data: vec![1],
            ..SecretSpec::default()
        };
        world.request(ControlRequest::CreateSecret(secret)).unwrap();
        let id = world.store.secret_by_name("password").unwrap().id;
        let mut store = world.store.clone();

        let web = world.create(with_task(replicated("web", 1), |task| {
            task.container.secrets = vec![SecretReference {
                id,
                name: "password".into(),
                target: FileTarget {
                    name: "password".into(),
                    ..FileTarget::default()
                },
            }];
        }));
        let mut plans = [
            Change::create(Service::clone(&world.service(web))),
            Change::delete(ObjectKey::Secret(id)),
        ];
        plans.rotate_left(usize::from(is_removed_first));
        let applied = plans.map(|change| {
            store
                .apply(store.version() + 1, world.now, &[change])
                .is_ok()
        });
        assert_eq!(applied, [true, false]);
    }
}
