//! Nodes whose disks are nearly full.

use std::collections::BTreeMap;

use shoal_proto::id::ServiceId;
use shoal_proto::object::TaskState;
use shoal_proto::spec::{Availability, Mount, MountKind, ServiceMode};

use crate::testing::{Fate, World, global, image, replicated, with_task};

fn wait(world: &mut World) {
    for _ in 0..3 {
        world.run();
        world.pass(20);
    }
    world.run();
}

fn crash(world: &mut World, id: ServiceId) {
    world.report(world.running(id)[0].id, TaskState::Failed);
    wait(world);
}

#[test]
fn new_slots_wait_until_the_disk_has_space_and_running_tasks_stay() {
    let mut world = World::new(1);
    let web = world.create(replicated("web", 1));
    world.run();
    let before = world.running(web);

    world.disk_pressure(1, true);
    world.scale(web, 2);
    let agent = world.create(global("agent"));
    wait(&mut world);
    assert_eq!(world.running(web), before);
    assert_eq!(
        world.runnable(agent)[0].status.error,
        "no suitable node: 1 node has a nearly full disk"
    );

    world.disk_pressure(1, false);
    world.run();
    assert_eq!(world.running(web).len(), 2);
    assert_eq!(world.running(agent).len(), 1);
}

#[test]
fn a_slot_without_another_node_survives_a_crash_an_update_and_a_reboot() {
    for history in [0, 1, 5] {
        for spec in [replicated("web", 1), global("web")] {
            let mut world = World::new(1);
            world.limit_history(history);
            // The node has no room for two tasks at once.
            let id = world.create(with_task(spec, |task| {
                task.resources.reservations.memory_bytes = 5 << 30
            }));
            wait(&mut world);
            world.disk_pressure(1, true);

            crash(&mut world, id);
            assert_eq!(world.running(id).len(), 1, "{}", world.show(id));

            world.update(id, |spec| image(spec, "web:2"));
            wait(&mut world);
            assert_eq!(world.running(id)[0].spec.container.image, "web:2");

            world.lose(1);
            wait(&mut world);
            world.back(1);
            wait(&mut world);
            assert_eq!(world.running(id).len(), 1, "{}", world.show(id));
        }
    }
}

#[test]
fn a_replacement_prefers_another_node_unless_it_has_volumes() {
    let volume = Mount {
        kind: MountKind::Volume,
        source: "rows".into(),
        target: "/data".into(),
        ..Mount::default()
    };
    for (mounts, node) in [(vec![], 2), (vec![volume], 1)] {
        let mut world = World::new(1);
        world.limit_history(0);
        let id = world.create(with_task(replicated("db", 1), |task| {
            task.container.mounts = mounts
        }));
        world.run();
        world.add_node(2);
        world.disk_pressure(1, true);

        crash(&mut world, id);
        assert_eq!(world.on_nodes(id), BTreeMap::from([(node, 1)]));

        world.disk_pressure(1, false);
        world.run();
        assert_eq!(world.store.tasks_of_service(id).count(), 1);
    }
}

#[test]
fn a_drain_moves_no_task_to_a_full_disk() {
    let mut world = World::new(1);
    let id = world.create(replicated("web", 1));
    world.run();
    world.add_node(2);
    world.disk_pressure(2, true);

    world.availability(1, Availability::Drain);
    wait(&mut world);
    assert_eq!(world.on_nodes(id), BTreeMap::from([(1, 1)]));
}

#[test]
fn a_job_runs_again_on_its_only_node() {
    let mut world = World::new(1);
    world.fates.insert("web:1".into(), Fate::Completes);
    let mut spec = replicated("backup", 0);
    spec.mode = ServiceMode::ReplicatedJob {
        completions: 1,
        max_concurrent: 1,
    };
    let id = world.create(spec);
    wait(&mut world);

    world.disk_pressure(1, true);
    world.update(id, |spec| image(spec, "web:2"));
    wait(&mut world);
    assert_eq!(world.running(id).len(), 1, "{}", world.show(id));
}

#[test]
fn a_node_that_cannot_write_keeps_its_tasks_and_takes_no_others() {
    let mut world = World::new(1);
    let web = world.create(replicated("web", 2));
    world.run();
    let before = world.running(web);

    world.ail(1, |own| own.write_error = "read-only".into());
    world.update(web, |spec| image(spec, "web:2"));
    wait(&mut world);
    assert_eq!(world.running(web), before);

    // Unlike on a full disk, a failed task does not return to its node.
    crash(&mut world, web);
    assert_eq!(world.running(web).len(), 1);
    let errors = Vec::from_iter(
        world
            .runnable(web)
            .iter()
            .map(|task| task.status.error.clone()),
    );
    assert!(
        errors
            .concat()
            .ends_with("1 node has a disk that takes no writes"),
        "{errors:?}"
    );

    world.ail(1, |own| own.write_error.clear());
    wait(&mut world);
    assert_eq!(world.running(web).len(), 2);
}
