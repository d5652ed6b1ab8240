//! Global services.

use shoal_proto::id::ServiceId;
use shoal_proto::object::TaskState;
use shoal_proto::spec::{Availability, FailureAction, Platform, UpdateConfig, UpdateOrder};

use crate::testing::{Fate, World, global, image, with_task};

#[test]
fn every_node_gets_one_also_those_that_come_later() {
    let mut world = World::new(2);
    let web = world.create(global("web"));
    world.run();
    assert_eq!(
        world.show(web),
        "0 n1 running/running v1\n0 n2 running/running v1"
    );
    world.add_node(3);
    world.run();
    assert_eq!(world.running(web).len(), 3);
}

#[test]
fn only_nodes_that_match_count() {
    let mut world = World::new(3);
    world.label(2, "zone", "a");
    world.change_node(3, |node| {
        node.spec.labels.insert("zone".into(), "a".into());
        if let Some(description) = &mut node.description {
            description.platform.architecture = "aarch64".into();
        }
    });
    let web = world.create(with_task(global("web"), |task| {
        task.placement.constraints = vec!["node.labels.zone==a".into()];
        task.placement.platforms = vec![Platform {
            architecture: "amd64".into(),
            os: "linux".into(),
        }];
    }));
    world.run();
    assert_eq!(world.show(web), "0 n2 running/running v1");
    world.label(1, "zone", "a");
    world.run();
    assert_eq!(world.running(web).len(), 2);
    world.label(2, "zone", "b");
    world.run();
    assert_eq!(
        world.show(web),
        "0 n1 running/running v1\n0 n2 shutdown/shutdown v1"
    );
}

#[test]
fn drained_and_lost_nodes_are_left_paused_ones_keep_what_they_have() {
    let mut world = World::new(3);
    let web = world.create(global("web"));
    world.run();
    world.availability(1, Availability::Drain);
    world.availability(2, Availability::Pause);
    world.lose(3);
    world.run();
    assert_eq!(
        world.show(web),
        "0 n1 shutdown/shutdown v1\n0 n2 running/running v1\n0 n3 shutdown/running v1"
    );
    world.availability(1, Availability::Active);
    world.availability(2, Availability::Active);
    world.back(3);
    world.run();
    assert_eq!(
        world.show(web),
        "0 n1 shutdown/shutdown v1\n0 n1 running/running v1\n0 n2 running/running v1\n\
         0 n3 running/running v1"
    );
}

#[test]
fn an_update_reaches_a_paused_node_when_it_is_active_again() {
    let mut world = World::new(2);
    let web = world.create(global("web"));
    world.run();
    world.availability(1, Availability::Pause);
    world.update(web, |spec| image(spec, "web:2"));
    world.run();
    world.pass(60);
    world.run();
    assert_eq!(
        world.show(web),
        "0 n1 running/running v1\n0 n2 shutdown/shutdown v1\n0 n2 running/running v2"
    );
    assert_eq!(world.update_state(web), "completed");

    world.availability(1, Availability::Active);
    world.run();
    let shown = world.show(web);
    assert!(shown.contains("n1 running/running v2"), "{shown}");
}

/// Returns two nodes with a global service that rolls back if an update fails.
fn guarded() -> (World, ServiceId) {
    let mut world = World::new(2);
    let mut spec = global("web");
    spec.update = Some(UpdateConfig {
        failure_action: FailureAction::Rollback,
        parallelism: 0,
        ..UpdateConfig::default()
    });
    let web = world.create(spec);
    world.run();
    (world, web)
}

#[test]
fn a_node_that_fails_to_catch_up_rolls_no_other_back() {
    let (mut world, web) = guarded();
    world.availability(1, Availability::Pause);
    world.update(web, |spec| image(spec, "web:2"));
    world.run();
    world.pass(60);
    world.run();
    world.fates.insert("web:2".into(), Fate::Fails);
    world.availability(1, Availability::Active);
    for _ in 0..20 {
        world.turn();
    }

    assert_eq!(world.update_state(web), "paused");
    assert_eq!(world.service(web).spec.task.container.image, "web:2");
}

#[test]
fn an_update_that_was_requested_twice_is_still_rolled_back() {
    let (mut world, web) = guarded();
    let before = world.service(web).spec.clone();
    world.update(web, |spec| image(spec, "web:2"));
    world.run();
    world.pass(1);
    world.update(web, |_| {});
    world.run();
    world.report(world.running(web)[0].id, TaskState::Failed);
    world.run();
    assert_eq!(world.service(web).spec, before);
}

#[test]
fn a_new_task_is_still_watched_after_its_node_was_paused() {
    let (mut world, web) = guarded();
    world.update(web, |spec| image(spec, "web:2"));
    world.run();
    world.availability(1, Availability::Pause);
    world.availability(2, Availability::Pause);
    world.run();
    assert_eq!(world.update_state(web), "updating");
    world.pass(60);
    world.run();
    assert_eq!(world.update_state(web), "completed");
}

#[test]
fn another_order_frees_an_update_that_lacks_room() {
    let order = |order| {
        Some(UpdateConfig {
            order,
            monitor: std::time::Duration::ZERO,
            ..UpdateConfig::default()
        })
    };
    let mut world = World::new(2);
    let web = world.create(with_task(global("web"), |task| {
        task.resources.reservations.memory_bytes = 6 << 30;
    }));
    world.run();
    world.update(web, |spec| {
        image(spec, "web:2");
        spec.update = order(UpdateOrder::StartFirst);
    });
    world.run();
    assert!(
        world.show(web).contains("running/pending v2"),
        "{}",
        world.show(web)
    );

    world.update(web, |spec| spec.update = order(UpdateOrder::StopFirst));
    world.run();
    assert_eq!(world.update_state(web), "completed");
    let images = world
        .running(web)
        .into_iter()
        .map(|task| task.spec.container.image.clone());
    assert_eq!(Vec::from_iter(images), ["web:2", "web:2"]);
}

#[test]
fn a_node_that_is_full_keeps_its_task_waiting_and_says_why() {
    let mut world = World::new(1);
    let web = world.create(with_task(global("web"), |task| {
        task.resources.reservations.nano_cpus = 5_000_000_000;
    }));
    world.run();
    let task = &world.runnable(web)[0];
    assert_eq!(task.status.state, TaskState::Pending);
    assert_eq!(
        task.status.error,
        "no suitable node: 1 node has insufficient CPU (needs 5, 4 free)"
    );
}

#[test]
fn updates_go_node_by_node() {
    let mut world = World::new(3);
    let web = world.create(global("web"));
    world.run();
    world.update(web, |spec| {
        image(spec, "web:2");
        spec.update = Some(UpdateConfig {
            monitor: std::time::Duration::ZERO,
            ..UpdateConfig::default()
        });
    });
    world.settle();
    assert_eq!(world.show(web).matches("v2").count(), 1, "one at a time");
    world.run();
    assert_eq!(
        world
            .running(web)
            .iter()
            .filter(|task| task.spec_version == 2)
            .count(),
        3
    );
    assert_eq!(world.update_state(web), "completed");
}

#[test]
fn the_tasks_of_a_removed_node_leave_nothing_behind() {
    let mut world = World::new(2);
    let web = world.create(global("web"));
    world.run();
    world.lose(2);
    world.settle();
    world
        .request(shoal_proto::control::ControlRequest::RemoveNode {
            id: shoal_proto::id::NodeId::from_bits(2),
            force: false,
        })
        .expect("removed");
    world.run();
    assert_eq!(world.show(web), "0 n1 running/running v1");
}
