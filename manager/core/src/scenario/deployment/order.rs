//! The order of services, and the occasions on which they start again.

use shoal_proto::object::TaskState;
use shoal_proto::spec::{RegistryAuth, ServiceMode};

use super::*;
use crate::testing::port;

#[test]
fn each_condition_holds_its_service_back() {
    let mut shop = Shop::new();
    shop.add("proxy");
    shop.depend("proxy", "db");
    shop.set_image("db", "slow");
    shop.set_image("migrate", "endless");
    shop.begin();
    assert!(!shop.has("proxy"));

    let db = shop.tasks("db")[0];
    shop.world.report(db, TaskState::Starting);
    shop.wait(10);
    assert!(shop.has("proxy") && !shop.has("migrate"));
    assert_eq!(shop.progress()[1].message, "waits until db is healthy");

    shop.world.report(db, TaskState::Running);
    shop.wait(10);
    assert!(!shop.has("app"));

    shop.world
        .report(shop.tasks("migrate")[0], TaskState::Complete);
    shop.succeed();
    assert!(
        shop.progress()
            .iter()
            .all(|one| (one.ready_tasks, one.desired_tasks) == (1, 1))
    );
}

#[test]
fn every_entry_may_have_another_leader() {
    let mut shop = Shop::new();
    shop.send().unwrap();
    for _ in 0..40 {
        shop.world.fail_over();
        shop.world.plan();
        shop.world.agents();
        shop.world.pass(1);
    }
    assert_eq!(shop.stack().revision.state, StackState::Deployed);
    assert_eq!(shop.world.store.task_count(), 3);
}

#[test]
fn an_unchanged_file_writes_no_service_and_keeps_the_scale() {
    let mut shop = Shop::deployed();
    shop.world.update(shop.service("app").id, |spec| {
        spec.mode = ServiceMode::Replicated { replicas: 3 };
        Arc::make_mut(&mut spec.task).force_update = 7;
    });
    shop.deploy();
    assert_eq!(shop.service("app").spec.task.force_update, 7);

    let before = shop.world.store.clone();
    shop.deploy();
    assert!(before.services().eq(shop.world.store.services()));
    assert_eq!(
        (shop.stack().revision.number, shop.tasks("app").len()),
        (1, 3)
    );

    shop.wanted("app").keeps_replicas = false;
    shop.deploy();
    assert_eq!(shop.tasks("app").len(), 1);
}

#[test]
fn a_migration_runs_for_its_own_changes_and_for_a_new_database() {
    let mut shop = Shop::deployed();
    shop.set_image("app", "app:2");
    shop.spec("migrate")
        .labels
        .insert("team".into(), "a".into());
    Arc::make_mut(&mut shop.spec("migrate").task)
        .container
        .registry_auth = RegistryAuth::new("new");
    shop.deploy();
    assert_eq!(shop.migrations(), 1);

    shop.set_image("migrate", "migrate:2");
    shop.deploy();
    assert_eq!(shop.migrations(), 2);

    shop.world.remove(shop.service("db").id);
    shop.deploy();
    assert_eq!(shop.migrations(), 3);
}

#[test]
fn a_restart_for_a_dependency_survives_a_second_request() {
    let mut shop = Shop::new();
    shop.depend("app", "db").restarts = true;
    shop.deploy();
    let first = shop.tasks("app");

    shop.set_image("db", "db:2");
    shop.send().unwrap();
    shop.wait(6);
    assert_eq!(shop.tasks("app"), first);
    shop.deploy();
    let second = shop.tasks("app");
    assert_ne!(second, first);

    shop.deploy();
    assert_eq!(shop.tasks("app"), second);
}

#[test]
fn a_port_moves_to_a_service_that_comes_earlier() {
    let mut shop = Shop::new();
    shop.spec("app").endpoint.ports = vec![port(80, 80)];
    shop.deploy();

    shop.add("proxy");
    shop.spec("proxy").endpoint.ports = vec![port(80, 80)];
    assert!(
        shop.send()
            .unwrap_err()
            .message
            .contains("port '80' is already in use")
    );
    shop.spec("app").endpoint.ports.clear();
    shop.deploy();
    assert_eq!(shop.service("proxy").endpoint.ports, [port(80, 80)]);
}

#[test]
fn another_mode_replaces_the_service() {
    let mut shop = Shop::deployed();
    shop.spec("app").mode = ServiceMode::Global;
    shop.deploy();
    assert_eq!(shop.world.running(shop.service("app").id).len(), 2);
}

#[test]
fn impossible_dependencies_are_refused() {
    for (awaited, reason) in [
        ("app", "never start: app, db, migrate"),
        ("cache", "db depends on cache"),
    ] {
        let mut shop = Shop::new();
        shop.depend("db", awaited);
        let message = shop.send().unwrap_err().message;
        assert!(message.contains(reason), "{message}");
    }
}

#[test]
fn the_plan_warns_that_a_renamed_service_interrupts_its_route() {
    let routes = shoal_proto::network::route::parse_routes("http://shop.test:80").unwrap();
    let mut shop = Shop::new();
    shop.spec("app").routes.clone_from(&routes);
    shop.deploy();

    shop.omit("app");
    shop.add("site");
    shop.spec("site").routes = routes;
    shop.file.prune = true;
    let ids = &mut shoal_proto::id::SequentialIds::default();
    let plan =
        crate::control::stack::preview(&shop.world.store, &shop.file, ids, shop.world.now, &|| {
            false
        });
    let warnings = plan.unwrap().warnings.join("\n");
    assert!(
        warnings.contains("http://shop.test fails until service site runs"),
        "{warnings}"
    );
}
