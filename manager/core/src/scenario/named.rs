//! Named resources and volume plugins, which only some nodes offer.

use shoal_proto::id::ServiceId;
use shoal_proto::spec::{Mount, MountKind, ServiceSpec};

use crate::testing::{World, global, image, replicated, with_task};

fn offer(world: &mut World, cards: &str) {
    let names = cards.chars().map(String::from).collect();
    world.change_node(1, |node| {
        node.description.as_mut().unwrap().named_resources = [("gpu".into(), names)].into()
    });
}

fn create(world: &mut World, spec: ServiceSpec, amount: i64) -> ServiceId {
    let id = world.create(with_task(spec, |task| {
        task.resources.reservations.generic = [("gpu".into(), amount)].into()
    }));
    world.run();
    id
}

/// Returns the cards of the running tasks, sorted.
fn cards(world: &World, service: ServiceId) -> String {
    let tasks = world.running(service);
    let names = tasks.iter().flat_map(|task| task.resource_names());
    let mut names = Vec::from_iter(names.map(|(_, name)| name.as_str()));
    names.sort_unstable();
    names.concat()
}

#[test]
fn a_name_has_one_task_until_that_task_has_stopped() {
    let mut world = World::new(1);
    offer(&mut world, "abcde");
    let first = create(&mut world, global("first"), 1);
    let second = create(&mut world, replicated("second", 2), 2);
    world.fail_over();
    let third = create(&mut world, replicated("third", 1), 1);
    assert_eq!(
        [first, second, third].map(|id| cards(&world, id)),
        ["a", "bcde", ""]
    );

    world.stubborn = true;
    world.remove(second);
    world.run();
    assert_eq!(cards(&world, third), "");
    world.stubborn = false;
    world.run();
    assert_eq!(cards(&world, third), "b");
}

#[test]
fn an_update_on_a_full_node_passes_each_name_on() {
    let mut world = World::new(1);
    offer(&mut world, "ab");
    let web = create(&mut world, replicated("web", 2), 1);
    world.update(web, |spec| image(spec, "web:2"));
    for _ in 0..30 {
        world.turn();
        world.pass(1);
        assert!(["a", "b", "ab"].contains(&cards(&world, web).as_str()));
    }
    assert_eq!(world.update_state(web), "completed");
    assert_eq!(cards(&world, web), "ab");
}

#[test]
fn only_the_task_of_a_withdrawn_name_is_replaced() {
    let mut world = World::new(1);
    offer(&mut world, "ab");
    let first = create(&mut world, replicated("first", 1), 1);
    let second = create(&mut world, replicated("second", 1), 1);
    offer(&mut world, "bc");
    world.run();
    world.pass(10);
    world.run();
    assert_eq!([first, second].map(|id| cards(&world, id)), ["c", "b"]);
}

#[test]
fn a_task_waits_for_a_node_with_its_volume_plugin() {
    let mut world = World::new(2);
    let mount = Mount {
        kind: MountKind::Volume,
        target: "/data".into(),
        volume_driver: "shelf".into(),
        ..Mount::default()
    };
    let db = world.create(with_task(replicated("db", 2), |task| {
        task.container.mounts = vec![mount]
    }));
    world.run();
    assert_eq!(
        world.runnable(db)[0].status.error,
        "no suitable node: 2 nodes have no volume plugin shelf"
    );

    world.change_node(2, |node| {
        node.description.as_mut().unwrap().plugins = vec![("Volume".into(), "shelf".into())]
    });
    world.run();
    assert_eq!(world.on_nodes(db), [(2, 2)].into());
}

#[test]
fn a_slot_stays_with_a_plugins_volume_that_no_node_has_reported_as_shared() {
    let mut world = World::new(1);
    world.change_node(1, |node| {
        node.description.as_mut().unwrap().plugins = vec![("Volume".into(), "lvm".into())]
    });
    let mount = Mount {
        kind: MountKind::Volume,
        source: "data".into(),
        target: "/data".into(),
        volume_driver: "lvm".into(),
        ..Mount::default()
    };
    let db = world.create(with_task(replicated("db", 1), |task| {
        task.container.mounts = vec![mount]
    }));
    world.run();
    world.lose(1);
    world.run();
    assert!(
        world.runnable(db)[0]
            .status
            .error
            .starts_with("waiting for its data on n1")
    );
}
