//! Deployments that fail, and their causes.

use shoal_proto::spec::{FailureAction, RestartCondition, RestartPolicy, UpdateConfig};

use super::*;

#[test]
fn a_failed_migration_spares_the_application_and_is_retried_on_request() {
    let mut shop = Shop::deployed();
    shop.set_image("migrate", "crash");
    shop.set_image("app", "app:2");
    shop.send().unwrap();
    shop.fail_with("non-zero exit (1)");
    assert_eq!((shop.image("app"), shop.migrations()), ("app:1", 2));

    shop.world.fates.insert("crash".into(), Fate::Completes);
    shop.deploy();
    assert_eq!((shop.image("app"), shop.migrations()), ("app:2", 3));
}

#[test]
fn every_broken_service_fails_with_any_history_of_tasks() {
    for fate in Fate::BROKEN {
        for limit in [0, 5] {
            let mut shop = Shop::new();
            shop.world.limit_history(limit);
            shop.world.fates.insert("app:1".into(), fate);
            shop.send().unwrap();
            shop.fail_with("service app: app.1");
        }
    }
}

#[test]
fn a_service_may_crash_until_the_others_run() {
    let mut shop = Shop::new();
    shop.add("proxy");
    shop.set_image("proxy", "crash");
    shop.set_image("db", "slow");
    shop.begin();

    shop.world.fates.retain(|_, fate| *fate == Fate::Completes);
    shop.succeed();
}

#[test]
fn a_task_without_a_node_fails_at_its_deadline() {
    let mut shop = Shop::new();
    Arc::make_mut(&mut shop.spec("db").task)
        .resources
        .reservations
        .memory_bytes = 1 << 40;
    shop.begin();
    assert!(shop.progress()[0].message.contains("no suitable node"));
    shop.world.pass(500);
    shop.fail_with("no suitable node");
}

#[test]
fn a_failed_update_stops_the_deployment_and_is_retried_on_request() {
    for (failure_action, cause) in [
        (FailureAction::Pause, "service db: update paused"),
        (FailureAction::Rollback, "service db: update rolled back"),
        (FailureAction::Continue, "service db: db.1"),
    ] {
        let mut shop = Shop::deployed();
        shop.spec("db").update = Some(UpdateConfig {
            failure_action,
            ..UpdateConfig::default()
        });
        shop.set_image("db", "crash");
        shop.set_image("app", "app:2");
        shop.send().unwrap();
        shop.fail_with(cause);
        if failure_action != FailureAction::Continue {
            assert_eq!(shop.image("app"), "app:1");
        }

        shop.world.fates.remove("crash");
        shop.deploy();
        assert_eq!((shop.image("db"), shop.image("app")), ("crash", "app:2"));
    }
}

#[test]
fn a_service_without_restarts_may_complete_but_not_fail() {
    let mut shop = Shop::new();
    Arc::make_mut(&mut shop.spec("app").task).restart = Some(RestartPolicy {
        condition: RestartCondition::None,
        ..RestartPolicy::default()
    });
    shop.set_image("app", "crash");
    shop.send().unwrap();
    shop.fail_with("non-zero exit (1)");

    shop.world.fates.insert("crash".into(), Fate::Completes);
    shop.deploy();
}

#[test]
fn an_optional_dependency_may_fail() {
    let mut shop = Shop::new();
    shop.add("cache");
    shop.set_image("cache", "missing");
    shop.depend("app", "cache").is_optional = true;
    shop.deploy();
    assert!(shop.has("app"));
    assert!(shop.stack().revision.message.contains("No such image"));
}

#[test]
fn a_power_cut_fails_no_deployment() {
    let mut shop = Shop::deployed();
    shop.set_image("db", "db:2");
    shop.set_image("app", "app:2");
    shop.send().unwrap();
    shop.world.run();
    shop.world.interrupt(shop.service("db").id);
    shop.succeed();
    assert_eq!(shop.image("app"), "app:2");
}

#[test]
fn a_power_cut_repeats_no_migration() {
    let mut shop = Shop::deployed();
    shop.set_image("migrate", "long");
    shop.begin();
    shop.world.interrupt(shop.service("migrate").id);
    shop.fail_with("migrate");
    assert_eq!(shop.tasks("migrate"), []);
}

#[test]
fn a_repeated_deployment_starts_no_second_copy_of_a_cut_off_task() {
    let mut shop = Shop::new();
    let restart = &mut Arc::make_mut(&mut shop.spec("app").task).restart;
    restart.get_or_insert_default().condition = shoal_proto::spec::RestartCondition::None;
    shop.deploy();
    let task = shop.world.running(shop.service("app").id).remove(0);
    shop.world.cut_off([task.node_id.unwrap().bits()]);
    shop.world.run();

    shop.send().unwrap();
    shop.wait(60);
    assert_eq!(shop.service("app").spec_version, task.spec_version);
}
