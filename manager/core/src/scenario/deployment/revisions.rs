//! Rollbacks, the history, and the objects that it keeps.

use shoal_proto::codec;
use shoal_proto::control::ControlResponse;
use shoal_proto::id::NetworkId;
use shoal_proto::object::image::ImageRank;
use shoal_proto::object::stack::NAMESPACE_LABEL;
use shoal_proto::spec::{Availability, Mount, MountKind};

use super::*;
use crate::cluster::images::in_use;
use crate::cluster::images::needs::tests::rank;
use crate::testing::{on, overlay};

fn password(shop: &Shop) -> &[u8] {
    let task = shop.world.store.task(shop.tasks("app")[0]).unwrap();
    &shop
        .world
        .store
        .secret(task.spec.container.secrets[0].id)
        .unwrap()
        .spec
        .data
}

#[test]
fn a_rollback_returns_the_whole_stack() {
    let mut shop = Shop::new();
    shop.add("old");
    shop.set_password("first");
    shop.deploy();
    let image_since = shop.service("app").image_since;
    assert!(
        shop.roll_back(None)
            .unwrap_err()
            .message
            .contains("no earlier revision")
    );

    shop.omit("old");
    shop.add("new");
    shop.file.prune = true;
    shop.set_password("second");
    shop.set_image("app", "app:2");
    shop.deploy();
    assert_eq!(password(&shop), b"second");
    assert!(!shop.has("old") && in_use(&shop.world.store).contains_key("old:1"));

    shop.roll_back(None).unwrap();
    shop.succeed();
    assert_eq!(password(&shop), b"second");
    assert!(shop.has("old") && !shop.has("new"));
    assert_eq!(
        (shop.image("app"), shop.service("app").image_since),
        ("app:1", image_since)
    );
}

#[test]
fn an_older_revision_of_a_stack_needs_the_image_of_a_pruned_service() {
    let mut shop = Shop::new();
    shop.add("old");
    shop.deploy();
    shop.omit("old");
    shop.file.prune = true;
    shop.deploy();
    assert_eq!(rank(&shop.world.store, "old:1"), Some(ImageRank::Essential));

    shop.set_image("app", "app:2");
    shop.deploy();
    let rank = rank(&shop.world.store, "old:1");
    assert!(matches!(rank, Some(ImageRank::Former(_))), "{rank:?}");
}

#[test]
fn an_orphan_stays_and_returns_with_its_revision() {
    let mut shop = Shop::new();
    shop.add("old");
    shop.deploy();
    shop.omit("old");
    for prune in [false, true] {
        shop.file.prune = prune;
        shop.deploy();
        assert_eq!(shop.has("old"), !prune);
    }

    shop.roll_back(Some(2)).unwrap();
    shop.succeed();
    assert!(shop.has("old"));
}

#[test]
fn a_prune_keeps_an_inactive_service_and_names_each_removal() {
    let mut shop = Shop::new();
    shop.omit("migrate");
    shop.wanted("app").depends_on.clear();
    let network = NetworkId::from_bits(1);
    shop.file.networks.insert(network, overlay("back"));
    Arc::make_mut(&mut shop.spec("app").task).networks = vec![on(network)];
    shop.set_password("first");
    shop.add("old");
    let unused = overlay("unused");
    shop.file.networks.insert(NetworkId::from_bits(2), unused);
    shop.deploy();
    let tasks = shop.tasks("app");

    shop.omit("app");
    shop.omit("old");
    shop.file.networks.clear();
    shop.file.secrets.clear();
    shop.file.prune_except = ["app".into(), "never-deployed".into()].into();
    let request = ControlRequest::DeployStack(Box::new(shop.file.clone()));
    let Ok(ControlResponse::Stack { mut warnings, .. }) = shop.world.request(request) else {
        panic!("the deployment was refused")
    };
    warnings.retain(|line| line.contains("is removed"));
    assert_eq!(
        warnings,
        [
            "service old is removed",
            "network unused is removed when the deployment succeeds"
        ]
    );
    shop.succeed();
    assert!(!shop.has("old"));

    // The revision that had the service in its file leaves the history.
    for version in 2..=12 {
        shop.set_image("db", &format!("db:{version}"));
        shop.deploy();
    }
    shop.roll_back(None).unwrap();
    shop.succeed();
    assert_eq!(shop.tasks("app"), tasks);
    assert_eq!(password(&shop), b"first");
    assert!(shop.world.store.network_by_name("back").is_some());
}

#[test]
fn a_rollback_repeats_no_completed_migration() {
    let mut shop = Shop::deployed();
    shop.set_image("migrate", "migrate:2");
    shop.set_image("app", "app:2");
    shop.deploy();

    shop.roll_back(None).unwrap();
    shop.succeed();
    assert_eq!(shop.image("app"), "app:1");
    assert_eq!((shop.image("migrate"), shop.migrations()), ("migrate:1", 2));

    shop.deploy();
    assert_eq!(shop.migrations(), 3);
}

#[test]
fn a_rollback_brings_a_removed_job_back_without_a_run() {
    let mut shop = Shop::deployed();
    shop.omit("migrate");
    shop.wanted("app").depends_on.clear();
    shop.file.prune = true;
    shop.deploy();
    assert!(!shop.has("migrate"));

    shop.roll_back(None).unwrap();
    shop.succeed();
    assert_eq!(shop.migrations(), 0);
}

#[test]
fn an_old_migration_that_refuses_the_new_schema_blocks_no_rollback() {
    let mut shop = Shop::deployed();
    shop.set_image("migrate", "crash");
    shop.set_image("app", "app:2");
    shop.send().unwrap();
    shop.fail_with("non-zero exit");

    shop.world.fates.insert("migrate:1".into(), Fate::Fails);
    shop.roll_back(None).unwrap();
    shop.succeed();
    assert_eq!(shop.image("app"), "app:1");
    assert!(shop.stack().revision.message.starts_with("service migrate"));
}

#[test]
fn a_takeover_keeps_tasks_and_can_be_undone() {
    let mut shop = Shop::new();
    Arc::make_mut(&mut shop.spec("db").task).container.labels =
        [(NAMESPACE_LABEL.into(), STACK.into())].into();
    let id = shop.world.create(shop.file.services[1].spec.clone());
    shop.world.run();
    let tasks = shop.tasks("db");
    assert!(
        shop.send()
            .unwrap_err()
            .message
            .contains("outside the stack")
    );

    shop.world.update(id, |spec| {
        spec.labels = [(NAMESPACE_LABEL.into(), STACK.into())].into()
    });
    shop.deploy();
    shop.roll_back(None).unwrap();
    shop.succeed();
    assert_eq!((shop.tasks("db"), shop.has("app")), (tasks, false));
}

#[test]
fn secrets_and_networks_stay_as_long_as_their_revisions() {
    let mut shop = Shop::new();
    let network = NetworkId::from_bits(1);
    shop.file.networks.insert(network, overlay("back"));
    Arc::make_mut(&mut shop.spec("app").task).networks = vec![on(network)];
    shop.deploy();

    shop.file.networks.clear();
    Arc::make_mut(&mut shop.spec("app").task).networks.clear();
    for count in 1..=12_usize {
        shop.file.prune = count < 10;
        shop.set_password(&count.to_string());
        shop.deploy();
        // The first version stays, because it holds a fixed name.
        assert_eq!(shop.world.store.secrets().len(), count.min(11));
        assert!(shop.world.store.network_by_name("back").is_some());
    }

    shop.file.prune = true;
    shop.deploy();
    assert!(shop.world.store.network_by_name("back").is_none());
}

#[test]
fn large_revisions_shorten_the_history_but_leave_a_way_back() {
    let mut shop = Shop::deployed();
    for letter in ["a", "b", "c", "d", "e"] {
        shop.spec("app")
            .labels
            .insert("large".into(), letter.repeat(1 << 20));
        shop.send().unwrap();
    }
    assert_eq!(
        Vec::from_iter(shop.stack().revisions().map(|one| one.number)),
        [1, 4, 5, 6]
    );
    assert!(codec::encode(shop.stack()).len() < 4 << 20);

    shop.spec("db")
        .labels
        .insert("large".into(), "f".repeat(1 << 20));
    assert!(shop.send().unwrap_err().message.contains("too large"));
}

#[test]
fn a_pruned_or_renamed_service_returns_to_its_volume() {
    let mut shop = Shop::new();
    shop.add("files");
    Arc::make_mut(&mut shop.spec("files").task).container.mounts = vec![Mount {
        kind: MountKind::Volume,
        source: "data".into(),
        target: "/data".into(),
        ..Mount::default()
    }];
    // The first node stays empty, so the scheduler would prefer it.
    shop.world.availability(1, Availability::Pause);
    shop.deploy();
    shop.world.availability(1, Availability::Active);

    shop.file.prune = true;
    shop.spec("files").name = "storage".into();
    shop.deploy();
    assert_eq!(
        shop.world.on_nodes(shop.service("storage").id),
        [(2, 1)].into()
    );

    shop.omit("storage");
    shop.deploy();
    shop.world.run();
    shop.world.fail_over();
    shop.roll_back(None).unwrap();
    shop.succeed();
    assert_eq!(
        shop.world.on_nodes(shop.service("storage").id),
        [(2, 1)].into()
    );

    let removed = shop
        .world
        .request(ControlRequest::RemoveStack(STACK.into()));
    let Ok(ControlResponse::Stack { warnings, .. }) = removed else {
        panic!("{removed:?}")
    };
    assert_eq!(warnings, [""; 0]);
}

#[test]
fn a_rollback_skips_a_revision_that_ended_in_a_crash_loop() {
    let mut shop = Shop::deployed();
    shop.set_image("app", "app:2");
    shop.deploy();
    shop.world.fates.insert("app:2".into(), Fate::Fails);
    for _ in 0..3 {
        shop.world.pass(60);
        shop.world.run();
    }
    shop.set_image("app", "crash");
    shop.send().unwrap();
    shop.fail_with("non-zero exit");

    shop.roll_back(None).unwrap();
    shop.succeed();
    assert_eq!(shop.image("app"), "app:1");
}
